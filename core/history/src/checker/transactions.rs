//! Tracks local transactions and XA branches: each request with its sender, time and reply. From
//! these it derives when a transaction can have committed, whether it did, and since when it is in
//! doubt.
//!
//! This module reports no violations. `atomic` checks a transaction's work, and `prepared` checks
//! `recover` and the XA replies.

use super::brokers::Brokers;
use super::messages::{Answer, End, Messages, NONE, Place};
use crate::event::XaVerb;
use crate::report::Totals;
use packhorse_model::Map;

/// The time and location of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) at: u64,
    pub(crate) place: Place,
}

impl Moment {
    pub(crate) fn new(at: u64, place: Place) -> Moment {
        Moment { at, place }
    }

    /// Returns whether this event certainly happened before `other`. Within one file, the order of
    /// the lines decides. Events of different files must be more than `slack` ns apart.
    pub(crate) fn certainly_precedes(self, other: Moment, slack: u64) -> bool {
        if self.place.file() == other.place.file() {
            self.place < other.place
        } else {
            self.at.saturating_add(slack) < other.at
        }
    }
}

/// The XA return codes that the checker distinguishes.
pub(crate) mod code {
    pub(crate) const OK: i32 = 0;
    pub(crate) const READ_ONLY: i32 = 3;
    pub(crate) const RETRY: i32 = 4;
    pub(crate) const MIXED: i32 = 5;
    pub(crate) const HEURISTIC_ROLLED_BACK: i32 = 6;
    pub(crate) const HEURISTIC_COMMITTED: i32 = 7;
    pub(crate) const HAZARD: i32 = 8;
    pub(crate) const NOT_THERE: i32 = -4;
    pub(crate) const INVALID: i32 = -5;
    pub(crate) const PROTOCOL: i32 = -6;

    /// Returns whether `code` is one of the `XA_RB*` rollback codes.
    pub(crate) fn rolled_back(code: i32) -> bool {
        (100..=107).contains(&code)
    }
}

/// The kind of a request for a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Prepare,
    Commit,
    Rollback,
    Forget,
    /// An operator's heuristic commit or rollback.
    Decide {
        commit: bool,
    },
    /// A start or end, which does not affect the outcome.
    Other(XaVerb),
}

impl From<XaVerb> for RequestKind {
    fn from(verb: XaVerb) -> RequestKind {
        match verb {
            XaVerb::Prepare => RequestKind::Prepare,
            XaVerb::Commit => RequestKind::Commit,
            XaVerb::Rollback => RequestKind::Rollback,
            XaVerb::Forget => RequestKind::Forget,
            XaVerb::Start | XaVerb::End => RequestKind::Other(verb),
        }
    }
}

/// A request for a branch, with its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) kind: RequestKind,
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) answer: Option<Reply>,
}

/// The broker's reply to an XA request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply {
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) code: i32,
}

/// What a client learned about the outcome of its local transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalReply {
    Committed,
    RolledBack,
    /// The commit was requested, but the client did not learn its outcome.
    Unknown,
}

impl Request {
    /// Returns the XA return code, or `None` if the request was never answered.
    fn reply_code(&self) -> Option<i32> {
        self.answer.map(|reply| reply.code)
    }

    /// Returns whether the reply says that the branch needs no further request.
    pub(crate) fn completes_branch(&self) -> bool {
        let Some(code) = self.reply_code() else {
            return false;
        };
        match self.kind {
            RequestKind::Commit | RequestKind::Rollback | RequestKind::Forget => code == code::OK,
            RequestKind::Prepare => code == code::READ_ONLY || code::rolled_back(code),
            RequestKind::Decide { .. } | RequestKind::Other(_) => false,
        }
    }

    /// Returns whether this request may have committed the branch.
    pub(crate) fn may_commit(&self) -> bool {
        match (self.kind, self.reply_code()) {
            (RequestKind::Commit | RequestKind::Decide { commit: true }, None) => true,
            (RequestKind::Prepare, Some(code)) => code == code::READ_ONLY,
            (RequestKind::Commit, Some(code)) => may_have_acted(code) && !code::rolled_back(code),
            (RequestKind::Decide { commit: true }, Some(code)) => code == code::OK,
            _ => false,
        }
    }

    /// Returns whether this request may have rolled back the prepared branch.
    pub(crate) fn may_roll_back(&self) -> bool {
        match (self.kind, self.reply_code()) {
            (RequestKind::Rollback | RequestKind::Decide { commit: false }, None) => true,
            (RequestKind::Rollback, Some(code)) => may_have_acted(code),
            (RequestKind::Decide { commit: false }, Some(code)) => code == code::OK,
            _ => false,
        }
    }

