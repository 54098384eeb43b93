//! Browsing a queue on all nodes of a cluster.
//!
//! Each node, including the browser's own, serves a *cursor*: an ordinary browser whose deliveries
//! form a stream of bytes. The browser's shard reads these streams in pages and merges them. It
//! stands in for the queue of the link.

mod cursors;
mod merge;
mod source;
mod wire;

pub use cursors::CURSORS;
pub(crate) use cursors::Cursors;
pub(crate) use source::Holder;

use crate::links::Broker;
use bytes::Bytes;
use merge::Browse;
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Answer, Caller, LinkRef, Service, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_model::{LargeId, QueueId, QueueKind, QueueName, ShardId, SortedMap};
use packhorse_queue::{ConsumerId, ConsumerOptions, DeliveryKey};
use std::ops::Range;
use wire::{CursorId, Request};

/// The placeholder id of every consumer that browses all nodes. No queue has a consumer with this
/// id.
pub(crate) const ALL_NODES: ConsumerId = ConsumerId(0);
/// The token of the cursors' timer, and of calls whose response is ignored. No browser has this
/// number.
const NO_BROWSER: u64 = 0;
/// The token of a call is the browser's number, followed by the index of the source in this many
/// bits.
const SOURCE_BITS: u32 = 16;
const CALL_TIMEOUT_MS: u64 = 10_000;

/// Returns whether other nodes may hold messages of the queue.
pub(crate) fn spans_nodes(cx: &Context, queue: QueueId) -> bool {
    let is_only_node = cx.members.is_complete && cx.members.others.is_empty();
    cx.network.cluster.is_some() && is_ordinary(queue) && !is_only_node
}

fn is_ordinary(queue: QueueId) -> bool {
    queue.kind() == QueueKind::Queue && !queue.is_transient()
}

/// The links of this shard that browse all nodes.
#[derive(Debug, Default)]
pub(crate) struct Browsers {
    last_number: u64,
    by_number: SortedMap<u64, Browse>,
    numbers: SortedMap<LinkRef, u64>,
}

impl Browsers {
    pub(crate) fn len(&self) -> usize {
        self.by_number.len().max(self.numbers.len())
    }

    /// Opens a browser. The link gets `OpenStep::Subscribed` once every reachable node has answered, or
    /// `Answer::Ended` if the browser fails.
    pub(crate) fn open(
        &mut self,
        cx: &mut Context,
        link: LinkRef,
        (queue, name): (QueueId, &QueueName),
        options: &ConsumerOptions,
    ) {
        self.last_number += 1;
        let cursor = CursorId {
            shard: cx.shard().0,
            number: self.last_number,
            queue: name.clone(),
        };
        let selector = options
            .selector
            .as_ref()
            .map(|selector| selector.text().to_owned());
        let opening = if options.skips_acquired {
            Request::OpenUnacquired {
                cursor: cursor.clone(),
                selector,
            }
        } else {
            Request::Open {
                cursor: cursor.clone(),
                selector,
            }
        };

        self.numbers.insert(link, self.last_number);
        self.by_number
            .entry(self.last_number)
            .or_insert(Browse::new(cx, link, queue, cursor, opening))
            .advance(cx);
    }

    pub(crate) fn close(&mut self, cx: &mut Context, link: LinkRef) {
        if let Some(number) = self.numbers.remove(&link)
            && let Some(browse) = self.by_number.remove(&number)
        {
            browse.close(cx);
        }
    }

    /// Lets the link's browser deliver until it has made `limit` deliveries in total.
    #[cold]
    pub(crate) fn set_credit(&mut self, cx: &mut Context, link: LinkRef, limit: u64, drain: bool) {
        self.change(cx, self.number_of(link), |browse, _| {
            browse.set_credit(limit, drain)
        });
    }

    pub(crate) fn on_queue_deleted(&mut self, cx: &mut Context, queue: QueueId) {
        let affected = self
            .by_number
            .values_mut()
            .filter(|browse| browse.queue == queue);
        for browse in affected {
            browse.fail(cx, Error::deleted());
        }
    }

    fn number_of(&self, link: LinkRef) -> u64 {
        self.numbers.get(&link).copied().unwrap_or(NO_BROWSER)
    }

