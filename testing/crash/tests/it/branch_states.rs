//! The states of an XA branch and the answers to each verb, on the real binary.

use crate::branches::bench;
use packhorse_client_core::transaction::{Request, XaPrepare};
use packhorse_crash::transact::{
    Answer, Bench, Manager, QUEUE, Verb, X, fill, flags, prepared, request, xid_in_history,
};

const START: Verb = Verb::Start {
    flags: flags::NONE,
    timeout_ms: 0,
};
const RESUME: Verb = Verb::Start {
    flags: flags::RESUME,
    timeout_ms: 0,
};
const END: Verb = Verb::End(flags::SUCCESS);
const SUSPEND: Verb = Verb::End(flags::SUSPEND);
const FAIL: Verb = Verb::End(flags::FAIL);
const COMMIT: Verb = Verb::Commit { one_phase: false };

fn code(manager: &mut Manager, request: &Request<'_>) -> i32 {
    let question = manager.ask(request).unwrap();
    match manager.answer(question).unwrap() {
        Answer::Code(code) => code,
        Answer::Declared(_) => 0,
        other => panic!("{other:?}"),
    }
}

fn codes<const N: usize>(manager: &mut Manager, branch: &str, verbs: [Verb; N]) -> [i32; N] {
    verbs.map(|verb| code(manager, &request(branch, verb)))
}

/// Starts a branch that sends one message.
fn working(bench: &Bench, branch: &str) -> (Manager, Vec<u8>) {
    let mut manager = bench.client(branch);
    let txn = manager.begin(branch).unwrap();
    assert_eq!(manager.send(Some(&txn), QUEUE, 10).unwrap(), Answer::Staged);
    (manager, txn)
}

/// Fault scenario FS-34.
#[test]
fn acknowledging_what_another_branch_holds_poisons_the_branch() {
    let (_dir, mut bench) = bench(&[]);
    let mut manager = prepared(&mut bench);
    let txn = manager.begin("Y").unwrap();
    manager.accept_again(&txn, 0).unwrap();
    assert_eq!(codes(&mut manager, "Y", [END, Verb::Prepare]), [0, 103]);
    bench.kill();
    assert_eq!(
        (bench.counts(), bench.manager().commit(X, false).unwrap()),
        ([2, 2, 2, 4], 0)
    );
}

/// Fault scenario FS-35.
#[test]
fn a_failed_send_rolls_back_the_whole_branch() {
    let (_dir, mut bench) = bench(&["--set", "transactions.max_staged_bytes=64KiB"]);
    let (mut manager, txn) = working(&bench, X);
    manager
        .send_as(Some(&txn), QUEUE, 11, true, 100_000)
        .unwrap();
    manager.send(Some(&txn), QUEUE, 12).unwrap();
    let [_, vote] = codes(&mut manager, X, [END, Verb::Prepare]);
    assert!((100..=107).contains(&vote), "{vote}");
    bench.kill();
    bench.nothing_in_doubt();
    assert_eq!(bench.counts(), [0; 4]);
}

/// Fault scenario FS-36.
#[test]
fn failed_work_cannot_be_prepared() {
    let (_dir, mut bench) = bench(&[]);
    let (mut manager, txn) = working(&bench, X);
    fill(&mut manager, 0..1);
    let link = manager.receiver(QUEUE, 1).unwrap();
    let got = manager.receive(link, 1).unwrap();
    manager.accept(Some(&txn), &got[0]).unwrap();
    assert_eq!(
        codes(&mut manager, X, [FAIL, Verb::Prepare, COMMIT]),
        [0, 100, -4]
    );
    bench.kill();
    assert_eq!(bench.manager().browse(QUEUE).unwrap(), [0]);
}

