//! Terminates the broker at exact points: around the flush of an enqueue, an acknowledgement or a move, and at each
//! disk operation of a checkpoint. Also covers poison messages and a single disk error.

use crate::{FAILED, Q, crash_points, decide, filled, is_kept, numbers, restarted, worlds};
use packhorse_client_core::Verdict;
use packhorse_journal::sim::{Effect, Verb, When};
use packhorse_journal::{DiskOp, FileName};
use packhorse_sim::{BatchKind, Death, Script, Shape};

/// Fault scenario FS-47.
#[test]
fn an_unconfirmed_message_is_recovered_whole_or_not_at_all() {
    let sizes = [60, 900, 6_000, 100_000, 1_200_000];
    let mut torn = [0; 2];
    for (number, (point, death)) in crash_points().enumerate() {
        let kept = std::cell::Cell::new(0);
        let runs = if is_kept(point, death).is_none() {
            6
        } else {
            2
        };
        worlds(4_700 + 10 * number as u64, runs, |script| {
            let who = script.client();
            let sender = script.producer(who, Q);
            script.send(sender, 2);
            script.rest();
            script.machine().arm(BatchKind::Enqueue, point, 1, death);

            let size = sizes[script.draw(0, sizes.len() as u64 - 1) as usize];
            let shape = Shape {
                size,
                ..Shape::default()
            };
            script.send_shaped(sender, shape);
            restarted(script);
            assert_eq!(
                script.confirmed(sender),
                [0, 1],
                "{point:?} {death:?}: the third message was not confirmed"
            );

            let got = script.drain(Q);
            assert!(
                got.iter().all(|got| got.whole && got.deliveries == 0),
                "{point:?} {death:?}: {got:?}"
            );

            let there = got.len() == 3;
            assert_eq!(
                numbers(&got),
                [0, 1, 2][..if there { 3 } else { 2 }],
                "once, in order"
            );
            assert_eq!(
                there,
                is_kept(point, death).unwrap_or(there),
                "{point:?} {death:?}"
            );
            kept.set(kept.get() + usize::from(there));
        });
        if is_kept(point, death).is_none() {
            torn[0] += kept.get();
            torn[1] += 2 * runs as usize - kept.get();
        }
    }

    assert!(
        torn.iter().all(|count| *count > 0),
        "what is torn is there or not: {torn:?}"
    );
}

/// Fault scenario FS-48.
#[test]
fn a_hundred_in_flight_come_back_in_order_and_flagged_only_in_marked_ranges() {
    for (number, death) in Death::ALL.into_iter().enumerate() {
        worlds(4_800 + 10 * number as u64, 2, |script| {
            filled(script, Q, 600);
            let who = script.client();
            let receiver = script.consumer(who, Q, 100);
            let held = script.receive(receiver, 0, 100);
            assert_eq!(numbers(&held), (0..100).collect::<Vec<_>>());

            script.kill(death);
            restarted(script);
            let all = script.drain(Q);
            assert_eq!(
                numbers(&all),
                (0..600).collect::<Vec<_>>(),
                "all of them, in order"
            );
            assert!(
                all[..100].iter().all(|got| got.deliveries == 1),
                "what was in flight is flagged, once"
            );

            // A dispatch mark covers 256 sequence numbers, and one mark was enough for the 100 deliveries.
            assert!(
                all[256..].iter().all(|got| got.deliveries == 0),
                "what is in no marked range is not"
            );
        });
    }
}

/// Fault scenario FS-49.
#[test]
fn an_unconfirmed_acknowledgement_is_applied_or_the_message_is_redelivered() {
    for (number, (point, death)) in crash_points().enumerate() {
        worlds(4_900 + 10 * number as u64, 1, |script| {
            filled(script, Q, 2);
            let who = script.client();
            let receiver = script.consumer(who, Q, 1);
            let held = script.receive(receiver, 0, 1);
            script.rest();
            script
                .machine()
                .arm(BatchKind::Acknowledge, point, 1, death);
            decide(script, receiver, &held, Verdict::Accept);
            restarted(script);
            assert!(
                !script.got(receiver)[0].answered,
                "{point:?} {death:?}: there was no answer"
            );

            let left = script.drain(Q);
            let gone = left.len() == 1;
            assert_eq!(
                numbers(&left),
                [0, 1][usize::from(gone)..],
                "{point:?} {death:?}"
            );
            assert_eq!(
                gone,
                is_kept(point, death).unwrap_or(gone),
                "{point:?} {death:?}"
            );
            assert!(gone || left[0].deliveries == 1, "it is flagged: {left:?}");
        });
    }
}

