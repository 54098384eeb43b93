//! Crashes of the source, the target or both at each durable step of a transfer.

use super::*;
use crate::{await_running, crash_points};
use packhorse_sim::{BatchKind, Death, Point};

/// Sends `count` messages to A while it cannot reach B.
fn backlog(script: &mut Script, count: usize) {
    script.partition(A, B);
    script.wait(20 * MS);
    fill(script.at(A), Q, count);
}

/// Connects A and B until the selected broker dies at this point, and keeps them partitioned while it restarts.
fn crash_at(script: &mut Script, kind: BatchKind, point: Point, death: Death) {
    script.machine().arm(kind, point, 1, death);
    script.reconnect(A, B);
    script.until("the broker ends", |script| !script.machine().is_running());
    script.partition(A, B);
    await_running(script);
}

/// Connects A and B, and checks that B gets each message once and in order.
fn assert_all_arrive(script: &mut Script, count: u64) {
    script.reconnect(A, B);
    await_counts(script.at(A), Q, (0, 0));
    assert_eq!(counts(script.at(B), Q), (count, 0));
    assert_fresh(&consume(script, Q, count as usize, 100), 0..count);
}

fn each_death(seed: u64, nodes: &[NodeSetup], scenario: impl Fn(&mut Script, Death)) {
    for (death, seed) in Death::ALL.into_iter().zip(seed..) {
        let mut script = start(seed, nodes);
        scenario(&mut script, death);
        script.finish();
    }
}

/// Fault scenario FS-03.
#[test]
fn a_source_that_dies_before_sending_holds_its_messages_until_the_reconcile() {
    each_death(30, &bridged(20), |script, death| {
        backlog(script, 50);
        crash_at(script.at(A), BatchKind::Leave, Point::AfterSync, death);
        script.wait(5 * SECOND);
        assert_eq!(counts(script.at(A), Q), (30, 20));
        assert_eq!(counts(script.at(B), Q), (0, 0));
        assert_all_arrive(script, 50);
    });
}

/// Fault scenario FS-04.
#[test]
fn a_local_consumer_gets_only_what_was_never_sent() {
    each_death(40, &spread_cluster(2), |script, death| {
        let (sender, _, remote) = open_lane(script, 20);
        script.hold(B, A);
        send(script, sender, 50);
        assert_fresh(&accept(script, remote, 21), 0..21);
        script.partition(A, B);
        script.at(A).kill(death);
        let (_, local) = consumer(script, Q, 100);
        accept(script, local, 30);
        script.reconnect(A, B);
        await_counts(script, Q, (0, 0));
        script.rest();
        assert_fresh(script.got(local), 21..51);
    });
}

/// Fault scenario FS-05.
#[test]
fn messages_that_the_target_had_not_stored_are_sent_again() {
    each_death(50, &bridged(20), |script, death| {
        backlog(script, 50);
        crash_at(script.at(B), BatchKind::Arrive, Point::BeforeSync, death);
        assert_all_arrive(script, 50);
        assert_eq!(traffic(script.at(A)).sent_total, 70);
    });
}

/// Fault scenario FS-06.
#[test]
fn messages_that_the_target_had_stored_are_not_sent_again() {
    each_death(60, &bridged(1), |script, death| {
        backlog(script, 10);
        crash_at(script.at(B), BatchKind::Arrive, Point::AfterSync, death);
        assert_eq!(counts(script.at(A), Q), (9, 1));
        assert_eq!(counts(script.at(B), Q), (1, 0));
        assert_all_arrive(script, 10);
        assert_eq!(traffic(script.at(A)).sent_total, 10);
    });
}

/// Fault scenario FS-07.
#[test]
fn the_floor_outlives_the_messages_and_their_segments() {
    each_death(70, &bridged(100), |script, death| {
        let (sender, _, receiver) = open_lane(script, 50);
        script.hold(B, A);
        send(script, sender, 50);
        accept(script, receiver, 51);
        script.partition(A, B);

        let churn = producer(script.at(B), OTHER);
        for _ in 0..4 {
            send_all(
                script,
                churn,
                [Shape {
                    size: 50_000,
                    ..Shape::default()
                }; 8],
            );
            consume(script, OTHER, 8, 8);
            script.wait(SECOND);
        }

        script.kill(death);
        assert_eq!(counts(script.at(A), Q), (0, 50));
        assert_all_arrive(script, 0);
    });
}

/// Fault scenario FS-08.
#[test]
fn a_source_that_dies_before_deleting_is_answered_again() {
    each_death(80, &bridged(20), |script, death| {
        backlog(script, 50);
        // The first crash follows B's confirm. The other two follow B's reply to a new epoch.
        for _ in 0..3 {
            crash_at(script.at(A), BatchKind::Release, Point::BeforeSync, death);
            assert_eq!(counts(script, Q), (30, 20));
        }
        assert_all_arrive(script, 50);
    });
}

/// Fault scenario FS-09.
#[test]
fn both_brokers_die_at_two_hundred_random_points() {
    run(9, &bridged(2), |script| {
        backlog(script, 1_500);
        script.reconnect(A, B);
        for _ in 0..100 {
            eventually(script.at(A), "the lane is up", |script| {
                script.machine().is_running() && traffic(script).sent_total > 0
            });
            let mut order = [A, B];
            script.shuffle(&mut order);
            for host in order {
                let delay_us = script.draw(0, MS);
                let death = Death::ALL[script.draw(0, 4) as usize];
                script.wait(delay_us);
                script.at(host).kill(death);
            }
        }
        assert_all_arrive(script, 1_500);
    });
}

/// Fault scenario FS-72.
#[test]
fn either_broker_or_both_die_at_each_durable_step() {
    let steps = [
        (A, BatchKind::Epoch),
        (B, BatchKind::Epoch),
        (A, BatchKind::Leave),
        (B, BatchKind::Arrive),
        (A, BatchKind::Release),
    ];

    let cases = steps
        .into_iter()
        .flat_map(|step| crash_points().map(move |place| (step, place)));
    for (((host, kind), (point, death)), seed) in cases.zip(7_200..) {
        let mut script = start(seed, &bridged(4));
        backlog(&mut script, 10);
        crash_at(script.at(host), kind, point, death);
        if seed % 3 == 0 {
            script.at(1 - host).kill(death);
        }
        assert_all_arrive(&mut script, 10);
        script.finish();
    }
}

#[test]
fn a_large_message_arrives_once_if_a_broker_dies_while_it_streams() {
    for (host, seed) in [(A, 1), (B, 2)] {
        run(seed, &bridged(10), |script| {
            let sender = producer(script, Q);
            let large = Shape {
                size: 5 << 20,
                ..Shape::default()
            };
            send_all(script, sender, [Shape::default(), large]);
            script.wait(3 * MS);
            assert_eq!(counts(script, Q), (0, 1));
            script.at(host).kill(Death::ALL[2]);
            assert_all_arrive(script, 2);
        });
    }
}

#[test]
fn deliveries_that_a_shutdown_interrupts_reach_the_peer_flagged() {
    run(3, &bridged(100), |script| {
        backlog(script, 10);
        // Consecutive connections are on different shards.
        for (_, receiver) in [consumer(script, Q, 5), consumer(script, Q, 5)] {
            script.receive(receiver, 0, 5);
        }

        script.reconnect(A, B);
        fill(script, Q, 1);
        consume(script.at(B), Q, 1, 1);
        script.at(A).stop_from(1);
        assert!(
            consume(script.at(B), Q, 10, 10)
                .iter()
                .all(|got| got.deliveries == 1)
        );
    });
}
