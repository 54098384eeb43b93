//! FS-34 to FS-40: the coordinator's replies to XA verbs, and failures inside branches.

use crate::in_doubt::{assert_recovers, prepared, worked};
use crate::{Q, deaths, decide, filled, numbers, restarted, worlds};
use packhorse_client_core::Verdict;
use packhorse_client_core::transaction::flags;
use packhorse_sim::{Branch, Control, Death, Script, Shape, Tx};

const PROTO: Option<i32> = Some(-6);

/// Fault scenario FS-34.
#[test]
fn a_branch_acknowledges_a_delivery_that_another_branch_holds() {
    deaths(3_400, |script, death| {
        let fixture = prepared(script);
        let who = fixture.app.client();
        let m0 = fixture.got[0].delivery;

        // Settle the same delivery again, both in another branch and outside any branch.
        let y = script.branch();
        let tx = script.coordinator(fixture.app).begin(&y);
        script.claim_in(&tx, who, m0);
        script.claim(who, m0, true);
        script.claim(who, m0, false);
        script.rest();
        assert!(script.is_there(who), "outside of a branch it is ignored");
        assert_eq!(
            script.coordinator(fixture.app).end(&y, flags::SUCCESS),
            Some(0)
        );
        assert_eq!(
            script.coordinator(fixture.app).prepare(&y),
            Some(103),
            "XA_RBINTEGRITY"
        );
        assert_eq!(script.counts(Q), [2, 2, 2, 4], "X is as it was");

        script.kill(death);
        restarted(script);
        let manager = assert_recovers(script, &[&fixture.x]);
        assert_eq!(script.counts(Q), [2, 2, 2, 4]);
        assert_eq!(script.coordinator(manager).commit(&fixture.x), Some(0));
        assert_eq!(fixture.drain(script), ["m2", "m3", "n0", "n1"]);
    });
}

/// Ends a failed branch, and checks that nothing of it exists before or after a crash.
fn assert_prepare_rolls_back(script: &mut Script, control: Control, x: &Branch, death: Death) {
    assert_eq!(script.coordinator(control).end(x, flags::SUCCESS), Some(0));
    assert_eq!(
        script.coordinator(control).prepare(x),
        Some(104),
        "XA_RBOTHER"
    );
    assert_eq!(script.counts(Q), [0; 4]);
    script.kill(death);
    restarted(script);
    let manager = assert_recovers(script, &[]);
    assert_eq!(script.counts(Q), [0; 4]);
    assert_eq!(script.coordinator(manager).commit(x), Some(-4));
}

/// Fault scenario FS-35.
#[test]
fn an_error_inside_a_branch_rolls_back_the_whole_branch() {
    deaths(3_500, |script, death| {
        let who = script.client();
        let control = script.control(who);
        let sender = script.producer(who, Q);
        let x = script.branch();
        let tx = script.coordinator(control).begin(&x);
        script.send_in(&tx, sender, 1);
        script.spoil(&tx, sender);
        script.send_in(&tx, sender, 1);
        assert_prepare_rolls_back(script, control, &x, death);
    });
}

/// Fault scenario FS-35.
#[test]
fn a_full_disk_at_the_second_of_three_sends_rolls_back_the_branch() {
    const VOLUME_BYTES: u64 = 32 << 20;
    let is_disk_full = |script: &mut Script| {
        script.wait(10_000);
        script
            .reports()
            .iter()
            .flat_map(|report| &report.alarms)
            .any(|alarm| alarm.code == "disk-full")
    };
    deaths(3_550, |script, death| {
        script.machine().set_volume(VOLUME_BYTES, 0);
        script.kill(Death::Kill);
        restarted(script);
        let who = script.client();
        let control = script.control(who);
        let sender = script.producer(who, Q);
        let x = script.branch();
        let tx = script.coordinator(control).begin(&x);
        script.send_in(&tx, sender, 1);
        script.rest();

        // A full disk revokes the producer's credit, so the second send must come before the client learns of that.
        let held = script.hold_client(who);
        script.machine().set_volume(VOLUME_BYTES, u64::MAX);
        script.until("the disk is full", is_disk_full);
        script.send_in(&tx, sender, 1);
        script.wait(50_000);
        script.release(held);
        script.rest();
        assert_eq!(script.confirmed(sender), vec![0]);
        assert_eq!(script.rejected(sender), vec![1]);

        script.machine().set_volume(VOLUME_BYTES, 0);
        script.until("the disk has space", |script| !is_disk_full(script));
        script.send_in(&tx, sender, 1);
        assert_prepare_rolls_back(script, control, &x, death);
    });
}

