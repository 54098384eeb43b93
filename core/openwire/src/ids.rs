//! Identifiers, destinations and the other values that commands are made of.

use crate::wire::{Field, Nullable, Reader};
use crate::{Error, Text};
use std::fmt;

structures! {
    // These are not commands, so no header separates their type code from their fields.
    [0u8; 0];

    /// Identifies a connection, also across reconnects.
    ConnectionId<'a> = 120 {
        /// Chosen by the client.
        value: Text<'a>,
    }

    /// Identifies a session.
    SessionId<'a> = 121 {
        /// The session's connection.
        connection_id: Text<'a>,
        /// Unique within the connection.
        value: i64,
    }

    /// Identifies a consumer.
    ConsumerId<'a> = 122 {
        /// The consumer's connection.
        connection_id: Text<'a>,
        /// The consumer's session, or -1 for a consumer of the connection itself.
        session_id: i64,
        /// Unique within the session.
        value: i64,
    }

    /// Identifies a producer.
    ProducerId<'a> = 123 {
        /// The producer's connection.
        connection_id: Text<'a>,
        /// Unique within the session.
        value: i64,
        /// The producer's session.
        session_id: i64,
    }

    /// Identifies a broker, and with it an XA resource manager.
    BrokerId<'a> = 124 {
        /// Chosen by the broker.
        value: Text<'a>,
    }

    /// Identifies a message by its producer and that producer's sequence number. It displays as the
    /// `JMSMessageID`.
    MessageId<'a> = 110 {
        /// The id that applications see, if the message came from another protocol.
        text_view: Option<Text<'a>>,
        /// The first producer of the message.
        producer_id: ProducerId<'a>,
        /// Counts that producer's messages.
        producer_sequence_id: i64,
        /// Set by the broker, and returned by the client when it closes a consumer.
        broker_sequence_id: i64,
    }

    /// Identifies a local transaction.
    LocalTransactionId<'a> = 111 {
        /// Unique within the connection.
        value: i64,
        /// The transaction's connection.
        connection_id: ConnectionId<'a>,
    }

    /// Identifies an XA branch.
    XaTransactionId<'a> = 112 {
        /// The format of the two ids.
        format_id: i32,
        /// The global transaction.
        global_transaction_id: &'a [u8],
        /// The branch within it.
        branch_qualifier: &'a [u8],
    }

    /// Keeps messages from circling in a network of Classic brokers.
    NetworkBridgeFilter<'a> = 91 {
        /// The broker that the messages would go to.
        network_broker_id: Option<BrokerId<'a>>,
        /// Maximum hops of a message.
        message_ttl: i32,
        /// Maximum hops of a subscription.
        consumer_ttl: i32,
    }
}

impl fmt::Display for MessageId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProducerId {
            connection_id,
            session_id,
            value,
        } = self.producer_id;
        match self.text_view {
            Some(text) if text.as_bytes().starts_with(b"ID:") => write!(f, "{text}"),
            Some(text) => write!(f, "ID:{text}"),
            None => write!(
                f,
                "{connection_id}:{session_id}:{value}:{}",
                self.producer_sequence_id
            ),
        }
    }
}

one_of! {
    /// Identifies a transaction of either kind.
    TransactionId {
        /// A transacted session's transaction.
        Local(LocalTransactionId),
        /// A branch of a distributed transaction.
        Xa(XaTransactionId),
    }
}

one_of! {
    /// What a [`RemoveInfo`](crate::RemoveInfo) closes.
    ObjectId {
        /// A connection with its sessions.
        Connection(ConnectionId),
        /// A session with its consumers and producers.
        Session(SessionId),
        /// One consumer.
        Consumer(ConsumerId),
        /// One producer.
        Producer(ProducerId),
    }
}

impl Default for ObjectId<'_> {
    fn default() -> Self {
        ObjectId::Connection(ConnectionId::default())
    }
}

codes! {
    /// The type of a destination.
    DestinationKind {
        /// Each message goes to one consumer.
        #[default]
        Queue = 100,
        /// Each message goes to every subscription.
        Topic = 101,
        /// A queue that ends with its connection.
        TempQueue = 102,
        /// A topic that ends with its connection.
        TempTopic = 103,
    }
}

/// A queue or topic. It displays with its scheme, as in `queue://orders`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Destination<'a> {
    /// The type, which is also the default for the parts of a composite.
    pub kind: DestinationKind,
    /// A name, a wildcard, or a comma-separated composite.
    pub name: Text<'a>,
}

impl fmt::Display for Destination<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.kind {
            DestinationKind::Queue => "queue",
            DestinationKind::Topic => "topic",
            DestinationKind::TempQueue => "temp-queue",
            DestinationKind::TempTopic => "temp-topic",
        };
        write!(f, "{scheme}://{}", self.name)
    }
}

impl<'a> Nullable<'a> for Destination<'a> {
    const NAME: &'static str = "Destination";

    #[inline]
    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        Ok(Destination {
            kind: reader.read()?,
            name: reader.read()?,
        })
    }

    #[inline]
    fn write_value(&self, out: &mut Vec<u8>) {
        self.kind.write(out);
        self.name.write(out);
    }
}

/// A Java exception.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throwable<'a> {
    /// A Java peer instantiates this class, so never send a name that came from another peer
    /// (CVE-2023-46604).
    pub class: Text<'a>,
    /// The exception's text.
    pub message: Option<Text<'a>>,
}

impl<'a> Nullable<'a> for Throwable<'a> {
    const NAME: &'static str = "Throwable";

    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        Ok(Throwable {
            class: reader.read()?,
            message: reader.read()?,
        })
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        self.class.write(out);
        self.message.write(out);
    }
}

/// A string that `Debug` does not show.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret<'a>(pub Text<'a>);

impl fmt::Debug for Secret<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl<'a> Nullable<'a> for Secret<'a> {
    const NAME: &'static str = Text::NAME;

    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        Text::read_value(reader).map(Secret)
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        self.0.write_value(out);
    }
}
