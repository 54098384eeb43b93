//! Checks each message once all files are read: I1 to I4, I9 and I10, and the per-message evidence for I6, I7 and I12.
//!
//! A violation is reported only if no order of the broker's actions, and no outcome of the unanswered requests,
//! explains the observations. The checks assume only that:
//!
//! - A delivery was sent after its link and credit existed (`from`) and before it was observed (`at`).
//! - A link delivers in the order in which the broker sent.
//! - Delivery counts never decrease.

use super::Spread;
use super::accounting::Ledger;
use super::atomic::{Atomic, Proof};
use super::claims::Claims;
use super::dead_letters::DeadLetters;
use super::messages::{Answer, End, Fate, NONE, Place, Receipt, Sent};
use super::operators::Reached;
use super::record::Record;
use crate::event::MessageId;
use crate::report::{Evidence, Invariant, Report, Totals, Violation};
use packhorse_model::sort_by_key;

/// How many preceding deliveries of the same message each delivery is compared with.
const NEIGHBORS: usize = 32;

/// One message being checked, with everything recorded about it.
pub(super) struct Case<'r> {
    pub(super) id: MessageId,
    pub(super) sent: &'r Sent,
    /// The deliveries from queues that the message can have reached, in the order in which they were observed.
    pub(super) receipts: &'r [Receipt],
    /// Whether the message was also delivered from a queue that it cannot have reached.
    pub(super) misrouted: bool,
    /// The queues that the message can have reached: its destination, then the targets of operator moves.
    pub(super) reach: &'r [Reached],
    /// Indexes of the purges and deletes that could explain the message's absence.
    pub(super) removers: &'r [u32],
    pub(super) fates: &'r [Fate],
}

