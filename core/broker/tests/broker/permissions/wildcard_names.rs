//! Regular expressions, and queues and exchanges whose names look like wildcards.

use super::users;
use crate::amqp091::client::Rabbit;
use crate::world::{World, each};
use packhorse_access::Regex;
use packhorse_model::Host;

const ANN: &str = "login:ann passcode:secret";

fn allow(world: &mut World, expression: &str) {
    let mut all = users(&[("root", "admin"), ("ann", "other=send")]);
    let regex = Regex::new(expression).unwrap();
    let ann = all.get_mut("ann").unwrap();
    ann.grant_regex(Host::DEFAULT, regex, "all".parse().unwrap())
        .unwrap();
    world.set_users(all);
}

#[test]
fn a_declared_name_is_matched_as_it_is_written() {
    for (expression, name) in [
        (r"^(?!amq\.).*", "svc.*.events"),
        (r"^(?!amq\.).*", "#"),
        ("events$", "*.events"),
        (r"^svc\..$", "svc.>"),
    ] {
        each(|world| {
            allow(world, expression);
            let mut ann = Rabbit::connect_as(world, "ann");
            for command in [
                "exchange NAME fanout",
                "queue NAME x-dead-letter-exchange=NAME",
                "bind NAME NAME -",
                "send - NAME x; purge NAME",
                "send NAME - y",
            ] {
                ann.expect(world, &command.replace("NAME", name), "");
            }
            ann.expect(world, &format!("consume {name} +no-ack"), "y");

            // A change of the users checks the consumer again.
            allow(world, expression);
            ann.expect(world, &format!("send - {name} z"), "z");
        });
    }
}

#[test]
fn a_declared_name_gives_no_right_on_the_same_pattern() {
    each(|world| {
        allow(world, "^(?!secret)");
        Rabbit::connect_as(world, "ann").expect(world, "queue #", "");

        let subscribe = "SUBSCRIBE id:0 destination:/topic/#";
        world.stomp(ANN).expect_refusal(world, subscribe, "lacks");
    });
}

#[test]
fn a_queue_that_collects_from_a_pattern_needs_the_right_on_all_its_names() {
    each(|world| {
        let client = world.client("collector");
        world[client].receiver("*.events", 0);
        world.run();

        allow(world, "^(?!.*secret)");
        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(world, "exchange e fanout", "");
        for command in [
            "queue *.events",
            "get *.events",
            "consume *.events",
            "bind e *.events -",
            "send - *.events x",
            "queue Consumer.A.VirtualTopic.#",
        ] {
            ann.expect(world, command, "403");
        }
    });
}

#[test]
fn a_transaction_ends_with_the_right_on_a_declared_name() {
    each(|world| {
        allow(world, "events$");
        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(world, "queue *.events; transacted; send - *.events x", "");

        allow(world, "orders$");
        ann.expect(world, "commit", "406");
    });
}
