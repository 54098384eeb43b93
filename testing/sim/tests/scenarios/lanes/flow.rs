//! Flow control per queue: a full or slow queue holds back its own lane and nothing else.

use super::*;
use packhorse_model::OnFull;

/// Each combination of (persistent, sent in a transaction).
const KINDS: [(bool, bool); 4] = [(true, false), (true, true), (false, false), (false, true)];
const MESSAGES_PER_TRANSACTION: usize = 2_000;

/// Sends `count` messages to each queue, round-robin over one connection.
fn publish(
    script: &mut Script,
    queues: &[&str],
    count: u64,
    size: usize,
    (persistent, transacted): (bool, bool),
) {
    let session = u128::from(script.now_us()).to_be_bytes();
    let who = script.client_of(session, 1);
    let shape = Shape {
        size,
        persistent,
        ..Shape::default()
    };

    let senders: Vec<Sender> = queues
        .iter()
        .map(|queue| script.producer(who, queue))
        .collect();
    let messages = (0..count).flat_map(|_| senders.iter().copied());

    if transacted {
        let control = script.control(who);
        for (batch, number) in Vec::from_iter(messages)
            .chunks(MESSAGES_PER_TRANSACTION)
            .zip(1..)
        {
            let tx = script.coordinator(control).declare();
            for sender in batch.iter() {
                script.send_shaped_in(&tx, *sender, shape);
            }
            assert_eq!(
                script.coordinator(control).commit_as(&tx, number),
                Some(true)
            );
        }
    } else {
        for sender in messages {
            script.send_shaped(sender, shape);
        }
        eventually(script, "all is confirmed", |script| {
            senders
                .iter()
                .all(|sender| script.confirmed(*sender).len() as u64 == count)
        });
    }
}

/// Limits the queues at even positions to half of `count` at B.
fn limit_half(script: &mut Script, queues: &[&str], count: u64) {
    for queue in queues.iter().step_by(2) {
        limit(script.at(B), queue, max_messages(count / 2));
    }
}

/// Waits until A has sent all but `kept` messages of a queue.
fn await_lane(script: &mut Script, queue: &str, kept: u64, window: u32) {
    let has_sent = |script: &mut Script| {
        let (ready, moving) = counts(script, queue);
        assert!(moving <= u64::from(window));
        (ready, moving) == (kept, 0)
    };
    if !has_sent(script.at(A)) {
        eventually(script, "the lane has sent what fits", has_sent);
    }
}

/// Checks that half of the messages of the limited queues pass, and all of the others. Then consumes everything.
fn assert_half_are_full(script: &mut Script, queues: &[&str], count: u64, window: u32) {
    for (queue, kept) in queues.iter().zip([count / 2, 0].into_iter().cycle()) {
        await_lane(script, queue, kept, window);
        assert_eq!(
            script.queue(queue).unwrap().counters.moved_total,
            count - kept
        );
        assert_eq!(counts(script.at(B), queue), (count - kept, 0));
    }
    for queue in queues.iter().rev() {
        assert_fresh(&consume(script, queue, count as usize, 10), 0..count);
    }
}

fn half_are_full(
    script: &mut Script,
    queues: &[&str],
    count: u64,
    window: u32,
    kind: (bool, bool),
) {
    limit_half(script, queues, count);
    publish(script.at(A), queues, count, 1_024, kind);
    assert_half_are_full(script, queues, count, window);
}

/// Fault scenario FS-65.
#[test]
fn a_full_queue_does_not_block_the_bridge() {
    run(65, &bridged(1), |script| {
        half_are_full(script, &[Q, OTHER], 1_000, 1, KINDS[0])
    });
}

/// Calls `scenario` with a seed and a hundred queue names, for each kind of message and each window.
fn for_each_setting(mut scenario: impl FnMut(u64, &[&str], (bool, bool), u32)) {
    let names: Vec<String> = (0..100).map(|number| format!("net.{number}")).collect();
    let queues: Vec<&str> = names.iter().map(String::as_str).collect();
    let settings = KINDS
        .into_iter()
        .flat_map(|kind| [1, 10, 1_000].map(|window| (kind, window)));
    for ((kind, window), seed) in settings.zip(660..) {
        scenario(seed, &queues, kind, window);
    }
}

