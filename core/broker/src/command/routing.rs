//! Commands about forwarding rules and exchanges.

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

/// An exchange of AMQP 0-9-1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExchangeDefinition {
    /// Identifies the exchange.
    pub name: String,
    /// `direct`, `fanout`, `topic` or `headers`.
    pub kind: String,
    /// It honors the header `x-delay`.
    pub delayed: bool,
    /// It ends with its last binding.
    pub auto_delete: bool,
    /// Clients cannot publish to it.
    pub internal: bool,
    /// The exchange for the messages that match no binding.
    pub alternate: Option<String>,
}

/// Connects an exchange to a queue or to another exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BindingDefinition {
    /// The exchange that the messages come from.
    pub source: String,
    /// The name of a queue, or of an exchange if `to_exchange` is set.
    pub destination: String,
    /// Whether the destination is an exchange.
    pub to_exchange: bool,
    /// The routing key or pattern.
    pub key: String,
    /// For a headers exchange: `x-match` and the headers, as text.
    pub arguments: Vec<(String, String)>,
}

/// A command for administrators. Changes are answered when they are durable, and in force on the reachable nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoutingCommand {
    /// Lists the rules in name order. Answered by [`RoutingReply::Rules`].
    RuleList,
    /// Creates or replaces a rule. Answered by [`RoutingReply::Rule`].
    RulePut(ForwardingRule),
    /// Answered by [`RoutingReply::Rule`].
    RuleDelete(String),
    /// Lists up to so many exchanges whose names follow the given one. Answered by [`RoutingReply::Exchanges`].
    ExchangeList(String, usize),
    /// Creates an exchange, unless it exists with the same properties. Answered by [`RoutingReply::Exchange`].
    ExchangePut(ExchangeDefinition),
    /// Deletes an exchange with its bindings. Answered by [`RoutingReply::Exchange`].
    ExchangeDelete(String),
    /// Lists a part of the bindings from an exchange. Answered by [`RoutingReply::Bindings`].
    BindingList(String, std::ops::Range<usize>),
    /// Answered by [`RoutingReply::Bindings`].
    Bind(BindingDefinition),
    /// Takes a binding as it is listed. Answered by [`RoutingReply::Bindings`].
    Unbind(BindingDefinition),
}

/// The reply to a [`RoutingCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoutingReply {
    /// All rules.
    Rules(Vec<ForwardingRule>),
    /// A rule, and whether the command created it.
    Rule(ForwardingRule, bool),
    /// Exchanges in name order.
    Exchanges(Vec<ExchangeDefinition>),
    /// An exchange, and whether the command created it.
    Exchange(ExchangeDefinition, bool),
    /// The bindings that were listed or changed.
    Bindings(Vec<BindingDefinition>),
}
