//! A consumer's buffer: messages that have not reached the application, and the unread parts of
//! streamed bodies.

use super::{ConsumerOptions, DeliveryKey, Error};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use core::task::Poll;
use packhorse_amqp10::Limits;
use packhorse_amqp10::engine::TransferEvent;
use packhorse_amqp10::message::{Layout, MessageView, Section};

/// A message for the application.
#[derive(Debug)]
pub struct Incoming {
    /// The key for settling it.
    pub key: DeliveryKey,
    /// The encoded message, or its beginning if it is streamed.
    pub bytes: Bytes,
    /// Where its sections are. `None` if it is malformed and the consumer accepts that.
    pub layout: Option<Layout>,
    /// Whether the rest comes from [`Machine::poll_body`](super::Machine::poll_body).
    pub is_streamed: bool,
}

/// The numbers of one delivery.
#[derive(Clone, Copy, Debug)]
pub(super) struct Envelope {
    /// Counts the consumer's deliveries over all connections.
    pub(super) serial: u64,
    /// The AMQP delivery-id, unless the broker has settled the delivery.
    pub(super) id: Option<u32>,
    /// The id in the tag of the rollback extension.
    pub(super) tag_id: Option<u64>,
}

pub(super) struct Buffered {
    pub(super) envelope: Envelope,
    pub(super) bytes: Bytes,
    pub(super) extent: Extent,
}

/// How much of a message is in [`Buffered::bytes`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Whole,
    Streamed,
    /// Nothing. It keeps its place, so that the messages before it are still delivered.
    TooLarge,
}

/// What the loss of a link does to complete messages that the broker has settled, and so will not
/// deliver again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presettled {
    Keep,
    Discard,
}

/// Where the frames of an incomplete delivery go.
enum Sink {
    Assemble(Vec<u8>),
    Stream,
    Discard,
}

#[derive(Default)]
pub(super) struct Inbox {
    ready: VecDeque<Buffered>,
    arriving: Option<(Envelope, Sink)>,
    /// The unread frames of streamed deliveries, by serial.
    bodies: BTreeMap<u64, VecDeque<Bytes>>,
    /// The size of `ready` and `bodies`.
    bytes: usize,
    /// Moving average of the message size.
    mean_bytes: usize,
}

