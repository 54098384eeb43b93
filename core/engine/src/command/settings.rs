//! Commands about address rules and the settings of single queues.

use super::{AppliedPolicies, PolicyId, ProposedChange};
use packhorse_model::{AddressRule, Policy, PolicyPatch, QueueId};

/// A command about address rules or the settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsCommand {
    /// As [`crate::command::Command::QueuePut`], with any setting.
    Declare {
        /// The queue.
        name: String,
        /// Its own settings.
        own: PolicyPatch,
    },
    /// Changes a queue's own settings. Answered by [`crate::command::Reply::Changed`] when durable.
    Update {
        /// The queue.
        name: String,
        /// New values.
        set: PolicyPatch,
        /// Settings that follow the address rules and defaults again.
        unset: Vec<String>,
    },
    /// Reports the settings of an address, which need not exist. Answered by
    /// [`crate::command::Reply::Settings`].
    Show {
        /// The address.
        name: String,
    },
    /// Lists the address rules. Answered by [`crate::command::Reply::Rules`].
    Rules,
    /// Replaces the address rules until the next start (per shard). Answered by
    /// [`crate::command::Reply::Rules`].
    SetRules(Vec<AddressRule>),
    /// Reports what a change would do to the next few queues (per shard). Answered by
    /// [`super::PolicyReply::Preview`].
    ///
    /// It is refused with the code `erases-retained` if the change would erase retained messages
    /// that the user may not erase. A change of a policy does not check this itself, because no
    /// shard knows what the others retain.
    Preview {
        /// The change.
        change: ProposedChange,
        /// Where the previous slice has ended.
        after: Option<QueueId>,
    },
}

/// The settings of an address, and where they come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsReport {
    /// The name of the queue or topic.
    pub name: String,
    /// The settings in force.
    pub policy: Policy,
    /// The queue's own settings, if it exists.
    pub own: Option<PolicyPatch>,
    /// The matching rules, each overriding those before it.
    pub rules: Vec<AddressRule>,
    /// The name of the node that is the queue's home now. Only shard 0 knows it.
    pub home_node: Option<String>,
    /// The stored policies that apply.
    pub applied: AppliedPolicies,
    /// The settings and RabbitMQ keys whose value comes from a stored policy, each with that policy.
    pub from_policies: Vec<(&'static str, PolicyId)>,
    /// The settings and keys that have no effect, because this is a dead-letter or expiry queue.
    pub ignored: Vec<&'static str>,
}
