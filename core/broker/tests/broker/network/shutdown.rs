//! A node that shuts down gracefully stores its non-persistent messages.

use super::fairness::clusters;
use super::{A, B, C, fresh, offer, run_in_cluster, send};
use crate::address_settings::{change, declaration};
use crate::amqp091::client::Rabbit;
use crate::matching::grouped;
use crate::repair::on;
use crate::topics::{DURABLE, publish};
use crate::world::{Mesh, Msg, mesh, meshes};
use packhorse_broker::{Command, Config, MessageCommand, QueuePatch};
use packhorse_model::{OnFull, QueueLimits};
use std::ops::Range;

fn non_persistent(numbers: Range<u64>) -> impl Iterator<Item = Msg> {
    numbers.map(|number| Msg::new(number).durable(false))
}

/// Shuts the nodes down at the same time.
#[track_caller]
fn stop(mesh: &mut Mesh, nodes: &[usize], within_ms: u64) {
    for &node in nodes {
        mesh[node].stop();
    }
    mesh.pass(within_ms);

    for &node in nodes {
        let shards = usize::from(mesh[node].kind.shards);
        assert_eq!(mesh[node].stopped.len(), shards, "node {node} has stopped");
    }
}

#[track_caller]
fn restart(mesh: &mut Mesh, nodes: &[usize], within_ms: u64) {
    stop(mesh, nodes, within_ms);
    for &node in nodes {
        mesh.crash(node);
    }
    mesh.pass(5_000);
}

#[test]
fn non_persistent_messages_survive_the_restart_of_each_node_in_order() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..50));
        for node in [A, B, C] {
            // A node that has not learned of the new queue yet is asked again after a second.
            restart(mesh, &[node], 1_100);
        }
        assert_eq!(mesh.consume(C, "q", 2_000), fresh(0..50));
    });
}

#[test]
fn routed_committed_large_and_dead_lettered_messages_are_kept() {
    for (commands, expected) in [
        ("confirms; send e k a b mode=none", "a b"),
        ("transacted; send - q a b mode=1; commit", "a b"),
        ("send - q 2097152 mode=1", "2097152"),
        ("send - source a b expiration=1 mode=1", "a b"),
    ] {
        clusters(|mesh| {
            let producer = Rabbit::connect(&mut mesh[A]);
            for commands in [
                "exchange e fanout; queue q; queue other; bind e q k; bind e other k",
                "queue source x-dead-letter-exchange=e",
                commands,
            ] {
                producer.write(&mut mesh[A], commands);
                mesh.pass(500);
            }
            restart(mesh, &[A], 2_100);

            let mut consumer = Rabbit::connect(&mut mesh[A]);
            consumer.write(&mut mesh[A], "consume q");
            mesh.pass(2_000);
            assert_eq!(consumer.exchange(&mut mesh[A], ""), expected, "{commands}");
        });
    }
}

#[test]
fn a_durable_subscription_keeps_its_non_persistent_messages() {
    clusters(|mesh| {
        DURABLE.take_at(mesh, A, "client");
        publish(&mut mesh[A], non_persistent(0..3));
        mesh.pass(1_000);

        restart(mesh, &[A], 100);
        assert_eq!(DURABLE.take_at(mesh, C, "client"), [0, 1, 2]);
    });
}

#[test]
fn unsettled_messages_are_stored_as_redelivered() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..4));
        let c = mesh[A].client("consumer");
        mesh[A][c].receiver("q", 2);
        mesh.pass(500);

        restart(mesh, &[A], 100);
        assert_eq!(
            mesh.consume(A, "q", 2_000),
            [(0, 1), (1, 1), (2, 0), (3, 0)]
        );
    });
}

#[test]
fn groups_delayed_messages_and_those_of_a_home_are_kept() {
    for settings in ["max_deliveries=9", "delivery_delay_ms=8000", "home=a"] {
        clusters(|mesh| {
            mesh.execute(A, declaration("q", settings));
            mesh.pass(1_000);
            let messages = (0..20).map(|number| grouped(number, "g").durable(false));
            send(mesh, A, "q", messages);

            restart(mesh, &[A], 100);
            assert_eq!(mesh.consume(C, "q", 5_000), fresh(0..20), "{settings}");
        });
    }
}

#[test]
fn the_rest_of_a_group_follows_the_messages_that_were_lent() {
    clusters(|mesh| {
        let messages = (0..10).map(|number| grouped(number, "g").durable(false));
        send(mesh, A, "q", messages);
        for (node, credit) in [(C, 3), (B, 100)] {
            let consumer = mesh[node].client("consumer");
            mesh[node][consumer].receiver("q", credit);
            mesh.pass(2_000);
        }

        assert_eq!(mesh.depths("q")[B], 0);

        stop(mesh, &[A], 5_100);
        assert_eq!(mesh[B].queue("q").counters.depth, 0);
        assert_eq!(mesh[C].queue("q").counters.depth, 10);
    });
}

