//! The composite types of part 3 of the standard, messaging.

use crate::codec::derive::composite;
use crate::codec::{
    Error, Map, MessageId, Outcome, Symbols, TerminusDurability, TerminusExpiryPolicy,
};

composite! {
    /// Delivery instructions for a message. Defaults are not filled in, so an omitted field can be
    /// told from its default.
    //= amqp10 3.2.1
    pub struct Header("header", 0x70, "amqp:header:list") {
        /// The message survives a restart of an intermediary; the standard's default is false.
        pub durable: Option<bool> = optional("durable", boolean),
        /// 0 to 9; the standard's default is 4.
        pub priority: Option<u8> = optional("priority", ubyte),
        /// The time to live, in milliseconds.
        pub ttl: Option<u32> = optional("ttl", uint),
        /// No other link acquired it before; the standard's default is false.
        pub first_acquirer: Option<bool> = optional("first-acquirer", boolean),
        /// Earlier failed delivery attempts; the standard's default is 0.
        pub delivery_count: Option<u32> = optional("delivery-count", uint),
    }
}

composite! {
    /// The properties of a bare message.
    //= amqp10 3.2.4
    pub struct Properties<'a>("properties", 0x73, "amqp:properties:list") {
        /// The id of the message.
        pub message_id: Option<MessageId<'a>> = optional("message-id", message_id),
        /// The user who produced the message.
        pub user_id: Option<&'a [u8]> = optional("user-id", binary),
        /// The address of its destination.
        pub to: Option<&'a str> = optional("to", string),
        /// A summary of its content.
        pub subject: Option<&'a str> = optional("subject", string),
        /// The address for replies.
        pub reply_to: Option<&'a str> = optional("reply-to", string),
        /// The id of a related message, such as the request that it answers.
        pub correlation_id: Option<MessageId<'a>> = optional("correlation-id", message_id),
        /// Media type of its data sections.
        pub content_type: Option<&'a str> = optional("content-type", symbol),
        /// The encoding of its data sections.
        pub content_encoding: Option<&'a str> = optional("content-encoding", symbol),
        /// When it expires, milliseconds since 1970.
        pub absolute_expiry_time: Option<i64> = optional("absolute-expiry-time", timestamp),
        /// When it was created, milliseconds since 1970.
        pub creation_time: Option<i64> = optional("creation-time", timestamp),
        /// The group it belongs to.
        pub group_id: Option<&'a str> = optional("group-id", string),
        /// Its position in the group, as a serial number.
        pub group_sequence: Option<u32> = optional("group-sequence", uint),
        /// The group for replies.
        pub reply_to_group_id: Option<&'a str> = optional("reply-to-group-id", string),
    }
}

composite! {
    /// How much of a delivery has arrived; not an outcome.
    //= amqp10 3.4.1
    pub struct Received("received", 0x23, "amqp:received:list") {
        /// The number of sections that arrived completely.
        pub section_number: u32 = required("section-number", uint),
        /// Bytes of the next section that arrived.
        pub section_offset: u64 = required("section-offset", ulong),
    }
}

composite! {
    /// The receiver has the message and is responsible for it.
    //= amqp10 3.4.2
    pub struct Accepted("accepted", 0x24, "amqp:accepted:list");
}

composite! {
    /// The message is invalid.
    //= amqp10 3.4.3
    pub struct Rejected<'a>("rejected", 0x25, "amqp:rejected:list") {
        /// The error that caused it.
        pub error: Option<Error<'a>> = nested("error", Error),
    }
}

composite! {
    /// The message was not and will not be processed. Its delivery-count is unchanged.
    //= amqp10 3.4.4
    pub struct Released("released", 0x26, "amqp:released:list");
}

composite! {
    /// The message was not processed, and is to be modified as specified.
    //= amqp10 3.4.5
    pub struct Modified<'a>("modified", 0x27, "amqp:modified:list") {
        /// The attempt counts as an unsuccessful one.
        pub delivery_failed: bool = default("delivery-failed", boolean, false),
        /// The message must not be redelivered to this link.
        pub undeliverable_here: bool = default("undeliverable-here", boolean, false),
        /// Annotations that are merged into the message's.
        pub message_annotations: Option<Map<'a>> = optional("message-annotations", map),
    }
}

composite! {
    /// Where messages of a link come from.
    //= amqp10 3.5.3
    pub struct Source<'a>("source", 0x28, "amqp:source:list") {
        /// Address of the node.
        pub address: Option<&'a str> = optional("address", string),
        /// Which state of the terminus is durable.
        pub durable: TerminusDurability = default("durable", choice, TerminusDurability::None),
        /// When it expires.
        pub expiry_policy: TerminusExpiryPolicy = default("expiry-policy", choice, TerminusExpiryPolicy::SessionEnd),
        /// Seconds from that event to its expiry.
        pub timeout: u32 = default("timeout", uint, 0),
        /// Requests the creation of a node.
        pub dynamic: bool = default("dynamic", boolean, false),
        /// Properties of that node, keys are symbols.
        pub dynamic_node_properties: Option<Map<'a>> = optional("dynamic-node-properties", map),
        /// Whether messages are moved or copied to the link.
        pub distribution_mode: Option<&'a str> = optional("distribution-mode", symbol),
        /// Filters: any key to a described value.
        pub filter: Option<Map<'a>> = optional("filter", map),
        /// Outcome of deliveries settled without one.
        pub default_outcome: Option<Outcome<'a>> = one_of("default-outcome", Outcome),
        /// Outcomes that can be used, by descriptor.
        pub outcomes: Symbols<'a> = multiple("outcomes"),
        /// Extensions of the terminus.
        pub capabilities: Symbols<'a> = multiple("capabilities"),
    }
}

composite! {
    /// Where messages of a link go to.
    //= amqp10 3.5.4
    pub struct Target<'a>("target", 0x29, "amqp:target:list") {
        /// Address of the node.
        pub address: Option<&'a str> = optional("address", string),
        /// Which state of the terminus is durable.
        pub durable: TerminusDurability = default("durable", choice, TerminusDurability::None),
        /// When it expires.
        pub expiry_policy: TerminusExpiryPolicy = default("expiry-policy", choice, TerminusExpiryPolicy::SessionEnd),
        /// Seconds from that event to its expiry.
        pub timeout: u32 = default("timeout", uint, 0),
        /// Requests the creation of a node.
        pub dynamic: bool = default("dynamic", boolean, false),
        /// Properties of that node, keys are symbols.
        pub dynamic_node_properties: Option<Map<'a>> = optional("dynamic-node-properties", map),
        /// Extensions of the terminus.
        pub capabilities: Symbols<'a> = multiple("capabilities"),
    }
}
