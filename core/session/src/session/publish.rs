//! Messages on their way in. A large one goes into a file of its own, as it arrives or from its
//! spool.

use super::Session;
use crate::links::{
    Broker, Files, LARGE_FROM_BYTES, Producer, Publish, Published, Resumed, SpoolReader,
};
use bytes::Bytes;
use packhorse_content::stream::Importer;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Pacing, Payload, ProducerSignal, TxnHandle};
use packhorse_model::{Head, Identity};

/// The stored form of a message.
#[derive(Debug)]
pub enum Body<'a> {
    /// A message that needs no upload.
    Small(Payload<'a>),
    /// A message that was small enough to be read whole, and has become large in its stored form.
    Large(Bytes),
    /// What was passed to [`Session::upload`].
    Uploaded,
    /// A body as the client has sent it, and the importer that converts it to the stored form.
    Spooled(SpoolReader, Box<Importer>),
}

impl<'a> Body<'a> {
    /// Returns the body for stored content that is in memory.
    #[inline]
    pub fn whole(content: &'a [u8]) -> Body<'a> {
        if content.len() <= LARGE_FROM_BYTES {
            Body::Small(Payload::Slice(content))
        } else {
            Body::Large(Bytes::copy_from_slice(content))
        }
    }
}

/// A complete message. The other fields are those of [`Publish`].
#[derive(Debug)]
pub struct Message<'a> {
    /// The fields of the message that the broker acts on.
    pub head: Head,
    /// The encoded message.
    pub body: Body<'a>,
    /// The tag of the confirm, if the sender wants one.
    pub confirm: Option<u64>,
    /// What the queue recognizes a duplicate by.
    pub identity: Option<Identity>,
    /// The transaction that the message belongs to.
    pub txn: Option<TxnHandle>,
    /// How the sender is slowed down when the queue is full.
    pub pacing: Pacing,
}

/// A change to the large message that a producer is receiving.
pub enum Upload {
    /// Adds bytes to the message. The first append begins it.
    Append(Bytes),
    /// Discards the message, if there is one.
    Abort,
}

impl Session {
    /// Extends or discards the large message that a producer is receiving. An error discards it
    /// too.
    pub fn upload(
        &mut self,
        broker: &mut Broker<'_>,
        producer: &mut Producer,
        step: Upload,
    ) -> Result<(), Error> {
        let files = Files::for_connection(&self.txns);
        let written = match &step {
            Upload::Append(bytes) if bytes.len() <= LARGE_FROM_BYTES => {
                broker.write_large(producer, bytes.clone(), files)
            }
            Upload::Append(bytes) => bytes
                .chunks(LARGE_FROM_BYTES)
                .try_for_each(|chunk| broker.write_large(producer, bytes.slice_ref(chunk), files)),
            Upload::Abort => Ok(()),
        };

        if written.is_err() || matches!(step, Upload::Abort) {
            broker.abort_large(producer);
        }
        self.reading.observe(producer, self.uses_credit);
        written
    }

    /// Passes a complete message to the link layer.
    ///
    /// Fails only if a [`Body::Large`] cannot be written, in which case the link layer has not seen
    /// the message.
    #[inline]
    pub fn publish(
        &mut self,
        broker: &mut Broker<'_>,
        producer: &mut Producer,
        message: Message<'_>,
    ) -> Result<Published, Error> {
        let Message {
            head,
            body,
            confirm,
            identity,
            txn,
            pacing,
        } = message;
        let identity = identity.map(|identity| producer.scope(identity));

        let payload = match body {
            Body::Small(payload) => payload,
            Body::Large(content) => {
                self.upload(broker, producer, Upload::Append(content))?;
                broker.finish_large(producer)
            }
            Body::Uploaded => broker.finish_large(producer),
            Body::Spooled(body, importer) => {
                let message = Publish {
                    head,
                    payload: Payload::Slice(&[]),
                    confirm,
                    identity,
                    txn,
                    pacing,
                };
                self.reading.observe(producer, self.uses_credit);
                return Ok(broker.publish_spooled(
                    producer,
                    &mut self.txns,
                    message,
                    body,
                    *importer,
                ));
            }
        };

        let message = Publish {
            head,
            payload,
            confirm,
            identity,
            txn,
            pacing,
        };
        let result = broker.publish(producer, &mut self.txns, message);
        if let Published::Refused(error) = &result {
            self.txns.transmission.on_refused(error);
        }
        self.reading.observe(producer, self.uses_credit);
        Ok(result)
    }

    /// Handles `Answer::Producer`, and publishes what is ready in the backlog.
    ///
    /// Also returns the credit that replaces the peer's unused `credit`, if that changes.
    pub fn on_signal(
        &mut self,
        broker: &mut Broker<'_>,
        producer: &mut Producer,
        signal: ProducerSignal,
        credit: u32,
    ) -> (Vec<Resumed>, Option<u32>) {
        let credit = broker.on_signal(producer, &self.txns, signal, credit);
        let resumed =
            std::iter::from_fn(|| broker.publish_backlog(producer, &mut self.txns)).collect();
        self.reading.observe(producer, self.uses_credit);
        (resumed, credit)
    }
}
