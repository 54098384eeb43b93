//! The XA crash matrix (T12). A branch is started, used, ended, prepared and decided. At each step the transaction
//! manager dies, or the broker, or both, or their connection. A new connection then resolves the branch from the
//! manager's log, and the branch must have taken effect completely or not at all.

use super::bench::Bench;
use super::figures::Figures;
use super::ledger::Heard;
use super::manager::{Answer, Got, Manager, request};
use crate::Random;
use crate::wire::Broken;
use packhorse_client_core::transaction::flags;
use packhorse_test_support::pause;
use packhorse_workload::client::Verb;
use serde_json::json;
use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

const IN: &str = "t12-in";
const OUT: &str = "t12-out";
/// Uses small segments, because each start creates a new one.
const SETTINGS: [&str; 4] = [
    "--set",
    "data.segment_bytes=1048576",
    "--openwire",
    "127.0.0.1:0",
];
/// Timeout for a branch whose connection stays open but silent. No other connection can end the work in such a branch.
const TIMEOUT_MS: u64 = 1_500;
/// The XA return code for an unknown branch.
const XAER_NOTA: i32 = -4;
/// Maximum wait for such a branch to time out.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A step in the life of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The branch is started.
    Start,
    /// One message is consumed and another is sent.
    Work,
    /// The work in the branch is ended.
    End,
    /// The branch is prepared.
    Prepare,
    /// The manager commits the branch.
    Commit,
    /// The manager rolls the branch back.
    Rollback,
    /// An operator decided the branch first. The manager has received the heuristic outcome, and forgets the branch.
    Forget,
}

/// The moment of the failure, relative to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The request has not been sent.
    Before,
    /// The request has been sent, and its reply is not awaited.
    During,
    /// The reply has arrived.
    After,
}

/// The component that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The transaction manager. Its log survives.
    Manager,
    /// The broker, by `SIGKILL`.
    Broker,
    /// The manager and the broker, in quick succession.
    Both,
    /// The connection, which is either reset or left open but silent.
    Link,
}

/// One case of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// The step at which the failure occurs.
    pub step: Step,
    /// The moment within that step.
    pub when: When,
    /// The component that fails.
    pub who: Who,
}

impl Cell {
    /// Returns all cases.
    pub fn all() -> Vec<Cell> {
        use Step::{Commit, End, Forget, Prepare, Rollback, Start, Work};
        let mut all = Vec::new();
        for step in [Start, Work, End, Prepare, Commit, Rollback, Forget] {
            for when in [When::Before, When::During, When::After] {
                for who in [Who::Manager, Who::Broker, Who::Both, Who::Link] {
                    all.push(Cell { step, when, who });
                }
            }
        }
        all
    }

    /// Returns whether a connection may still be associated with the branch at the failure.
    fn is_open(self) -> bool {
        matches!(self.step, Step::Start | Step::Work | Step::End)
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}, {:?} dies", self.when, self.step, self.who)
    }
}

/// What is known about a branch at the failure: the manager's log, and any operator decision.
#[derive(Debug)]
struct Branch {
    name: String,
    number: u64,
    txn: Vec<u8>,
    /// The decision in the manager's log (true for commit).
    decision: Option<bool>,
    /// The operator's heuristic decision.
    heuristic: Option<bool>,
}

/// Runs each case `times` times, on one broker in `dir`.
pub fn run(dir: &Path, times: u64, seed: u64) -> Figures {
    run_planted(dir, times, seed, None)
}

/// Like [`run`], with a planted fault. The broker must be built with the feature `planted`.
pub fn run_planted(dir: &Path, times: u64, seed: u64, fault: Option<&str>) -> Figures {
    let bench = Bench::planted(dir, &SETTINGS, fault);
    let mut deaths = Deaths {
        bench,
        random: Random::new(seed),
        figures: Figures::new(seed),
        next: 0,
        uses_openwire: false,
    };

    for time in 0..times {
        for (index, cell) in Cell::all().into_iter().enumerate() {
            // Any two rounds in a row run each cell over both protocols.
            deaths.uses_openwire = Random::new(seed ^ index as u64).below(2) == (time % 2) as usize;
            if let Err(why) = deaths.cell(cell) {
                deaths.figures.found.push(format!(
                    "round {time}, {cell}, OpenWire {}: {why}",
                    deaths.uses_openwire
                ));
                return deaths.figures;
            }

            deaths.figures.count("cells", 1);
            deaths
                .figures
                .count("cells over OpenWire", deaths.uses_openwire.into());
        }
    }
    deaths.figures
}

