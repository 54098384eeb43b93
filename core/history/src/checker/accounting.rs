//! Checks I12: the broker's counters must agree with what the clients observed.
//!
//! An unanswered request may or may not have taken effect, so each counter has a range of allowed
//! values. A negative value, or one outside that range, is a violation. Each counter is checked
//! separately.

use super::judge::Case;
use super::messages::{Answer, End, NONE, Receipt};
use super::operators::{Operation, OperationKind};
use super::queues::{Queues, Reading};
use super::record::Record;
use super::transactions::Transaction;
use crate::report::{Invariant, Report};

/// The inclusive range of values that a counter may have.
#[derive(Clone, Copy, Debug, Default)]
struct Bounds {
    least: i64,
    most: i64,
}

impl Bounds {
    /// Counts one message. An uncertain one raises only the upper bound.
    fn add(&mut self, presence: Certainty) {
        self.least += i64::from(presence == Certainty::Yes);
        self.most += i64::from(presence != Certainty::No);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Certainty {
    No,
    Maybe,
    Yes,
}

/// The ranges that the history allows for one reading of a queue's counters.
#[derive(Clone, Copy, Debug)]
struct Expected {
    reading: Reading,
    depth: Bounds,
    enqueued: Bounds,
    acknowledged: Bounds,
    dead_lettered: Bounds,
}

/// Maximum number of quiet readings checked per queue. If there are more, the latest ones are
/// checked.
pub(super) const READINGS_MAX: usize = 64;

/// The allowed counter ranges for each quiet reading, by queue.
#[derive(Debug)]
pub(super) struct Ledger {
    expectations: Vec<Vec<Expected>>,
}

impl Ledger {
    pub(super) fn new(queues: &Queues) -> Ledger {
        let expectations = queues.all.iter().map(|queue| {
            let quiet = queue
                .readings
                .iter()
                .filter(|reading| reading.counters.quiet);
            quiet
                .skip(queue.quiet.len().saturating_sub(READINGS_MAX))
                .map(|&reading| Expected::new(reading))
                .collect()
        });
        Ledger {
            expectations: expectations.collect(),
        }
    }

    /// Adds one message to the ranges of every reading that it may affect.
    pub(super) fn add(&mut self, record: &Record, case: &Case<'_>) {
        for reached in case.reach {
            let is_destination = reached.queue == case.sent.queue;
            for expected in &mut self.expectations[reached.queue as usize] {
                let known = Known {
                    record,
                    case,
                    at: expected.reading.at,
                };

                // A move reports only how many messages it moved, so this message may be in any
                // queue that it can have reached.
                let moved = case
                    .reach
                    .iter()
                    .any(|other| other.queue != case.sent.queue && other.at <= known.at);
                let here = |certainty: Certainty| {
                    if moved && certainty != Certainty::No {
                        Certainty::Maybe
                    } else if is_destination {
                        certainty
                    } else {
                        Certainty::No
                    }
                };
                let present = match known.present() {
                    Certainty::Yes if known.may_be_removed() => Certainty::Maybe,
                    present => present,
                };
                expected.depth.add(here(present));
                expected.enqueued.add(if is_destination {
                    known.stored()
                } else {
                    here(known.stored())
                });
                expected.acknowledged.add(here(known.acknowledged()));
                expected.dead_lettered.add(here(known.dead_lettered()));
            }
        }
    }

    /// Compares every reading with its allowed ranges.
    pub(super) fn judge(&self, record: &Record, report: &mut Report) {
        for (number, (queue, expectations)) in
            record.queues.all.iter().zip(&self.expectations).enumerate()
        {
            for reading in &queue.readings {
                check_not_negative(record, number as u32, reading, report);
            }

            for expected in expectations {
                // Purges report how many messages they removed, so subtract that from the depth.
                let at = expected.reading.at;
                let since = queue.drained_before(at).unwrap_or(0);
                let mut expected = *expected;
                let purged = i64::try_from(record.operations.purged(number as u32, since, at))
                    .unwrap_or(i64::MAX);
                expected.depth.least = expected.depth.least.saturating_sub(purged).max(0);
                expected.depth.most = expected.depth.most.saturating_sub(purged);

                // A queue that was deleted and recreated restarts its totals.
                expected.reading.totals_were_reset |=
                    record.operations.may_have_been_deleted(number as u32, at);
                expected.judge(record, number as u32, report);
            }
        }
    }
}

impl Expected {
    fn new(reading: Reading) -> Expected {
        let none = Bounds::default();
        Expected {
            reading,
            depth: none,
            enqueued: none,
            acknowledged: none,
            dead_lettered: none,
        }
    }

    fn judge(&self, record: &Record, queue: u32, report: &mut Report) {
        let counters = &self.reading.counters;
        let mut bounded = vec![("depth", counters.depth, self.depth)];
        let up_to_depth = Bounds {
            least: 0,
            most: self.depth.most,
        };
        bounded.push(("ready", counters.ready, up_to_depth));
        let acquired = if self.reading.unattended {
            Bounds::default()
        } else {
            up_to_depth
        };
        bounded.push(("acquired", counters.acquired, acquired));

        // Totals restart with the broker process, so they are checked only until it first ends.
        if !self.reading.totals_were_reset {
            bounded.push(("enqueued", counters.enqueued, self.enqueued));
            bounded.push(("acknowledged", counters.acknowledged, self.acknowledged));
            bounded.push(("dead_lettered", counters.dead_lettered, self.dead_lettered));
        }

        for (name, value, Bounds { least, most }) in bounded {
            if let Some(value) = value
                && value >= 0
                && !(least..=most).contains(&value)
            {
                let range = if least == most {
                    least.to_string()
                } else {
                    format!("{least} to {most}")
                };
                let what = format!("counter {name} is {value}, but the history implies {range}");
                report_violation(record, queue, &self.reading, report, &what);
            }
        }
    }
}

fn check_not_negative(record: &Record, queue: u32, reading: &Reading, report: &mut Report) {
    let counters = &reading.counters;
    let named = [
        ("depth", counters.depth),
        ("ready", counters.ready),
        ("acquired", counters.acquired),
        ("enqueued", counters.enqueued),
        ("acknowledged", counters.acknowledged),
        ("dead_lettered", counters.dead_lettered),
    ];
    for (name, value) in named {
        if let Some(value) = value
            && value < 0
        {
            let what = format!("counter {name} is negative: {value}");
            report_violation(record, queue, reading, report, &what);
        }
    }
}

fn report_violation(
    record: &Record,
    queue: u32,
    reading: &Reading,
    report: &mut Report,
    sentence: &str,
) {
    record.violation(
        report,
        Invariant::Accounting,
        None,
        Some(queue),
        &[("counters", reading.place)],
        sentence,
    );
}

/// What the history shows about one message at a quiet time `at`, when nothing was in flight.
pub(super) struct Known<'r> {
    pub(super) record: &'r Record,
    pub(super) case: &'r Case<'r>,
    pub(super) at: u64,
}

impl Known<'_> {
    fn seen_before(&self) -> impl Iterator<Item = &Receipt> {
        self.case
            .receipts
            .iter()
            .filter(|receipt| receipt.at <= self.at)
    }

