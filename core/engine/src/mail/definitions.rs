//! The steps by which the registry puts the catalog's queues, topics and subscriptions in force on
//! their shards.

use super::{Body, Choosers};
use packhorse_model::{PolicyPatch, QueueId};

/// Mail that puts the catalog's definitions in force.
#[derive(Debug)]
pub enum DefinitionsMail {
    /// To the registry: the queue's creation or deletion is complete on this node.
    Settled(QueueId),
    /// To the registry: a command has given the queue other settings.
    Updated(QueueId),
    /// To the registry: the queue has `auto_delete` set, and is unused on this node.
    Idle(QueueId),
    /// To the queue's shard. Answered by `Done`.
    SetSettings(QueueId, PolicyPatch, Choosers),
    /// Checks whether a queue is in use. The mail visits each shard to look for producers, and then
    /// goes to the queue's own shard. Answered by `Done`, or by `Settled` if the queue is deleted.
    CheckUse {
        id: QueueId,
        check: UseCheck,
        visited: u16,
    },
    /// To the registry: the answer to `SetSettings` or `CheckUse`.
    Done { id: QueueId, is_used: bool },
    /// To the shard of a subscription that is about to end: moves its messages to another queue.
    Salvage { id: QueueId, to: QueueId },
}

/// A check of whether a queue is in use.
#[derive(Clone, Copy, Debug)]
pub enum UseCheck {
    /// Deletes the queue unless it has messages, clients or transactions.
    DeleteUnused,
    /// Asks whether the queue has been unused for its `auto_delete_delay`.
    Idle { deletes: bool },
    /// Asks whether the queue has a message that has arrived since this time, in milliseconds since
    /// 1970.
    ArrivedSince(u64),
}

impl From<DefinitionsMail> for Body {
    fn from(mail: DefinitionsMail) -> Body {
        Body::Definitions(Box::new(mail))
    }
}
