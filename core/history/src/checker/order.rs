//! Checks I5: for each producer, queue and priority, first deliveries are in send order.
//!
//! On one link, the arrival order decides. Across links, only provable cases count: a message was
//! first dispatched after a later message had already been received.
//!
//! Transactional sends are ordered by commit, and within a transaction by send order. Two commits,
//! or a commit and a plain send, are ordered only if one completed before the other was requested.
//!
//! In a queue that refuses messages, a resent message may arrive after messages that were sent
//! later.
//!
//! A returned message keeps its position: if it was certainly back before a link attached, that
//! link must get it before later messages.

use super::Spread;
use super::messages::{Answer, End, NONE, Place, Producer, Receipt, Sent};
use super::record::{OrderViolation, Record};
use super::transactions::Moment;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::{Map, Seed};
use std::cmp::Reverse;

/// Checks the order of all messages.
pub(super) fn judge(record: &Record, report: &mut Report) {
    let mut scratch = Vec::new();
    for disorder in &record.disorders {
        check_disorder(record, disorder, &mut scratch, report);
    }

    for inversion in &record.inversions {
        check_priority_inversion(record, inversion, &mut scratch, report);
    }

    for producer in &record.messages.producers {
        if producer.sent.iter().any(Sent::in_tx) {
            check_transacted_producer(record, producer, &mut scratch, report);
        }
        check_plain_sends(record, producer, &mut scratch, report);
    }
}

/// Checks a producer's non-transactional messages across links: none may be dispatched for the
/// first time after a later one has been received.
fn check_plain_sends(
    record: &Record,
    producer: &Producer,
    scratch: &mut Vec<Receipt>,
    report: &mut Report,
) {
    // The earliest observed delivery among the messages sent later, by destination queue, queue
    // of the first delivery, and priority.
    let mut later: Map<(u32, u32, u8), Receipt> = Seed::fixed(6).map();
    for sent in producer.sent.iter().rev() {
        if sent.in_tx()
            || sent.delayed
            || sent.answer == Answer::Refused
            || record.queues.get(sent.queue).filtered
        {
            continue;
        }

        record.messages.collect(sent.seen, scratch);
        let Some(&first) = scratch.first() else {
            continue;
        };
        if !record.operations.keeps_order(first.queue, sent.queue) {
            continue;
        }

        let key = (sent.queue, first.queue, sent.priority);
        let Some(seen) = later.get_mut(&key) else {
            later.insert(key, first);
            continue;
        };

        let overtaken = seen.at + record.options.slack_ns < first.from
            && seen.consumer != first.consumer
            && first.is_unflagged()
            && !may_be_unavailable(record, sent, &first, seen);
        if overtaken {
            let message = MessageId::new(producer.id, sent.sequence);
            let events = [
                ("sent", sent.place),
                ("overtaken by", seen.place),
                ("first received", first.place),
            ];
            let what = "dispatched after a later message of the same producer had been received";
            report_violation(record, message, sent, &events, what, report);
        }
        if first.at < seen.at {
            *seen = first;
        }
    }
}

/// The messages of one producer are ordered only if they agree in these fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    sent_to: u32,
    received_from: u32,
    priority: u8,
}

/// A delivery of a message that entered its queue between the moments `from` and `by`.
#[derive(Clone, Copy)]
struct Entered {
    message: MessageId,
    tx: u32,
    from: Moment,
    by: Moment,
    receipt: Receipt,
    /// The index of `receipt` among all deliveries.
    index: u32,
    /// Whether this is the first delivery of the message.
    is_first: bool,
    scope: Scope,
}

impl Entered {
    /// Returns whether this message certainly entered the queue before `other`.
    fn before(&self, other: &Entered, slack: u64) -> bool {
        if self.tx == other.tx {
            // Two non-transactional sends are compared by `check_plain_sends` instead.
            return self.tx != NONE && self.message.sequence < other.message.sequence;
        }
        self.by.certainly_precedes(other.from, slack)
    }
}

