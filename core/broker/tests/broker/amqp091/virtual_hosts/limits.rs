//! A virtual host's limits hold for every protocol, also for clients that use full names.

use super::put_host;
use crate::amqp091::client::Rabbit;
use crate::artemis::client::{Core, QueueSpec};
use crate::openwire::client::{Jms, message};
use crate::permissions::{connect, users};
use crate::relay::{relay, send, to};
use crate::temporary::{QUEUE, create};
use crate::world::each;

const NO_CONNECTION: &str = "connection limit (1) is reached";

#[test]
fn no_protocol_uses_a_host_that_is_at_its_connection_limit() {
    for (host, prefix) in [("a", "vhost:a."), ("/", "")] {
        each(|world| {
            let queue = format!("{prefix}q");
            world.ask(put_host(host, Some(1)));
            world.restart();
            let mut rabbit = Rabbit::enter(world, "guest", host, "");
            rabbit.expect(world, "queue q; bind amq.fanout q -", "");

            for frame in [
                format!("SEND destination:{queue}"),
                format!("SEND destination:/exchange/{prefix}amq.fanout"),
                format!("SUBSCRIBE id:0 destination:{queue}"),
            ] {
                world.stomp("").expect_refusal(world, &frame, NO_CONNECTION);
            }

            let amqp = world.client("amqp");
            let anonymous = relay(world, amqp);
            world.run();
            assert_ne!(send(world, amqp, anonymous, to(&queue, 1)), "accepted");

            let mut jms = Jms::connect(world, "jms");
            let request = jms.request(world, message(&queue, 1));
            assert!(jms.result(world, request).contains("Exception"));

            let other = format!("{prefix}other");
            let response = Core::connect(world).create_queue(world, QueueSpec::anycast(&other));
            assert!(format!("{response:?}").contains(NO_CONNECTION));

            rabbit.expect(world, "count q", "0/0");
        });
    }
}

#[test]
fn a_connection_with_full_names_counts_once_until_it_closes() {
    each(|world| {
        world.ask(put_host("a", Some(1)));
        let stomp = world.stomp("");
        stomp.expect(world, "SEND destination:vhost:a.q receipt:r|x", "RECEIPT r");
        stomp.expect(world, "SUBSCRIBE id:0 destination:vhost:a.q", "x");
        Rabbit::enter(world, "guest", "a", "530");

        stomp.hang_up(world, "DISCONNECT");
        world.run();
        Rabbit::enter(world, "guest", "a", "");
    });
}

#[test]
fn temporary_queues_count_towards_the_queue_limit() {
    each(|world| {
        world.ask(put_host("a", Some(2)));
        let mut rabbit = Rabbit::enter(world, "guest", "a", "");
        rabbit.expect(world, "queue q", "");

        let stomp = world.stomp("host:a");
        stomp.expect(world, "SUBSCRIBE id:0 destination:/temp-queue/first", "");
        rabbit.expect(world, "queue r", "406");

        // As in RabbitMQ, a direct reply needs no queue.
        rabbit.expect(world, "consume amq.rabbitmq.reply-to +no-ack", "");

        let second = "SUBSCRIBE id:1 destination:/temp-queue/second";
        stomp.expect_refusal(world, second, "queue limit in vhost 'a' (2)");

        stomp.hang_up(world, "DISCONNECT");
        world.run();
        rabbit.expect(world, "queue r", "");
    });
}

#[test]
fn a_user_of_one_host_has_its_temporary_queues_counted_there() {
    each(|world| {
        world.ask(put_host("a", Some(1)));
        world.set_users(users(&[("ann", "vhost:a.#=all")]));

        let (client, _) = connect(world, "ann");
        let (_, first) = create(world, client, QUEUE);
        let (_, second) = create(world, client, QUEUE);
        assert_ne!(first, "");
        assert_eq!(second, "");
    });
}
