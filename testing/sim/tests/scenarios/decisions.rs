//! FS-41 to FS-46: heuristic decisions, joined branches, retried commits, branches over many queues, and an external
//! decision log.

use crate::in_doubt::{assert_recovers, prepared, worked};
use crate::{
    Q, await_running, crash_points, deaths, decide, filled, is_kept, numbers, restarted, worlds,
};
use packhorse_client_core::Verdict;
use packhorse_client_core::transaction::{TxOutcome, flags};
use packhorse_journal::sim::{CrashMode, When};
use packhorse_journal::{DiskOp, FileName};
use packhorse_sim::{BatchKind, Branch, Control, Death, Heard, Script, Sender, Shape};
use std::cell::Cell;
use std::collections::BTreeMap;

/// Fault scenario FS-41.
#[test]
fn an_operator_decides_a_prepared_branch() {
    for (number, end) in crash_points().map(Some).chain([None]).enumerate() {
        for commit in [true, false] {
            worlds(4_100 + 2 * number as u64 + u64::from(commit), 1, |script| {
                let fixture = prepared(script);
                let death = end.map_or(Death::Kill, |(_, death)| death);
                if let Some((point, death)) = end {
                    script.machine().arm(BatchKind::Heuristic, point, 1, death);
                    assert_eq!(
                        script.decide_by_operator(&fixture.x, commit),
                        None,
                        "{end:?}: no answer came"
                    );

                    await_running(script);
                    let there = script.counts(Q) == [4, 0, 0, 4];
                    assert_eq!(there, is_kept(point, death).unwrap_or(there), "{end:?}");

                    // The operator retries. A decision that was already durable is not applied again.
                    assert_eq!(
                        script.decide_by_operator(&fixture.x, commit),
                        Some(!there),
                        "{end:?}"
                    );
                } else {
                    assert_eq!(script.decide_by_operator(&fixture.x, commit), Some(true));
                }

                script.kill(death);
                restarted(script);
                let manager = assert_recovers(script, &[&fixture.x]);
                let outcome = Some(if commit { 7 } else { 6 });
                assert_eq!(
                    script.coordinator(manager).decide(&fixture.x, !commit),
                    outcome,
                    "XA_HEUR*, whatever it asks for"
                );
                assert_eq!(
                    script.coordinator(manager).decide(&fixture.x, commit),
                    outcome
                );

                script.kill(death);
                restarted(script);
                let manager = assert_recovers(script, &[&fixture.x]);
                assert_eq!(script.coordinator(manager).forget(&fixture.x), Some(0));
                assert_eq!(script.coordinator(manager).recover(), []);

                script.kill(death);
                restarted(script);
                assert_recovers(script, &[]);

                let after = if commit {
                    ["m2", "m3", "n0", "n1"]
                } else {
                    ["m0", "m1", "m2", "m3"]
                };
                assert_eq!(fixture.drain(script), after);
            });
        }
    }
}

/// Fault scenario FS-41.
#[test]
fn killed_around_a_forget() {
    for (number, (point, death)) in crash_points().enumerate() {
        worlds(4_160 + number as u64, 1, |script| {
            let fixture = prepared(script);
            assert_eq!(script.decide_by_operator(&fixture.x, true), Some(true));
            script.machine().arm(BatchKind::Forget, point, 1, death);
            assert_eq!(
                script.coordinator(fixture.app).forget(&fixture.x),
                None,
                "{point:?} {death:?}"
            );

            await_running(script);
            let manager = script.manager();
            let forgotten = script.coordinator(manager).recover().is_empty();
            assert_eq!(
                forgotten,
                is_kept(point, death).unwrap_or(forgotten),
                "{point:?} {death:?}"
            );
            assert_eq!(
                script.coordinator(manager).forget(&fixture.x),
                Some(if forgotten { -4 } else { 0 })
            );
            assert_eq!(fixture.drain(script), ["m2", "m3", "n0", "n1"]);
        });
    }
}

