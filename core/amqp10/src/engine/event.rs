//! The engine's results: events that borrow from the input, delivery outcomes and protocol errors.
//!
//! An event never borrows from the connection, so the caller can issue commands while it handles
//! one. It never owns a peer's bytes either, so nothing pins a read buffer.

use alloc::borrow::Cow;
use core::fmt;

use super::{LinkId, SessionId};
use crate::codec::{
    Attach, Begin, DeliveryState, Error, Flow, Open, Role, SaslCode, SaslMechanisms,
};
use crate::limits::Limits;

/// A protocol event. Each frame yields at most one, in the order of the input.
#[derive(Debug)]
pub enum Event<'i> {
    /// Server: the client chose a mechanism. Answer with `sasl_challenge` or `sasl_outcome`; until
    /// then nothing further is read.
    SaslInit {
        /// The mechanism, not checked against the list offered.
        mechanism: &'i str,
        /// The initial response; absent is not the same as empty.
        initial_response: Option<&'i [u8]>,
        /// The host that the client wants to reach.
        hostname: Option<&'i str>,
    },
    /// Server: the client's answer to our challenge. Answer with `sasl_challenge` or
    /// `sasl_outcome`.
    SaslResponse(&'i [u8]),
    /// Client: the server's mechanisms, strongest first. Answer with `sasl_init`.
    SaslMechanisms(MechanismsFrame<'i>),
    /// Client: a challenge. Answer with `sasl_response`.
    SaslChallenge(&'i [u8]),
    /// Client: the outcome. After [`SaslCode::Ok`] call `open` (if not yet called); after any other
    /// the connection is over and [`super::Connection::wants_close`] says so.
    SaslOutcome {
        /// The result of the login.
        code: SaslCode,
        /// The mechanism's final data.
        additional_data: Option<&'i [u8]>,
    },

    /// The peer's `open`. A server answers with `open` (or `open` and `close`); until then nothing
    /// further is read.
    Opened(OpenFrame<'i>),
    /// A session has begun. Either the peer began it and the engine has replied, or the peer
    /// answered our `begin`.
    SessionBegun {
        /// The session.
        session: SessionId,
        /// Whether the peer began it.
        by_peer: bool,
        /// The peer's `begin`.
        frame: BeginFrame<'i>,
    },
    /// The peer has ended the session and all its links. All earlier frames have taken effect.
    /// Unless `answered`, the caller sends its remaining settlements and then calls `end`, which
    /// invalidates the id. With `answered`, the id is already invalid.
    SessionEnded {
        /// The session.
        session: SessionId,
        /// The caller's token for it.
        token: u64,
        /// The peer's reason.
        error: Option<Error<'i>>,
        /// Whether we have already sent our `end`.
        answered: bool,
    },
    /// The peer caused a session error. Our `end` with this error is queued, the session's links
    /// are removed, and further frames on it are discarded. [`Event::SessionEnded`] with `answered`
    /// follows when the peer replies.
    SessionFailed {
        /// The session.
        session: SessionId,
        /// The caller's token for it.
        token: u64,
        /// The violation.
        fault: Fault,
    },

    /// The peer's `attach`.
    Attach(AttachEvent<'i>),
    /// The peer has closed (`closed`) or suspended the link. All earlier frames have taken effect.
    /// Unless `answered`, the caller sends its remaining settlements and then calls `detach` with
    /// the same `closed`, which invalidates the id. With `answered`, the id is already invalid.
    Detached {
        /// The link.
        link: LinkId,
        /// The caller's token for it.
        token: u64,
        /// Whether the terminus ends too, not only the link's attachment.
        closed: bool,
        /// The peer's reason.
        error: Option<Error<'i>>,
        /// Whether we have already sent our `detach`.
        answered: bool,
        /// Whether an incoming delivery was incomplete. It counts as aborted.
        midway: bool,
    },
    /// The peer caused a link error. Our closing `detach` with this error is queued, and further
    /// frames on the link are discarded. [`Event::Detached`] with `answered` follows when the peer
    /// replies.
    LinkFailed {
        /// The link.
        link: LinkId,
        /// The caller's token for it.
        token: u64,
        /// The violation.
        fault: Fault,
    },

    /// The peer's `flow` for a link on which we send: credit, drain, or the session window may have
    /// changed.
    Credit {
        /// The link.
        link: LinkId,
        /// The caller's token for it.
        token: u64,
        /// Deliveries that may be sent now, computed from the delivery-counts of both sides.
        credit: u32,
        /// Whether the peer has set `drain`. Send what is ready and then call `drained`, even if
        /// the credit is 0.
        drain: bool,
        /// Whether the session's window was closed and has opened, so that its other links may
        /// resume too.
        window_opened: bool,
        /// The frame, for its properties.
        frame: FlowFrame<'i>,
    },
    /// The peer's `flow` for a link on which we receive.
    SenderFlow {
        /// The link.
        link: LinkId,
        /// The caller's token for it.
        token: u64,
        /// How many deliveries the peer could send. This is only a hint.
        available: u32,
        /// Whether our `drain` is answered: no credit is left.
        drained: bool,
        /// Whether the session's window was closed and has opened.
        window_opened: bool,
        /// The frame, for its properties.
        frame: FlowFrame<'i>,
    },
    /// The peer's deliveries have used up the credit, which completes our `drain`. If the peer
    /// returns credit instead, [`Event::SenderFlow`] reports that.
    Drained {
        /// The link.
        link: LinkId,
        /// The caller's token for it.
        token: u64,
    },
    /// The peer's `flow` without a link.
    SessionFlow {
        /// The session.
        session: SessionId,
        /// The caller's token for it.
        token: u64,
        /// Whether the session's window was closed and has opened, so that its links may resume.
        window_opened: bool,
        /// The frame, for its properties.
        frame: FlowFrame<'i>,
    },

    /// One `transfer` frame.
    Transfer(TransferEvent<'i>),
    /// The peer has settled deliveries or changed their state. Call `take_outcomes` before the next
    /// call of `next`.
    Disposition {
        /// The session.
        session: SessionId,
        /// Whether they are deliveries that *we* sent; otherwise the peer settles what it sent to
        /// us.
        ours: bool,
        /// The state as sent, with its error and annotations. [`DeliveryOutcome`] has its meaning
        /// for each delivery.
        state: Option<DeliveryState<'i>>,
        /// The number of outcomes. It is 0 only if a transactional state names deliveries of ours
        /// of which none is unsettled. In a transaction, that is not a harmless repetition.
        count: u32,
    },

    /// The peer's `close`. All earlier frames have taken effect. Unless `answered`, the caller
    /// sends its remaining settlements and then calls `close(None)`.
    Closed {
        /// The peer's reason.
        error: Option<Error<'i>>,
        /// Whether we have already sent our `close`.
        answered: bool,
    },
}

/// The peer's `attach`: a new link awaiting `accept_link` or `refuse_link`, or the answer to ours.
#[derive(Debug)]
pub struct AttachEvent<'i> {
    /// The session.
    pub session: SessionId,
    /// The link.
    pub link: LinkId,
    /// The caller's token for the link (0 for a new one).
    pub token: u64,
    /// Our role on this link.
    pub role: Role,
    /// Whether this answers our own `attach`. Otherwise the caller must accept or refuse.
    pub answer: bool,
    /// Whether the peer refuses our link: its terminus is null although we sent one, and its
    /// `detach` follows. Only set with `answer`.
    pub refused: bool,
    /// An older link of this connection with the same name and role, which this link has stolen. A
    /// `detach` with `amqp:link:stolen` is queued for it. Return its deliveries before the new link
    /// gets any.
    pub stolen: Option<LinkId>,
    /// The peer's `attach`.
    pub frame: AttachFrame<'i>,
}

/// One `transfer` frame of a delivery that the peer sends.
#[derive(Debug)]
pub struct TransferEvent<'i> {
    /// The link.
    pub link: LinkId,
    /// The caller's token for the link.
    pub token: u64,
    /// The delivery-id, which is unique in its session while the delivery is unsettled.
    pub delivery_id: u32,
    /// The delivery-tag, at most 32 bytes; only with `first`, otherwise empty.
    pub tag: &'i [u8],
    /// The message-format of the delivery. 0 is the standard AMQP format.
    pub format: u32,
    /// Whether the sender has settled the delivery, in this frame or before.
    pub settled: bool,
    /// Whether this is the first frame of the delivery.
    pub first: bool,
    /// Whether this is the last frame of the delivery (true too if `aborted`).
    pub last: bool,
    /// Whether the sender has aborted the delivery. Discard all of it; it gets no outcome.
    pub aborted: bool,
    /// Whether it resumes an earlier delivery. This is never true at present: the engine keeps no
    /// unsettled map, so a resumed delivery is always unknown and is ignored, as the standard
    /// requires.
    pub resume: bool,
    /// Whether the sender allows its disposition to be delayed.
    pub batchable: bool,
    /// Whether `rcv-settle-mode` is `first` for this delivery, even if the link's mode is `second`.
    pub settle_first: bool,
    /// The delivery's state at the sender, such as a transaction, if this frame has one.
    pub state: Option<DeliveryState<'i>>,
    /// The bytes of this frame; empty if `aborted`.
    pub payload: &'i [u8],
}

/// The peer's disposition of one delivery, as returned by `take_outcomes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryOutcome {
    /// The link of the delivery; it may be suspended by now.
    pub link: LinkId,
    /// The caller's token for the link at the time of the delivery.
    pub link_token: u64,
    /// The caller's token for the delivery.
    pub token: u64,
    /// The delivery.
    pub delivery_id: u32,
    /// The peer's decision, or the source's default outcome if the peer settled without a state.
    pub state: Decision,
    /// Whether the peer has settled: the engine has forgotten the delivery. Otherwise the caller
    /// settles it.
    pub settled: bool,
    /// Whether an earlier outcome has already reported the decision. That decision stands, and only
    /// `settled` is new.
    pub repeated: bool,
}

/// A delivery state without its fields, which are in [`Event::Disposition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// No state: only when the peer settles what *it* sent.
    None,
    /// Received: not terminal.
    Received,
    /// Accepted.
    Accepted,
    /// Rejected; the error is in the event.
    Rejected,
    /// Released.
    Released,
    /// Modified; the annotations are in the event.
    Modified {
        /// Whether this counts as a failed delivery attempt.
        delivery_failed: bool,
        /// Whether this link must not get it again.
        undeliverable_here: bool,
    },
    /// A transaction was declared; its id is in the event.
    Declared,
    /// In a transaction; id and outcome are in the event.
    Transactional,
    /// An outcome of a type we do not know; its value is in the event.
    Other,
}

/// A protocol violation by the peer: the standard's error condition and a description.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{condition}: {sentence}")]
pub struct Fault {
    /// The standard's error condition.
    pub condition: &'static str,
    /// The description, which names the subject, the limit and the actual value.
    pub sentence: Cow<'static, str>,
    /// How the violation is reported to the peer.
    pub told: Told,
}

/// How a protocol violation is reported to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// By a frame that carries the condition.
    Frame,
    /// By our protocol header, because the peer sent a different one.
    Header,
    /// By our protocol header, because the peer began a TLS handshake on a port without TLS.
    TlsHello,
    /// Only by closing the connection. This applies during SASL, which has no error frame, after a
    /// handshake timeout, and when pipelined input exceeds its limit.
    Silence,
}

