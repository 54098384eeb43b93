//! Assembles `transfer` frames into a message to publish. A large message streams into its file as
//! it arrives.

use super::errors::Refused;
use super::txn_id;
use bytes::{Bytes, BytesMut};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::DeliveryState;
use packhorse_amqp10::engine::TransferEvent;
use packhorse_amqp10::message::{BodyScan, MessageView};
use packhorse_content::amqp10 as content;
use packhorse_engine::mail::{Pacing, Payload, TxnHandle};
use packhorse_model::{Head, Identity};
use packhorse_session::links::{Broker, LARGE_FROM_BYTES, Producer, TxnMark, TxnWork};
use packhorse_session::session::{self, Message, MessageAddresses, Session, Upload};
use packhorse_txn::Cause;

/// The `message-format` of a message that consists of the standard's sections.
const STANDARD_FORMAT: u32 = 0;

/// The memory that an incoming frame lies in.
#[derive(Clone, Copy)]
pub(super) enum FrameBuffer<'a> {
    /// Later input overwrites it.
    Reused,
    /// It holds only this frame, so a message can keep it.
    Own(&'a Bytes),
}

impl FrameBuffer<'_> {
    /// Returns a part of the frame without copying it. The part must nearly fill the frame, because
    /// it keeps all of that in memory and only its own length counts against the limits.
    #[inline]
    pub(super) fn try_share(self, part: &[u8]) -> Option<Bytes> {
        match self {
            FrameBuffer::Own(frame) if part.len() >= frame.len() / 16 * 15 => {
                Some(frame.slice_ref(part))
            }
            _ => None,
        }
    }

    fn share_or_copy(self, part: &[u8]) -> Bytes {
        self.try_share(part)
            .unwrap_or_else(|| Bytes::copy_from_slice(part))
    }
}

/// What the frames of a delivery have said about it so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Envelope {
    /// The delivery id, unless the sender has settled.
    pub(super) confirm: Option<u64>,
    pub(super) txn: Option<TxnHandle>,
    identity: Option<Identity>,
    format: u32,
}

impl Envelope {
    #[inline]
    pub(super) fn new(first: &TransferEvent<'_>, identity: Option<Identity>) -> Envelope {
        Envelope {
            confirm: Some(first.delivery_id.into()),
            txn: None,
            identity,
            format: first.format,
        }
    }

    /// Records whether a frame settles the delivery, and which transaction it names. Any frame of a
    /// delivery may be the first to state these.
    #[inline]
    pub(super) fn update(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &TxnWork,
        frame: &TransferEvent<'_>,
    ) -> Result<(), Refused> {
        if frame.settled {
            self.confirm = None;
        }
        let Some(DeliveryState::Transactional(state)) = &frame.state else {
            return Ok(());
        };

        let handle = txn_id::resolve(txns, state.txn_id)?;
        if *self.txn.get_or_insert(handle) != handle {
            //= amqp10 4.4.1 (one delivery in two transactions: neither can be committed)
            txns.mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
            return Err(Refused::new(
                "amqp:transaction:rollback",
                "the frames of one delivery name two transactions",
            ));
        }
        Ok(())
    }

    /// Reads a complete message. Returns its head and the offset of its content.
    #[inline]
    pub(super) fn read(
        &mut self,
        broker: &mut Broker<'_>,
        addresses: &mut MessageAddresses,
        producer: &mut Producer,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<(Head, usize), Refused> {
        match self.format {
            STANDARD_FORMAT => self.read_sections(
                broker,
                addresses,
                producer,
                &MessageView::parse(bytes, limits)?,
            ),
            _ if producer.producer_state().is_relay => Err(no_destination()),
            format => {
                // The broker does not read other formats, but it still checks the user id. Many
                // consumers ignore the format, decode the sections, and would trust that id.
                let durable = broker
                    .check_message(producer, None, || content::opaque_user_id(bytes, limits))?;
                Ok((
                    content::opaque_head(format, durable, broker.env().broker_ms),
                    0,
                ))
            }
        }
    }

    #[inline]
    fn read_sections(
        &mut self,
        broker: &mut Broker<'_>,
        addresses: &mut MessageAddresses,
        producer: &mut Producer,
        view: &MessageView<'_>,
    ) -> Result<(Head, usize), Refused> {
        if addresses.is_in_host() && view.message_annotation("x-cc").is_some() {
            let text = "the annotation x-cc is not supported; send a message for each routing key";
            return Err(Refused::new("amqp:not-implemented", text));
        }

        let to = if producer.producer_state().is_relay {
            let address = view.properties().to.ok_or_else(no_destination)?;
            let bare_is_topic = content::is_for_topic(view);
            let address = addresses.qualify(broker, address, bare_is_topic == Some(true))?;
            Some((address, bare_is_topic))
        } else {
            None
        };
        let durable = broker.check_message(producer, to, || view.properties().user_id)?;

        let env = broker.env();
        if self.identity.is_none() && env.config.duplicate_ids.max > 0 {
            self.identity = content::duplicate_id(view)?.map(Identity::Id);
        }
        let (mut head, start) = content::read(view, durable, env.broker_ms);
        content::read_times(view, &mut head, env.wall_ms)?;
        Ok((head, start))
    }

    #[inline]
    pub(super) fn message<'a>(&self, head: Head, body: session::Body<'a>) -> Message<'a> {
        Message {
            head,
            body,
            confirm: self.confirm,
            identity: self.identity,
            txn: self.txn,
            pacing: Pacing::Credit,
        }
    }
}

