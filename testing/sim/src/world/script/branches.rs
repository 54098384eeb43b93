//! Transactions in scripts: coordinator links, the transaction managers' log, and operator decisions on branches.

use super::{Receiver, Script, Sender, Who};
use crate::books::{host_name, queue_name};
use crate::client::{Branch as Name, Desk, Order, Question, Queue, Role, Said, Scripted, Subject, Tx, Verb};
use crate::draw::Draw;
use crate::message::Shape;
use packhorse_broker::{By, Command, Input, Reply, TxAct};
use packhorse_client_core::transaction::{TxOutcome, flags};
use packhorse_client_core::{Commits, Verdict};
use packhorse_history::Event;
use packhorse_model::{ShardId, Xid};
use std::collections::BTreeMap;

/// Page size for `xa_recover`.
const PAGE: u32 = 2;

/// A client's link to the transaction coordinator. It corresponds to an XA thread of control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Control {
    who: Who,
    at: usize,
}

/// An XA branch, identified by its XID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch(Subject);

/// What a transaction manager knows about a branch from the replies that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Prepare was requested, with no reply yet.
    Asked,
    /// Prepare was answered with `XA_OK`.
    Prepared,
    /// A commit (true) or rollback was requested, with no reply yet.
    Deciding(bool),
    /// The commit (true) or rollback succeeded.
    Decided(bool),
    /// An operator has decided the branch, and it has not been forgotten.
    Heuristic,
    /// Forget was requested, with no reply yet.
    Forgetting,
    /// The broker no longer has the branch.
    Gone,
}

/// The transaction managers' log. It is built only from requests and replies, never from the broker's own lists.
#[derive(Debug, Default)]
pub(super) struct Log(BTreeMap<Name, Heard>);

impl Log {
    fn record_request(&mut self, name: &Name, verb: Verb) {
        let heard = match verb {
            Verb::Prepare if self.0.get(name).is_none_or(|heard| *heard == Heard::Gone) => Heard::Asked,
            Verb::Commit { one_phase: false } | Verb::Rollback
                if matches!(self.0.get(name), Some(Heard::Asked | Heard::Prepared | Heard::Deciding(_))) =>
            {
                Heard::Deciding(verb != Verb::Rollback)
            }
            Verb::Forget if self.0.get(name) == Some(&Heard::Heuristic) => Heard::Forgetting,
            _ => return,
        };
        self.0.insert(name.clone(), heard);
    }

    fn record_reply(&mut self, name: &Name, verb: Verb, code: i32) {
        let known = self.0.get(name).copied();
        let heard = match (verb, code, known) {
            (Verb::Prepare, 0, Some(Heard::Asked)) => Heard::Prepared,
            (Verb::Prepare, 3 | -4 | 100..=107, Some(Heard::Asked)) => Heard::Gone,
            (Verb::Commit { .. } | Verb::Rollback, 0, Some(Heard::Deciding(commit))) => Heard::Decided(commit),
            (Verb::Commit { .. } | Verb::Rollback, -4 | 100..=107, Some(Heard::Deciding(_))) => Heard::Gone,
            (Verb::Commit { .. } | Verb::Rollback, 5..=8, Some(_)) => Heard::Heuristic,
            // The decision failed, so the branch is still prepared.
            (Verb::Commit { .. } | Verb::Rollback, _, Some(Heard::Deciding(_))) => Heard::Prepared,
            (Verb::Forget, 0 | -4, Some(_)) => Heard::Gone,
            _ => return,
        };
        self.0.insert(name.clone(), heard);
    }

