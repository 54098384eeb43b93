//! The performatives that a frame body can hold.

use crate::codec::derive::performatives;
use crate::codec::{
    Attach, Begin, Close, Detach, Disposition, End, Flow, Open, SaslChallenge, SaslInit,
    SaslMechanisms, SaslOutcome, SaslResponse, Transfer,
};

performatives! {
    /// The body of an AMQP frame.
    #[expect(clippy::large_enum_variant, reason = "decoding must not allocate")]
    pub enum Performative<'a> {
        /// Opens a connection and announces its limits.
        Open(Open<'a>),
        /// Begins a session on a channel, or answers a begin.
        Begin(Begin<'a>),
        /// Attaches a link to a session, or answers an attach.
        Attach(Attach<'a>),
        /// Updates the flow state of a session, and optionally of one of its links.
        Flow(Flow<'a>),
        /// Carries a message or a part of one; the payload follows it in the frame.
        Transfer(Transfer<'a>),
        /// Updates the state of a range of deliveries.
        Disposition(Disposition<'a>),
        /// Detaches a link from its session.
        Detach(Detach<'a>),
        /// Ends a session.
        End(End<'a>),
        /// Closes a connection.
        Close(Close<'a>),
    }
}

performatives! {
    /// The body of a SASL frame.
    #[expect(clippy::enum_variant_names, reason = "the standard's names of types, as everywhere")]
    pub enum SaslPerformative<'a> {
        /// The server's mechanisms, strongest first.
        SaslMechanisms(SaslMechanisms<'a>),
        /// The client's choice of a mechanism.
        SaslInit(SaslInit<'a>),
        /// A challenge of the server.
        SaslChallenge(SaslChallenge<'a>),
        /// A response of the client.
        SaslResponse(SaslResponse<'a>),
        /// The end of the SASL exchange.
        SaslOutcome(SaslOutcome<'a>),
    }
}
