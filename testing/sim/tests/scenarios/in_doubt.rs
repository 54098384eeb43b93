//! FS-23 to FS-33: branches that are in doubt when the broker dies or a connection is lost.

use crate::{Q, await_running, crash_points, deaths, decide, is_kept, restarted, worlds};
use packhorse_client_core::Verdict;
use packhorse_client_core::transaction::flags;
use packhorse_journal::sim::When;
use packhorse_sim::{BatchKind, Branch, Control, Death, Got, Script};

/// The common fixture. Queue Q holds m0 to m3. Branch X has received and acknowledged m0 and m1, and has sent n0 and
/// n1.
pub(crate) struct Fixture {
    pub(crate) x: Branch,
    /// The application's coordinator link.
    pub(crate) app: Control,
    /// The deliveries that the application received.
    pub(crate) got: Vec<Got>,
    m: u32,
    n: u32,
}

impl Fixture {
    pub(crate) fn name(&self, producer: u32, number: u64) -> String {
        let letter = match producer {
            of if of == self.m => 'm',
            of if of == self.n => 'n',
            _ => '?',
        };
        format!("{letter}{number}")
    }

    pub(crate) fn names(&self, got: &[Got]) -> Vec<String> {
        got.iter()
            .map(|got| self.name(got.producer, got.number))
            .collect()
    }

    pub(crate) fn browse(&self, script: &mut Script) -> Vec<String> {
        script
            .browse(Q)
            .into_iter()
            .map(|(producer, number)| self.name(producer, number))
            .collect()
    }

    /// Consumes the whole queue, and returns the names of its messages.
    pub(crate) fn drain(&self, script: &mut Script) -> Vec<String> {
        let got = script.drain(Q);
        assert!(got.iter().all(|got| got.whole), "{got:?}");
        self.names(&got)
    }
}

/// Builds the fixture up to `xa_end` of X.
pub(crate) fn worked(script: &mut Script) -> Fixture {
    let writer = script.client();
    let sender = script.producer(writer, Q);
    script.send(sender, 4);
    script.rest();

    let m = script.number_of(sender);
    script.close(writer);
    let who = script.client();
    let app = script.control(who);
    let sender = script.producer(who, Q);
    let receiver = script.consumer(who, Q, 2);
    let got = script.receive(receiver, 0, 2);
    let n = script.number_of(sender);
    let x = script.branch();
    let tx = script.coordinator(app).begin(&x);
    for message in &got {
        script.accept_in(&tx, receiver, message.delivery);
    }

    script.send_in(&tx, sender, 2);
    assert_eq!(script.coordinator(app).end(&x, flags::SUCCESS), Some(0));
    let fixture = Fixture { x, app, got, m, n };
    assert_eq!(fixture.names(&fixture.got), ["m0", "m1"]);
    fixture
}

/// Builds the fixture and prepares X.
pub(crate) fn prepared(script: &mut Script) -> Fixture {
    let fixture = worked(script);
    assert_eq!(script.coordinator(fixture.app).prepare(&fixture.x), Some(0));
    fixture
}

/// Connects a new transaction manager, and asserts that it recovers exactly `branches`, consistent with earlier
/// replies.
pub(crate) fn assert_recovers(script: &mut Script, branches: &[&Branch]) -> Control {
    let manager = script.manager();
    let listed = script.coordinator(manager).recover();
    assert_eq!(listed.iter().collect::<Vec<_>>(), branches);
    manager
}

const COMMITTED: [&str; 4] = ["m2", "m3", "n0", "n1"];
const ROLLED_BACK: [&str; 4] = ["m0", "m1", "m2", "m3"];

fn after(commit: bool) -> [&'static str; 4] {
    if commit { COMMITTED } else { ROLLED_BACK }
}

