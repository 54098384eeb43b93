//! Checks I6: either all of a transaction's sends and acknowledgements take effect, or none do.
//! Also reports the other violations in a transaction's work: visible messages of an uncommitted
//! (I2) or in-doubt (I7) transaction, and losses and duplicates where the outcome is known (I1,
//! I3).
//!
//! Each send and acknowledgement can be evidence for a commit, for a rollback, or for neither:
//!
//! - Commit: a sent message was observed, or an acknowledged message is permanently gone.
//! - Rollback: a sent message is missing although its queue was empty after the decision, or an
//!   acknowledged message was redelivered.
//!
//! Evidence for both violates I6, whatever the clients were told, and replaces the other findings
//! about that transaction's work.

use super::judge::Case;
use super::messages::{Answer, Place};
use super::record::Record;
use super::transactions::{Moment, Outcome, Transaction};
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::SortedMap;

/// The evidence that one message gives about a transaction's outcome.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proof {
    message: MessageId,
    /// When the evidence became certain.
    at: u64,
    events: [(&'static str, Place); 2],
}

/// A violation that is reported only if the transaction does not violate I6 as a whole.
#[derive(Debug)]
struct Pending {
    invariant: Invariant,
    message: MessageId,
    queue: u32,
    events: Vec<(&'static str, Place)>,
    sentence: &'static str,
}

/// What is known of one transaction's work.
#[derive(Debug, Default)]
struct Work {
    /// The earliest observation of a message that the transaction sent.
    seen: Option<Proof>,
    /// The earliest proof that a message that the transaction acknowledged is permanently gone.
    gone: Option<Proof>,
    /// A missing message that the transaction sent: the one whose queue was seen empty last.
    missing: Option<Proof>,
    /// The earliest redelivery of a message that the transaction acknowledged.
    redelivered: Option<Proof>,
    pending: Vec<Pending>,
}

/// Accumulates the evidence for every transaction while the messages are checked one by one.
#[derive(Debug, Default)]
pub(super) struct Atomic {
    works: SortedMap<u32, Work>,
}

impl Proof {
    pub(super) fn new(case: &Case<'_>, at: u64, events: [(&'static str, Place); 2]) -> Proof {
        Proof {
            message: case.id,
            at,
            events,
        }
    }
}

impl Atomic {
    /// Notes that a transaction has work.
    pub(super) fn note_work(&mut self, tx: u32) {
        self.works.entry(tx).or_default();
    }

    /// Notes that a message sent by the transaction was observed.
    pub(super) fn note_send_seen(&mut self, tx: u32, proof: Proof) {
        keep_earliest(&mut self.works.entry(tx).or_default().seen, proof);
    }

    /// Notes that a message was delivered or browsed. If a transaction sent it, checks that it was
    /// allowed to be visible.
    pub(super) fn check_visible(
        &mut self,
        record: &Record,
        case: &Case<'_>,
        at: u64,
        place: Place,
        how: &'static str,
    ) {
        let sent = case.sent;
        let slack = record.options.slack_ns;
        let Some(transaction) = record.transactions.get(sent.tx) else {
            return;
        };

        self.note_send_seen(
            sent.tx,
            Proof::new(case, at, [("sent", sent.place), (how, place)]),
        );
        let events = [
            ("sent", sent.place),
            ("rolled back", sent.answer_place),
            (how, place),
        ];
        let early = transaction
            .commit_from
            .is_none_or(|commit| at.saturating_add(slack) < commit.at);
        if transaction.undecided(at, slack) {
            let what = "visible although the branch that sent it is in doubt";
            self.defer_violation(sent.tx, Invariant::Prepared, case, &events, what);
        } else if sent.answer == Answer::RolledBack {
            let what = "visible although the transaction that sent it did not commit";
            self.defer_violation(sent.tx, Invariant::Phantom, case, &events, what);
        } else if early {
            let what = "visible before the commit of its transaction was requested";
            self.defer_violation(sent.tx, Invariant::Phantom, case, &events[..1], what);
        }
    }

    /// Notes that a message acknowledged by the transaction is permanently gone.
    pub(super) fn note_acknowledged_gone(&mut self, tx: u32, proof: Proof) {
        keep_earliest(&mut self.works.entry(tx).or_default().gone, proof);
    }

    /// Notes that a message sent by the transaction is missing.
    pub(super) fn note_send_missing(&mut self, tx: u32, proof: Proof) {
        let missing = &mut self.works.entry(tx).or_default().missing;
        if missing.is_none_or(|known| proof.at > known.at) {
            *missing = Some(proof);
        }
    }

