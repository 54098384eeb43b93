//! Messages follow consumers that come, go and change brokers.

use super::*;
use crate::{FAILED, decide};
use packhorse_broker::LaneOptions;
use packhorse_sim::Death;

/// Receives `count` messages with a new consumer, accepts the first `accepted` of them, and disconnects.
fn pull(script: &mut Script, count: usize, accepted: usize) {
    let (who, receiver) = consumer(script, Q, count as u32);
    let got = script.receive(receiver, 0, count);
    decide(script, receiver, &got[..accepted], Verdict::Accept);
    leave(script, who);
}

fn browse(script: &mut Script) -> Vec<u64> {
    script
        .browse(Q)
        .into_iter()
        .map(|(_, number)| number)
        .collect()
}

/// Fault scenario FS-13.
#[test]
fn messages_return_when_the_consumer_changes_brokers_during_a_transfer() {
    run_on_demand(13, |script| {
        let (sender, who, remote) = open_lane(script, 100);
        script.hold(B, A);
        send(script, sender, 25);
        script.receive(remote, 0, 26);
        script.hold(A, B);
        send(script, sender, 25);
        await_counts(script, Q, (0, 50));
        leave(script, who);
        script.partition(A, B);
        script.reconnect(A, B);

        let began_us = script.now_us();
        let (stored, unstored): (Vec<_>, Vec<_>) = consume(script, Q, 50, 50)
            .into_iter()
            .partition(|got| got.number <= 25);
        assert!(script.now_us() - began_us < 2 * SECOND);
        assert_flagged(&stored, 1..26);
        assert_fresh(&unstored, 26..51);
    });
}

/// Fault scenario FS-14.
#[test]
fn a_consumer_that_alternates_between_nodes_causes_no_ping_pong() {
    const BACKLOG: usize = 10_000;
    const PER_STAY: usize = BACKLOG / 100;
    const STAYS: usize = 1_200;
    run(14, &spread_cluster(2), |script| {
        let sender = fill(script, Q, BACKLOG);
        let began_us = script.now_us();
        let mut consumed = [0; 2];
        for stay in 0..STAYS {
            // The consumer prefetches more than it accepts, so each stay at B leaves messages that A could claim.
            let (who, receiver) = consumer(script.at(stay % 2), Q, 2 * PER_STAY as u32);
            wait_until(script, began_us + (stay as u64 + 1) * 50 * MS);
            let got: Vec<Got> = script
                .got(receiver)
                .iter()
                .take(PER_STAY)
                .cloned()
                .collect();
            decide(script, receiver, &got, Verdict::Accept);
            script.close(who);
            script.send(sender, got.len() as u64);
            consumed[stay % 2] += got.len();
        }

        assert_eq!(
            traffic(script.at(B)).sent_total,
            0,
            "no message returns while the consumer alternates"
        );

        script.wait(2 * SECOND);
        let sent = traffic(script.at(A)).sent_total;
        let returned = traffic(script.at(B)).sent_total;
        println!("consumed at A and B: {consumed:?}; {sent} transfers to B, {returned} back");
        assert!(
            consumed
                .iter()
                .all(|count| *count >= STAYS / 2 * PER_STAY * 95 / 100),
            "{consumed:?}"
        );

        let at_a = counts(script.at(A), Q).0;
        let at_b = counts(script.at(B), Q).0;
        assert_eq!(
            (at_a, at_b),
            ((BACKLOG - PER_STAY) as u64, PER_STAY as u64),
            "what the last stay has left stays on its node"
        );
        assert_eq!(sent, (consumed[B] + PER_STAY) as u64, "nothing moves twice");
        assert_eq!(returned, 0, "nothing moves without demand");

        let turns = script.turns();
        script.wait(10 * SECOND);
        assert!(
            script.turns() - turns < 150,
            "only heartbeats wake idle brokers: {}",
            script.turns() - turns
        );
        consume(script, Q, BACKLOG, 1_000);
    });
}