    /// Compares the log with the branches that a broker lists, and returns one line per difference.
    fn judge(&self, listed: &[Name]) -> Vec<String> {
        let must_be_listed = |heard: &Heard| matches!(heard, Heard::Prepared | Heard::Heuristic);
        let missing = self.0.iter().filter(|(name, heard)| must_be_listed(heard) && !listed.contains(name));
        let mut wrong: Vec<String> =
            missing.map(|(name, heard)| format!("{} is {heard:?}, and is not listed", name.name())).collect();
        for name in listed {
            match self.0.get(name) {
                Some(Heard::Decided(_) | Heard::Gone) | None => {
                    wrong.push(format!("{} is listed, and is {:?}", name.name(), self.0.get(name)));
                }
                Some(_) => {}
            }
        }
        wrong
    }
}

impl Script {
    // ---- branch ids ----

    /// Returns a new branch id, and records it in the history. The branch is not started yet.
    pub fn branch(&mut self) -> Branch {
        let tx = self.world.books.tx();
        let name = Name::new(tx, self.host);
        let (xid, broker) = (name.name(), host_name(self.host));
        let book = self.world.book;
        self.world.books.put(book, &Event::TxBegin { tx, xid: Some(&xid), broker: Some(&broker) });
        Branch(Subject { name, tx: Some(tx) })
    }

    /// Returns a branch id that is not recorded in the history. It must never be prepared.
    pub fn unrecorded(&self, format: i32, global: &[u8], qualifier: &[u8]) -> Branch {
        let name = Name { format, global: global.to_vec(), qualifier: qualifier.to_vec() };
        Branch(Subject { name, tx: None })
    }

    /// Returns the same XID for a further use that is not recorded in the history.
    pub fn again(&self, branch: &Branch) -> Branch {
        Branch(Subject { tx: None, ..branch.0.clone() })
    }

    // ---- clients ----

    /// Adds a client that numbers its commits within `session`, starting at `next`.
    pub fn client_of(&mut self, session: [u8; 16], next: u64) -> Who {
        let number = self.world.people.len();
        let random = Draw::new(self.world.seed, 1_000 + number as u64);
        let role = Role::Script(Scripted::new(random, Some(Commits { session, next })));
        let at = self.world.now_us + 1;
        self.world.join(self.host, role, at);
        Who(number)
    }

    /// Attaches a client's link to the coordinator.
    pub fn control(&mut self, who: Who) -> Control {
        let at = self.orders(who, |order| matches!(order, Order::Control)) + self.scripted(who).desks.len();
        self.order(who, Order::Control);
        Control { who, at }
    }

    /// Adds a client and attaches its link to the coordinator.
    pub fn manager(&mut self) -> Control {
        let who = self.client();
        self.control(who)
    }

    fn desk(&self, control: Control) -> Option<&Desk> {
        self.scripted(control.who).desks.get(control.at)
    }

    /// Returns the client that owns a coordinator link.
    pub fn client_of_control(&self, control: Control) -> Who {
        control.who
    }

    /// Sends a request and waits for the reply. Returns `None` if the connection ends first.
    fn request(&mut self, control: Control, question: Question) -> Option<Said> {
        let before = self.answers(control);
        self.order(control.who, Order::Ask { control: control.at, question });
        self.until("a coordinator answers", |script| script.answers(control) > before || !script.is_there(control.who));
        self.desk(control).and_then(|desk| desk.answers.get(before)).cloned()
    }

    fn answers(&self, control: Control) -> usize {
        self.desk(control).map_or(0, |desk| desk.answers.len())
    }

    fn verb(&mut self, control: Control, branch: &Branch, verb: Verb) -> Option<i32> {
        let before = self.answers(control);
        self.post(control, branch, verb);
        self.until("a coordinator answers", |script| script.answers(control) > before || !script.is_there(control.who));
        let said = self.desk(control).and_then(|desk| desk.answers.get(before)).cloned()?;
        let code = match said {
            Said::Declared(_) => 0,
            Said::Code(code, ..) => code,
            other => self.fail(&format!("a coordinator says {other:?} to {verb:?}")),
        };
        self.log.record_reply(&branch.0.name, verb, code);
        Some(code)
    }