    /// Returns whether the broker had stored the message.
    fn stored(&self) -> Certainty {
        let sent = self.case.sent;
        if matches!(sent.answer, Answer::Refused | Answer::RolledBack) || sent.at > self.at {
            return Certainty::No;
        }
        if let Some(transaction) = self.record.transactions.get(sent.tx) {
            return self.stored_in(transaction);
        }

        let confirmed = sent.answer == Answer::Confirmed;

        // Nothing was in flight, so a message that was observed later must already have been
        // stored.
        if confirmed || self.case.was_observed() {
            Certainty::Yes
        } else {
            Certainty::Maybe
        }
    }

    /// Like `stored`, for a message sent in a transaction, which may be in doubt even at a quiet
    /// time.
    fn stored_in(&self, transaction: &Transaction) -> Certainty {
        let sent = self.case.sent;
        if transaction
            .commit_from
            .is_none_or(|commit| commit.at > self.at)
        {
            return Certainty::No;
        }

        let confirmed = sent.answer == Answer::Confirmed && sent.answer_at <= self.at;

        // A local transaction whose commit was requested is decided once nothing is in flight.
        let seen = if transaction.is_branch() {
            self.seen_before().next().is_some()
        } else {
            self.case.was_observed()
        };
        if confirmed || seen {
            Certainty::Yes
        } else {
            Certainty::Maybe
        }
    }