    /// Returns whether this request may be an operator's decision that took effect.
    pub(crate) fn may_be_heuristic_decision(&self) -> bool {
        matches!(self.kind, RequestKind::Decide { .. })
            && (self.may_commit() || self.may_roll_back())
    }

    /// Returns whether this request may have made the broker forget the branch.
    pub(crate) fn may_forget(&self) -> bool {
        self.kind == RequestKind::Forget && self.reply_code().is_none_or(|code| code == code::OK)
    }
}

/// Returns whether a commit or rollback with this reply may have taken effect. For a mixed outcome,
/// that refers to the remaining parts.
fn may_have_acted(code: i32) -> bool {
    let was_decided = matches!(
        code,
        code::HEURISTIC_ROLLED_BACK | code::HEURISTIC_COMMITTED
    );
    let was_refused = matches!(
        code,
        code::RETRY | code::NOT_THERE | code::INVALID | code::PROTOCOL
    );
    !was_decided && !was_refused
}

/// A transaction's outcome, as far as the clients know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A client was told that it committed.
    Committed,
    /// A client was told that it rolled back, or no commit was ever requested.
    NotCommitted,
    /// Either outcome is possible.
    Unknown,
    /// An operator caused a mixed outcome, or clients were told both outcomes. Nothing can be
    /// concluded from it.
    Mixed,
}

/// One transaction.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The transaction's number, or `None` if only its xid is known.
    pub(crate) id: Option<u64>,
    /// The xid, or `None` for a local transaction.
    pub(crate) xid: Option<Box<str>>,
    pub(crate) broker: u32,
    pub(crate) begun: Option<Moment>,
    pub(crate) requests: Vec<Request>,
    /// The first request that may have committed the transaction. It was not committed before that.
    pub(crate) commit_from: Option<Moment>,
    /// The time of the first request that may have rolled the branch back.
    pub(crate) rollback_from: Option<u64>,
    /// When a client first learned that the transaction committed.
    pub(crate) committed: Option<Moment>,
    /// When a client first learned that the transaction rolled back.
    pub(crate) rolled_back: Option<Moment>,
    /// When the transaction manager first learned that the branch was prepared.
    pub(crate) prepared: Option<Moment>,
    /// When an operator's decision was first confirmed.
    pub(crate) decided: Option<u64>,
    mixed: bool,
}

impl Transaction {
    fn new(id: Option<u64>, xid: Option<&str>) -> Transaction {
        Transaction {
            id,
            xid: xid.map(Into::into),
            broker: Brokers::ALL,
            ..Transaction::default()
        }
    }

    /// Returns the transaction's name for reports.
    pub(crate) fn name(&self) -> String {
        match (&self.xid, self.id) {
            (Some(xid), _) => format!("branch {xid}"),
            (None, Some(id)) => format!("transaction {id}"),
            (None, None) => "a transaction".to_owned(),
        }
    }

    /// Returns whether this is an XA branch rather than a local transaction.
    pub(crate) fn is_branch(&self) -> bool {
        self.xid.is_some()
    }

    pub(crate) fn has_conflicting_outcomes(&self) -> bool {
        self.committed.is_some() && self.rolled_back.is_some()
    }

    pub(crate) fn outcome(&self) -> Outcome {
        match (self.committed, self.rolled_back) {
            _ if self.mixed => Outcome::Mixed,
            (Some(_), Some(_)) => Outcome::Mixed,
            (Some(_), None) => Outcome::Committed,
            (None, Some(_)) => Outcome::NotCommitted,
            (None, None) if self.commit_from.is_none() => Outcome::NotCommitted,
            (None, None) => Outcome::Unknown,
        }
    }

    /// Returns the earliest time at which the prepared branch can have been decided.
    pub(crate) fn decided_from(&self) -> u64 {
        self.commit_from
            .map_or(u64::MAX, |commit| commit.at)
            .min(self.rollback_from.unwrap_or(u64::MAX))
    }

    /// Returns whether the branch was certainly prepared and undecided at `at`.
    pub(crate) fn in_doubt(&self, at: u64, slack: u64) -> bool {
        self.prepared
            .is_some_and(|prepared| prepared.at.saturating_add(slack) <= at)
            && self.undecided(at, slack)
    }

    /// Returns whether the branch was prepared at some time and was certainly not decided before
    /// `at`.
    pub(crate) fn undecided(&self, at: u64, slack: u64) -> bool {
        self.prepared.is_some() && at.saturating_add(slack) < self.decided_from()
    }

