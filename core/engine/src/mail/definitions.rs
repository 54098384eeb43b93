//! The steps by which the registry puts the catalog's queues, topics and subscriptions in force on
//! their shards, and deletes them from the cluster.

use super::{AGENT_COMMANDS, Body, Caller, Due, Receipt, RemovalIntent, SettingAuthors};
use crate::command::By;
use packhorse_catalog::{Condition, Disposal, Key};
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, PolicyPatch, QueueId};
use packhorse_queue::DiscardReason;
use std::ops::Range;

/// The ids of the deletion commands that only roll back this node's prepared work in a queue.
pub const ROLLBACK_COMMANDS: Range<u64> = 0xb << 60..0xc << 60;

/// Mail that puts the catalog's definitions in force. It goes to the registry unless a variant says
/// otherwise.
#[derive(Debug)]
pub enum DefinitionsMail {
    /// The queue has entered the directory, or has given up its name.
    Settled(QueueId),
    /// The log has a record for the name of a provisional queue.
    Registered(Key),
    /// A command on a broker that has left its cluster has given the queue other settings.
    Updated(QueueId),
    /// To the queue's shard. Answered by `SettingsSet`.
    SetSettings(QueueId, PolicyPatch, SettingAuthors),
    SettingsSet(QueueId),
    /// To the queue's shard: another node has declared the queue as exclusive.
    MakeExclusive(QueueId),
    /// To the queue's shard: whether the catalog pauses the queue.
    SetPaused(QueueId, bool),
    /// A change of a pause in the catalog is in force on the queue's shard.
    PauseSet,
    /// To the queue's shard. Answered by `Settled` or `Kept`.
    Evict(Eviction),
    /// An eviction has ended the queue. `Settled` follows.
    Evicted(QueueId, FinalCount),
    /// The queue is in use, and outlives its generation.
    Kept(QueueId),
    /// To each shard in turn: looks for a producer of the queue. If there is none, `then` goes to
    /// the queue's shard.
    FindProducer {
        queue: QueueId,
        then: Box<DefinitionsMail>,
    },

    /// The queue has `auto_delete` set, and is unused on this node.
    Idle(QueueId),
    Delete(Box<Deletion>),
    /// To the queue's shard: a node wants to delete the queue.
    Inquire(Caller, QueueId, Inquiry),
    /// One of the [`ROLLBACK_COMMANDS`] has ended.
    RolledBack(u64),
    /// To each shard from the last to the registry, at a graceful shutdown: adds the shard's queues
    /// that have messages. The registry records the list, and then leaves the log.
    ListHoldings(Vec<Holding>),

    /// From the registry to each shard: the last snapshot has changed policies.
    PoliciesChanged,
    /// A shard has put this many `PoliciesChanged` in force.
    PoliciesInForce(u32),
    /// Send this reply once all shards have put all changes of policies in force.
    WhenPoliciesInForce(Due),
}

impl From<DefinitionsMail> for Body {
    fn from(mail: DefinitionsMail) -> Body {
        Body::Definitions(Box::new(mail))
    }
}

wire_struct! {
    /// The record that a local queue belongs to, and what the queue must remember when that is gone.
    #[derive(Copy)]
    pub struct StoredGeneration {
        /// 0 if the log does not have the queue.
        pub number: u64,
        /// The messages are private: the queue is exclusive, or its virtual host was deleted.
        pub is_exclusive: bool,
        /// The record is one of this node's own records.
        pub is_own: bool,
    }
}

wire_struct! {
    /// The messages that a node has in one queue when it shuts down.
    pub struct Holding {
        /// The hash of the key of the queue's record.
        pub key_hash: u64,
        pub messages: u64,
    }
}

/// The removal of a local queue whose generation has ended.
#[derive(Clone, Copy, Debug)]
pub struct Eviction {
    pub queue: QueueId,
    pub disposal: Disposal,
    pub reason: DiscardReason,
    /// The queue belonged to this node, which therefore knew of its end even if it was cut off.
    pub is_own: bool,
}