    /// Sends an XA request without waiting for the reply.
    fn post(&mut self, control: Control, branch: &Branch, verb: Verb) {
        self.log.record_request(&branch.0.name, verb);
        let question = Question::Branch(branch.0.clone(), verb);
        self.order(control.who, Order::Ask { control: control.at, question });
    }

    /// Calls `xa_start` with these flags. On success, [`Script::tx`] returns the transaction.
    pub fn start(&mut self, control: Control, branch: &Branch, flags: u32) -> Option<i32> {
        self.verb(control, branch, Verb::Start { flags, timeout_ms: 0 })
    }

    /// Calls `xa_start` with a timeout.
    pub fn start_for(&mut self, control: Control, branch: &Branch, timeout_ms: u64) -> Option<i32> {
        self.verb(control, branch, Verb::Start { flags: flags::NONE, timeout_ms })
    }

    /// Starts a new branch, which must succeed, and returns its transaction.
    pub fn begin(&mut self, control: Control, branch: &Branch) -> Tx {
        assert_eq!(self.start(control, branch, flags::NONE), Some(0), "a branch begins");
        self.tx(control)
    }

    /// Returns the transaction that was most recently started or declared on this link.
    pub fn tx(&self, control: Control) -> Tx {
        self.desk(control).and_then(|desk| desk.txs.last()).expect("something was started").clone()
    }

    /// Calls `xa_end` with these flags.
    pub fn end(&mut self, control: Control, branch: &Branch, flags: u32) -> Option<i32> {
        self.verb(control, branch, Verb::End(flags))
    }

    /// Calls `xa_prepare`.
    pub fn prepare(&mut self, control: Control, branch: &Branch) -> Option<i32> {
        self.verb(control, branch, Verb::Prepare)
    }

    /// Calls the two-phase `xa_commit` if `commit` is set, and `xa_rollback` otherwise.
    pub fn decide_branch(&mut self, control: Control, branch: &Branch, commit: bool) -> Option<i32> {
        if commit { self.commit(control, branch) } else { self.rollback(control, branch) }
    }

    /// Calls `xa_commit` as the second of two phases.
    pub fn commit(&mut self, control: Control, branch: &Branch) -> Option<i32> {
        self.verb(control, branch, Verb::Commit { one_phase: false })
    }

    /// Calls `xa_commit(TMONEPHASE)`.
    pub fn commit_one_phase(&mut self, control: Control, branch: &Branch) -> Option<i32> {
        self.verb(control, branch, Verb::Commit { one_phase: true })
    }

    /// Calls `xa_rollback`.
    pub fn rollback(&mut self, control: Control, branch: &Branch) -> Option<i32> {
        self.verb(control, branch, Verb::Rollback)
    }

    /// Calls `xa_forget`.
    pub fn forget(&mut self, control: Control, branch: &Branch) -> Option<i32> {
        self.verb(control, branch, Verb::Forget)
    }

    /// Calls `xa_recover` for all pages, and compares the result with the log of the script's transaction managers.
    ///
    /// # Panics
    /// If the broker's list contradicts the log.
    pub fn recover(&mut self, control: Control) -> Vec<Branch> {
        let said = self.request(control, Question::Recover { page: PAGE });
        let Some(Said::Code(0, listed, _)) = said else { self.fail(&format!("recover is answered with {said:?}")) };
        let wrong = self.log.judge(&listed);
        if !wrong.is_empty() {
            self.fail(&format!("recover: {wrong:#?}"));
        }
        let tx = |name: &Name| <[u8; 8]>::try_from(name.global.as_slice()).ok().map(u64::from_be_bytes);
        listed.into_iter().map(|name| Branch(Subject { tx: tx(&name), name })).collect()
    }

    /// Returns what the script's transaction managers know about a branch that they asked to prepare.
    pub fn heard(&self, branch: &Branch) -> Option<Heard> {
        self.log.0.get(&branch.0.name).copied()
    }