/// Fault scenario FS-56.
#[test]
fn the_third_failed_delivery_leads_to_the_dead_letter_queue_once() {
    let ends = crash_points().map(Some).chain([None]);
    for (number, end) in ends.enumerate() {
        worlds(5_600 + 10 * number as u64, 1, |script| {
            script.create(Q, 3);
            filled(script, Q, 2);
            let who = script.client();
            let receiver = script.consumer(who, Q, 1);

            for attempt in 0..3 {
                let came = script.receive(receiver, attempt, 1);
                assert_eq!(came[0].number, 0);
                assert_eq!(came[0].deliveries as usize, attempt);
                script.rest();
                if let (2, Some((point, death))) = (attempt, end) {
                    script.machine().arm(BatchKind::Relocate, point, 1, death);
                } else if attempt < 2 {
                    script.grant(receiver, 1);
                }
                decide(script, receiver, &came, FAILED);
                if attempt < 2 {
                    script.rest();
                }
            }

            if end.is_some() {
                restarted(script);
            }
            let left = script.drain(Q);
            let dead = script.drain("DLQ");
            let moved = left.len() == 1;
            assert_eq!(numbers(&left), [0, 1][usize::from(moved)..], "{end:?}");
            assert_eq!(
                numbers(&dead),
                [0][..usize::from(moved)],
                "{end:?}: in one place, once"
            );

            let expected = end.map_or(Some(true), |(point, death)| is_kept(point, death));
            assert_eq!(moved, expected.unwrap_or(moved), "{end:?}");
            for letter in &dead {
                assert!(letter.whole);
                assert_eq!(letter.deliveries, 0);
                assert_eq!(letter.reason.as_deref(), Some("delivery-limit"));
            }
        });
    }
}

/// Accepts messages one by one until message `number` arrives. Returns how many it has accepted, and the delivery
/// count of that message.
fn consume_until(script: &mut Script, number: u64, credit: u32) -> (u64, u32) {
    let who = script.client();
    let receiver = script.consumer(who, Q, credit);

    let mut accepted = 0;
    loop {
        let got = script.receive(receiver, accepted, 1).remove(0);
        if got.number == number {
            return (accepted as u64, got.deliveries);
        }

        script.decide(receiver, got.delivery, Verdict::Accept);
        script.until("it is accepted for sure", |script| {
            script.got(receiver)[accepted].answered
        });
        accepted += 1;
        if credit == 1 {
            script.grant(receiver, 1);
        }
    }
}

/// Fault scenario FS-58.
#[test]
fn a_message_that_kills_the_broker_four_times_is_quarantined_at_the_fifth_start() {
    const POISON: u64 = 9;
    for (number, death) in Death::ALL.into_iter().enumerate() {
        for credit in [1, 100] {
            let seed = 5_800 + 20 * number as u64 + u64::from(credit % 2);
            worlds(seed, 1, |script| {
                script.count_kills_as_crashes();
                filled(script, Q, 24);

                let mut taken = 0;
                for start in 0..4 {
                    let (accepted, poison_deliveries) = consume_until(script, POISON, credit);
                    assert_eq!(
                        poison_deliveries,
                        u32::from(start > 0),
                        "{death:?}, credit {credit}"
                    );
                    taken += accepted;

                    script.kill(death);
                    restarted(script);
                }
                assert_eq!(taken, POISON, "each that came before it was taken once");

                script.until("it is a dead letter", |script| {
                    script
                        .queue("DLQ")
                        .is_some_and(|queue| queue.counters.ready == 1)
                });
                let rest = script.drain(Q);
                assert_eq!(
                    numbers(&rest),
                    (POISON + 1..24).collect::<Vec<_>>(),
                    "the others flow, in order"
                );

                let dead = script.drain("DLQ");
                assert_eq!(numbers(&dead), [POISON]);
                assert_eq!(dead[0].reason.as_deref(), Some("broker-crash"));
                assert_eq!(dead[0].deliveries, 0);
                assert!(dead[0].whole);
            });
        }
    }
}