/// The messages that a node had in a queue when it evicted the queue.
#[derive(Clone, Copy, Debug)]
pub struct FinalCount {
    /// For a topic, this includes those of its non-durable subscriptions.
    pub all: u64,
    /// Those that [`UsageRules::RabbitMq`] counts.
    pub ready: u64,
}

/// A request to delete a queue, topic or durable subscription on all nodes.
#[derive(Debug)]
pub struct Deletion {
    pub queue: QueueId,
    pub deleter: Deleter,
    /// No node may have a consumer.
    pub if_unused: bool,
    /// No node may have a message.
    pub if_empty: bool,
    /// The conditions above do not apply to this node. All other nodes must answer.
    pub forced_node: Option<BrokerId>,
    /// Further conditions for the log's command.
    pub conditions: Vec<Condition>,
    /// Allows rolling back the work of in-doubt branches.
    pub by: Option<By>,
    pub intent: RemovalIntent,
}

impl Deletion {
    /// Returns a forced deletion, which only prepared work prevents.
    pub fn new(queue: QueueId, deleter: Deleter) -> Deletion {
        Deletion {
            queue,
            deleter,
            if_unused: false,
            if_empty: false,
            forced_node: None,
            conditions: Vec::new(),
            by: None,
            intent: RemovalIntent::default(),
        }
    }

    /// Returns what a node must check.
    pub fn terms(&self, node: BrokerId) -> DeletionTerms {
        let is_forced = self.forced_node == Some(node);
        DeletionTerms {
            rules: self.rules(),
            if_unused: self.if_unused && !is_forced,
            if_empty: self.if_empty && !is_forced,
        }
    }

    pub fn rules(&self) -> UsageRules {
        match self.deleter {
            Deleter::Command(id) if AGENT_COMMANDS.contains(&id) => UsageRules::RabbitMq,
            Deleter::Command(_) => UsageRules::Operator,
            Deleter::TopicCommand(_) => UsageRules::TopicOperator,
            Deleter::Client(_) => UsageRules::Client,
            Deleter::AutoDelete => UsageRules::AutoDelete,
        }
    }
}

/// Who waits for the result of a [`Deletion`].
#[derive(Clone, Copy, Debug)]
pub enum Deleter {
    /// The queue command with this id, of an operator or the agent.
    Command(u64),
    /// The topic or subscription command with this id.
    TopicCommand(u64),
    Client(Receipt),
    AutoDelete,
}

wire_enum! {
    /// What counts as a consumer or a message when a queue is to be deleted.
    #[derive(Copy)]
    pub enum UsageRules {
        /// Browsers and uncommitted messages count too.
        0 => Operator,
        /// As `Operator`, but prepared work does not keep a subscription from ending.
        1 => TopicOperator,
        /// Browsers, and unacknowledged and uncommitted messages, do not count.
        2 => RabbitMq,
        /// Open transactions, purges and moves count as use.
        3 => Client,
        /// Any use within the queue's `auto_delete_delay` counts, also by a producer.
        4 => AutoDelete,
    }
}

wire_struct! {
    /// The conditions of a deletion that each node checks.
    #[derive(Copy)]
    pub struct DeletionTerms {
        pub rules: UsageRules,
        pub if_unused: bool,
        pub if_empty: bool,
    }
}

/// Identifies one attempt at a deletion in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub node: BrokerId,
    pub number: u64,
}

wire_enum! {
    /// What a deleting node asks of each node.
    pub enum Inquiry {
        /// Reports the queue's usage.
        0 => Count(terms: DeletionTerms),
        /// As `Count`, and seals the queue unless there is an obstacle. `arrivals` is from the
        /// node's answer to `Count`.
        1 => Seal { terms: DeletionTerms, attempt: u64, arrivals: u64 },
        2 => Unseal { attempt: u64 },
        /// Rolls back the work of in-doubt branches in the queue.
        3 => RollBack { who: String, reason: String },
        /// After the deletion: reports the messages that it has removed, including those of the
        /// subscriptions with these digests.
        4 => Recount { rules: UsageRules, subscriptions: Vec<u64> },
    }
}