    /// Returns whether an acknowledgement of the message had taken effect.
    fn acknowledged(&self) -> Certainty {
        let mut known = Certainty::No;
        for receipt in self
            .seen_before()
            .filter(|receipt| receipt.end_at <= self.at)
        {
            match receipt.end {
                End::Acknowledged if receipt.is_confirmed() && receipt.confirm_at <= self.at => {
                    return Certainty::Yes;
                }
                End::Acknowledged | End::AcknowledgedInTx if receipt.tx != NONE => {
                    let transaction = self.record.transactions.get(receipt.tx);
                    let commit_requested = transaction
                        .and_then(|transaction| transaction.commit_from)
                        .is_some_and(|commit| commit.at <= self.at);
                    if commit_requested {
                        known = Certainty::Maybe;
                    }
                }
                End::Acknowledged if self.outcome_arrived(receipt) => return Certainty::Yes,
                End::Acknowledged | End::AcknowledgedInTx => known = Certainty::Maybe,
                _ => {}
            }
        }

        if known == Certainty::No && self.lost_presettled() {
            known = Certainty::Maybe;
        }
        known
    }

    /// Returns whether the message may have been in flight to a pre-settled link when that ended,
    /// in any queue that it can have reached. It then counts as acknowledged although no client saw
    /// it.
    fn lost_presettled(&self) -> bool {
        let lost = |queue| {
            self.record
                .queues
                .get(queue)
                .lost_presettled(self.case.sent.at, self.at)
        };
        self.case.reach.iter().any(|reached| lost(reached.queue))
    }

    /// Returns whether the delivery's outcome certainly reached the broker and was kept: it was
    /// confirmed, or neither the link nor the broker failed.
    fn outcome_arrived(&self, receipt: &Receipt) -> bool {
        if receipt.is_confirmed() && receipt.confirm_at <= self.at {
            return true;
        }

        let consumer = self.record.consumers.get(receipt.consumer);
        let broken = consumer
            .detached
            .filter(|detached| !(detached.orderly && detached.answered));
        let broker = self.record.queues.get(receipt.queue).broker;

        // A pre-settled delivery is settled when the broker sends it, which may be long before it
        // is observed.
        let since = if consumer.presettled {
            receipt.from
        } else {
            receipt.end_at
        };
        broken.is_none_or(|detached| detached.at > self.at)
            && !self.record.ended_between(broker, since, self.at)
    }

    /// Returns whether the message had been dead-lettered.
    fn dead_lettered(&self) -> Certainty {
        let found = self.case.letters.iter().find(|observed| observed.dead);
        if let Some(observed) = found {
            return if observed.at <= self.at {
                Certainty::Yes
            } else {
                Certainty::Maybe
            };
        }

        let tried = self.seen_before().any(|receipt| match receipt.end {
            End::Rejected | End::Failed | End::RolledBack => true,
            End::Open => self
                .record
                .consumers
                .get(receipt.consumer)
                .detached
                .is_some_and(|detached| !detached.orderly),
            End::Acknowledged | End::AcknowledgedInTx => !self.outcome_arrived(receipt),
            // A release in a transaction may have been rolled back, which counts as an attempt.
            End::Released | End::Declined => receipt.returned_in != NONE,
        });
        if tried {
            Certainty::Maybe
        } else {
            Certainty::No
        }
    }

