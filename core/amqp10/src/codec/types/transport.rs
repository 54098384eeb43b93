//! The composite types of part 2 of the standard, transport.

use crate::codec::derive::composite;
use crate::codec::{
    AttachTarget, DeliveryState, Map, ReceiverSettleMode, Role, SenderSettleMode, Source, Symbols,
};

composite! {
    /// Opens a connection and announces its limits.
    //= amqp10 2.7.1
    pub struct Open<'a>("open", 0x10, "amqp:open:list") {
        /// The id of this endpoint's container.
        pub container_id: &'a str = required("container-id", string),
        /// The virtual host to connect to.
        pub hostname: Option<&'a str> = optional("hostname", string),
        /// Largest frame that this endpoint accepts, in bytes.
        pub max_frame_size: u32 = default("max-frame-size", uint, u32::MAX),
        /// Highest channel number that this endpoint accepts.
        pub channel_max: u16 = default("channel-max", ushort, u16::MAX),
        /// Milliseconds without input after which this endpoint closes the connection.
        pub idle_time_out: Option<u32> = optional("idle-time-out", uint),
        /// Locales in which this endpoint can send text.
        pub outgoing_locales: Symbols<'a> = multiple("outgoing-locales"),
        /// Locales in which this endpoint prefers to receive text.
        pub incoming_locales: Symbols<'a> = multiple("incoming-locales"),
        /// Extensions that this endpoint supports.
        pub offered_capabilities: Symbols<'a> = multiple("offered-capabilities"),
        /// Extensions that this endpoint can use if the peer supports them.
        pub desired_capabilities: Symbols<'a> = multiple("desired-capabilities"),
        /// Properties of the connection, keys are symbols.
        pub properties: Option<Map<'a>> = optional("properties", map),
    }
}

composite! {
    /// Begins a session on a channel, or answers a begin.
    //= amqp10 2.7.2
    pub struct Begin<'a>("begin", 0x11, "amqp:begin:list") {
        /// In an answer: the channel of the begin that it answers.
        pub remote_channel: Option<u16> = optional("remote-channel", ushort),
        /// Transfer id of the next transfer frame this endpoint sends.
        pub next_outgoing_id: u32 = required("next-outgoing-id", uint),
        /// Transfer frames that this endpoint can accept now.
        pub incoming_window: u32 = required("incoming-window", uint),
        /// Transfer frames this endpoint may want to send now.
        pub outgoing_window: u32 = required("outgoing-window", uint),
        /// Highest handle that this endpoint accepts.
        pub handle_max: u32 = default("handle-max", uint, u32::MAX),
        /// Extensions that this endpoint supports.
        pub offered_capabilities: Symbols<'a> = multiple("offered-capabilities"),
        /// Extensions that this endpoint can use if the peer supports them.
        pub desired_capabilities: Symbols<'a> = multiple("desired-capabilities"),
        /// Properties of the session, keys are symbols.
        pub properties: Option<Map<'a>> = optional("properties", map),
    }
}

composite! {
    /// Attaches a link to a session, or answers an attach.
    //= amqp10 2.7.3
    pub struct Attach<'a>("attach", 0x12, "amqp:attach:list") {
        /// Name of the link.
        pub name: &'a str = required("name", string),
        /// The number by which this endpoint refers to the link.
        pub handle: u32 = required("handle", uint),
        /// The role of this endpoint on the link.
        pub role: Role = required("role", choice),
        /// When the sender settles.
        pub snd_settle_mode: SenderSettleMode = default("snd-settle-mode", choice, SenderSettleMode::Mixed),
        /// When the receiver settles.
        pub rcv_settle_mode: ReceiverSettleMode = default("rcv-settle-mode", choice, ReceiverSettleMode::First),
        /// Where messages come from; null: none, or a look-up by name.
        pub source: Option<Source<'a>> = nested("source", Source),
        /// Where messages go to; null: none, or a look-up by name.
        pub target: Option<AttachTarget<'a>> = one_of("target", AttachTarget),
        /// Unsettled deliveries this endpoint holds: tag to state.
        pub unsettled: Option<Map<'a>> = optional("unsettled", map),
        /// The unsettled map is incomplete.
        pub incomplete_unsettled: bool = default("incomplete-unsettled", boolean, false),
        /// From a sender: where its delivery-count starts.
        pub initial_delivery_count: Option<u32> = optional("initial-delivery-count", uint),
        /// Largest message that this endpoint accepts, in bytes; 0 and null mean no limit.
        pub max_message_size: Option<u64> = optional("max-message-size", ulong),
        /// Extensions that this endpoint supports.
        pub offered_capabilities: Symbols<'a> = multiple("offered-capabilities"),
        /// Extensions that this endpoint can use if the peer supports them.
        pub desired_capabilities: Symbols<'a> = multiple("desired-capabilities"),
        /// Properties of the link, keys are symbols.
        pub properties: Option<Map<'a>> = optional("properties", map),
    }
}

