//! Checks each message once all files are read: I1 to I4, I9 and I10, and the per-message evidence
//! for I6, I7 and I12.
//!
//! A violation is reported only if no order of the broker's actions, and no outcome of the
//! unanswered requests, explains the observations. The checks assume only that:
//!
//! - A delivery was sent after its link and credit existed (`from`) and before it was observed
//!   (`at`).
//! - A link delivers in the order in which the broker sent.
//! - Delivery counts never decrease.

mod duplicates;
mod loss;
mod stuck;

use super::Spread;
use super::accounting::Ledger;
use super::atomic::{Atomic, Proof};
use super::claims::Claims;
use super::dead_letters::DeadLetters;
use super::messages::{Answer, LetterObservation, NONE, Place, Receipt, Sent};
use super::operators::Reached;
use super::record::{Record, Unreadable};
use crate::event::MessageId;
use crate::report::{Evidence, Invariant, Report, Totals, Violation};
use packhorse_model::sort_by_key;

/// One message being checked, with everything recorded about it.
pub(super) struct Case<'r> {
    pub(super) id: MessageId,
    pub(super) sent: &'r Sent,
    /// The deliveries from queues that the message can have reached, in the order in which they
    /// were observed.
    pub(super) receipts: &'r [Receipt],
    /// Whether the message was also delivered from a queue that it cannot have reached.
    pub(super) misrouted: bool,
    /// The queues that the message can have reached: its destination, then the targets of operator
    /// moves.
    pub(super) reach: &'r [Reached],
    /// Indexes of the purges and deletes that could explain the message's absence.
    pub(super) removers: &'r [u32],
    pub(super) letters: &'r [LetterObservation],
}

impl Case<'_> {
    /// Returns whether an operator may have moved the message to another queue.
    pub(super) fn may_have_moved(&self) -> bool {
        self.reach.len() > 1
    }

    /// Returns whether the message was ever delivered, or found dead-lettered or expired.
    pub(super) fn was_observed(&self) -> bool {
        !self.receipts.is_empty() || !self.letters.is_empty() || self.misrouted
    }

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

    // These buffers are reused for each message.
    let mut all_receipts = Vec::new();
    let mut receipts = Vec::new();
    let mut letters = Vec::new();
    let mut reach = Vec::new();

    let mut claims = Claims::new(record);
    let mut dead_letters = DeadLetters::new(record);
    let mut atomic = Atomic::default();
    let dead_letter_queues: Vec<u32> = record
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
            record.messages.collect(sent.seen, &mut all_receipts);
            record
                .operations
                .reach(sent, record.options.slack_ns, &mut reach);
            receipts.clear();
            receipts.extend(
                all_receipts
                    .iter()
                    .filter(|receipt| can_be_from(record, &reach, receipt)),
            );

            let removers = find_removers(record, sent, &reach, &all_receipts, &dead_letter_queues);
            letters.clear();
            letters.extend(record.messages.letters(sent.seen));
            let case = Case {
                id: MessageId::new(producer.id, sent.sequence),
                sent,
                receipts: &receipts,
                misrouted: all_receipts.len() != receipts.len(),
                reach: &reach,
                removers: &removers,
                letters: &letters,
            };
            let judge = Judge {
                record,
                case: &case,
            };
            report.count_checked(Invariant::Order, u64::from(!receipts.is_empty()));
            for invariant in [Invariant::SilentDuplicate, Invariant::Counts] {
                report.count_checked(invariant, u64::from(receipts.len() > 1));
            }

            judge.check_phantom(&all_receipts, &mut atomic, report);
            claims.add_moved(record, &case);
            let lost = judge.check_loss(&mut claims, &mut atomic, report);
            judge.note_missing_send(&mut atomic);
            judge.check_drained_in_doubt(&mut atomic);
            let is_already_reported = judge.check_transacted_acks(&mut atomic);
            if !is_already_reported {
                judge.check_duplicates(report);
            }
            super::place::judge(record, &case, report);
            super::outcomes::judge(record, &case, report);
            super::replays::judge_message(record, &case, report);
            dead_letters.judge(&case, report);
            super::early::judge(record, &case, report);
            if !lost {
                judge.check_stuck(&mut gaps_used[sent.queue as usize], report);
            }
            ledger.add(record, &case);
        }
    }

    count_checked_events(record, report);
    check_never_sent(record, report);
    claims.judge(record, report);
    super::browse::judge(record, &mut atomic, report);
    atomic.judge(record, report);
    super::prepared::judge(record, report);
    super::order::judge(record, report);
    super::bounds::judge(record, report);
    super::subscriptions::judge(record, report);
    super::replays::judge_totals(record, report);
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

