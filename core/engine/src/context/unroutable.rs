//! Remembers the latest messages that no queue took, so that a trace can name that as their fate.

use super::{Context, ProducerConnection};
use packhorse_access::Principal;
use packhorse_model::Host;
use std::collections::VecDeque;
use std::hash::BuildHasher;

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
    pub messages: VecDeque<UnroutableMessage>,
    /// There have been more.
    pub has_forgotten: bool,
}

impl Context {
    /// Returns the hash under which a message id or correlation id is remembered.
    pub fn hash_id(&self, id: &[u8]) -> u64 {
        self.entropy.0.hash_one(id)
    }

    /// Remembers a message that no queue takes, unless it has no id to trace it by.
    #[cold]
    pub fn remember_unroutable(
        &mut self,
        at: DeadEnd<'_>,
        ids: [Option<u64>; 2],
        producer: Option<(Principal, ProducerConnection)>,
    ) {
        if ids == [None, None] {
            return;
        }

        // The oldest message passes its buffers on, so that a flood allocates nothing.
        let unroutable = &mut self.unroutable;
        let mut message = UnroutableMessage::default();
        if unroutable.messages.len() == MAX_MESSAGES {
            message = unroutable.messages.pop_front().unwrap_or_default();
            unroutable.has_forgotten = true;
        }

        let key = at.routing_key.unwrap_or_default();
        at.name.clone_into(&mut message.name);
        key[..key.floor_char_boundary(MAX_KEY_BYTES)].clone_into(&mut message.routing_key);
        message.is_exchange = at.routing_key.is_some();
        message.at_ms = self.now.wall_ms;
        message.producer = producer;
        message.ids = ids;
        unroutable.messages.push_back(message);
    }
}
