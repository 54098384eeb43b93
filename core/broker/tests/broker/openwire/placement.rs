//! An OpenWire connection moves to the shard of its first link's queue.

use super::client::{Jms, OK, consume, consumer, destination, login, producer};
use crate::placement::with_remote_queue;
use crate::world::World;
use packhorse_openwire::DestinationOperation::{self, Add, Remove};
use packhorse_openwire::{
    ConsumerId, ConsumerInfo, DestinationInfo, ProducerInfo, SessionId, SessionInfo,
};

/// Connects as the Java client does: with a client id, and a watch of temporary destinations.
fn connect(world: &mut World) -> Jms {
    let mut jms = Jms::negotiated(world, "app");
    jms.ok(world, login("app"));

    let advisories = ConsumerInfo {
        consumer_id: ConsumerId {
            session_id: -1,
            ..consumer(1)
        },
        ..consume(
            "topic://ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic",
            1,
        )
    };
    jms.ok(world, advisories);

    let session_id = SessionId {
        connection_id: "app".into(),
        value: 1,
    };
    jms.ok(world, SessionInfo { session_id });
    jms
}

fn change(operation: DestinationOperation, name: &str) -> DestinationInfo<'_> {
    DestinationInfo {
        destination: destination(name),
        operation,
        ..DestinationInfo::default()
    }
}

#[test]
fn a_producer_moves_and_its_reconnect_closes_the_old_socket() {
    with_remote_queue(|world, queue| {
        let mut jms = connect(world);
        let info = ProducerInfo {
            producer_id: producer(1),
            destination: Some(destination(queue)),
            ..ProducerInfo::default()
        };
        jms.tell(world, info);
        jms.fill(world, queue, [1, 2]);
        assert_eq!(world.pipes[jms.pipe].shard, 0);
        assert_eq!(world.queue(queue).counters.ready, 2);

        connect(world);
        assert!(jms.is_closed(world));
    });
}

#[test]
fn a_consumer_hears_of_the_temporary_queues_that_changed_in_transit() {
    with_remote_queue(|world, queue| {
        let mut jms = connect(world);
        let mut owner = Jms::connect(world, "c");
        owner.ok(world, change(Add, "temp-queue://c:1"));
        owner.ok(world, change(Add, "temp-queue://c:2"));
        jms.events(world);

        let command = jms.request(world, consume(queue, 1));
        world.while_in_transit(jms.pipe, |world| {
            owner.ok(world, change(Remove, "temp-queue://c:1"));
            owner.ok(world, change(Add, "temp-queue://c:3"));
        });
        assert_eq!(jms.result(world, command), OK);
        assert_eq!(
            jms.events(world),
            "Add:temp-queue://c:3 Remove:temp-queue://c:1"
        );

        owner.ok(world, change(Remove, "temp-queue://c:2"));
        assert_eq!(jms.events(world), "Remove:temp-queue://c:2");
        jms.close(world);
    });
}