/// Fault scenario FS-36.
#[test]
fn a_branch_that_ended_in_failure_cannot_be_prepared() {
    worlds(3_600, 3, |script| {
        filled(script, Q, 2);
        let who = script.client();
        let control = script.control(who);
        let sender = script.producer(who, Q);
        let receiver = script.consumer(who, Q, 1);
        let got = script.receive(receiver, 0, 1);
        let x = script.branch();
        let tx = script.coordinator(control).begin(&x);
        script.accept_in(&tx, receiver, got[0].delivery);
        script.send_in(&tx, sender, 1);
        assert_eq!(script.coordinator(control).end(&x, flags::FAIL), Some(0));

        script.rest();
        assert_eq!(script.counts(Q), [2, 0, 0, 2], "it is undone at once");
        assert_eq!(
            script.coordinator(control).prepare(&x),
            Some(100),
            "XA_RBROLLBACK"
        );
        assert_eq!(script.coordinator(control).commit(&x), Some(-4));

        script.close(who);
        let left = script.drain(Q);
        assert_eq!(numbers(&left), [0, 1]);
        assert_eq!(
            left.iter().map(|got| got.deliveries).collect::<Vec<_>>(),
            [1, 0]
        );
    });
}

/// Fault scenario FS-37.
#[test]
fn a_branch_that_runs_into_its_timeout() {
    worlds(3_700, 3, |script| {
        filled(script, Q, 1);
        let who = script.client();
        let control = script.control(who);
        let receiver = script.consumer(who, Q, 1);
        let got = script.receive(receiver, 0, 1);
        let k = script.client();
        let theirs = script.consumer(k, Q, 1);
        let x = script.branch();
        assert_eq!(script.coordinator(control).start_for(&x, 1_000), Some(0));

        let tx = script.coordinator(control).tx();
        script.accept_in(&tx, receiver, got[0].delivery);
        script.wait(950_000);
        assert_eq!(script.got(theirs), []);

        script.wait(60_000);
        let again = script.got(theirs).to_vec();
        assert_eq!(numbers(&again), vec![0]);
        assert_eq!(again[0].deliveries, 1);
        assert_eq!(
            script.coordinator(control).end(&x, flags::SUCCESS),
            Some(106),
            "XA_RBTIMEOUT"
        );
        assert_eq!(script.coordinator(control).prepare(&x), Some(106));
        assert_eq!(
            script.coordinator(control).prepare(&x),
            Some(106),
            "remembered for a while"
        );

        decide(script, theirs, &again, Verdict::Accept);
        script.rest();
        assert_eq!(script.counts(Q), [0; 4]);
        assert_eq!(script.coordinator(control).recover(), []);
    });
}