composite! {
    /// Updates the flow state of a session, and optionally of one of its links.
    //= amqp10 2.7.4
    pub struct Flow<'a>("flow", 0x13, "amqp:flow:list") {
        /// Transfer id this endpoint expects next; null: it has not seen the peer's begin.
        pub next_incoming_id: Option<u32> = optional("next-incoming-id", uint),
        /// Transfer frames that this endpoint can accept now.
        pub incoming_window: u32 = required("incoming-window", uint),
        /// Transfer id of the next transfer frame this endpoint sends.
        pub next_outgoing_id: u32 = required("next-outgoing-id", uint),
        /// Transfer frames this endpoint may want to send now.
        pub outgoing_window: u32 = required("outgoing-window", uint),
        /// The link that the following fields describe, if any.
        pub handle: Option<u32> = optional("handle", uint),
        /// Deliveries sent on the link, as this endpoint knows it.
        pub delivery_count: Option<u32> = optional("delivery-count", uint),
        /// Deliveries that the receiver accepts beyond delivery-count.
        pub link_credit: Option<u32> = optional("link-credit", uint),
        /// Messages the sender has waiting.
        pub available: Option<u32> = optional("available", uint),
        /// The sender uses up all credit now.
        pub drain: bool = default("drain", boolean, false),
        /// The peer answers with a flow of its own.
        pub echo: bool = default("echo", boolean, false),
        /// Properties of the link state, keys are symbols.
        pub properties: Option<Map<'a>> = optional("properties", map),
    }
}

composite! {
    /// Carries a message or a part of one; the payload follows it in the frame.
    //= amqp10 2.7.5
    pub struct Transfer<'a>("transfer", 0x14, "amqp:transfer:list") {
        /// The link the delivery is on.
        pub handle: u32 = required("handle", uint),
        /// Number of the delivery in the session; needed in its first frame.
        pub delivery_id: Option<u32> = optional("delivery-id", uint),
        /// Name of the delivery on the link; needed in its first frame.
        pub delivery_tag: Option<&'a [u8]> = optional("delivery-tag", binary),
        /// Format of the payload; 0 is that of part 3.
        pub message_format: Option<u32> = optional("message-format", uint),
        /// The sender has settled; null: as in earlier frames of the delivery.
        pub settled: Option<bool> = optional("settled", boolean),
        /// More frames of this delivery follow.
        pub more: bool = default("more", boolean, false),
        /// Settle mode of this delivery, where the link leaves it open.
        pub rcv_settle_mode: Option<ReceiverSettleMode> = optional("rcv-settle-mode", choice),
        /// State of the delivery at the sender.
        pub state: Option<DeliveryState<'a>> = one_of("state", DeliveryState),
        /// Resumes a delivery from before the link was detached.
        pub resume: bool = default("resume", boolean, false),
        /// The delivery is aborted, and its payload must be discarded.
        pub aborted: bool = default("aborted", boolean, false),
        /// The peer may delay its disposition.
        pub batchable: bool = default("batchable", boolean, false),
    }
}

composite! {
    /// Updates the state of a range of deliveries.
    //= amqp10 2.7.6
    pub struct Disposition<'a>("disposition", 0x15, "amqp:disposition:list") {
        /// The role of this endpoint on the links.
        pub role: Role = required("role", choice),
        /// First delivery id of the range.
        pub first: u32 = required("first", uint),
        /// Last delivery id of the range; null means the same as first.
        pub last: Option<u32> = optional("last", uint),
        /// This endpoint has settled.
        pub settled: bool = default("settled", boolean, false),
        /// State of the deliveries at this endpoint.
        pub state: Option<DeliveryState<'a>> = one_of("state", DeliveryState),
        /// The peer may delay its disposition.
        pub batchable: bool = default("batchable", boolean, false),
    }
}

composite! {
    /// Detaches a link from its session.
    //= amqp10 2.7.7
    pub struct Detach<'a>("detach", 0x16, "amqp:detach:list") {
        /// The link.
        pub handle: u32 = required("handle", uint),
        /// The link and its terminus are destroyed.
        pub closed: bool = default("closed", boolean, false),
        /// The error that caused it.
        pub error: Option<Error<'a>> = nested("error", Error),
    }
}

composite! {
    /// Ends a session.
    //= amqp10 2.7.8
    pub struct End<'a>("end", 0x17, "amqp:end:list") {
        /// The error that caused it.
        pub error: Option<Error<'a>> = nested("error", Error),
    }
}

composite! {
    /// Closes a connection.
    //= amqp10 2.7.9
    pub struct Close<'a>("close", 0x18, "amqp:close:list") {
        /// The error that caused it.
        pub error: Option<Error<'a>> = nested("error", Error),
    }
}

composite! {
    /// An error: a condition for programs, a description for people.
    //= amqp10 2.8.14
    pub struct Error<'a>("error", 0x1d, "amqp:error:list") {
        /// What went wrong, as a symbol.
        pub condition: &'a str = required("condition", symbol),
        /// What went wrong, as text.
        pub description: Option<&'a str> = optional("description", string),
        /// Further details, keys are symbols.
        pub info: Option<Map<'a>> = optional("info", map),
    }
}
