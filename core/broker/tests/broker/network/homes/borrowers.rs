//! A home keeps the messages that it has lent, until they are consumed.

use super::{Consumer, declare, fill, heal, isolate};
use crate::network::fairness::clusters;
use crate::network::{A, B, C};
use crate::world::Mesh;
use packhorse_broker::{Command, NetworkCommand};

/// Lends 0 to 5 of ten messages to a consumer on `B`, which accepts 0, 1 and 4.
fn lend(mesh: &mut Mesh) -> Consumer {
    declare(mesh, &[("home", "a")]);
    fill(mesh, A, 0..10);
    let consumer = Consumer::new(mesh, B, "q", 6);
    for at in [0, 1, 4] {
        mesh[B][consumer.c].accept(consumer.link, at);
    }
    mesh.pass(100);
    assert_eq!(mesh.depths("q"), [4, 3, 0]);
    consumer
}

/// Returns the number of each message, and whether it is flagged as redelivered.
fn consume(mesh: &mut Mesh, node: usize) -> Vec<(u64, bool)> {
    let received = mesh.consume(node, "q", 3_000);
    Vec::from_iter(received.iter().map(|got| (got.0, got.1 > 0)))
}

fn expected() -> Vec<(u64, bool)> {
    Vec::from_iter([2, 3, 5, 6, 7, 8, 9].map(|number| (number, number < 6)))
}

#[test]
fn the_messages_on_a_lost_node_are_delivered_again() {
    for crashes in 0..3 {
        clusters(|mesh| {
            lend(mesh);
            isolate(mesh, B);
            for _ in 0..crashes {
                mesh.crash(A);
                mesh.pass(1_000);
            }

            mesh.pass(15_000);
            mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
                .unwrap();
            // A crash of the home may flag the other messages too.
            let received = consume(mesh, C);
            assert_eq!(received[..3], expected()[..3]);
            assert_eq!(received.len(), expected().len());
        });
    }
}

#[test]
fn what_is_consumed_while_the_home_is_away_is_not_kept() {
    clusters(|mesh| {
        let consumer = lend(mesh);
        isolate(mesh, A);
        mesh[B][consumer.c].accept(consumer.link, 3);
        mesh.pass(100);
        mesh.crash(A);
        heal(mesh);

        isolate(mesh, B);
        mesh.pass(15_000);
        mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
            .unwrap();
        let numbers = Vec::from_iter(consume(mesh, C).iter().map(|got| got.0));
        assert_eq!(numbers, [2, 5, 6, 7, 8, 9]);
    });
}

#[test]
fn a_borrower_that_is_restored_from_a_backup_loses_nothing() {
    for has_borrowed_before in [false, true] {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let consumer = Consumer::new(mesh, B, "q", 99);
            if has_borrowed_before {
                fill(mesh, A, [99]);
                mesh.pass(100);
                consumer.accept_all(mesh);
            }
            mesh.pass(1_000);
            let snapshot = mesh.snapshot(B, B);

            fill(mesh, A, 0..5);
            mesh.pass(100);
            mesh.start_on(B, snapshot);
            mesh.pass(10_000);
            if !has_borrowed_before {
                assert!(mesh[A].alarms().contains(&"lane-stalled"));
                isolate(mesh, B);
                mesh.pass(15_000);
                mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
                    .unwrap();
            }
            assert_eq!(
                consume(mesh, C),
                Vec::from_iter((0..5).map(|number| (number, true)))
            );
        });
    }
}

#[test]
fn a_home_with_a_full_disk_takes_its_messages_back() {
    clusters(|mesh| {
        let consumer = lend(mesh);
        mesh[A].memory.set_low_space(true);
        mesh[B][consumer.c].close();
        assert_eq!(consume(mesh, C), expected());
        mesh[A].memory.set_low_space(false);
        mesh.pass(100);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_consumer_at_the_home_waits_for_what_a_failed_handover_has_moved() {
    for turns in 0..24 {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let consumer = Consumer::new(mesh, A, "q", 0);
            fill(mesh, A, 0..10);
            isolate(mesh, C);

            mesh[A].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            (0..turns).for_each(|_| _ = mesh.turn());
            isolate(mesh, B);
            mesh.ask(A, NetworkCommand::ClusterDrain(false)).unwrap();
            let producer = mesh[A].client("late");
            let link = mesh[A][producer].sender("q");
            mesh[A][producer].send(link, crate::world::Msg::new(10).bytes());
            mesh[A][consumer.c].credit(consumer.link, 99);
            mesh.pass(3_000);

            heal(mesh);
            assert_eq!(consumer.numbers(mesh), Vec::from_iter(0..=10), "{turns}");
        });
    }
}