/// Fault scenario FS-38.
#[test]
fn prepared_without_work_and_with_volatile_work_only() {
    deaths(3_800, |script, death| {
        let who = script.client();
        let control = script.control(who);
        let sender = script.producer(who, Q);
        let x = script.branch();
        let y = script.branch();
        script.coordinator(control).begin(&x);
        assert_eq!(script.coordinator(control).end(&x, flags::SUCCESS), Some(0));
        assert_eq!(
            script.coordinator(control).prepare(&x),
            Some(3),
            "XA_RDONLY"
        );
        assert_eq!(script.coordinator(control).recover(), []);

        let tx = script.coordinator(control).begin(&y);
        for _ in 0..2 {
            let shape = Shape {
                persistent: false,
                ..Shape::default()
            };
            script.send_shaped_in(&tx, sender, shape);
        }

        assert_eq!(script.coordinator(control).end(&y, flags::SUCCESS), Some(0));
        assert_eq!(script.coordinator(control).prepare(&y), Some(0));
        script.kill(death);
        restarted(script);

        let manager = assert_recovers(script, &[&y]);
        assert_eq!(script.coordinator(manager).commit(&y), Some(0));
        assert_eq!(script.counts(Q), [0; 4], "what was not persistent is gone");
        assert!(
            script
                .notes()
                .any(|note| note.contains("without 2 of its operations")),
            "and counted in the log"
        );
    });
}

/// The expected reply to each verb (column) in each branch state (row), written independently of the implementation. In
/// the rows marked `mine`, the link that works in the branch sends the verb; in the others, a different link does. For
/// `h-mixed`, one of the branch's queues (`gone`) is deleted by force.
const CELLS: &str = "
                 Start  Join       Resume     End        Suspend    Fail       Prepare     Commit  CommitOnePhase Rollback Forget
none             OK     NOTA       NOTA       NOTA       NOTA       NOTA       NOTA        NOTA    NOTA           NOTA     NOTA
associated       DUPID  OK         PROTO      PROTO      PROTO      PROTO      PROTO       PROTO   PROTO          PROTO    PROTO
associated,mine  PROTO  PROTO      PROTO      OK         OK         OK         PROTO       PROTO   PROTO          PROTO    PROTO
suspended        DUPID  PROTO      OK         OK         PROTO      OK         PROTO       PROTO   PROTO          PROTO    PROTO
suspended,mine   DUPID  PROTO      OK         OK         PROTO      OK         PROTO       PROTO   PROTO          PROTO    PROTO
idle             DUPID  OK         PROTO      PROTO      PROTO      PROTO      OK          PROTO   OK             OK       PROTO
idle,no-work     DUPID  OK         PROTO      PROTO      PROTO      PROTO      RDONLY      PROTO   OK             OK       PROTO
idle,stale       DUPID  OK         PROTO      PROTO      PROTO      PROTO      RBINTEGRITY PROTO   RBINTEGRITY    OK       PROTO
rollback-only    DUPID  RBROLLBACK RBROLLBACK RBROLLBACK RBROLLBACK RBROLLBACK RBROLLBACK  PROTO   RBROLLBACK     OK       PROTO
timed-out        DUPID  RBTIMEOUT  RBTIMEOUT  RBTIMEOUT  RBTIMEOUT  RBTIMEOUT  RBTIMEOUT   PROTO   RBTIMEOUT      OK       PROTO
prepared         DUPID  PROTO      PROTO      PROTO      PROTO      PROTO      OK          OK      PROTO          OK       PROTO
committed        OK     NOTA       NOTA       NOTA       NOTA       NOTA       NOTA        OK      OK             NOTA     NOTA
rolled-back      OK     NOTA       NOTA       NOTA       NOTA       NOTA       RBROLLBACK  NOTA    RBROLLBACK     OK       NOTA
lost             OK     NOTA       NOTA       NOTA       NOTA       NOTA       RBCOMMFAIL  NOTA    RBCOMMFAIL     OK       NOTA
h-committed      DUPID  PROTO      PROTO      PROTO      PROTO      PROTO      PROTO       HEURCOM PROTO          HEURCOM  OK
h-rolled-back    DUPID  PROTO      PROTO      PROTO      PROTO      PROTO      PROTO       HEURRB  PROTO          HEURRB   OK
h-mixed          DUPID  PROTO      PROTO      PROTO      PROTO      PROTO      PROTO       HEURMIX PROTO          HEURMIX  OK
";

