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
    assert_eq!(bench.counts(), [2, 2, 2, 4]);
    assert_eq!(bench.manager().commit(X, false).unwrap(), 0);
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

/// The verbs that are sent to a branch in each state.
const VERBS: [Verb; 11] = [
    START,
    Verb::Start {
        flags: flags::JOIN,
        timeout_ms: 0,
    },
    RESUME,
    END,
    SUSPEND,
    FAIL,
    Verb::Prepare,
    COMMIT,
    Verb::Commit { one_phase: true },
    Verb::Rollback,
    Verb::Forget,
];

/// A state of a branch, and how the broker answers in it.
struct BranchState {
    /// The verbs that the owner sends after its work.
    steps: &'static [Verb],
    operator_actions: &'static [&'static str],
    /// The expected XA return code for each of `VERBS`.
    codes: [i32; 11],
}

const STATES: [BranchState; 9] = [
    BranchState {
        steps: &[],
        operator_actions: &[],
        codes: [-8, 0, -6, -6, -6, -6, -6, -6, -6, -6, -6],
    },
    BranchState {
        steps: &[SUSPEND],
        operator_actions: &[],
        codes: [-8, -6, 0, 0, -6, 0, -6, -6, -6, -6, -6],
    },
    BranchState {
        steps: &[END],
        operator_actions: &[],
        codes: [-8, 0, -6, -6, -6, -6, 0, -6, 0, 0, -6],
    },
    BranchState {
        steps: &[FAIL],
        operator_actions: &[],
        codes: [-8, 100, 100, 100, 100, 100, 100, -6, 100, 0, -6],
    },
    BranchState {
        steps: &[END, Verb::Prepare],
        operator_actions: &[],
        codes: [-8, -6, -6, -6, -6, -6, 0, 0, -6, 0, -6],
    },
    BranchState {
        steps: &[END, Verb::Prepare, COMMIT],
        operator_actions: &[],
        codes: [0, -4, -4, -4, -4, -4, -4, 0, 0, -4, -4],
    },
    BranchState {
        steps: &[END, Verb::Prepare],
        operator_actions: &["commit"],
        codes: [-8, -6, -6, -6, -6, -6, -6, 7, -6, 7, 0],
    },
    BranchState {
        steps: &[END, Verb::Prepare],
        operator_actions: &["rollback"],
        codes: [-8, -6, -6, -6, -6, -6, -6, 6, -6, 6, 0],
    },
    BranchState {
        steps: &[END, Verb::Prepare],
        operator_actions: &["commit", "forget"],
        codes: [0, -4, -4, -4, -4, -4, -4, -4, -4, -4, -4],
    },
];

/// Fault scenario FS-39.
#[test]
fn each_verb_in_each_state_has_its_code() {
    let (_dir, mut bench) = bench(&[]);
    let check = |bench: &Bench, branch: &str, verb: Verb, expected: i32| {
        let code = codes(&mut bench.client("stranger"), branch, [verb]);
        assert_eq!(code, [expected], "cell {branch}");
    };

    let mut after_restart = Vec::new();
    for (row, state) in STATES.iter().enumerate() {
        for (column, verb) in VERBS.into_iter().enumerate() {
            let branch = format!("{row}-{column}");
            let (mut owner, _) = working(&bench, &branch);
            for step in state.steps {
                assert_eq!(codes(&mut owner, &branch, [*step]), [0]);
            }

            for action in state.operator_actions {
                let path = format!("/api/v1/transactions/{}/{action}", xid_in_history(&branch));
                let (status, _) = bench
                    .broker()
                    .request("POST", &path, r#"{"reason": "test"}"#);
                assert_eq!(status, 200);
            }

            // A branch that was prepared must keep its state through a restart.
            if state.steps.len() > 1 {
                after_restart.push((branch, verb, state.codes[column]));
            } else {
                check(&bench, &branch, verb, state.codes[column]);
            }
        }
    }

    bench.kill();
    for (branch, verb, expected) in after_restart {
        check(&bench, &branch, verb, expected);
    }

    // The XID of a prepared branch, the same with another format, and one that is too long.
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
