//! One connection to a broker, in terms that all protocols share.
//!
//! The client picks a number for each link, and may use it again once the link has ended.

mod amqp;
mod amqp091;
mod artemis;
mod openwire;
mod stomp;

pub use amqp::Amqp;
pub use amqp091::Amqp091;
pub use artemis::Core;
pub use openwire::{FailoverState, OpenWire};
pub use stomp::Stomp;

use crate::client::{Lost, Said};
use crate::message::Outgoing;
use packhorse_client_core::transaction::Request;
use packhorse_client_core::{Decision, Numbering, Verdict};
use std::ops::Range;
use std::sync::Arc;

/// The protocol that a client speaks, and the library whose behavior it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// AMQP 1.0.
    #[default]
    Amqp,
    /// OpenWire, as activemq-client speaks it.
    OpenWire {
        /// The client has a `failover:` URL, so it keeps its connection id and suppresses duplicates.
        failover: bool,
    },
    /// STOMP 1.2.
    Stomp,
    /// Artemis Core.
    Core,
    /// AMQP 0-9-1.
    Amqp091,
}

impl Protocol {
    /// The protocols that every ordinary role speaks.
    pub const ALL: [Protocol; 4] = [
        Protocol::Amqp,
        Protocol::OpenWire { failover: false },
        Protocol::OpenWire { failover: true },
        Protocol::Stomp,
    ];

    /// The protocols for XA. A `failover:` client is excluded because it replays a branch without its acknowledgements.
    pub const XA: &[Protocol] = &[Protocol::Amqp, Protocol::OpenWire { failover: false }];

    /// Returns the name for reports and command lines.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Amqp => "amqp",
            Protocol::OpenWire { failover: false } => "openwire",
            Protocol::OpenWire { failover: true } => "openwire-failover",
            Protocol::Stomp => "stomp",
            Protocol::Core => "core",
            Protocol::Amqp091 => "amqp091",
        }
    }

    pub(crate) fn is_openwire(self) -> bool {
        matches!(self, Protocol::OpenWire { .. })
    }
}

impl std::str::FromStr for Protocol {
    type Err = String;

    fn from_str(name: &str) -> Result<Protocol, String> {
        let found = Protocol::ALL
            .into_iter()
            .chain([Protocol::Core])
            .find(|protocol| protocol.name() == name);
        found.ok_or_else(|| {
            format!(
                "the protocol must be one of {:?}, got {name:?}",
                Protocol::ALL.map(Protocol::name)
            )
        })
    }
}

/// An event from the broker or the client library. An `error` of `None` means that the client requested the close.
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum Event {
    /// The login has succeeded. `broker` is the id for named commits, which only AMQP has.
    Opened { broker: Option<[u8; 16]> },
    /// A link is open. `temporary` is the address that the broker has created for it.
    Attached {
        link: u64,
        temporary: Option<String>,
    },
    /// A delivery has used its credit, and has not arrived in full.
    Arriving { link: u64 },
    /// A message has arrived.
    Delivered(Delivery),
    /// After a rollback, the library gives its own copy of a delivery to the application again.
    Retained(Delivery),
    /// The library has sent a poison ack without asking the application.
    Poisoned(Delivery),
    /// The answer to [`Connection::drain`].
    Drained { link: u64 },
    /// The answer to a send. Over AMQP, `Decision::Transactional` accepts it into its transaction.
    Outcome {
        link: u64,
        sequence: u64,
        decision: Decision,
        reason: String,
    },
    /// The settlement of a delivery is durable.
    Confirmed { link: u64, delivery: u32 },
    /// The answer to a transaction request.
    Answer { link: u64, said: Said },
    /// A link has ended.
    LinkEnded { link: u64, error: Option<String> },
    /// The AMQP session has ended with all its links.
    SessionEnded { error: Option<String> },
    /// The connection has ended.
    Closed { error: Option<String> },
}

