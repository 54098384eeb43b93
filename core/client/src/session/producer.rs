//! A producer: keeps each message until it is confirmed, and resends it under the same number after
//! a reconnect.

use super::context::Context;
use super::link::{Link, LinkState};
use super::options::millis;
use super::terminus::settle_mode;
use super::{Address, Error, ErrorKind, Notice, ProducerOptions, Reply};
use crate::client::OUTCOMES;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use core::task::Poll;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    self, Attach, DeliveryState, Map, Role, Source, Target, TransactionalState, ValueWriter,
};
use packhorse_amqp10::engine::{LinkId, Misuse, Piece, SendParams, SessionId};
use packhorse_amqp10::message::{MessageView, merge_annotations};
use packhorse_amqp10::producer::{self, Opening, Tag};

/// The message annotation of a message that was resent to a broker that could not check it against
/// the first copy.
pub const POSSIBLE_DUPLICATE: &str = "x-opt-possible-duplicate";

/// Output per call of [`Producer::transmit`], so that producers take turns.
const TURN_BYTES: usize = 48 << 10;
/// The most of one message that is put into the output at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// How long a producer waits without progress before it counts as stalled, which suggests a full
/// queue.
const STALL_MS: u64 = 200;
/// What the bookkeeping of a message counts against the buffer.
const ENTRY_BYTES: usize = 256;

/// An encoded message to send.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// The sections before the body, and at least the descriptor of the body.
    pub head: Vec<u8>,
    /// The rest of the message.
    pub body: Bytes,
    /// More follows by [`Machine::poll_upload`](super::Machine::poll_upload). Such a message is
    /// never resent.
    pub is_streamed: bool,
    /// The message has a delivery time, which the broker must support.
    pub is_delayed: bool,
    /// The message has a duplicate id, which a broker checks only on links without producer
    /// numbers.
    pub has_duplicate_id: bool,
    /// Why the message could not be encoded. That fails its transaction like any other failed send.
    pub problem: Option<Error>,
}

/// A snapshot of a producer's progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStatus {
    /// Messages that the broker would take now. If this is 0 and some are `queued`, the broker
    /// holds the producer back.
    pub credit: u32,
    /// Messages that have not been completely written.
    pub queued: usize,
    /// Messages that were written, from the oldest unconfirmed one on.
    pub in_flight: usize,
    /// Bytes written since the producer was opened, including frame headers.
    pub bytes_written: u64,
    /// False during a reconnect, and after the producer has failed or was closed.
    pub is_attached: bool,
}

/// A message in the producer's queue.
struct Entry {
    /// `None` once the send has finished.
    ticket: Option<u64>,
    message: Outgoing,
    /// The bytes that it counts against the buffer.
    cost: usize,
    /// A broker may have the whole message.
    was_sent: bool,
    /// The current broker cannot tell whether an earlier copy was stored.
    is_flagged: bool,
}

impl Entry {
    #[inline]
    fn is_finished(&self) -> bool {
        self.ticket.is_none()
    }
}

/// The streamed body of the newest message.
struct Upload {
    ticket: u64,
    chunk: Bytes,
    is_complete: bool,
}

pub(super) struct Producer {
    pub(super) link: Link,
    address: Address,
    options: ProducerOptions,
    /// Messages with consecutive numbers, from `first_number` on.
    queue: VecDeque<Entry>,
    first_number: u64,
    /// The lowest number that was never used on the wire.
    unused_number: u64,
    /// The position in `queue` of the next message to write.
    cursor: usize,
    /// The unwritten parts of that message, once its delivery has begun.
    remainder: Option<[Bytes; 2]>,
    upload: Option<Upload>,
    buffered_bytes: usize,
    bytes_written: u64,
    is_numbered: bool,
    /// The link goes without numbers for now, so that the broker checks duplicate ids.
    uses_duplicate_ids: bool,
    /// The broker that knows this producer's numbers.
    numbered_at: Option<[u8; 16]>,
    /// Since when the pending sends have made no progress.
    waiting_since_ms: Option<u64>,
    /// The first failure since the session last looked, which fails its transaction.
    pub(super) failure: Option<Error>,
}

