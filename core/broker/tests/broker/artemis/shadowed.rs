//! A subscription whose name a queue has taken later.

use super::client::*;
use crate::world::{World, each};
use packhorse_artemis::{MULTICAST, Packet, QueueAttributes};

const SUBSCRIPTION: QueueSpec<'_> = QueueSpec::subscription("events", "billing");

/// Puts message 1 into the subscription, and message 2 into the queue.
fn shadow(world: &mut World) -> Core {
    let mut core = Core::connect(world);
    core.create_queue(world, SUBSCRIPTION).ok();
    core.fill(world, "topic://events", [1]);

    world.declare("billing");
    core.fill(world, "billing", [2]);
    core
}

#[test]
fn the_qualified_name_reaches_the_subscription() {
    each(|world| {
        let mut core = shadow(world);
        core.fill(world, "events::billing", [3]);

        core.consume(world, "events::billing");
        assert_eq!(core.events(world), "1 3");
        assert_eq!(peek(world, "billing"), "2");
    });
}

#[test]
fn deleting_the_qualified_name_spares_the_queue() {
    each(|world| {
        let mut core = shadow(world);
        core.delete_queue(world, "events::billing").ok();
        assert_eq!(peek(world, "billing"), "2");
    });
}

#[test]
fn a_jms_consumer_reads_from_the_address_that_it_has_asked_about() {
    for (address, expected) in [("events", "1"), ("events::billing", "1"), ("billing", "2")] {
        each(|world| {
            let mut core = shadow(world);
            core.announce_jms(world);
            core.query_address(world, "events");

            core.query_address(world, address);
            core.consume(world, "billing");
            assert_eq!(core.events(world), expected);
        });
    }
}

#[test]
fn a_jms_client_joins_and_unsubscribes_beside_a_consumer_of_the_queue() {
    each(|world| {
        let mut core = shadow(world);
        core.announce_jms(world);
        core.consume(world, "billing");

        core.create_shared_queue(world, SUBSCRIPTION).ok();
        core.delete_queue(world, "billing").ok();
        assert_eq!(world.queue("billing").counters.depth, 1);
    });
}

#[test]
fn a_restored_consumer_returns_to_the_subscription() {
    each(|world| {
        let mut core = shadow(world);
        let mut buffers = Default::default();
        let restore = Packet::CreateQueue {
            queue: SUBSCRIPTION.encode(&mut buffers),
            temporary: false,
            responds: false,
            auto_created: true,
            routing: MULTICAST,
            max_consumers: -1,
            purges: false,
            attributes: QueueAttributes::default(),
        };
        core.tell(world, restore);

        core.consume(world, "billing");
        assert_eq!(core.events(world), "1");
        core.consume(world, "billing");
        assert_eq!(core.events(world), "2");
    });
}
