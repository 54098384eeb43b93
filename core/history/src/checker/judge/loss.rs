//! Decides whether a message is provably gone, and whether that is a loss (I1).

use super::{Case, Judge};
use crate::checker::atomic::{Atomic, Proof};
use crate::checker::claims::Claims;
use crate::checker::messages::{Answer, End, Place, Receipt};
use crate::checker::operators::Reached;
use crate::checker::transactions::Moment;
use crate::report::{Invariant, Report};

/// Whether a message that nobody acknowledged is provably gone.
enum Absence {
    /// Every queue that could hold it was seen empty. `empty_at` is the earliest such observation,
    /// and `drained` the latest.
    Gone { empty_at: u64, drained: Place },
    /// The message may have been dropped legitimately.
    Excused,
    /// A queue that it can have reached was never seen empty afterwards.
    NeverSeenEmpty,
    /// It may be in a dead-letter or expiry queue that was never seen empty.
    MayBeElsewhere,
}

impl Judge<'_, '_> {
    /// Checks I1. A message is lost if it was stored, its queue was later seen empty, and it was
    /// not acknowledged, dead-lettered or expired. It counts as stored if it was confirmed, or if
    /// it is persistent and was delivered, because such a message becomes visible only once it is
    /// durable.
    ///
    /// Returns true if the message is or may be lost.
    pub(super) fn check_loss(
        &self,
        claims: &mut Claims,
        atomic: &mut Atomic,
        report: &mut Report,
    ) -> bool {
        let Case {
            sent,
            receipts,
            misrouted,
            letters,
            ..
        } = self.case;
        let stored_at = match (sent.answer, receipts.first()) {
            (Answer::Confirmed, _) => sent.answer_at,
            (Answer::Unknown, Some(first)) if sent.persistent => first.at,
            (Answer::Unknown | Answer::Refused | Answer::RolledBack, _) => return false,
        };
        if sent.damaged_at.is_some() {
            return true;
        }

        let acknowledged = |receipt: &Receipt| receipt.end == End::Acknowledged;
        if *misrouted || !letters.is_empty() || receipts.iter().any(acknowledged) {
            report.count_checked(Invariant::Lost, u64::from(sent.persistent));
            return false;
        }

        let (empty_at, drained) = match self.absence(stored_at) {
            Absence::Gone { empty_at, drained } => (empty_at, drained),
            Absence::Excused => return false,
            Absence::NeverSeenEmpty => {
                report.totals.not_judged_for_loss += 1;
                return false;
            }
            Absence::MayBeElsewhere => {
                report.totals.not_judged_for_loss += 1;
                return true;
            }
        };
        report.count_checked(Invariant::Lost, u64::from(sent.persistent));
        self.explain_absence(empty_at, drained, claims, atomic, report)
    }

    /// Attributes a message that is provably gone to a transaction or an operator, or else reports
    /// it as lost. Returns true if it is or may be lost. See [`Absence::Gone`] for the arguments.
    fn explain_absence(
        &self,
        empty_at: u64,
        drained: Place,
        claims: &mut Claims,
        atomic: &mut Atomic,
        report: &mut Report,
    ) -> bool {
        let Case { sent, receipts, .. } = self.case;
        let last = receipts
            .last()
            .map_or(Place::default(), |receipt| receipt.place);
        let ended = receipts
            .last()
            .map_or(Place::default(), |receipt| receipt.end_place);
        let answer = if sent.answer == Answer::Confirmed {
            "confirmed"
        } else {
            "unanswered"
        };
        let events = [
            ("sent", sent.place),
            (answer, sent.answer_place),
            ("last received", last),
            ("given back", ended),
            ("seen empty", drained),
        ];

        // A transaction with an unknown outcome acknowledged the message. Since the message is
        // gone, that transaction committed.
        let mut in_doubt = receipts
            .iter()
            .filter(|receipt| receipt.end == End::AcknowledgedInTx);
        if let Some(first) = in_doubt.next() {
            let is_only_explanation = in_doubt.next().is_none() && self.case.removers.is_empty();
            if is_only_explanation {
                let signs = [("acknowledged", first.end_place), ("seen empty", drained)];
                atomic.note_acknowledged_gone(first.tx, Proof::new(self.case, empty_at, signs));
            }
            return false;
        }
        if !self.case.removers.is_empty() {
            // Whether the operators removed enough messages to include this one is checked once all
            // missing messages are known.
            claims.add_missing(self.case, &events);
            return true;
        }
        if let Some(undone) = receipts
            .iter()
            .rev()
            .find(|receipt| receipt.end == End::RolledBack)
        {
            let signs = [("acknowledged", undone.end_place), ("seen empty", drained)];
            atomic.note_acknowledged_gone(undone.tx, Proof::new(self.case, empty_at, signs));
            let what = "acknowledged in a transaction that did not commit and never redelivered, but its queue is empty";
            atomic.defer_violation(undone.tx, Invariant::Lost, self.case, &events, what);
            return true;
        }
        if sent.in_tx() && receipts.is_empty() {
            atomic.note_send_missing(
                sent.tx,
                Proof::new(
                    self.case,
                    empty_at,
                    [("sent", sent.place), ("seen empty", drained)],
                ),
            );
            let what = "sent in a committed transaction and never received, but its queue is empty";
            atomic.defer_violation(sent.tx, Invariant::Lost, self.case, &events, what);
            return true;
        }

        let what = if sent.answer != Answer::Confirmed {
            "received, never acknowledged and never redelivered, but its queue is empty"
        } else if receipts.is_empty() {
            "confirmed and never received, but its queue is empty"
        } else {
            "confirmed, received, never acknowledged and never redelivered, but its queue is empty"
        };
        self.add(report, Invariant::Lost, &events, what);
        true
    }