impl Producer {
    pub(super) fn new(
        link: Link,
        address: Address,
        options: ProducerOptions,
        is_numbered: bool,
    ) -> Producer {
        let first_number = options.resume.map_or(0, |opening| opening.lowest);
        let unused_number = options.resume.map_or(0, |opening| opening.next);

        Producer {
            link,
            address,
            options,
            queue: VecDeque::new(),
            first_number,
            unused_number,
            cursor: 0,
            remainder: None,
            upload: None,
            buffered_bytes: 0,
            bytes_written: 0,
            is_numbered,
            uses_duplicate_ids: false,
            numbered_at: None,
            waiting_since_ms: None,
            failure: None,
        }
    }

    pub(super) fn status(&self, cx: &mut Context) -> ProducerStatus {
        let credit = self.link.attached().map_or(0, |id| cx.engine().credit(id));
        ProducerStatus {
            credit,
            queued: self.queue.len() - self.cursor,
            in_flight: self.cursor,
            bytes_written: self.bytes_written,
            is_attached: self.link.attached().is_some(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.cursor < self.queue.len()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.upload.is_none() && self.buffered_bytes <= self.options.buffer_bytes
    }

    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.has_unwritten()
            && self
                .waiting_since_ms
                .is_some_and(|since_ms| since_ms + STALL_MS <= now_ms)
    }

    /// Returns when the producer will have stalled, or else when its sends time out.
    pub(super) fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        let stall_ms = if self.has_unwritten() && !self.is_stalled(now_ms) {
            STALL_MS
        } else {
            u64::MAX
        };
        let wait_ms = stall_ms.min(millis(self.options.send_timeout));
        Some(self.waiting_since_ms?.saturating_add(wait_ms))
    }

    pub(super) fn push(&mut self, message: Outgoing, ticket: u64) {
        if message.is_streamed {
            self.upload = Some(Upload {
                ticket,
                chunk: Bytes::new(),
                is_complete: false,
            });
        }

        let cost = ENTRY_BYTES + message.head.len() + message.body.len();
        self.buffered_bytes += cost;
        self.queue.push_back(Entry {
            ticket: Some(ticket),
            message,
            cost,
            was_sent: false,
            is_flagged: false,
        });
    }

    pub(super) fn poll_upload(&mut self, ticket: u64, chunk: &Bytes, is_last: bool) -> Poll<bool> {
        let Some(upload) = self
            .upload
            .as_mut()
            .filter(|upload| upload.ticket == ticket)
        else {
            return Poll::Ready(false);
        };
        if !upload.chunk.is_empty() {
            return self.link.wait();
        }

        upload.chunk = chunk.clone();
        upload.is_complete = is_last;
        Poll::Ready(true)
    }

    pub(super) fn abort_upload(&mut self, cx: &mut Context, ticket: u64) {
        if let Some(upload) = &self.upload
            && upload.ticket == ticket
            && !upload.is_complete
        {
            let error = Error::new(
                ErrorKind::Io,
                "a streamed message was abandoned before its end",
            );
            self.finish(cx, self.queue.len() - 1, Err(error));
        }
    }

    pub(super) fn attach(&mut self, cx: &mut Context, session: SessionId) {
        let producer = match self.options.resume {
            Some(opening) => opening.producer,
            None => cx.unique_id(self.link.key).to_be_bytes(),
        };
        let opening = Opening {
            producer,
            lowest: self.first_number,
            next: self.unused_number.max(self.first_number),
        };
        let properties = if self.is_numbered && !self.uses_duplicate_ids && cx.is_packhorse() {
            opening.encoded()
        } else {
            Vec::new()
        };

        let target = Target {
            address: Some(&self.address.name),
            capabilities: self.address.capabilities(),
            ..Target::default()
        };
        let attach = Attach {
            name: &self.link.name,
            role: Role::Sender,
            snd_settle_mode: settle_mode(self.options.at_most_once),
            source: Some(Source {
                outcomes: OUTCOMES,
                ..Source::default()
            }),
            target: Some(target.into()),
            properties: Map::from_encoded(&properties, &Limits::default()).ok(),
            ..Attach::default()
        };

        let result = cx.engine().attach(session, &attach, self.link.key.token());
        if let Err(error) = self.link.on_attach_sent(result) {
            self.fail(cx, &error);
        }
    }