    /// Notes that a message acknowledged by the transaction was redelivered.
    pub(super) fn note_redelivered(&mut self, tx: u32, proof: Proof) {
        keep_earliest(&mut self.works.entry(tx).or_default().redelivered, proof);
    }

    /// Defers a violation for one of the transaction's messages until I6 has been checked.
    pub(super) fn defer_violation(
        &mut self,
        tx: u32,
        invariant: Invariant,
        case: &Case<'_>,
        events: &[(&'static str, Place)],
        sentence: &'static str,
    ) {
        let pending = Pending {
            invariant,
            message: case.id,
            queue: case.sent.queue,
            events: events.to_vec(),
            sentence,
        };
        self.works.entry(tx).or_default().pending.push(pending);
    }

    pub(super) fn judge(&self, record: &Record, report: &mut Report) {
        for (tx, work) in &self.works {
            let Some(transaction) = record.transactions.get(*tx) else {
                continue;
            };

            report.count_checked(Invariant::Atomicity, 1);

            // A mixed outcome also suppresses the deferred violations, except those of I7.
            let is_mixed = transaction.outcome() == Outcome::Mixed
                || work.check_partly_applied(record, transaction, report);
            for Pending {
                invariant,
                message,
                queue,
                events,
                sentence,
            } in &work.pending
            {
                if !is_mixed || *invariant == Invariant::Prepared {
                    record.violation(
                        report,
                        *invariant,
                        Some(*message),
                        Some(*queue),
                        events,
                        sentence,
                    );
                }
            }
        }

        for transaction in record
            .transactions
            .all
            .iter()
            .filter(|transaction| transaction.has_conflicting_outcomes())
        {
            let places = [
                ("told", transaction.committed),
                ("told", transaction.rolled_back),
            ];
            let what = format!(
                "{}: reported both as committed and as rolled back",
                transaction.name()
            );
            record.violation(
                report,
                Invariant::Atomicity,
                None,
                None,
                &moments(&places),
                &what,
            );
        }
    }
}

impl Work {
    /// Reports a violation of I6 if the transaction was partly applied, and returns whether it was.
    fn check_partly_applied(
        &self,
        record: &Record,
        transaction: &Transaction,
        report: &mut Report,
    ) -> bool {
        let Some(commit_proof) = self.seen.or(self.gone) else {
            return false;
        };

        // The commit happened no later than its reply, its first visible effect, or the next quiet
        // reading.
        let reply_at = transaction.committed.map(|reply| reply.at);
        let effects_at = [self.seen, self.gone]
            .into_iter()
            .flatten()
            .map(|proof| proof.at);
        let quiet_at = record.quiet_after(transaction.last_asked());
        let committed_by = effects_at
            .chain(reply_at)
            .chain(quiet_at)
            .min()
            .unwrap_or(u64::MAX);
        let missing = self.missing.filter(|proof| proof.at >= committed_by);
        let Some(rollback_proof) = self.redelivered.or(missing) else {
            return false;
        };

        let what = match (self.seen.is_some(), self.redelivered.is_some()) {
            (true, true) => {
                "one of its sends is visible, but a message that it acknowledged was redelivered"
            }
            (true, false) => "one of its sends is visible, but another is missing",
            (false, true) => {
                "one message that it acknowledged was removed, but another was redelivered"
            }
            (false, false) => {
                "a message that it acknowledged was removed, but one of its sends is missing"
            }
        };
        let mut events: Vec<(&'static str, Place)> = Vec::new();
        events.extend(moments(&[("commit asked", transaction.commit_from)]));
        events.extend(moments(&[
            ("committed", transaction.committed),
            ("rolled back", transaction.rolled_back),
        ]));
        events.extend(commit_proof.events.into_iter().chain(rollback_proof.events));
        let what = format!("{}: {what}", transaction.name());
        record.violation(
            report,
            Invariant::Atomicity,
            Some(rollback_proof.message),
            None,
            &events,
            &what,
        );
        true
    }
}

fn keep_earliest(slot: &mut Option<Proof>, proof: Proof) {
    if slot.is_none_or(|known| proof.at < known.at) {
        *slot = Some(proof);
    }
}

/// Returns the labeled locations of those `moments` that exist.
pub(super) fn moments(moments: &[(&'static str, Option<Moment>)]) -> Vec<(&'static str, Place)> {
    moments
        .iter()
        .filter_map(|(what, moment)| moment.map(|moment| (*what, moment.place)))
        .collect()
}
