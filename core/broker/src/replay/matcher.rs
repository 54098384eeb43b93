//! Decides which retained messages a job takes, and describes them for it.

use super::wire::{Count, Narrowing, OriginMark, Original, ReplayScope, Response, Selection};
use super::{has_left, to_wall_ms};
use packhorse_content::MessageFields;
use packhorse_content::amqp091::Mark;
use packhorse_content::replay::replay_of;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    EarlierList, HandedOver, JobContent, JobFilter, JobMessage, ListId, SourceList,
};
use packhorse_engine::queues::InTransit;
use packhorse_engine::retained::{Found, OutcomeKind, RetainedMessage, Section};
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{BrokerId, Head, LargeId, Overlay, QueueId, Reason, Sequence, SortedMap};
use packhorse_selector::Selector;

/// A page ends with the message that takes it to this size.
const PAGE_BYTES: usize = 3 << 19;
/// How far the wall clocks of two nodes may differ.
const CLOCK_ERROR_MS: u64 = 1_000;

/// What an operator has asked of the messages.
struct Conditions<'a> {
    filter: &'a JobFilter,
    selector: Option<Selector>,
    /// In ascending order. Empty means all.
    sequences: &'a [Sequence],
}

impl<'a> Conditions<'a> {
    /// Returns `None` if the selector is invalid.
    fn new(filter: &'a JobFilter, sequences: &'a [Sequence]) -> Option<Conditions<'a>> {
        let selector = filter.selector.as_deref().map(Selector::parse);
        Some(Conditions {
            filter,
            selector: selector.transpose().ok()?,
            sequences,
        })
    }

    fn hold_for(&self, message: &RetainedMessage, departure: HandedOver) -> bool {
        (self.sequences.is_empty() || self.sequences.binary_search(&message.sequence).is_ok())
            && self.is_in_period(departure.left_ms)
            && self.wants_outcome(outcome_words(message.outcome.kind))
            && self.matches(message, Some(&message.overlay))
    }

    fn is_in_period(&self, left_ms: u64) -> bool {
        let filter = self.filter;
        (filter.since_ms.unwrap_or(0)..=filter.until_ms.unwrap_or(u64::MAX)).contains(&left_ms)
    }

    fn wants_outcome<'w>(&self, mut words: impl Iterator<Item = &'w str>) -> bool {
        let wanted = &self.filter.outcomes;
        wanted.is_empty() || words.any(|word| wanted.iter().any(|other| other == word))
    }

    fn matches(&self, message: &RetainedMessage, overlay: Option<&Overlay>) -> bool {
        let Some(selector) = &self.selector else {
            return true;
        };
        let start = message.content.as_deref().unwrap_or_default();
        let fields = MessageFields::new(&message.head, start, message.bytes);
        selector.matches(&fields.with_history(message.deliveries.saturating_sub(1), overlay))
    }
}

/// Returns the words that select an outcome.
fn outcome_words(kind: OutcomeKind) -> impl Iterator<Item = &'static str> {
    let has_expired = kind == OutcomeKind::DeadLettered(Reason::Expired);
    let also = has_expired.then_some(Reason::Expired.as_str());
    std::iter::once(kind.as_str()).chain(also)
}

/// An earlier replay whose copies are still in the target.
struct Earlier<'a> {
    mark: String,
    conditions: Conditions<'a>,
    /// How far it has read this list, if at all.
    list: Option<&'a EarlierList>,
}

impl Earlier<'_> {
    fn has_copied(&self, message: &RetainedMessage, departure: HandedOver) -> bool {
        let Some(list) = self.list else {
            return false;
        };
        let has_reached = list.cursors.as_ref().is_none_or(|cursors| {
            cursors.iter().any(|cursor| {
                cursor.left_on == departure.left_on && message.sequence < cursor.below
            })
        });

        has_reached
            && message.left_ms <= list.horizon_ms
            && replay_of(Some(&message.overlay)) != Some(&self.mark)
            && self.conditions.hold_for(message, departure)
    }
}

/// What a job does with a message.
enum Verdict {
    /// With where and when the message left.
    Take(HandedOver),
    /// An earlier replay has copied it.
    Skip,
    Ignore,
}

