//! Headers and bodies, towards STOMP and AMQP.

use super::drain;
use crate::world::{each, each_with};
use packhorse_amqp10::codec::MessageId;
use packhorse_amqp10::message::{Section, write_data, write_sequence};

#[test]
fn headers_survive_and_map_to_amqp() {
    const HEADERS: &str = "persistent:false priority:7 expires:1800000000000 reply-to:/topic/r correlation-id:c type:t \
                           JMSXGroupID:g JMSXGroupSeq:-1 content-type:text/xml color:red";

    each(|world| {
        world.stomp("").expect(
            world,
            &format!("SEND destination:/queue/q {HEADERS} color:blue JMSXUserID:root|é"),
            "",
        );

        let c = world.client("c");
        let r = world[c].browser("q", 1);
        world.run();
        let view = world[c].links[r].got[0].view();
        let header = view.header();
        let properties = view.properties();

        assert_eq!(
            (header.durable, header.priority, view.layout().body_kind()),
            (None, Some(7), Some(Section::Value))
        );
        assert_eq!(
            [properties.subject, properties.reply_to, properties.group_id],
            ["t", "topic://r", "g"].map(Some)
        );
        assert_eq!(view.application_properties().unwrap().iter().count(), 1);

        let got = drain(world, "q", "é");
        for (name, value) in HEADERS
            .split(' ')
            .chain(["content-length:absent", "JMSXUserID:absent"])
            .filter_map(|pair| pair.split_once(':'))
        {
            assert_eq!(got[0].get(name), value, "{name}");
        }
    });
}

#[test]
fn a_correlation_id_gets_its_amqp_type_back() {
    each(|world| {
        let c = world.client("c");
        for (text, id) in [
            ("ID:AMQP_ULONG:7", MessageId::Ulong(7)),
            ("ID:AMQP_BINARY:0AFF", MessageId::Binary(&[10, 255])),
            (
                "ID:AMQP_UUID:11111111-1111-1111-1111-111111111111",
                MessageId::Uuid([0x11; 16]),
            ),
            ("ID:AMQP_ULONG:007", MessageId::String("ID:AMQP_ULONG:007")),
            (
                "ID:AMQP_NO_PREFIX:a",
                MessageId::String("ID:AMQP_NO_PREFIX:a"),
            ),
        ] {
            world.stomp("").expect(
                world,
                &format!("SEND destination:q correlation-id:{text}|x"),
                "",
            );

            let r = world[c].browser("q", 1);
            world.run();

            assert_eq!(
                world[c].links[r].got[0].view().properties().correlation_id,
                Some(id)
            );
            assert_eq!(drain(world, "q", "x")[0].get("correlation-id"), text);
        }
    });
}

#[test]
fn content_length_means_bytes_unless_overridden() {
    each(|world| {
        for (headers, body, expected) in [
            ("content-length:2", "\0a", ["2", "absent"]),
            ("amq-msg-type:bytes", "a", ["1", "absent"]),
            (
                "content-length:1 amq-msg-type:text",
                "a",
                ["absent", "absent"],
            ),
            ("content-length:2 amq-msg-type:text", "\0a", ["2", "text"]),
        ] {
            world
                .stomp("")
                .expect(world, &format!("SEND destination:q {headers}|{body}"), "");
            let got = drain(world, "q", body);
            assert_eq!(
                ["content-length", "amq-msg-type"].map(|name| got[0].get(name)),
                expected
            );
        }
    });
}

#[test]
fn delays_expiry_and_duplicate_ids_apply() {
    each(|world| {
        let frames = "SEND destination:q AMQ_SCHEDULED_DELAY:5000|late; SEND destination:q expires:1|old; \
                      SEND destination:q _AMQ_DUPL_ID:1|once; SEND destination:q _AMQ_DUPL_ID:1 receipt:1|twice";
        world.stomp("").expect(world, frames, "RECEIPT 1");
        drain(world, "q", "once");
        world.pass(5001);
        drain(world, "q", "late");
        assert_eq!(drain(world, "Expiry", "old")[0].get("expires"), "0");
    });
}

#[test]
fn large_messages_reach_a_slow_reader_whole_and_in_order() {
    let body = "0123456789é".repeat(100_000);
    let mut sections = Vec::new();
    let mut sequence = Vec::new();
    body.as_bytes()
        .chunks(500_000)
        .for_each(|chunk| write_data(&mut sections, chunk));
    write_sequence(&mut sequence, |_| {});

    each_with(
        |config| config.max_output_bytes = 64 << 10,
        |world| {
            let c = world.stomp("");
            let frames = format!(
                "SEND destination:q content-length:{}|{body}; SEND destination:q|{body}; SEND destination:q receipt:1|x",
                body.len()
            );
            c.expect(world, &frames, "RECEIPT 1");

            let amqp = world.client("amqp");
            let s = world[amqp].sender("q");
            world[amqp].send(s, sections.clone());
            world[amqp].send(s, sequence.clone());
            world.run();
            assert_eq!(world.memory.large_files(), 3);

            world.pipes[c.pipe].room = 0;
            c.expect(world, "SUBSCRIBE id:0 destination:q", "");
            c.expect(
                world,
                "BEGIN transaction:t receipt:2; UNSUBSCRIBE id:0; SUBSCRIBE id:0 destination:q receipt:3",
                "",
            );
            assert_eq!(world.counts("q").3, 0);

            world.pipes[c.pipe].room = usize::MAX;
            // Reading a file without output does not count as activity.
            (0..3).for_each(|_| world.run());
            let got = c.exchange(world, "");
            let large = body.as_bytes();
            assert!(
                got.iter()
                    .map(|got| &got.body[..])
                    .eq([large, b"", b"", large, b"x", large, &sequence])
            );
            assert_eq!(
                [got[3].get("amq-msg-type"), got[6].get("content-type")],
                ["text", "application/amqp"]
            );

            c.hang_up(world, "SEND destination:q content-length:2000000|cut short");
            assert_eq!(
                (world.counts("q"), world.memory.large_files()),
                ((0, 0, 5, 5), 0)
            );
        },
    );
}