/// Fault scenario FS-23.
#[test]
fn killed_when_prepared_then_committed() {
    deaths(2_300, |script, death| {
        let fixture = prepared(script);
        script.kill(death);
        restarted(script);
        assert_eq!(script.counts(Q), [2, 2, 2, 4]);

        let manager = assert_recovers(script, &[&fixture.x]);
        assert_eq!(fixture.browse(script), ["m2", "m3"]);
        let k = script.client();
        let r = script.consumer(k, Q, 10);
        script.receive(r, 0, 2);
        script.rest();
        assert_eq!(
            fixture.names(script.got(r)),
            ["m2", "m3"],
            "and nothing else"
        );
        assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));

        script.receive(r, 2, 2);
        script.rest();
        assert_eq!(fixture.names(script.got(r)), COMMITTED);
        assert!(script.got(r)[2..].iter().all(|got| got.deliveries == 0));
        assert_eq!(script.coordinator(manager).recover(), []);

        script.kill(death);
        restarted(script);
        assert_recovers(script, &[]);
        assert_eq!(
            fixture.drain(script),
            COMMITTED,
            "m0 and m1 are gone for good"
        );
    });
}

/// Fault scenario FS-24.
#[test]
fn killed_when_prepared_then_rolled_back() {
    for (number, gives_back) in [false, true].into_iter().enumerate() {
        deaths(2_400 + 10 * number as u64, |script, death| {
            let fixture = prepared(script);
            script.kill(death);
            restarted(script);
            let manager = assert_recovers(script, &[&fixture.x]);
            let k = script.client();
            let r = script.consumer(k, Q, 1);
            let held = script.receive(r, 0, 1);
            assert_eq!(fixture.names(&held), ["m2"]);
            assert_eq!(script.coordinator(manager).rollback(&fixture.x), Some(0));

            script.rest();
            assert_eq!(script.counts(Q), [3, 0, 0, 4]);
            // Browsers also see the message that consumer `k` holds.
            assert_eq!(fixture.browse(script), ROLLED_BACK);

            let rest = if gives_back {
                decide(script, r, &held, Verdict::Release);
                script.rest();
                assert_eq!(fixture.browse(script), ROLLED_BACK);
                &ROLLED_BACK[..]
            } else {
                decide(script, r, &held, Verdict::Accept);
                &["m0", "m1", "m3"]
            };

            for (at, name) in rest.iter().enumerate() {
                script.rest();
                assert_eq!(script.counts(Q)[3], (rest.len() - at) as u64);
                script.grant(r, 1);
                let came = script.receive(r, 1 + at, 1);
                assert_eq!(fixture.names(&came), [*name]);
                assert!(came[0].deliveries == 1 || at > 1, "it was seen: {came:?}");
                decide(script, r, &came, Verdict::Accept);
            }

            script.rest();
            assert_eq!(script.counts(Q), [0; 4]);
            assert_eq!(
                script.coordinator(manager).rollback(&fixture.x),
                Some(0),
                "remembered"
            );
            script.close(k);
        });
    }
}

/// Fault scenario FS-25.
#[test]
fn prepared_for_longer_than_any_timeout() {
    const TIMEOUT_US: u64 = 300_000_000;
    worlds(2_500, 1, |script| {
        let fixture = prepared(script);
        script.wait(3 * TIMEOUT_US);
        script.kill(Death::Kill);
        restarted(script);
        script.wait(3 * TIMEOUT_US);
        let manager = assert_recovers(script, &[&fixture.x]);
        assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));
        assert_eq!(fixture.drain(script), COMMITTED);
    });
}

/// Fault scenario FS-26.
#[test]
fn killed_before_the_prepare_is_durable() {
    for (number, (point, death)) in crash_points()
        .filter(|(point, death)| is_kept(*point, *death) == Some(false))
        .enumerate()
    {
        worlds(2_600 + number as u64, 1, |script| {
            let fixture = worked(script);
            script.machine().arm(BatchKind::Prepare, point, 1, death);
            assert_eq!(
                script.coordinator(fixture.app).prepare(&fixture.x),
                None,
                "{point:?} {death:?}"
            );

            await_running(script);
            let manager = assert_recovers(script, &[]);
            assert_eq!(
                script.coordinator(manager).prepare(&fixture.x),
                Some(-4),
                "XAER_NOTA"
            );

            let k = script.client();
            let r = script.consumer(k, Q, 10);
            let came = script.receive(r, 0, 4);
            assert_eq!(fixture.names(&came), ROLLED_BACK);
            assert!(
                came[..2].iter().all(|got| got.deliveries == 1),
                "they were seen: {came:?}"
            );

            decide(script, r, &came, Verdict::Accept);
            script.rest();
        });
    }
}

