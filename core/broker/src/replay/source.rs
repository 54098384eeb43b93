//! Answers a job's requests on the shard that owns the queue. It keeps nothing between two requests.

use super::wire::{
    CHUNK_BYTES, Count, HOLD_MS, ListRequest, OriginMark, Original, ReplayScope, Request, Response,
    Selection,
};
use super::{has_left, target, to_broker_ms, to_wall_ms};
use bytes::Bytes;
use packhorse_content::amqp091::Mark;
use packhorse_content::replay::replay_of;
use packhorse_content::{FIELDS_BYTES, MessageFields};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, HandedOver, JobContent, JobMessage, ListId, SourceList};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::{
    Asker, Found, ListReport, OutcomeKind, Query, RetainedMessage, RetainedScan, Section,
};
use packhorse_engine::storage::Client;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, Head, LargeId, Overlay, QueueId, Reason, SortedMap};
use packhorse_selector::Selector;

/// Maximum requests that wait for the store, on each shard.
const MAX_REQUESTS: usize = 64;
/// A page ends with the message that takes it to this size.
const PAGE_BYTES: usize = 3 << 19;
/// How far two conversions of one broker time may differ.
const ROUNDING_MS: u64 = 2;
/// How far the wall clocks of two nodes may differ.
const CLOCK_ERROR_MS: u64 = 1_000;

/// The requests that wait for the store, by their token.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    waiting: SortedMap<u64, (Caller, ListRequest)>,
    last_token: u64,
}

impl Readers {
    pub(super) fn serve(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        caller: Caller,
        id: QueueId,
        payload: &[u8],
    ) {
        let request = match (Request::decode(payload), queues.get(id)) {
            (
                Ok(Request::List {
                    request: ListRequest::Hold,
                    ..
                }),
                _,
            ) => {
                queues.retention(cx).postpone_expiry(id, HOLD_MS);
                return cx.respond(caller, Response::Busy.encode());
            }
            (Ok(Request::List { request, .. }), _) if self.waiting.len() < MAX_REQUESTS => request,
            (Ok(Request::Capacity(_)), Some(queue)) => {
                let free = target::free_capacity(queue);
                return cx.respond(caller, Response::Capacity(free).encode());
            }
            _ => return cx.respond(caller, Response::Busy.encode()),
        };

        self.last_token += 1;
        let token = self.last_token;
        self.waiting.insert(token, (caller, request.clone()));

        let query = match request {
            ListRequest::Count(selection) => Query::Scan(scan(cx, &selection)),
            ListRequest::Read { selection, .. } => {
                let mut scan = scan(cx, &selection);
                scan.content_bytes = scan.content_bytes.max(1);
                Query::Scan(scan)
            }
            ListRequest::Hold => unreachable!("a hold is answered at once"),
            ListRequest::Erase(sequences) => Query::Erase(sequences),
            ListRequest::Chunk {
                file,
                offset,
                length,
            } => {
                let files = cx.storage.large();
                files.read(
                    Client::Replay(token),
                    LargeId(file),
                    offset,
                    length.min(CHUNK_BYTES),
                );
                return;
            }
        };
        queues.retention(cx).ask(id, Asker::Replay(token), query);
    }

    pub(super) fn on_file_read(&mut self, cx: &mut Context, token: u64, bytes: Option<Bytes>) {
        if let Some((caller, _)) = self.waiting.remove(&token) {
            cx.respond(caller, Response::Chunk(bytes).encode());
        }
    }

    pub(crate) fn on_found(&mut self, cx: &mut Context, token: u64, mut found: Found) {
        let Some((caller, request)) = self.waiting.remove(&token) else {
            return;
        };

        if cx.in_transit.is_asking(found.queue) {
            return cx.respond(caller, Response::Busy.encode());
        }
        for withheld in cx.in_transit.withheld(found.queue, &cx.members) {
            found
                .messages
                .retain(|message| !withheld.contains(&message.sequence));
        }

        let response = match &request {
            ListRequest::Count(selection) => {
                Matcher::new(cx, selection, caller.node).map(|matcher| matcher.count(&found))
            }
            ListRequest::Read { selection, left_on } => Matcher::new(cx, selection, caller.node)
                .map(|matcher| matcher.page(found, *left_on)),
            ListRequest::Erase(_) => Some(Response::Erased),
            ListRequest::Chunk { .. } | ListRequest::Hold => unreachable!("these are no queries"),
        };
        cx.respond(caller, response.unwrap_or(Response::Busy).encode());
    }
}

/// Describes a list of this node for a job that has not counted it yet.
pub(crate) fn source_list(cx: &Context, list: &ListReport) -> SourceList {
    SourceList {
        id: ListId {
            node: cx.storage.broker_id(),
            queue: list.queue,
        },
        oldest_ms: list.history.oldest_ms,
        horizon_ms: cx.broker_ms() + ROUNDING_MS,
        count_from: Some(0),
    }
}

