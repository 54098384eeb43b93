//! The jobs that take retained messages to a queue, and their mail (`docs/formats/replay.md`).
//!
//! A job spans nodes, whose broker times differ. So its times are milliseconds since 1970.

use super::{Account, AdminMail, Body, Caller, DeletedQueue, Principal, RemovalIntent, UndoRecord};
use crate::command::{Command, ReplayCommand};
use crate::retained::{ListReport, Loss};
use bytes::Bytes;
use packhorse_catalog::Key;
use packhorse_content::amqp091::Mark;
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, Head, LargeId, Overlay, QueueId, QueueName, Sequence};
use packhorse_queue::Remover;
use std::sync::Arc;

/// Mail about replays and undo. It goes to the registry unless a variant says otherwise.
#[derive(Debug)]
pub enum ReplayMail {
    /// To the shard that will run the command with this id. `None` once the command has failed.
    Intent(u64, Option<RemovalIntent>),
    /// Runs the agent's command with this id, for a user whose rights it has checked.
    Remove(u64, RemovalIntent, Command),
    /// To any shard: runs the command with this id again once that shard's writes are durable.
    RunWhenDurable(u64, Command),
    /// To the queue's shard, just before the queue is evicted.
    Undo(QueueId, UndoRecord),
    /// To the queue's shard: the eviction has kept the queue, so there is nothing to undo.
    Kept(QueueId),
    /// To the shard of a subscription, just before the subscription ends.
    Remover(QueueId, Remover),
    /// The answer to `Remover` if the subscription is paused.
    WasPaused(QueueId),
    /// To the shard of a restored queue.
    Pause(QueueId),
    /// To every shard: a deleted queue's record has changed.
    Deleted(QueueId, Option<Arc<DeletedQueue>>),
    /// To every shard: the virtual host with this prefix was deleted.
    HostDeleted(String),

    /// To each shard from the last to the registry, which add their retained lists.
    Lists(ListsFor, Vec<ListReport>),
    /// To the queue's shard: a job's request.
    Serve(Caller, QueueId, Bytes),
    /// To the same shard: the chunk for the request with this token.
    FileRead(u64, Option<Bytes>),

    /// To the target's shard: stores the messages that fit, and the job's progress with them.
    Store(JobBatch),
    /// To the shard of a list: as `Store`, once the list has lent the messages.
    Borrow(QueueId, JobBatch),
    /// To the same shard: these messages have left the list. It passes the result on.
    Moved(QueueId, Vec<Sequence>, StoreResult),
    /// To the shard of a list: a restore has reported its losses.
    Reported(ListLosses),
    /// The answer to `Store`, once that is durable.
    Stored(StoreResult),
    /// To the target's shard: deletes the record of a finished job.
    Forget(u64),
    FileWritten {
        job: u64,
        bytes: u64,
    },
    FileSynced {
        job: u64,
    },
}

impl From<ReplayMail> for Body {
    fn from(mail: ReplayMail) -> Body {
        Body::Admin(AdminMail::Replay(Box::new(mail)))
    }
}

/// What continues once the retained lists of all shards are known.
#[derive(Debug)]
pub enum ListsFor {
    Command {
        id: u64,
        user: Principal,
        queue: String,
        command: ReplayCommand,
        /// This node's replays. Each shard drops those whose copies have left its queues.
        copies: Vec<ReplayCopies>,
    },
    OtherNode {
        caller: Caller,
        subject: JobSubject,
        replay: Option<NewReplay>,
        /// As for a command.
        copies: Vec<ReplayCopies>,
    },
    Drain,
    Cleanup,
}

wire_enum! {
    /// Names a queue on all nodes.
    pub enum JobSubject {
        1 => Existing { key: Key, generation: u64 },
        /// `removal` is the id of its undo record, or 0 if it has none.
        2 => Deleted { name: QueueName, removal: u64 },
    }
}

wire_enum! {
    /// What a job does with the messages that it selects.
    pub enum JobKind {
        /// Enqueues marked copies.
        1 => Replay,
        /// Moves them from their list to the queue.
        2 => Restore,
        /// Retains them, and erases them on a draining node.
        3 => Handover(deleted: Option<DeletedList>),
    }
}