    /// Returns the time by which the send was certainly no longer in flight: it was answered, its
    /// connection or process was gone, or a quiet reading followed.
    fn in_flight_until(&self) -> Option<u64> {
        let sent = self.case.sent;
        let transaction = self.record.transactions.get(sent.tx);
        let answered = sent.answer_place.is_some().then_some(sent.answer_at);

        // A branch outlives its process, because others can still decide it.
        let in_branch = transaction.is_some_and(|transaction| transaction.is_branch());
        let process_replaced = if in_branch {
            None
        } else {
            self.record.files[sent.place.file()].replaced_at
        };
        let asked =
            transaction.map_or(sent.at, |transaction| transaction.last_asked().max(sent.at));
        let quiet = self.record.queues.get(sent.queue).quiet_after(asked);
        [answered, process_replaced, quiet]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns whether the message was in its queue, in any state.
    fn present(&self) -> Certainty {
        let sent = self.case.sent;
        let stored = self.stored();
        if stored == Certainty::No {
            return Certainty::No;
        }

        // The message is absent if its queue was seen empty after the send had completed.
        let send_completed_at = self.in_flight_until();
        let queue = self.record.queues.get(sent.queue);
        let seen_empty = queue
            .drained_before(self.at)
            .is_some_and(|drained| send_completed_at.is_some_and(|at| at <= drained));
        if seen_empty && sent.damaged_at.is_none() {
            return Certainty::No;
        }
        if self
            .case
            .letters
            .iter()
            .any(|observed| observed.at <= self.at)
        {
            return Certainty::No;
        }

        match self.acknowledged() {
            Certainty::Yes => return Certainty::No,
            Certainty::Maybe => return Certainty::Maybe,
            Certainty::No => {}
        }

        let doubtful = stored == Certainty::Maybe
            || sent.ttl
            || sent.damaged_at.is_some()
            || self.case.misrouted
            || !self.case.letters.is_empty()
            || self.dead_lettered() != Certainty::No
            || (!sent.persistent && self.record.ended_between(queue.broker, sent.at, self.at))
            || self.lost_presettled();
        if doubtful {
            Certainty::Maybe
        } else {
            Certainty::Yes
        }
    }

    /// Returns whether a delete, or a purge without a reply, may have removed the message. Purges
    /// with a known count are subtracted from the depth as a whole instead.
    fn may_be_removed(&self) -> bool {
        self.removers().any(|operation| {
            operation.messages.is_none() || operation.what == OperationKind::Delete
        })
    }

    fn removers(&self) -> impl Iterator<Item = &Operation> {
        let all = self
            .case
            .removers
            .iter()
            .map(|index| &self.record.operations.all[*index as usize]);
        all.filter(|operation| operation.at <= self.at)
    }

    /// Returns whether the message may be held by an undecided branch that acknowledged it.
    fn may_be_held_by_branch(&self) -> bool {
        self.case
            .receipts
            .iter()
            .filter(|receipt| receipt.tx != NONE && receipt.end_at <= self.at)
            .any(|receipt| {
                let transaction = self.record.transactions.get(receipt.tx);
                transaction.is_some_and(|transaction| {
                    transaction.is_branch() && !transaction.is_completed_at(self.at)
                })
            })
    }

    /// Returns whether the message must exist, either in its own queue or in a dead-letter queue.
    pub(super) fn must_exist(&self) -> bool {
        let Case {
            sent,
            letters,
            misrouted,
            ..
        } = self.case;
        let queue = self.record.queues.get(sent.queue);
        sent.answer == Answer::Confirmed
            && sent.answer_at <= self.at
            && !(sent.ttl
                || sent.damaged_at.is_some()
                || *misrouted
                || self.may_be_held_by_branch())
            && self.removers().next().is_none()
            && self.acknowledged() == Certainty::No
            && !letters.iter().any(|observed| observed.at <= self.at)
            && (sent.persistent || !self.record.ended_between(queue.broker, sent.at, self.at))
            && !self.lost_presettled()
    }
}
