//! Commands about policies: settings that are stored in the catalog, and apply by name.

use super::{Arguments, PreviewSlice};
use packhorse_model::{PolicyPatch, host_prefix};

/// Identifies a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyId {
    /// The name of the virtual host.
    pub vhost: String,
    /// The policy's name within its host.
    pub name: String,
    /// An operator policy applies beside the ordinary one, and only administrators can change it.
    /// The two sorts have separate names.
    pub is_operator: bool,
}

impl PolicyId {
    /// Creates an id.
    pub fn new(vhost: &str, name: &str, is_operator: bool) -> PolicyId {
        PolicyId {
            vhost: vhost.into(),
            name: name.into(),
            is_operator,
        }
    }

    /// Returns the name of the policy's record in the catalog. Lists are in the order of this key.
    pub fn key(&self) -> String {
        let sort = if self.is_operator {
            "operator"
        } else {
            "policy"
        };
        format!("{}{sort}:{}", host_prefix(&self.vhost), self.name)
    }
}

impl std::fmt::Display for PolicyId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_operator {
            f.write_str("operator ")?;
        }
        write!(f, "policy {:?}", self.name)?;
        if self.vhost != "/" {
            write!(f, " in vhost {:?}", self.vhost)?;
        }
        Ok(())
    }
}

/// Settings for the queues, topics and exchanges of one virtual host whose names match a pattern.
///
/// Of the matching policies, only the one with the highest priority applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDefinition {
    /// Identifies the policy.
    pub id: PolicyId,
    /// Matches names within the virtual host.
    pub pattern: String,
    /// The pattern is a regular expression. Otherwise it has the wildcards `*` and `#`.
    pub is_regex: bool,
    /// `all`, `queues`, `classic_queues`, `quorum_queues`, `streams`, `topics` or `exchanges`.
    pub apply_to: String,
    /// Of two policies with the same priority, the first by name applies.
    pub priority: i64,
    /// Address settings.
    pub settings: PolicyPatch,
    /// The keys of RabbitMQ's policies, such as `dead-letter-exchange`.
    pub arguments: Arguments,
    pub(crate) checked_regex: CheckedRegex,
}

/// The expression that [`PolicyDefinition::normalized`] has compiled on its caller's thread, so that
/// the registry need not check it again. It plays no part in comparisons.
#[derive(Clone, Debug, Default, Eq)]
pub(crate) struct CheckedRegex(pub(crate) Option<String>);

impl PartialEq for CheckedRegex {
    fn eq(&self, _: &CheckedRegex) -> bool {
        true
    }
}

impl PolicyDefinition {
    /// Creates a policy without settings, which applies to all that matches `pattern`.
    pub fn new(id: PolicyId, pattern: &str, is_regex: bool) -> PolicyDefinition {
        PolicyDefinition {
            id,
            pattern: pattern.into(),
            is_regex,
            apply_to: "all".into(),
            priority: 0,
            settings: PolicyPatch::default(),
            arguments: Arguments::new(),
            checked_regex: CheckedRegex::default(),
        }
    }
}

/// The policies that apply to a queue, a topic or an exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedPolicies {
    /// The name of the ordinary policy.
    pub policy: Option<String>,
    /// The name of the operator policy.
    pub operator_policy: Option<String>,
    /// The address settings of both together.
    pub settings: PolicyPatch,
    /// The RabbitMQ keys of both together.
    pub arguments: Arguments,
}

/// A command about policies.
///
/// A change is answered when it is durable, and in force for all queues of the reachable nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyCommand {
    /// Lists the policies that the user may see, in one virtual host or in all. Answered by
    /// [`PolicyReply::List`].
    List(Option<String>),
    /// Answered by [`PolicyReply::Policy`].
    Get(PolicyId),
    /// Creates or replaces a policy. Answered by [`PolicyReply::Policy`].
    Put(Box<PolicyDefinition>),
    /// Creates or replaces several policies, which take effect together or not at all. Answered by
    /// [`PolicyReply::List`], with those policies.
    PutAll(Vec<PolicyDefinition>),
    /// Answered by [`PolicyReply::Policy`].
    Delete(PolicyId),
    /// Looks up the policies of these queues. Answered by [`PolicyReply::Applied`].
    OfQueues(Vec<String>),
    /// Looks up the policies of these exchanges. Answered by [`PolicyReply::Applied`].
    OfExchanges(Vec<String>),
    /// Answers or refuses as the command would, and changes nothing.
    DryRun(Box<PolicyCommand>),
}

/// The reply to a [`PolicyCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyReply {
    /// Policies, ordered by [`PolicyId::key`].
    List(Vec<PolicyDefinition>),
    /// One policy.
    Policy {
        /// The policy.
        definition: Box<PolicyDefinition>,
        /// The command has created it.
        is_new: bool,
    },
    /// One item for each requested name.
    Applied(Vec<AppliedPolicies>),
    /// The reply to [`super::SettingsCommand::Preview`].
    Preview(PreviewSlice),
}