    // ---- requests that do not wait for the reply ----

    /// Sends `xa_start` without waiting.
    pub fn post_start(&mut self, control: Control, branch: &Branch) {
        self.post(control, branch, Verb::Start { flags: flags::NONE, timeout_ms: 0 });
    }

    /// Sends `xa_end(TMSUCCESS)` without waiting.
    pub fn post_end(&mut self, control: Control, branch: &Branch) {
        self.post(control, branch, Verb::End(flags::SUCCESS));
    }

    /// Sends `xa_prepare` without waiting.
    pub fn post_prepare(&mut self, control: Control, branch: &Branch) {
        self.post(control, branch, Verb::Prepare);
    }

    /// Sends the two-phase `xa_commit`, or `xa_rollback`, without waiting.
    pub fn post_decision(&mut self, control: Control, branch: &Branch, commit: bool) {
        self.post(control, branch, if commit { Verb::Commit { one_phase: false } } else { Verb::Rollback });
    }

    /// Sends `xa_forget` without waiting.
    pub fn post_forget(&mut self, control: Control, branch: &Branch) {
        self.post(control, branch, Verb::Forget);
    }

    // ---- local transactions ----

    /// Begins a local transaction.
    pub fn declare(&mut self, control: Control) -> Tx {
        let tx = self.world.books.tx();
        let said = self.request(control, Question::Declare(tx));
        assert!(matches!(said, Some(Said::Declared(_))), "{said:?}");
        self.tx(control)
    }

    /// Commits `tx` under the number `counter` of the client's session. Returns whether the commit succeeded, or `None`
    /// if the connection ended before the reply.
    pub fn commit_as(&mut self, control: Control, tx: &Tx, counter: u64) -> Option<bool> {
        let said = self.request(control, Question::CommitAs(tx.clone(), counter))?;
        Some(said == Said::Done)
    }

    /// Asks for the outcome of the commit of `tx` that was numbered `counter`.
    pub fn status(&mut self, control: Control, tx: &Tx, counter: u64) -> TxOutcome {
        match self.request(control, Question::Status { tx: tx.number, counter }) {
            Some(Said::Became(outcome)) => outcome,
            other => self.fail(&format!("the status of a commit is {other:?}")),
        }
    }

    // ---- work ----

    /// Sends `count` messages of the default shape in a transaction.
    pub fn send_in(&mut self, tx: &Tx, sender: Sender, count: u64) {
        for _ in 0..count {
            self.send_shaped_in(tx, sender, Shape::default());
        }
    }

    /// Sends a message of this shape in a transaction.
    pub fn send_shaped_in(&mut self, tx: &Tx, sender: Sender, shape: Shape) {
        self.order(sender.who, Order::Send { out: sender.out, shape, tx: Some(tx.clone()) });
    }

    /// Sends a malformed message in a transaction.
    pub fn spoil(&mut self, tx: &Tx, sender: Sender) {
        self.order(sender.who, Order::Spoil { out: sender.out, tx: tx.clone() });
    }

    /// Acknowledges a delivery in a transaction.
    pub fn accept_in(&mut self, tx: &Tx, receiver: Receiver, delivery: u32) {
        let (tx, verdict) = (Some(tx.clone()), Verdict::Accept);
        self.order(receiver.who, Order::Decide { input: receiver.input, delivery, verdict, tx });
    }

    /// Accepts a delivery id in a transaction, even one that the client does not hold.
    pub fn claim_in(&mut self, tx: &Tx, who: Who, delivery: u32) {
        self.order(who, Order::Claim { delivery, accept: true, tx: Some(tx.clone()) });
    }

    // ---- queue contents ----

    /// Browses a queue with a new client. Returns the producer and sequence number of each message.
    pub fn browse(&mut self, queue: &str) -> Vec<(u32, u64)> {
        let who = self.client();
        self.order(who, Order::Browse(Queue::new(self.host, queue)));
        self.rest();
        let seen = self.scripted(who).shown[0].seen.clone();
        self.close(who);
        self.until("a browser leaves", |script| !script.is_there(who));
        seen
    }