#[cold]
fn no_destination() -> Refused {
    let text = "a message on a link without an address must have format 0 and name its destination in the `to` property";
    Refused::new("amqp:precondition-failed", text)
}

/// A delivery of several frames.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) envelope: Envelope,
    pub(super) tag: Box<[u8]>,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Memory(Bytes),
    /// `scan` validates the sections as they pass. An opaque format has none.
    Large {
        head: Head,
        scan: Option<BodyScan>,
    },
}

impl Partial {
    pub(super) fn new(envelope: Envelope, tag: &[u8]) -> Partial {
        Partial {
            envelope,
            tag: tag.into(),
            body: Body::Memory(Bytes::new()),
        }
    }

    /// Adds a frame's payload. Returns the message after the last frame.
    pub(super) fn push(
        &mut self,
        broker: &mut Broker<'_>,
        session: &mut Session,
        producer: &mut Producer,
        frame: &TransferEvent<'_>,
        buffer: FrameBuffer<'_>,
        limits: &Limits,
    ) -> Result<Option<Message<'static>>, Refused> {
        // Begin the file before the frame that makes the message large, which then needs no joining.
        // An opaque format must wait, because nothing tells whether its user id has arrived.
        let held = self.bytes_in_memory();
        if held > LARGE_FROM_BYTES / 2
            && held + frame.payload.len() > LARGE_FROM_BYTES
            && self.envelope.format == STANDARD_FORMAT
        {
            self.move_to_file(broker, session, producer, limits)?;
        }

        match &mut self.body {
            Body::Memory(bytes) if bytes.is_empty() => *bytes = buffer.share_or_copy(frame.payload),
            Body::Memory(bytes) => {
                // The buffer has no other owner, so the conversions copy nothing.
                let mut joined = BytesMut::from(std::mem::take(bytes));
                joined.extend_from_slice(frame.payload);
                *bytes = joined.freeze();
            }
            Body::Large { scan, .. } => {
                if let Some(scan) = scan {
                    scan.push(frame.payload)?;
                }
                session.upload(
                    broker,
                    producer,
                    Upload::Append(buffer.share_or_copy(frame.payload)),
                )?;
            }
        }

        if self.bytes_in_memory() > LARGE_FROM_BYTES {
            self.move_to_file(broker, session, producer, limits)?;
        }
        if !frame.last {
            return Ok(None);
        }

        let (head, body) = match &mut self.body {
            Body::Memory(bytes) => {
                let addresses = &mut session.addresses;
                let (head, start) = self
                    .envelope
                    .read(broker, addresses, producer, bytes, limits)?;
                let content = std::mem::take(bytes).slice(start..);
                (head, session::Body::Small(Payload::Shared(content)))
            }
            Body::Large { head, scan } => {
                if let Some(scan) = scan {
                    scan.finish()?;
                }
                (*head, session::Body::Uploaded)
            }
        };
        Ok(Some(self.envelope.message(head, body)))
    }

    fn bytes_in_memory(&self) -> usize {
        match &self.body {
            Body::Memory(bytes) => bytes.len(),
            Body::Large { .. } => 0,
        }
    }

    /// Moves the message from memory into its file, if its body has begun.
    fn move_to_file(
        &mut self,
        broker: &mut Broker<'_>,
        session: &mut Session,
        producer: &mut Producer,
        limits: &Limits,
    ) -> Result<(), Refused> {
        let Body::Memory(bytes) = &mut self.body else {
            return Ok(());
        };

        let addresses = &mut session.addresses;
        let mut scan = None;
        let (head, start) = if self.envelope.format == STANDARD_FORMAT {
            // The sections before the body may still be incomplete. Their size has its own limit.
            let Some(view) = MessageView::parse_prefix(bytes, None, limits)? else {
                return Ok(());
            };
            let scan = scan.insert(view.body_scan(limits));
            scan.push(&bytes[view.layout().body_start()..])?;
            self.envelope
                .read_sections(broker, addresses, producer, &view)?
        } else {
            self.envelope
                .read(broker, addresses, producer, bytes, limits)?
        };

        session.upload(
            broker,
            producer,
            Upload::Append(std::mem::take(bytes).slice(start..)),
        )?;
        self.body = Body::Large { head, scan };
        Ok(())
    }
}