/// Fault scenario FS-27.
#[test]
fn killed_when_the_prepare_is_durable_but_unanswered() {
    let mut either = [0; 2];
    for (number, (point, death)) in crash_points()
        .filter(|(point, death)| is_kept(*point, *death) != Some(false))
        .enumerate()
    {
        let listed = std::cell::Cell::new(0);
        let runs = if is_kept(point, death).is_none() {
            3
        } else {
            1
        };
        worlds(2_700 + 10 * number as u64, runs, |script| {
            let fixture = worked(script);
            script.machine().arm(BatchKind::Prepare, point, 1, death);
            assert_eq!(
                script.coordinator(fixture.app).prepare(&fixture.x),
                None,
                "{point:?} {death:?}"
            );

            await_running(script);
            let manager = script.manager();
            let there = !script.coordinator(manager).recover().is_empty();
            assert!(
                there || is_kept(point, death).is_none(),
                "{point:?} {death:?}"
            );

            listed.set(listed.get() + usize::from(there));
            assert_eq!(
                script.counts(Q),
                if there { [2, 2, 2, 4] } else { [4, 0, 0, 4] }
            );
            assert_eq!(
                script.coordinator(manager).rollback(&fixture.x),
                Some(if there { 0 } else { -4 })
            );
            assert_eq!(fixture.drain(script), ROLLED_BACK);
        });
        if runs > 1 {
            either[0] += listed.get();
            either[1] += 2 * runs as usize - listed.get();
        }
    }

    assert!(
        either.iter().all(|count| *count > 0),
        "what is torn is there or not: {either:?}"
    );
}

/// Prepares X, attaches a consumer, and terminates the broker when the decision's batch reaches `point`. Returns the
/// fixture, a new transaction manager, and whether the decision survived.
fn decided(
    script: &mut Script,
    commit: bool,
    point: packhorse_sim::Point,
    death: Death,
) -> (Fixture, Control, bool) {
    let fixture = prepared(script);
    let k = script.client();
    let r = script.consumer(k, Q, 10);
    script.receive(r, 0, 2);
    script.rest();
    script.machine().arm(BatchKind::Decide, point, 1, death);
    assert_eq!(
        script.coordinator(fixture.app).decide(&fixture.x, commit),
        None,
        "{point:?} {death:?}"
    );

    await_running(script);
    assert_eq!(
        fixture.names(script.got(r)),
        ["m2", "m3"],
        "{point:?} {death:?}: nothing was seen of it"
    );

    let manager = script.manager();
    let kept = script.coordinator(manager).recover().is_empty();
    assert_eq!(
        kept,
        is_kept(point, death).unwrap_or(kept),
        "{point:?} {death:?}"
    );
    assert_eq!(
        script.counts(Q),
        if kept { [4, 0, 0, 4] } else { [2, 2, 2, 4] },
        "{point:?} {death:?}"
    );
    (fixture, manager, kept)
}

/// Fault scenario FS-28.
#[test]
fn killed_before_the_decision_is_durable() {
    let crash_points =
        crash_points().filter(|(point, death)| is_kept(*point, *death) == Some(false));
    for (number, (point, death)) in crash_points.enumerate() {
        for commit in [true, false] {
            worlds(2_800 + 2 * number as u64 + u64::from(commit), 1, |script| {
                let (fixture, manager, kept) = decided(script, commit, point, death);
                assert!(!kept, "it is in doubt as before");
                assert_eq!(
                    script.coordinator(manager).decide(&fixture.x, commit),
                    Some(0)
                );
                assert_eq!(fixture.drain(script), after(commit));
            });
        }
    }
}