wire_struct! {
    /// The settings of a retained list that has no queue.
    pub struct DeletedList {
        pub deleted_ms: u64,
        pub retain_ms: u64,
        pub retain_bytes: Option<u64>,
        pub undo_ms: u64,
    }
}

wire_struct! {
    /// See [`crate::command::ReplayRequest`].
    #[derive(Default)]
    pub struct JobFilter {
        pub since_ms: Option<u64>,
        pub until_ms: Option<u64>,
        pub selector: Option<String>,
        pub outcomes: Vec<String>,
    }
}

wire_struct! {
    /// Identifies a retained list in a cluster.
    #[derive(Copy)]
    pub struct ListId {
        pub node: BrokerId,
        pub queue: QueueId,
    }
}

wire_struct! {
    /// A list that a job reads.
    pub struct SourceList {
        pub id: ListId,
        /// When the oldest message of its history left, in the broker time of the list's node.
        pub oldest_ms: Option<u64>,
        /// When the job began, in the broker time of the list's node. What has left later stays out.
        pub horizon_ms: u64,
        /// Where counting continues, until that is complete.
        pub count_from: Option<Sequence>,
    }
}

wire_struct! {
    /// A job's position among the messages of one list that left the broker on one node.
    pub struct JobCursor {
        pub list: ListId,
        /// Differs from the list's node for messages that a drain has brought there.
        pub left_on: BrokerId,
        pub next: Sequence,
        pub below: Sequence,
        /// The messages that the target has, and that must still be erased from the list.
        pub unerased: Vec<Sequence>,
    }
}

wire_enum! {
    pub enum JobEnd {
        1 => Done,
        2 => Canceled,
        3 => Failed(why: String),
    }
}

wire_struct! {
    /// The user who has begun a job, and the rights without which it ends.
    pub struct JobOwner {
        pub account: Account,
        pub manages: String,
        /// The source's anycast address, whose rule ends with the queue.
        pub anycast_address: Option<QueueName>,
        pub sends_to: Option<String>,
    }
}

wire_struct! {
    /// All that a job needs to continue after a crash.
    pub struct JobRecord {
        pub id: u64,
        pub kind: JobKind,
        pub queue: QueueName,
        pub to: QueueName,
        /// `None` for a dry run, which is never stored.
        pub target: Option<QueueId>,
        /// The operator has named the target.
        pub is_target_explicit: bool,
        pub has_created_queue: bool,
        pub owner: Option<JobOwner>,
        pub started_ms: u64,
        /// 0 until the job ends.
        pub ended_ms: u64,
        pub filter: JobFilter,
        /// The nodes that have yet to name their lists, each with what it is asked for.
        pub unopened: Vec<(BrokerId, JobSubject)>,
        pub lists: Vec<SourceList>,
        pub cursors: Vec<JobCursor>,
        pub total: u64,
        pub messages: u64,
        /// What the job has left out.
        pub notes: Vec<String>,
        /// The names of the nodes that a restore has skipped, because they did not answer.
        pub skipped_nodes: Vec<String>,
        pub end: Option<JobEnd>,
        pub extension: Trailing<JobExtension>,
    }
}

wire_struct! {
    /// The part of a job's record that version 0.2 did not store.
    #[derive(Default)]
    pub struct JobExtension {
        /// See [`crate::command::ReplayRequest::sequences`].
        pub sequences: Vec<Sequence>,
        /// The replays whose messages this one skips.
        pub earlier: Vec<EarlierReplay>,
        pub skipped: u64,
        /// Where a replay's copies are in the target.
        pub copies: Option<SequenceRange>,
        /// What the lists of a restore had lost when it began.
        pub losses: Vec<ListLosses>,
        /// The restored messages whose time to live had run out, and that have kept it or not.
        pub expired: u64,
        pub renewed: u64,
        /// See [`crate::command::ReplayRequest::is_repeated`].
        pub is_repeated: bool,
    }
}

wire_struct! {
    /// An inclusive range.
    #[derive(Copy)]
    pub struct SequenceRange {
        pub first: Sequence,
        pub last: Sequence,
    }
}