/// Fault scenario FS-39.
#[test]
fn each_verb_in_each_state_has_its_code() {
    let join = Verb::Start {
        flags: flags::JOIN,
        timeout_ms: 0,
    };
    let one_phase = Verb::Commit { one_phase: true };
    let verbs = [
        START,
        join,
        RESUME,
        END,
        SUSPEND,
        FAIL,
        Verb::Prepare,
        COMMIT,
        one_phase,
        Verb::Rollback,
        Verb::Forget,
    ];

    // Each row has the verbs sent after the work, the operator's actions, and the expected code for each of `verbs`.
    // Prepared branches are queried after a restart.
    let states: [(&[Verb], &[&str], [i32; 11]); 9] = [
        (&[], &[], [-8, 0, -6, -6, -6, -6, -6, -6, -6, -6, -6]),
        (&[SUSPEND], &[], [-8, -6, 0, 0, -6, 0, -6, -6, -6, -6, -6]),
        (&[END], &[], [-8, 0, -6, -6, -6, -6, 0, -6, 0, 0, -6]),
        (
            &[FAIL],
            &[],
            [-8, 100, 100, 100, 100, 100, 100, -6, 100, 0, -6],
        ),
        (
            &[END, Verb::Prepare],
            &[],
            [-8, -6, -6, -6, -6, -6, 0, 0, -6, 0, -6],
        ),
        (
            &[END, Verb::Prepare, COMMIT],
            &[],
            [0, -4, -4, -4, -4, -4, -4, 0, 0, -4, -4],
        ),
        (
            &[END, Verb::Prepare],
            &["commit"],
            [-8, -6, -6, -6, -6, -6, -6, 7, -6, 7, 0],
        ),
        (
            &[END, Verb::Prepare],
            &["rollback"],
            [-8, -6, -6, -6, -6, -6, -6, 6, -6, 6, 0],
        ),
        (
            &[END, Verb::Prepare],
            &["commit", "forget"],
            [0, -4, -4, -4, -4, -4, -4, -4, -4, -4, -4],
        ),
    ];

    let (_dir, mut bench) = bench(&[]);
    let check = |bench: &Bench, (branch, verb, expected): (String, Verb, i32)| {
        assert_eq!(
            codes(&mut bench.client("stranger"), &branch, [verb]),
            [expected],
            "cell {branch}"
        );
    };

    let mut durable = Vec::new();
    for (row, (steps, acts, expected)) in states.into_iter().enumerate() {
        for (column, verb) in verbs.into_iter().enumerate() {
            let branch = format!("{row}-{column}");
            let (mut owner, _) = working(&bench, &branch);
            for step in steps.iter() {
                assert_eq!(codes(&mut owner, &branch, [*step]), [0]);
            }

            for act in acts {
                let path = format!("/api/v1/transactions/{}/{act}", xid_in_history(&branch));
                assert_eq!(
                    bench
                        .broker()
                        .request("POST", &path, r#"{"reason": "test"}"#)
                        .0,
                    200
                );
            }

            let cell = (branch, verb, expected[column]);
            if steps.len() > 1 {
                durable.push(cell)
            } else {
                check(&bench, cell)
            }
        }
    }

    bench.kill();
    for cell in durable {
        check(&bench, cell);
    }

    for (format_id, global_id, expected) in
        [(1, &b"4-0"[..], 0), (2, b"4-0", -4), (1, &[0; 65], -5)]
    {
        let prepare = Request::Prepare(XaPrepare {
            format_id,
            global_id,
            branch_qualifier: b"b",
        });
        assert_eq!(code(&mut bench.client("stranger"), &prepare), expected);
    }
}

/// Fault scenario FS-40.
#[test]
fn a_suspended_branch_is_resumed_anywhere_or_ends_with_its_connection() {
    let (_dir, bench) = bench(&[]);
    let (mut first, _) = working(&bench, X);
    let mut second = bench.client("second");
    assert_eq!(
        codes(&mut first, X, [SUSPEND, RESUME, SUSPEND, Verb::Rollback]),
        [0, 0, 0, -6]
    );
    assert_eq!(codes(&mut second, X, [RESUME, END, Verb::Rollback]), [0; 3]);
    assert_eq!(codes(&mut working(&bench, "Y").0, "Y", [SUSPEND]), [0]);

    bench.broker().until("the xid is free", |_| {
        codes(&mut second, "Y", [START]) == [0]
    });
    assert_eq!(bench.counts(), [0; 4]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_scenarios_pass_on_postgres() {
    packhorse_crash::postgres::run_scenarios(&[
        acknowledging_what_another_branch_holds_poisons_the_branch,
        a_failed_send_rolls_back_the_whole_branch,
        failed_work_cannot_be_prepared,
        each_verb_in_each_state_has_its_code,
        a_suspended_branch_is_resumed_anywhere_or_ends_with_its_connection,
    ]);
}
