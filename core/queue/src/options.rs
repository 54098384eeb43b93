//! What a consumer can ask for, beyond taking turns with the others.

use crate::retention::Actor;
use alloc::sync::Arc;
use packhorse_selector::Selector;

/// Which messages a consumer gets, and its rank among the consumers of its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// The consumer gets only messages that match.
    pub selector: Option<Arc<Selector>>,
    /// The consumer gets a message only if no consumer with a higher priority can take it.
    pub priority: i32,
    /// While exclusive consumers are attached, one of them gets messages, and all other consumers
    /// wait.
    pub exclusive: bool,
    /// A browser also sees the entries that are moving to another broker.
    pub sees_moving: bool,
    /// A browser skips the entries that a consumer has acquired.
    pub skips_acquired: bool,
    /// The consumer only asks for single messages, so the queue does not count as consumed.
    pub polls: bool,
    /// How the outcomes of retained messages name the consumer.
    pub actor: Actor,
}

/// Why a consumer stays attached although no client has subscribed through it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passive {
    /// The consumer polls for one message, and may take that beside an exclusive consumer.
    Polling,
    /// The consumer only holds unsettled messages.
    Idle,
}
