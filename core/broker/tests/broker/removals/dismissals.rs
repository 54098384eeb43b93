//! Consumers that the broker ends.

use crate::amqp091::client::Rabbit;
use crate::amqp091::update_secret::{connect, set_up, token};
use crate::world::{World, each};

const DISMISSALS: [fn(&mut World, &mut Rabbit); 3] = [expire_token, refuse_secret, revoke_right];

fn expire_token(world: &mut World, client: &mut Rabbit) {
    world.pass(1_200);
    client.expect(world, "", "320");
}

fn refuse_secret(world: &mut World, client: &mut Rabbit) {
    client.expect(world, "update-secret wrong", "530");
}

fn revoke_right(world: &mut World, client: &mut Rabbit) {
    let renewed = token(world, "app", "b", 5_000);
    client.expect(world, &format!("update-secret {renewed}"), "updated 403");
}

#[test]
fn a_dismissed_consumer_finds_its_backlog_again() {
    for arguments in ["+auto-delete", "x-queue-type=quorum x-delivery-limit=0"] {
        for dismiss in DISMISSALS {
            each(|world| {
                set_up(world);
                let mut client = connect(world);
                let commands = format!("queue a {arguments}; send - a x y; qos 1; consume a");
                client.expect(world, &commands, "x");

                dismiss(world, &mut client);
                world.pass(60_000);

                connect(world).drain(world, "a", "*x y");
                assert_eq!(world.exists("a"), arguments != "+auto-delete");
            });
        }
    }
}

#[test]
fn an_auto_delete_queue_ends_with_a_dismissed_consumer_only_if_it_is_empty() {
    for backlog in ["", "x"] {
        each(|world| {
            set_up(world);
            let mut client = connect(world);
            let commands = format!("queue a +auto-delete; send - a {backlog}; consume a");
            client.expect(world, &commands, backlog);

            expire_token(world, &mut client);
            assert_eq!(world.exists("a"), !backlog.is_empty());

            world.pass(31 * 60_000);
            world.restart();
            world.pass(60_000);
            if !backlog.is_empty() {
                let mut successor = Rabbit::connect(world);
                successor.expect(world, "consume a", "*x");
                successor.expect(world, "cancel a", "");
            }
            assert!(!world.exists("a"));
        });
    }
}

#[test]
fn a_message_that_hangs_its_consumer_reaches_the_delivery_limit() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        let arguments =
            "x-consumer-timeout=1000 x-delivery-limit=0 x-dead-letter-exchange=amq.direct";
        client.expect(
            world,
            &format!("queue q {arguments}; send - q a b; consume q"),
            "a b",
        );

        world.pass(3_000);
        client.expect(world, "", "406");

        client.drain(world, "q", "*b");
        client.drain(world, "DLQ", "a");
    });
}
