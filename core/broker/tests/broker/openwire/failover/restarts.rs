//! No restart lets a branch commit in part or twice, and a shutdown lets open branches finish.

use super::reconnect;
use super::roaming::{STEPS, call, connect_at, log_in, run, send_in_branch, work};
use crate::any_node::xa::{clusters, heal, isolate, stop};
use crate::openwire::client::*;
use crate::world::{Mesh, World, each, mesh, meshes};
use packhorse_broker::NetworkCommand;
use packhorse_model::BrokerId;
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::{ConnectionInfo, Message, TransactionId, XaTransactionId};
use packhorse_store::Memory;

const IDS: [&str; 2] = ["ID:app-1-1-0:1", "ID:app-1-1-0:2"];
const ROLLED_BACK: &str = "xa 101";
const RMFAIL: &str = "xa -7";
const ATOMIKOS: Option<TransactionId<'static>> = Some(TransactionId::Xa(XaTransactionId {
    format_id: 0x4154_4f4d,
    global_transaction_id: b"x",
    branch_qualifier: b"b",
}));

/// Sends one message in a branch, and returns the command id of its end.
fn send(
    world: &mut World,
    jms: &mut Jms,
    transaction_id: Option<TransactionId<'_>>,
    number: i64,
) -> i32 {
    jms.tell(world, txn(Begin, transaction_id));
    jms.tell(
        world,
        Message {
            transaction_id,
            ..message("out", number)
        },
    );
    jms.request(world, txn(End, transaction_id))
}

fn commit(mesh: &mut Mesh, node: usize, jms: &mut Jms) -> String {
    call(mesh, node, jms, txn(CommitOnePhase, branch("x")))
}

#[test]
fn a_single_broker_does_not_commit_the_rest_of_a_branch_after_a_crash() {
    for (xid, fault_tolerant) in [(ATOMIKOS, false), (branch("x"), true)] {
        each(|world| {
            let info = ConnectionInfo {
                fault_tolerant,
                ..login("c")
            };
            let mut jms = Jms::connect_with(world, "c", info);
            jms.fill(world, "out", [1]);

            world.hold_store();
            let end = send(world, &mut jms, xid, 2);
            assert_eq!(jms.result(world, end), PENDING);
            world.free_store();
            assert_eq!(jms.result(world, end), OK);

            for seed in [1, 2] {
                world.crash(seed);
                let mut jms = if fault_tolerant {
                    reconnect(world)
                } else {
                    Jms::connect(world, "d")
                };
                send(world, &mut jms, xid, 3);
                assert_eq!(jms.call(world, txn(CommitOnePhase, xid)), ROLLED_BACK);
            }
            assert_eq!(peek(world, "out"), "1");
        });
    }
}

