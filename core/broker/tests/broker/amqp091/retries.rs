//! An operator retries a letter that a dead-letter exchange has routed.

use super::client::Rabbit;
use crate::repair::on;
use crate::world::{World, each};
use packhorse_broker::{MessageCommand, Removal};

/// Sends a message through `amq.topic` to `q`, and rejects it into `dead`.
fn leave_letter(world: &mut World, body: &str) {
    let mut client = Rabbit::connect(world);
    let route = "x-dead-letter-exchange=amq.fanout x-dead-letter-routing-key=failed";
    client.expect(world, &format!("queue q {route}; bind amq.topic q #"), "");
    client.expect(world, "queue dead; bind amq.fanout dead -", "");
    client.expect(world, &format!("send amq.topic order.new {body}"), "");
    client.expect(world, "get q", body);
    client.expect(world, "reject 1", "");
}

fn retry(world: &mut World, sequence: u64) {
    let command = MessageCommand::Remove {
        queue: world.queue("dead").id,
        sequences: vec![sequence],
        removal: Removal::Retry {
            to: "q".into(),
            edited: None,
        },
    };
    world.ask(on("dead", command));
}

#[test]
fn a_retried_letter_has_its_original_exchange_and_key() {
    for body in ["a", "1500000"] {
        each(|world| {
            leave_letter(world, body);

            let mut client = Rabbit::connect(world);
            for round in 1..=2 {
                retry(world, round);
                client.expect(world, "get q", body);
                assert_eq!([&client.exchange, &client.key], ["amq.topic", "order.new"]);
                client.expect(world, &format!("reject {round}"), "");
            }

            client.drain(world, "dead", body);
            assert_eq!([&client.exchange, &client.key], ["amq.fanout", "failed"]);
        });
    }
}

#[test]
fn a_consumer_of_amqp_1_0_sees_the_original_route_after_a_restart() {
    for body in ["a", "1500000"] {
        each(|world| {
            leave_letter(world, body);
            retry(world, 1);
            world.restart();

            let client = world.client("c");
            let link = world[client].receiver("q", 1);
            world.run();

            let message = &world[client].links[link].got[0];
            assert_eq!(message.annotation("x-exchange").unwrap(), "amq.topic");
            assert_eq!(message.annotation("x-routing-key").unwrap(), "order.new");
        });
    }
}
