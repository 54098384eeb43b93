//! Sessions that outlive connections: prefetch, acknowledgement, transactions, rollback and
//! failover, without I/O.
//!
//! A [`Machine`] records what the application asks for. [`Machine::advance`] compares that with the
//! state of the connection and sends what is missing, so a first attach and a reattach after
//! failover are the same code, and everything requested between two calls goes out in one write.
//!
//! The caller owns the socket and the clock:
//!
//! 1. After connecting a socket, call [`Machine::connect`]; after losing it,
//!    [`Machine::disconnect`].
//! 2. Pass input to [`Machine::read`].
//! 3. After input, after commands and at [`Machine::next_deadline`], call [`Machine::advance`] and
//!    write [`Machine::take_output`]. Repeat while there is output.
//! 4. After every call, handle [`Machine::next_notice`].
//!
//! A command that takes a `ticket` is answered by exactly one [`Notice::Done`] with that ticket,
//! unless it returns an error at once.

mod commands;
mod consumer;
mod context;
mod coordinator;
mod credit;
mod error;
mod inbox;
mod link;
mod machine;
mod operations;
mod options;
mod producer;
mod rewind;
mod state;
mod terminus;
mod unsettled;
mod xa;

pub use commands::ConsumerStatus;
pub use context::{BrokerInfo, FailoverServer, Notice, Reply};
pub use error::{Error, ErrorKind};
pub use inbox::Incoming;
pub use machine::Machine;
pub use options::{AckMode, Address, Config, ConsumerOptions, ProducerOptions, Subscription};
pub use producer::{Outgoing, POSSIBLE_DUPLICATE, ProducerStatus};
pub use terminus::Origin;
pub use unsettled::Outcome;
pub use xa::{XaVerb, Xid};

/// The number of a session's coordinator link.
const COORDINATOR_LINK: u32 = 0;

/// Identifies a session across connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey(u32);

/// Identifies a producer or a consumer across connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkKey {
    session: SessionKey,
    /// The link's number in its session; see [`COORDINATOR_LINK`].
    number: u32,
}

impl LinkKey {
    /// Returns the link's session.
    pub fn session(self) -> SessionKey {
        self.session
    }

    /// Packs the key into the token that the engine reports with the link's events.
    fn token(self) -> u64 {
        u64::from(self.session.0) << 32 | u64::from(self.number)
    }

    fn from_token(token: u64) -> LinkKey {
        LinkKey {
            session: SessionKey((token >> 32) as u32),
            number: token as u32,
        }
    }
}

/// Identifies one delivery of a message. A redelivery has another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryKey {
    consumer: LinkKey,
    serial: u64,
    generation: u64,
}

impl DeliveryKey {
    /// Returns the consumer that received the delivery.
    pub fn consumer(self) -> LinkKey {
        self.consumer
    }
}
