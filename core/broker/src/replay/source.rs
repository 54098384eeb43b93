//! Answers a job's requests on the shard that owns the queue. It keeps nothing between two requests.

use super::matcher::Matcher;
use super::wire::{CHUNK_BYTES, HOLD_MS, ListRequest, Narrowing, Request, Response, Selection};
use super::{target, to_broker_ms};
use bytes::Bytes;
use packhorse_content::FIELDS_BYTES;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, ListId, SourceList};
use packhorse_engine::queues::InTransit;
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::{Asker, Found, ListReport, Query, RetainedScan, Section};
use packhorse_engine::storage::Client;
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{LargeId, QueueId, SortedMap};

/// Maximum requests that wait for the store, on each shard.
const MAX_REQUESTS: usize = 64;
/// How far two conversions of one broker time may differ.
const ROUNDING_MS: u64 = 2;

#[derive(Debug)]
struct Waiting {
    caller: Caller,
    request: ListRequest,
    narrowing: Narrowing,
}

/// The requests that wait for the store, by their token.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    waiting: SortedMap<u64, Waiting>,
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
        let (request, Trailing(narrowing)) = match (Request::decode(payload), queues.get(id)) {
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
            (
                Ok(Request::List {
                    request, narrowing, ..
                }),
                _,
            ) if self.waiting.len() < MAX_REQUESTS => (request, narrowing),
            (Ok(Request::Capacity(_)), Some(queue)) => {
                let free = target::free_capacity(queue);
                return cx.respond(caller, Response::Capacity(free).encode());
            }
            _ => return cx.respond(caller, Response::Busy.encode()),
        };

        self.last_token += 1;
        let token = self.last_token;
        let waiting = Waiting {
            caller,
            request: request.clone(),
            narrowing: narrowing.clone(),
        };
        self.waiting.insert(token, waiting);

        let query = match request {
            ListRequest::Count(selection) => Query::Scan(scan(cx, &selection, &narrowing)),
            ListRequest::Read { selection, .. } => {
                let mut scan = scan(cx, &selection, &narrowing);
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
        if let Some(Waiting { caller, .. }) = self.waiting.remove(&token) {
            cx.respond(caller, Response::Chunk(bytes).encode());
        }
    }

    pub(crate) fn on_found(
        &mut self,
        cx: &mut Context,
        in_transit: &InTransit,
        token: u64,
        mut found: Found,
    ) {
        let Some(Waiting {
            caller,
            request,
            narrowing,
        }) = self.waiting.remove(&token)
        else {
            return;
        };

        if in_transit.is_asking(found.queue) {
            return cx.respond(caller, Response::Busy.encode());
        }
        for withheld in in_transit.withheld(found.queue, &cx.members) {
            found
                .messages
                .retain(|message| !withheld.contains(&message.sequence));
        }

        let queue = found.queue;
        let matcher =
            |selection| Matcher::new(cx, in_transit, queue, selection, &narrowing, caller.node);
        let response = match &request {
            ListRequest::Count(selection) => {
                matcher(selection).map(|matcher| matcher.count(&found))
            }
            ListRequest::Read { selection, left_on } => {
                matcher(selection).map(|matcher| matcher.page(found, *left_on))
            }
            ListRequest::Erase(_) => Some(Response::Erased),
            ListRequest::Chunk { .. } | ListRequest::Hold => unreachable!("these are no queries"),
        };
        let payload = super::producers::encode_response(cx, &response.unwrap_or(Response::Busy));
        cx.respond(caller, payload);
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
fn scan(cx: &Context, selection: &Selection, narrowing: &Narrowing) -> RetainedScan {
    let filter = &selection.filter;
    let mut filters = narrowing
        .earlier
        .iter()
        .map(|replay| &replay.filter)
        .chain([filter]);
    let has_selector = filters.any(|filter| filter.selector.is_some());

    let mut named = narrowing.sequences.iter().copied();
    let from = named.find(|sequence| *sequence >= selection.from);
    let below = narrowing
        .sequences
        .last()
        .map(|last| last.saturating_add(1));

    RetainedScan {
        section: selection.is_undo_only.then_some(Section::Undo),
        from: from.unwrap_or(selection.from),
        below: below.map_or(selection.below, |below| below.min(selection.below)),
        since_ms: filter.since_ms.map_or(0, |at_ms| to_broker_ms(cx, at_ms)),
        until_ms: filter
            .until_ms
            .map_or(u64::MAX, |at_ms| to_broker_ms(cx, at_ms))
            .min(selection.horizon_ms),
        content_bytes: if has_selector { FIELDS_BYTES as u64 } else { 0 },
        ..RetainedScan::default()
    }
}