struct Deaths {
    bench: Bench,
    random: Random,
    figures: Figures,
    next: u64,
    /// The current cell is managed over OpenWire instead of AMQP.
    uses_openwire: bool,
}

fn describe(broken: Broken) -> String {
    format!("{broken:?}")
}

fn expect(what: &str, is: impl fmt::Debug, fine: bool) -> Result<(), String> {
    if fine {
        Ok(())
    } else {
        Err(format!("{what}: {is:?}"))
    }
}

impl Deaths {
    fn cell(&mut self, cell: Cell) -> Result<(), String> {
        let number = self.next;
        self.next += 1;
        let name = format!("t12-{number}");
        let mut branch = Branch {
            name,
            number,
            txn: Vec::new(),
            decision: None,
            heuristic: None,
        };

        let answer = self
            .bench
            .client("feeder")
            .send(None, IN, number)
            .map_err(describe)?;
        expect("a message", &answer, answer == Answer::Accepted)?;

        let mut manager = self.connect("manager")?;
        self.live(&mut manager, &mut branch, cell)?;
        let silent = self.die(manager, cell.who);
        self.recover(&branch, cell, silent)
    }

    fn connect(&self, name: &str) -> Result<Manager, String> {
        if self.uses_openwire {
            Manager::open_openwire(self.bench.broker().openwire()).map_err(describe)
        } else {
            Ok(self.bench.client(name))
        }
    }

    fn live(
        &mut self,
        manager: &mut Manager,
        branch: &mut Branch,
        cell: Cell,
    ) -> Result<(), String> {
        for step in [Step::Start, Step::Work, Step::End, Step::Prepare] {
            if step == cell.step {
                return self.last(manager, branch, cell);
            }
            self.carry_out(step, manager, branch, cell)?;
        }

        branch.decision = Some(match cell.step {
            Step::Commit => true,
            Step::Rollback => false,
            _ => self.random.below(2) == 0,
        });
        if cell.step == Step::Forget {
            self.decide_as_operator(manager, branch)?;
        }
        self.last(manager, branch, cell)
    }

    /// Runs the cell's step up to the moment of the failure.
    fn last(
        &mut self,
        manager: &mut Manager,
        branch: &mut Branch,
        cell: Cell,
    ) -> Result<(), String> {
        match cell.when {
            When::Before => return Ok(()),
            When::During => {
                self.begin(cell.step, manager, branch, cell)
                    .map_err(describe)?;
                pause(Duration::from_micros(self.random.number() % 3_000));
                return Ok(());
            }
            When::After => self.carry_out(cell.step, manager, branch, cell)?,
        }

        if cell.step == Step::Prepare {
            // The manager dies either before it decides, or after it has logged its decision.
            branch.decision = *self.random.pick(&[None, Some(true), Some(false)]);
        }
        Ok(())
    }

    fn timeout(cell: Cell) -> u64 {
        if cell.who == Who::Link && cell.is_open() {
            TIMEOUT_MS
        } else {
            0
        }
    }

    fn carry_out(
        &mut self,
        step: Step,
        manager: &mut Manager,
        branch: &mut Branch,
        cell: Cell,
    ) -> Result<(), String> {
        let ledger = &mut self.bench.ledger;
        let code = match step {
            Step::Start => {
                let started = manager
                    .start(&branch.name, flags::NONE, Deaths::timeout(cell))
                    .map_err(describe)?;
                branch.txn = started.map_err(|code| format!("start: {code}"))?;
                Ok(0)
            }
            Step::Work => {
                let got = take_one(manager).map_err(describe)?;
                expect(
                    "the message that is there",
                    got.number,
                    got.number == branch.number,
                )?;
                manager.accept(Some(&branch.txn), &got).map_err(describe)?;
                let answer = manager
                    .send(Some(&branch.txn), OUT, branch.number)
                    .map_err(describe)?;
                expect("work", &answer, answer == Answer::Staged)?;
                Ok(0)
            }
            Step::End => manager.end(&branch.name, flags::SUCCESS),
            Step::Prepare => ledger.prepare(manager, &branch.name),
            Step::Commit => ledger.decide(manager, &branch.name, true),
            Step::Rollback => ledger.decide(manager, &branch.name, false),
            Step::Forget => manager.forget(&branch.name),
        };
        let code = code.map_err(describe)?;
        expect(&format!("{step:?}"), code, code == 0)
    }

