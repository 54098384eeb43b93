//! Shows the messages of this shard's queues to the browsers of any node.

use super::wire::{CursorId, Page, Request, Response, Shown};
use super::{CALL_TIMEOUT_MS, NO_BROWSER};
use bytes::{Buf, Bytes, BytesMut};
use packhorse_content::stream::CHUNK_BYTES;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    self, Answer, Caller, CloseReason, Deliver, LinkRef, Service, Subscription,
};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, ConnectionId, Content, LargeId, QueueId, ReturnCause, SortedMap};
use packhorse_queue::{ConsumerId, ConsumerOptions};
use packhorse_selector::Selector;

/// The connection that the links of cursors belong to.
pub const CURSORS: ConnectionId = ConnectionId(u64::MAX - 7);
/// A cursor ends when it has had no request for this long.
pub(super) const LEASE_MS: u64 = 60_000;
const PAGE_BYTES: usize = 256 << 10;
/// Maximum deliveries that a cursor asks its queue for at once. Credit counts messages, so the
/// cursor can check the size of its page only between batches.
const BATCH: usize = 32;
/// Limit on a shard's cursors, and on its file reads.
const MAX_CURSORS: usize = 4096;

/// Identifies a browser in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    node: BrokerId,
    incarnation: u64,
    shard: u16,
    number: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Cursors {
    last_link: u64,
    links: SortedMap<Key, LinkRef>,
    open: SortedMap<LinkRef, Cursor>,
    file_reads: SortedMap<LinkRef, Caller>,
}

#[derive(Debug)]
struct Cursor {
    key: Key,
    id: CursorId,
    queue: QueueId,
    consumer: Option<ConsumerId>,
    used_ms: u64,
    /// The encoded messages whose receipt the browser has not confirmed. They begin at position
    /// `offset` of the cursor's stream.
    unread: BytesMut,
    offset: u64,
    received: u64,
    /// The size of recent messages. It rises at once and falls slowly.
    peak_bytes: usize,
    /// The `Read` request that waits for a page.
    reader: Option<Caller>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    /// The queue has not answered a drain yet.
    Filling,
    /// The browser was told of the end, and must be woken by the next message.
    Watching,
}

impl Cursors {
    pub(crate) fn len(&self) -> usize {
        self.open.len().max(self.links.len()) + self.file_reads.len()
    }