/// Fault scenario FS-14.
#[test]
fn a_message_that_has_bounced_too_often_waits_longer_but_still_moves() {
    let mut nodes = spread_cluster(2);
    for node in nodes.iter_mut() {
        node.network.lanes.return_delay_ms = 0;
    }

    run(14, &nodes, |script| {
        fill(script, Q, 1);
        let max_bounces = usize::from(LaneOptions::default().max_bounces);
        for transfer in 1..=max_bounces + 2 {
            let began_us = script.now_us();
            pull(script.at(transfer % 2), 1, 0);
            assert_eq!(
                script.now_us() - began_us > 900 * MS,
                transfer > max_bounces,
                "transfer {transfer}"
            );
        }
    });
}

/// Fault scenario FS-15.
#[test]
fn demand_does_not_outlive_its_consumer() {
    run_on_demand(15, |script| {
        let (sender, ..) = open_lane(script, 100);
        // The consumer is lost with its broker, so its demand is never withdrawn.
        script.at(B).kill(Death::ALL[1]);
        script.wait(5 * SECOND);
        send(script.at(A), sender, 20);
        script.wait(5 * SECOND);
        assert_eq!(counts(script, Q), (20, 0));
        assert_eq!(traffic(script).sent_total, 1);
    });
}

/// Fault scenario FS-20.
#[test]
fn delivery_counts_and_attempts_travel_with_the_message() {
    run_on_demand(20, |script| {
        for host in [B, A] {
            script.at(host).create(Q, 4);
        }

        fill(script, Q, 1);
        for (host, deliveries) in [A, A, B, B].into_iter().zip(0..) {
            let (who, receiver) = consumer(script.at(host), Q, 1);
            let got = script.receive(receiver, 0, 1);
            assert_eq!(got[0].deliveries, deliveries);
            decide(script, receiver, &got, FAILED);
            script.rest();
            leave(script, who);
        }

        let reasons: Vec<_> = script
            .drain("DLQ")
            .into_iter()
            .map(|got| got.reason)
            .collect();
        assert_eq!(reasons, [Some("delivery-limit".into())]);
    });
}

/// Fault scenario FS-75.
#[test]
fn messages_return_to_a_consumer_but_respect_the_hop_limit() {
    run(
        75,
        &[node([on_demand(B, 1)]), node([on_demand(C, 1)]), node([])],
        |script| {
            fill(script, Q, 10);
            pull(script.at(B), 10, 5);
            let (_, too_far) = consumer(script.at(C), Q, 10);
            script.wait(500 * MS);
            let began_us = script.now_us();
            assert_flagged(&consume(script.at(A), Q, 5, 5), 5..10);
            assert!(script.now_us() - began_us < 3 * SECOND);
            await_counts(script.at(B), Q, (0, 0));
            assert_eq!(script.got(too_far), []);
        },
    );
}

/// Fault scenario FS-76.
#[test]
fn a_ring_delivers_once_and_only_directly_with_one_hop() {
    for max_hops in [1, 8] {
        run(
            76,
            &[B, C, A].map(|next| node([on_demand(next, max_hops)])),
            |script| {
                fill(script, Q, 1_000);
                let mut got = consume(script.at(C), Q, 1_000, 100);
                if max_hops == 1 {
                    assert_eq!(traffic(script.at(B)).received_total, 0);
                } else {
                    // Demand may reach A through B first, and two routes promise no order.
                    got.sort_by_key(|got| got.number);
                }
                assert_fresh(&got, 0..1_000);
            },
        );
    }
}