/// Fault scenario FS-66.
#[test]
fn fifty_full_queues_block_no_other_for_any_kind_of_message_or_window() {
    for_each_setting(|seed, queues, kind, window| {
        let mut script = Script::network(seed, 1 + (seed % 2) as u16, queues, &bridged(window));
        half_are_full(&mut script, queues, 12, window, kind);
        script.finish();
    });
}

/// Fault scenario FS-67.
#[test]
fn a_slow_consumer_does_not_slow_another_queue() {
    for kind in KINDS {
        run(67, &bridged(1), |script| {
            limit(script.at(B), OTHER, max_messages(5));
            let (_, fast) = consumer(script, Q, 100);
            let (_, slow) = consumer(script, OTHER, 1);
            let began_us = script.now_us();
            let mut fast_us = None;
            publish(script.at(A), &[Q, OTHER], 100, 5 << 10, kind);

            for taken in 1..=100 {
                script.wait(100 * MS);
                fast_us =
                    fast_us.or((script.got(fast).len() == 100).then(|| script.now_us() - began_us));
                accept(script, slow, taken);
                script.grant(slow, 1);
            }

            assert!(
                fast_us.unwrap() < (script.now_us() - began_us) / 20,
                "{fast_us:?}"
            );
        });
    }
}

/// Fault scenario FS-68.
#[test]
fn a_queue_that_toggles_between_full_and_free_keeps_the_order() {
    run(68, &bridged(1_000), |script| {
        let sender = fill(script, Q, 1);
        await_counts(script.at(B), Q, (1, 0));
        for round in 0..1_200 {
            script.send(sender, 3);
            let limits = if round % 2 == 0 {
                max_messages(1)
            } else {
                QueueLimits::default()
            };
            let reply = script.operate(Command::QueueChange {
                name: Q.into(),
                limits,
            });
            assert!(matches!(reply, Some(Reply::Changed { .. })), "{reply:?}");
            script.wait(50 * MS);
        }

        assert!(
            traffic(script).refused_total > 0,
            "some messages met a queue that had just become full"
        );
        assert_fresh(&consume(script, Q, 3_601, 500), 0..3_601);
    });
}

/// Fault scenario FS-69.
#[test]
fn the_reject_policy_applies_to_clients_and_not_to_bridges() {
    run(69, &bridged(10), |script| {
        limit(
            script.at(B),
            Q,
            QueueLimits {
                on_full: OnFull::Reject,
                ..max_messages(10)
            },
        );
        fill(script.at(A), Q, 30);
        await_counts(script, Q, (20, 0));

        let local = producer(script.at(B), Q);
        script.send(local, 1);
        script.rest();
        assert_eq!(
            script.confirmed(local),
            [0; 0],
            "it was answered, and not accepted"
        );
        assert_fresh(&consume(script, Q, 30, 1), 0..30);
    });
}

/// Fault scenario FS-70.
#[test]
fn producers_are_blocked_only_by_their_own_broker() {
    run(70, &bridged(1), |script| {
        limit(script.at(B), Q, max_messages(10));
        limit(script.at(A), Q, max_messages(100));
        let who = script.client();
        let limited = script.producer(who, Q);
        let free = script.producer(who, OTHER);
        send(script, limited, 110);
        await_counts(script, Q, (100, 0));
        send(script, free, 50);
        await_counts(script.at(B), OTHER, (50, 0));
        script.send(limited, 200);
        script.wait(SECOND);
        assert!(
            script.confirmed(limited).len() < 210,
            "A is at its own limit"
        );
        assert_fresh(&consume(script, Q, 310, 10), 0..310);
    });
}

/// Fault scenario FS-17.
#[test]
fn a_full_target_leaves_the_rest_ready_at_the_source() {
    run_on_demand(17, |script| {
        // In a cluster the limit applies to A too, so the backlog comes first.
        fill(script.at(A), Q, 100);
        limit(script.at(B), Q, max_messages(10));
        let (_, receiver) = consumer(script.at(B), Q, 100);
        let first = script.receive(receiver, 0, 3);
        crate::decide(script, receiver, &first[..3], Verdict::Accept);
        script.wait(SECOND);

        let notes = script.notes().count();
        script.wait(15 * SECOND);
        assert!(
            script.notes().count() <= notes + 2,
            "a full queue does not flood the log"
        );
        assert_eq!(script.queue(Q).unwrap().counters.depth, 10);
        assert_eq!(counts(script.at(A), Q), (87, 0));
        assert_eq!(stall(script, Q), Some("target-full"));

        (13..=100).for_each(|count| _ = accept(script, receiver, count));
        assert_fresh(script.got(receiver), 0..100);
    });
}