#[test]
fn kills_and_power_cuts_dead_letter_no_healthy_message() {
    crate::deaths(5_950, |script, death| {
        filled(script, Q, 3);
        // Restart more often than the delivery limit allows attempts.
        for start in 0..12 {
            let who = script.client();
            let receiver = script.consumer(who, Q, 3);
            assert!(
                script
                    .receive(receiver, 0, 3)
                    .iter()
                    .all(|got| got.deliveries == u32::from(start > 0)),
                "{death:?}"
            );
            script.kill(death);
            restarted(script);
        }

        assert!(script.queue("DLQ").is_none());
        assert_eq!(numbers(&script.drain(Q)), [0, 1, 2]);
    });
}

/// Matches the operations on checkpoint files, and those that recycle or delete a segment after a checkpoint.
fn is_checkpoint_op(op: &DiskOp) -> bool {
    match op {
        DiskOp::Create { name, .. } | DiskOp::Write { name, .. } | DiskOp::Sync { name } => {
            matches!(name, FileName::Checkpoint(_))
        }
        DiskOp::Rename { from, .. } => matches!(from, FileName::Segment(_)),
        DiskOp::Unlink { name } => matches!(name, FileName::Segment(_)),
        _ => false,
    }
}

#[derive(Clone, Copy)]
struct Load {
    rounds: u64,
    most_bytes: u64,
    /// One in this many messages is not acknowledged.
    kept_each: u64,
    /// Selects the disk operations that are counted.
    fits: fn(&DiskOp) -> bool,
    /// Counting begins once compaction has emptied a segment.
    after_compaction: bool,
}

/// Produces and consumes ten messages per millisecond, terminates the broker at the `n`-th counted disk operation, and
/// checks the recovery. Returns false if the load ended before that operation.
fn crash_under_load(seed: u64, load: Load, n: u64, when: When, death: Death) -> bool {
    let mut script =
        Script::with_checkpoints(seed, 1 + (seed % 2) as u16, &[Q, "waiting"], Some(15_000));
    let who = script.client();
    let sender = script.producer(who, Q);
    let waiting = script.producer(who, "waiting");
    let other = script.client();
    let receiver = script.consumer(other, Q, 2_000);
    script.send(sender, 20);
    script.rest();

    let mut seen = 0;
    let mut was_armed = false;
    for round in 0..load.rounds {
        if !was_armed && round >= 3 && (!load.after_compaction || script.machine().compacted() > 0)
        {
            script.machine().arm_disk(load.fits, n, when, death);
            was_armed = true;
        } else if was_armed && !script.machine().is_armed() {
            break;
        }

        for _ in 0..20 {
            let size = script.draw(40, load.most_bytes) as usize;
            let shape = Shape {
                size,
                ..Shape::default()
            };
            script.send_shaped(sender, shape);
        }

        script.send(waiting, 1);
        script.wait(2_000);
        let came = script.got(receiver)[seen..].to_vec();

        // Some messages stay unacknowledged.
        seen += came.len();
        let done: Vec<_> = came
            .into_iter()
            .filter(|got| got.number % load.kept_each != 0)
            .collect();
        decide(&mut script, receiver, &done, Verdict::Accept);
    }

    let died = was_armed && !script.machine().is_armed();
    if !died {
        script.machine().disarm();
        script.finish();
        return false;
    }

    script.until("the broker runs again", |script| {
        script.machine().is_running()
    });
    script.until("clients notice", |script| {
        !script.is_there(who) && !script.is_there(other)
    });
    let received = script.got(receiver).to_vec();
    let confirmed = script.confirmed(sender);
    assert!(confirmed.len() >= 20, "there was no load");

    // A message whose acknowledgement was confirmed is gone.
    let left = numbers(&script.drain(Q));
    assert!(left.is_sorted());
    for got in received.iter().filter(|got| got.answered) {
        assert!(!left.contains(&got.number));
    }

    // Any other confirmed message is left, unless its acknowledgement was sent.
    let mut acknowledged = numbers(&received);
    acknowledged.retain(|number| number % load.kept_each != 0);
    let missing = confirmed
        .iter()
        .find(|number| !left.contains(number) && !acknowledged.contains(number));
    assert_eq!(missing, None, "seed {seed}, operation {n}, {when:?}");

    let waited = numbers(&script.drain("waiting"));
    assert!(waited.is_sorted());
    for number in script.confirmed(waiting) {
        assert!(waited.contains(&number));
    }

    script.finish();
    true
}

