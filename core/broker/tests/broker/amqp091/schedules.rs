//! An exchange routes each delivery of a repeating schedule when it is due.

use super::client::Rabbit;
use super::virtual_hosts::put_host;
use crate::schedules::{ACTION, FIVE_TIMES};
use crate::world::{World, each};
use packhorse_model::SCHEDULER_QUEUE;

/// Schedules five deliveries to the exchange `e`, and waits until `q1` has the first.
fn schedule(world: &mut World) -> Rabbit {
    let mut client = Rabbit::connect(world);
    client.expect(
        world,
        "exchange e direct; queue q1; queue q2; bind e q1 k",
        "",
    );

    let send = format!("SEND destination:/exchange/e/k {FIVE_TIMES} receipt:1|x");
    world.stomp("").expect(world, &send, "RECEIPT 1");
    world.pass(600);
    client
}

#[test]
fn each_repetition_follows_the_present_bindings() {
    each(|world| {
        schedule(world).expect(world, "unbind e q1 k; bind e q2 k", "");
        world.restart();
        world.pass(10_000);

        let mut client = Rabbit::connect(world);
        client.expect(world, "count q1; count q2", "1/0 4/0");
        client.expect(world, "get q2", "x");
        assert_eq!([&client.exchange, &client.key], ["e", "k"]);
    });
}

#[test]
fn a_repetition_waits_for_a_route() {
    for removal in ["unbind e q1 k", "delete q1", "delete-exchange e"] {
        each(|world| {
            let mut client = schedule(world);
            client.expect(world, removal, "");
            world.pass(30_000);

            client.expect(world, "exchange e direct; bind e q2 k", "");
            world.pass(10_000);
            client.expect(world, "count q2", "4/0");
        });
    }
}

#[test]
fn a_schedule_without_a_route_can_be_cancelled() {
    each(|world| {
        schedule(world).expect(world, "delete-exchange e", "");
        world.pass(2_000);

        let cancel = format!("{ACTION}:REMOVEALL receipt:1");
        world.stomp("").expect(world, &cancel, "RECEIPT 1");
        assert_eq!(world.counts(SCHEDULER_QUEUE).0, 0);
    });
}

#[test]
fn a_schedule_for_a_mapped_topic_runs_without_subscribers() {
    each(|world| {
        world.ask(put_host("shop", None));
        let send = format!("SEND destination:/topic/k {FIVE_TIMES} receipt:1|x");
        world.stomp("host:shop").expect(world, &send, "RECEIPT 1");
        world.pass(2_000);

        let mut client = Rabbit::enter(world, "guest", "shop", "");
        client.expect(world, "queue q; bind amq.topic q k", "");
        world.pass(2_000);
        client.expect(world, "count q; unbind amq.topic q k", "2/0");

        world.pass(2_000);
        assert_eq!(world.counts(SCHEDULER_QUEUE).0, 0);
    });
}

#[test]
fn a_duplicate_id_belongs_to_the_routing_key_whatever_is_bound() {
    let send = |world: &mut World, key: &str| {
        let frame =
            format!("SEND destination:/exchange/e/{key} {FIVE_TIMES} _AMQ_DUPL_ID:1 receipt:1|x");
        world.stomp("").expect(world, &frame, "RECEIPT 1");
    };

    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "exchange e direct; queue q1; queue q2", "");
        client.expect(world, "bind e q1 k; bind e q1 other", "");
        send(world, "k");
        send(world, "other");

        client.expect(world, "unbind e q1 k; bind e q2 k", "");
        send(world, "k");

        world.pass(10_000);
        client.expect(world, "count q1; count q2", "5/0 5/0");
    });
}
