//! Remembers the latest messages that no queue took, so that a trace can name that as their fate.

use crate::context::{Context, ProducerConnection};
use packhorse_access::Principal;
use packhorse_model::Host;
use std::collections::VecDeque;

/// Maximum messages that a shard remembers.
const MAX_MESSAGES: usize = 1024;
/// Maximum length of a remembered routing key.
const MAX_KEY_BYTES: usize = 255;

/// Where a message has found no queue.
#[derive(Clone, Copy, Debug)]
pub struct DeadEnd<'a> {
    /// The full name of the exchange or address.
    pub name: &'a str,
    /// The routing key at an exchange. `None` at an address.
    pub routing_key: Option<&'a str>,
}

/// A message that no queue took.
#[derive(Debug, Default)]
pub struct UnroutableMessage {
    /// The full name of its exchange or address.
    pub name: String,
    /// Whether `name` is an exchange.
    pub is_exchange: bool,
    /// Its routing key.
    pub routing_key: String,
    /// When it was routed, in milliseconds since 1970.
    pub at_ms: i64,
    /// Its producer's user and connection, unless the broker itself has routed it.
    pub producer: Option<(Principal, ProducerConnection)>,
    /// The [`Context::hash_id`] of its message id and of its correlation id.
    pub ids: [Option<u64>; 2],
}

impl UnroutableMessage {
    /// Returns the name on which a user needs a right to learn of the message. The default exchange
    /// has no permissions, so there it is the name of the missing queue.
    pub fn guarded_name(&self) -> String {
        if self.name == Host::of(&self.name).prefix() {
            format!("{}{}", self.name, self.routing_key)
        } else {
            self.name.clone()
        }
    }
}

/// This shard's latest messages that no queue took.
#[derive(Debug, Default)]
pub struct Unroutable {
    /// The messages, oldest first.
    messages: VecDeque<UnroutableMessage>,
    has_forgotten: bool,
}

impl Unroutable {
    /// Returns the messages, the latest first.
    pub fn latest_first(&self) -> impl Iterator<Item = &UnroutableMessage> + Clone {
        self.messages.iter().rev()
    }

    /// Returns whether there have been more messages than are remembered.
    pub fn has_forgotten(&self) -> bool {
        self.has_forgotten
    }

    /// Remembers a message that no queue takes, unless it has no id to trace it by.
    #[cold]
    pub fn remember(
        &mut self,
        cx: &Context,
        at: DeadEnd<'_>,
        ids: [Option<u64>; 2],
        producer: Option<(Principal, ProducerConnection)>,
    ) {
        if ids == [None, None] {
            return;
        }

        // The oldest message passes its buffers on, so that a flood allocates nothing.
        let mut message = UnroutableMessage::default();
        if self.messages.len() == MAX_MESSAGES {
            message = self.messages.pop_front().unwrap_or_default();
            self.has_forgotten = true;
        }

        let key = at.routing_key.unwrap_or_default();
        at.name.clone_into(&mut message.name);
        key[..key.floor_char_boundary(MAX_KEY_BYTES)].clone_into(&mut message.routing_key);
        message.is_exchange = at.routing_key.is_some();
        message.at_ms = cx.now.wall_ms;
        message.producer = producer;
        message.ids = ids;
        self.messages.push_back(message);
    }
}