/// Fault scenario FS-42.
#[test]
fn two_connections_join_one_branch() {
    deaths(4_200, |script, death| {
        filled(script, Q, 1);
        let one = script.client();
        let two = script.client();
        let controls = [script.control(one), script.control(two)];
        let receiver = script.consumer(one, Q, 1);
        let sender = script.producer(two, "other");
        let got = script.receive(receiver, 0, 1);
        let x = script.branch();
        let tx = script.coordinator(controls[0]).begin(&x);
        assert_eq!(
            script.coordinator(controls[1]).start(&x, flags::JOIN),
            Some(0)
        );

        let joined = script.coordinator(controls[1]).tx();
        script.accept_in(&tx, receiver, got[0].delivery);
        script.send_in(&joined, sender, 1);
        assert_eq!(
            script.coordinator(controls[0]).end(&x, flags::SUCCESS),
            Some(0)
        );
        assert_eq!(
            script.coordinator(controls[0]).prepare(&x),
            Some(-6),
            "the other one still works in it"
        );
        assert_eq!(
            script.coordinator(controls[1]).end(&x, flags::SUCCESS),
            Some(0)
        );
        assert_eq!(script.coordinator(controls[1]).prepare(&x), Some(0));

        script.kill(death);
        restarted(script);
        let manager = assert_recovers(script, &[&x]);
        assert_eq!(script.counts(Q), [0, 0, 1, 1]);
        assert_eq!(script.counts("other"), [0, 1, 0, 0]);
        assert_eq!(script.coordinator(manager).commit(&x), Some(0));
        assert_eq!(script.counts(Q), [0; 4]);
        assert_eq!(numbers(&script.drain("other")), [0]);
    });
}

/// Fault scenario FS-42.
#[test]
fn losing_either_joined_connection_rolls_back_the_work_of_both() {
    for (number, at) in [0, 1].into_iter().enumerate() {
        worlds(4_210 + number as u64, 2, |script| {
            filled(script, Q, 1);
            let clients = [script.client(), script.client()];
            let controls = clients.map(|who| script.control(who));
            let receiver = script.consumer(clients[0], Q, 1);
            let sender = script.producer(clients[1], "other");
            let got = script.receive(receiver, 0, 1);
            let x = script.branch();
            let tx = script.coordinator(controls[0]).begin(&x);
            assert_eq!(
                script.coordinator(controls[1]).start(&x, flags::JOIN),
                Some(0)
            );

            let joined = script.coordinator(controls[1]).tx();
            script.accept_in(&tx, receiver, got[0].delivery);
            script.send_in(&joined, sender, 1);
            script.rest();
            script.cut(clients[at]);
            script.until("it leaves", |script| !script.is_there(clients[at]));
            script.rest();

            let left = controls[1 - at];
            assert_eq!(
                script.coordinator(left).end(&x, flags::SUCCESS),
                Some(101),
                "XA_RBCOMMFAIL"
            );
            assert_eq!(script.coordinator(left).prepare(&x), Some(101));

            script.close(clients[1 - at]);
            script.rest();
            assert_eq!(script.counts(Q), [1, 0, 0, 1]);
            assert_eq!(script.counts("other"), [0; 4]);
        });
    }
}

/// Fault scenario FS-43.
#[test]
fn a_queue_with_prepared_entries_is_deleted() {
    for others in [false, true] {
        deaths(4_300 + 10 * u64::from(others), |script, death| {
            filled(script, Q, 1);
            let who = script.client();
            let control = script.control(who);
            let receiver = script.consumer(who, Q, 1);
            let sender = script.producer(who, "other");
            let got = script.receive(receiver, 0, 1);
            let x = script.branch();
            let tx = script.coordinator(control).begin(&x);
            script.accept_in(&tx, receiver, got[0].delivery);
            if others {
                script.send_in(&tx, sender, 1);
            }

            assert_eq!(script.coordinator(control).end(&x, flags::SUCCESS), Some(0));
            assert_eq!(script.coordinator(control).prepare(&x), Some(0));
            script.close(who);
            script.rest();
            assert_eq!(script.delete(Q, false), Err("queue-in-doubt"));
            assert_eq!(script.counts(Q), [0, 0, 1, 1]);

            script.delete(Q, true).expect("it is insisted on");
            script.kill(death);
            restarted(script);
            let manager = assert_recovers(script, &[&x]);

            // XA_HEURMIX if the other queue committed its part, and XA_HEURRB otherwise.
            assert_eq!(
                script.coordinator(manager).commit(&x),
                Some(if others { 5 } else { 6 })
            );
            assert_eq!(script.coordinator(manager).forget(&x), Some(0));

            script.kill(death);
            restarted(script);
            assert_recovers(script, &[]);
            assert!(script.queue(Q).is_none());
            assert_eq!(numbers(&script.drain("other")), [0][..usize::from(others)]);
        });
    }
}