    /// Returns whether the transaction was known to be committed or rolled back at `at`.
    pub(crate) fn is_completed_at(&self, at: u64) -> bool {
        let known = |moment: Option<Moment>| moment.is_some_and(|known| known.at <= at);
        known(self.committed) || known(self.rolled_back)
    }

    /// Returns the time of the last request for the transaction.
    pub(crate) fn last_asked(&self) -> u64 {
        let last = self.requests.iter().map(|asked| asked.at).max();
        last.or(self.commit_from.map(|commit| commit.at))
            .unwrap_or(0)
    }

    /// Returns whether an event certainly happened after the commit was requested.
    fn is_after_commit(&self, at: u64, place: Place, slack: u64) -> bool {
        let Some(commit) = self.commit_from else {
            return false;
        };
        commit.certainly_precedes(Moment { at, place }, slack)
    }

    /// Derives a branch's state from its requests and replies. A local transaction's state is
    /// already set.
    fn conclude(&mut self) {
        for request in &self.requests {
            if request.may_commit() {
                keep_earliest(
                    &mut self.commit_from,
                    Moment::new(request.at, request.place),
                );
            }
            if request.may_roll_back() {
                self.rollback_from = Some(self.rollback_from.unwrap_or(u64::MAX).min(request.at));
            }

            let Some(Reply { at, place, code }) = request.answer else {
                continue;
            };

            let moment = Moment { at, place };
            match (request.kind, code) {
                (RequestKind::Prepare, code::OK) => keep_earliest(&mut self.prepared, moment),
                (RequestKind::Prepare, code::READ_ONLY)
                | (RequestKind::Commit, code::OK)
                | (RequestKind::Commit | RequestKind::Rollback, code::HEURISTIC_COMMITTED) => {
                    keep_earliest(&mut self.committed, moment)
                }
                (RequestKind::Rollback, code::OK)
                | (RequestKind::Commit | RequestKind::Rollback, code::HEURISTIC_ROLLED_BACK) => {
                    keep_earliest(&mut self.rolled_back, moment);
                }
                (RequestKind::Prepare | RequestKind::Commit | RequestKind::Rollback, code)
                    if code::rolled_back(code) =>
                {
                    keep_earliest(&mut self.rolled_back, moment);
                }
                (RequestKind::Commit | RequestKind::Rollback, code::MIXED | code::HAZARD) => {
                    self.mixed = true
                }
                (RequestKind::Decide { commit }, code::OK) => {
                    let outcome = if commit {
                        &mut self.committed
                    } else {
                        &mut self.rolled_back
                    };
                    keep_earliest(outcome, moment);
                    self.decided = Some(self.decided.unwrap_or(u64::MAX).min(at));
                }
                _ => {}
            }
        }

        // The commit was reported without a recorded request, so it can have happened at any time.
        if self.commit_from.is_none() && self.committed.is_some() {
            self.commit_from = Some(Moment::default());
        }
    }
}

fn keep_earliest(slot: &mut Option<Moment>, moment: Moment) {
    if slot.is_none_or(|known| moment.at < known.at) {
        *slot = Some(moment);
    }
}

/// The result of a `recover` request.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) asked_at: u64,
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) broker: u32,
    pub(crate) xids: Vec<Box<str>>,
}

/// All transactions.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    pub(crate) all: Vec<Transaction>,
    pub(crate) lists: Vec<List>,
    by_id: Map<u64, u32>,
    by_xid: Map<Box<str>, u32>,
    /// Each file's pending `recover` request: its time and broker.
    asking: Map<usize, (u64, u32)>,
}

impl Transactions {
    pub(crate) fn get(&self, index: u32) -> Option<&Transaction> {
        self.all.get(index as usize)
    }

    /// Returns the index of the transaction with this number, and adds the transaction if it is
    /// new. Another process's work in it may be read before its `tx_begin`.
    pub(crate) fn index(&mut self, id: u64) -> u32 {
        *self.by_id.entry(id).or_insert_with(|| {
            self.all.push(Transaction::new(Some(id), None));
            self.all.len() as u32 - 1
        })
    }

    fn branch(&mut self, xid: &str) -> &mut Transaction {
        let index = self.by_xid.get(xid).copied().unwrap_or_else(|| {
            let index = self.all.len() as u32;
            self.all.push(Transaction::new(None, Some(xid)));
            self.by_xid.insert(xid.into(), index);
            index
        });
        &mut self.all[index as usize]
    }