    /// Sends the request of a step without waiting for the reply.
    fn begin(
        &mut self,
        step: Step,
        manager: &mut Manager,
        branch: &Branch,
        cell: Cell,
    ) -> Result<(), Broken> {
        let name = &branch.name;
        let verb = match step {
            Step::Start => Verb::Start {
                flags: flags::NONE,
                timeout_ms: Deaths::timeout(cell),
            },
            Step::Work => {
                let got = take_one(manager)?;
                manager.accept(Some(&branch.txn), &got)?;
                manager.send_on(Some(&branch.txn), OUT, branch.number, true, 100)?;
                return manager.write();
            }
            Step::End => Verb::End(flags::SUCCESS),
            Step::Prepare => {
                self.bench.ledger.asks_to_prepare(name);
                Verb::Prepare
            }
            Step::Commit => {
                self.bench.ledger.asks_to_decide(name, true);
                Verb::Commit { one_phase: false }
            }
            Step::Rollback => {
                self.bench.ledger.asks_to_decide(name, false);
                Verb::Rollback
            }
            Step::Forget => Verb::Forget,
        };
        manager.ask(&request(name, verb)).map(|_| ())
    }

    /// Decides the branch as an operator, and checks that the manager gets the heuristic outcome.
    fn decide_as_operator(
        &mut self,
        manager: &mut Manager,
        branch: &mut Branch,
    ) -> Result<(), String> {
        let commits = self.random.below(2) == 0;
        let hex: String = branch
            .name
            .bytes()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let act = if commits { "commit" } else { "rollback" };
        let body = json!({ "reason": "the manager is gone" }).to_string();
        let path = format!("/api/v1/transactions/1:{hex}:62/{act}");
        let (status, answer) = self.bench.broker().request("POST", &path, &body);
        expect("an operator's decision", answer, status == 200)?;
        branch.heuristic = Some(commits);
        if self.uses_openwire && !commits {
            // The broker closes the connection, whose client still holds copies of the returned messages.
            *manager = self.connect("manager")?;
        }

        let decision = branch.decision.unwrap_or(false);
        let code = self
            .bench
            .ledger
            .decide(manager, &branch.name, decision)
            .map_err(describe)?;
        expect("what the manager hears", code, code == heuristic(commits))
    }

    /// Causes the failure. Returns the connection if it is left open but silent.
    fn die(&mut self, manager: Manager, who: Who) -> Option<Manager> {
        self.figures.fault(&format!("{who:?} died").to_lowercase());
        match who {
            Who::Manager => {}
            Who::Broker => self.bench.kill(),
            Who::Both => {
                if self.random.below(2) == 0 {
                    drop(manager);
                    self.bench.kill();
                } else {
                    self.bench.stop();
                    drop(manager);
                    self.bench.start();
                }
            }
            // OpenWire cannot set the timeout that would end the work on a silent connection.
            Who::Link if self.uses_openwire || self.random.below(3) == 0 => manager.reset(),
            Who::Link => return Some(manager),
        }
        None
    }

    fn recover(
        &mut self,
        branch: &Branch,
        cell: Cell,
        silent: Option<Manager>,
    ) -> Result<(), String> {
        let mut manager = self.connect("recovery")?;
        let listed = manager.recover().map_err(describe)?;
        self.figures.count("found in doubt", listed.len() as u64);
        let wrong = self.bench.ledger.judge(&listed);
        expect("recover", &wrong, wrong.is_empty())?;

        let happened = match branch.heuristic {
            Some(commits) => {
                let is_listed = listed.contains(&branch.name);
                self.forget_heuristic(&mut manager, branch, cell, is_listed, commits)?;
                commits
            }
            None => self.complete(&mut manager, branch)?,
        };
        let outcome = if happened { "committed" } else { "rolled back" };
        self.figures.count(outcome, 1);

        drop(silent);
        drop(manager);
        self.await_idle_queues();
        self.bench.nothing_in_doubt();
        self.check_queues(branch, happened)
    }