/// Fault scenario FS-44.
#[test]
fn after_a_kill_around_a_commit_its_outcome_is_known_and_a_retry_duplicates_nothing() {
    for (number, (point, death)) in crash_points().enumerate() {
        worlds(4_400 + number as u64, 1, |script| {
            filled(script, Q, 2);
            let session = [7; 16];
            let who = script.client_of(session, 1);
            let control = script.control(who);
            let receiver = script.consumer(who, Q, 2);
            let sender = script.producer(who, "other");
            let got = script.receive(receiver, 0, 2);
            let mut txs = Vec::new();

            for counter in [1, 2] {
                let tx = script.coordinator(control).declare();
                script.accept_in(&tx, receiver, got[counter as usize - 1].delivery);
                script.send_in(&tx, sender, 1);
                script.rest();
                if counter == 2 {
                    script.machine().arm(BatchKind::Commit, point, 1, death);
                }

                let answer = script.coordinator(control).commit_as(&tx, counter);
                assert_eq!(
                    answer,
                    (counter == 1).then_some(true),
                    "{point:?} {death:?}"
                );
                txs.push(tx);
            }

            await_running(script);
            let who = script.client_of(session, 2);
            let control = script.control(who);
            let outcome = script.coordinator(control).status(&txs[1], 2);
            let kept = outcome == TxOutcome::Committed;
            assert!(kept || outcome == TxOutcome::RolledBack, "{outcome:?}");
            assert_eq!(
                kept,
                is_kept(point, death).unwrap_or(kept),
                "{point:?} {death:?}"
            );
            assert_eq!(script.counts(Q), [u64::from(!kept), 0, 0, u64::from(!kept)]);

            if !kept {
                // The client retries the work. Commit number 2 is used up, so only number 3 succeeds.
                let receiver = script.consumer(who, Q, 1);
                let again = script.receive(receiver, 0, 1);
                assert_eq!(again[0].number, 1);
                assert_eq!(again[0].deliveries, 1);

                let sender = script.producer(who, "other");
                for (counter, fine) in [(2, false), (3, true)] {
                    let tx = script.coordinator(control).declare();
                    if fine {
                        script.accept_in(&tx, receiver, again[0].delivery);
                    }
                    script.send_in(&tx, sender, 1);
                    assert_eq!(
                        script.coordinator(control).commit_as(&tx, counter),
                        Some(fine),
                        "number {counter}"
                    );
                }
            }

            script.rest();
            assert_eq!(script.counts(Q), [0; 4]);
            assert_eq!(script.drain("other").len(), 2, "each once");
        });
    }
}

/// Fault scenario FS-44.
#[test]
fn a_retried_one_phase_commit_reports_the_earlier_outcome() {
    for (number, (point, death)) in crash_points().enumerate() {
        worlds(4_430 + number as u64, 1, |script| {
            let fixture = worked(script);
            script.machine().arm(BatchKind::Commit, point, 1, death);
            assert_eq!(
                script.coordinator(fixture.app).commit_one_phase(&fixture.x),
                None,
                "{point:?} {death:?}"
            );

            await_running(script);
            let manager = assert_recovers(script, &[]);
            let kept = script.counts(Q) == [4, 0, 0, 4] && fixture.browse(script)[0] == "m2";
            assert_eq!(
                kept,
                is_kept(point, death).unwrap_or(kept),
                "{point:?} {death:?}"
            );
            assert_eq!(
                script.coordinator(manager).commit_one_phase(&fixture.x),
                Some(if kept { 0 } else { -4 })
            );

            let after = if kept {
                ["m2", "m3", "n0", "n1"]
            } else {
                ["m0", "m1", "m2", "m3"]
            };
            assert_eq!(fixture.drain(script), after);
        });
    }
}

/// Number of queues that the branch sends to. It consumes from as many others.
const HALF: usize = 25;

/// Sums `ready`, `prepared_in`, `prepared_out` and `depth` over these queues.
fn sums(script: &mut Script, queues: &[String]) -> [u64; 4] {
    let mut sums = [0; 4];
    for queue in queues {
        for (sum, count) in sums.iter_mut().zip(script.counts(queue)) {
            *sum += count;
        }
    }
    sums
}