impl Event {
    /// Returns the link that the event is about.
    pub fn link(&self) -> Option<u64> {
        match self {
            Event::Delivered(delivery) | Event::Retained(delivery) | Event::Poisoned(delivery) => {
                Some(delivery.link)
            }
            Event::Attached { link, .. }
            | Event::Arriving { link }
            | Event::Drained { link }
            | Event::Outcome { link, .. }
            | Event::Confirmed { link, .. }
            | Event::Answer { link, .. }
            | Event::LinkEnded { link, .. } => Some(*link),
            Event::Opened { .. } | Event::SessionEnded { .. } | Event::Closed { .. } => None,
        }
    }
}

/// A received message.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The link that it came on.
    pub link: u64,
    /// The delivery number, which increases on each link.
    pub number: u32,
    /// The delivery needs no settlement.
    pub settled: bool,
    /// Earlier deliveries, according to the broker.
    pub count: u32,
    /// All sections of an AMQP message, and otherwise only the body.
    bytes: Arc<[u8]>,
    amqp_body: Option<Range<usize>>,
}

impl Delivery {
    fn with_body(link: u64, number: u32, count: u32, body: &[u8]) -> Delivery {
        Delivery {
            link,
            number,
            settled: false,
            count,
            bytes: body.into(),
            amqp_body: None,
        }
    }

    /// Returns the body.
    pub fn body(&self) -> &[u8] {
        self.amqp_body
            .clone()
            .map_or(&self.bytes, |range| &self.bytes[range])
    }

    /// Returns the encoded message, if it came over AMQP.
    pub fn amqp(&self) -> Option<&[u8]> {
        self.amqp_body.is_some().then_some(&self.bytes)
    }
}

/// The options of a consuming link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Receiver<'a> {
    /// The name of a queue, or `topic://` and the name of a topic.
    pub address: &'a str,
    /// The first credit, or the prefetch size. An OpenWire consumer with 0 pulls.
    pub credit: u32,
    /// Deliveries need no settlement. OpenWire has no such mode.
    pub presettled: bool,
    /// Each settlement is answered with [`Event::Confirmed`].
    pub confirms: bool,
    /// Messages stay in the queue.
    pub browses: bool,
    /// The link belongs to a transacted session.
    pub transacted: bool,
    /// A JMS selector.
    pub selector: Option<&'a str>,
    /// Consumers with a higher value are served first.
    pub priority: u8,
    /// The link asks to be the queue's exclusive consumer.
    pub exclusive: bool,
    /// The name of a durable subscription.
    pub subscription: Option<&'a str>,
}