    /// Returns the producer number of a link, as used in the history and in [`crate::Got`]. The link must be attached.
    pub fn number_of(&self, sender: Sender) -> u32 {
        self.scripted(sender.who).producer(sender.out).expect("the link stands")
    }

    /// Returns a queue's `ready`, `prepared_in`, `prepared_out` and `depth` counters, or zeros if it does not exist.
    pub fn counts(&mut self, queue: &str) -> [u64; 4] {
        self.queue(queue).map_or([0; 4], |queue| {
            let counters = queue.counters;
            [counters.ready, counters.prepared_in, counters.prepared_out, counters.depth]
        })
    }

    // ---- operators ----

    /// Runs an admin command and waits for the reply. Returns `None` if the process ends first.
    pub fn operate(&mut self, command: Command) -> Option<Reply> {
        // The reply arrives only once the command is durable.
        self.world.asked += 1;
        let (id, now) = (self.world.asked, self.world.hosts[self.host].now(self.world.now_us));
        let (mut effects, starts) = (Vec::new(), self.starts());
        let Some(process) = &mut self.world.hosts[self.host].process else { self.fail("the broker does not run") };
        process.node.turn([(ShardId(0), Input::Admin { id, command })], now, &mut effects);
        self.world.apply_effects(self.host, &mut effects);
        self.world.advance(self.host);
        let answer = |script: &Script| script.world.replies.iter().position(|(of, _)| *of == id);
        self.until("an operator is answered", |script| {
            answer(script).is_some() || script.starts() > starts || !script.is_running()
        });
        answer(self).map(|at| self.world.replies.swap_remove(at).1)
    }

    /// Decides a branch heuristically, as an operator. Returns whether that succeeded, or `None` if the process ended
    /// before the reply.
    pub fn decide_by_operator(&mut self, branch: &Branch, commit: bool) -> Option<bool> {
        let (xid, book) = (branch.0.name.name(), self.world.book);
        self.world.books.put(book, &Event::Decide { xid: &xid, commit, code: None });
        let act = if commit { TxAct::Commit } else { TxAct::Rollback };
        let name = Xid::parse(&xid).expect("it is one");
        let reply = self.operate(Command::TxDecide { xid: name, act, by: by_operator() })?;
        let done = matches!(reply, Reply::Decided { .. });
        let code = Some(if done { 0 } else { -6 });
        self.world.books.put(book, &Event::Decide { xid: &xid, commit, code });
        if done {
            self.log.0.insert(branch.0.name.clone(), Heard::Heuristic);
        }
        Some(done)
    }

    /// Deletes a queue and its messages, as an operator. With `by_force`, it does so even if in-doubt branches have
    /// work in the queue. Returns the number of deleted messages, or the code of the refusal.
    pub fn delete(&mut self, queue: &str, by_force: bool) -> Result<u64, &'static str> {
        self.operations += 1;
        let (operation, full, book) = (self.operations, queue_name(self.host, queue), self.world.book);
        let event = |messages| Event::Purge { operation, queue: &full, deletes: true, messages };
        self.world.books.put(book, &event(None));
        let by = by_force.then(by_operator);
        let reply = self.operate(Command::QueueDelete { name: queue.to_owned(), force: by_force, by });
        let answer = match reply {
            Some(Reply::Deleted { messages }) => Ok(messages),
            Some(Reply::Refused(refusal)) => Err(refusal.code),
            other => self.fail(&format!("a deletion is answered with {other:?}")),
        };
        self.world.books.put(book, &event(Some(answer.unwrap_or(0))));
        answer
    }
}

fn by_operator() -> By {
    By { who: "operator".into(), reason: "as the script says".into() }
}