#[test]
fn the_starts_of_other_clients_wait_for_no_flush() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        world.hold_store();
        jms.ok(world, txn(Begin, branch("x")));
        world.free_store();
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_join_fails_after_all_nodes_have_restarted() {
    for (node, is_owner_down) in [(0, false), (1, false), (1, true)] {
        clusters(3, |mesh| {
            mesh.spread();
            let mut first = connect_at(mesh, 0, IDS[0]);
            assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
            if is_owner_down {
                isolate(mesh, 0);
            }
            (0..3).for_each(|node| mesh.crash(node));
            mesh.pass(10_000);

            let mut second = connect_at(mesh, node, IDS[1]);
            assert_ne!(work(mesh, node, &mut second, "x", 2), OK);
            assert_eq!(commit(mesh, node, &mut second), ROLLED_BACK);

            assert_eq!(run(mesh, node, &mut second, "y", &STEPS), "ok, vote 0, ok");
            heal(mesh);
            assert_eq!(mesh.depths("out").iter().sum::<u64>(), 1);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_restarted_witness_does_not_repeat_the_branch_of_a_stopped_owner() {
    for nodes in [2, 3] {
        clusters(nodes, |mesh| {
            let mut old = log_in(mesh, 0, IDS[0], true);
            assert_eq!(run(mesh, 0, &mut old, "x", &STEPS), "ok, vote 0, ok");
            stop(mesh, 0);
            (1..nodes).for_each(|node| mesh.crash(node));
            mesh.pass(10_000);

            let mut new = log_in(mesh, 1, IDS[0], true);
            assert_eq!(run(mesh, 1, &mut new, "x", &STEPS), "xa -7, xa -7, xa -7");
            mesh.crash(0);
            heal(mesh);
            assert_eq!(mesh.depths("out").iter().sum::<u64>(), 1);
        });
    }
}

#[test]
fn two_nodes_that_run_in_turns_learn_of_starts_from_the_log() {
    meshes(2, |mesh| {
        mesh.log().behavior.is_database = true;
        for node in [0, 1] {
            mesh.options[node].network.shares_database = true;
            mesh.join(node, "main", "secret");
        }
        mesh.pass(5_000);
        isolate(mesh, 0);

        for (node, expected) in [(0, OK), (1, RMFAIL)] {
            mesh.without_log = vec![1 - node];
            mesh.pass(10_000);
            let mut jms = connect_at(mesh, node, IDS[node]);
            assert_eq!(work(mesh, node, &mut jms, "x", 1), expected);
            jms.cut(&mut mesh[node]);
        }

        mesh.without_log.clear();
        heal(mesh);
    });
}

#[test]
fn a_connection_that_is_lost_during_its_start_fails_the_branch() {
    clusters(3, |mesh| {
        let mut first = connect_at(mesh, 0, IDS[0]);
        let mut second = connect_at(mesh, 1, IDS[1]);
        send_in_branch(mesh, 0, &mut first, "x", 1);
        first.cut(&mut mesh[0]);
        mesh.run();

        work(mesh, 1, &mut second, "x", 2);
        assert_eq!(commit(mesh, 1, &mut second), ROLLED_BACK);
    });
}

#[test]
fn a_node_that_has_dropped_work_prevents_the_commit_after_its_restart() {
    clusters(3, |mesh| {
        let mut first = connect_at(mesh, 0, IDS[0]);
        let mut second = connect_at(mesh, 1, IDS[1]);
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
        isolate(mesh, 0);
        assert_eq!(work(mesh, 1, &mut second, "x", 2), RMFAIL);

        mesh.crash(1);
        heal(mesh);
        assert_eq!(commit(mesh, 0, &mut first), ROLLED_BACK);
    });
}

#[test]
fn a_node_that_has_refused_a_lost_branch_does_not_begin_it_with_another_majority() {
    clusters(3, |mesh| {
        // Only node 0 knows of the first start.
        let mut first = connect_at(mesh, 0, IDS[0]);
        isolate(mesh, 0);
        send_in_branch(mesh, 0, &mut first, "x", 1);
        mesh.pass(1_000);
        mesh.crash(0);
        heal(mesh);

        let mut second = connect_at(mesh, 1, IDS[1]);
        isolate(mesh, 2);
        assert_eq!(work(mesh, 1, &mut second, "x", 2), ROLLED_BACK);
        heal(mesh);

        isolate(mesh, 0);
        work(mesh, 1, &mut second, "x", 3);
        assert_eq!(commit(mesh, 1, &mut second), ROLLED_BACK);
        assert_eq!(mesh.depths("out"), [0, 0, 0]);
    });
}

#[test]
fn a_shutdown_closes_a_connection_only_after_its_commit() {
    each(|world| {
        let mut idle = Jms::connect(world, "idle");
        let mut busy = Jms::connect(world, "busy");
        let end = send(world, &mut busy, ATOMIKOS, 1);
        assert_eq!(busy.result(world, end), OK);

        world.stop();
        world.run();
        world.pass(1_000);
        assert!(idle.is_closed(world));
        busy.ok(world, txn(CommitOnePhase, ATOMIKOS));
        assert!(busy.is_closed(world));

        world.restart();
        assert_eq!(peek(world, "out"), "1");
    });
}

#[test]
fn a_branch_that_never_ends_does_not_prevent_a_shutdown() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        jms.ok(world, txn(Begin, branch("x")));

        world.stop();
        world.run();
        world.pass(3_200);
        assert!(jms.is_closed(world));
        world.restart();
    });
}

/// Lets nodes 0 and 1 witness the branch `x`, which node 0 then loses in a crash. Passes an earlier
/// backup of node 1 to the test. Node 2 is isolated meanwhile.
fn with_lost_branch(test: impl Fn(&mut Mesh, Memory)) {
    mesh(
        1,
        3,
        |_, _| {},
        |mesh| {
            mesh.spread();
            for node in 0..3 {
                mesh.options[node].network.restore.site = Some("here".into());
                mesh.join(node, "main", "secret");
            }
            mesh.pass(5_000);
            let backup = mesh.snapshot(1, 1);

            isolate(mesh, 2);
            mesh.pass(4_000);
            let mut first = connect_at(mesh, 0, IDS[0]);
            assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
            mesh.pass(1_000);
            mesh.crash(0);
            heal(mesh);

            test(mesh, backup);
            heal(mesh);
        },
    );
}

fn restore_witness(mesh: &mut Mesh, backup: Memory) {
    mesh.options[1].network.restore.backup = Some("backup".into());
    mesh.start_on(1, backup);
    mesh.pass(10_000);
}

/// Checks that, without node 0, a join of `x` fails and a new branch commits.
#[track_caller]
fn assert_witness_has_caught_up(mesh: &mut Mesh) {
    isolate(mesh, 0);
    mesh.crash(1);
    mesh.pass(10_000);

    let mut second = connect_at(mesh, 2, IDS[1]);
    assert_ne!(work(mesh, 2, &mut second, "x", 2), OK);
    assert_eq!(commit(mesh, 2, &mut second), ROLLED_BACK);
    assert_eq!(run(mesh, 2, &mut second, "y", &STEPS), "ok, vote 0, ok");
}

#[test]
#[ignore = "needs an optimized build"]
fn a_restored_witness_copies_the_starts_that_it_has_lost() {
    with_lost_branch(|mesh, backup| {
        restore_witness(mesh, backup);
        assert_witness_has_caught_up(mesh);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_wiped_witness_copies_the_starts_of_its_predecessor() {
    with_lost_branch(|mesh, _| {
        let empty = Memory::new(mesh[1].kind.shards, true);
        empty.set_broker(BrokerId([9; 16]));
        mesh.start_on(1, empty);
        mesh.pass(10_000);
        for node in [0, 2] {
            mesh.ask(node, NetworkCommand::AbandonPeer("02".repeat(16)))
                .unwrap();
        }
        assert_witness_has_caught_up(mesh);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replaced_node_does_not_count_even_before_it_is_abandoned() {
    with_lost_branch(|mesh, _| {
        let empty = Memory::new(mesh[1].kind.shards, true);
        empty.set_broker(BrokerId([9; 16]));
        mesh.start_on(1, empty);
        mesh.pass(10_000);
        assert_witness_has_caught_up(mesh);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_restored_node_is_no_witness_until_it_can_copy() {
    with_lost_branch(|mesh, backup| {
        isolate(mesh, 0);
        restore_witness(mesh, backup);

        let mut second = connect_at(mesh, 2, IDS[1]);
        assert_ne!(work(mesh, 2, &mut second, "x", 2), OK);
        heal(mesh);
        assert_eq!(commit(mesh, 2, &mut second), ROLLED_BACK);
        assert_eq!(mesh.depths("out"), [0; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_witness_whose_disk_was_rolled_back_copies_the_starts_too() {
    with_lost_branch(|mesh, snapshot| {
        mesh.start_on(1, snapshot);
        mesh.pass(10_000);
        assert_witness_has_caught_up(mesh);
    });
}
