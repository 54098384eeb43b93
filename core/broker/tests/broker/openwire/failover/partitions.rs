//! A branch is all or nothing while one node of three is cut off. Like Atomikos, these clients join
//! one branch from several nodes, and commit even if an end has failed.

use super::roaming::{STEPS, call, connect_at, log_in, run, send_in_branch, work};
use crate::any_node::xa::{clusters, heal, isolate, stop};
use crate::openwire::client::*;
use crate::world::{Mesh, meshes};
use packhorse_openwire::Message;
use packhorse_openwire::TransactionOperation::*;

/// Generated client ids, whose connections stay open on a node that is cut off.
const IDS: [&str; 3] = ["ID:app-1-1-0:1", "ID:app-1-1-0:2", "ID:app-1-1-0:3"];
const ROLLED_BACK: &str = "xa 101";
const RMFAIL: &str = "xa -7";

fn pool(mesh: &mut Mesh) -> [Jms; 3] {
    [0, 1, 2].map(|node| connect_at(mesh, node, IDS[node]))
}

/// Works in the branch `x`, and waits for the end as an application would. If the broker withholds
/// the answer, the partition heals first.
fn work_until_ended(mesh: &mut Mesh, node: usize, jms: &mut Jms, number: i64) {
    let end = send_in_branch(mesh, node, jms, "x", number);
    mesh.pass(10_000);
    if jms.result(&mut mesh[node], end) == PENDING {
        heal(mesh);
    }
    assert_ne!(jms.result(&mut mesh[node], end), PENDING);
}

fn commit(mesh: &mut Mesh, node: usize, jms: &mut Jms) -> String {
    call(mesh, node, jms, txn(CommitOnePhase, branch("x")))
}

