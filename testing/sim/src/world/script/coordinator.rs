//! A script's requests to the transaction coordinator, and the log of their replies.

use super::{Branch, Control, Script};
use crate::client::{Branch as Name, Desk, Order, Question, Said, Subject, Tx, Verb};
use packhorse_client_core::transaction::{TxOutcome, flags};
use std::collections::BTreeMap;

/// Page size for `xa_recover`.
const PAGE: u32 = 2;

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
    pub(super) fn get(&self, name: &Name) -> Option<Heard> {
        self.0.get(name).copied()
    }

    pub(super) fn record_heuristic(&mut self, name: &Name) {
        self.0.insert(name.clone(), Heard::Heuristic);
    }

    fn record_request(&mut self, name: &Name, verb: Verb) {
        let known = self.0.get(name);
        let is_undecided = matches!(
            known,
            Some(Heard::Asked | Heard::Prepared | Heard::Deciding(_))
        );

        let heard = match verb {
            Verb::Prepare if matches!(known, None | Some(Heard::Gone)) => Heard::Asked,
            Verb::Commit { one_phase: false } if is_undecided => Heard::Deciding(true),
            Verb::Rollback if is_undecided => Heard::Deciding(false),
            Verb::Forget if known == Some(&Heard::Heuristic) => Heard::Forgetting,
            _ => return,
        };
        self.0.insert(name.clone(), heard);
    }

    fn record_reply(&mut self, name: &Name, verb: Verb, code: i32) {
        let known = self.0.get(name).copied();
        let heard = match (verb, code, known) {
            (Verb::Prepare, 0, Some(Heard::Asked)) => Heard::Prepared,
            (Verb::Prepare, 3 | -4 | 100..=107, Some(Heard::Asked)) => Heard::Gone,
            (Verb::Commit { .. } | Verb::Rollback, 0, Some(Heard::Deciding(commit))) => {
                Heard::Decided(commit)
            }
            (Verb::Commit { .. } | Verb::Rollback, -4 | 100..=107, Some(Heard::Deciding(_))) => {
                Heard::Gone
            }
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
        let mut differences = Vec::new();

        for (name, heard) in &self.0 {
            let must_be_listed = matches!(heard, Heard::Prepared | Heard::Heuristic);
            if must_be_listed && !listed.contains(name) {
                differences.push(format!("{} is {heard:?}, and is not listed", name.name()));
            }
        }

        for name in listed {
            let heard = self.0.get(name);
            if matches!(heard, Some(Heard::Decided(_) | Heard::Gone) | None) {
                differences.push(format!("{} is listed, and is {heard:?}", name.name()));
            }
        }
        differences
    }
}

/// The coordinator as seen through one link, returned by [`Script::coordinator`].
///
/// The XA calls run the world until the reply arrives, and return its XA code, or `None` if the connection ends first.
/// The `post_` methods only send the request.
pub struct Coordinator<'a> {
    script: &'a mut Script,
    control: Control,
}

impl Script {
    /// Returns the coordinator behind a link.
    pub fn coordinator(&mut self, control: Control) -> Coordinator<'_> {
        Coordinator {
            script: self,
            control,
        }
    }
}

/// Returns the client's state of a coordinator link, or `None` before the client has attached it.
fn desk(script: &Script, control: Control) -> Option<&Desk> {
    script.scripted(control.client()).desks.get(control.at)
}

fn replies(script: &Script, control: Control) -> &[Said] {
    desk(script, control).map_or(&[], |desk| &desk.answers)
}