    /// Serves a browser's request. `queue` is the local queue that it names, if that exists. The
    /// responses to `Read` and `Chunk` follow when their data is ready.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        caller: Caller,
        queue: Option<QueueId>,
        request: Request,
    ) {
        let key = |id: &CursorId| Key {
            node: caller.node,
            incarnation: caller.incarnation,
            shard: id.shard,
            number: id.number,
        };

        let skips_acquired = matches!(request, Request::OpenUnacquired { .. });
        let response = match (request, queue) {
            (
                Request::Open { .. } | Request::OpenUnacquired { .. } | Request::Read { .. },
                None,
            ) => Response::NoQueue,
            // Opening a cursor that exists only renews its lease.
            (Request::Open { cursor, .. } | Request::OpenUnacquired { cursor, .. }, _)
                if self.renew(cx, key(&cursor)).is_some() =>
            {
                Response::Done
            }
            (
                Request::Open { cursor, selector } | Request::OpenUnacquired { cursor, selector },
                Some(queue),
            ) => {
                let cursor = Cursor::new(key(&cursor), cursor, queue, cx.now.mono_ms());
                match self.insert(cx, queues, cursor, selector, skips_acquired) {
                    Ok(()) => Response::Done,
                    Err(reason) => Response::Refused(reason),
                }
            }
            (Request::Read { cursor, offset }, _) => match self.renew(cx, key(&cursor)) {
                Some(cursor) => return cursor.read(cx, queues, caller, offset),
                None => Response::NoCursor,
            },
            (Request::Close(cursor), _) => {
                self.remove(cx, queues, key(&cursor));
                Response::Done
            }
            (Request::Chunk { .. }, _) if self.file_reads.len() >= MAX_CURSORS => {
                Response::Refused(describe_limit())
            }
            (
                Request::Chunk {
                    file,
                    offset,
                    length,
                },
                _,
            ) => {
                let link = self.next_link(cx);
                let length = length.min(CHUNK_BYTES as u32);
                self.file_reads.insert(link, caller);
                cx.storage
                    .large()
                    .read(link, LargeId(file), offset.min(u64::MAX / 4), length);
                return;
            }
            (Request::Wake(_), _) => Response::Done,
        };

        cx.respond(caller, response.encode());
    }

    /// Makes up a unique link, to which a queue or the store can address its answers.
    fn next_link(&mut self, cx: &Context) -> LinkRef {
        self.last_link += 1;
        let link = (self.last_link >> 32) as u32;
        let generation = self.last_link as u32;
        LinkRef {
            shard: cx.shard(),
            slot: u32::MAX,
            connection: CURSORS,
            link,
            generation,
        }
    }

    /// Renews a cursor's lease and returns the cursor, if it exists.
    fn renew(&mut self, cx: &Context, key: Key) -> Option<&mut Cursor> {
        let cursor = self.open.get_mut(self.links.get(&key)?)?;
        cursor.used_ms = cx.now.mono_ms();
        Some(cursor)
    }

    /// Adds a cursor, and attaches it to its queue as a browser. Fails with the reason for the
    /// caller.
    fn insert(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        cursor: Cursor,
        selector: Option<String>,
        skips_acquired: bool,
    ) -> Result<(), String> {
        if self.open.len() >= MAX_CURSORS {
            return Err(describe_limit());
        }
        let selector = selector
            .map(|text| Selector::parse(&text))
            .transpose()
            .map_err(|why| why.to_string())?;

        let from = self.next_link(cx);
        let options = Box::new(ConsumerOptions {
            selector: selector.map(Into::into),
            sees_moving: true,
            skips_acquired,
            ..ConsumerOptions::default()
        });
        let subscription = Subscription {
            pre_settled: false,
            browses: true,
            bridges: false,
        };
        let request = mail::Request::Subscribe {
            from,
            subscription,
            options,
        };
        queues.request(cx, cursor.queue, request);

        if self.open.is_empty() {
            cx.set_timer(
                Service::Browsing,
                NO_BROWSER,
                Some(cursor.used_ms + LEASE_MS),
            );
        }
        self.links.insert(cursor.key, from);
        self.open.insert(from, cursor);
        Ok(())
    }

    fn remove(&mut self, cx: &mut Context, queues: &mut QueueSet, key: Key) {
        let Some(cursor) = self
            .links
            .remove(&key)
            .and_then(|link| self.open.remove(&link))
        else {
            return;
        };

        if let Some(consumer) = cursor.consumer {
            let request = mail::Request::Unsubscribe {
                consumer,
                reason: CloseReason::Clean,
                cause: ReturnCause::Unseen,
            };
            queues.request(cx, cursor.queue, request);
        }
        if let Some(reader) = cursor.reader {
            cx.respond(reader, Response::NoCursor.encode());
        }
    }

    /// Closes the cursors whose lease has run out, and sets the timer for the next one.
    pub(super) fn expire(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        let expired = self
            .open
            .values()
            .filter(|cursor| cursor.used_ms + LEASE_MS <= cx.now.mono_ms());
        for key in Vec::from_iter(expired.map(|cursor| cursor.key)) {
            self.remove(cx, queues, key);
        }

        cx.set_timer(
            Service::Browsing,
            NO_BROWSER,
            self.open
                .values()
                .map(|cursor| cursor.used_ms + LEASE_MS)
                .min(),
        );
    }

    /// Gives a cursor the consumer that its queue has created. Returns false if the link has no
    /// cursor.
    pub(crate) fn on_subscribed(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        link: LinkRef,
        consumer: ConsumerId,
    ) -> bool {
        let Some(cursor) = self.open.get_mut(&link) else {
            return false;
        };
        cursor.consumer = Some(consumer);
        let is_exhausted = false;
        cursor.serve(cx, queues, is_exhausted);
        true
    }

    pub(super) fn on_queue_answer(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        link: LinkRef,
        answer: Answer,
    ) {
        match (answer, self.open.get_mut(&link)) {
            (Answer::Deliver(deliver), Some(cursor)) => cursor.append(cx, queues, deliver),
            (Answer::Drained { limit }, Some(cursor)) => {
                cursor.phase = Phase::Idle;
                let is_exhausted = cursor.received < limit;
                cursor.serve(cx, queues, is_exhausted);
            }
            (Answer::Ended(_), Some(&mut Cursor { key, .. })) => self.remove(cx, queues, key),
            (Answer::LargeLoaded(bytes), _) if let Some(caller) = self.file_reads.remove(&link) => {
                cx.respond(caller, Response::Chunk(bytes).encode())
            }
            _ => {}
        }
    }
}

fn describe_limit() -> String {
    format!("it has reached the limit of {MAX_CURSORS} browsers per shard")
}

