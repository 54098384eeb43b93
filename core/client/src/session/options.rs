//! The settings of connections, sessions, producers and consumers.

use crate::Numbering;
use alloc::string::String;
use core::fmt;
use core::time::Duration;
use packhorse_amqp10::codec::Symbols;
use packhorse_amqp10::producer::Opening;
use packhorse_amqp10::rollback::Tag;

/// The settings of a [`Machine`](super::Machine).
#[derive(Clone, Debug)]
pub struct Config {
    /// Random bytes, from which the ids of the client session and its producers derive.
    pub id: [u8; 16],
    /// The AMQP container id, which owns durable subscriptions. By default it derives from `id`.
    pub client_id: Option<String>,
    /// Whether the caller reconnects. If not, producer numbers and commit tokens are not used.
    pub reconnects: bool,
    /// Silence after which the connection counts as lost. Zero disables the check.
    pub idle_timeout: Duration,
    /// Time limit for every ticket except those of sends.
    pub request_timeout: Duration,
    /// The epoch and the delivery id that sessions start with.
    pub first_tag: Tag,
}

impl Config {
    /// Returns the defaults: reconnecting, an idle timeout of 30 s and a request timeout of 60 s.
    pub fn new(id: [u8; 16]) -> Config {
        Config {
            id,
            client_id: None,
            reconnects: true,
            idle_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(60),
            first_tag: Tag::default(),
        }
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// When a session's received messages are acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AckMode {
    /// When `receive` returns the message, or when a listener has handled it successfully.
    #[default]
    Auto,
    /// Acknowledging one message acknowledges all that the session has handed to the application.
    Client,
    /// Each message is acknowledged by itself, in any order.
    Individual,
    /// At commit, atomically with the session's sends.
    Transacted,
}

/// A queue or a topic. A string converts to a queue, unless it starts with `topic://`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address {
    pub(super) name: String,
    /// The capability that tells the broker what kind of node is meant.
    kind: Option<&'static str>,
}

impl Address {
    /// Names a queue, where each message goes to one consumer.
    pub fn queue(name: impl Into<String>) -> Address {
        Address {
            name: name.into(),
            kind: Some("queue"),
        }
    }

    /// Names a topic, where each message goes to every subscription.
    pub fn topic(name: impl Into<String>) -> Address {
        Address {
            name: name.into(),
            kind: Some("topic"),
        }
    }

    /// Passes `text` to the broker unchanged, and leaves it to the broker whether that names a
    /// queue or a topic.
    pub fn verbatim(text: impl Into<String>) -> Address {
        Address {
            name: text.into(),
            kind: None,
        }
    }

    pub(super) fn capabilities(&self) -> Symbols<'static> {
        self.kind.map(Symbols::one).unwrap_or_default()
    }
}

impl<T: AsRef<str>> From<T> for Address {
    fn from(text: T) -> Address {
        match text.as_ref().split_once("://") {
            Some(("topic", name)) => Address::topic(name),
            Some(("queue", name)) => Address::queue(name),
            _ => Address::queue(text.as_ref()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Some(kind) => write!(f, "{kind}://{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// A named subscription to a topic. The name is scoped by the connection's client id, if it has
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    pub(super) name: String,
    pub(super) durable: bool,
    pub(super) shared: bool,
    pub(super) keeps_existing: bool,
}

impl Subscription {
    /// Keeps messages while its one consumer is away. The connection needs a client id.
    pub fn durable(name: impl Into<String>) -> Subscription {
        Subscription {
            name: name.into(),
            durable: true,
            shared: false,
            keeps_existing: false,
        }
    }

    /// Divides messages among its consumers, and ends with the last of them.
    pub fn shared(name: impl Into<String>) -> Subscription {
        Subscription {
            name: name.into(),
            durable: false,
            shared: true,
            keeps_existing: false,
        }
    }

    /// Divides messages among its consumers, and keeps them while there is none.
    pub fn shared_durable(name: impl Into<String>) -> Subscription {
        Subscription {
            name: name.into(),
            durable: true,
            shared: true,
            keeps_existing: false,
        }
    }

    /// Never replaces an existing subscription, which would discard its messages. Another topic is
    /// refused, and another selector only chooses among the stored messages. Other brokers ignore this.
    #[must_use]
    pub fn keep_existing(self) -> Subscription {
        Subscription {
            keeps_existing: true,
            ..self
        }
    }
}

/// The settings of a producer.
#[derive(Clone, Debug)]
#[must_use]
pub struct ProducerOptions {
    pub(super) buffer_bytes: usize,
    pub(super) send_timeout: Duration,
    pub(super) at_most_once: bool,
    pub(super) link_name: Option<String>,
    pub(super) resume: Option<Opening>,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            buffer_bytes: 4 << 20,
            send_timeout: Duration::from_secs(60),
            at_most_once: false,
            link_name: None,
            resume: None,
        }
    }
}

impl ProducerOptions {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the bytes of unconfirmed messages above which a send waits. The default is 4 MiB.
    pub fn buffer_bytes(self, buffer_bytes: usize) -> Self {
        Self {
            buffer_bytes,
            ..self
        }
    }

    /// Sets how long the broker may neither take nor confirm a message before the pending sends
    /// fail.
    ///
    /// The default is 60 s. [`Duration::MAX`] waits indefinitely for a full queue.
    pub fn send_timeout(self, send_timeout: Duration) -> Self {
        Self {
            send_timeout,
            ..self
        }
    }

    /// Sends without confirms: a send succeeds once it is queued for the socket. Transactions
    /// ignore this.
    pub fn at_most_once(self, at_most_once: bool) -> Self {
        Self {
            at_most_once,
            ..self
        }
    }

    /// Continues the numbers of an earlier producer, for an application that resends its
    /// unconfirmed messages itself.
    ///
    /// Sends get consecutive numbers from the lowest unconfirmed one on, so repeat every message
    /// from there, in order. Packhorse stores each number once, and fails a send with
    /// [`InDoubt`](super::ErrorKind::InDoubt) if it cannot tell.
    pub fn numbering(self, numbering: &Numbering) -> Self {
        Self {
            resume: Some(numbering.opening()),
            ..self
        }
    }

    /// Sets the AMQP link name, which must be unique among the producers of a client id. The
    /// default is generated.
    pub fn link_name(self, name: impl Into<String>) -> Self {
        Self {
            link_name: Some(name.into()),
            ..self
        }
    }
}

/// The settings of a consumer or a browser.
#[derive(Clone, Debug)]
#[must_use]
pub struct ConsumerOptions {
    pub(super) prefetch: u32,
    pub(super) prefetch_bytes: usize,
    pub(super) max_message_bytes: usize,
    pub(super) stream_above: Option<usize>,
    pub(super) selector: Option<String>,
    pub(super) priority: i32,
    pub(super) exclusive: bool,
    pub(super) subscription: Option<Subscription>,
    pub(super) at_most_once: bool,
    pub(super) accept_undecodable: bool,
    pub(super) link_name: Option<String>,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            prefetch: 1000,
            prefetch_bytes: 16 << 20,
            max_message_bytes: 256 << 20,
            stream_above: None,
            selector: None,
            priority: 0,
            exclusive: false,
            subscription: None,
            at_most_once: false,
            accept_undecodable: false,
            link_name: None,
        }
    }
}

