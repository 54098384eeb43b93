//! What a change of settings would do to the existing queues.

use super::{PolicyDefinition, PolicyId};
use packhorse_model::{PolicyPatch, QueueId};
use packhorse_queue::Overflow;

/// A change of settings that has not been made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposedChange {
    /// As [`super::PolicyCommand::Put`].
    PutPolicy(Box<PolicyDefinition>),
    /// As [`super::PolicyCommand::Delete`].
    DeletePolicy(PolicyId),
    /// As [`super::SettingsCommand::Update`].
    UpdateQueue {
        /// The queue.
        name: String,
        /// New values.
        set: PolicyPatch,
        /// Settings that the queue no longer sets itself.
        unset: Vec<String>,
    },
}

/// What a change would do to some queues of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreviewSlice {
    /// The queues that the change affects, and that the user may see.
    pub queues: Vec<QueuePreview>,
    /// The `after` value of the next slice, unless this is the last.
    pub next: Option<QueueId>,
}

/// What a change would do to one queue. The counts cover this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueuePreview {
    /// The queue's name.
    pub name: String,
    /// The settings that get another value, and the requested ones that a policy overrides.
    pub settings: Vec<SettingPreview>,
    /// What the new length limits drop.
    pub overflow: Overflow,
    /// The dropped messages are discarded, because the queue has no dead-letter route.
    pub discards_overflow: bool,
    /// The waiting messages that a new `last_value_key` may supersede.
    pub may_supersede: u64,
    /// The messages that are deleted with the queue if a new or shorter `expires` runs out.
    pub may_expire: u64,
    /// The retained messages that a lower `retain_bytes` erases, if all have the same size.
    pub erased: MessageVolume,
    /// The retained and restorable messages that stay although their period is shortened.
    pub still_retained: MessageVolume,
    /// The change leaves the queue with retention, but without a size limit.
    pub retains_without_limit: bool,
}

/// A number of messages, and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageVolume {
    /// The number of messages.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

/// One setting or key of RabbitMQ, before and after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingPreview {
    /// The name of the setting or key.
    pub name: &'static str,
    /// The value in force.
    pub old: SourcedValue,
    /// The value after the change.
    pub new: SourcedValue,
}

/// The value of a setting, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedValue {
    /// The value as text, unless the setting is unset.
    pub value: Option<String>,
    /// The layer that provides it.
    pub source: SettingSource,
}

/// A layer of a queue's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// The broker's defaults.
    Default,
    /// The address rule with this pattern.
    Rule(String),
    /// A policy or an operator policy.
    Policy(PolicyId),
    /// The queue's own settings or arguments.
    Queue,
}
