//! `dead_letter_unrouted`, which stands for Artemis's `send-to-dla-on-no-route`.

use super::client::*;
use crate::address_settings::set_rules;
use crate::world::{World, each};

const RULES: &[(&str, &str)] = &[("#", "dead_letter=dead dead_letter_unrouted=true")];

/// Sends one message of the kind `a`, and four others on the different paths of a publish.
fn send_all(world: &mut World, destination: &str) {
    let client = world.stomp("");
    let send = format!("SEND destination:{destination}");
    let large = "x".repeat(1_100_000);

    client.expect(world, &format!("{send} kind:a|1; {send}|2"), "");
    client.expect(world, &format!("{send} persistent:false|3"), "");
    client.expect(world, &format!("{send}|{large}"), "");
    let transacted =
        format!("BEGIN transaction:t; {send} transaction:t|5; COMMIT transaction:t receipt:r");
    client.expect(world, &transacted, "RECEIPT r");
}

#[test]
fn a_message_that_no_filter_accepts_is_dead_lettered() {
    let anycast = || QueueSpec {
        address: "job",
        ..QueueSpec::anycast("a")
    };
    for destination in ["/queue/job", "/topic/job"] {
        each(|world| {
            set_rules(world, RULES);
            let spec = match destination {
                "/queue/job" => anycast(),
                _ => QueueSpec::subscription("job", "a"),
            };
            Core::connect(world)
                .create_queue(world, spec.filter("kind = 'a'"))
                .ok();

            send_all(world, destination);
            assert_eq!(world.queue("dead").counters.ready, 4, "{destination}");
            world.crash(1);
            assert_eq!(world.queue("dead").counters.ready, 3, "{destination}");
        });
    }
}

#[test]
fn a_topic_holds_its_letters_while_the_dead_letter_queue_is_full() {
    each(|world| {
        set_rules(world, &[RULES[0], ("dead", "max_bytes=1")]);
        send_all(world, "/topic/job");

        set_rules(world, RULES);
        world.pass(5_000);
        assert_eq!(world.queue("dead").counters.ready, 5);
    });
}

#[test]
fn an_unrouted_message_of_a_topic_for_dead_letters_does_not_circle() {
    each(|world| {
        set_rules(
            world,
            &[("#", "dead_letter=topic://dead dead_letter_unrouted=true")],
        );
        world
            .stomp("")
            .expect(world, "SEND destination:/topic/dead|1", "");
        assert_eq!(world.queue("DLQ").counters.ready, 1);
    });
}