/// Checks the order for a producer that sends in transactions.
fn check_transacted_producer(
    record: &Record,
    producer: &Producer,
    scratch: &mut Vec<Receipt>,
    report: &mut Report,
) {
    let mut all = collect_deliveries(record, producer, scratch);

    all.sort_by_key(|entered| (entered.scope, entered.receipt.consumer, entered.index));
    for link in all.chunk_by(|a, b| a.scope == b.scope && a.receipt.consumer == b.receipt.consumer)
    {
        check_arrival_order(record, link, scratch, report);
    }

    all.retain(|entered| {
        let scope = entered.scope;
        entered.is_first
            && record
                .operations
                .keeps_order(scope.received_from, scope.sent_to)
    });
    all.sort_by_key(|entered| {
        (
            entered.scope,
            Reverse((entered.by, entered.message.sequence)),
        )
    });
    for queue in all.chunk_by(|a, b| a.scope == b.scope) {
        check_across_links(record, queue, report);
    }
}

/// Returns the deliveries of those messages of a producer whose order is guaranteed.
fn collect_deliveries(
    record: &Record,
    producer: &Producer,
    scratch: &mut Vec<Receipt>,
) -> Vec<Entered> {
    let mut all = Vec::new();
    for sent in &producer.sent {
        let is_ordered =
            !sent.delayed && !matches!(sent.answer, Answer::Refused | Answer::RolledBack);
        if !is_ordered || record.queues.get(sent.queue).filtered {
            continue;
        }

        record.messages.collect(sent.seen, scratch);
        let Some(first) = scratch.first().copied() else {
            continue;
        };

        // The message entered its queue after its commit was requested, or else after its send.
        let from = match record.transactions.get(sent.tx) {
            Some(transaction) => transaction.commit_from,
            None => Some(Moment::new(sent.at, sent.place)),
        };
        let Some(from) = from else {
            continue;
        };
        let by = if sent.answer == Answer::Confirmed {
            Moment::new(sent.answer_at, sent.answer_place)
        } else {
            Moment::new(first.at, first.place)
        };

        for (index, receipt) in record.messages.chain(sent.seen) {
            let entered = Entered {
                message: MessageId::new(producer.id, sent.sequence),
                tx: sent.tx,
                from,
                by,
                receipt,
                index,
                is_first: receipt.place == first.place,
                scope: Scope {
                    sent_to: sent.queue,
                    received_from: receipt.queue,
                    priority: sent.priority,
                },
            };
            all.push(entered);
        }
    }
    all
}

/// Checks the deliveries of one link, which are given in arrival order.
fn check_arrival_order(
    record: &Record,
    link: &[Entered],
    scratch: &mut Vec<Receipt>,
    report: &mut Report,
) {
    let slack = record.options.slack_ns;
    // Of the messages delivered so far, these entered the queue last. They are the candidates for
    // having overtaken the next one.
    let mut latest_plain: Option<Entered> = None;
    let mut latest_transacted: Option<Entered> = None;
    let mut last_by_tx: Map<u32, Entered> = Seed::fixed(11).map();

    for entered in link {
        let last_of_same_tx = last_by_tx.get(&entered.tx).copied();
        let overtaker = [last_of_same_tx, latest_plain, latest_transacted]
            .into_iter()
            .flatten()
            .find(|other| entered.before(other, slack));
        if let Some(overtaker) = overtaker
            && entered.receipt.is_unflagged()
        {
            let disorder = OrderViolation {
                message: entered.message,
                receipt: entered.index,
                earlier: overtaker.index,
            };
            check_disorder(record, &disorder, scratch, report);
        }

        let latest = if entered.tx == NONE {
            &mut latest_plain
        } else {
            &mut latest_transacted
        };
        if latest.is_none_or(|known| known.from < entered.from) {
            *latest = Some(*entered);
        }

        let last = last_by_tx.entry(entered.tx).or_insert(*entered);
        if last.message.sequence < entered.message.sequence {
            *last = *entered;
        }
    }
}

