//! Replays, restores and drains of the messages that the nodes of a cluster have retained.

use super::catalog::{exists, heal, isolate};
use super::deletion::prepare;
use super::fairness::clusters;
use super::homes::identified;
use super::{A, B, C, fresh, run_in_cluster, send};
use crate::address_settings::{change, declaration};
use crate::amqp091::client::Rabbit;
use crate::matching::tagged;
use crate::replay::undo::{
    delete, plain_delete, purge, restorable, restore, through_rabbitmq_api, unsubscribe,
};
use crate::replay::{
    LARGE_BYTES, RETAIN, job_of, progress, replay, replay_to, replay_with, request,
    subscription_queues,
};
use crate::retention::outcomes;
use crate::topics::{DURABLE, TOPIC};
use crate::world::{Mesh, Msg, mesh, meshes};
use packhorse_broker::{
    Command, NetworkCommand, ReplayCommand, ReplayReport, ReplayState, RoutingCommand,
};
use std::cell::Cell;
use std::ops::Range;

fn one_cluster(test: impl Fn(&mut Mesh)) {
    mesh(2, 3, |_, _| {}, |mesh| run_in_cluster(mesh, &test));
}

#[track_caller]
fn begin(mesh: &mut Mesh, node: usize, command: Command) -> ReplayReport {
    let id = job_of(mesh.execute(node, command)).id;
    mesh.pass(4_000);
    progress(&mut mesh[node], id)
}

/// Sends messages to `q` on one node, and acknowledges them there.
fn consume(mesh: &mut Mesh, node: usize, numbers: Range<u64>) {
    mesh.fill(node, "q", numbers.clone());
    assert_eq!(mesh.consume(node, "q", 100), fresh(numbers));
    mesh.pass(1_000);
}

fn numbers(mesh: &mut Mesh, node: usize, queue: &str) -> Vec<u64> {
    let got = mesh.consume(node, queue, 1_000);
    got.into_iter().map(|(number, _)| number).collect()
}

fn restore_on(mesh: &mut Mesh, nodes: &[usize]) {
    for &node in nodes {
        for removed in restorable(&mut mesh[node]) {
            let report = begin(mesh, node, restore(&removed.queue));

            // An absent node may have prefetched messages of a deleted queue.
            let detail = report.detail.as_deref().unwrap_or_default();
            let expected = if mesh.isolated == [C] && detail.contains("node c did not answer") {
                ReplayState::Failed
            } else {
                ReplayState::Done
            };
            assert_eq!(report.state, expected, "{report:?}");
        }
    }
}

fn drain(mesh: &mut Mesh, node: usize) {
    mesh.ask(node, NetworkCommand::ClusterDrain(true)).unwrap();
    mesh.pass(5_000);
}

#[test]
fn a_replay_merges_the_messages_of_all_nodes() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, C, 0..2);
        consume(mesh, A, 2..4);
        send(mesh, B, "q", [Msg::new(4).length(LARGE_BYTES)]);
        mesh.consume(B, "q", 500);
        consume(mesh, C, 5..7);

        assert_eq!(
            begin(mesh, B, replay_with(|request| request.is_dry_run = true)).total,
            7
        );
        assert_eq!(begin(mesh, A, replay("q")).state, ReplayState::Done);
        assert_eq!(mesh.consume(B, "q", 1_000), fresh(0..7));
    });
}

#[test]
fn a_burst_that_consumers_on_all_nodes_have_shared_is_replayed_in_the_order_sent() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        mesh.fill(A, "q", 0..18);
        let workers = [A, B, C].map(|node| {
            let c = mesh[node].client(&format!("worker-{node}"));
            (node, c, mesh[node][c].receiver("q", 0))
        });
        for _ in 0..3 {
            for (node, c, r) in workers {
                mesh[node][c].credit(r, 2);
                mesh.pass(500);
            }
        }
        for (node, c, r) in workers.into_iter().rev() {
            assert_eq!(mesh[node][c].accept_all(r), 6);
            mesh.pass(100);
            mesh[node][c].close();
        }

        begin(mesh, B, replay_to("first"));
        assert_eq!(mesh.consume(B, "first", 100), fresh(0..18));

        drain(mesh, A);
        begin(mesh, B, replay_to("second"));
        assert_eq!(mesh.consume(B, "second", 100), fresh(0..18));
    });
}