/// Returns the scan that reads no more content than the selection must look at.
fn scan(cx: &Context, selection: &Selection) -> RetainedScan {
    let filter = &selection.filter;
    RetainedScan {
        section: selection.is_undo_only.then_some(Section::Undo),
        from: selection.from,
        below: selection.below,
        since_ms: filter.since_ms.map_or(0, |at_ms| to_broker_ms(cx, at_ms)),
        until_ms: filter
            .until_ms
            .map_or(u64::MAX, |at_ms| to_broker_ms(cx, at_ms))
            .min(selection.horizon_ms),
        content_bytes: if filter.selector.is_some() {
            FIELDS_BYTES as u64
        } else {
            0
        },
        ..RetainedScan::default()
    }
}

/// Applies a selection to the messages of a scan.
struct Matcher<'a> {
    cx: &'a Context,
    selection: &'a Selection,
    /// The node that runs the job.
    reader: BrokerId,
    selector: Option<Selector>,
    own_mark: Option<String>,
}

impl<'a> Matcher<'a> {
    /// Returns `None` if the selector is invalid.
    fn new(cx: &'a Context, selection: &'a Selection, reader: BrokerId) -> Option<Matcher<'a>> {
        let selector = selection.filter.selector.as_deref().map(Selector::parse);
        Some(Matcher {
            cx,
            selection,
            reader,
            selector: selector.transpose().ok()?,
            own_mark: selection.replay.as_ref().map(|scope| scope.id.to_string()),
        })
    }

    fn count(&self, found: &Found) -> Response {
        let mut counts = SortedMap::<BrokerId, Count>::new();
        for message in &found.messages {
            if let Some(HandedOver { left_on, .. }) = self.select(message) {
                let count = counts.entry(left_on).or_insert(Count {
                    left_on,
                    first: message.sequence,
                    last: message.sequence,
                    messages: 0,
                    is_in_doubt: false,
                });
                count.last = message.sequence;
                count.messages += 1;
                count.is_in_doubt |= self.cx.in_transit.contains(found.queue, message.sequence);
            }
        }

        Response::Counted {
            counts: counts.into_values().collect(),
            next: found.next,
        }
    }

    fn page(&self, found: Found, left_on: BrokerId) -> Response {
        let mut messages = Vec::new();
        let mut next = found.next;
        let mut bytes = 0;
        for mut message in found.messages {
            if bytes >= PAGE_BYTES {
                next = Some(message.sequence);
                break;
            }

            if let Some(departure) = self.select(&message)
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
        };
        message.overlay.annotations =
            Mark::ReplayOriginal.add_to_overlay(&message.overlay, &original.encode());
    }

    /// Returns where and when a message left, if it is selected.
    fn select(&self, message: &RetainedMessage) -> Option<HandedOver> {
        let departure = HandedOver::of(&message.overlay).unwrap_or(HandedOver {
            left_on: self.cx.storage.broker_id(),
            arrived_ms: to_wall_ms(self.cx, message.head.arrived_ms),
            left_ms: to_wall_ms(self.cx, message.left_ms),
        });

        let outcomes = &self.selection.filter.outcomes;
        let kind = message.outcome.kind;
        let has_outcome = |wanted: &String| {
            wanted == kind.as_str()
                || (wanted == Reason::Expired.as_str()
                    && kind == OutcomeKind::DeadLettered(Reason::Expired))
        };
        let is_selected = self.is_in_period(departure.left_ms)
            && (outcomes.is_empty() || outcomes.iter().any(has_outcome))
            && self.matches(message, Some(&message.overlay))
            && !self.is_redundant_copy(message)
            && (!self.selection.is_undo_only || self.restoring_node(message) == self.reader);
        is_selected.then_some(departure)
    }

    /// Returns the only node whose restore takes a message.
    fn restoring_node(&self, message: &RetainedMessage) -> BrokerId {
        match OriginMark::of(&message.overlay) {
            Some(OriginMark::Fetched { list, .. }) if !has_left(self.cx, list.node) => list.node,
            _ => self.cx.storage.broker_id(),
        }
    }

    fn is_in_period(&self, left_ms: u64) -> bool {
        let filter = &self.selection.filter;
        (filter.since_ms.unwrap_or(0)..=filter.until_ms.unwrap_or(u64::MAX)).contains(&left_ms)
    }

    fn matches(&self, message: &RetainedMessage, overlay: Option<&Overlay>) -> bool {
        let Some(selector) = &self.selector else {
            return true;
        };
        let start = message.content.as_deref().unwrap_or_default();
        let fields = MessageFields::new(&message.head, start, message.bytes);
        selector.matches(&fields.with_history(message.deliveries.saturating_sub(1), overlay))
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

        let encoded = Mark::ReplayOriginal.read_overlay(&message.overlay);
        let Ok(original) = Original::decode(encoded.unwrap_or_default()) else {
            return false;
        };
        let scope = self.selection.replay.as_ref();
        let is_retained = scope.is_some_and(|scope| reaches_back_to(scope, &original));

        // The original has its own outcome, and lacks the mark that a selector may ask for.
        is_retained
            && self.is_in_period(original.left_ms)
            && self.selection.filter.outcomes.is_empty()
            && self.matches(message, None)
    }
}

/// Returns whether the lists of a replay are old enough to have an original.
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
        outcome: message.outcome.encode(),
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