impl ConsumerOptions {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how many messages are fetched ahead of `receive`. The default is 1,000; 0 fetches only
    /// on demand.
    pub fn prefetch(self, prefetch: u32) -> Self {
        Self { prefetch, ..self }
    }

    /// Sets the buffered bytes at which the broker is told to stop. The default is 16 MiB.
    ///
    /// Messages that are already in flight at that point are still buffered.
    pub fn prefetch_bytes(self, bytes: usize) -> Self {
        Self {
            prefetch_bytes: bytes.max(1),
            ..self
        }
    }

    /// Sets the largest message that is assembled in memory. The default is 256 MiB.
    ///
    /// A larger one stays at the broker and fails the consumer with
    /// [`TooLarge`](super::ErrorKind::TooLarge).
    pub fn max_message_bytes(self, max_message_bytes: usize) -> Self {
        Self {
            max_message_bytes,
            ..self
        }
    }

    /// Hands over a binary message once `bytes` of it have arrived, so that its body can be read as
    /// a stream.
    ///
    /// An unread body pauses the whole session, so give such a consumer a session of its own.
    pub fn stream_above(self, bytes: usize) -> Self {
        Self {
            stream_above: Some(bytes),
            ..self
        }
    }

    /// Receives only messages that match a JMS selector, such as `color = 'red' AND size > 2`.
    pub fn selector(self, selector: impl Into<String>) -> Self {
        Self {
            selector: Some(selector.into()).filter(|text| !text.trim().is_empty()),
            ..self
        }
    }

    /// Ranks the consumer: it gets a message only if none with a higher priority can take it. The
    /// default is 0.
    pub fn priority(self, priority: i32) -> Self {
        Self { priority, ..self }
    }

    /// Receives all of the queue's messages, or stands by while an earlier exclusive consumer does.
    /// Needs Packhorse.
    pub fn exclusive(self, exclusive: bool) -> Self {
        Self { exclusive, ..self }
    }

    /// Receives through a named subscription. The address is then taken as a topic.
    pub fn subscription(self, subscription: Subscription) -> Self {
        Self {
            subscription: Some(subscription),
            ..self
        }
    }

    /// Lets the broker remove messages as it sends them, so prefetched ones can be lost.
    /// Transactions ignore this.
    pub fn at_most_once(self, at_most_once: bool) -> Self {
        Self {
            at_most_once,
            ..self
        }
    }

    /// Delivers a malformed message with its raw bytes as the body. By default it is rejected, and
    /// `receive` fails once.
    pub fn accept_undecodable(self, accept_undecodable: bool) -> Self {
        Self {
            accept_undecodable,
            ..self
        }
    }

    /// Sets the AMQP link name, which must be unique among the consumers of a client id. The
    /// default is generated.
    pub fn link_name(self, name: impl Into<String>) -> Self {
        Self {
            link_name: Some(name.into()),
            ..self
        }
    }
}