/// Fault scenario FS-62.
#[test]
fn a_crash_at_each_operation_of_a_checkpoint_under_load() {
    let mut most = 0;
    for (number, when) in [When::Before, When::During, When::After]
        .into_iter()
        .enumerate()
    {
        // Crash at each operation in turn, until the load ends before the crash point is reached.
        for n in 1.. {
            let seed = 6_200 + 100 * number as u64 + n;
            let load = Load {
                rounds: 40,
                most_bytes: 1_500,
                kept_each: 5,
                fits: is_checkpoint_op,
                after_compaction: false,
            };
            if !crash_under_load(
                seed,
                load,
                n,
                when,
                Death::ALL[(n as usize + number) % Death::ALL.len()],
            ) {
                break;
            }
            most = most.max(n);
        }
    }
    assert!(most >= 12, "more than one checkpoint: {most}");
}

/// Fault scenario FS-62.
#[test]
fn a_crash_at_each_write_of_compaction_and_in_the_checkpoints_after_it() {
    for (number, when) in [When::Before, When::During, When::After]
        .into_iter()
        .enumerate()
    {
        let copying = Load {
            rounds: 600,
            most_bytes: 8_000,
            kept_each: u64::MAX,
            fits: DiskOp::is_cold_write,
            after_compaction: false,
        };

        let checkpointing = Load {
            fits: is_checkpoint_op,
            after_compaction: true,
            ..copying
        };

        for (load, n) in (1..=3)
            .map(|n| (copying, n))
            .chain((1..=6).map(|n| (checkpointing, n)))
        {
            let seed = 6_600 + 100 * number as u64 + n;
            let death = Death::ALL[(n as usize + number) % Death::ALL.len()];
            assert!(
                crash_under_load(seed, load, n, when, death),
                "seed {seed}: operation {n} was not reached"
            );
        }
    }
}

/// Fault scenario FS-64.
#[test]
fn one_failed_sync_stops_the_broker_and_loses_no_confirmed_message() {
    // After a failed sync, some systems mark the pages clean and lose them, while others keep them dirty.
    let faults = [
        (Verb::Sync, Effect::Error),
        (Verb::Sync, Effect::Unsynced),
        (Verb::Write, Effect::Error),
    ];

    for (number, (verb, effect)) in faults.into_iter().enumerate() {
        worlds(6_400 + 10 * number as u64, 6, |script| {
            let who = script.client();
            let sender = script.producer(who, Q);
            script.send(sender, 20);
            script.rest();
            for _ in 0..5 {
                script.send(sender, 10);
                script.wait(1_500);
            }

            script.trouble(verb, effect);
            let struck = script.machine().starts();
            while script.machine().starts() == struck {
                script.send(sender, 5);
                script.wait(1_000);
            }

            script.until("the broker runs again", |script| {
                script.machine().is_running()
            });
            let confirmed = script.confirmed(sender);
            assert_eq!(script.exits(), [70], "{verb:?} {effect:?}");

            let there = numbers(&script.drain(Q));
            assert!(there.is_sorted());
            assert!(confirmed.len() >= 20, "there was no load: {confirmed:?}");

            let missing = confirmed.iter().find(|number| !there.contains(number));
            assert_eq!(missing, None, "{verb:?} {effect:?}");
        });
    }
}