/// Fault scenario FS-19.
#[test]
fn a_backlog_twenty_times_the_memory_moves_in_order() {
    // These brokers have no more than 1 MiB for bodies, and the checker enforces that.
    run(19, &cluster(2), |script| {
        let sender = producer(script, Q);
        send_all(
            script,
            sender,
            vec![
                Shape {
                    size: 2_100,
                    ..Shape::default()
                };
                10_000
            ],
        );
        assert_fresh(&consume(script.at(B), Q, 10_000, 2_000), 0..10_000);
    });
}

/// Fault scenario FS-82.
#[test]
fn data_flows_within_its_credit_while_control_frames_are_not_read() {
    run(82, &bridged(1_000), |script| {
        let (sender, _, receiver) = open_lane(script, 200);
        let held = script.hold(B, A);
        let began_us = script.now_us();
        let mut longest_us = 0;

        for number in 1..=100 {
            let due_us = began_us + (number as u64 - 1) * 100 * MS;
            wait_until(script, due_us);
            // A receives no heartbeats either, so it replaces the connection 10 s after the last frame that it read.
            if number <= 98 {
                assert_eq!(bridge(script).connects_total, 1);
                assert_eq!(counts(script, Q), (0, number as u64 - 1));
            }
            script.send(sender, 1);
            accept(script, receiver, number + 1);
            longest_us = longest_us.max(script.now_us() - due_us);
        }

        println!("slowest message: {longest_us} µs");
        assert!(longest_us < 500 * MS);
        wait_until(script, began_us + 10 * SECOND);
        script.release(held);
        send(script, sender, 10);
        assert_fresh(&accept(script, receiver, 111), 0..111);
        await_counts(script, Q, (0, 0));
    });
}

/// Run by `cargo xtask test scenarios`.
mod long {
    use super::*;

    const COUNT: u64 = 1_000;
    const SIZE: usize = 100;
    /// The default of `limits.memory_bytes`. In the simulator's usual budgets, the index of the full queues would displace
    /// other queues' bodies from the cache.
    const MEMORY_BYTES: u64 = 256 << 20;

    /// Sends to every second queue, and returns the virtual time until A has sent all but `kept` messages of each.
    fn time_lanes(
        script: &mut Script,
        queues: &[&str],
        kept: u64,
        kind: (bool, bool),
        window: u32,
    ) -> u64 {
        let queues = Vec::from_iter(queues.iter().copied().step_by(2));
        let began_us = script.now_us();
        publish(script.at(A), &queues, COUNT, SIZE, kind);
        for queue in queues.iter() {
            await_lane(script, queue, kept, window);
        }
        script.now_us() - began_us
    }

    /// Fault scenario FS-66.
    #[test]
    fn fast_lanes_keep_ninety_percent_of_their_throughput_beside_fifty_full_queues() {
        let mut percentages = Vec::new();
        for_each_setting(|seed, queues, kind, window| {
            let mut alone_us = 0;
            let mut beside_full_us = 0;
            let mut nodes = bridged(window);
            for node in nodes.iter_mut() {
                node.memory_bytes = Some(MEMORY_BYTES);
            }

            // A few slow flushes distort a short run, so it is repeated with other seeds.
            for run in 0.. {
                if alone_us >= 3 * SECOND {
                    break;
                }
                let start = || {
                    let mut script =
                        Script::network(seed + 100 * run, 1 + (seed % 2) as u16, queues, &nodes);
                    script.fix_latency(MS);
                    script.wait(SECOND);
                    script
                };

                alone_us += time_lanes(&mut start(), &queues[1..], 0, kind, window);
                let mut script = start();
                limit_half(&mut script, queues, COUNT);
                time_lanes(&mut script, queues, COUNT / 2, kind, window);
                beside_full_us += time_lanes(&mut script, &queues[1..], 0, kind, window);
                if run == 0 {
                    assert_half_are_full(&mut script, queues, COUNT, window);
                    script.finish();
                }
            }

            let percent = 100 * alone_us / beside_full_us;
            println!(
                "{kind:?}, window {window}: {alone_us} µs alone, {beside_full_us} µs beside full queues, {percent} %"
            );
            percentages.push(percent);
        });
        assert!(
            percentages.iter().all(|percent| *percent >= 90),
            "{percentages:?}"
        );
    }
}
