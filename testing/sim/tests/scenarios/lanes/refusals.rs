//! A target that refuses messages or whole lanes.

use super::*;
use packhorse_broker::LinkState;
use packhorse_sim::Death;

/// Returns `count` message shapes: 20 kB where `is_big` is true, and 100 bytes otherwise.
fn mixed(count: u64, is_big: impl Fn(u64) -> bool) -> impl Iterator<Item = Shape> {
    (0..count).map(move |number| Shape {
        size: if is_big(number) { 20_000 } else { 100 },
        ..Shape::default()
    })
}

/// Fault scenario FS-01.
#[test]
fn a_busy_target_gets_every_message_in_order_without_a_reconnect() {
    run_on_demand(1, |script| {
        let sender = producer(script.at(A), Q);
        send_all(script, sender, mixed(300, |number| number % 5 == 4));
        // B sizes its credit by the small messages, so the big ones find the queue full.
        limit(
            script.at(B),
            Q,
            QueueLimits {
                max_bytes: Some(15_000),
                ..QueueLimits::default()
            },
        );

        let began_us = script.now_us();
        assert_fresh(&consume(script.at(B), Q, 300, 10), 0..300);
        assert!(script.now_us() - began_us < 10 * SECOND);

        await_counts(script.at(A), Q, (0, 0));
        let lane = outgoing_lane(script, Q).unwrap();
        assert!(
            lane.traffic.refused_total >= 20 && lane.epoch == 1,
            "{lane:?}"
        );
    });
}

/// Fault scenario FS-02.
#[test]
fn a_message_that_the_target_never_takes_stays_and_delays_no_other() {
    let mut nodes = spread_cluster(2);
    nodes[B].max_message_bytes = 10_000;
    run(2, &nodes, |script| {
        let sender = producer(script, Q);
        send_all(script, sender, mixed(300, |number| number == 7));
        let began_us = script.now_us();
        let (_, receiver) = consumer(script.at(B), Q, 400);
        assert_fresh(
            &accept(script, receiver, 299),
            (0..300).filter(|number| *number != 7),
        );
        assert!(script.now_us() - began_us < 200 * MS);
        await_counts(script.at(A), Q, (1, 0));
        assert_eq!(outgoing_lane(script, Q).unwrap().state, LinkState::Up);
        assert_eq!(stall(script, Q), Some("not-forwardable"));
    });
}

/// Fault scenario FS-73.
#[test]
fn a_static_bridge_dead_letters_a_message_that_is_too_large() {
    let mut nodes = bridged(1);
    nodes[B].max_message_bytes = 10_000;
    run(73, &nodes, |script| {
        let (sender, _, receiver) = open_lane(script, 10);
        let began_us = script.now_us();
        send_all(script, sender, mixed(6, |number| number == 4));
        assert_fresh(&accept(script, receiver, 6), [0, 1, 2, 3, 4, 6]);
        assert!(script.now_us() - began_us < 100 * MS);

        let letters: Vec<_> = script
            .drain("DLQ")
            .into_iter()
            .map(|got| (got.number, got.reason))
            .collect();
        assert_eq!(letters, vec![(5, Some("refused".into()))]);
        assert_eq!(bridge(script).connects_total, 1);
    });
}

/// Fault scenario FS-73.
#[test]
fn a_refused_lane_keeps_its_messages_while_others_go_on() {
    let mut nodes = bridged(1);
    nodes[B].auto_create = false;
    run(73, &nodes, |script| {
        for queue in ["DLQ", OTHER] {
            script.at(B).create(queue, 0);
        }

        [Q, OTHER]
            .into_iter()
            .for_each(|queue| _ = fill(script.at(A), queue, 10));
        await_counts(script, OTHER, (0, 0));
        assert_eq!(counts(script, Q), (10, 0));
        assert_eq!(stall(script, Q), Some("not-found"));
        assert_eq!(outgoing_lane(script, Q).unwrap().state, LinkState::Refused);

        script.at(B).create(Q, 0);
        assert_fresh(&consume(script, Q, 10, 10), 0..10);
    });
}

/// Fault scenario FS-74.
#[test]
fn the_tombstone_of_a_deleted_queue_reports_which_messages_it_had_stored() {
    let mut nodes = bridged(100);
    nodes[B].auto_create = false;
    run(74, &nodes, |script| {
        for queue in ["DLQ", Q, OTHER] {
            script.at(B).create(queue, 0);
        }

        let (sender, who, receiver) = open_lane(script, 10);
        script.hold(B, A);
        send(script, sender, 10);
        accept(script, receiver, 11);
        script.hold(A, B);
        send(script, sender, 5);
        await_counts(script, Q, (0, 15));
        leave(script, who);
        assert_eq!(script.at(B).delete(Q, false), Ok(0));

        script.partition(A, B);
        script.kill(Death::ALL[1]);
        script.reconnect(A, B);
        await_counts(script.at(A), Q, (5, 0));

        let has_alarm = |script: &mut Script| {
            script
                .reports()
                .iter()
                .flat_map(|report| &report.alarms)
                .any(|alarm| alarm.code == "lane-stalled")
        };
        eventually(script, "the lane raises an alarm", has_alarm);
        assert_eq!(bridge(script).state, LinkState::Up);
        assert_fresh(&script.drain(Q), 11..16);
        script.at(B).create(Q, 0);
    });
}