    /// Determines whether the message is provably gone, given that it was stored at `stored_at` and
    /// never acknowledged.
    fn absence(&self, stored_at: u64) -> Absence {
        let Case { sent, receipts, .. } = self.case;
        let queue = self.record.queues.get(sent.queue);

        // Every queue that could hold the message must have been seen empty.
        let seen_empty = |reached: &Reached| {
            let since = if reached.queue == sent.queue {
                stored_at
            } else {
                reached.at
            };
            self.record
                .queues
                .get(reached.queue)
                .drained
                .last()
                .copied()
                .filter(|empty| empty.at >= since)
        };
        let empty: Option<Vec<Moment>> = self.case.reach.iter().map(seen_empty).collect();
        let Some(empty) = empty else {
            return Absence::NeverSeenEmpty;
        };

        let (Some(earliest), Some(latest)) = (empty.iter().min(), empty.iter().max()) else {
            return Absence::NeverSeenEmpty;
        };
        if !sent.persistent && self.record.ended_between(queue.broker, sent.at, u64::MAX) {
            return Absence::Excused;
        }

        let presettled = |reached: &Reached| {
            self.record
                .queues
                .get(reached.queue)
                .lost_presettled(sent.at.saturating_sub(self.slack()), u64::MAX)
        };
        if self.case.reach.iter().any(presettled) {
            return Absence::Excused;
        }

        // The message may be in an expiry or dead-letter queue that was not seen empty.
        let options = &self.record.options;
        let may_be_in = |queues: &[String]| !self.record.was_drained(queues, latest.at);
        let was_delivered = !receipts.is_empty();
        if (sent.ttl && may_be_in(&options.expiry_queues))
            || (was_delivered && may_be_in(&options.dead_letter_queues))
        {
            Absence::MayBeElsewhere
        } else {
            Absence::Gone {
                empty_at: earliest.at,
                drained: latest.place,
            }
        }
    }

    /// Collects evidence for I6: if a message from a transaction with an unknown outcome is
    /// provably gone, the transaction did not commit.
    pub(super) fn note_missing_send(&self, atomic: &mut Atomic) {
        let sent = self.case.sent;
        let Some(transaction) = self.record.transactions.get(sent.tx) else {
            return;
        };
        atomic.note_work(sent.tx);
        let left_no_trace = !self.case.was_observed() && self.case.removers.is_empty();
        if sent.answer != Answer::Unknown || sent.damaged_at.is_some() || !left_no_trace {
            return;
        }

        let since = transaction.commit_from.map_or(0, |commit| commit.at);
        if let Absence::Gone { empty_at, drained } = self.absence(since) {
            atomic.note_send_missing(
                sent.tx,
                Proof::new(
                    self.case,
                    empty_at,
                    [("sent", sent.place), ("seen empty", drained)],
                ),
            );
        }
    }
}
