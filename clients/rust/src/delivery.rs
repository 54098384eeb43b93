//! A received message and its settlement.

use crate::body::StreamedBody;
use crate::session::SessionInner;
use crate::{BodyReader, Confirm, Message, Outcome, Result};
use bytes::Bytes;
use packhorse_client_core::session::{DeliveryKey, Incoming};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// A received [`Message`].
///
/// Dropping it settles nothing: an unacknowledged message returns to its queue when the session
/// recovers or closes.
pub struct Delivery {
    message: Message,
    encoded: Bytes,
    earlier_deliveries: u32,
    stream: Option<Box<StreamedBody>>,
    pub(crate) key: DeliveryKey,
    session: Arc<SessionInner>,
}

impl Delivery {
    pub(crate) fn new(incoming: Incoming, session: &Arc<SessionInner>) -> Delivery {
        let Incoming {
            key,
            bytes,
            layout,
            is_streamed,
            ..
        } = incoming;
        let body = match &layout {
            Some(layout) if is_streamed => Some(bytes.slice(layout.body_start()..)),
            _ => None,
        };
        // A malformed message has no layout, and its raw bytes become the body.
        let message = match &layout {
            Some(layout) => Message::from_layout(&bytes, layout),
            None => bytes.clone().into(),
        };

        Delivery {
            message,
            encoded: bytes,
            earlier_deliveries: layout
                .and_then(|layout| layout.header.delivery_count)
                .unwrap_or(0),
            stream: body.map(|start| Box::new(StreamedBody::new(session.shared(), key, start))),
            key,
            session: session.clone(),
        }
    }

    /// Returns 1 for the first delivery of the message, 2 for the second and so on, like
    /// `JMSXDeliveryCount`.
    pub fn delivery_count(&self) -> u32 {
        self.earlier_deliveries.saturating_add(1)
    }

    /// Returns whether an application may have received the message before.
    pub fn is_redelivered(&self) -> bool {
        self.earlier_deliveries > 0
    }

    /// Returns the AMQP sections as the broker sent them. For a streamed message this is only the
    /// beginning.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Returns whether the body is available only from [`Delivery::body_reader`].
    pub fn is_streamed(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns a reader of the body, whether that is
    /// [streamed](crate::ConsumerOptions::stream_above) or not.
    pub fn body_reader(&mut self) -> BodyReader<'_> {
        BodyReader {
            whole: self.message.body(),
            stream: self.stream.as_deref_mut(),
        }
    }

    /// Returns the message, which can then no longer be settled individually.
    pub fn into_message(self) -> Message {
        self.message
    }

    /// Frees the message's memory and leaves it empty, for a delivery that is kept only to be
    /// settled later.
    pub fn discard_content(&mut self) {
        self.message = Message::default();
        self.encoded = Bytes::new();
        self.stream = None;
    }

    /// Acknowledges the message; in [`AckMode::Client`](crate::AckMode::Client) also all others
    /// that the session has received. Doing so again has no effect. See [`Delivery::settle`].
    pub fn ack(&self) -> Result<()> {
        self.settle(Outcome::Accept)
    }

    /// Returns the message to its queue as a failed attempt. Prefetched messages overtake it. See
    /// [`Delivery::settle`].
    pub fn retry(&self) -> Result<()> {
        self.settle(Outcome::RETRY)
    }

    /// Has the broker dead-letter the message. See [`Delivery::settle`].
    pub fn reject(&self, reason: impl Into<String>) -> Result<()> {
        self.settle(Outcome::Reject(reason.into()))
    }

    /// Gives the message an outcome, which goes out with the connection's next write. In a
    /// transaction it takes effect at the commit, in place of the acknowledgement.
    ///
    /// # Errors
    /// [`Stale`](crate::ErrorKind::Stale) after a rollback, recover or reconnect, and
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if the message already has an outcome. A
    /// transaction acknowledges its messages early when a send waits for a full queue, or when a
    /// consumer holds over 4,096.
    pub fn settle(&self, outcome: Outcome) -> Result<()> {
        self.session
            .shared()
            .with(|state| state.machine.settle(self.key, outcome, None))
    }

    /// As [`Delivery::settle`], and returns a future that resolves when the broker has made the
    /// outcome durable.
    ///
    /// # Errors
    /// [`IllegalState`](crate::ErrorKind::IllegalState) in a transaction, and
    /// [`Unsupported`](crate::ErrorKind::Unsupported) on brokers other than Packhorse. The future
    /// has the errors of [`Delivery::settle`], and [`InDoubt`](crate::ErrorKind::InDoubt) if the
    /// connection is lost first.
    pub fn settle_confirmed(&self, outcome: Outcome) -> Result<Confirm> {
        let ((), confirm) = self
            .session
            .shared()
            .start(|machine, ticket| machine.settle(self.key, outcome, Some(ticket)))?;
        Ok(confirm)
    }
}

impl Deref for Delivery {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

impl From<&Delivery> for Message {
    fn from(delivery: &Delivery) -> Message {
        delivery.message.clone()
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery")
            .field("count", &self.delivery_count())
            .field("message", &self.message)
            .finish()
    }
}