impl Inbox {
    /// Returns the number of messages that can be taken.
    pub(super) fn len(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn mean_bytes(&self) -> usize {
        self.mean_bytes
    }

    /// Returns the serial of the delivery whose last frame is outstanding.
    pub(super) fn arriving(&self) -> Option<u64> {
        self.arriving.as_ref().map(|(envelope, _)| envelope.serial)
    }

    pub(super) fn has_bodies(&self) -> bool {
        !self.bodies.is_empty()
    }

    pub(super) fn is_assembling(&self) -> bool {
        matches!(self.arriving, Some((_, Sink::Assemble(_))))
    }

    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.arriving, Some((_, Sink::Stream)))
    }

    /// Starts a delivery. Unless it is `wanted`, its frames are discarded.
    pub(super) fn begin(&mut self, envelope: Envelope, wanted: bool) {
        let sink = if wanted {
            Sink::Assemble(Vec::new())
        } else {
            Sink::Discard
        };
        self.arriving = Some((envelope, sink));
    }

    /// Takes a frame of the current delivery.
    pub(super) fn push(&mut self, frame: &TransferEvent<'_>, options: &ConsumerOptions) {
        let Some((envelope, mut sink)) = self.arriving.take() else {
            return;
        };

        match &mut sink {
            _ if frame.aborted => {
                self.discard_body(envelope.serial);
                let unseen = self
                    .ready
                    .pop_back_if(|last| last.envelope.serial == envelope.serial);
                self.bytes -= unseen.map_or(0, |message| message.bytes.len());
            }
            Sink::Assemble(bytes)
                if bytes.len() + frame.payload.len() > options.max_message_bytes =>
            {
                self.append(Buffered {
                    envelope,
                    bytes: Bytes::new(),
                    extent: Extent::TooLarge,
                });
                sink = Sink::Discard;
            }
            Sink::Assemble(bytes) => {
                bytes.extend_from_slice(frame.payload);
                let is_large = options
                    .stream_above
                    .is_some_and(|above| bytes.len() > above);
                if frame.last || (is_large && has_binary_body(bytes)) {
                    let bytes = core::mem::take(bytes).into_boxed_slice().into();
                    let extent = if frame.last {
                        Extent::Whole
                    } else {
                        Extent::Streamed
                    };
                    self.append(Buffered {
                        envelope,
                        bytes,
                        extent,
                    });
                    sink = Sink::Stream;
                }
            }
            Sink::Stream if !frame.payload.is_empty() => {
                self.bytes += frame.payload.len();
                self.bodies
                    .entry(envelope.serial)
                    .or_default()
                    .push_back(Bytes::copy_from_slice(frame.payload));
            }
            Sink::Stream | Sink::Discard => {}
        }

        if !frame.last {
            self.arriving = Some((envelope, sink));
        }
    }

    fn append(&mut self, message: Buffered) {
        let size = message.bytes.len();
        self.bytes += size;
        // The average follows growth at once, because overestimating only costs some prefetch.
        self.mean_bytes = size.max(self.mean_bytes - self.mean_bytes / 8);
        if message.extent == Extent::Streamed {
            self.bodies.insert(message.envelope.serial, VecDeque::new());
        }
        self.ready.push_back(message);
    }

    pub(super) fn pop(&mut self) -> Option<Buffered> {
        let message = self.ready.pop_front()?;
        self.bytes -= message.bytes.len();
        Some(message)
    }

    pub(super) fn pop_chunk(&mut self, serial: u64) -> Poll<Result<Option<Bytes>, Error>> {
        let body = self.bodies.get_mut(&serial).ok_or_else(Error::stale)?;
        match body.pop_front() {
            Some(chunk) => {
                self.bytes -= chunk.len();
                Poll::Ready(Ok(Some(chunk)))
            }
            None if self.arriving() == Some(serial) => Poll::Pending,
            None => Poll::Ready(Ok(None)),
        }
    }

    /// Drops the rest of a streamed body, including frames that have yet to arrive.
    pub(super) fn discard_body(&mut self, serial: u64) {
        if let Some(chunks) = self.bodies.remove(&serial) {
            self.bytes -= chunks.iter().map(Bytes::len).sum::<usize>();
        }
        if let Some((envelope, sink)) = &mut self.arriving
            && envelope.serial == serial
        {
            *sink = Sink::Discard;
        }
    }

    /// Drops all messages that have not reached the application, and appends their delivery-ids to
    /// `ids`.
    pub(super) fn discard_unseen(&mut self, ids: &mut Vec<u32>) {
        while let Some(Buffered { envelope, .. }) = self.pop() {
            self.discard_body(envelope.serial);
            ids.extend(envelope.id);
        }
        if let Some((envelope, Sink::Assemble(_))) = self.arriving {
            self.discard_body(envelope.serial);
            ids.extend(envelope.id);
        }
    }

    /// Drops the incomplete delivery, and the buffered messages that the broker will deliver again.
    pub(super) fn on_link_lost(&mut self, presettled: Presettled) {
        let arriving = self.arriving.take().map(|(envelope, _)| envelope.serial);
        if let Some(serial) = arriving {
            self.discard_body(serial);
        }

        for message in core::mem::take(&mut self.ready) {
            let Envelope { serial, id, .. } = message.envelope;
            let is_settled = id.is_none();
            let is_complete = arriving != Some(serial);
            if presettled == Presettled::Keep && is_settled && is_complete {
                self.ready.push_back(message);
            } else {
                self.bytes -= message.bytes.len();
                self.discard_body(serial);
            }
        }
    }
}

fn has_binary_body(prefix: &[u8]) -> bool {
    let view = MessageView::parse_prefix(prefix, None, &Limits::default());
    matches!(view, Ok(Some(view)) if view.layout().body_kind() == Some(Section::Data))
}