impl Coordinator<'_> {
    fn send(&mut self, question: Question) {
        self.script.order(
            self.control.client(),
            Order::Ask {
                control: self.control.at,
                question,
            },
        );
    }

    /// Waits for the link's reply with this index. Returns `None` if the connection ends first.
    fn await_reply(&mut self, index: usize) -> Option<Said> {
        let control = self.control;
        self.script.until("a coordinator answers", |script| {
            replies(script, control).len() > index || !script.is_there(control.client())
        });
        replies(self.script, control).get(index).cloned()
    }

    fn request(&mut self, question: Question) -> Option<Said> {
        let before = replies(self.script, self.control).len();
        self.send(question);
        self.await_reply(before)
    }

    fn verb(&mut self, branch: &Branch, verb: Verb) -> Option<i32> {
        let before = replies(self.script, self.control).len();
        self.post(branch, verb);
        let code = match self.await_reply(before)? {
            Said::Declared(_) => 0,
            Said::Code(code, ..) => code,
            other => self
                .script
                .fail(&format!("a coordinator says {other:?} to {verb:?}")),
        };
        self.script.log.record_reply(&branch.0.name, verb, code);
        Some(code)
    }

    /// Sends an XA request without waiting for the reply.
    fn post(&mut self, branch: &Branch, verb: Verb) {
        self.script.log.record_request(&branch.0.name, verb);
        self.send(Question::Branch(branch.0.clone(), verb));
    }

    /// Calls `xa_start` with these flags. On success, [`Coordinator::tx`] returns the transaction.
    pub fn start(&mut self, branch: &Branch, flags: u32) -> Option<i32> {
        self.verb(
            branch,
            Verb::Start {
                flags,
                timeout_ms: 0,
            },
        )
    }

    /// Calls `xa_start` with a timeout.
    pub fn start_for(&mut self, branch: &Branch, timeout_ms: u64) -> Option<i32> {
        self.verb(
            branch,
            Verb::Start {
                flags: flags::NONE,
                timeout_ms,
            },
        )
    }

    /// Starts a new branch, which must succeed, and returns its transaction.
    pub fn begin(&mut self, branch: &Branch) -> Tx {
        assert_eq!(self.start(branch, flags::NONE), Some(0), "a branch begins");
        self.tx()
    }

    /// Returns the transaction that was most recently started or declared on this link.
    pub fn tx(&self) -> Tx {
        desk(self.script, self.control)
            .and_then(|desk| desk.txs.last())
            .expect("something was started")
            .clone()
    }

    /// Calls `xa_end` with these flags.
    pub fn end(&mut self, branch: &Branch, flags: u32) -> Option<i32> {
        self.verb(branch, Verb::End(flags))
    }

    /// Calls `xa_prepare`.
    pub fn prepare(&mut self, branch: &Branch) -> Option<i32> {
        self.verb(branch, Verb::Prepare)
    }

    /// Calls the two-phase `xa_commit` if `commit` is set, and `xa_rollback` otherwise.
    pub fn decide(&mut self, branch: &Branch, commit: bool) -> Option<i32> {
        if commit {
            self.commit(branch)
        } else {
            self.rollback(branch)
        }
    }

    /// Calls `xa_commit` as the second of two phases.
    pub fn commit(&mut self, branch: &Branch) -> Option<i32> {
        self.verb(branch, Verb::Commit { one_phase: false })
    }

    /// Calls `xa_commit(TMONEPHASE)`.
    pub fn commit_one_phase(&mut self, branch: &Branch) -> Option<i32> {
        self.verb(branch, Verb::Commit { one_phase: true })
    }

    /// Calls `xa_rollback`.
    pub fn rollback(&mut self, branch: &Branch) -> Option<i32> {
        self.verb(branch, Verb::Rollback)
    }

    /// Calls `xa_forget`.
    pub fn forget(&mut self, branch: &Branch) -> Option<i32> {
        self.verb(branch, Verb::Forget)
    }

    /// Calls `xa_recover` for all pages, and compares the result with the log of the script's transaction managers.
    ///
    /// # Panics
    /// If the broker's list contradicts the log.
    pub fn recover(&mut self) -> Vec<Branch> {
        let said = self.request(Question::Recover { page: PAGE });
        let Some(Said::Code(0, listed, _)) = said else {
            self.script
                .fail(&format!("recover is answered with {said:?}"))
        };

        let wrong = self.script.log.judge(&listed);
        if !wrong.is_empty() {
            self.script.fail(&format!("recover: {wrong:#?}"));
        }

        let tx = |name: &Name| {
            <[u8; 8]>::try_from(name.global.as_slice())
                .ok()
                .map(u64::from_be_bytes)
        };
        listed
            .into_iter()
            .map(|name| {
                Branch(Subject {
                    tx: tx(&name),
                    name,
                })
            })
            .collect()
    }

    /// Sends `xa_start` without waiting.
    pub fn post_start(&mut self, branch: &Branch) {
        let verb = Verb::Start {
            flags: flags::NONE,
            timeout_ms: 0,
        };
        self.post(branch, verb);
    }

    /// Sends `xa_end(TMSUCCESS)` without waiting.
    pub fn post_end(&mut self, branch: &Branch) {
        self.post(branch, Verb::End(flags::SUCCESS));
    }

    /// Sends `xa_prepare` without waiting.
    pub fn post_prepare(&mut self, branch: &Branch) {
        self.post(branch, Verb::Prepare);
    }

    /// Sends the two-phase `xa_commit`, or `xa_rollback`, without waiting.
    pub fn post_decision(&mut self, branch: &Branch, commit: bool) {
        self.post(
            branch,
            if commit {
                Verb::Commit { one_phase: false }
            } else {
                Verb::Rollback
            },
        );
    }

    /// Sends `xa_forget` without waiting.
    pub fn post_forget(&mut self, branch: &Branch) {
        self.post(branch, Verb::Forget);
    }

    /// Begins a local transaction.
    pub fn declare(&mut self) -> Tx {
        let tx = self.script.world.books.tx();
        let said = self.request(Question::Declare(tx));
        assert!(matches!(said, Some(Said::Declared(_))), "{said:?}");
        self.tx()
    }

    /// Commits `tx` under the number `counter` of the client's session. Returns whether the commit succeeded, or `None`
    /// if the connection ended before the reply.
    pub fn commit_as(&mut self, tx: &Tx, counter: u64) -> Option<bool> {
        let said = self.request(Question::CommitAs(tx.clone(), counter))?;
        Some(said == Said::Done)
    }

    /// Asks for the outcome of the commit of `tx` that was numbered `counter`.
    pub fn status(&mut self, tx: &Tx, counter: u64) -> TxOutcome {
        match self.request(Question::Status {
            tx: tx.number,
            counter,
        }) {
            Some(Said::Became(outcome)) => outcome,
            other => self
                .script
                .fail(&format!("the status of a commit is {other:?}")),
        }
    }
}