    /// Takes the broker's reply. If this broker cannot recognize the earlier message numbers, the
    /// pending messages get new ones, and those already sent are flagged as possible duplicates.
    pub(super) fn on_attached(&mut self, cx: &mut Context, id: LinkId, reply: &Attach<'_>) {
        let floor = producer::floor(reply.properties);
        let previous = core::mem::replace(&mut self.numbered_at, floor.and(cx.broker.id));
        let is_same_broker = previous == self.numbered_at;
        let keeps_numbers = floor.is_some_and(|floor| {
            (is_same_broker && floor <= self.first_number) || self.options.resume.is_some()
        });

        if !keeps_numbers {
            // This broker cannot recognize the old numbers, and would refuse them.
            self.first_number = self.first_number.max(self.unused_number);
            for entry in self.queue.iter_mut().filter(|entry| entry.was_sent) {
                entry.is_flagged = true;
                let head = &mut entry.message.head;
                *head = flag_duplicate(head).unwrap_or_else(|| head.clone());
            }
        }

        self.link.on_attached(cx, id);
    }

    /// Writes one turn's worth of messages, in the transaction `txn_id` if given. Returns whether
    /// it wrote anything.
    pub(super) fn transmit(&mut self, cx: &mut Context, txn_id: Option<&[u8]>) -> bool {
        let Some(id) = self.link.attached() else {
            return false;
        };
        let state = txn_id.map(|txn_id| {
            DeliveryState::Transactional(TransactionalState {
                txn_id,
                outcome: None,
            })
        });

        let start = cx.engine().output_len();
        let mut is_progress = false;
        while self.has_unwritten() && cx.engine().output_len() - start < TURN_BYTES {
            if self.queue[self.cursor].is_finished() {
                self.cursor += 1;
                continue;
            }
            // Only the first transmission of the oldest message restarts the send timeout.
            // Otherwise a broker that stalls after each reconnect would never time out.
            if self.cursor == 0 && !self.queue[0].was_sent {
                is_progress = true;
            }
            match self.write(cx, id, state.as_ref()) {
                Ok(true) => self.on_written(cx),
                Ok(false) => break,
                Err(misuse) => self.refuse(cx, id, misuse),
            }
        }

        if !self.has_unwritten() && cx.engine().draining(id) {
            let _ = cx.engine().drained(id);
        }

        let written = cx.engine().output_len() - start;
        self.bytes_written += written as u64;
        if is_progress && written > 0 {
            self.waiting_since_ms = None;
        }
        written > 0
    }

    /// Writes the message at the cursor, or a part of it. Returns whether it is complete.
    fn write(
        &mut self,
        cx: &mut Context,
        id: LinkId,
        state: Option<&DeliveryState<'_>>,
    ) -> Result<bool, Misuse> {
        if self.remainder.is_some() {
            return self.write_remainder(cx, id);
        }

        let Outgoing {
            head,
            body,
            is_streamed,
            has_duplicate_id,
            ..
        } = &self.queue[self.cursor].message;

        if self.is_numbered && cx.is_packhorse() && *has_duplicate_id != self.uses_duplicate_ids {
            // A link has either producer numbers or duplicate ids, and this message needs the
            // other kind. Detaching makes the session attach again in that mode.
            let are_earlier_confirmed = self.cursor == 0;
            if are_earlier_confirmed {
                self.uses_duplicate_ids = *has_duplicate_id;
                self.link.detach(cx, true);
            }
            return Ok(false);
        }

        let engine = cx.engine();
        let size = head.len() + body.len();
        if engine
            .peer_max_message_size(id)
            .is_some_and(|max| max > 0 && size as u64 > max)
        {
            return Err(Misuse::TooLarge);
        }
        if !engine.sendable(id) {
            return Ok(false);
        }

        let number = self.first_number + self.cursor as u64;
        self.unused_number = self.unused_number.max(number + 1);
        let tag = Tag {
            number,
            lowest: self.first_number,
        }
        .bytes();
        let tag = if self.numbered_at.is_some() {
            Some(&tag[..])
        } else {
            None
        };
        let params = SendParams {
            token: number,
            tag,
            settled: self.options.at_most_once,
            state,
            ..SendParams::default()
        };

        if !is_streamed && size <= CHUNK_BYTES {
            match engine.send(id, &params, &[Piece::Copy(head), Piece::Share(body)]) {
                // The session window is too small for all frames.
                Err(Misuse::NotSendable) => {}
                result => return result.map(|_| true),
            }
        }

        engine.begin_delivery(id, &params)?;
        self.remainder = Some([Bytes::copy_from_slice(head), body.clone()]);
        self.write_remainder(cx, id)
    }