/// Matches the writes of journal blocks.
fn is_block_write(op: &DiskOp) -> bool {
    matches!(
        op,
        DiskOp::Write {
            name: FileName::Segment(_),
            ..
        }
    )
}

fn send_one_to_each(script: &mut Script, queues: &[String]) {
    let writer = script.client();
    for queue in queues {
        let sender = script.producer(writer, queue);
        script.send(sender, 1);
    }

    script.rest();
    script.close(writer);
}

/// Runs a branch over all fifty queues through its commit, with a crash armed at the `n`-th block write. Some bodies
/// are so large that they are written ahead of the branch's record. Returns false if the broker died.
fn commit_over_fifty_queues(
    script: &mut Script,
    x: &Branch,
    ins: &[String],
    outs: &[String],
    n: u64,
    end: (When, Death),
) -> bool {
    let who = script.client();
    let control = script.control(who);
    let senders: Vec<Sender> = ins
        .iter()
        .map(|queue| script.producer(who, queue))
        .collect();
    let receivers: Vec<_> = outs
        .iter()
        .map(|queue| script.consumer(who, queue, 1))
        .collect();
    let deliveries: Vec<u32> = receivers
        .iter()
        .map(|receiver| script.receive(*receiver, 0, 1)[0].delivery)
        .collect();
    script.rest();

    let (when, death) = end;
    script.machine().arm_disk(is_block_write, n, when, death);
    if script.coordinator(control).start(x, flags::NONE) != Some(0) {
        return false;
    }

    let tx = script.coordinator(control).tx();
    for (nth, receiver) in receivers.iter().enumerate() {
        script.accept_in(&tx, *receiver, deliveries[nth]);

        let sizes: &[usize] = if nth == 0 { &[400_000; 3] } else { &[200] };
        for &size in sizes {
            let shape = Shape {
                size,
                ..Shape::default()
            };
            script.send_shaped_in(&tx, senders[nth], shape);
        }
    }

    script.coordinator(control).end(x, flags::SUCCESS) == Some(0)
        && script.coordinator(control).prepare(x) == Some(0)
        && script.coordinator(control).commit(x) == Some(0)
}

/// Fault scenario FS-45.
#[test]
fn a_branch_over_fifty_queues_is_all_or_nothing_at_each_record() {
    const ENDS: [(When, Death); 5] = [
        (When::Before, Death::Kill),
        (When::During, Death::Power(CrashMode::Torn(512))),
        (When::After, Death::Kill),
        (When::After, Death::Power(CrashMode::Lose)),
        (When::During, Death::Power(CrashMode::Lose)),
    ];
    const ALL: u64 = HALF as u64;

    let names = |half: &str| {
        (0..HALF)
            .map(|nth| format!("{half}-{nth:02}"))
            .collect::<Vec<_>>()
    };
    let ins = names("in");
    let outs = names("out");
    let all: Vec<&str> = ins.iter().chain(&outs).map(String::as_str).collect();
    let mut in_doubt = 0;
    let mut committed = 0;
    let mut nothing = 0;

    for (number, end) in ENDS.into_iter().enumerate() {
        let seed = 4_500 + number as u64;
        let mut script = Script::new(seed, 1 + (seed % 2) as u16, &all);
        // Crash at each write in turn, until the branch commits without reaching the crash point.
        for write in 1.. {
            send_one_to_each(&mut script, &outs);
            let x = script.branch();
            let over = commit_over_fifty_queues(&mut script, &x, &ins, &outs, write, end)
                && script.machine().is_armed();
            if over {
                script.machine().disarm();
                let (_, death) = end;
                script.kill(death);
            }

            await_running(&mut script);
            let manager = script.manager();
            let listed = script.coordinator(manager).recover();
            let adds = sums(&mut script, &ins);
            let removes = sums(&mut script, &outs);
            let heard = script.heard(&x);

            if listed.contains(&x) {
                in_doubt += 1;
                assert_eq!(adds, [0, ALL + 2, 0, 0], "{end:?} {write}: it is in doubt");
                assert_eq!(removes, [0, 0, ALL, ALL], "{end:?} {write}: it is in doubt");
                assert_eq!(script.coordinator(manager).commit(&x), Some(0));
            } else if matches!(heard, Some(Heard::Deciding(_) | Heard::Decided(_))) {
                committed += 1;
                assert_eq!(
                    adds,
                    [ALL + 2, 0, 0, ALL + 2],
                    "{end:?} {write}: it is committed"
                );
                assert_eq!(removes, [0; 4], "{end:?} {write}: it is committed");
                assert_eq!(
                    script.coordinator(manager).commit(&x),
                    Some(0),
                    "remembered"
                );
            } else {
                nothing += 1;
                assert_eq!(adds, [0; 4], "{end:?} {write}: it never was");
                assert_eq!(removes, [ALL, 0, 0, ALL], "{end:?} {write}: it never was");
            }

            script.close(manager.client());
            for queue in &all {
                script.drain(queue);
            }

            if over {
                break;
            }
        }
        script.finish();
    }

    // Crashes must have occurred before the prepare, between the prepare and the commit, and after the commit.
    assert!(
        nothing >= 5 && in_doubt >= 3 && committed >= 5,
        "{nothing} {in_doubt} {committed}"
    );
}