/// Fault scenario FS-77.
#[test]
fn demand_converges_after_a_storm_of_consumers() {
    const STORM_MS: u64 = 3_000;
    const CONSUMERS_PER_MS: usize = 10;
    let tables = |script: &mut Script| {
        let names = [
            "subscribers",
            "links",
            "link names",
            "opening links",
            "authorized links",
            "paired queues",
        ];
        [A, B].map(|host| names.map(|name| (name, script.at(host).machine().table_size(name))))
    };

    run_on_demand(77, |script| {
        let (sender, who, _) = open_lane(script, 0);
        leave(script, who);
        let clients: Vec<Who> = (0..CONSUMERS_PER_MS)
            .map(|_| script.at(B).client())
            .collect();
        script.wait(SECOND);
        let before = tables(script);

        let mut open = Vec::new();
        let mut peak_credit = 0;
        for _ in 0..STORM_MS {
            // Each consumer leaves in the millisecond after its attach is answered.
            let attached: Vec<Receiver> = open
                .extract_if(.., |receiver| script.is_attached(*receiver))
                .collect();
            for receiver in attached {
                script.detach(receiver);
            }

            open.extend(clients.iter().map(|who| script.at(B).consumer(*who, Q, 10)));
            assert!(
                open.len() <= 100 * CONSUMERS_PER_MS,
                "B answers within 100 ms"
            );

            script.wait(MS);
            peak_credit = peak_credit.max(outgoing_lane(script.at(A), Q).unwrap().credit);
        }

        println!("peak credit at A: {peak_credit}");
        assert!(peak_credit >= 100, "the demand of the storm reaches A");
        script.until("the last consumers attach", |script| {
            open.iter().all(|receiver| script.is_attached(*receiver))
        });
        for receiver in open {
            script.detach(receiver);
        }

        script.wait(SECOND);
        assert!(clients.iter().all(|who| script.is_there(*who)));
        assert_eq!(outgoing_lane(script.at(A), Q).unwrap().credit, 0);
        assert_eq!(tables(script), before);
        assert_eq!(script.at(B).machine().table_size("subscribers"), 0);

        send(script, sender, 10);
        script.wait(SECOND);
        assert_eq!(counts(script.at(A), Q), (10, 0));
    });
}

/// Fault scenario FS-78.
#[test]
fn lost_changes_of_demand_are_repaired_by_the_next_connection() {
    run_on_demand(78, |script| {
        let (sender, who, _) = open_lane(script, 50);
        script.hold(B, A);
        leave(script, who);
        let (_, receiver) = consumer(script.at(B), OTHER, 7);
        script.rest();
        script.partition(A, B);
        script.reconnect(A, B);
        send(script.at(A), sender, 10);
        fill(script, OTHER, 10);
        assert_fresh(&accept(script, receiver, 7), 0..7);

        script.wait(SECOND);
        assert_eq!(counts(script, Q), (10, 0));
        assert_eq!(counts(script, OTHER), (3, 0));
    });
}

#[test]
fn a_local_consumer_that_takes_nothing_does_not_keep_messages_from_others() {
    run_on_demand(98, |script| {
        let (_, local) = consumer(script, Q, 5);
        fill(script, Q, 50);
        script.receive(local, 0, 5);
        assert_fresh(&consume(script.at(B), Q, 45, 10), 5..50);
        assert_fresh(script.got(local), 0..5);
    });
}

/// Fault scenario FS-99.
#[test]
fn a_message_that_has_moved_before_blocks_no_fresh_ones() {
    run(99, &spread_cluster(3), |script| {
        let first = fill(script, Q, 5);
        pull(script.at(B), 5, 0);
        fill(script, Q, 20);
        let began_us = script.now_us();
        let producer = script.number_of(first);
        let (moved, fresh): (Vec<_>, Vec<_>) = consume(script.at(C), Q, 25, 25)
            .into_iter()
            .partition(|got| got.producer == producer);
        assert!(script.now_us() - began_us < 500 * MS);
        assert_flagged(&moved, 0..5);
        assert_fresh(&fresh, 0..20);
    });
}

/// Fault scenario FS-100.
#[test]
fn returned_messages_regain_their_positions_and_keep_them_across_a_restart() {
    run_on_demand(100, |script| {
        fill(script, Q, 10);
        pull(script.at(B), 5, 2);
        pull(script.at(A), 8, 0);
        assert_eq!(browse(script), Vec::from_iter(2..10));
        // The first restart replays the log, and the second reads a checkpoint.
        for death in [Death::ALL[1], Death::Kill] {
            script.kill(death);
            fill(script, OTHER, 1);
            script.wait(2 * SECOND);
            assert_eq!(browse(script), Vec::from_iter(2..10));
        }
    });
}

#[test]
fn demand_draws_messages_through_a_chain_of_five_brokers() {
    let nodes: Vec<_> = (1..=5)
        .map(|next| node((next < 5).then(|| on_demand(next, 8))))
        .collect();
    run(5, &nodes, |script| {
        fill(script, Q, 20);
        assert_fresh(&consume(script.at(4), Q, 20, 5), 0..20);
    });
}