#[test]
#[ignore = "needs an optimized build"]
fn a_branch_with_work_on_both_sides_of_a_partition_commits_on_neither() {
    for (nodes, cut_off) in [(2, 0), (3, 0), (3, 1)] {
        clusters(nodes, |mesh| {
            let [mut first, mut second] = [0, 1].map(|node| connect_at(mesh, node, IDS[node]));
            isolate(mesh, cut_off);
            work_until_ended(mesh, 0, &mut first, 1);
            work_until_ended(mesh, 1, &mut second, 2);

            assert_ne!(commit(mesh, 1, &mut second), OK);
            assert_ne!(commit(mesh, 0, &mut first), OK);
            assert_eq!(mesh.depths("out"), vec![0; nodes]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_cut_off_owner_does_not_commit_without_the_work_of_a_client_that_has_failed_over() {
    for decision in [Prepare, CommitOnePhase] {
        clusters(3, |mesh| {
            let mut first = connect_at(mesh, 0, IDS[0]);
            let mut second = log_in(mesh, 1, IDS[1], true);
            assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
            isolate(mesh, 0);
            assert_eq!(work(mesh, 1, &mut second, "x", 2), RMFAIL);

            let result = call(mesh, 0, &mut first, txn(decision, branch("x")));
            assert_eq!(result, ROLLED_BACK);
            heal(mesh);
            assert_eq!(mesh.depths("out"), [0, 0, 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_client_that_has_failed_over_to_a_cut_off_node_waits_for_its_end() {
    for nodes in [2, 3] {
        clusters(nodes, |mesh| {
            let mut first = connect_at(mesh, 0, IDS[0]);
            let mut second = log_in(mesh, 1, IDS[1], true);
            assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
            isolate(mesh, 1);
            work_until_ended(mesh, 1, &mut second, 2);

            assert_eq!(commit(mesh, 0, &mut first), ROLLED_BACK);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn the_third_node_stops_a_commit_when_the_node_that_dropped_work_is_gone() {
    for committer in [0, 2] {
        clusters(3, |mesh| {
            let mut pool = pool(mesh);
            assert_eq!(work(mesh, 0, &mut pool[0], "x", 1), OK);
            isolate(mesh, 0);
            work(mesh, 1, &mut pool[1], "x", 2);

            mesh.isolated.clear();
            isolate(mesh, 1);
            mesh.crash(1);
            mesh.pass(10_000);

            assert_eq!(commit(mesh, committer, &mut pool[committer]), ROLLED_BACK);
            assert_eq!(mesh.depths("out"), [0, 0, 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_cut_off_node_does_not_repeat_a_branch_that_the_others_have_committed() {
    clusters(3, |mesh| {
        isolate(mesh, 1);
        let mut old = connect_at(mesh, 0, IDS[0]);
        assert_eq!(run(mesh, 0, &mut old, "x", &STEPS), "ok, vote 0, ok");

        let mut new = log_in(mesh, 1, IDS[0], true);
        run(mesh, 1, &mut new, "x", &STEPS);
        heal(mesh);

        assert_eq!(mesh.depths("out"), [1, 0, 0]);

        // The connection on node 0 had the claim to the id, so the client must fail over again.
        assert!(new.is_closed(&mut mesh[1]));
        let mut new = log_in(mesh, 1, IDS[0], true);
        let retry = txn(CommitTwoPhase, branch("x"));
        assert_eq!(call(mesh, 1, &mut new, retry), OK);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replay_does_not_repeat_the_branch_of_a_cut_off_owner() {
    for is_cut_off_first in [false, true] {
        clusters(3, |mesh| {
            let mut old = connect_at(mesh, 0, IDS[0]);
            if is_cut_off_first {
                isolate(mesh, 0);
            }
            work(mesh, 0, &mut old, "x", 1);
            for step in [Prepare, CommitTwoPhase] {
                call(mesh, 0, &mut old, txn(step, branch("x")));
            }
            isolate(mesh, 0);

            let mut new = log_in(mesh, 1, IDS[0], true);
            run(mesh, 1, &mut new, "x", &STEPS);
            heal(mesh);
            assert_eq!(mesh.depths("out").iter().sum::<u64>(), 1);
        });
    }
}

#[test]
fn a_synchronous_send_fails_if_its_message_is_dropped() {
    clusters(3, |mesh| {
        let [mut first, mut second, _] = pool(mesh);
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);

        second.tell(&mut mesh[1], txn(Begin, branch("x")));
        let send = Message {
            transaction_id: branch("x"),
            ..message("out", 2)
        };
        assert_eq!(
            call(mesh, 1, &mut second, send),
            "javax.jms.TransactionRolledBackException"
        );
    });
}

#[test]
fn branches_commit_without_delay_while_one_node_is_down() {
    for nodes in [2, 3] {
        clusters(nodes, |mesh| {
            let mut jms = connect_at(mesh, 1, IDS[1]);
            assert_eq!(run(mesh, 1, &mut jms, "x", &[End]), OK);
            // One of two nodes cannot tell a crash from a partition.
            if nodes == 2 {
                stop(mesh, 0);
            } else {
                isolate(mesh, 0);
            }

            let before_us = mesh[1].now.mono_us;
            assert_eq!(commit(mesh, 1, &mut jms), OK);
            assert_eq!(run(mesh, 1, &mut jms, "y", &STEPS), "ok, vote 0, ok");
            assert_eq!(mesh[1].now.mono_us, before_us);
            mesh.crash(0);
        });
    }
}

#[test]
fn a_branch_commits_through_another_node_and_its_xid_can_be_used_there() {
    clusters(3, |mesh| {
        let [mut first, mut second, _] = pool(mesh);
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
        assert_eq!(commit(mesh, 1, &mut second), OK);

        assert_eq!(work(mesh, 1, &mut second, "x", 2), OK);
        assert_eq!(commit(mesh, 1, &mut second), OK);
        assert_eq!(mesh.depths("out"), [2, 0, 0]);
    });
}

#[test]
fn of_two_nodes_on_one_database_only_a_sole_survivor_works_alone() {
    meshes(2, |mesh| {
        mesh.log().behavior.is_database = true;
        for node in [0, 1] {
            mesh.options[node].network.shares_database = true;
            mesh.join(node, "main", "secret");
        }
        mesh.pass(5_000);
        let [mut first, mut second] = [0, 1].map(|node| connect_at(mesh, node, IDS[node]));

        isolate(mesh, 0);
        work_until_ended(mesh, 0, &mut first, 1);
        work_until_ended(mesh, 1, &mut second, 2);
        assert_ne!(commit(mesh, 1, &mut second), OK);
        assert_eq!(mesh.depths("out"), [0, 0]);

        isolate(mesh, 0);
        mesh.without_log = vec![0];
        assert_eq!(run(mesh, 1, &mut second, "y", &STEPS), "ok, vote 0, ok");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_witness_that_has_restarted_does_not_let_a_branch_begin_twice() {
    clusters(3, |mesh| {
        let [mut first, _, mut third] = pool(mesh);
        isolate(mesh, 2);
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);

        isolate(mesh, 0);
        mesh.crash(1);
        mesh.isolated = vec![0];
        mesh.pass(10_000);

        assert_eq!(work(mesh, 2, &mut third, "x", 2), RMFAIL);
        assert_ne!(commit(mesh, 2, &mut third), OK);
        heal(mesh);
        assert_eq!(commit(mesh, 0, &mut first), ROLLED_BACK);
        assert_eq!(mesh.depths("out"), [0, 0, 0]);
    });
}
