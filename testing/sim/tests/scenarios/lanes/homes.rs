//! Queues with default settings, which have a home.

use super::*;

/// How soon after the last partition all messages must have arrived.
const RECOVERY_US: u64 = 12 * SECOND;

#[test]
fn a_consumer_that_changes_nodes_gets_the_messages_in_order() {
    run(1, &cluster(3), |script| {
        fill(script, Q, 60);
        for (host, first) in [B, C, A, C, B, A].into_iter().zip((0..).step_by(10)) {
            // The consumer prefetches more than it accepts, so each stay leaves messages behind.
            let (who, receiver) = consumer(script.at(host), Q, 20);
            let got = script.receive(receiver, 0, 10);
            assert_eq!(numbers(&got[..10]), Vec::from_iter(first..first + 10));
            crate::decide(script, receiver, &got[..10], Verdict::Accept);
            leave(script, who);
        }
    });
}

#[test]
fn a_send_is_confirmed_only_when_the_home_has_it() {
    run(2, &cluster(3), |script| {
        let first = fill(script, Q, 1);
        let second = producer(script.at(B), Q);
        script.wait(SECOND);

        script.partition(A, B);
        script.partition(A, C);
        script.send(second, 1);
        script.wait(20 * SECOND);
        assert_eq!(script.confirmed(second), [0; 0]);

        script.reconnect(A, B);
        script.reconnect(A, C);
        eventually(script, "the send is confirmed", |script| {
            script.confirmed(second) == [0]
        });

        let expected = [first, second].map(|sender| script.number_of(sender));
        let got = consume(script.at(C), Q, 2, 2);
        assert_eq!(Vec::from_iter(got.iter().map(|got| got.producer)), expected);
    });
}

/// Separates a producer's node from a consumer's 15 times for up to 11 s, from the start of their cluster.
fn messages_arrive_after_partitions(seed: u64) {
    const PARTITIONS: u64 = 15;
    const PER_PARTITION: u64 = 56;
    const TOTAL: u64 = PARTITIONS * PER_PARTITION;

    let size = 2 + (seed % 2) as usize;
    let has_home = seed % 4 < 2;
    let nodes = if has_home {
        cluster(size)
    } else {
        spread_cluster(size)
    };
    let mut script = Script::network(seed, 1 + (seed / 4 % 2) as u16, &[Q], &nodes);

    // The producer is on the first node, because a node that has not joined refuses messages.
    let sender = producer(script.at(A), Q);
    let (_, receiver) = consumer(script.at(B), Q, TOTAL as u32);

    for _ in 0..PARTITIONS {
        let connected_us = [0, 20 * MS, 2 * SECOND][script.draw(0, 2) as usize];
        let connected_us = script.draw(0, connected_us);
        script.send(sender, PER_PARTITION);
        script.wait(connected_us);

        let held = script.partition_silently(A, B);
        if script.draw(0, 1) == 0 {
            script.partition(A, B);
        }
        let apart_us = script.draw(100 * MS, 11 * SECOND);
        script.wait(apart_us);
        script.release(held);
        script.reconnect(A, B);
    }

    let healed_us = script.now_us();
    eventually(&mut script, "all is confirmed and has arrived", |script| {
        script.confirmed(sender).len() as u64 == TOTAL && script.got(receiver).len() as u64 >= TOTAL
    });
    let recovery_us = script.now_us() - healed_us;
    assert!(
        recovery_us <= RECOVERY_US,
        "seed {seed}: the messages arrived {recovery_us} µs after the last partition, and the limit is {RECOVERY_US}"
    );

    let mut got = accept(&mut script, receiver, TOTAL as usize);
    if !has_home {
        got.sort_by_key(|got| got.number);
    }
    assert_eq!(numbers(&got), Vec::from_iter(0..TOTAL), "seed {seed}");
    script.finish();
}

#[test]
fn messages_arrive_soon_after_partitions_that_begin_with_the_cluster() {
    (0..4).for_each(messages_arrive_after_partitions);
}

/// Run by `cargo xtask test scenarios`.
mod long {
    #[test]
    fn messages_arrive_soon_after_partitions_in_two_hundred_clusters() {
        (4..204).for_each(super::messages_arrive_after_partitions);
    }
}
