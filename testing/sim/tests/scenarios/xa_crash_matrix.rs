//! The XA crash matrix. A branch is started, used, ended, prepared and decided. At each step the transaction
//! manager dies, or the broker, or both, or their connection. A new connection then resolves the branch from the
//! manager's log, and the branch must have taken effect completely or not at all.

use crate::{Q, numbers, restarted};
use packhorse_client_core::transaction::flags;
use packhorse_sim::{Branch, Control, Death, Heard, Receiver, Script, Sender};

const OUT: &str = "other";

/// A step in the life of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Start,
    /// One message is consumed and another is sent.
    Work,
    End,
    Prepare,
    Commit,
    Rollback,
    /// An operator decided the branch first. The manager has received the heuristic outcome, and forgets the branch.
    Forget,
}

const STEPS: [Step; 7] = [
    Step::Start,
    Step::Work,
    Step::End,
    Step::Prepare,
    Step::Commit,
    Step::Rollback,
    Step::Forget,
];

/// The moment of the failure, relative to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    /// The request has not been sent.
    Before,
    /// The request has been sent, and its reply is not awaited.
    During,
    /// The reply has arrived.
    After,
}

/// The component that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    /// The transaction manager. Its log survives.
    Manager,
    /// The broker, by a random kind of kill or power loss.
    Broker,
    Both,
    /// The connection is cut, and the bytes in transit are lost.
    Link,
    /// The connection is lost without the broker being notified.
    Silently,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    step: Step,
    when: When,
    who: Who,
}

/// A branch, and the links of the client that works in it.
struct Work {
    x: Branch,
    control: Control,
    receiver: Receiver,
    sender: Sender,
    /// The decision in the manager's log (true for commit). With `None`, the branch must be rolled back.
    decision: Option<bool>,
    /// The operator's heuristic decision, if any.
    heuristic: Option<bool>,
}

/// Counts of the outcomes over all cells, to verify that the matrix exercises each of them.
#[derive(Debug, Default)]
struct Found {
    listed: u32,
    committed: u32,
    rolled_back: u32,
    unanswered: u32,
}

impl Work {
    fn new(script: &mut Script) -> Work {
        let writer = script.client();
        let sender = script.producer(writer, Q);
        script.send(sender, 1);
        script.rest();
        script.close(writer);

        let who = script.client();
        let control = script.control(who);
        let receiver = script.consumer(who, Q, 1);
        let sender = script.producer(who, OUT);
        script.receive(receiver, 0, 1);
        script.rest();
        Work {
            x: script.branch(),
            control,
            receiver,
            sender,
            decision: None,
            heuristic: None,
        }
    }

    /// Sends the request of a step without waiting for the reply.
    fn post(&self, script: &mut Script, step: Step) {
        let control = self.control;
        let x = &self.x;
        match step {
            Step::Start => script.coordinator(control).post_start(x),
            Step::Work => self.work(script),
            Step::End => script.coordinator(control).post_end(x),
            Step::Prepare => script.coordinator(control).post_prepare(x),
            Step::Commit => script.coordinator(control).post_decision(x, true),
            Step::Rollback => script.coordinator(control).post_decision(x, false),
            Step::Forget => script.coordinator(control).post_forget(x),
        }
    }

    fn work(&self, script: &mut Script) {
        let tx = script.coordinator(self.control).tx();
        let delivery = script.got(self.receiver)[0].delivery;
        script.accept_in(&tx, self.receiver, delivery);
        script.send_in(&tx, self.sender, 1);
    }

    fn carry_out(&self, script: &mut Script, step: Step) {
        let control = self.control;
        let x = &self.x;
        let code = match step {
            Step::Start => script.coordinator(control).start(x, flags::NONE),
            Step::Work => {
                self.work(script);
                script.rest();
                Some(0)
            }
            Step::End => script.coordinator(control).end(x, flags::SUCCESS),
            Step::Prepare => script.coordinator(control).prepare(x),
            Step::Commit => script.coordinator(control).commit(x),
            Step::Rollback => script.coordinator(control).rollback(x),
            Step::Forget => script.coordinator(control).forget(x),
        };
        assert_eq!(code, Some(0), "{step:?}");
    }

    /// Runs the branch up to the moment of the cell's failure.
    fn live(&mut self, script: &mut Script, cell: Cell) {
        for step in STEPS
            .into_iter()
            .take_while(|step| *step < Step::Commit && *step < cell.step)
        {
            self.carry_out(script, step);
        }

        if cell.step > Step::Prepare {
            self.decision = Some(match cell.step {
                Step::Commit => true,
                Step::Rollback => false,
                _ => script.draw(0, 1) == 0,
            });
        }

        if cell.step == Step::Forget {
            let commits = script.draw(0, 1) == 0;
            assert_eq!(script.decide_by_operator(&self.x, commits), Some(true));
            self.heuristic = Some(commits);
            let code = script
                .coordinator(self.control)
                .decide(&self.x, self.decision == Some(true));
            assert_eq!(code, Some(heuristic(commits)), "what the manager hears");
        }

        match cell.when {
            When::Before => {}
            When::During => {
                self.post(script, cell.step);
                let us = script.draw(
                    1,
                    [40, 400, 4_000][(cell.step as usize + cell.who as usize) % 3],
                );
                script.wait(us);
            }
            When::After => self.carry_out(script, cell.step),
        }

        if (cell.step, cell.when) == (Step::Prepare, When::After) {
            // The manager dies either before it decides, or after it has logged its decision.
            self.decision = [None, Some(true), Some(false)][script.draw(0, 2) as usize];
        }
    }

