//! Checks messages that only an operator can explain: missing ones, which must have been purged or
//! deleted, and those in a queue that they were not sent to, which must have been moved. An
//! operation that reported a message count explains at most that many.

use super::explain::Explanation;
use super::judge::Case;
use super::messages::Place;
use super::operators::OperationKind;
use super::record::Record;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::SortedMap;

#[derive(Debug)]
struct Claim {
    message: MessageId,
    queue: u32,
    events: Vec<(&'static str, Place)>,
    operations: Vec<u32>,
}

/// Collects the messages that need an operator's action to explain them, so that they can be
/// matched to operations at the end.
#[derive(Debug)]
pub(super) struct Claims {
    missing: Vec<Claim>,
    moved: Vec<Claim>,
    /// Observations of each message by browsers: the queue, time and event.
    shown: SortedMap<MessageId, Vec<(u32, u64, Place)>>,
}

impl Claims {
    pub(super) fn new(record: &Record) -> Claims {
        let mut shown: SortedMap<MessageId, Vec<(u32, u64, Place)>> = SortedMap::new();
        if record
            .operations
            .all
            .iter()
            .any(|operation| matches!(operation.what, OperationKind::Move(_)))
        {
            for browsed in &record.browsed {
                let queue = record.browsers[&browsed.consumer].queue;
                shown
                    .entry(browsed.message)
                    .or_default()
                    .push((queue, browsed.at, browsed.place));
            }
        }
        Claims {
            missing: Vec::new(),
            moved: Vec::new(),
            shown,
        }
    }

    /// Adds a missing message that a purge or delete could explain.
    pub(super) fn add_missing(&mut self, case: &Case<'_>, events: &[(&'static str, Place)]) {
        let message = case.id;
        let queue = case.sent.queue;
        let operations = case.removers.to_vec();
        self.missing.push(Claim {
            message,
            queue,
            events: events.to_vec(),
            operations,
        });
    }

    /// Adds a claim for each queue in which the message was seen without having been sent there.
    pub(super) fn add_moved(&mut self, record: &Record, case: &Case<'_>) {
        if !case.may_have_moved() {
            return;
        }

        let slack = record.options.slack_ns;
        for reached in &case.reach[1..] {
            let received = case
                .receipts
                .iter()
                .filter(|receipt| receipt.queue == reached.queue);
            let received = received.map(|receipt| (receipt.at, receipt.place));
            let shown = self.shown.get(&case.id).into_iter().flatten();
            let shown = shown
                .filter(|(queue, ..)| *queue == reached.queue)
                .map(|(_, at, place)| (*at, *place));
            let Some((at, place)) = received.chain(shown).min() else {
                continue;
            };

            let operations = record
                .operations
                .movers(case.reach, reached.queue, at, slack);
            let events = vec![("sent", case.sent.place), ("seen", place)];
            self.moved.push(Claim {
                message: case.id,
                queue: reached.queue,
                events,
                operations,
            });
        }
    }

    pub(super) fn judge(&self, record: &Record, report: &mut Report) {
        let lost = "confirmed but missing, and operators removed fewer messages than are missing";
        explain(record, &self.missing, Invariant::Lost, lost, report);
        let phantom = "found in a queue that it was not sent to, and operators moved fewer messages than arrived there";
        explain(record, &self.moved, Invariant::Phantom, phantom, report);
    }
}

fn explain(
    record: &Record,
    claims: &[Claim],
    invariant: Invariant,
    sentence: &'static str,
    report: &mut Report,
) {
    let mut explanation = Explanation::new(
        record
            .operations
            .all
            .iter()
            .map(|operation| operation.messages),
    );
    for claim in claims {
        if explanation.try_assign(claim.operations.clone()) {
            continue;
        }

        let operations = claim
            .operations
            .iter()
            .map(|index| &record.operations.all[*index as usize]);
        let mut events = claim.events.clone();
        events.extend(
            operations
                .take(4)
                .map(|operation| ("operator", operation.place)),
        );
        record.violation(
            report,
            invariant,
            Some(claim.message),
            Some(claim.queue),
            &events,
            sentence,
        );
    }
}