/// A protocol's client side. Every `Err` ends the connection.
pub trait Connection: Send {
    /// Decodes from the front of `input` until there is an event. Fails if the broker has violated the protocol.
    fn next(&mut self, input: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String>;

    /// Returns whether links can be opened.
    fn is_open(&self) -> bool;

    /// Opens a producing link. Only AMQP has `numbering`.
    fn open_sender(
        &mut self,
        link: u64,
        address: &str,
        numbering: Option<&Numbering>,
    ) -> Result<(), Lost>;

    /// Returns whether a sender or coordinator link accepts another message.
    fn can_send(&self, link: u64) -> bool;

    /// Returns whether all of the message is in the output. If not, [`Connection::resume`] must follow.
    fn send(&mut self, link: u64, message: &Outgoing<'_>) -> Result<bool, Lost>;

    /// Continues an incomplete send, and returns whether it is complete.
    fn resume(&mut self, _link: u64) -> Result<bool, Lost> {
        Ok(true)
    }

    /// Opens a consuming link, which leads to [`Event::Attached`].
    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost>;

    /// Returns how many more deliveries the link allows, or `None` if it has no limit.
    fn credit(&self, link: u64) -> Option<u32>;

    /// Sets the credit. It has no effect on a link with a prefetch size, which gets credit by settling.
    fn grant(&mut self, link: u64, credit: u32) -> Result<(), Lost>;

    /// Uses up the credit, and leads to [`Event::Drained`]. A link with a prefetch size may get deliveries after that.
    fn drain(&mut self, link: u64) -> Result<(), Lost>;

    /// OpenWire and STOMP can only accept, or reject outside a transaction.
    fn settle(
        &mut self,
        link: u64,
        delivery: u32,
        verdict: Verdict<'_>,
        tx: Option<&[u8]>,
    ) -> Result<(), Lost>;

    /// Closes a consuming link. Over OpenWire, it reports that the application has seen deliveries up to `last_seen`.
    fn close_receiver(&mut self, link: u64, last_seen: Option<u32>) -> Result<(), Lost>;

    /// Opens a link for transaction requests, which only AMQP needs.
    fn open_coordinator(&mut self, _link: u64, _xa: bool) -> Result<(), Lost> {
        Ok(())
    }

    /// Sends a transaction request, which leads to [`Event::Answer`].
    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost>;

    /// Starts an orderly close, which leads to [`Event::Closed`].
    fn close(&mut self, now_ms: u64) -> Result<(), Lost>;

    /// Returns when [`Connection::flush`] is next due, in milliseconds.
    fn deadline_ms(&self) -> Option<u64>;

    /// Completes the output, with a heartbeat if one is due. Fails if the broker has been silent for too long.
    fn flush(&mut self, now_ms: u64) -> Result<(), Lost>;

    /// Moves at most `limit` bytes of output to `out`, and returns whether more is left.
    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool;

    /// Returns whether the socket is to be closed once the output is written.
    fn is_finished(&self) -> bool;

    /// Returns the connection's queues if it has ended because one is missing, as its protocol creates none on first use.
    fn missing_queues(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns what a `failover:` client takes to its next connection.
    fn take_failover_state(&mut self) -> Option<FailoverState> {
        None
    }

    /// Returns the AMQP connection, or `None` for another protocol.
    fn amqp(&mut self) -> Option<&mut Amqp> {
        None
    }
}

/// The output and the heartbeats of a protocol that has no flow control for senders.
#[derive(Debug)]
struct Transport {
    output: Vec<u8>,
    idle_ms: u64,
    received_ms: u64,
    heartbeat_ms: u64,
    is_finished: bool,
}

impl Transport {
    /// A sender blocks when the output has reached this size, as it would on a socket.
    const SEND_BUFFER_BYTES: usize = 64 << 10;

    fn new(idle_ms: u32, now_ms: u64) -> Transport {
        let idle_ms = idle_ms.into();
        Transport {
            output: Vec::new(),
            idle_ms,
            received_ms: now_ms,
            heartbeat_ms: now_ms + idle_ms / 3,
            is_finished: false,
        }
    }

    fn can_send(&self) -> bool {
        !self.is_finished && self.output.len() < Transport::SEND_BUFFER_BYTES
    }

    fn deadline_ms(&self) -> Option<u64> {
        if self.is_finished {
            return None;
        }

        let timeout_ms = self.received_ms + 2 * self.idle_ms;
        Some(self.heartbeat_ms.min(timeout_ms))
    }

    /// Returns whether a heartbeat is due.
    fn tick(&mut self, now_ms: u64) -> Result<bool, Lost> {
        if now_ms >= self.received_ms + 2 * self.idle_ms {
            return Err(format!(
                "the broker has sent nothing for {} ms",
                2 * self.idle_ms
            ));
        }
        let is_due = now_ms >= self.heartbeat_ms;
        if is_due {
            self.heartbeat_ms = now_ms + self.idle_ms / 3;
        }
        Ok(is_due && !self.is_finished)
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        let length = limit.min(self.output.len());
        out.extend_from_slice(&self.output[..length]);
        self.output.drain(..length);
        !self.output.is_empty()
    }
}

/// The property that delays a message, in milliseconds, over OpenWire and STOMP.
const SCHEDULED_DELAY: &str = "AMQ_SCHEDULED_DELAY";

fn unknown_link(link: u64) -> Lost {
    format!("link {link} is not open")
}