    /// Applies `change` to a browser, if it is still open, and then lets the browser continue.
    fn change(
        &mut self,
        cx: &mut Context,
        number: u64,
        change: impl FnOnce(&mut Browse, &mut Context),
    ) {
        if let Some(browse) = self.by_number.get_mut(&number) {
            change(browse, cx);
            browse.advance(cx);
        }
    }

    /// Returns the node that holds a message which was delivered to the browsing link.
    #[cold]
    pub(crate) fn holder(&self, cx: &Context, link: LinkRef, key: DeliveryKey) -> Option<Holder> {
        self.by_number.get(&self.number_of(link))?.holder(cx, key)
    }
}

/// The view that serves browsers and cursors.
pub struct Browsing<'a, 'b>(pub &'a mut Broker<'b>);

impl Browsing<'_, '_> {
    /// Reads a part of a file on the holder's node, which arrives as `Answer::LargeLoaded`.
    pub(crate) fn load_chunk(
        self,
        link: LinkRef,
        holder: Holder,
        file: LargeId,
        range: Range<u64>,
    ) {
        let Broker { cx, links, .. } = self.0;
        let request = Request::Chunk {
            file: file.0,
            offset: range.start,
            length: (range.end - range.start) as u32,
        };
        links
            .browsers
            .change(cx, links.browsers.number_of(link), |browse, _| {
                browse.load(holder.node, request)
            });
    }

    /// Handles an answer for a link of [`CURSORS`].
    pub fn on_queue_answer(self, link: LinkRef, answer: Answer) {
        self.0
            .links
            .cursors
            .on_queue_answer(self.0.cx, self.0.queues, link, answer);
    }

    /// Handles an event of the browsing service.
    pub fn on_event(self, event: ServiceEvent) {
        let Broker {
            cx, queues, links, ..
        } = self.0;
        match event {
            ServiceEvent::Request(caller, payload) => self.on_request(caller, payload),
            ServiceEvent::Response { token, result, .. } => {
                let browser = token >> SOURCE_BITS;
                let source = (token % (1 << SOURCE_BITS)) as usize;
                links.browsers.change(cx, browser, |browse, cx| {
                    browse.on_response(cx, source, result)
                })
            }
            ServiceEvent::Timer(NO_BROWSER) => links.cursors.expire(cx, queues),
            ServiceEvent::Timer(number) => links.browsers.change(cx, number, Browse::on_timer),
            ServiceEvent::MembersChanged(_) => {
                for browse in links.browsers.by_number.values_mut() {
                    browse.advance(cx);
                }
            }
            _ => {}
        }
    }

    /// Serves a request, or forwards it to the right shard. Requests arrive at the registry, but a
    /// cursor lives on the shard of its queue, and a browser on the shard of its connection.
    fn on_request(self, caller: Caller, payload: Bytes) {
        let Broker {
            cx,
            topology,
            queues,
            links,
            ..
        } = self.0;
        let Ok(request) = Request::decode(&payload) else {
            return cx.respond(caller, Vec::new());
        };

        let mut queue = None;
        let mut shard = None;
        match &request {
            Request::Open { cursor, .. }
            | Request::OpenUnacquired { cursor, .. }
            | Request::Read { cursor, .. }
            | Request::Close(cursor) => {
                if let Some(found) = topology.directory().by_name(cursor.queue.as_str()) {
                    queue = is_ordinary(found.id).then_some(found.id);
                    shard = Some(cx.outbox.owner(found.id));
                }
            }
            Request::Wake(cursor) if cursor.shard < cx.config.shards => {
                shard = Some(ShardId(cursor.shard))
            }
            Request::Wake(_) | Request::Chunk { .. } => {}
        }

        if let Some(shard) = shard
            && shard != cx.shard()
        {
            return cx.outbox.send(
                shard,
                Service::Browsing.event(ServiceEvent::Request(caller, payload)),
            );
        }

        if let Request::Wake(cursor) = &request {
            links
                .browsers
                .change(cx, cursor.number, |browse, _| browse.on_wake(caller.node));
        }
        links.cursors.on_request(cx, queues, caller, queue, request);
    }
}
