//! Sending to a topic on a node that has not joined its cluster.

use super::client::*;
use super::failover::roaming::connect_at;
use crate::topics::{DURABLE, TOPIC};
use crate::world::meshes;
use packhorse_openwire::TransactionOperation::{Begin, CommitOnePhase};
use packhorse_openwire::{ConsumerInfo, Message};

#[test]
fn sends_and_commits_fail_before_the_node_has_joined_and_asynchronous_sends_are_kept() {
    meshes(2, |mesh| {
        mesh.join(0, "main", "secret");
        DURABLE.take(&mut mesh[0], "a");
        mesh.isolated.push(0);
        mesh.join(1, "main", "secret");
        mesh.pass(11_000);

        let world = &mut mesh[1];
        // Only a generated client id is granted without the cluster.
        let mut jms = Jms::connect(world, "ID:app-1-1-0:1");
        assert_eq!(jms.call(world, message(TOPIC, 1)), FAILED);

        jms.tell(world, txn(Begin, local(1)));
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..message(TOPIC, 2)
            },
        );
        assert_eq!(jms.call(world, txn(CommitOnePhase, local(1))), ROLLED_BACK);

        jms.tell(world, message(TOPIC, 3));
        jms.close(world);

        mesh.isolated.clear();
        mesh.pass(20_000);
        assert_eq!(mesh.depths("t::a/s"), [0, 1]);
    });
}

#[test]
fn a_durable_consumer_is_acknowledged_when_the_other_node_knows_it() {
    meshes(2, |mesh| {
        (0..2).for_each(|node| mesh.join(node, "main", "secret"));
        mesh.pass(5_000);
        let mut jms = connect_at(mesh, 0, "c");
        let durable = ConsumerInfo {
            subscription_name: Some("s".into()),
            ..consume(TOPIC, 9)
        };
        let id = jms.request(&mut mesh[0], durable);
        assert_eq!(jms.result(&mut mesh[0], id), PENDING);
        mesh.run();
        assert_eq!(jms.result(&mut mesh[0], id), OK);
    });
}

#[test]
fn a_wildcard_consumer_works_on_a_node_that_lacks_the_messages() {
    meshes(2, |mesh| {
        (0..2).for_each(|node| mesh.join(node, "main", "secret"));
        let mut producer = connect_at(mesh, 0, "ID:p");
        producer.fill(&mut mesh[0], "orders.old", [1]);
        mesh.pass(1_000);
        let mut jms = connect_at(mesh, 1, "ID:w");
        jms.ok(&mut mesh[1], consume("orders.>", 9));
        mesh.pass(1_000);
        producer.fill(&mut mesh[0], "orders.new", [2]);
        mesh.pass(1_000);
        assert_eq!(jms.events(&mut mesh[1]), "1 2");
    });
}