impl Fault {
    pub(crate) fn new(condition: &'static str, sentence: impl Into<Cow<'static, str>>) -> Self {
        Self {
            condition,
            sentence: sentence.into(),
            told: Told::Frame,
        }
    }

    pub(crate) fn framing(sentence: impl Into<Cow<'static, str>>) -> Self {
        Self::new("amqp:connection:framing-error", sentence)
    }

    pub(crate) fn invalid(sentence: impl Into<Cow<'static, str>>) -> Self {
        Self::new("amqp:invalid-field", sentence)
    }

    pub(crate) fn not_allowed(sentence: impl Into<Cow<'static, str>>) -> Self {
        Self::new("amqp:not-allowed", sentence)
    }

    pub(crate) fn told(
        condition: &'static str,
        sentence: impl Into<Cow<'static, str>>,
        told: Told,
    ) -> Self {
        Self {
            condition,
            sentence: sentence.into(),
            told,
        }
    }
}

/// Defines types that decode a peer's performative on demand. That keeps events small, and most
/// callers decode once.
macro_rules! frames {
    ($($(#[$doc:meta])* $name:ident => $of:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub struct $name<'i> {
            bytes: &'i [u8],
            limits: Limits,
        }

        impl<'i> $name<'i> {
            pub(crate) fn new(bytes: &'i [u8], limits: &Limits) -> Self {
                Self { bytes, limits: *limits }
            }

            /// Decodes the performative.
            ///
            /// # Panics
            ///
            /// Never: the same bytes were decoded before the event was made.
            #[must_use]
            pub fn decode(&self) -> $of<'i> {
                $of::decode(self.bytes, &self.limits).expect("decoded before the event was made").0
            }
        }

        impl fmt::Debug for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.decode().fmt(f)
            }
        }
    )*};
}

frames! {
    /// The peer's `open`.
    OpenFrame => Open;
    /// The peer's `begin`.
    BeginFrame => Begin;
    /// The peer's `attach`.
    AttachFrame => Attach;
    /// The peer's `flow`.
    FlowFrame => Flow;
    /// The server's mechanisms.
    MechanismsFrame => SaslMechanisms;
}
