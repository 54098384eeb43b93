//! Commands about forwarding rules, virtual hosts and exchanges.

use super::{GlobalParameter, PolicyCommand, PolicyDefinition, PolicyReply};
use packhorse_model::{Address, QueueName};

/// Copies or redirects the messages that are sent to an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

/// A value in the arguments of a queue or a binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// A string.
    Text(String),
    /// A number of any integer type.
    Integer(i64),
    /// A boolean.
    Flag(bool),
    /// Any other value, as a field table has it: its type and its bytes.
    Encoded(Vec<u8>),
}

/// Arguments by name.
pub type Arguments = std::collections::BTreeMap<String, Argument>;

/// A namespace for queues and exchanges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualHost {
    /// What clients give when they connect.
    pub name: String,
    /// Maximum connections on each node, of all protocols.
    pub max_connections: Option<u32>,
    /// Maximum queues.
    pub max_queues: Option<u32>,
    /// The type of a durable queue that is declared without one: `quorum` or `classic`. The broker
    /// reports `classic` as `None`.
    pub default_queue_type: Option<String>,
    /// The description and the tags.
    pub metadata: HostMetadata,
}

/// What operators note about a virtual host. It has no effect on clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostMetadata {
    /// Free text.
    pub description: String,
    /// Labels, in the order in which they were given.
    pub tags: Vec<String>,
}

/// How clients of AMQP 0-9-1 must declare a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueDeclaration {
    /// The `durable` flag, which a repeated declaration must match. The broker stores the queue
    /// either way.
    pub durable: bool,
    /// The queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The queue belongs to one connection. This is set only in reports.
    pub exclusive: bool,
    /// The queue's arguments. One whose name lacks the prefix `x-` comes from a RabbitMQ policy. It
    /// has the same effect, but clients do not repeat it when they declare the queue.
    pub arguments: Arguments,
    /// Arguments that are only stored and shown.
    pub ignored_arguments: Arguments,
}

/// An exchange of AMQP 0-9-1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExchangeDefinition {
    /// Identifies the exchange.
    pub name: String,
    /// `direct`, `fanout`, `topic`, `headers` or `x-consistent-hash`.
    pub kind: String,
    /// The exchange honors the header `x-delay`.
    pub delayed: bool,
    /// The `durable` flag, which a repeated declaration must match. The broker stores the exchange
    /// either way.
    pub durable: bool,
    /// The exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// Clients cannot publish to it.
    pub internal: bool,
    /// The exchange for the messages that match no binding.
    pub alternate: Option<String>,
    /// The header that a consistent-hash exchange hashes instead of the routing key.
    pub hash_header: Option<String>,
    /// The property that it hashes instead: `message_id`, `correlation_id` or `timestamp`.
    pub hash_property: Option<String>,
    /// Arguments that are only stored and shown.
    pub ignored_arguments: Arguments,
}

/// Connects an exchange to a queue or to another exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BindingDefinition {
    /// The exchange that the messages come from.
    pub source: String,
    /// The name of a queue, or of an exchange if `to_exchange` is set.
    pub destination: String,
    /// Whether the destination is an exchange.
    pub to_exchange: bool,
    /// The routing key or pattern.
    pub key: String,
    /// For a headers exchange: `x-match` and the headers.
    pub arguments: Arguments,
}

/// What an import is about to add, as far as limits apply to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportPlan {
    /// The new and changed virtual hosts.
    pub hosts: Vec<VirtualHost>,
    /// The number of new global parameters.
    pub parameters: usize,
    /// The new queues and topics in the order of their creation, each with the names of its
    /// dead-letter and expiry queues.
    pub destinations: Vec<(Address, Vec<String>)>,
    /// The declarations of the new and changed queues that have one.
    pub declarations: Vec<(QueueName, QueueDeclaration)>,
    /// The topic of each new subscription.
    pub subscriptions: Vec<String>,
    /// The new exchanges.
    pub exchanges: Vec<ExchangeDefinition>,
    /// The new bindings.
    pub bindings: Vec<BindingDefinition>,
    /// The new and changed policies.
    pub policies: Vec<PolicyDefinition>,
}