/// Fault scenario FS-29.
#[test]
fn killed_when_the_decision_is_durable_and_not_applied() {
    let mut either = [0; 2];
    let crash_points =
        crash_points().filter(|(point, death)| is_kept(*point, *death) != Some(false));
    for (number, (point, death)) in crash_points.enumerate() {
        for commit in [true, false] {
            let there = std::cell::Cell::new(0);
            let runs = if is_kept(point, death).is_none() {
                2
            } else {
                1
            };
            worlds(
                2_900 + 10 * number as u64 + 5 * u64::from(commit),
                runs,
                |script| {
                    let (fixture, manager, kept) = decided(script, commit, point, death);
                    there.set(there.get() + usize::from(kept));
                    assert_eq!(
                        script.coordinator(manager).decide(&fixture.x, commit),
                        Some(0),
                        "asked again"
                    );
                    assert_eq!(
                        script.coordinator(manager).decide(&fixture.x, !commit),
                        Some(-4),
                        "and not the opposite"
                    );
                    assert_eq!(fixture.drain(script), after(commit));
                },
            );
            if runs > 1 {
                either[0] += there.get();
                either[1] += 2 * runs as usize - there.get();
            }
        }
    }

    assert!(
        either.iter().all(|count| *count > 0),
        "what is torn is there or not: {either:?}"
    );
}

/// Fault scenario FS-29.
#[test]
fn a_completed_branch_is_forgotten_after_the_retention_time() {
    // Twice the retention time, because the branch's coordinator remembers an outcome for longer
    // than the store does.
    const REMEMBERED_US: u64 = 2 * 600_000_000;
    worlds(2_999, 1, |script| {
        let (fixture, manager, _) =
            decided(script, true, packhorse_sim::Point::AfterSync, Death::Kill);
        script.wait(REMEMBERED_US / 3);
        assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));
        script.wait(REMEMBERED_US);
        assert_eq!(
            script.coordinator(manager).commit(&fixture.x),
            Some(-4),
            "XAER_NOTA"
        );
    });
}

/// Fault scenario FS-30.
#[test]
fn the_managers_connection_is_cut_after_and_before_the_prepare() {
    let ends: [fn(&mut Script, Control); 3] = [
        |script, control| script.cut(control.client()),
        |script, control| script.kill_client(control.client()),
        |script, control| script.close(control.client()),
    ];

    for (number, end) in ends.into_iter().enumerate() {
        worlds(3_000 + 10 * number as u64, 2, |script| {
            let fixture = prepared(script);
            end(script, fixture.app);
            let manager = assert_recovers(script, &[&fixture.x]);
            assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));
            assert_eq!(fixture.drain(script), COMMITTED);

            let fixture = worked(script);
            end(script, fixture.app);
            script.until("it is rolled back", |script| script.counts(Q)[0] == 4);
            let manager = assert_recovers(script, &[]);
            assert_eq!(
                script.coordinator(manager).prepare(&fixture.x),
                Some(101),
                "XA_RBCOMMFAIL"
            );

            let left = script.drain(Q);
            assert_eq!(fixture.names(&left), ROLLED_BACK);
            // The two messages that the branch had acknowledged count as delivered, even after a graceful close.
            assert_eq!(
                left.iter().map(|got| got.deliveries).collect::<Vec<_>>(),
                [1, 1, 0, 0]
            );
        });
    }
}

/// Leaves one message waiting in each of several segments, until compaction has emptied some and checkpoints have freed
/// them. Compaction takes the emptiest segments first, which include the one with the branch's bodies.
fn force_compaction(script: &mut Script) {
    let load = script.client();
    let before = script.machine().compacted();
    let sender = script.producer(load, "other");
    let waiting = script.producer(load, "waiting");

    for _ in 0..5 {
        script.send(waiting, 1);
        for _ in 0..10 {
            let shape = packhorse_sim::Shape {
                size: 60_000,
                ..Default::default()
            };
            script.send_shaped(sender, shape);
        }
        assert_eq!(script.drain("other").len(), 10);
        script.wait(40_000);
    }

    assert!(
        script.machine().compacted() >= before + 3,
        "{} segments after {before}",
        script.machine().compacted()
    );
}

