//! A browser's side of the cursor on one node.

use super::wire::{CursorId, Page, Request, Response, Shown};
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, Head, QueueId};
use std::cmp::Reverse;
use std::collections::VecDeque;

/// How far an encoded message, with its metadata, may exceed `limits.max_message_bytes`.
const MAX_EXTRA_BYTES: u64 = 16 << 20;

/// The node and queue that hold a browsed message. The message's generated id derives from them,
/// and the times in its head are on that node's clock.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    pub node: BrokerId,
    pub(crate) queue: QueueId,
    /// The node's broker time now.
    pub broker_ms: u64,
}

impl Holder {
    /// Converts the times of a head to a clock that shows `now_ms`.
    pub(crate) fn localize(self, head: Head, now_ms: u64) -> Head {
        let convert = |ms: u64| ms.saturating_add(now_ms).saturating_sub(self.broker_ms);
        let mut local = Head {
            arrived_ms: convert(head.arrived_ms),
            ..head
        };
        if let Some(at_ms) = head.expires_ms() {
            local.expire_at(convert(at_ms));
        }
        local
    }
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) node: BrokerId,
    pub(super) messages: VecDeque<Shown>,
    /// The node has answered at least once.
    pub(super) has_answered: bool,
    pub(super) has_cursor: bool,
    /// The node had nothing beyond `messages`.
    pub(super) is_at_end: bool,
    /// The node may have more messages by now.
    pub(super) has_news: bool,
    /// A call to the node is in progress.
    pub(super) is_asked: bool,
    /// The part of a file that the link waits for.
    pub(super) chunk: Option<Request>,
    /// Since when the browser has needed the node and could not reach it.
    pub(super) missed_ms: Option<u64>,
    /// The node was unreachable for too long, and the browser goes on without it.
    pub(super) is_abandoned: bool,
    pub(super) retry_at_ms: u64,
    /// The number of bytes of the cursor's stream that have arrived.
    offset: u64,
    /// The beginning of a message that continues in the next page.
    partial: Vec<u8>,
    queue: QueueId,
    /// The node's broker time at the latest page.
    page_broker_ms: u64,
    /// The monotonic time at which that page arrived here.
    page_received_ms: u64,
    /// Turns the node's broker time into wall-clock time.
    wall_offset_ms: i128,
}

impl Source {
    pub(super) fn new(node: BrokerId) -> Source {
        Source {
            node,
            messages: VecDeque::new(),
            has_answered: false,
            has_cursor: false,
            is_at_end: false,
            has_news: false,
            is_asked: false,
            chunk: None,
            missed_ms: None,
            is_abandoned: false,
            retry_at_ms: 0,
            offset: 0,
            partial: Vec::new(),
            queue: QueueId(0),
            page_broker_ms: 0,
            page_received_ms: 0,
            wall_offset_ms: 0,
        }
    }

    pub(super) fn holder(&self, cx: &Context) -> Holder {
        let elapsed_ms = cx.now.mono_ms() - self.page_received_ms;
        let broker_ms = self.page_broker_ms.saturating_add(elapsed_ms);
        Holder {
            node: self.node,
            queue: self.queue,
            broker_ms,
        }
    }

    /// Returns whether the node's next message has yet to be fetched. It might sort first, so the
    /// browser can deliver nothing until then.
    pub(super) fn is_awaited(&self) -> bool {
        self.messages.is_empty() && !self.is_at_end
    }

    /// Returns the sort key of the node's next message: highest priority first, then earliest
    /// arrival.
    pub(super) fn rank(&self) -> Option<(Reverse<u8>, i128)> {
        self.messages.front().map(|next| {
            (
                Reverse(next.level),
                i128::from(next.head.arrived_ms) + self.wall_offset_ms,
            )
        })
    }

    pub(super) fn next_request(&self, cursor: CursorId, opening: &Request) -> Request {
        match &self.chunk {
            Some(chunk) => chunk.clone(),
            None if self.has_cursor => Request::Read {
                cursor,
                offset: self.offset,
            },
            None => opening.clone(),
        }
    }

    /// Applies the node's response. Fails with the reason if the browser cannot continue.
    ///
    /// Returns `Some` if the response ends a file read. The inner value is `None` if the file was
    /// unreadable.
    pub(super) fn on_response(
        &mut self,
        cx: &Context,
        payload: &[u8],
    ) -> Result<Option<Option<Bytes>>, String> {
        self.has_answered = true;
        self.missed_ms = None;

        match Response::decode(payload).map_err(|why| why.to_string())? {
            Response::Done => self.has_cursor = true,
            Response::Page(page) => self.on_page(cx, &page)?,
            Response::Chunk(bytes) => {
                let was_awaited = self.chunk.take().is_some();
                if was_awaited {
                    return Ok(Some(bytes));
                }
            }

            Response::NoQueue => {
                self.has_cursor = false;
                self.is_at_end = true;
                self.offset = 0;
                self.partial = vec![];
            }
            // Nothing was read yet, so a new cursor can take the place of the lost one.
            Response::NoCursor if self.offset == 0 => self.has_cursor = false,
            Response::NoCursor => {
                return Err("it has restarted or lost the browser's position".into());
            }
            Response::Refused(reason) => return Err(reason),
        }

        Ok(None)
    }

    /// Decodes the complete messages of a page, and keeps the start of an incomplete one. Each
    /// message is preceded by its length as a `u32`.
    fn on_page(&mut self, cx: &Context, page: &Page) -> Result<(), String> {
        self.queue = page.queue;
        self.is_at_end = page.is_last;
        self.page_broker_ms = page.broker_ms;
        self.page_received_ms = cx.now.mono_ms();
        self.wall_offset_ms = i128::from(page.wall_ms) - i128::from(page.broker_ms);
        self.offset += page.stream.len() as u64;
        self.partial.extend_from_slice(&page.stream);

        let mut used = 0;
        while let Ok(encoded) = <&[u8]>::decode(&self.partial[used..]) {
            let shown = Shown::decode(encoded)
                .ok()
                .filter(|shown| shown.head.arrived_ms <= u64::MAX / 4);
            self.messages
                .push_back(shown.ok_or("it has sent a malformed message")?);
            used += size_of::<u32>() + encoded.len();
        }
        if used > 0 {
            self.partial = self.partial.split_off(used);
        }

        let bytes = self.partial.len() as u64;
        let limit = cx.config.max_message_bytes;
        if bytes > limit.saturating_add(MAX_EXTRA_BYTES) {
            return Err(format!(
                "it has a message of over {bytes} bytes, and limits.max_message_bytes is {limit}"
            ));
        }
        Ok(())
    }
}
