//! Messages stay in their queue's generation while a connected node is behind the log.

use super::{Consumer, declare, fill};
use crate::network::{A, B, C, fresh, run_in_cluster, share_database};
use crate::world::{Mesh, meshes};
use packhorse_broker::{Command, NetworkCommand, Reply};

/// Runs a test on three nodes with one database, which a node can lose without losing its sessions.
fn clusters(test: impl Fn(&mut Mesh)) {
    meshes(3, |mesh| {
        share_database(mesh);
        run_in_cluster(mesh, &test);
    });
}

/// Deletes the queue without C's knowledge, and lets A create it again.
fn replace_queue(mesh: &mut Mesh, is_provisional: bool) {
    mesh.without_log = vec![C];
    let reply = mesh.execute(
        A,
        Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        },
    );
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");

    if is_provisional {
        mesh.without_log = vec![A, B, C];
    } else {
        declare(mesh, &[]);
    }
}

fn catch_up(mesh: &mut Mesh) {
    mesh.without_log.clear();
    mesh.pass(5_000);
}

#[test]
fn a_message_of_a_deleted_queue_does_not_enter_its_successor() {
    for (is_provisional, is_pushed) in [(false, false), (true, false), (true, true)] {
        clusters(|mesh| {
            declare(mesh, &[]);
            fill(mesh, C, 0..5);
            replace_queue(mesh, is_provisional);
            if is_pushed {
                mesh[C].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
                mesh.pass(3_000);
                assert!(!mesh[A].exists("q") && !mesh[B].exists("q"));
            }

            assert_eq!(mesh.consume(A, "q", 5_000), []);
            catch_up(mesh);
            assert_eq!(mesh.depths("q"), [0, 0, 0]);
        });
    }
}

#[test]
fn a_message_of_the_successor_does_not_enter_the_deleted_queue() {
    for is_provisional in [false, true] {
        clusters(|mesh| {
            declare(mesh, &[]);
            let stale = Consumer::new(mesh, C, "q", 9);
            replace_queue(mesh, is_provisional);
            fill(mesh, A, 0..5);
            mesh.pass(3_000);
            assert_eq!(stale.numbers(mesh), [0_u64; 0]);

            catch_up(mesh);
            assert_eq!(mesh.consume(C, "q", 1_000), fresh(0..5));
        });
    }
}

#[test]
fn provisional_queues_exchange_messages_in_an_outage_and_after_it() {
    clusters(|mesh| {
        mesh.spread();
        mesh.without_log = vec![A, B, C];
        mesh.pass(10_000);
        let consumer = Consumer::new(mesh, B, "q", 99);
        fill(mesh, A, 0..5);
        mesh.pass(1_000);
        assert_eq!(consumer.numbers(mesh), Vec::from_iter(0..5));

        catch_up(mesh);
        fill(mesh, A, 5..10);
        mesh.pass(1_000);
        assert_eq!(consumer.numbers(mesh), Vec::from_iter(0..10));
    });
}