/// The states that survive a restart of the broker.
const SURVIVES: [&str; 5] = [
    "prepared",
    "committed",
    "h-committed",
    "h-rolled-back",
    "h-mixed",
];

fn code(name: &str) -> i32 {
    match name {
        "OK" => 0,
        "RDONLY" => 3,
        "HEURMIX" => 5,
        "HEURRB" => 6,
        "HEURCOM" => 7,
        "RBROLLBACK" => 100,
        "RBCOMMFAIL" => 101,
        "RBINTEGRITY" => 103,
        "RBTIMEOUT" => 106,
        "NOTA" => -4,
        "PROTO" => -6,
        "DUPID" => -8,
        other => panic!("the table has an answer `{other}`, and nothing here knows it"),
    }
}

fn ask(script: &mut Script, control: Control, branch: &Branch, verb: &str) -> Option<i32> {
    match verb {
        // The XID may have been used before, and the history can record each XID only once.
        "Start" => {
            let again = branch.again();
            script.coordinator(control).start(&again, flags::NONE)
        }
        "Join" => script.coordinator(control).start(branch, flags::JOIN),
        "Resume" => script.coordinator(control).start(branch, flags::RESUME),
        "End" => script.coordinator(control).end(branch, flags::SUCCESS),
        "Suspend" => script.coordinator(control).end(branch, flags::SUSPEND),
        "Fail" => script.coordinator(control).end(branch, flags::FAIL),
        "Prepare" => script.coordinator(control).prepare(branch),
        "Commit" => script.coordinator(control).commit(branch),
        "CommitOnePhase" => script.coordinator(control).commit_one_phase(branch),
        "Rollback" => script.coordinator(control).rollback(branch),
        "Forget" => script.coordinator(control).forget(branch),
        other => panic!("the table has a verb `{other}`, and nothing here asks it"),
    }
}

/// Sends one message to each of these queues in a transaction.
fn work(script: &mut Script, control: Control, tx: &Tx, queues: &[&str]) {
    let who = control.client();
    for queue in queues {
        let sender = script.producer(who, queue);
        script.send_in(tx, sender, 1);
    }
    script.rest();
}

/// Creates a branch in the state named `case`, using a new client.
fn branch_in_state(script: &mut Script, case: &str) -> (Control, Branch) {
    let control = script.manager();
    let x = script.branch();
    let who = control.client();
    let verbs: &[&str] = match case {
        "none" => return (control, x),
        "associated" | "associated,mine" | "lost" | "timed-out" => &[],
        "suspended" | "suspended,mine" => &["Suspend"],
        "idle" | "idle,no-work" | "idle,stale" => &["End"],
        "rollback-only" => &["Fail"],
        "committed" => &["End", "Prepare", "Commit"],
        "rolled-back" => &["End", "Prepare", "Rollback"],
        "prepared" | "h-committed" | "h-rolled-back" | "h-mixed" => &["End", "Prepare"],
        other => panic!("the table has a case `{other}`, and nothing here brings a branch there"),
    };

    assert_eq!(
        script
            .coordinator(control)
            .start_for(&x, if case == "timed-out" { 1 } else { 0 }),
        Some(0)
    );

    let tx = script.coordinator(control).tx();
    match case {
        "timed-out" => script.wait(10_000),
        "idle,no-work" => {}
        "h-mixed" => work(script, control, &tx, &[Q, "gone"]),
        _ => work(script, control, &tx, &[Q]),
    }

    if case == "idle,stale" {
        script.claim_in(&tx, who, 4_711);
        script.rest();
    }

    for verb in verbs {
        assert_eq!(ask(script, control, &x, verb), Some(0), "{case}: {verb}");
    }

    match case {
        "lost" => {
            script.close(who);
            script.until("it leaves", |script| !script.is_there(who));
            script.rest();
        }
        "h-committed" | "h-rolled-back" => {
            assert_eq!(
                script.decide_by_operator(&x, case == "h-committed"),
                Some(true)
            );
        }
        "h-mixed" => {
            script.close(who);
            script.until("it leaves", |script| !script.is_there(who));
            assert_eq!(script.delete("gone", true), Ok(0));
            let manager = script.manager();
            assert_eq!(
                script.coordinator(manager).commit(&x),
                Some(5),
                "XA_HEURMIX"
            );
        }
        _ => {}
    }
    (control, x)
}