wire_struct! {
    pub struct ListLosses {
        pub list: QueueId,
        pub losses: Vec<Loss>,
    }
}

wire_struct! {
    /// A replay that asks for the earlier ones whose messages it must skip.
    pub struct NewReplay {
        pub id: u64,
        pub started_ms: u64,
        pub queue: QueueName,
        pub to: QueueName,
    }
}

wire_struct! {
    /// The selection of a replay whose copies are still in the target.
    pub struct EarlierReplay {
        pub id: u64,
        pub filter: JobFilter,
        pub sequences: Vec<Sequence>,
        pub lists: Vec<EarlierList>,
    }
}

wire_struct! {
    pub struct EarlierList {
        pub id: ListId,
        /// See [`SourceList::horizon_ms`].
        pub horizon_ms: u64,
        /// How far the replay got. `None` while it runs.
        pub cursors: Option<Vec<EarlierCursor>>,
    }
}

wire_struct! {
    /// See [`JobCursor`].
    pub struct EarlierCursor {
        pub left_on: BrokerId,
        pub below: Sequence,
    }
}

/// Where a replay has put its copies.
#[derive(Clone, Copy, Debug)]
pub struct ReplayCopies {
    pub job: u64,
    pub target: QueueId,
    /// `None` while the replay runs.
    pub range: Option<SequenceRange>,
}

wire_struct! {
    /// A retained message on its way to a job. Its head has the arrival in milliseconds since 1970.
    pub struct JobMessage {
        pub sequence: Sequence,
        pub is_undoable: bool,
        pub head: Head,
        pub overlay: Overlay,
        pub deliveries: u32,
        pub left_ms: u64,
        /// The encoded outcome, which the message's [`crate::retained::Periods`] may follow.
        pub outcome: Bytes,
        pub content: JobContent,
    }
}

wire_enum! {
    pub enum JobContent {
        0 => Unreadable,
        1 => Body(bytes: Bytes),
        /// A file on the list's node.
        2 => File { id: u64, length: u64 },
    }
}

/// A message that a job has read.
#[derive(Debug)]
pub struct JobItem {
    /// Its index in [`JobRecord::cursors`].
    pub cursor: usize,
    pub message: JobMessage,
    /// The job's synced copy of a large message's file.
    pub copy: Option<LargeId>,
    /// The job moves the stored entry, and copies nothing.
    pub is_moved: bool,
    /// A moved message is only in its list's memory, so the store has no entry to move.
    pub is_unstored: bool,
}

/// The next messages of a job, with its progress before them.
#[derive(Debug)]
pub struct JobBatch {
    pub record: JobRecord,
    pub items: Vec<JobItem>,
    /// What the target's home can take, if that is another node.
    pub home: Option<FreeCapacity>,
    /// Only asks whether the first message would fit.
    pub is_probe: bool,
    /// The list that has lent the messages.
    pub lender: Option<QueueId>,
}

wire_struct! {
    /// What a queue can take without pushing a message out.
    #[derive(Copy)]
    pub struct FreeCapacity {
        pub messages: u64,
        pub bytes: u64,
        pub is_empty: bool,
    }
}

/// The messages that a queue has on this node.
#[derive(Clone, Copy, Debug)]
pub struct LocalBacklog {
    pub messages: u64,
    pub bytes: u64,
}

#[derive(Debug)]
pub struct StoreResult {
    pub record: JobRecord,
    /// The messages that were not stored.
    pub rest: Vec<JobItem>,
    /// What they wait for.
    pub obstacle: Option<String>,
    /// `None` if the target takes any number of messages.
    pub backlog: Option<LocalBacklog>,
}

wire_struct! {
    /// Where and when a retained message left the broker, if a drain has moved it since. Those times
    /// may precede the beginning of this node's broker time.
    #[derive(Copy)]
    pub struct HandedOver {
        pub left_on: BrokerId,
        pub arrived_ms: u64,
        pub left_ms: u64,
    }
}

impl HandedOver {
    pub fn of(overlay: &Overlay) -> Option<HandedOver> {
        HandedOver::decode(Mark::HandedOver.read_overlay(overlay)?).ok()
    }
}
