//! Assembles `transfer` frames into a message to publish. A large message streams into its file as
//! it arrives.

use super::errors::Refused;
use super::txn_id;
use bytes::Bytes;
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
        broker: &Broker<'_>,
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
        broker: &Broker<'_>,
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
    Memory(Vec<u8>),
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
            body: Body::Memory(Vec::new()),
        }
    }

    /// Adds a frame's payload. Returns the message after the last frame.
    pub(super) fn push(
        &mut self,
        broker: &mut Broker<'_>,
        session: &mut Session,
        producer: &mut Producer,
        frame: &TransferEvent<'_>,
        limits: &Limits,
    ) -> Result<Option<Message<'static>>, Refused> {
        match &mut self.body {
            Body::Memory(bytes) => {
                bytes.extend_from_slice(frame.payload);
                self.stream_if_large(broker, session, producer, limits)?;
            }
            Body::Large { scan, .. } => {
                if let Some(scan) = scan {
                    scan.push(frame.payload)?;
                }
                session.upload(
                    broker,
                    producer,
                    Upload::Append(Bytes::copy_from_slice(frame.payload)),
                )?;
            }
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
                let content = Bytes::from(std::mem::take(bytes)).slice(start..);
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

    /// Moves a message that has outgrown memory into its file.
    fn stream_if_large(
        &mut self,
        broker: &mut Broker<'_>,
        session: &mut Session,
        producer: &mut Producer,
        limits: &Limits,
    ) -> Result<(), Refused> {
        let bytes = match &mut self.body {
            Body::Memory(bytes) if bytes.len() > LARGE_FROM_BYTES => bytes,
            _ => return Ok(()),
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
            Upload::Append(Bytes::from(std::mem::take(bytes)).slice(start..)),
        )?;
        self.body = Body::Large { head, scan };
        Ok(())
    }
}