    /// Returns the branch with this xid, if the history mentions it.
    pub(crate) fn find(&self, xid: &str) -> Option<&Transaction> {
        self.by_xid.get(xid).map(|index| &self.all[*index as usize])
    }

    /// Records the start of a transaction. Fails if its number or xid was already begun.
    pub(crate) fn begin(
        &mut self,
        id: u64,
        xid: Option<&str>,
        broker: u32,
        moment: Moment,
    ) -> Result<(), String> {
        let index = self.index(id);
        if let Some(xid) = xid {
            match self.by_xid.get(xid) {
                Some(other) if self.all[*other as usize].id.is_some() => {
                    return Err(format!("branch {xid} begins again; xids must be unique"));
                }

                // Take over the verbs of other processes that were read before this event.
                Some(other) => {
                    self.all[index as usize].requests =
                        std::mem::take(&mut self.all[*other as usize].requests)
                }
                None => {}
            }

            self.by_xid.insert(xid.into(), index);
        }

        let transaction = &mut self.all[index as usize];
        if transaction.begun.is_some() {
            return Err(format!(
                "transaction {id} begins again; transaction numbers must be unique"
            ));
        }
        transaction.begun = Some(moment);
        transaction.broker = broker;
        transaction.xid = xid.map(Into::into);
        Ok(())
    }

    /// Records the commit request of a local transaction.
    pub(crate) fn commit_sent(&mut self, id: u64, moment: Moment) -> Result<(), String> {
        let index = self.index(id);
        let transaction = &mut self.all[index as usize];
        if transaction.is_branch() {
            return Err(format!(
                "transaction {id} is a branch and must use the XA events"
            ));
        }
        if transaction.commit_from.is_some() {
            return Err(format!("the commit of transaction {id} is asked for again"));
        }

        transaction.commit_from = Some(moment);
        Ok(())
    }

    /// Records a local transaction's reported outcome.
    pub(crate) fn answered(
        &mut self,
        id: u64,
        reply: LocalReply,
        moment: Moment,
    ) -> Result<(), String> {
        let index = self.index(id);
        let transaction = &mut self.all[index as usize];
        if transaction.is_branch() {
            return Err(format!(
                "transaction {id} is a branch and must use the XA events"
            ));
        }
        if reply != LocalReply::RolledBack && transaction.commit_from.is_none() {
            return Err(format!(
                "an answer to the commit of transaction {id}, which was not asked for"
            ));
        }

        // A client that is killed after recording an outcome may ask again. The first answer
        // counts.
        match reply {
            LocalReply::Committed if transaction.rolled_back.is_none() => {
                transaction.committed.get_or_insert(moment);
            }
            LocalReply::RolledBack if transaction.committed.is_none() => {
                transaction.rolled_back.get_or_insert(moment);
            }
            LocalReply::Committed | LocalReply::RolledBack => {
                return Err(format!(
                    "a second answer for transaction {id} contradicts the first"
                ));
            }
            LocalReply::Unknown => {}
        }
        Ok(())
    }

    /// Records a request for a branch or, with `code`, its reply in the same file. Fails on a reply
    /// without a request.
    pub(crate) fn xa(
        &mut self,
        xid: &str,
        kind: RequestKind,
        code: Option<i32>,
        moment: Moment,
    ) -> Result<(), String> {
        let Moment { at, place } = moment;
        let branch = self.branch(xid);
        let Some(code) = code else {
            branch.requests.push(Request {
                kind,
                at,
                place,
                answer: None,
            });
            return Ok(());
        };

        let mut open = branch
            .requests
            .iter_mut()
            .rev()
            .filter(|asked| asked.answer.is_none());
        let asked = open.find(|asked| asked.kind == kind && asked.place.file() == place.file());
        let Some(asked) = asked else {
            return Err(format!(
                "an answer for branch {xid}, which has no matching request"
            ));
        };
        asked.answer = Some(Reply { at, place, code });
        Ok(())
    }

    /// Records a `recover` request or, with `xids`, its reply in the same file. Fails on a reply
    /// without a request.
    pub(crate) fn list(
        &mut self,
        xids: Option<&str>,
        broker: u32,
        moment: Moment,
    ) -> Result<(), String> {
        let Moment { at, place } = moment;
        let Some(xids) = xids else {
            self.asking.insert(place.file(), (at, broker));
            return Ok(());
        };
        let Some((asked_at, broker)) = self
            .asking
            .remove(&place.file())
            .filter(|(_, asked)| *asked == broker)
        else {
            return Err("a list of branches that was not asked for".to_owned());
        };

        let xids = xids
            .split(' ')
            .filter(|xid| !xid.is_empty())
            .map(Into::into)
            .collect();
        self.lists.push(List {
            asked_at,
            at,
            place,
            broker,
            xids,
        });
        Ok(())
    }

