//! The events and failures that a [`crate::Client`] reports.

use alloc::string::String;
use core::fmt;
use packhorse_amqp10::codec::{DeliveryState, Error, SaslCode};
use packhorse_amqp10::engine::{AttachFrame, Fault, LinkId, OpenFrame, SessionId, TransferEvent};

/// An event of the connection. It borrows only from the input, so the caller can issue commands
/// while holding it.
#[derive(Debug)]
pub enum Event<'i> {
    /// An event that the client has handled itself, such as a step of the login.
    Other,
    /// Logged in and open: sessions may be begun.
    Opened(OpenFrame<'i>),
    /// The peer has answered our `begin`. Nothing needs to wait for it.
    Begun {
        /// The session.
        session: SessionId,
        /// The caller's number for it.
        token: u64,
    },
    /// A link is attached.
    Attached {
        /// The link.
        link: LinkId,
        /// The caller's number for it.
        token: u64,
        /// The peer's `attach`, with the actual terminus and the maximum message size.
        frame: AttachFrame<'i>,
    },
    /// A link has ended or was refused. Its id is no longer valid.
    LinkLost(LinkLost<'i>),
    /// A session has ended with all its links. Its id is no longer valid.
    SessionLost {
        /// The session.
        session: SessionId,
        /// The caller's number for it.
        token: u64,
        /// The reason.
        reason: Reason<'i>,
    },
    /// Credit for a sender changed: send while [`crate::Client::sendable`].
    Credit {
        /// The link.
        link: LinkId,
        /// The caller's number for it.
        token: u64,
        /// Deliveries that may be sent now.
        credit: u32,
        /// Whether the peer asks for a drain: send what is ready, then call
        /// [`crate::Client::drained`], even with credit 0.
        drain: bool,
    },
    /// A session's window has opened, so its senders can continue.
    Room {
        /// The session, if the peer's `flow` was for the session and not for a link.
        session: Option<SessionId>,
    },
    /// A receiver's drain is complete. Nothing more arrives until the next
    /// [`crate::Client::grant`].
    Drained {
        /// The link.
        link: LinkId,
        /// The caller's number for it.
        token: u64,
    },
    /// One frame of a message; see [`crate::Joiner`] for whole messages.
    Message(TransferEvent<'i>),
    /// The peer has decided the outcome of sent deliveries, which [`crate::Client::outcomes`] lists
    /// until the next call of `next`. The client has settled those with a final outcome.
    Outcomes {
        /// The state as sent, for the error of a rejection.
        state: Option<DeliveryState<'i>>,
    },
    /// The peer has settled messages that it sent, in answer to [`crate::Client::decide`]:
    /// [`crate::Client::outcomes`] has them until the next call of `next`.
    Confirmed,
    /// The peer closed the connection. Write what is left, then close the socket.
    Closed {
        /// The reason.
        reason: Reason<'i>,
    },
}

/// The end of a link.
#[derive(Debug)]
pub struct LinkLost<'i> {
    /// The link.
    pub link: LinkId,
    /// The caller's number for it.
    pub token: u64,
    /// Whether the peer refused the `attach`.
    pub refused: bool,
    /// The reason.
    pub reason: Reason<'i>,
}

/// Why something ended.
#[derive(Debug)]
pub enum Reason<'i> {
    /// The peer gave no reason.
    None,
    /// The peer's error.
    Peer(Error<'i>),
    /// The peer violated the protocol, and was sent this error.
    Fault(Fault),
}

impl<'i> Reason<'i> {
    pub(crate) fn of(error: Option<Error<'i>>) -> Reason<'i> {
        error.map_or(Reason::None, Reason::Peer)
    }

    /// Returns the AMQP error condition, if there is one.
    pub fn condition(&self) -> Option<&str> {
        match self {
            Reason::None => None,
            Reason::Peer(error) => Some(error.condition),
            Reason::Fault(fault) => Some(fault.condition),
        }
    }
}

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::None => f.write_str("no reason given"),
            Reason::Peer(error) => match error.description {
                Some(text) => write!(f, "{}: {text}", error.condition),
                None => f.write_str(error.condition),
            },
            Reason::Fault(fault) => fault.fmt(f),
        }
    }
}

/// Why the connection cannot continue. Write the remaining output, then close the socket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The peer violated the protocol or timed out.
    #[error("{0}")]
    Fault(Fault),
    /// The broker offers no mechanism that fits the login.
    #[error("the broker does not offer {wanted}; it offers {offered}")]
    NoMechanism {
        /// The client's mechanism.
        wanted: &'static str,
        /// The broker's mechanisms, separated by spaces.
        offered: String,
    },
    /// The broker refused the login.
    #[error("the broker refused the login: {}", refusal_reason(*.code))]
    LoginRefused {
        /// Its code.
        code: SaslCode,
    },
    /// The client gave up a [`crate::Login::Negotiate`].
    #[error("{0}")]
    Sasl(packhorse_sasl::ClientError),
}

fn refusal_reason(code: SaslCode) -> &'static str {
    match code {
        SaslCode::Auth => "authentication failed",
        SaslCode::SysTemp => "temporary system error; try again later",
        SaslCode::SysPerm => "permanent system error",
        SaslCode::Sys | SaslCode::Ok => "system error",
    }
}