impl Cursor {
    fn new(key: Key, id: CursorId, queue: QueueId, used_ms: u64) -> Cursor {
        Cursor {
            key,
            id,
            queue,
            consumer: None,
            used_ms,
            unread: BytesMut::new(),
            offset: 0,
            received: 0,
            peak_bytes: PAGE_BYTES,
            reader: None,
            phase: Phase::Idle,
        }
    }

    /// Handles a `Read`. The browser has everything before `offset`, so those bytes are dropped.
    fn read(&mut self, cx: &mut Context, queues: &mut QueueSet, reader: Caller, offset: u64) {
        let Some(released) = offset
            .checked_sub(self.offset)
            .filter(|bytes| *bytes <= self.unread.len() as u64)
        else {
            return cx.respond(reader, Response::NoCursor.encode());
        };
        self.unread.advance(released as usize);
        // An empty buffer would otherwise keep its memory.
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }

        self.offset = offset;
        // Calls can overtake each other, and the browser waits only for its latest one.
        self.reader = self.reader.max(Some(reader));
        let is_exhausted = false;
        self.serve(cx, queues, is_exhausted);
    }

    /// Sends a page to the waiting reader if the page is full or the queue has no more messages
    /// (`is_exhausted`). Otherwise asks the queue for more.
    fn serve(&mut self, cx: &mut Context, queues: &mut QueueSet, is_exhausted: bool) {
        let (Some(consumer), Some(reader)) = (self.consumer, self.reader) else {
            return;
        };
        if self.phase == Phase::Filling {
            return;
        }

        if is_exhausted || self.unread.len() >= PAGE_BYTES {
            let stream = Bytes::copy_from_slice(&self.unread[..self.unread.len().min(PAGE_BYTES)]);
            let is_last = is_exhausted && stream.len() == self.unread.len();
            let page = Page {
                queue: self.queue,
                broker_ms: cx.broker_ms(),
                wall_ms: cx.wall_ms(),
                is_last,
                stream,
            };
            cx.respond(reader, Response::Page(page).encode());
            self.reader = None;
            self.phase = if is_last {
                Phase::Watching
            } else {
                Phase::Idle
            };
        } else {
            self.phase = Phase::Filling;
        }

        self.set_queue_credit(cx, queues, consumer);
    }

    /// Tells the queue how many more messages the cursor wants in its present phase.
    #[inline]
    fn set_queue_credit(&self, cx: &mut Context, queues: &mut QueueSet, consumer: ConsumerId) {
        let credit = match self.phase {
            Phase::Idle => 0,
            // One delivery is enough to learn that the queue has messages again.
            Phase::Watching => 1,
            Phase::Filling => (PAGE_BYTES / self.peak_bytes).clamp(1, BATCH) as u64,
        };
        let limit = self.received + credit;
        let drain = self.phase == Phase::Filling;
        let request = mail::Request::Credit {
            consumer,
            limit,
            further: 0,
            drain,
        };
        queues.request(cx, self.queue, request);
    }

    /// Appends a delivery to the stream, and wakes the browser if that had reached the end.
    fn append(&mut self, cx: &mut Context, queues: &QueueSet, deliver: Deliver) {
        const CACHED: &str = "a dispatched body stays cached for the turn";
        let Deliver {
            key,
            head,
            content,
            deliveries,
            overlay,
            ..
        } = deliver;
        let (file, content) = match content {
            Content::Body(place) => (None, cx.storage.cache().get(place).expect(CACHED)),
            Content::Large { id, length } => (Some((id.0, length)), Bytes::new()),
        };

        // The origin identifies the message on every node. If the message came from another node,
        // its route begins with the broker and the queue that it was published to.
        let origin = if let Some(queue) = queues.get(self.queue)
            && let Some(origin) = queue.entries().origin_of(key.sequence)
            && let Ok(first_hop) = Wire::decode(&origin.route)
        {
            (first_hop, origin.sequence)
        } else {
            ((cx.storage.broker_id(), self.queue), key.sequence)
        };

        let sequence = key.sequence;
        let level = key.level;
        let shown = Shown {
            origin,
            sequence,
            level,
            head,
            deliveries,
            overlay,
            file,
            content,
        }
        .encode();

        self.unread
            .extend_from_slice(&(shown.len() as u32).to_be_bytes());
        self.unread.extend_from_slice(&shown);
        self.received += 1;
        self.peak_bytes = shown.len().max(self.peak_bytes / 2);

        if self.phase == Phase::Watching {
            self.phase = Phase::Idle;
            let wake = Request::Wake(self.id.clone());
            cx.call(
                self.key.node,
                Service::Browsing,
                NO_BROWSER,
                CALL_TIMEOUT_MS,
                wake.encode(),
            );
        }
    }
}