/// Applies a selection to the messages of a scan.
pub(super) struct Matcher<'a> {
    cx: &'a Context,
    in_transit: &'a InTransit,
    selection: &'a Selection,
    conditions: Conditions<'a>,
    earlier: Vec<Earlier<'a>>,
    /// The node that runs the job.
    reader: BrokerId,
    own_mark: Option<String>,
}

impl<'a> Matcher<'a> {
    /// Returns `None` if a selector is invalid.
    pub(super) fn new(
        cx: &'a Context,
        in_transit: &'a InTransit,
        queue: QueueId,
        selection: &'a Selection,
        narrowing: &'a Narrowing,
        reader: BrokerId,
    ) -> Option<Matcher<'a>> {
        let node = cx.storage.broker_id();
        let mut earlier = Vec::new();
        for replay in &narrowing.earlier {
            let mut lists = replay.lists.iter();
            earlier.push(Earlier {
                mark: replay.id.to_string(),
                conditions: Conditions::new(&replay.filter, &replay.sequences)?,
                list: lists.find(|list| list.id == ListId { node, queue }),
            });
        }

        Some(Matcher {
            cx,
            in_transit,
            selection,
            conditions: Conditions::new(&selection.filter, &narrowing.sequences)?,
            earlier,
            reader,
            own_mark: selection.replay.as_ref().map(|scope| scope.id.to_string()),
        })
    }

    pub(super) fn count(&self, found: &Found) -> Response {
        let mut counts = SortedMap::<BrokerId, Count>::new();
        let mut skipped = 0;
        for message in &found.messages {
            match self.judge(message) {
                Verdict::Take(HandedOver { left_on, .. }) => {
                    let count = counts.entry(left_on).or_insert(Count {
                        left_on,
                        first: message.sequence,
                        last: message.sequence,
                        messages: 0,
                        is_in_doubt: false,
                    });
                    count.last = message.sequence;
                    count.messages += 1;
                    count.is_in_doubt |= self.in_transit.contains(found.queue, message.sequence);
                }
                Verdict::Skip => skipped += 1,
                Verdict::Ignore => {}
            }
        }

        Response::Counted {
            counts: counts.into_values().collect(),
            next: found.next,
            skipped: Trailing(skipped),
        }
    }

    pub(super) fn page(&self, found: Found, left_on: BrokerId) -> Response {
        let mut messages = Vec::new();
        let mut next = found.next;
        let mut bytes = 0;
        for mut message in found.messages {
            if bytes >= PAGE_BYTES {
                next = Some(message.sequence);
                break;
            }

            if let Verdict::Take(departure) = self.judge(&message)
                && departure.left_on == left_on
            {
                self.mark_original(&mut message, found.queue, departure);
                let message = export(message, departure);
                bytes += variable_bytes(&message);
                messages.push(message);
            }
        }
        Response::Page { messages, next }
    }

    /// Names a message in its own overlay, which its replayed copy inherits.
    fn mark_original(&self, message: &mut RetainedMessage, queue: QueueId, departure: HandedOver) {
        let Some(scope) = &self.selection.replay else {
            return;
        };

        let original = Original {
            list: ListId {
                node: self.cx.storage.broker_id(),
                queue,
            },
            left_ms: departure.left_ms,
            retained_ms: message.left_ms,
            is_same_queue: scope.fills_own_queue,
            outcomes: Trailing(
                outcome_words(message.outcome.kind)
                    .map(String::from)
                    .collect(),
            ),
        };
        message.overlay.annotations =
            Mark::ReplayOriginal.add_to_overlay(&message.overlay, &original.encode());
    }

    fn judge(&self, message: &RetainedMessage) -> Verdict {
        let departure = HandedOver::of(&message.overlay).unwrap_or(HandedOver {
            left_on: self.cx.storage.broker_id(),
            arrived_ms: to_wall_ms(self.cx, message.head.arrived_ms),
            left_ms: to_wall_ms(self.cx, message.left_ms),
        });

        let is_selected = self.conditions.hold_for(message, departure)
            && !self.is_redundant_copy(message)
            && (!self.selection.is_undo_only || self.restoring_node(message) == self.reader);
        if !is_selected {
            return Verdict::Ignore;
        }

        let mut earlier = self.earlier.iter();
        if earlier.any(|replay| replay.has_copied(message, departure)) {
            return Verdict::Skip;
        }
        Verdict::Take(departure)
    }

    /// Returns the only node whose restore takes a message.
    fn restoring_node(&self, message: &RetainedMessage) -> BrokerId {
        match OriginMark::of(&message.overlay) {
            Some(OriginMark::Fetched { list, .. }) if !has_left(self.cx, list.node) => list.node,
            _ => self.cx.storage.broker_id(),
        }
    }

    /// Returns whether a message is a replayed copy of one that this replay selects too. Each replay
    /// of a period would otherwise have twice the messages of the one before.
    fn is_redundant_copy(&self, message: &RetainedMessage) -> bool {
        let (Some(own_mark), Some(mark)) = (&self.own_mark, replay_of(Some(&message.overlay)))
        else {
            return false;
        };
        if mark == own_mark {
            return true;
        }

        // The originals of such a replay are skipped, so a copy that has left stands for its own.
        let is_of_earlier = self.earlier.iter().any(|replay| replay.mark == mark);
        if is_of_earlier || !self.conditions.sequences.is_empty() {
            return false;
        }

        let encoded = Mark::ReplayOriginal.read_overlay(&message.overlay);
        let Ok(original) = Original::decode(encoded.unwrap_or_default()) else {
            return false;
        };
        let scope = self.selection.replay.as_ref();
        let is_retained = scope.is_some_and(|scope| reaches_back_to(scope, &original));

        // The original has its own outcome, and lacks the mark that a selector may ask for.
        let outcomes = original.outcomes.0.iter().map(String::as_str);
        is_retained
            && self.conditions.is_in_period(original.left_ms)
            && self.conditions.wants_outcome(outcomes)
            && self.conditions.matches(message, None)
    }
}