impl Case<'_> {
    /// Reports a violation that concerns this message.
    pub(super) fn violates(
        &self,
        record: &Record,
        report: &mut Report,
        invariant: Invariant,
        events: &[(&'static str, Place)],
        sentence: &str,
    ) {
        record.violation(
            report,
            invariant,
            Some(self.id),
            Some(self.sent.queue),
            events,
            sentence,
        );
    }
}

/// Runs all checks and fills in the report.
pub(super) fn judge(record: &Record, report: &mut Report) {
    let mut ledger = Ledger::new(&record.queues);
    let mut all = Vec::new();
    let mut receipts = Vec::new();
    let mut fates = Vec::new();
    let mut reach = Vec::new();
    let mut claims = Claims::new(record);
    let mut dead_letters = DeadLetters::new(record);
    let mut atomic = Atomic::default();
    let dead: Vec<u32> = record
        .options
        .dead_letter_queues
        .iter()
        .filter_map(|name| record.queues.number(name))
        .collect();
    let mut gaps_used: Vec<Vec<bool>> = record
        .queues
        .all
        .iter()
        .map(|queue| vec![false; queue.gaps.len()])
        .collect();
    for producer in &record.messages.producers {
        for sent in &producer.sent {
            record.messages.collect(sent.seen, &mut all);
            record
                .operations
                .reach(sent, record.options.slack_ns, &mut reach);
            receipts.clear();
            receipts.extend(
                all.iter()
                    .filter(|receipt| can_be_from(record, &reach, receipt)),
            );
            let dead = if all.is_empty() && !sent.ttl {
                &[]
            } else {
                &dead[..]
            };
            let heard = |receipt: &Receipt| {
                let detached = record.consumers.get(receipt.consumer).detached;
                receipt.is_confirmed()
                    || detached.is_some_and(|detached| detached.orderly && detached.answered)
            };
            let removers =
                record
                    .operations
                    .removers(&reach, &all, dead, heard, record.options.slack_ns);
            fates.clear();
            fates.extend(record.messages.fates(sent.seen));
            let case = Case {
                id: MessageId::new(producer.id, sent.sequence),
                sent,
                receipts: &receipts,
                misrouted: all.len() != receipts.len(),
                reach: &reach,
                removers: &removers,
                fates: &fates,
            };
            let judge = Judge {
                record,
                case: &case,
            };
            report.count_checked(Invariant::Order, u64::from(!receipts.is_empty()));
            for twice in [Invariant::SilentDuplicate, Invariant::Counts] {
                report.count_checked(twice, u64::from(receipts.len() > 1));
            }
            judge.phantom(&all, &mut atomic, report);
            claims.arrive(record, &case);
            let lost = judge.lost(&mut claims, &mut atomic, report);
            judge.unseen(&mut atomic);
            judge.drained_in_doubt(&mut atomic);
            if !judge.back(&mut atomic) {
                judge.check_duplicates(report);
            }
            super::place::judge(record, &case, report);
            dead_letters.judge(&case, report);
            super::early::judge(record, &case, report);
            if !lost {
                judge.stuck(&mut gaps_used[sent.queue as usize], report);
            }
            ledger.add(record, &case);
        }
    }
    let answered = record.totals.acknowledged_confirmed;
    report.count_checked(Invariant::Phantom, record.totals.received);
    report.count_checked(Invariant::Duplicate, answered);
    report.count_checked(
        Invariant::Stuck,
        record
            .files
            .iter()
            .filter(|file| file.consumes)
            .map(|file| file.ticks)
            .sum(),
    );
    report.count_checked(
        Invariant::Accounting,
        record
            .queues
            .all
            .iter()
            .map(|queue| queue.quiet.len() as u64)
            .sum(),
    );
    never_sent(record, report);
    claims.judge(record, report);
    super::browse::judge(record, &mut atomic, report);
    atomic.judge(record, report);
    super::prepared::judge(record, report);
    super::order::judge(record, report);
    super::bounds::judge(record, report);
    super::subscriptions::judge(record, report);
    ledger.judge(record, report);
    report.totals = Totals {
        files: record.files.len() as u64,
        unknown: record.totals.sent
            - record.totals.confirmed
            - record.totals.refused
            - record.totals.rolled_back,
        not_judged_for_loss: report.totals.not_judged_for_loss,
        ..record.totals
    };
}

/// Returns whether the message can have been in the queue that this delivery came from.
fn can_be_from(record: &Record, reach: &[Reached], receipt: &Receipt) -> bool {
    // The destination queue is always allowed. A delivery that seems to precede its send has nothing to do with moves.
    let home = reach[0].queue == receipt.queue;
    let latest = receipt.at.saturating_add(record.options.slack_ns);
    home || reach
        .iter()
        .any(|reached| reached.queue == receipt.queue && reached.at <= latest)
}

fn never_sent(record: &Record, report: &mut Report) {
    for &(place, whole, queue) in &record.unreadable {
        let what = if whole {
            "received a message from another run"
        } else {
            "received a body without a valid message id"
        };
        record.violation(
            report,
            Invariant::Phantom,
            None,
            Some(queue),
            &[("received", place)],
            what,
        );
    }
    let mut orphans: Vec<_> = record.messages.orphans.iter().collect();
    sort_by_key(&mut orphans, |(id, _)| **id);
    let mut receipts = Vec::new();
    for (id, seen) in orphans {
        record.messages.collect(*seen, &mut receipts);
        let mut events: Vec<_> = receipts.iter().map(|one| ("received", one.place)).collect();
        events.extend(
            record
                .messages
                .fates(*seen)
                .map(|fate| ("found", fate.place)),
        );
        let queue = receipts.first().map(|one| one.queue);
        record.violation(
            report,
            Invariant::Phantom,
            Some(*id),
            queue,
            &events,
            "received, but never sent",
        );
    }
}

/// Whether a message that nobody acknowledged is provably gone.
enum Absence {
    /// Every queue that could hold it was seen empty. `empty_at` is the earliest such observation, and `drained` the
    /// latest.
    Gone { empty_at: u64, drained: Place },
    /// The message may have been dropped legitimately.
    Excused,
    /// A queue that it can have reached was never seen empty afterwards.
    NotLooked,
    /// It may be in a dead-letter or expiry queue that was never seen empty.
    MayBeElsewhere,
}

struct Judge<'r, 'c> {
    record: &'r Record,
    case: &'c Case<'c>,
}

impl Judge<'_, '_> {
    fn add(
        &self,
        report: &mut Report,
        invariant: Invariant,
        events: &[(&'static str, Place)],
        sentence: &str,
    ) {
        self.case
            .violates(self.record, report, invariant, events, sentence);
    }

    fn slack(&self) -> u64 {
        self.record.options.slack_ns
    }

    /// Checks I2: a message must not be delivered after being refused, from the wrong queue, with a different body, or
    /// before its transaction committed.
    fn phantom(&self, all: &[Receipt], atomic: &mut Atomic, report: &mut Report) {
        let sent = self.case.sent;
        let fate = self.case.fates.last().map(|fate| (fate.at, fate.place));
        if let Some((at, place)) = all.first().map(|first| (first.at, first.place)).or(fate) {
            atomic.shown(self.record, self.case, at, place, "received");
        }
        let Some(first) = all.first() else { return };
        if sent.answer == Answer::Refused {
            let events = [
                ("sent", sent.place),
                ("refused", sent.answer_place),
                ("received", first.place),
            ];
            self.add(
                report,
                Invariant::Phantom,
                &events,
                "received although the send was refused",
            );
        }
        if let Some(wrong) = all
            .iter()
            .find(|receipt| !can_be_from(self.record, self.case.reach, receipt))
        {
            let queue = &self.record.queues.get(wrong.queue).name;
            let events = [("sent", sent.place), ("received", wrong.place)];
            self.add(
                report,
                Invariant::Phantom,
                &events,
                &format!("received from the wrong queue, {queue}"),
            );
        }
        if let Some(wrong) = all.iter().find(|receipt| !receipt.crc_ok) {
            let events = [("sent", sent.place), ("received", wrong.place)];
            self.add(
                report,
                Invariant::Phantom,
                &events,
                "received with a different body than was sent",
            );
        }
        self.not_here(report);
    }

    /// Checks I2: a message must not be redelivered to a link that returned it as undeliverable-here. This does not
    /// apply to messages that may have been moved.
    fn not_here(&self, report: &mut Report) {
        if self.case.reach.len() > 1
            || self.record.queues.get(self.case.sent.queue).spread == Some(Spread::AnyRoute)
        {
            return;
        }
        let receipts = self.case.receipts;
        for declined in receipts.iter().filter(|receipt| receipt.not_here) {
            let again = |receipt: &&Receipt| {
                receipt.consumer == declined.consumer && receipt.place > declined.place
            };
            if let Some(again) = receipts.iter().find(again) {
                let events = [
                    ("received", declined.place),
                    ("given back", declined.end_place),
                    ("again", again.place),
                ];
                let what = "redelivered to a link that had returned it as undeliverable-here";
                self.add(report, Invariant::Phantom, &events, what);
                return;
            }
        }
    }

    /// Checks I1. A message is lost if it was stored, its queue was later seen empty, and it was not acknowledged,
    /// dead-lettered or expired. It counts as stored if it was confirmed, or if it is persistent and was delivered,
    /// because such a message becomes visible only once it is durable.
    ///
    /// Returns true if the message is or may be lost.
    fn lost(&self, claims: &mut Claims, atomic: &mut Atomic, report: &mut Report) -> bool {
        let Case {
            sent,
            receipts,
            misrouted,
            fates,
            ..
        } = self.case;
        let safe_at = match (sent.answer, receipts.first()) {
            (Answer::Confirmed, _) => sent.answer_at,
            (Answer::Unknown, Some(first)) if sent.persistent => first.at,
            (Answer::Unknown | Answer::Refused | Answer::RolledBack, _) => return false,
        };
        if sent.damaged_at.is_some() {
            return true;
        }
        let acknowledged = |receipt: &Receipt| receipt.end == End::Acknowledged;
        if *misrouted || !fates.is_empty() || receipts.iter().any(acknowledged) {
            report.count_checked(Invariant::Lost, u64::from(sent.persistent));
            return false;
        }
        let (empty_at, drained) = match self.absence(safe_at) {
            Absence::Gone { empty_at, drained } => (empty_at, drained),
            Absence::Excused => return false,
            Absence::NotLooked => {
                report.totals.not_judged_for_loss += 1;
                return false;
            }
            Absence::MayBeElsewhere => {
                report.totals.not_judged_for_loss += 1;
                return true;
            }
        };
        report.count_checked(Invariant::Lost, u64::from(sent.persistent));
        let last = receipts
            .last()
            .map_or(Place::default(), |receipt| receipt.place);
        let ended = receipts
            .last()
            .map_or(Place::default(), |receipt| receipt.end_place);
        let events = [
            ("sent", sent.place),
            (
                if sent.answer == Answer::Confirmed {
                    "confirmed"
                } else {
                    "unanswered"
                },
                sent.answer_place,
            ),
            ("last received", last),
            ("given back", ended),
            ("seen empty", drained),
        ];
        // A transaction with an unknown outcome acknowledged the message. Since the message is gone, that transaction
        // committed.
        let mut in_doubt = receipts
            .iter()
            .filter(|receipt| receipt.end == End::AcknowledgedInTx);
        if let Some(first) = in_doubt.next() {
            if in_doubt.next().is_none() && self.case.removers.is_empty() {
                let signs = [("acknowledged", first.end_place), ("seen empty", drained)];
                atomic.gone(first.tx, Proof::new(self.case, empty_at, signs));
            }
            return false;
        }
        if !self.case.removers.is_empty() {
            // Whether the operators removed enough messages to include this one is checked once all missing messages
            // are known.
            claims.miss(self.case, &events);
            return true;
        }
        if let Some(undone) = receipts
            .iter()
            .rev()
            .find(|receipt| receipt.end == End::RolledBack)
        {
            let signs = [("acknowledged", undone.end_place), ("seen empty", drained)];
            atomic.gone(undone.tx, Proof::new(self.case, empty_at, signs));
            let what = "acknowledged in a transaction that did not commit and never redelivered, but its queue is empty";
            atomic.pending(undone.tx, Invariant::Lost, self.case, &events, what);
            return true;
        }
        if sent.in_tx() && receipts.is_empty() {
            atomic.missing(
                sent.tx,
                Proof::new(
                    self.case,
                    empty_at,
                    [("sent", sent.place), ("seen empty", drained)],
                ),
            );
            let what = "sent in a committed transaction and never received, but its queue is empty";
            atomic.pending(sent.tx, Invariant::Lost, self.case, &events, what);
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

    /// Determines whether the message is provably gone, given that it was stored at `safe_at` and never acknowledged.
    fn absence(&self, safe_at: u64) -> Absence {
        let Case { sent, receipts, .. } = self.case;
        let queue = self.record.queues.get(sent.queue);
        // Every queue that could hold the message must have been seen empty.
        let seen_empty = |reached: &Reached| {
            let since = if reached.queue == sent.queue {
                safe_at
            } else {
                reached.at
            };
            self.record
                .queues
                .get(reached.queue)
                .drained
                .last()
                .copied()
                .filter(|(at, _)| *at >= since)
        };
        let empty: Option<Vec<(u64, Place)>> = self.case.reach.iter().map(seen_empty).collect();
        let Some(empty) = empty else {
            return Absence::NotLooked;
        };
        let empty_at = empty.iter().map(|(at, _)| *at).min();
        let (Some(empty_at), Some((drained_at, drained))) = (empty_at, empty.into_iter().max())
        else {
            return Absence::NotLooked;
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
        let elsewhere = (sent.ttl && !self.record.was_drained(&options.expiry_queues, drained_at))
            || (!receipts.is_empty()
                && !self
                    .record
                    .was_drained(&options.dead_letter_queues, drained_at));
        if elsewhere {
            Absence::MayBeElsewhere
        } else {
            Absence::Gone { empty_at, drained }
        }
    }

    /// Collects evidence for I6: if a message from a transaction with an unknown outcome is provably gone, the
    /// transaction did not commit.
    fn unseen(&self, atomic: &mut Atomic) {
        let Case {
            sent,
            receipts,
            misrouted,
            fates,
            ..
        } = self.case;
        let Some(transaction) = self.record.transactions.get(sent.tx) else {
            return;
        };
        atomic.worked(sent.tx);
        let nobody =
            receipts.is_empty() && fates.is_empty() && !misrouted && self.case.removers.is_empty();
        if sent.answer != Answer::Unknown || sent.damaged_at.is_some() || !nobody {
            return;
        }
        let since = transaction.commit_from.map_or(0, |(at, _)| at);
        if let Absence::Gone { empty_at, drained } = self.absence(since) {
            atomic.missing(
                sent.tx,
                Proof::new(
                    self.case,
                    empty_at,
                    [("sent", sent.place), ("seen empty", drained)],
                ),
            );
        }
    }

    /// Collects evidence for I6 and I7: if a message that a transaction acknowledged was later redelivered or
    /// dead-lettered, that transaction did not commit.
    ///
    /// Returns true if the redelivery is itself a violation, so that its flag and count need no further checks.
    fn back(&self, atomic: &mut Atomic) -> bool {
        let receipts = self.case.receipts;
        let mut wrong = false;
        for first in receipts.iter().filter(|receipt| receipt.tx != NONE) {
            let Some(transaction) = self.record.transactions.get(first.tx) else {
                continue;
            };
            atomic.worked(first.tx);
            let again = receipts
                .iter()
                .find(|again| again.place != first.place && self.sent_after(first, again));
            let again = again.map(|again| (again.at, again.place));
            let fate = self.case.fates.last().map(|fate| (fate.at, fate.place));
            let Some((at, place)) = again.or(fate) else {
                continue;
            };
            if self
                .record
                .forced(transaction, (first.queue, first.end_at), at)
            {
                continue;
            }
            atomic.back(
                first.tx,
                Proof::new(
                    self.case,
                    at,
                    [("acknowledged", first.end_place), ("again", place)],
                ),
            );
            let events = [
                ("received", first.place),
                ("acknowledged", first.end_place),
                ("again", place),
            ];
            wrong |= transaction.undecided(at, self.slack()) || first.is_confirmed();
            if transaction.undecided(at, self.slack()) {
                let what = "redelivered although the branch that acknowledged it is in doubt";
                atomic.pending(first.tx, Invariant::Prepared, self.case, &events, what);
            } else if first.is_confirmed() {
                let what = "redelivered although the transaction that acknowledged it committed";
                atomic.pending(first.tx, Invariant::Duplicate, self.case, &events, what);
            }
        }
        wrong
    }

    /// Checks I7: a queue must not be reported empty while an in-doubt branch holds the message there.
    fn drained_in_doubt(&self, atomic: &mut Atomic) {
        let Case { sent, receipts, .. } = self.case;
        let acknowledged = receipts
            .iter()
            .map(|one| (one.tx, (one.queue, one.end_at), one.end_place));
        for (tx, part, place) in
            std::iter::once((sent.tx, (sent.queue, sent.at), sent.place)).chain(acknowledged)
        {
            let queue = part.0;
            let Some(transaction) = self
                .record
                .transactions
                .get(tx)
                .filter(|one| one.prepared.is_some())
            else {
                continue;
            };
            let volatile = !sent.persistent
                && self.record.ended_between(
                    self.record.queues.get(queue).broker,
                    sent.at,
                    u64::MAX,
                );
            let excused =
                volatile || sent.damaged_at.is_some() || sent.ttl || sent.answer == Answer::Refused;
            if excused {
                continue;
            }
            let mut drained = self.record.queues.get(queue).drained.iter();
            let wrong = |at: u64| {
                transaction.in_doubt(at, self.slack()) && !self.record.forced(transaction, part, at)
            };
            if let Some((_, empty)) = drained.find(|(at, _)| wrong(*at)) {
                let prepared = transaction
                    .prepared
                    .map_or(Place::default(), |(_, place)| place);
                let events = [
                    ("in the branch", place),
                    ("prepared", prepared),
                    ("seen empty", *empty),
                ];
                let what = "held by an in-doubt branch, but its queue was reported empty";
                atomic.pending(tx, Invariant::Prepared, self.case, &events, what);
                return;
            }
        }
    }

    /// Checks I3, I4 and I10 by comparing the message's deliveries with each other.
    fn check_duplicates(&self, report: &mut Report) {
        let receipts = self.case.receipts;
        let confirmed = |receipt: &&Receipt| {
            receipt.is_confirmed() && receipt.end == End::Acknowledged && receipt.tx == NONE
        };
        if let Some(acknowledged) = receipts.iter().find(confirmed)
            && let Some(fate) = self.case.fates.first()
        {
            self.after_acknowledgement(
                acknowledged,
                fate.place,
                "it was found in another queue",
                report,
            );
            return;
        }
        if receipts.len() < 2 {
            return;
        }
        for first in receipts.iter().filter(confirmed) {
            let again = receipts.iter().find(|again| {
                let both = again.is_confirmed()
                    && again.end == End::Acknowledged
                    && again.place > first.place;
                again.place != first.place
                    && (both || (first.confirm_at <= again.at && self.sent_after(first, again)))
            });
            if let Some(again) = again {
                self.after_acknowledgement(first, again.place, "it was received again", report);
                return;
            }
        }
        if !self.check_unflagged_duplicates(report) {
            self.check_counts(report);
        }
    }

    fn after_acknowledgement(
        &self,
        first: &Receipt,
        again: Place,
        what: &str,
        report: &mut Report,
    ) {
        let events = [
            ("received", first.place),
            ("acknowledged", first.end_place),
            ("confirmed", first.confirm_place),
            ("again", again),
        ];
        self.add(
            report,
            Invariant::Duplicate,
            &events,
            &format!("its acknowledgement was confirmed, and {what}"),
        );
    }

    /// Returns whether the broker must have sent `later` after `first`, unless it violated another invariant.
    fn sent_after(&self, first: &Receipt, later: &Receipt) -> bool {
        if self.certainly_after(first, later) || later.count > first.count {
            return true;
        }
        // With equal counts, `later` can have been sent first only in two cases. Its consumer released it in between,
        // which it does only after recording it, unless it was in flight when the link closed. Or the broker died in
        // between, so that both counts may derive from the state on disk.
        let closed = self.record.consumers.get(later.consumer).detached;
        let unread =
            closed.is_some_and(|closed| closed.orderly && closed.at <= first.at + self.slack());
        let broker = self.record.queues.get(first.queue).broker;
        let died = self.record.ended_between(broker, later.from, first.at);
        // A lost link need not raise a count that is above 0, and its client may read its last deliveries much later.
        // The client may even ask for a detach before it notices the loss.
        let was_lost = later.count > 0 && closed.is_some_and(|closed| !closed.answered);
        later.count == first.count
            && first.at + self.slack() < later.at
            && !unread
            && !died
            && !was_lost
    }

    /// Returns whether `later` was sent after `first`, judging only by links and times.
    fn certainly_after(&self, first: &Receipt, later: &Receipt) -> bool {
        if first.consumer == later.consumer {
            return first.place < later.place;
        }
        first.at + self.slack() <= later.from
    }

    /// Checks I4: two unflagged deliveries are a violation unless one was released before the other. Returns whether it
    /// reported one.
    fn check_unflagged_duplicates(&self, report: &mut Report) -> bool {
        let mut before: Option<&Receipt> = None;
        for receipt in self
            .case
            .receipts
            .iter()
            .filter(|receipt| receipt.is_unflagged())
        {
            if let Some(first) = before
                && !self.returned_unseen(first, receipt.at)
                && !self.returned_unseen(receipt, first.at)
            {
                let events = [
                    ("received", first.place),
                    ("ended", first.end_place),
                    ("received again", receipt.place),
                ];
                let what =
                    "delivered again without the redelivered flag, and not released in between";
                self.add(report, Invariant::SilentDuplicate, &events, what);
                return true;
            }
            before = Some(receipt);
        }
        false
    }

    /// Returns whether the delivery was released, with its count unchanged, before `at`.
    fn returned_unseen(&self, receipt: &Receipt, at: u64) -> bool {
        let latest = at + self.slack();
        match receipt.end {
            End::GivenBack | End::Declined => receipt.end_at <= latest,
            End::Open => {
                let closed = self.record.consumers.get(receipt.consumer).detached;
                closed.is_some_and(|closed| closed.orderly && closed.at <= latest)
            }
            End::Acknowledged
            | End::AcknowledgedInTx
            | End::RolledBack
            | End::Failed
            | End::Rejected => false,
        }
    }

    /// Checks I10: a delivery that was certainly sent later must not have a lower count or lose the redelivered flag.
    fn check_counts(&self, report: &mut Report) {
        let receipts = self.case.receipts;
        for (index, later) in receipts.iter().enumerate() {
            for first in receipts[index.saturating_sub(NEIGHBORS)..index]
                .iter()
                .rev()
            {
                let lower = later.count < first.count || (first.redelivered && !later.redelivered);
                if lower && self.certainly_after(first, later) {
                    let events = [("received", first.place), ("received again", later.place)];
                    let flag = |one: &Receipt| {
                        if one.redelivered {
                            "redelivered"
                        } else {
                            "not redelivered"
                        }
                    };
                    let [before, after] =
                        [first, later].map(|one| format!("{} ({})", one.count, flag(one)));
                    let what = format!("its delivery count was {before} and later {after}");
                    self.add(report, Invariant::Counts, &events, &what);
                    return;
                }
            }
        }
    }

    /// Checks I9: the message must not have been ready throughout one of its queue's delivery gaps.
    fn stuck(&self, used: &mut [bool], report: &mut Report) {
        let Case {
            sent,
            receipts,
            misrouted,
            fates,
            ..
        } = self.case;
        let queue = self.record.queues.get(sent.queue);
        // Consider a moved message only while it was in its original queue.
        let receipts = &receipts[..receipts
            .iter()
            .position(|one| one.queue != sent.queue)
            .unwrap_or(receipts.len())];
        if queue.gaps.is_empty() || sent.answer != Answer::Confirmed || sent.ttl || sent.delayed {
            return;
        }
        if *misrouted || !fates.is_empty() || !queue.presettled_lost.is_empty() {
            return;
        }
        // The time since which the message is certainly ready, and the earliest time at which an operator can have
        // removed it. These differ for two reasons. A link can end before its consumer notices, so a released message
        // may have been removable ever since it was sent to that link. And a producer does not know when its message
        // entered the queue, and may learn of a commit much later.
        let mut ready = Some((sent.answer_at, sent.at));
        // An acknowledged message may be gone even if a later receipt exists, because that receipt may have been read
        // late from a link whose broker had already died.
        let mut gone = false;
        for receipt in receipts.iter() {
            if let Some(ready) = ready {
                self.stuck_between(ready, receipt.at, Some(receipt), used, report);
            }
            gone |= matches!(
                receipt.end,
                End::Acknowledged | End::AcknowledgedInTx | End::Rejected
            );
            ready =
                (receipt.end == End::GivenBack && !gone).then_some((receipt.end_at, receipt.from));
        }
        if let Some(ready) = ready {
            self.stuck_between(ready, u64::MAX, None, used, report);
        }
    }

    fn stuck_between(
        &self,
        (ready, takeable): (u64, u64),
        until: u64,
        then: Option<&Receipt>,
        used: &mut [bool],
        report: &mut Report,
    ) {
        let sent = self.case.sent;
        let queue = self.record.queues.get(sent.queue);
        if !sent.persistent && self.record.ended_between(queue.broker, sent.at, until) {
            return;
        }
        // An operator may have removed the message.
        let taken = self
            .record
            .operations
            .first_on(sent.queue, takeable.saturating_sub(self.slack()));
        let until = until.min(taken.unwrap_or(u64::MAX));
        let first = queue.gaps.partition_point(|gap| gap.to <= ready);
        for (gap, used) in queue
            .gaps
            .iter()
            .zip(used)
            .skip(first)
            .take_while(|(gap, _)| gap.from < until)
        {
            let (from, to) = (gap.from.max(ready + self.slack()), gap.to.min(until));
            if *used || to.saturating_sub(from) < self.record.options.stuck_ns {
                continue;
            }
            // Report each gap once, because all other waiting messages would report the same.
            *used = true;
            let consumer = self.record.consumers.get(gap.consumer);
            let events = [
                ("confirmed", sent.answer_place),
                ("credit", consumer.credit_place),
                (
                    "received",
                    then.map_or(Place::default(), |receipt| receipt.place),
                ),
            ];
            let gap_ms = (to - from) / 1_000_000;
            let what = format!(
                "ready while a consumer had credit, but nothing was delivered for {gap_ms} ms"
            );
            self.add(report, Invariant::Stuck, &events, &what);
        }
    }
}

impl Record {
    /// Reports a violation. Of the `events`, those that did not happen are left out.
    pub(super) fn violation(
        &self,
        report: &mut Report,
        invariant: Invariant,
        message: Option<MessageId>,
        queue: Option<u32>,
        events: &[(&'static str, Place)],
        sentence: &str,
    ) {
        let evidence = |&(what, place): &(&'static str, Place)| {
            place.is_some().then(|| Evidence {
                what,
                file: self.files[place.file()].name.clone(),
                line: place.line(),
            })
        };
        report.add(invariant, || Violation {
            invariant,
            message,
            queue: queue.map(|queue| self.queues.get(queue).name.clone()),
            events: events.iter().filter_map(evidence).collect(),
            sentence: sentence.to_owned(),
        });
    }

    /// Returns whether `broker` ended between `from` and `to`, allowing for clock slack.
    pub(super) fn ended_between(&self, broker: u32, from: u64, to: u64) -> bool {
        let slack = self.options.slack_ns;
        self.brokers
            .ended_between(broker, from.saturating_sub(slack), to.saturating_add(slack))
    }

    /// Returns whether all named queues were seen empty at or after `after`. A queue that the history never mentions
    /// counts as not seen empty.
    fn was_drained(&self, names: &[String], after: u64) -> bool {
        let slack = self.options.slack_ns;
        names.iter().all(|name| {
            let last = self
                .queues
                .find(name)
                .and_then(|queue| queue.drained.last());
            last.is_some_and(|(at, _)| at + slack >= after)
        })
    }
}