/// Returns the indexes of the purges and deletes that could explain a message's absence.
fn find_removers(
    record: &Record,
    sent: &Sent,
    reach: &[Reached],
    receipts: &[Receipt],
    dead_letter_queues: &[u32],
) -> Vec<u32> {
    // Only a delivery or an expiry can lead to a dead-letter queue.
    let dead_letter_queues = if receipts.is_empty() && !sent.ttl {
        &[]
    } else {
        dead_letter_queues
    };
    let outcome_arrived = |receipt: &Receipt| {
        let detached = record.consumers.get(receipt.consumer).detached;
        receipt.is_confirmed()
            || detached.is_some_and(|detached| detached.orderly && detached.answered)
    };

    record.operations.removers(
        reach,
        receipts,
        dead_letter_queues,
        outcome_arrived,
        record.options.slack_ns,
    )
}

/// Returns whether the message can have been in the queue that this delivery came from.
fn can_be_from(record: &Record, reach: &[Reached], receipt: &Receipt) -> bool {
    // The message needs no move to reach its destination, so the time does not matter there.
    let destination = reach[0].queue;
    if receipt.queue == destination {
        return true;
    }

    let latest = receipt.at.saturating_add(record.options.slack_ns);
    reach
        .iter()
        .any(|reached| reached.queue == receipt.queue && reached.at <= latest)
}

/// Counts the cases of the invariants that are counted by event and not by message.
fn count_checked_events(record: &Record, report: &mut Report) {
    report.count_checked(Invariant::Phantom, record.totals.received);
    report.count_checked(Invariant::Duplicate, record.totals.acknowledged_confirmed);
    for file in record.files.iter().filter(|file| file.consumes) {
        report.count_checked(Invariant::Stuck, file.ticks);
    }
    for queue in &record.queues.all {
        report.count_checked(Invariant::Accounting, queue.quiet.len() as u64);
    }
}