/// Removes whatever is left of a branch, and closes both clients.
fn clear(script: &mut Script, controls: [Control; 2], branch: &Branch) {
    for control in controls {
        if script.is_there(control.client()) {
            script.coordinator(control).end(branch, flags::SUCCESS);
        }
    }

    let stranger = controls[1];
    script.coordinator(stranger).rollback(branch);
    script.coordinator(stranger).forget(branch);
    assert_eq!(script.coordinator(stranger).recover(), []);

    for control in controls {
        script.close(control.client());
    }
    script.rest();
}

/// Fault scenario FS-39.
#[test]
fn each_verb_in_each_state() {
    worlds(3_900, 1, |script| {
        let mut lines = CELLS
            .trim_start_matches('\n')
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        let verbs = lines.next().expect("the verbs");
        let mut cells = 0;

        for row in lines {
            assert_eq!(row.len(), 12, "{row:?}");
            for (verb, expected) in verbs.iter().zip(&row[1..]) {
                for death in [None, Some(Death::Kill)]
                    .into_iter()
                    .take(1 + usize::from(SURVIVES.contains(&row[0])))
                {
                    let (mut control, x) = branch_in_state(script, row[0]);
                    if let Some(death) = death {
                        script.kill(death);
                        restarted(script);
                        control = script.manager();
                    }

                    let stranger = script.manager();
                    let asks = if row[0].ends_with(",mine") {
                        control
                    } else {
                        stranger
                    };

                    // Only prepared and heuristically completed branches may be listed. `recover` checks that against
                    // the log.
                    script.coordinator(stranger).recover();
                    let answer = ask(script, asks, &x, verb);
                    assert_eq!(
                        answer,
                        Some(code(expected)),
                        "{} {verb} after a death: {death:?}",
                        row[0]
                    );

                    script.coordinator(stranger).recover();
                    // Reusing an XID starts a different branch, which the history does not record.
                    let left = if (*verb, *expected) == ("Start", "OK") {
                        x.again()
                    } else {
                        x
                    };
                    clear(script, [control, stranger], &left);
                    cells += 1;
                }
            }
        }
        assert_eq!(cells, (17 + 5) * 11);
    });
}

/// Fault scenario FS-39.
#[test]
fn xids_differ_by_format_and_have_length_limits() {
    worlds(3_910, 2, |script| {
        let one = script.manager();
        let two = script.manager();
        let names = [
            Branch::unrecorded(1, b"X", b"b"),
            Branch::unrecorded(2, b"X", b"b"),
        ];
        assert_eq!(
            script.coordinator(one).start(&names[0], flags::NONE),
            Some(0)
        );
        assert_eq!(
            script.coordinator(two).start(&names[1], flags::NONE),
            Some(0),
            "another branch"
        );

        for (control, name) in [(one, &names[0]), (two, &names[1])] {
            assert_eq!(
                script.coordinator(control).end(name, flags::SUCCESS),
                Some(0)
            );
        }

        assert_eq!(script.coordinator(one).rollback(&names[0]), Some(0));
        assert_eq!(
            script.coordinator(one).rollback(&names[1]),
            Some(0),
            "it is still there"
        );

        let longest = Branch::unrecorded(1, &[7; 64], &[7; 64]);
        assert_eq!(
            script.coordinator(one).rollback(&longest),
            Some(-4),
            "XAER_NOTA"
        );

        for (format, global, qualifier) in [
            (1, &[7; 65][..], &[7; 64][..]),
            (1, &[7; 64], &[7; 65]),
            (-1, b"X", b"b"),
        ] {
            let name = Branch::unrecorded(format, global, qualifier);
            assert_eq!(
                script.coordinator(one).start(&name, flags::NONE),
                Some(-5),
                "XAER_INVAL"
            );
            assert_eq!(script.coordinator(one).rollback(&name), Some(-5));
        }

        for control in [one, two] {
            script.close(control.client());
        }
        script.rest();
    });
}