#[test]
fn a_replay_names_a_node_that_is_down_and_takes_its_messages_later() {
    clusters(|mesh| {
        mesh.spread();
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, B, 0..2);
        consume(mesh, C, 2..4);
        isolate(mesh, C);

        let report = begin(mesh, A, replay("q"));
        assert_eq!((report.state, report.messages), (ReplayState::Running, 2));
        assert_eq!(report.missing_nodes, ["c"]);

        // What leaves after the start is no part of the replay.
        consume(mesh, C, 4..5);
        mesh.crash(A);
        heal(mesh);
        assert_eq!(progress(&mut mesh[A], report.id).state, ReplayState::Done);
        assert_eq!(numbers(mesh, A, "q"), [0, 1, 2, 3]);
    });
}

#[test]
fn a_replay_that_is_repeated_on_another_node_makes_no_second_copy() {
    one_cluster(|mesh| {
        mesh.spread();
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, B, 0..2);
        consume(mesh, C, 2..4);

        assert_eq!(begin(mesh, A, replay("q")).messages, 4);
        assert_eq!(begin(mesh, B, replay("q")).messages, 0);
        assert_eq!(mesh.depths("q"), [4, 0, 0]);

        let again = replay_with(|request| request.is_repeated = true);
        assert_eq!(begin(mesh, B, again).messages, 4);
    });
}

/// Neither may know the other's lists yet, so each may copy the messages.
#[test]
fn two_replays_that_begin_at_once_leave_no_message_to_each_other() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, C, 0..4);

        mesh[A].command(0, replay("q"));
        mesh[B].command(0, replay("q"));
        mesh.pass(4_000);

        let mut copies = numbers(mesh, C, "q");
        copies.sort_unstable();
        copies.dedup();
        assert_eq!(copies, [0, 1, 2, 3]);
    });
}

#[test]
fn a_replay_names_a_node_that_fails_while_it_is_being_read() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        mesh.execute(A, declaration("small", "max_messages=1"));
        consume(mesh, C, 0..3);
        let id = begin(mesh, A, replay_to("small")).id;

        isolate(mesh, C);
        mesh.execute(A, change("small", "max_messages=10"));
        mesh.pass(60_000);
        assert_eq!(progress(&mut mesh[A], id).missing_nodes, ["c"]);

        heal(mesh);
        mesh.pass(15_000);
        assert_eq!(progress(&mut mesh[A], id).state, ReplayState::Done);
        assert_eq!(numbers(mesh, A, "small"), [0, 1, 2]);
    });
}

#[test]
fn a_home_drops_no_copy_as_a_duplicate_and_pushes_none_out() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", &format!("{RETAIN} home=a")));
        mesh.pass(1_000);
        send(
            mesh,
            B,
            "q",
            (0..6).map(|number| identified(number, &number.to_string())),
        );
        assert_eq!(mesh.consume(C, "q", 1_000), fresh(0..6));
        mesh.execute(A, change("q", "max_messages=2 full=drop-oldest"));
        mesh.pass(1_000);

        assert_eq!(begin(mesh, B, replay("q")).messages, 2);
        assert_eq!(mesh.consume(A, "q", 1_000), fresh(0..6));
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_deletion_is_undone_also_on_a_node_that_was_down() {
    for restores_early in [false, true] {
        clusters(|mesh| {
            mesh.spread();
            Rabbit::connect(&mut mesh[A])
                .write(&mut mesh[A], "queue q x-max-length=50; bind amq.direct q k");
            mesh.pass(1_000);
            mesh.fill(B, "q", 0..2);
            mesh.fill(C, "q", 2..5);
            let settings = mesh[A].queue("q").settings;

            isolate(mesh, C);
            mesh.execute(A, delete("q"));
            mesh.pass(12_000);
            if restores_early {
                restore_on(mesh, &[A, B]);
            }
            mesh.crash(C);
            heal(mesh);
            assert_eq!(exists(mesh, "q"), [restores_early; 3]);

            restore_on(mesh, &[C, A, B]);
            Rabbit::connect(&mut mesh[A]).expect(
                &mut mesh[A],
                "send amq.direct k x +mandatory",
                "",
            );
            assert_eq!(mesh.depths("q"), [1, 2, 3]);
            assert_eq!(mesh[B].queue("q").settings, settings);
        });
    }
}