/// Checks I2: every message that a client observed must have been sent in this run.
fn check_never_sent(record: &Record, report: &mut Report) {
    for &Unreadable {
        place,
        is_intact,
        queue,
    } in &record.unreadable
    {
        let what = if is_intact {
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
        let mut events: Vec<_> = receipts
            .iter()
            .map(|receipt| ("received", receipt.place))
            .collect();
        events.extend(
            record
                .messages
                .letters(*seen)
                .map(|observed| ("found", observed.place)),
        );
        let queue = receipts.first().map(|receipt| receipt.queue);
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

/// A send or acknowledgement, with the transaction that it belongs to, or `NONE`.
struct TransactedWork {
    tx: u32,
    queue: u32,
    since: u64,
    place: Place,
}

/// Runs the checks of one message.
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

    /// Checks I2: a message must not be delivered after being refused, from the wrong queue, with a
    /// different body, or before its transaction committed.
    fn check_phantom(&self, all: &[Receipt], atomic: &mut Atomic, report: &mut Report) {
        let sent = self.case.sent;
        let observed = self
            .case
            .letters
            .last()
            .map(|observed| (observed.at, observed.place));
        if let Some((at, place)) = all
            .first()
            .map(|first| (first.at, first.place))
            .or(observed)
        {
            atomic.check_visible(self.record, self.case, at, place, "received");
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

        self.check_undeliverable_here(report);
    }

    /// Checks I2: a message must not be redelivered to a link that returned it as
    /// undeliverable-here. This does not apply to messages that may have been moved.
    fn check_undeliverable_here(&self, report: &mut Report) {
        if self.case.may_have_moved()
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

    /// Collects evidence for I6 and I7: if a message that a transaction acknowledged was later
    /// redelivered or dead-lettered, that transaction did not commit.
    ///
    /// Returns true if the redelivery is itself a violation, so that its flag and count need no
    /// further checks.
    fn check_transacted_acks(&self, atomic: &mut Atomic) -> bool {
        let receipts = self.case.receipts;
        let mut is_violation = false;
        for first in receipts.iter().filter(|receipt| receipt.tx != NONE) {
            let Some(transaction) = self.record.transactions.get(first.tx) else {
                continue;
            };
            atomic.note_work(first.tx);

            // Look for a sign that the message outlived this acknowledgement.
            let again = receipts
                .iter()
                .find(|again| again.place != first.place && self.sent_after(first, again));
            let again = again.map(|again| (again.at, again.place));
            let observed = self
                .case
                .letters
                .last()
                .map(|observed| (observed.at, observed.place));
            let Some((at, place)) = again.or(observed) else {
                continue;
            };

            if self
                .record
                .may_have_purged_work(transaction, first.queue, first.end_at, at)
            {
                continue;
            }

            atomic.note_redelivered(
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
            is_violation |= transaction.undecided(at, self.slack()) || first.is_confirmed();
            if transaction.undecided(at, self.slack()) {
                let what = "redelivered although the branch that acknowledged it is in doubt";
                atomic.defer_violation(first.tx, Invariant::Prepared, self.case, &events, what);
            } else if first.is_confirmed() {
                let what = "redelivered although the transaction that acknowledged it committed";
                atomic.defer_violation(first.tx, Invariant::Duplicate, self.case, &events, what);
            }
        }

        is_violation
    }

    /// Checks I7: a queue must not be reported empty while an in-doubt branch holds the message
    /// there.
    fn check_drained_in_doubt(&self, atomic: &mut Atomic) {
        let Case { sent, receipts, .. } = self.case;
        let send = TransactedWork {
            tx: sent.tx,
            queue: sent.queue,
            since: sent.at,
            place: sent.place,
        };
        let acknowledgements = receipts.iter().map(|receipt| TransactedWork {
            tx: receipt.tx,
            queue: receipt.queue,
            since: receipt.end_at,
            place: receipt.end_place,
        });

        for TransactedWork {
            tx,
            queue,
            since,
            place,
        } in std::iter::once(send).chain(acknowledgements)
        {
            let Some(transaction) = self
                .record
                .transactions
                .get(tx)
                .filter(|transaction| transaction.prepared.is_some())
            else {
                continue;
            };

            let lost_in_restart = !sent.persistent
                && self.record.ended_between(
                    self.record.queues.get(queue).broker,
                    sent.at,
                    u64::MAX,
                );
            let excused = lost_in_restart
                || sent.damaged_at.is_some()
                || sent.ttl
                || sent.answer == Answer::Refused;
            if excused {
                continue;
            }

            let mut drained = self.record.queues.get(queue).drained.iter();
            let is_held_at = |at: u64| {
                transaction.in_doubt(at, self.slack())
                    && !self
                        .record
                        .may_have_purged_work(transaction, queue, since, at)
            };
            if let Some(empty) = drained.find(|empty| is_held_at(empty.at)) {
                let prepared = transaction
                    .prepared
                    .map_or(Place::default(), |prepared| prepared.place);
                let events = [
                    ("in the branch", place),
                    ("prepared", prepared),
                    ("seen empty", empty.place),
                ];
                let what = "held by an in-doubt branch, but its queue was reported empty";
                atomic.defer_violation(tx, Invariant::Prepared, self.case, &events, what);
                return;
            }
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

    /// Returns whether all named queues were seen empty at or after `after`. A queue that the
    /// history never mentions counts as not seen empty.
    fn was_drained(&self, names: &[String], after: u64) -> bool {
        let slack = self.options.slack_ns;
        names.iter().all(|name| {
            let last = self
                .queues
                .find(name)
                .and_then(|queue| queue.drained.last());
            last.is_some_and(|empty| empty.at + slack >= after)
        })
    }
}