#[test]
fn a_lone_node_that_has_given_up_its_lease_stops_once_its_store_has_flushed() {
    meshes(1, |mesh| {
        mesh.join(A, "main", "correct horse battery");
        mesh.pass(5_000);

        let producer = mesh[A].client("producer");
        let senders = ["a", "b", "c", "d"].map(|queue| mesh[A][producer].sender(queue));
        mesh.pass(500);

        mesh[A].hold_store();
        for sender in senders {
            mesh[A][producer].send(sender, Msg::new(0).bytes());
        }
        mesh.pass(100);
        mesh[A].stop();
        mesh.pass(500);

        mesh[A].free_store();
        mesh.pass(1_000);
        assert_eq!(mesh[A].stopped.len(), usize::from(mesh[A].kind.shards));
    });
}

#[test]
fn a_node_that_wakes_from_a_pause_without_a_majority_stops_at_once() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..2));
        let consumer = mesh[A].client("consumer");
        mesh[A][consumer].receiver("q", 1);
        mesh.pass(500);

        mesh.pause(A);
        mesh.pass(15_000);
        mesh.resume();
        mesh.isolated = vec![A];
        mesh.cut(A);
        mesh.pass(100);

        stop(mesh, &[A], 1_000);
    });
}

#[test]
fn messages_are_stored_if_no_node_answers() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..5));
        mesh.muted = vec![B, C];
        restart(mesh, &[A], 9_000);
        mesh.muted.clear();
        mesh.pass(15_000);
        assert_eq!(mesh.consume(A, "q", 2_000), fresh(0..5));
    });
}

#[test]
fn a_shutdown_waits_for_a_slow_store_until_that_has_stalled_for_two_minutes() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..5));
        mesh.pass(1_000);
        mesh.muted = vec![B, C];
        mesh[A].hold_store();
        mesh[A].stop();

        let mut reports_after = |ms| {
            mesh.pass(ms);
            mesh[A].shutdown_reports = 0;
            mesh.pass(1_000);
            mesh[A].shutdown_reports
        };
        assert!(reports_after(60_000) > 0);
        assert_eq!(reports_after(80_000), 0);

        mesh[A].free_store();
        mesh.pass(1_000);
        assert_eq!(mesh[A].stopped.len(), usize::from(mesh[A].kind.shards));
    });
}

#[test]
fn the_exclusive_queue_of_another_node_keeps_its_non_persistent_messages() {
    clusters(|mesh| {
        let mut owner = Rabbit::connect(&mut mesh[B]);
        owner.write(&mut mesh[B], "queue q +exclusive; bind amq.direct q k");
        mesh.pass(1_000);
        assert_eq!(owner.exchange(&mut mesh[B], ""), "");

        let publisher = Rabbit::connect(&mut mesh[A]);
        publisher.write(&mut mesh[A], "send amq.direct k x y z mode=1");
        mesh.pass(1_000);
        assert_eq!(mesh.depths("q"), [0, 3, 0]);

        restart(mesh, &[A], 1_100);
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 3);
    });
}

#[test]
fn a_paused_queue_stores_its_non_persistent_messages_behind_the_others() {
    for settings in ["max_deliveries=9", "delivery_delay_ms=20000", "home=a"] {
        clusters(|mesh| {
            mesh.execute(A, declaration("q", settings));
            mesh.pass(1_000);
            mesh.execute(A, on("q", MessageCommand::Pause(true)));
            let messages = (0..6).map(|number| Msg::new(number).durable(number % 2 == 0));
            send(mesh, A, "q", messages);
            mesh.pass(1_000);

            restart(mesh, &[A], 1_100);
            assert_eq!(mesh.depths("q"), [6, 0, 0], "{settings}");

            mesh.execute(A, on("q", MessageCommand::Pause(false)));
            if settings.starts_with("delivery_delay") {
                assert_eq!(mesh.consume(A, "q", 1_000), []);
            }
            let expected = [0, 2, 4, 1, 3, 5].map(|number| (number, 0));
            assert_eq!(mesh.consume(A, "q", 20_000), expected, "{settings}");
        });
    }
}

#[test]
fn a_backlog_is_stored_when_all_nodes_shut_down() {
    clusters(|mesh| {
        send(mesh, A, "q", non_persistent(0..3_000));
        let producer = Rabbit::connect(&mut mesh[A]);
        producer.write(&mut mesh[A], "queue large; send - large 2097152 mode=1");
        mesh.pass(1_000);

        restart(mesh, &[A, B, C], 9_000);
        mesh.pass(10_000);
        assert_eq!(mesh.consume(A, "q", 5_000), fresh(0..3_000));

        let mut consumer = Rabbit::connect(&mut mesh[A]);
        consumer.write(&mut mesh[A], "consume large");
        mesh.pass(2_000);
        assert_eq!(consumer.exchange(&mut mesh[A], ""), "2097152");
    });
}