    /// Checks that a heuristically completed branch is listed until it is forgotten, and forgets it.
    fn forget_heuristic(
        &mut self,
        manager: &mut Manager,
        branch: &Branch,
        cell: Cell,
        is_listed: bool,
        commits: bool,
    ) -> Result<(), String> {
        match cell.when {
            When::Before => expect("listed before the forget", is_listed, is_listed)?,
            When::After => expect("listed after it", is_listed, !is_listed)?,
            When::During => {}
        }

        if is_listed {
            let decision = branch.decision.unwrap_or(false);
            let code = self
                .bench
                .ledger
                .decide(manager, &branch.name, decision)
                .map_err(describe)?;
            // The forget that was sent before the failure may have arrived only now.
            let was_forgotten_late = cell.when == When::During && code == XAER_NOTA;
            let is_expected = was_forgotten_late || code == heuristic(commits);
            expect("what the manager hears again", code, is_expected)?;
        }

        let code = manager.forget(&branch.name).map_err(describe)?;
        let was_forgotten = code == XAER_NOTA && cell.when != When::Before;
        expect("forget", code, code == 0 || was_forgotten)
    }

    /// Sends the manager's decision, or repeats the one that was confirmed. Returns whether the branch has committed.
    fn complete(&mut self, manager: &mut Manager, branch: &Branch) -> Result<bool, String> {
        if let Some(Heard::Decided(commits)) = self.bench.ledger.heard(&branch.name) {
            let code = self
                .bench
                .ledger
                .decide(manager, &branch.name, commits)
                .map_err(describe)?;
            expect("the same decision again", code, code == 0)?;
            return Ok(commits);
        }

        let decision = branch.decision.unwrap_or(false);
        let code = self.decide(manager, branch, decision)?;
        // The codes from 100 to 107 say why the broker has rolled the branch back.
        let was_rolled_back = matches!(code, XAER_NOTA | 100..=107);
        let is_expected = code == 0 || (!decision && was_rolled_back);
        expect(
            &format!("the decision (commit: {decision})"),
            code,
            is_expected,
        )?;
        Ok(decision)
    }

    fn await_idle_queues(&mut self) {
        self.bench
            .broker()
            .until("the queues are at rest", |broker| {
                [IN, OUT].iter().all(|name| {
                    let queue = broker.queue(name);
                    let count = |what: &str| queue[what].as_u64().unwrap_or(0);
                    count("depth") == count("ready") && count("staged") == 0
                })
            });
    }

    /// Checks that the branch's message is in the output queue if the branch has committed, and else in the input queue.
    fn check_queues(&mut self, branch: &Branch, happened: bool) -> Result<(), String> {
        let mut taker = self.bench.client("taker");

        for (queue, has_message) in [(IN, !happened), (OUT, happened)] {
            let taken = taker.take(queue).map_err(describe)?;
            let numbers: Vec<u64> = taken.iter().map(|(number, _)| *number).collect();
            let expected = if has_message {
                vec![branch.number]
            } else {
                vec![]
            };
            let what = format!("{queue} (it happened: {happened})");
            expect(&what, &numbers, numbers == expected)?;
        }
        Ok(())
    }

    /// Retries the decision while the broker replies `XAER_PROTO`. A silent connection stays associated with the branch
    /// until the branch times out.
    fn decide(
        &mut self,
        manager: &mut Manager,
        branch: &Branch,
        commit: bool,
    ) -> Result<i32, String> {
        const PROTO: i32 = -6;
        let until = Instant::now() + TIMEOUT;
        loop {
            let code = self
                .bench
                .ledger
                .decide(manager, &branch.name, commit)
                .map_err(describe)?;
            if code != PROTO || Instant::now() > until {
                return Ok(code);
            }
            pause(Duration::from_millis(5));
        }
    }
}

fn take_one(manager: &mut Manager) -> Result<Got, Broken> {
    let link = manager.receiver(IN, 1)?;
    let got = manager.receive(link, 1)?;
    Ok(got[0])
}

/// Returns the XA code that reports an operator's decision: `XA_HEURCOM` or `XA_HEURRB`.
fn heuristic(commits: bool) -> i32 {
    if commits { 7 } else { 6 }
}