/// Checks first deliveries across links. They are given in descending order of the time by which
/// each message entered the queue.
fn check_across_links(record: &Record, queue: &[Entered], report: &mut Report) {
    let slack = record.options.slack_ns;
    let mut later: Vec<&Entered> = queue.iter().collect();
    later.sort_by_key(|entered| entered.from);

    // Of the messages that entered the queue after the current one, these were received first. They
    // are the candidates for having overtaken it.
    let mut seen_plain: Option<&Entered> = None;
    let mut seen_transacted: Option<&Entered> = None;
    let mut seen_by_tx: Map<u32, &Entered> = Seed::fixed(12).map();
    for entered in queue {
        while let Some(other) = later.pop_if(|other| other.from > entered.by) {
            if other.tx == NONE {
                keep_earliest(&mut seen_plain, other);
            } else {
                keep_earliest(&mut seen_transacted, other);
            }
        }

        let overtakers = [
            seen_by_tx.get(&entered.tx).copied(),
            seen_plain,
            seen_transacted,
        ]
        .into_iter()
        .flatten();
        let overtaker = overtakers.into_iter().find(|other| {
            let seen = &other.receipt;
            let first = &entered.receipt;
            seen.at.saturating_add(slack) < first.from
                && seen.consumer != first.consumer
                && entered.before(other, slack)
        });
        if let Some(overtaker) = overtaker {
            check_overtaken(record, entered, overtaker, report);
        }

        let same_tx = seen_by_tx.entry(entered.tx).or_insert(entered);
        if entered.receipt.at < same_tx.receipt.at {
            *same_tx = entered;
        }
    }
}

/// Keeps in `slot` whichever message was observed first.
fn keep_earliest<'e>(slot: &mut Option<&'e Entered>, entered: &'e Entered) {
    if slot.is_none_or(|known| entered.receipt.at < known.receipt.at) {
        *slot = Some(entered);
    }
}

/// Reports a first delivery that was overtaken on another link, unless the history explains that.
fn check_overtaken(record: &Record, entered: &Entered, overtaker: &Entered, report: &mut Report) {
    let first = &entered.receipt;
    let seen = &overtaker.receipt;
    let Some(sent) = record.messages.sent(entered.message) else {
        return;
    };
    if first.is_unflagged() && !may_be_unavailable(record, sent, first, seen) {
        let events = [
            ("sent", sent.place),
            ("overtaken by", seen.place),
            ("first received", first.place),
        ];
        let what = "dispatched after a message that entered the queue later had been received";
        report_violation(record, entered.message, sent, &events, what, report);
    }
}

/// Reports a delivery that was overtaken on its own link, unless the history explains that.
fn check_disorder(
    record: &Record,
    disorder: &OrderViolation,
    scratch: &mut Vec<Receipt>,
    report: &mut Report,
) {
    let message = disorder.message;
    let receipt = record.messages.receipts[disorder.receipt as usize];
    let earlier = record.messages.receipts[disorder.earlier as usize];
    let Some(sent) = record.messages.sent(message) else {
        return;
    };
    if !record.operations.keeps_order(receipt.queue, sent.queue) {
        return;
    }

    record.messages.collect(sent.seen, scratch);

    // A message that was delivered earlier may have been returned only after the later one was
    // dispatched.
    let came_back = scratch.iter().any(|other| {
        other.place != receipt.place
            && !certainly_back(record, other, &receipt)
            && (if other.consumer == receipt.consumer {
                other.place < receipt.place
            } else {
                other.at <= receipt.at + record.options.slack_ns
            })
    });
    if !came_back
        && sent.answer != Answer::Refused
        && !may_be_unavailable(record, sent, &receipt, &earlier)
    {
        let events = [
            ("sent", sent.place),
            ("overtaken by", earlier.place),
            ("first received", receipt.place),
        ];
        let what = "delivered after a later message of the same producer on the same link";
        report_violation(record, message, sent, &events, what, report);
    }
}

