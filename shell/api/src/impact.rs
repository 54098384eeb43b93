//! What a change of a policy or of a queue's settings does to the existing queues.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The query parameter that makes a request report its effect, and change nothing.
pub const DRY_RUN: &str = "dry_run";

/// What a change does to the queues and subscriptions that the caller may see, on all nodes. The
/// messages are counted just before the change.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Impact {
    /// Nothing was changed.
    pub dry_run: bool,
    /// Present if the change creates a policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_policy: bool,
    /// The number of queues whose settings change.
    pub queues: u64,
    /// The settings that get another value, and the requested ones that a policy overrides.
    pub settings: Vec<SettingImpact>,
    /// What becomes of messages. It is empty if all stay as they are.
    pub effects: Vec<MessageEffect>,
    /// The number of queues that are left with retention, but without `retain_bytes`.
    pub unlimited_retention: u64,
    /// For each node whose messages are not counted, a sentence that says why.
    pub missing_nodes: Vec<String>,
    /// All of the above, as lines for people.
    pub summary: Vec<String>,
}

/// The queues on which a setting changes in the same way.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SettingImpact {
    /// An address setting, or a key of RabbitMQ's policies.
    pub setting: String,
    /// Null in the entry that sums up the rest, if a setting changes in more than 8 ways.
    pub old: Option<SourcedValue>,
    pub new: Option<SourcedValue>,
    /// The number of queues.
    pub queues: u64,
    /// The names of the first 20.
    pub names: Vec<String>,
}

/// The value of a setting, and where it comes from.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SourcedValue {
    /// Null if the setting is unset.
    pub value: Value,
    pub source: SettingSource,
    /// The name of the policy, or the address pattern.
    pub source_name: Option<String>,
}

keywords! {
    /// A layer of a queue's settings.
    pub enum SettingSource {
        Default = "default",
        Address = "address",
        Policy = "policy",
        OperatorPolicy = "operator_policy",
        Queue = "queue",
    }
}

keywords! {
    /// What a change of settings does to messages.
    pub enum EffectKind {
        /// A length limit moves waiting messages to the dead-letter queue or exchange.
        DeadLettered = "dead-lettered",
        /// A length limit drops waiting messages from a queue without a dead-letter route.
        Discarded = "discarded",
        /// `retain_bytes` removes retained messages.
        Erased = "erased",
        /// `last_value_key` removes those that a later message with the same key supersedes.
        MayBeSuperseded = "may-be-superseded",
        /// `expires` deletes them with their queue, if that stays unused.
        MayExpire = "may-expire",
        /// They stay until their deadlines, although the retention or undo period is shortened.
        StillRetained = "still-retained",
    }
}

/// The messages on which a change has the same effect.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MessageEffect {
    pub kind: EffectKind,
    pub messages: u64,
    /// Their size if they are retained messages, and otherwise 0.
    pub bytes: u64,
    /// The number of messages was computed from their mean size.
    pub estimated: bool,
    /// The number of queues that have them.
    pub queues: u64,
    /// The 20 queues that have the most.
    pub largest: Vec<QueueShare>,
}

/// One queue's part of an effect.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct QueueShare {
    pub name: String,
    pub messages: u64,
    pub bytes: u64,
}

impl Impact {
    /// Returns the queues with the most messages that outlast a shortened retention.
    pub fn still_retaining(&self) -> impl Iterator<Item = &str> {
        let effects = self.effects.iter();
        effects
            .filter(|effect| effect.kind == EffectKind::StillRetained)
            .flat_map(|effect| &effect.largest)
            .map(|queue| queue.name.as_str())
    }
}

responses!(Impact);
