//! The restricted types of the standard.

use crate::codec::derive::choice;

choice! {
    /// The role of a link endpoint.
    //= amqp10 2.8.1
    pub enum Role("role", boolean: bool) {
        /// The end that sends messages.
        #[default]
        Sender = false,
        /// The end that receives messages.
        Receiver = true,
    }
}

choice! {
    /// When the sender of a link settles.
    //= amqp10 2.8.2
    pub enum SenderSettleMode("sender-settle-mode", ubyte: u8) {
        /// Every delivery is sent unsettled.
        Unsettled = 0,
        /// Every delivery is sent settled.
        Settled = 1,
        /// The sender chooses for each delivery.
        #[default]
        Mixed = 2,
    }
}

choice! {
    /// When the receiver of a link settles.
    //= amqp10 2.8.3
    pub enum ReceiverSettleMode("receiver-settle-mode", ubyte: u8) {
        /// The receiver settles as soon as it has an outcome.
        #[default]
        First = 0,
        /// The receiver settles after the sender has.
        Second = 1,
    }
}

choice! {
    /// Which state of a terminus is retained durably.
    //= amqp10 3.5.5
    pub enum TerminusDurability("terminus-durability", uint: u32) {
        /// Nothing.
        #[default]
        None = 0,
        /// The existence and configuration of the terminus.
        Configuration = 1,
        /// The unsettled deliveries too.
        UnsettledState = 2,
    }
}

choice! {
    /// The event that starts the expiry timer of a terminus.
    //= amqp10 3.5.6
    pub enum TerminusExpiryPolicy("terminus-expiry-policy", symbol: &'static str) {
        /// The link detached.
        LinkDetach = "link-detach",
        /// The session ended.
        #[default]
        SessionEnd = "session-end",
        /// The connection closed.
        ConnectionClose = "connection-close",
        /// Never: it stays until it is closed.
        Never = "never",
    }
}

choice! {
    /// How a SASL exchange ended.
    //= amqp10 5.3.3.6
    pub enum SaslCode("sasl-code", ubyte: u8) {
        /// Authenticated.
        #[default]
        Ok = 0,
        /// The credentials were refused.
        Auth = 1,
        /// A system error.
        Sys = 2,
        /// A permanent system error.
        SysPerm = 3,
        /// A transient system error.
        SysTemp = 4,
    }
}
