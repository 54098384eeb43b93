//! Holds keep messages on their nodes, so that copies of the nodes fit together.

use super::{A, B, C, cluster, fresh};
use crate::address_settings::declaration;
use crate::world::{Mesh, number};
use packhorse_broker::HoldStep::{self, Begin, End, Renew};
use packhorse_broker::{Command, HoldRequest, NetworkCommand, NetworkReply, Reply};

const LEASE_MS: u32 = 10_000;

fn command(id: u64, queue: Option<&str>, step: HoldStep) -> Command {
    let request = Box::new(HoldRequest {
        id,
        queue: queue.map(String::from),
        step,
        lease_ms: LEASE_MS,
    });
    Command::Network(NetworkCommand::Hold(request))
}

/// Returns the number of moving messages, or the code of the refusal.
fn outcome(reply: Reply) -> Result<u64, &'static str> {
    match reply {
        Reply::Network(NetworkReply::Held { moving }) => Ok(moving),
        Reply::Refused(refusal) => Err(refusal.code),
        other => panic!("{other:?}"),
    }
}

fn hold(mesh: &mut Mesh, node: usize, step: HoldStep) -> Result<u64, &'static str> {
    outcome(mesh.execute(node, command(1, None, step)))
}

#[test]
#[ignore = "needs an optimized build"]
fn nodes_that_are_copied_at_different_times_restore_each_message_once() {
    for order in [[A, B, C], [B, A, C]] {
        cluster(|mesh| {
            // The lane of one queue is attached, and that of the other has yet to begin an epoch.
            mesh[A].fill("old", 0..1);
            assert_eq!(mesh.consume(B, "old", 500), fresh(0..1));
            mesh[A].fill("old", 1..9);
            mesh[A].fill("new", 1..9);
            for node in order {
                assert_eq!(hold(mesh, node, Begin), Ok(0));
            }

            let copies = order.map(|node| {
                let copy = mesh.snapshot(node, node);
                assert_eq!(mesh.consume(B, "old", 500), []);
                assert_eq!(mesh.consume(B, "new", 500), []);
                copy
            });
            for node in order {
                assert_eq!(hold(mesh, node, End), Ok(0));
            }

            mesh.isolated = order.into();
            for (node, copy) in order.into_iter().zip(copies) {
                mesh.start_on(node, copy);
            }
            mesh.isolated.clear();
            mesh.pass(10_000);
            assert_eq!(mesh.consume(B, "old", 500), fresh(1..9));
            assert_eq!(mesh.consume(B, "new", 500), fresh(1..9));
        });
    }
}

#[test]
fn a_hold_of_one_queue_stops_only_that_queue_until_it_ends() {
    cluster(|mesh| {
        assert_eq!(
            outcome(mesh.execute(A, command(1, Some("q"), Begin))),
            Ok(0)
        );
        mesh[A].fill("q", 0..3);
        mesh[A].fill("other", 0..3);
        let c = mesh[B].client("waiting");
        let link = mesh[B][c].receiver("q", 10);

        assert_eq!(mesh.consume(B, "other", 500), fresh(0..3));
        assert_eq!(mesh[B][c].accept_all(link), 0);

        assert_eq!(outcome(mesh.execute(A, command(1, Some("q"), End))), Ok(0));
        mesh.pass(100);
        assert_eq!(mesh[B][c].accept_all(link), 3);
        mesh[B][c].close();
    });
}

#[test]
fn a_hold_lapses_when_a_message_leaves_after_its_lease_or_the_node_restarts() {
    cluster(|mesh| {
        let beyond_lease_ms = u64::from(LEASE_MS) + 500;
        mesh[A].fill("q", 0..3);
        assert_eq!(hold(mesh, A, Begin), Ok(0));
        mesh.pass(beyond_lease_ms);
        assert_eq!(hold(mesh, A, Renew), Ok(0), "no message has left");

        assert_eq!(mesh.consume(B, "q", beyond_lease_ms), fresh(0..3));
        assert_eq!(hold(mesh, A, Renew), Err("hold-lapsed"));
        assert_eq!(hold(mesh, A, End), Err("hold-lapsed"));

        assert_eq!(hold(mesh, A, Begin), Ok(0));
        mesh.crash(A);
        mesh.pass(3_000);
        assert_eq!(hold(mesh, A, End), Err("hold-lapsed"));
    });
}

#[test]
fn holds_are_limited_and_expired_ones_give_way() {
    cluster(|mesh| {
        let begin = |mesh: &mut Mesh, id| outcome(mesh.execute(A, command(id, Some("q"), Begin)));
        for id in 0..64 {
            assert_eq!(begin(mesh, id), Ok(0));
        }
        assert_eq!(begin(mesh, 64), Err("hold-limit"));

        mesh.pass(LEASE_MS.into());
        assert_eq!(begin(mesh, 64), Ok(0));
    });
}

#[test]
fn a_hold_delays_the_confirms_that_wait_for_a_home() {
    cluster(|mesh| {
        mesh.execute(A, declaration("q", "home=a"));
        let c = mesh[B].client("producer");
        let link = mesh[B][c].sender("q");
        mesh.pass(1_000);
        assert_eq!(hold(mesh, B, Begin), Ok(0));

        mesh[B][c].send(link, number(0));
        mesh.pass(5_000);
        assert!(mesh[B][c].confirmed(link).is_empty());

        assert_eq!(hold(mesh, B, End), Ok(0));
        mesh.pass(500);
        assert_eq!(mesh[B][c].confirmed(link).len(), 1);
        assert_eq!(mesh.depths("q"), [1, 0, 0]);
    });
}
