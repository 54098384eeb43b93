//! A queue that drops its oldest messages gets a home, or another one.

use super::{Consumer, declare, fill};
use crate::address_settings::change;
use crate::network::{A, B, cluster, fresh};
use packhorse_broker::NetworkCommand;

const RING: &[(&str, &str)] = &[
    ("home", "a"),
    ("max_messages", "4"),
    ("full", "drop-oldest"),
];

#[test]
fn messages_from_before_the_home_wait_until_it_has_room() {
    cluster(|mesh| {
        declare(mesh, &[("home", "none"), RING[1], RING[2]]);
        fill(mesh, A, 0..3);
        fill(mesh, B, 3..6);

        mesh.execute(A, change("q", "home=a"));
        mesh.pass(3_000);
        assert_eq!(mesh.depths("q"), [4, 2, 0]);
        assert_eq!(mesh.consume(A, "q", 10_000), fresh(0..6));
    });
}

#[test]
fn a_full_home_moves_whole() {
    cluster(|mesh| {
        declare(mesh, RING);
        fill(mesh, B, 0..6);

        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(3_000);
        assert!(mesh.cluster(A).drained);
        assert_eq!(mesh.consume(B, "q", 3_000), fresh(2..6));
    });
}

#[test]
fn messages_that_are_sent_while_the_home_moves_count_as_the_newest() {
    cluster(|mesh| {
        declare(mesh, RING);
        fill(mesh, A, 0..4);
        let consumer = Consumer::new(mesh, A, "q", 1);

        // The handover to B waits for the consumer.
        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(500);
        fill(mesh, B, 4..6);
        consumer.accept_all(mesh);
        mesh.pass(3_000);

        assert_eq!(mesh.consume(B, "q", 5_000), fresh(2..6));
    });
}