/// Stalls all links while messages are on their way from A to the home B, and shuts A down.
fn stop_with_messages_in_transit(mesh: &mut Mesh, messages: impl IntoIterator<Item = Msg>) {
    mesh.execute(A, change("q", "home=b"));
    mesh.pass(1_000);
    send(mesh, A, "q", non_persistent(99..100));
    assert_eq!(mesh.consume(B, "q", 100), fresh([99]));

    mesh.frozen_wires = mesh.wire_count();
    offer(mesh, A, "q", messages);
    assert!(mesh[A].queue("q").counters.moving > 0);
    mesh[A].stop();
    mesh.pass(9_000);
}

#[test]
fn messages_that_were_on_their_way_are_stored_and_flagged() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", "max_deliveries=9"));
        stop_with_messages_in_transit(mesh, non_persistent(0..5));
        mesh.crash(A);
        mesh.frozen_wires = 0;
        mesh.pass(15_000);

        let received = mesh.consume(A, "q", 2_000);
        for number in 0..5 {
            assert!(received.contains(&(number, 1)), "{received:?}");
        }
    });
}

/// Makes `q` a queue that drops its oldest beyond `max_messages`.
fn drop_oldest(mesh: &mut Mesh, max_messages: u64) {
    let limits = QueueLimits {
        max_messages: Some(max_messages),
        max_bytes: None,
        on_full: OnFull::DropOldest,
    };
    let patch = QueuePatch {
        limits: Some(limits),
        ..QueuePatch::default()
    };
    let name = "q".into();
    mesh.execute(A, Command::QueuePut { name, patch });
}

#[test]
fn a_queue_that_drops_its_oldest_stores_nothing_out_of_order() {
    clusters(|mesh| {
        drop_oldest(mesh, 100);
        let is_persistent = |number| (3..6).contains(&number);
        let messages = (0..10).map(|number| Msg::new(number).durable(is_persistent(number)));
        send(mesh, A, "q", messages);

        mesh.muted = vec![B, C];
        restart(mesh, &[A], 9_000);
        mesh.muted.clear();
        mesh.pass(15_000);
        assert_eq!(mesh.consume(A, "q", 2_000), fresh(3..10));
    });
}

#[test]
fn a_queue_that_drops_its_oldest_stores_no_duplicate_behind_a_persistent_message() {
    clusters(|mesh| {
        drop_oldest(mesh, 6);
        let persistent = [Msg::new(9).durable(true)];
        stop_with_messages_in_transit(mesh, persistent.into_iter().chain(non_persistent(0..5)));
        assert!(mesh[A].logged("5 non-persistent messages are not stored"));
    });
}

#[test]
fn a_backlog_that_memory_does_not_hold_is_stored() {
    const PAGED_KIND: usize = 5;
    let little_memory = |_, config: &mut Config| config.memory_bytes = 1 << 20;

    mesh(PAGED_KIND, 3, little_memory, |mesh| {
        run_in_cluster(mesh, |mesh| {
            mesh.execute(A, declaration("q", "max_deliveries=9"));
            mesh.pass(1_000);
            mesh.execute(A, on("q", MessageCommand::Pause(true)));
            send(
                mesh,
                A,
                "q",
                non_persistent(0..600).map(|message| message.length(10_000)),
            );
            let written_bytes = mesh[A].body_bytes_written();
            assert!(written_bytes > 1 << 20, "bodies are spilled");

            restart(mesh, &[A], 1_100);
            mesh.execute(A, on("q", MessageCommand::Pause(false)));
            assert_eq!(mesh.consume(A, "q", 5_000), fresh(0..600));
        });
    });
}

#[test]
fn messages_that_expire_during_a_shutdown_are_kept() {
    clusters(|mesh| {
        let producer = Rabbit::connect(&mut mesh[A]);
        for commands in [
            "exchange e fanout; queue q; bind e q k",
            "queue source x-dead-letter-exchange=e",
        ] {
            producer.write(&mut mesh[A], commands);
            mesh.pass(500);
        }
        for number in 0..40 {
            let ttl_ms = 100 + number * 200;
            let command = format!("send - source m expiration={ttl_ms} mode=1");
            producer.write(&mut mesh[A], &command);
        }
        mesh.pass(50);

        mesh.muted = vec![B, C];
        restart(mesh, &[A], 9_000);
        mesh.muted.clear();
        mesh.pass(15_000);
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 40);
    });
}