    fn die(&self, script: &mut Script, who: Who) {
        let client = self.control.client();
        let death = Death::ALL[script.draw(0, 4) as usize];
        match who {
            Who::Manager => script.kill_client(client),
            Who::Link => script.cut(client),
            Who::Silently => script.vanish(client),
            Who::Broker => {
                script.kill(death);
                restarted(script);
            }
            Who::Both => {
                if script.draw(0, 1) == 0 {
                    script.kill_client(client);
                    let us = script.draw(1, 300);
                    script.wait(us);
                    script.kill(death);
                } else {
                    script.kill(death);
                    script.kill_client(client);
                }
                restarted(script);
            }
        }
        script.until("the manager is gone", |script| !script.is_there(client));
    }

    /// Resolves the branch from the manager's log over a new connection. Returns whether the branch committed.
    fn recover(&self, script: &mut Script, cell: Cell, found: &mut Found) -> bool {
        let manager = script.manager();
        let x = &self.x;
        let listed = script.coordinator(manager).recover().contains(x);
        found.listed += u32::from(listed);
        found.unanswered += u32::from(matches!(
            script.heard(x),
            Some(Heard::Asked | Heard::Deciding(_))
        ));

        let decision = self.decision.unwrap_or(false);
        let happened = match (self.heuristic, script.heard(x)) {
            (Some(commits), _) => {
                // A heuristically completed branch is listed until it is forgotten.
                assert!(
                    listed || cell.when != When::Before,
                    "listed before the forget"
                );
                assert!(!listed || cell.when != When::After, "not listed after it");

                if listed {
                    let code = script.coordinator(manager).decide(x, decision);
                    // The forget that was sent before the failure may have arrived only now.
                    let late = cell.when == When::During && code == Some(-4);
                    assert!(late || code == Some(heuristic(commits)), "{code:?}");
                }

                let code = script.coordinator(manager).forget(x);
                assert!(
                    code == Some(0) || (code == Some(-4) && cell.when != When::Before),
                    "{code:?}"
                );
                commits
            }
            (None, Some(Heard::Decided(commits))) => {
                assert_eq!(
                    script.coordinator(manager).decide(x, commits),
                    Some(0),
                    "the same decision again"
                );
                commits
            }
            (None, _) => {
                // While the broker considers the old connection alive, no other connection can end its work.
                let code = loop {
                    match script.coordinator(manager).decide(x, decision) {
                        Some(-6) => script.wait(100_000),
                        code => break code.expect("the connection stands"),
                    }
                };
                assert!(
                    code == 0 || (!decision && matches!(code, -4 | 100..=107)),
                    "commit {decision}: {code}"
                );
                decision
            }
        };
        assert_eq!(script.coordinator(manager).recover(), []);

        script.close(manager.client());
        happened
    }
}

/// Returns the XA code that reports an operator's decision: `XA_HEURCOM` or `XA_HEURRB`.
fn heuristic(commits: bool) -> i32 {
    if commits { 7 } else { 6 }
}

#[test]
fn a_branch_is_atomic_under_any_failure_at_any_step() {
    const TIMES: u64 = 20;
    let mut cells = 0;
    let mut found = Found::default();
    for time in 0..TIMES {
        for step in STEPS {
            let seed = 12_000 + 10 * time + step as u64;
            let mut script = Script::new(seed, 1 + (time % 2) as u16, &[Q, OUT]);
            for when in [When::Before, When::During, When::After] {
                for who in [
                    Who::Manager,
                    Who::Broker,
                    Who::Both,
                    Who::Link,
                    Who::Silently,
                ] {
                    let cell = Cell { step, when, who };
                    println!("seed {seed}, {cell:?}");
                    let mut work = Work::new(&mut script);
                    work.live(&mut script, cell);
                    work.die(&mut script, who);

                    let happened = work.recover(&mut script, cell, &mut found);
                    *(if happened {
                        &mut found.committed
                    } else {
                        &mut found.rolled_back
                    }) += 1;

                    let there = script.drain(Q);
                    let sent = script.drain(OUT);
                    assert_eq!(there.len(), usize::from(!happened), "{cell:?}");
                    assert_eq!(sent.len(), usize::from(happened), "{cell:?}");
                    assert_eq!(numbers(&[there, sent].concat()), [0], "{cell:?}");
                    cells += 1;
                }
            }
            script.finish();
        }
    }

    assert_eq!(cells, 105 * TIMES);
    assert!(
        found.listed >= 200 && found.committed >= 200 && found.unanswered >= 50,
        "{found:?}"
    );
}