/// Returns whether the retained messages that a replay reads go back far enough to include
/// `original`, of which an earlier replay made a copy.
fn reaches_back_to(scope: &ReplayScope, original: &Original) -> bool {
    let own_list = scope.lists.iter().find(|list| list.id == original.list);
    if let Some(oldest_ms) = own_list.and_then(|list| list.oldest_ms) {
        return oldest_ms <= original.retained_ms;
    }

    // A drain may have moved the original to any other list, so only the wall clocks can tell.
    let age_ms = scope.started_ms.saturating_sub(original.left_ms);
    let is_as_old = |list: &SourceList| {
        list.oldest_ms.is_some_and(|oldest_ms| {
            list.horizon_ms.saturating_sub(oldest_ms) + CLOCK_ERROR_MS >= age_ms
        })
    };
    original.is_same_queue && scope.lists.iter().any(is_as_old)
}

fn export(message: RetainedMessage, departure: HandedOver) -> JobMessage {
    let content = match (message.file, message.content) {
        (Some(LargeId(id)), _) => JobContent::File {
            id,
            length: message.bytes,
        },
        (None, Some(bytes)) => JobContent::Body(bytes),
        (None, None) => JobContent::Unreadable,
    };
    let mut outcome = message.outcome.encode().to_vec();
    message.periods.put(&mut outcome);

    JobMessage {
        sequence: message.sequence,
        is_undoable: message.section == Section::Undo,
        head: Head {
            arrived_ms: departure.arrived_ms,
            ..message.head
        },
        overlay: message.overlay,
        deliveries: message.deliveries,
        left_ms: departure.left_ms,
        outcome: outcome.into(),
        content,
    }
}

/// Returns the size of the parts of a message that its producer or consumer can make large.
///
/// A file counts although it is sent later. A full disk spares all of a job's last page, so that
/// page must not stand for much more than its own size.
fn variable_bytes(message: &JobMessage) -> usize {
    let body = match &message.content {
        JobContent::Body(bytes) => bytes.len(),
        JobContent::File { length, .. } => *length as usize,
        JobContent::Unreadable => 0,
    };
    let letter = message.overlay.dead_letter.as_ref();
    let detail = letter.map_or(0, |letter| letter.detail.len());
    body + detail + message.overlay.annotations.len() + message.outcome.len()
}
