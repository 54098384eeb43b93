//! Commands that bring retained messages back. A *replay* copies them into a queue. A *restore*
//! moves back what an operator has purged or deleted.

use super::{Command, MessageReport};
use packhorse_content::amqp091::Mark;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{Overlay, Sequence};

/// A command about replays and restores. Any shard accepts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayCommand {
    /// Begins to replay what the queue has retained on all nodes. Answered by [`ReplayReply::Job`]
    /// once the replay would continue after a crash.
    Replay(Box<ReplayRequest>),
    /// Defines a deleted queue again, and begins to restore what this node has kept of it. Answered
    /// as a replay is.
    Restore(Box<ReplayRequest>),
    /// Lists what this node can restore, of all queues if the name is empty. Answered by
    /// [`ReplayReply::Restorable`].
    Restorable,
    /// Lists this node's running and latest jobs, of all queues if the name is empty. Answered by
    /// [`ReplayReply::Jobs`].
    List,
    /// Ends the job with this id. Answered by [`ReplayReply::Job`] when durable.
    Cancel(u64),
}

impl ReplayCommand {
    /// Addresses the command to a queue.
    pub fn on(self, queue: &str) -> Command {
        Command::Replay {
            queue: queue.into(),
            command: self,
        }
    }
}

/// Which messages to bring back, and where. The default is all of them, into their own queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayRequest {
    /// Only messages that left the queue at this time or later, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only messages that left the queue at this time or earlier.
    pub until_ms: Option<u64>,
    /// Only messages that match this JMS selector.
    pub selector: Option<String>,
    /// Only messages with one of these outcomes, such as `acknowledged`. Empty means all.
    pub outcomes: Vec<String>,
    /// The target queue, which is created if an attach would create it.
    pub to: Option<String>,
    /// Only counts the messages.
    pub is_dry_run: bool,
    /// The [`Restorable::removal`] to restore. `None` means the first that this node lists.
    pub removal: Option<u64>,
    /// Replays the deleted queue of the name, even if another has the name now.
    pub is_from_deleted: bool,
    /// Only the messages with these sequence numbers on one node, of which there may be 1,000.
    /// Empty means all.
    pub sequences: Vec<Sequence>,
    /// The name of that node, unless it is this one.
    pub sequences_on: Option<String>,
    /// Also replays the messages whose copies from an earlier replay are still in the target.
    pub is_repeated: bool,
}

/// The reply to a [`ReplayCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayReply {
    /// One job.
    Job(Box<ReplayReport>),
    /// Jobs, oldest first.
    Jobs(Vec<ReplayReport>),
    /// In name order. For each name, the existing queue comes first, and then the latest deletion.
    Restorable(Vec<Restorable>),
}

/// How far a replay or a restore is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayState {
    /// The job is counting, copying or waiting.
    #[default]
    Running,
    /// The job has gone through all messages.
    Done,
    /// An operator has ended the job.
    Canceled,
    /// The job cannot continue, or lacks some of its messages.
    Failed,
}

/// A replay or a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayReport {
    /// A random number of 48 bits. Replayed messages carry it as decimal text.
    pub id: u64,
    /// Whether the job is a restore.
    pub is_restore: bool,
    /// Whether the job only counts.
    pub is_dry_run: bool,
    /// The queue that has retained the messages.
    pub queue: String,
    /// The target queue.
    pub to: String,
    /// Who began the job.
    pub user: Option<String>,
    /// When the job began, in milliseconds since 1970.
    pub started_ms: u64,
    /// How long the job has run, in milliseconds.
    pub elapsed_ms: u64,
    /// How far the job is.
    pub state: ReplayState,
    /// Whether `total` is still growing.
    pub is_counting: bool,
    /// The selected messages.
    pub total: u64,
    /// The messages that the target has stored durably.
    pub messages: u64,
    /// Whether the restore has created its queue.
    pub has_created_queue: bool,
    /// The nodes whose messages `total` lacks. A replay takes them when those nodes return.
    pub missing_nodes: Vec<String>,
    /// What the job waits for, why it has failed, or what it has left out.
    pub detail: Option<String>,
}

/// Something that an operator has removed, and that a restore brings back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restorable {
    /// The queue's name.
    pub queue: String,
    /// Identifies a queue's deletion on all nodes. 0 stands for the messages that were purged or
    /// deleted from the existing queue.
    pub removal: u64,
    /// The messages on this node.
    pub messages: u64,
    /// When the queue, or else the first message, was removed, in milliseconds since 1970.
    pub removed_ms: u64,
    /// Until when all of it is kept.
    pub until_ms: u64,
    /// Who deleted the queue.
    pub user: Option<String>,
    /// The deleted queue was exclusive to a connection, so a restore must name another target.
    pub was_exclusive: bool,
}

wire_struct! {
    /// The latest removal of a message that a restore has undone. Times are milliseconds since 1970.
    pub struct Restoration {
        /// When the message first arrived.
        pub arrived_ms: u64,
        /// When it was removed.
        pub removed_ms: u64,
        /// When it was restored.
        pub restored_ms: u64,
        /// The reason for the removal, such as `purged`.
        pub outcome: String,
        /// Who removed it. Empty without a login.
        pub user: String,
    }
}

impl Restoration {
    /// Reads the restoration from a message's overlay, if it has one.
    pub fn of(overlay: &Overlay) -> Option<Restoration> {
        Restoration::decode(Mark::Restored.read_overlay(overlay)?).ok()
    }
}

impl MessageReport {
    /// Returns what a restore into a queue with retention has undone.
    pub fn restoration(&self) -> Option<Restoration> {
        Restoration::of(&self.overlay)
    }
}