/// Consumes one message and sends another in branch `x`, and prepares the branch. Returns the consumed message's
/// number.
fn prepare_transfer(script: &mut Script, control: Control, x: &Branch) -> u64 {
    let who = control.client();
    let receiver = script.consumer(who, Q, 1);
    let sender = script.producer(who, "other");
    let got = script.receive(receiver, 0, 1).remove(0);
    let tx = script.coordinator(control).begin(x);
    script.accept_in(&tx, receiver, got.delivery);
    script.send_in(&tx, sender, 1);
    assert_eq!(script.coordinator(control).end(x, flags::SUCCESS), Some(0));
    assert_eq!(script.coordinator(control).prepare(x), Some(0));
    got.number
}

/// Fault scenario FS-46.
#[test]
fn a_pipeline_with_an_external_decision_log_survives_a_thousand_crashes() {
    const DEATHS: u64 = 100;
    let committed = Cell::new(0);
    let with_broker = Cell::new(0);
    worlds(4_600, 5, |script| {
        // Raise the delivery limit, because a message may be rolled back many times.
        script.create(Q, 100_000);
        filled(script, Q, DEATHS);

        // The decision log maps each branch to its message and whether to commit. Only this log survives a manager's
        // crash.
        let mut log: BTreeMap<Branch, (u64, bool)> = BTreeMap::new();
        let mut rolled_back = 0;

        for death in 0..=DEATHS {
            let manager = script.manager();
            for branch in script.coordinator(manager).recover() {
                let commit = log.get(&branch).is_some_and(|(_, commit)| *commit);
                rolled_back += u64::from(!commit);
                assert_eq!(script.coordinator(manager).decide(&branch, commit), Some(0));
            }

            if death == DEATHS {
                break;
            }
            let x = script.branch();
            let number = prepare_transfer(script, manager, &x);

            // Sometimes the manager dies before it has logged a decision.
            if script.draw(0, 4) > 0 {
                let commit = script.draw(0, 4) < 3;
                log.insert(x, (number, commit));
            }

            script.kill_client(manager.client());
            if script.draw(0, 5) == 0 {
                with_broker.set(with_broker.get() + 1);
                let how = Death::ALL[script.draw(0, 4) as usize];
                script.kill(how);
                restarted(script);
            }
        }

        let mut expected: Vec<u64> = log
            .values()
            .filter(|(_, commit)| *commit)
            .map(|(number, _)| *number)
            .collect();
        expected.sort_unstable();
        committed.set(committed.get() + expected.len());

        let rest: Vec<u64> = (0..DEATHS)
            .filter(|number| expected.binary_search(number).is_err())
            .collect();
        assert_eq!(rolled_back, rest.len() as u64);

        let who = script.client();
        let receiver = script.consumer(who, Q, 200);
        let left = script.receive(receiver, 0, rest.len());
        assert_eq!(numbers(&left), rest, "what was rolled back, in order");

        decide(script, receiver, &left, Verdict::Accept);
        assert_eq!(
            script.drain("other").len(),
            expected.len(),
            "what was committed"
        );
    });
    assert!(
        committed.get() >= 100 && with_broker.get() >= 50,
        "{} {}",
        committed.get(),
        with_broker.get()
    );
}
