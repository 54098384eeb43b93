//! What a task can do next.

use super::broadcast::Call;
use crate::links::Broker;
use packhorse_catalog::Command;
use packhorse_model::{QueueId, ShardId};

/// What a task does next.
pub(super) enum Step {
    Begin,
    Wait(Wait),
    Done,
}

/// What a task starts, and then waits for.
pub(super) enum Wait {
    Call(Call),
    /// A single broker is creating the queue.
    Creation,
    /// The queue receives all that a connection on this shard has sent it.
    Mail(ShardId),
    ReadLease,
    /// This node puts its catalog in force.
    Reconciliation,
    /// The queue's record is acknowledged.
    Acknowledgement,
    /// The claim of an exclusive queue or consumer may end.
    Lock,
    /// An evicted queue may give up its name.
    Eviction,
    /// At this monotonic time, a silent node can no longer begin its purge.
    PurgeEnd(u64),
    Proposal(Purpose, Command),
    /// The cluster checks a client's conditions, and deletes the queue.
    Deletion {
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
    },
}

/// Why a task proposes a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Create,
    /// Gives a queue without a declaration its type.
    Adopt,
    Touch,
    /// Stores the state of a queue's consumers.
    Record,
    Delete,
    /// Deletes an exclusive queue whose owner is gone, to declare its name.
    Unlock,
    /// Claims the queue for an exclusive consumer.
    Claim,
}

pub(super) fn call(call: Call) -> Step {
    Step::Wait(Wait::Call(call))
}

/// Returns the step that counts the whole queue, for a client that relies on the result.
pub(super) fn count_whole(broker: &Broker<'_>) -> Step {
    if broker.cx.members.others.is_empty() {
        return call(Call::Count);
    }
    call(Call::CountWhole {
        precedes_purge: false,
    })
}

pub(super) fn propose(purpose: Purpose, command: Command) -> Step {
    Step::Wait(Wait::Proposal(purpose, command))
}