    /// After all files are read, derives each transaction's outcome and applies it to its sends and
    /// deliveries.
    pub(crate) fn finish(&mut self, messages: &mut Messages, totals: &mut Totals, slack: u64) {
        if self.all.is_empty() {
            return;
        }
        for transaction in &mut self.all {
            transaction.conclude();
            let outcome = transaction.outcome();
            totals.transactions_committed += u64::from(outcome == Outcome::Committed);
            totals.transactions_unknown +=
                u64::from(matches!(outcome, Outcome::Unknown | Outcome::Mixed));
        }
        self.apply_to_sends(messages, totals, slack);
        self.apply_to_returns(messages, slack);
        self.apply_to_acknowledgements(messages, totals, slack);
    }

    /// Replaces the answer to each transactional send with the outcome of its transaction.
    fn apply_to_sends(&self, messages: &mut Messages, totals: &mut Totals, slack: u64) {
        for sent in messages
            .producers
            .iter_mut()
            .flat_map(|producer| &mut producer.sent)
        {
            let Some(transaction) = self.get(sent.tx) else {
                continue;
            };
            if sent.answer == Answer::Refused {
                continue;
            }

            let outcome = match transaction.outcome() {
                Outcome::Mixed => Outcome::Unknown,
                // Work that follows the commit request is not part of the transaction.
                _ if transaction.is_after_commit(sent.at, sent.place, slack) => {
                    Outcome::NotCommitted
                }
                outcome => outcome,
            };

            // The reply to the send itself only meant that the transaction accepted the message.
            let (answer, Moment { at, place }) = match outcome {
                Outcome::Committed => {
                    (Answer::Confirmed, transaction.committed.unwrap_or_default())
                }
                Outcome::NotCommitted => (
                    Answer::RolledBack,
                    transaction.rolled_back.unwrap_or_default(),
                ),
                Outcome::Unknown | Outcome::Mixed => (Answer::Unknown, Moment::default()),
            };
            sent.answer = answer;
            sent.answer_at = at;
            sent.answer_place = place;
            totals.confirmed += u64::from(answer == Answer::Confirmed);
            totals.rolled_back += u64::from(answer == Answer::RolledBack);
        }
    }

    /// Corrects the outcome of each delivery that was released or rejected in a transaction.
    fn apply_to_returns(&self, messages: &mut Messages, slack: u64) {
        for receipt in messages
            .receipts
            .iter_mut()
            .filter(|receipt| receipt.returned_in != NONE)
        {
            let Some(transaction) = self.get(receipt.returned_in) else {
                continue;
            };

            let late = transaction.is_after_commit(receipt.end_at, receipt.end_place, slack);
            let outcome = if late {
                Outcome::NotCommitted
            } else {
                transaction.outcome()
            };
            receipt.not_here &= outcome == Outcome::Committed;
            receipt.end = match (outcome, receipt.end) {
                // A rollback returns the delivery as failed, whatever its intended outcome.
                (Outcome::NotCommitted, _) => End::Failed,
                // The release took effect at an unknown time, so I9 cannot tell since when the
                // message is ready.
                (_, End::Released) => End::Declined,
                (_, end) => end,
            };
        }
    }

    /// Marks each transactional acknowledgement as confirmed or rolled back, if that is known.
    fn apply_to_acknowledgements(&self, messages: &mut Messages, totals: &mut Totals, slack: u64) {
        for receipt in messages
            .receipts
            .iter_mut()
            .filter(|receipt| receipt.tx != NONE)
        {
            let Some(transaction) = self.get(receipt.tx) else {
                continue;
            };
            if receipt.end != End::AcknowledgedInTx {
                continue;
            }

            // Only the reply to the commit confirms an acknowledgement in a transaction.
            receipt.confirm_at = 0;
            receipt.confirm_place = Place::default();
            match transaction.outcome() {
                Outcome::Unknown | Outcome::Mixed => {}
                _ if transaction.is_after_commit(receipt.end_at, receipt.end_place, slack) => {
                    receipt.end = End::RolledBack
                }
                Outcome::NotCommitted => receipt.end = End::RolledBack,
                Outcome::Committed => {
                    receipt.end = End::Acknowledged;
                    totals.acknowledged_confirmed += 1;
                    let reply = transaction.committed.unwrap_or_default();
                    receipt.confirm_at = reply.at;
                    receipt.confirm_place = reply.place;
                }
            }
        }
    }
}
