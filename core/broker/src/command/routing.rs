//! Commands about forwarding rules.

/// Copies or redirects the messages that are sent to an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForwardingRule {
    /// Identifies the rule.
    pub name: String,
    /// The address of a queue or a topic, which may have wildcards.
    pub from: String,
    /// The addresses that get the messages.
    pub to: Vec<String>,
    /// The rule applies only to the messages that match this selector.
    pub selector: Option<String>,
    /// The source does not keep the messages that the rule applies to.
    pub redirect: bool,
}

/// A command for administrators. Changes are answered when they are durable, and in force on the reachable nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::enum_variant_names, reason = "the prefix names the object")]
pub enum RoutingCommand {
    /// Lists the rules in name order. Answered by [`RoutingReply::Rules`].
    RuleList,
    /// Creates or replaces a rule. Answered by [`RoutingReply::Rule`].
    RulePut(ForwardingRule),
    /// Answered by [`RoutingReply::Rule`].
    RuleDelete(String),
}

/// The reply to a [`RoutingCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoutingReply {
    /// All rules.
    Rules(Vec<ForwardingRule>),
    /// A rule, and whether the command created it.
    Rule(ForwardingRule, bool),
}