/// Checks a priority inversion: a message followed one of lower priority on the same link, although
/// it was confirmed before the credit for that one existed. This is a violation only if it was the
/// message's first delivery, no other consumer can have held it meanwhile, and no operator acted on
/// the queue.
fn check_priority_inversion(
    record: &Record,
    inversion: &OrderViolation,
    scratch: &mut Vec<Receipt>,
    report: &mut Report,
) {
    let message = inversion.message;
    let receipt_at = |index: u32| record.messages.receipts[index as usize];
    let receipt = receipt_at(inversion.receipt);
    let lower = receipt_at(inversion.earlier);
    let Some(sent) = record.messages.sent(message) else {
        return;
    };
    if receipt.queue != sent.queue
        || record.queues.get(sent.queue).spans_brokers()
        || record.queues.get(sent.queue).filtered
        || record.operations.touched(sent.queue)
        || may_be_unavailable(record, sent, &receipt, &lower)
    {
        return;
    }

    record.messages.collect(sent.seen, scratch);
    if scratch
        .first()
        .is_none_or(|first| first.place != receipt.place)
    {
        return;
    }

    let events = [
        ("sent", sent.place),
        ("confirmed", sent.answer_place),
        ("overtaken by", lower.place),
        ("first received", receipt.place),
    ];
    let what = "ready, but delivered after a message of lower priority on the same link";
    report_violation(record, message, sent, &events, what, report);
}

/// Returns whether `earlier` was certainly back in its queue before the link of `later` attached,
/// because its own link was closed and the broker replied. A delivery that was returned in a
/// transaction waits for that transaction instead, and does not count.
fn certainly_back(record: &Record, earlier: &Receipt, later: &Receipt) -> bool {
    let link = record.consumers.get(earlier.consumer);
    let next = record.consumers.get(later.consumer);
    let back_at = link
        .detached
        .filter(|detached| detached.orderly && detached.answered)
        .map(|detached| detached.answered_at);
    earlier.consumer != later.consumer
        && earlier.returned_in == NONE
        && matches!(earlier.end, End::Open | End::Released | End::Declined)
        && back_at.is_some_and(|at| at + record.options.slack_ns < next.attached_at)
}

/// Returns whether the message may have entered its queue after later ones. That is possible if it
/// was resent after a lost connection, and the first attempt may have been refused like others in
/// that queue, with a reply that was lost.
pub(super) fn maybe_late(record: &Record, sent: &Sent) -> bool {
    sent.is_resent && record.queues.get(sent.queue).refuses
}

/// Returns whether the message may have been legitimately unavailable when `overtaker` was
/// dispatched.
fn may_be_unavailable(record: &Record, sent: &Sent, first: &Receipt, overtaker: &Receipt) -> bool {
    let slack = record.options.slack_ns;
    // Later messages pass one that had to be resent, or whose body is unreadable.
    if maybe_late(record, sent) || sent.damaged_at.is_some_and(|at| at <= overtaker.at + slack) {
        return true;
    }

    // It may have expired just before a crash, and have come back because the clock was set back
    // during the downtime.
    if sent.ttl && record.ended_between(record.queues.get(sent.queue).broker, sent.at, first.at) {
        return true;
    }

    // The message may have been in flight to another link, which released it unread when it closed.
    let here = [
        Some(sent.queue),
        Some(first.queue).filter(|queue| *queue != sent.queue),
    ];
    here.into_iter()
        .flatten()
        .flat_map(|queue| &record.queues.get(queue).unread)
        .any(|unread| {
            unread.consumer != first.consumer
                && unread.attached_at <= overtaker.at + slack
                && unread.released_by + slack >= sent.at
                && unread.detached_at <= first.at + slack
        })
}

/// Reports a violation of I5, unless the queue's messages take several routes and have no order.
fn report_violation(
    record: &Record,
    message: MessageId,
    sent: &Sent,
    events: &[(&'static str, Place)],
    sentence: &'static str,
    report: &mut Report,
) {
    if record.queues.get(sent.queue).spread != Some(Spread::AnyRoute) {
        record.violation(
            report,
            Invariant::Order,
            Some(message),
            Some(sent.queue),
            events,
            sentence,
        );
    }
}
