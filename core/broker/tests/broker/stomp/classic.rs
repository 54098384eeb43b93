//! Features of ActiveMQ Classic.

use super::{drain, sends};
use crate::address_settings::set_rules;
use crate::world::{Received, each};

#[test]
fn wildcards_and_lists_cover_present_and_later_queues() {
    each(|world| {
        let producer = world.stomp("");
        let c = world.stomp("");
        producer.expect(
            world,
            "SEND destination:/queue/a.1,/queue/other receipt:1|1",
            "RECEIPT 1",
        );

        c.expect(
            world,
            "SUBSCRIBE id:0 destination:/queue/a.>,/queue/b ack:client",
            "1",
        );
        let got = c.expect(world, "SEND destination:a.2.x|2", "2");
        assert_eq!(got[0].get("destination"), "/queue/a.2.x");
        c.expect(world, "SEND destination:b|3", "3");

        c.expect(
            world,
            &format!(
                "ACK id:{}; UNSUBSCRIBE id:0; SEND destination:a.3|4",
                got[0].get("ack")
            ),
            "",
        );
        c.expect(world, "DISCONNECT", "");

        for (queue, left) in [
            ("a.1", ""),
            ("a.2.x", ""),
            ("b", "3"),
            ("a.3", "4"),
            ("other", "1"),
        ] {
            drain(world, queue, left);
        }
    });
}

#[test]
fn a_selector_compares_headers_as_numbers() {
    each(|world| {
        let c = world.stomp("");
        c.expect(
            world,
            &["9", "10", "x", "9.5"]
                .map(|n| format!("SEND destination:q n:{n}|{n};"))
                .concat(),
            "",
        );
        c.expect(
            world,
            "SUBSCRIBE id:0 destination:q selector:n>9",
            "10, 9.5",
        );
    });
}

#[test]
fn a_map_passes_as_json() {
    each(|world| {
        let c = world.stomp("");
        let map = r#"{"map":{"entry":[{"string":["a","b"]},{"string":"i","int":5}]}}"#;
        c.expect(
            world,
            "SUBSCRIBE id:0 destination:q transformation:jms-map-json",
            "",
        );
        let got = c.exchange(
            world,
            &format!("SEND destination:q transformation:jms-map-json| {map}"),
        );
        assert_eq!(got[0].summary(), map);
        let got = c.expect(
            world,
            "SEND destination:q transformation:jms-map-json|{",
            "{",
        );
        assert_ne!(got[0].get("transformation-error"), "absent");
    });
}

#[test]
fn statistics_describe_each_matching_queue() {
    each(|world| {
        let c = world.stomp("");
        c.expect(
            world,
            &[("a.1", "x"), ("a.2", "xx"), ("b", "xxxx")]
                .map(|(to, all)| sends(&format!("destination:{to}"), all))
                .concat(),
            "",
        );
        c.expect(
            world,
            "SUBSCRIBE id:0 destination:/temp-queue/r transformation:jms-map-json",
            "",
        );

        for (about, sizes) in [("Destination.a.*", &[1, 2][..]), ("Broker", &[7])] {
            let got = c.exchange(
                world,
                &format!("SEND destination:ActiveMQ.Statistics.{about} reply-to:/temp-queue/r"),
            );
            assert_eq!(got.len(), sizes.len());
            for (map, size) in got.iter().map(Received::summary).zip(sizes) {
                assert!(
                    map.contains(&format!(r#"{{"string":"size","long":{size}}}"#)),
                    "{map}"
                );
            }
        }
    });
}

#[test]
fn a_retroactive_subscriber_first_gets_the_latest_messages() {
    each(|world| {
        set_rules(world, &[("t", "retroactive_messages=2")]);
        let c = world.stomp("");
        let ordinary = world.stomp("");
        c.expect(world, &sends("destination:/topic/t", "123"), "");
        c.expect(
            world,
            "SUBSCRIBE id:0 destination:/topic/t activemq.retroactive:true",
            "2, 3",
        );
        ordinary.expect(world, "SUBSCRIBE id:0 destination:/topic/t", "");
        c.expect(world, "SEND destination:/topic/t|4", "4");
    });
}

#[test]
fn a_queue_that_ignores_priorities_still_reports_them() {
    each(|world| {
        set_rules(world, &[("q", "prioritized=false")]);
        let frames = [1, 9, 4]
            .map(|n| format!("SEND destination:q persistent:true priority:{n}|{n};"))
            .concat();
        world.stomp("").expect(world, &frames, "");
        world.restart();
        assert!(
            drain(world, "q", "1, 9, 4")
                .iter()
                .all(|message| message.get("priority") == message.summary())
        );
    });
}