/// Fault scenario FS-31.
#[test]
fn killed_again_and_again_while_recovering() {
    for (number, death) in Death::ALL.into_iter().enumerate() {
        let mut hits = 0;
        for seed in 3_100 + 10 * number as u64..3_103 + 10 * number as u64 {
            let mut world = Script::with_checkpoints(
                seed,
                1 + (seed % 2) as u16,
                &[Q, "other", "waiting"],
                Some(15_000),
            );
            let script = &mut world;
            let fixture = prepared(script);
            force_compaction(script);
            script.kill(death);

            for round in 0..5 {
                if round == 2 {
                    restarted(script);
                    force_compaction(script);
                    script.kill(death);
                }

                let starts = script.machine().starts();
                let n = script.draw(1, 12);
                script.machine().kill_start(
                    n,
                    [When::Before, When::During, When::After][(n % 3) as usize],
                    death,
                );
                script.until("a start is tried", |script| {
                    script.machine().starts() > starts
                });
                if script.machine().is_running() {
                    script.machine().disarm();
                    script.kill(death);
                } else {
                    hits += 1;
                }
            }

            script.until("the broker runs", |script| script.machine().is_running());
            assert_eq!(script.counts(Q), [2, 2, 2, 4]);
            let manager = assert_recovers(script, &[&fixture.x]);
            assert_eq!(fixture.browse(script), ["m2", "m3"]);
            assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));

            script.kill(death);
            restarted(script);
            // Each body carries its own checksum, which `drain` verifies.
            assert_eq!(fixture.drain(script), COMMITTED);

            let manager = assert_recovers(script, &[]);
            assert_eq!(
                script.coordinator(manager).commit(&fixture.x),
                Some(0),
                "remembered over all of them"
            );
            world.finish();
        }
        assert!(hits >= 8, "{hits} of 15 starts were killed");
    }
}

/// Fault scenario FS-32.
#[test]
fn rolled_back_among_messages_that_came_later() {
    for (number, death) in Death::ALL.map(Some).into_iter().chain([None]).enumerate() {
        worlds(3_200 + number as u64, 1, |script| {
            let fixture = prepared(script);
            let later = script.client();
            let sender = script.producer(later, Q);
            script.send(sender, 20);
            script.rest();
            if let Some(death) = death {
                script.kill(death);
                restarted(script);
            }

            let manager = assert_recovers(script, &[&fixture.x]);
            assert_eq!(script.coordinator(manager).rollback(&fixture.x), Some(0));
            let all = script.drain(Q);
            assert_eq!(fixture.names(&all[..4]), ROLLED_BACK);
            assert_eq!(crate::numbers(&all[4..]), (0..20).collect::<Vec<_>>());
        });
    }
}

/// Fault scenario FS-33.
#[test]
fn two_branches_interleaved_on_a_queue() {
    deaths(3_300, |script, death| {
        crate::filled(script, Q, 4);
        let who = script.client();
        let controls = [script.control(who), script.control(who)];
        let receiver = script.consumer(who, Q, 4);
        let got = script.receive(receiver, 0, 4);
        let branches = [script.branch(), script.branch()];
        let txs = [0, 1].map(|at| script.coordinator(controls[at]).begin(&branches[at]));
        for (at, message) in got.iter().enumerate() {
            script.accept_in(&txs[at % 2], receiver, message.delivery);
        }

        for at in 0..2 {
            assert_eq!(
                script
                    .coordinator(controls[at])
                    .end(&branches[at], flags::SUCCESS),
                Some(0)
            );
            assert_eq!(
                script.coordinator(controls[at]).prepare(&branches[at]),
                Some(0)
            );
        }

        script.kill(death);
        restarted(script);
        let [x, y] = &branches;
        let manager = assert_recovers(script, &[x, y]);
        assert_eq!(script.coordinator(manager).commit(y), Some(0));
        assert_eq!(
            script.coordinator(manager).recover(),
            std::slice::from_ref(x)
        );
        assert_eq!(script.coordinator(manager).rollback(x), Some(0));

        let left = script.drain(Q);
        assert_eq!(crate::numbers(&left), [0, 2]);
        assert!(left.iter().all(|got| got.deliveries == 1), "{left:?}");
    });
}