/// Fault scenario FS-40.
#[test]
fn suspended_and_resumed_here_and_from_elsewhere() {
    for elsewhere in [false, true] {
        worlds(4_000 + 10 * u64::from(elsewhere), 2, |script| {
            filled(script, Q, 2);
            let who = script.client();
            let control = script.control(who);
            let sender = script.producer(who, Q);
            let receiver = script.consumer(who, Q, 1);
            let got = script.receive(receiver, 0, 1);
            let x = script.branch();
            let first = script.coordinator(control).begin(&x);
            script.accept_in(&first, receiver, got[0].delivery);
            script.rest();
            assert_eq!(script.coordinator(control).end(&x, flags::SUSPEND), Some(0));

            // A message sent under the id of the suspended association belongs to no transaction and is not accepted.
            script.send_in(&first, sender, 1);
            script.rest();
            assert!(script.confirmed(sender).is_empty());

            let other = script.manager();
            for asks in [control, other] {
                assert_eq!(
                    script.coordinator(asks).rollback(&x),
                    PROTO,
                    "it is suspended, and still there"
                );
                assert_eq!(script.coordinator(asks).prepare(&x), PROTO);
            }

            let resumes = if elsewhere { other } else { control };
            assert_eq!(
                script.coordinator(resumes).start(&x, flags::RESUME),
                Some(0)
            );

            let tx = script.coordinator(resumes).tx();
            let theirs = script.producer(resumes.client(), Q);
            script.send_in(&tx, theirs, 1);
            script.rest();
            assert_eq!(script.coordinator(resumes).end(&x, flags::SUCCESS), Some(0));
            assert_eq!(script.counts(Q)[0], 1);
            assert_eq!(script.coordinator(control).rollback(&x), Some(0));

            script.rest();
            assert_eq!(script.counts(Q)[3], 2);
            script.close(who);
            script.rest();
            assert_eq!(script.counts(Q), [2, 0, 0, 2], "all of it is undone");
        });
    }
}

/// Fault scenario FS-40.
#[test]
fn a_suspended_branch_is_rolled_back_when_its_session_or_connection_ends() {
    let ends: [fn(&mut Script, Control); 4] = [
        |script, control| script.end_session(control.client()),
        |script, control| script.close(control.client()),
        |script, control| script.kill_client(control.client()),
        |script, control| script.cut(control.client()),
    ];

    for (number, end) in ends.into_iter().enumerate() {
        worlds(4_020 + number as u64, 1, |script| {
            let fixture = worked(script);
            assert_eq!(
                script
                    .coordinator(fixture.app)
                    .start(&fixture.x, flags::JOIN),
                Some(0)
            );
            assert_eq!(
                script
                    .coordinator(fixture.app)
                    .end(&fixture.x, flags::SUSPEND),
                Some(0)
            );

            end(script, fixture.app);
            script.until("it is rolled back", |script| script.counts(Q)[0] == 4);
            let other = script.manager();
            assert_eq!(
                script.coordinator(other).prepare(&fixture.x),
                Some(101),
                "XA_RBCOMMFAIL"
            );

            let again = fixture.x.again();
            assert_eq!(
                script.coordinator(other).start(&again, flags::NONE),
                Some(0),
                "the name is not stuck"
            );
            assert_eq!(
                script.coordinator(other).end(&again, flags::SUCCESS),
                Some(0)
            );
            assert_eq!(script.coordinator(other).rollback(&again), Some(0));
            assert_eq!(fixture.drain(script), ["m0", "m1", "m2", "m3"]);
        });
    }
}
