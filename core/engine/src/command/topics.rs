//! Commands about topics and subscriptions, and their reports.

/// A command about topics or subscriptions. Changes are answered when they are durable.
///
/// A subscription is named by its queue, by `CLIENT/NAME`, or by its name alone if that is unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicCommand {
    /// Lists topics in name order. Answered by [`TopicReply::Topics`].
    List {
        /// Only names after this one.
        after: Option<String>,
        /// The page size.
        limit: usize,
    },
    /// Answered by [`TopicReply::Topic`].
    Get(String),
    /// Creates a topic unless it exists. Answered by [`TopicReply::Topic`].
    Put(String),
    /// Deletes a topic and the subscriptions that name it. Answered by [`TopicReply::Deleted`].
    Delete {
        /// The topic.
        name: String,
        /// Even if it has subscriptions or messages.
        force: bool,
    },
    /// Lists subscriptions in the order of their queues' names. Answered by
    /// [`TopicReply::Subscriptions`].
    SubscriptionList {
        /// Only those that get the messages of this topic.
        topic: Option<String>,
        /// Only queues after this one.
        after: Option<String>,
        /// The page size.
        limit: usize,
    },
    /// Answered by [`TopicReply::Subscription`].
    SubscriptionGet(String),
    /// Creates a durable subscription and its topic, unless they exist. Answered by
    /// [`TopicReply::Subscription`].
    SubscriptionPut(SubscriptionDefinition),
    /// Answered by [`TopicReply::Deleted`].
    SubscriptionDelete {
        /// The subscription.
        name: String,
        /// Even if it has messages or consumers.
        force: bool,
    },
    /// Answered by [`TopicReply::Totals`], with at most this many topics.
    Totals(usize),
}

/// The reply to a [`TopicCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicReply {
    /// A page, and whether more follow.
    Topics(Vec<TopicReport>, bool),
    /// A topic, and whether the command created it.
    Topic(TopicReport, bool),
    /// A page, and whether more follow.
    Subscriptions(Vec<SubscriptionReport>, bool),
    /// A subscription, and whether the command created it.
    Subscription(Box<SubscriptionReport>, bool),
    /// The name of what was deleted, and the number of messages that went with it.
    Deleted(String, u64),
    /// The sums for the whole broker.
    Totals(TopicTotals),
}

/// The statistics of a topic. Totals count since the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicReport {
    /// The topic's name.
    pub name: String,
    /// Local subscriptions that match it.
    pub subscriptions: u64,
    /// Messages published on this broker.
    pub published_total: u64,
    /// Published messages that no subscription took.
    pub unrouted_total: u64,
    /// Messages in undecided transactions, or on their way to the subscriptions.
    pub pending: u64,
    /// Copies that wait for other brokers.
    pub forwarding: u64,
}

/// What a subscription receives, and who may use it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionDefinition {
    /// The name of a topic, or a pattern.
    pub topic: String,
    /// The subscription's name. `None` if the subscription is neither durable nor shared.
    pub name: Option<String>,
    /// The client that the name belongs to. `None` if all clients may use the name.
    pub client_id: Option<String>,
    /// Whether it may have several consumers.
    pub shared: bool,
    /// The JMS selector.
    pub selector: Option<String>,
    /// Whether the subscription excludes the messages that its own client publishes.
    pub no_local: bool,
    /// Whether a client, not an operator, has defined the subscription. The right to receive is
    /// then enough to replace or remove it.
    pub is_client_defined: bool,
    /// The filter string as an Artemis Core client wrote it. It is kept if it cannot be rebuilt
    /// exactly from `selector` and `no_local`.
    pub core_filter: Option<String>,
}

/// A subscription and its backlog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionReport {
    /// The name of its queue, for queue commands.
    pub queue: String,
    /// The subscription's definition.
    pub definition: SubscriptionDefinition,
    /// Whether it outlasts its consumers and restarts.
    pub durable: bool,
    /// Active consumers.
    pub consumers: u64,
    /// Unacknowledged messages.
    pub messages: u64,
    /// Their size, in bytes.
    pub bytes: u64,
}

/// Sums over all topics and subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTotals {
    /// Temporary queues and topics, including the proxies for those of other brokers.
    pub temporary_destinations: u64,
    /// Topics.
    pub topics: u64,
    /// Subscriptions of all kinds.
    pub subscriptions: u64,
    /// Durable subscriptions.
    pub durable_subscriptions: u64,
    /// Unacknowledged messages in subscriptions.
    pub subscription_messages: u64,
    /// The first topics in name order, without temporary ones.
    pub first: Vec<TopicReport>,
}