/// A command about forwarding rules, virtual hosts, exchanges or queue declarations.
///
/// Only the commands on one queue and `Policies` are open to users who are not administrators.
/// Changes are answered when they are durable, and in force on the reachable nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingCommand {
    /// Lists the rules in name order. Answered by [`RoutingReply::Rules`].
    RuleList,
    /// Creates or replaces a rule. Answered by [`RoutingReply::Rule`].
    RulePut(ForwardingRule),
    /// Answered by [`RoutingReply::Rule`].
    RuleDelete(String),
    /// Lists the exchanges after the given name, up to the given number. Answered by
    /// [`RoutingReply::Exchanges`].
    ExchangeList(String, usize),
    /// Answered by [`RoutingReply::Exchange`].
    ExchangeGet(String),
    /// Creates an exchange, unless it exists with the same properties. Answered by
    /// [`RoutingReply::Exchange`].
    ExchangePut(ExchangeDefinition),
    /// Deletes an exchange with its bindings. Answered by [`RoutingReply::Exchange`].
    ExchangeDelete(String),
    /// Lists a part of the bindings from an exchange. Answered by [`RoutingReply::Bindings`].
    BindingList(String, std::ops::Range<usize>),
    /// Answered by [`RoutingReply::Bindings`].
    Bind(BindingDefinition),
    /// Removes a binding, given exactly as it is listed. Answered by [`RoutingReply::Bindings`].
    Unbind(BindingDefinition),
    /// Lists the bindings to a queue, or with `true` to an exchange. Answered by
    /// [`RoutingReply::Bindings`].
    BindingsTo(String, bool),
    /// Asks where an exchange would send a message with this key and these headers. Answered by
    /// [`RoutingReply::Queues`].
    Route(String, String, Arguments),
    /// Answered by [`RoutingReply::Hosts`].
    HostList,
    /// Creates a virtual host, or replaces its limits. Answered by [`RoutingReply::Host`].
    HostPut(VirtualHost),
    /// Deletes a virtual host without queues, and closes its connections. Answered by
    /// [`RoutingReply::Host`].
    HostDelete(String),
    /// Looks up these queues. Answered by [`RoutingReply::Declarations`].
    Declarations(Vec<String>),
    /// Does what `queue.declare` does. Answered by [`RoutingReply::Done`].
    QueueDeclare(String, QueueDeclaration),
    /// Does what a passive `queue.declare` does: postpones the queue's expiry. Answered by
    /// [`RoutingReply::Done`].
    QueueTouch(String),
    /// Does what `queue.purge` does, on all nodes. Answered by [`RoutingReply::Done`].
    QueuePurge(String),
    /// Does what `queue.delete` does, on all nodes. Answered by [`RoutingReply::Done`].
    QueueDelete {
        /// The queue.
        name: String,
        /// Fail if it has consumers.
        if_unused: bool,
        /// Fail if it has messages.
        if_empty: bool,
    },
    /// A command about policies. Answered by [`RoutingReply::Policies`].
    Policies(PolicyCommand),
    /// Answered by [`RoutingReply::Parameters`].
    ParameterList,
    /// Creates or replaces a global parameter. Answered by [`RoutingReply::Parameter`].
    ParameterPut(GlobalParameter),
    /// Answered by [`RoutingReply::Parameter`].
    ParameterDelete(String),
    /// Checks that the broker would accept all of an import, and changes nothing. Answered by
    /// [`RoutingReply::Done`].
    CheckImport(Box<ImportPlan>),
}

/// The reply to a [`RoutingCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// The names of queues, in order.
    Queues(Vec<String>),
    /// All virtual hosts, in name order.
    Hosts(Vec<VirtualHost>),
    /// A virtual host, and whether the command created it.
    Host(VirtualHost, bool),
    /// The declaration of each requested queue, or `None` for one that was not declared over AMQP
    /// 0-9-1.
    Declarations(Vec<Option<QueueDeclaration>>),
    /// The change is made.
    Done,
    /// The reply to a command about policies.
    Policies(PolicyReply),
    /// All global parameters, in name order.
    Parameters(Vec<GlobalParameter>),
    /// A global parameter, and whether the command created it.
    Parameter(GlobalParameter, bool),
}