/// Leaves the messages 1 to 3 unconfirmed on their way from a to b, which has stored them. The
/// output of b is held up.
fn transfer_without_confirm(mesh: &mut Mesh) {
    mesh.execute(A, declaration("q", ""));
    let c = mesh[B].client("worker");
    let r = mesh[B][c].receiver("q", 100);
    mesh.fill(A, "q", 0..1);
    mesh.pass(1_000);

    mesh[B].hold_store();
    mesh.fill(A, "q", 1..4);
    mesh.pass(200);
    mesh.muted.push(B);
    mesh[B].free_store();
    mesh.pass(10);
    assert_eq!(mesh.depths("q"), [3, 4, 0]);
    assert_eq!(mesh[B][c].numbers(r), [0, 1, 2, 3]);
}

fn sorted_numbers(mesh: &mut Mesh) -> Vec<u64> {
    let mut all = numbers(mesh, C, "q");
    all.sort_unstable();
    all
}

#[test]
fn a_message_whose_confirm_is_late_at_a_deletion_is_restored_once() {
    clusters(|mesh| {
        transfer_without_confirm(mesh);
        mesh.execute(A, delete("q"));
        mesh.muted.clear();
        heal(mesh);

        restore_on(mesh, &[A, B, C]);
        assert_eq!(sorted_numbers(mesh), [0, 1, 2, 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn messages_in_transit_to_a_lost_node_are_restored_once_whether_or_not_they_arrived() {
    for restores_early in [false, true] {
        one_cluster(|mesh| {
            transfer_without_confirm(mesh);
            mesh.muted.push(A);
            mesh.fill(A, "q", 4..6);
            mesh.pass(200);
            mesh.isolated.push(B);
            mesh.cut(B);
            mesh.muted.clear();
            mesh.pass(4_000);

            mesh.fill(A, "q", 6..7);
            mesh.execute(A, delete("q"));
            mesh.crash(A);
            mesh.pass(12_000);
            if restores_early {
                assert_eq!(begin(mesh, A, restore("q")).messages, 1);
            }

            heal(mesh);
            restore_on(mesh, &[A, B, C]);
            assert_eq!(sorted_numbers(mesh), [0, 1, 2, 3, 4, 5, 6]);
            assert_eq!(restorable(&mut mesh[A]), []);
        });
    }
}

#[test]
fn a_node_that_is_behind_takes_no_messages_that_it_would_dead_letter_at_a_deletion() {
    one_cluster(|mesh| {
        mesh.spread();
        mesh.execute(A, declaration("q", ""));
        let c = mesh[B].client("worker");
        mesh[B][c].receiver("q", 100);
        mesh.pass(1_000);
        mesh.without_log = vec![B];
        mesh.pass(12_000);

        mesh.fill(A, "q", 0..3);
        mesh.pass(1_000);
        mesh.execute(A, delete("q"));
        mesh.without_log.clear();
        heal(mesh);

        restore_on(mesh, &[A, B, C]);
        assert_eq!(numbers(mesh, C, "q"), [0, 1, 2]);
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn messages_in_transit_to_an_abandoned_node_are_restored() {
    one_cluster(|mesh| {
        transfer_without_confirm(mesh);
        isolate(mesh, B);
        mesh.muted.clear();
        mesh.execute(A, delete("q"));
        mesh.execute(A, Command::Network(NetworkCommand::AbandonPeer("b".into())));

        restore_on(mesh, &[A]);
        assert_eq!(numbers(mesh, A, "q"), [1, 2, 3]);
    });
}

/// Leaves the messages 0 to 3 unconfirmed on a bridge from a to b. Only the first two have arrived.
fn interrupt_bridge(mesh: &mut Mesh, settings: &str) {
    mesh.execute(A, declaration("q", settings));
    mesh.bridge(A, B, |bridge| bridge.include = vec!["q".into()]);
    mesh.fill(A, "q", 100..101);
    mesh.pass(1_000);

    mesh.muted.push(B);
    mesh.fill(A, "q", 0..2);
    mesh.pass(200);
    mesh.muted.push(A);
    mesh.fill(A, "q", 2..4);
    mesh.pass(200);
    assert_eq!(mesh.depths("q"), [4, 3]);

    mesh.isolated.push(B);
    mesh.cut(B);
    mesh.muted.clear();
}

fn reconnect(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.pass(15_000);
}

#[test]
fn a_message_that_a_bridge_had_delivered_at_a_deletion_counts_as_forwarded() {
    for deletion in [delete("q"), plain_delete("q")] {
        meshes(2, |mesh| {
            interrupt_bridge(mesh, RETAIN);
            let id = mesh[A].queue("q").id;
            mesh.execute(A, deletion.clone());
            mesh.crash(A);
            reconnect(mesh);
            mesh.crash(A);

            let expected = [
                "100 forwarded 0",
                "0 forwarded 0",
                "1 forwarded 0",
                "2 queue-deleted 0",
                "3 queue-deleted 0",
            ];
            assert_eq!(outcomes(&mut mesh[A], id), expected);
        });
    }
}

#[test]
fn a_restore_repeats_what_a_bridge_had_delivered_only_if_its_target_cannot_be_asked() {
    for settings in ["", RETAIN] {
        for (is_connected, restored) in [(true, 2), (false, 4)] {
            meshes(2, |mesh| {
                interrupt_bridge(mesh, settings);
                mesh.execute(A, delete("q"));
                if is_connected {
                    reconnect(mesh);
                }

                let report = begin(mesh, A, restore("q"));
                assert_eq!(report.messages, restored);
                let warning = report.detail.unwrap_or_default();
                assert_eq!(warning.contains("may get them twice"), !is_connected);
                assert_eq!(restorable(&mut mesh[A]), []);
                reconnect(mesh);
                assert_eq!(mesh.depths("q"), [0, 3 + restored]);
            });
        }
    }
}

/// Sends `count` messages to a, and lets a consumer on b hold the first four.
fn prefetch_on_b(mesh: &mut Mesh, settings: &str, count: u64) {
    mesh.execute(A, declaration("q", settings));
    mesh.pass(1_000);
    send(mesh, A, "q", (0..count).map(Msg::new));

    let c = mesh[B].client("worker");
    let r = mesh[B][c].receiver("q", 4);
    mesh.pass(1_000);
    assert_eq!(mesh[B][c].numbers(r), [0, 1, 2, 3]);
}

fn delete_after_prefetch(mesh: &mut Mesh, settings: &str, count: u64) -> Command {
    prefetch_on_b(mesh, settings, count);
    delete_on_c(mesh)
}

/// Returns the command that undoes the deletion.
fn delete_on_c(mesh: &mut Mesh) -> Command {
    mesh.execute(C, delete("q"));
    mesh.pass(1_000);
    let removal = restorable(&mut mesh[C])[0].removal;
    ReplayCommand::Restore(request(|request| request.removal = Some(removal))).on("q")
}

#[test]
#[ignore = "needs an optimized build"]
fn messages_that_another_node_had_prefetched_are_restored_in_their_places() {
    for (settings, turns) in [
        ("", [A, B, C]),
        ("home=a", [B, C, A]),
        ("home=c", [B, A, C]),
    ] {
        one_cluster(|mesh| {
            let restore = delete_after_prefetch(mesh, settings, 10);
            for node in turns {
                mesh.crash(node);
                heal(mesh);
                assert_eq!(begin(mesh, node, restore.clone()).state, ReplayState::Done);
            }

            let held = (0..4).map(|number| (number, 1));
            let expected = Vec::from_iter(held.chain(fresh(4..10)));
            assert_eq!(mesh.consume(C, "q", 1_000), expected, "{settings}");
            assert_eq!(restorable(&mut mesh[B]), []);
        });
    }
}

#[test]
fn a_replay_of_a_deleted_queue_begins_with_what_another_node_had_prefetched() {
    clusters(|mesh| {
        delete_after_prefetch(mesh, "", 10);
        begin(mesh, C, replay_to("other"));
        assert_eq!(mesh.consume(C, "other", 1_000), fresh(0..10));
    });
}

#[test]
fn a_prefetched_value_does_not_replace_a_later_one_at_a_restore() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", "last_value_key=x home=a"));
        let c = mesh[B].client("worker");
        let r = mesh[B][c].receiver("q", 1);
        for number in 0..2 {
            mesh.pass(1_000);
            send(mesh, C, "q", [tagged(number, 7)]);
        }
        mesh.pass(1_000);
        assert_eq!(mesh[B][c].numbers(r), [0]);

        mesh.execute(A, delete("q"));
        restore_on(mesh, &[A, B, C]);
        assert_eq!(numbers(mesh, C, "q"), [1]);
    });
}

#[test]
fn a_repeated_restore_takes_prefetched_messages_from_a_node_that_was_down() {
    one_cluster(|mesh| {
        let restore = delete_after_prefetch(mesh, "", 4);
        isolate(mesh, B);
        let report = begin(mesh, A, restore.clone());
        assert_eq!((report.state, report.messages), (ReplayState::Failed, 0));
        assert!(report.detail.unwrap().contains("node b did not answer"));

        heal(mesh);
        assert_eq!(begin(mesh, B, restore.clone()).messages, 0);
        assert_eq!(begin(mesh, A, restore.clone()).messages, 4);
        assert_eq!(begin(mesh, A, restore).messages, 0);
        assert_eq!(numbers(mesh, C, "q"), [0, 1, 2, 3]);
    });
}

#[test]
fn a_restore_goes_on_without_a_node_that_fails_meanwhile() {
    one_cluster(|mesh| {
        let restore = delete_after_prefetch(mesh, "max_messages=10", 10);
        mesh.execute(A, declaration("q", "max_messages=1"));
        let id = begin(mesh, A, restore.clone()).id;

        isolate(mesh, B);
        mesh.execute(A, change("q", "max_messages=10"));
        mesh.pass(60_000);
        let report = progress(&mut mesh[A], id);
        assert_eq!((report.state, report.messages), (ReplayState::Failed, 7));
        assert!(report.detail.unwrap().contains("node b did not answer"));

        heal(mesh);
        assert_eq!(begin(mesh, A, restore).messages, 3);
        assert_eq!(sorted_numbers(mesh), Vec::from_iter(0..10));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn prefetched_messages_wait_for_a_node_that_was_down_at_the_deletion() {
    for settings in ["", "home=a"] {
        one_cluster(|mesh| {
            prefetch_on_b(mesh, settings, 10);
            isolate(mesh, A);
            let restore = delete_on_c(mesh);
            assert_eq!(begin(mesh, B, restore.clone()).messages, 0);

            heal(mesh);
            assert_eq!(begin(mesh, A, restore).messages, 10);
            assert_eq!(numbers(mesh, C, "q"), Vec::from_iter(0..10));
        });
    }
}

#[test]
fn prefetched_messages_return_to_their_places_from_a_queue_that_a_transaction_keeps() {
    one_cluster(|mesh| {
        prefetch_on_b(mesh, "", 10);
        prepare(mesh, B);
        isolate(mesh, B);
        let restore = delete_on_c(mesh);
        heal(mesh);
        assert!(mesh[B].logged("has messages or transactions on this node"));

        assert_eq!(begin(mesh, A, restore).messages, 10);
        assert_eq!(numbers(mesh, C, "q"), Vec::from_iter(0..10));
    });
}

#[test]
fn messages_prefetched_from_an_abandoned_node_are_restored_where_they_are() {
    one_cluster(|mesh| {
        let restore = delete_after_prefetch(mesh, "", 10);
        isolate(mesh, A);
        mesh.execute(B, Command::Network(NetworkCommand::AbandonPeer("a".into())));

        begin(mesh, B, restore);
        assert_eq!(numbers(mesh, B, "q"), [0, 1, 2, 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_permanent_deletion_leaves_nothing_on_a_node_that_was_down() {
    one_cluster(|mesh| {
        mesh.pass(1_000);
        let before = mesh[A].stored_items();
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, C, 0..2);
        mesh.fill(C, "q", 2..4);
        isolate(mesh, C);
        mesh.execute(A, plain_delete("q").by_operator(true));
        heal(mesh);

        assert_eq!(restorable(&mut mesh[C]), []);
        let count = replay_with(|request| {
            request.to = Some("other".into());
            request.is_dry_run = true;
        });
        assert_eq!(begin(mesh, C, count).total, 0);

        mesh.pass(60_000);
        assert_eq!(mesh[A].stored_items(), before);
    });
}

#[test]
fn a_purge_of_all_nodes_and_the_deletion_of_a_subscription_are_undone() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", ""));
        mesh.fill(B, "q", 0..2);
        mesh.execute(
            A,
            through_rabbitmq_api(RoutingCommand::QueuePurge("q".into())),
        );

        DURABLE.take_at(mesh, A, "app");
        send(mesh, B, TOPIC, (0..3).map(Msg::new));
        let queue = subscription_queues(&mut mesh[C]).remove(0);
        mesh.execute(C, unsubscribe(&queue));
        assert!(subscription_queues(&mut mesh[B]).is_empty());

        restore_on(mesh, &[A, B, C]);
        send(mesh, B, TOPIC, [Msg::new(3)]);
        assert_eq!(DURABLE.take_at(mesh, C, "app"), [0, 1, 2, 3]);
        assert_eq!(mesh.depths("q"), [0, 2, 0]);
    });
}

/// Leaves acknowledged and purged messages, and those of a deleted queue, on node c.
fn retain_on_c(mesh: &mut Mesh) {
    mesh.execute(A, declaration("q", RETAIN));
    consume(mesh, C, 0..2);
    consume(mesh, A, 2..3);
    consume(mesh, B, 3..4);

    for queue in ["purged", "deleted"] {
        mesh.execute(A, declaration(queue, ""));
        mesh.fill(C, queue, 0..3);
    }
    mesh.execute(C, purge("purged"));
    mesh.execute(A, delete("deleted"));
}

fn check_without_c(mesh: &mut Mesh) {
    let report = mesh.cluster(C);
    assert!(report.drained, "{:?}", report.drain_obstacle);
    isolate(mesh, C);

    restore_on(mesh, &[A, B]);
    begin(mesh, A, replay("q"));
    assert_eq!(numbers(mesh, A, "q"), [0, 1, 2, 3]);
    assert_eq!(numbers(mesh, A, "purged"), [0, 1, 2]);
    assert_eq!(numbers(mesh, A, "deleted"), [0, 1, 2]);
    heal(mesh);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_drain_waits_for_a_replay_and_takes_retained_messages_along() {
    clusters(|mesh| {
        retain_on_c(mesh);
        mesh.execute(A, declaration("small", "max_messages=1"));
        begin(mesh, A, replay_to("small"));

        drain(mesh, C);
        assert!(
            mesh.cluster(C)
                .drain_obstacle
                .unwrap()
                .starts_with("8 retained messages")
        );
        assert_eq!(numbers(mesh, A, "small"), [0, 1, 2, 3]);
        mesh.pass(2_000);
        check_without_c(mesh);
    });
}

#[test]
fn a_copy_is_recognized_after_a_drain_has_moved_its_original() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, C, 0..3);
        mesh.pass(5_000);
        begin(mesh, A, replay("q"));
        assert_eq!(mesh.consume(A, "q", 500), fresh(0..3));

        drain(mesh, C);
        begin(mesh, A, replay_to("second"));
        assert_eq!(mesh.consume(A, "second", 500), fresh(0..3));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replay_on_a_draining_node_keeps_its_order_in_a_small_target() {
    for is_canceled in [false, true] {
        one_cluster(|mesh| {
            mesh.execute(A, declaration("q", RETAIN));
            mesh.execute(A, declaration("small", "max_messages=4"));
            consume(mesh, C, 0..22);
            let id = begin(mesh, C, replay_to("small")).id;

            drain(mesh, C);
            assert_eq!(mesh.depths("small").iter().sum::<u64>(), 4);
            if is_canceled {
                mesh.execute(C, ReplayCommand::Cancel(id).on(""));
            } else {
                assert_eq!(mesh.consume(A, "small", 1_000), fresh(0..22));
            }

            mesh.pass(5_000);
            let report = mesh.cluster(C);
            assert!(report.drained, "{:?}", report.drain_obstacle);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_drain_moves_each_retained_message_once_despite_a_crash_at_any_step() {
    for victim in [A, C] {
        let is_complete = Cell::new(false);
        for batches in (0..).take_while(|_| !is_complete.get()) {
            eprintln!("node {victim} crashes after {batches} batches");
            one_cluster(|mesh| {
                retain_on_c(mesh);
                mesh.ask(C, NetworkCommand::ClusterDrain(true)).unwrap();
                mesh[victim].withhold_batches();
                mesh.pass(60);
                for _ in 0..batches {
                    is_complete.set(!mesh[victim].flush_one(0));
                    mesh.pass(60);
                }

                mesh.crash(victim);
                mesh.pass(5_000);
                drain(mesh, C);
                check_without_c(mesh);
            });
        }
    }
}

#[test]
fn a_drain_takes_the_deadlines_of_retained_messages_along() {
    one_cluster(|mesh| {
        mesh.execute(A, declaration("q", RETAIN));
        consume(mesh, C, 0..3);
        mesh.execute(A, change("q", "retain_ms=1"));
        consume(mesh, C, 3..5);

        drain(mesh, C);
        mesh.pass(25_000);
        assert_eq!(mesh.cluster(C).drain_obstacle, None);
        begin(mesh, A, replay_to("copies"));
        assert_eq!(numbers(mesh, A, "copies"), [0, 1, 2]);
    });
}