    /// Writes the next chunk of a delivery that has begun. Returns whether the message is complete.
    fn write_remainder(&mut self, cx: &mut Context, id: LinkId) -> Result<bool, Misuse> {
        let is_streamed = self.upload.is_some() && self.queue[self.cursor].message.is_streamed;
        let upload = if is_streamed {
            self.upload.as_mut()
        } else {
            None
        };
        let is_complete = upload.as_ref().is_none_or(|upload| upload.is_complete);

        // The unwritten parts are the head, the body, and the current chunk of an upload.
        let mut parts = self
            .remainder
            .iter_mut()
            .flatten()
            .chain(upload.map(|upload| &mut upload.chunk))
            .filter(|part| !part.is_empty());
        let mut empty = Bytes::new();
        let part = parts.next().unwrap_or(&mut empty);
        let is_last = is_complete && part.len() <= CHUNK_BYTES && parts.next().is_none();

        let chunk = part.slice(..part.len().min(CHUNK_BYTES));
        let sent = cx.engine().send_chunk(id, Piece::Share(&chunk), is_last)?;
        part.advance(sent.consumed);
        if sent.consumed > 0 {
            self.link.wake(cx);
        }
        Ok(sent.done)
    }

    fn on_written(&mut self, cx: &mut Context) {
        let entry = &mut self.queue[self.cursor];
        entry.was_sent = true;
        if entry.message.is_streamed {
            self.upload = None;
            self.link.wake(cx);
        }

        self.remainder = None;
        self.cursor += 1;
        if self.options.at_most_once {
            self.finish(cx, self.cursor - 1, Ok(Reply::Done));
        }
    }

    /// Fails the message at the cursor, which the engine has refused.
    #[cold]
    fn refuse(&mut self, cx: &mut Context, id: LinkId, misuse: Misuse) {
        let Entry { cost, message, .. } = &self.queue[self.cursor];
        let max = cx.engine().peer_max_message_size(id).unwrap_or(0);
        let too_large = |what: &str| {
            Error::new(
                ErrorKind::TooLarge,
                format!("{what} exceeds the broker's limit of {max} bytes"),
            )
        };
        let error = match misuse {
            Misuse::TooLarge if message.is_streamed => too_large("the streamed message"),
            Misuse::TooLarge => too_large(&format!("the message of {} bytes", cost - ENTRY_BYTES)),
            _ => Error::misuse(misuse),
        };
        self.finish(cx, self.cursor, Err(error));
    }

    pub(super) fn on_outcome(
        &mut self,
        cx: &mut Context,
        number: u64,
        result: Result<Reply, Error>,
    ) {
        if let Some(index) = number.checked_sub(self.first_number) {
            self.finish(cx, index as usize, result);
        }
    }

    /// Reports the result of the send at `index`, and removes the finished sends at the front of
    /// the queue.
    fn finish(&mut self, cx: &mut Context, index: usize, result: Result<Reply, Error>) {
        let Some(ticket) = self
            .queue
            .get_mut(index)
            .and_then(|entry| entry.ticket.take())
        else {
            return;
        };

        // A message that is only partly written must be aborted on the wire.
        if index == self.cursor
            && self.remainder.take().is_some()
            && let Some(id) = self.link.attached()
        {
            let _ = cx.engine().abort_delivery(id);
        }

        // A resent message that fails is in doubt if its first copy may have been stored.
        let is_flagged = self.queue[index].is_flagged;
        let result = result.map_err(|error| {
            if is_flagged {
                error.in_doubt("send")
            } else {
                error
            }
        });
        if let Err(error) = &result {
            self.failure.get_or_insert_with(|| error.clone());
        }
        cx.notices.push_back(Notice::Done(ticket, result));

        self.upload.take_if(|upload| upload.ticket == ticket);
        while let Some(entry) = self.queue.pop_front_if(|entry| entry.is_finished()) {
            self.buffered_bytes -= entry.cost;
            self.first_number += 1;
            self.cursor = self.cursor.saturating_sub(1);
        }
        self.waiting_since_ms = None;
        self.link.wake(cx);
    }

    /// Ends all pending sends of a transaction that will not commit.
    pub(super) fn abandon(&mut self, cx: &mut Context, result: &Result<Reply, Error>) {
        while !self.is_idle() {
            self.finish(cx, 0, result.clone());
        }
        self.failure = None;
    }

    fn fail_entry(&mut self, cx: &mut Context, index: usize, error: &Error) {
        let error = if self.queue[index].was_sent {
            error.in_doubt("send")
        } else {
            error.clone()
        };
        self.finish(cx, index, Err(error));
    }

    pub(super) fn fail_pending(&mut self, cx: &mut Context, error: &Error) {
        while !self.is_idle() {
            self.fail_entry(cx, 0, error);
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Context, error: &Error) {
        self.link.fail(cx, error);
        self.fail_pending(cx, error);
    }

    pub(super) fn on_disconnect(&mut self, cx: &mut Context, cause: &Error) {
        self.link.state = LinkState::Detached;
        self.cursor = 0;
        self.remainder = None;

        // A streamed message cannot be resent.
        while let Some(index) = self
            .queue
            .iter()
            .position(|entry| entry.message.is_streamed && !entry.is_finished())
        {
            self.fail_entry(cx, index, cause);
        }
    }

    /// Applies the send timeout and proceeds with closing. Returns whether the producer can be
    /// removed.
    pub(super) fn advance(&mut self, cx: &mut Context) -> bool {
        self.apply_send_timeout(cx);

        if !self.link.is_closing() || !self.is_idle() {
            return false;
        }
        self.link.detach(cx, true);
        let is_detached = self.link.state == LinkState::Detached;
        if is_detached {
            self.link.finish_close(cx);
        }
        is_detached
    }

    /// Fails the pending sends if they have made no progress for the send timeout. Waiting for the
    /// application's next chunk does not count.
    fn apply_send_timeout(&mut self, cx: &mut Context) {
        let awaits_source = self
            .upload
            .as_ref()
            .is_some_and(|upload| upload.chunk.is_empty() && !upload.is_complete);
        if self.is_idle() || awaits_source {
            self.waiting_since_ms = None;
        } else {
            let timeout = self.options.send_timeout;
            let since_ms = *self.waiting_since_ms.get_or_insert(cx.now_ms);
            if cx.now_ms - since_ms >= millis(timeout) {
                let text = format!(
                    "the broker has neither granted credit nor confirmed a message for {} within {timeout:?}",
                    self.address
                );
                self.fail_pending(cx, &Error::new(ErrorKind::Timeout, text));
            }
        }
    }
}

/// Translates the broker's outcome of a send.
pub(super) fn send_result(state: Option<&DeliveryState<'_>>) -> Result<Reply, Error> {
    let outcome = match state {
        Some(DeliveryState::Transactional(state)) => {
            state.outcome.or(Some(codec::Outcome::Accepted))
        }
        state => state.and_then(DeliveryState::outcome),
    };
    match outcome {
        Some(codec::Outcome::Accepted) => Ok(Reply::Done),
        Some(codec::Outcome::Rejected(rejected)) => Err(Error::rejected(rejected.error)),
        Some(codec::Outcome::Released | codec::Outcome::Modified(_)) => Err(Error::new(
            ErrorKind::Rejected,
            "the broker returned the message; check that the address has a queue",
        )),
        _ => Err(Error::protocol("a message was settled without a known outcome").in_doubt("send")),
    }
}

/// Returns `head` with the annotation [`POSSIBLE_DUPLICATE`].
fn flag_duplicate(head: &[u8]) -> Option<Vec<u8>> {
    let limits = Limits::default();
    let view = MessageView::parse_prefix(head, None, &limits).ok()??;

    let mut flag = Vec::new();
    ValueWriter::map(&mut flag, |map| {
        codec::put_symbol(map.next(), POSSIBLE_DUPLICATE);
        codec::put_boolean(map.next(), true);
    });

    let mut flagged = head[..view.layout().content_start()].to_vec();
    merge_annotations(
        &mut flagged,
        view.message_annotations(),
        &Map::from_encoded(&flag, &limits).ok()?,
    );
    flagged.extend_from_slice(view.bare_and_footer());
    Some(flagged)
}
