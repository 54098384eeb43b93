//! Topics and subscriptions.

use crate::impact::Impact;
use serde::{Deserialize, Serialize};

/// A topic. Totals count since the broker started.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Topic {
    pub name: String,
    /// Subscriptions on this broker that match the topic.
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

merge_rules!(Topic {
    Own: name;
    Shared: subscriptions;
    Sum: published_total, unrouted_total, pending, forwarding;
});

/// One page of topics.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TopicPage {
    pub topics: Vec<Topic>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// A subscription.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Subscription {
    /// The queue that holds its messages. The queue routes accept this name.
    pub queue: String,
    /// The name of a topic, or a pattern.
    pub topic: String,
    /// Null if the subscription is neither durable nor shared.
    pub name: Option<String>,
    /// Null if all clients may use the name.
    pub client_id: Option<String>,
    pub durable: bool,
    pub shared: bool,
    pub selector: Option<String>,
    pub no_local: bool,
    /// Whether an operator has defined it. Clients then cannot change its filters, and need `delete` to remove it.
    #[serde(default)]
    pub configured: bool,
    pub consumers: u64,
    /// Unacknowledged messages.
    pub messages: u64,
    pub bytes: u64,
    /// What the change does. Only the response to a POST that sets the retention of an existing one has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// Present if a change is valid, but probably needs attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

merge_rules!(Subscription {
    Own: queue, topic, name, client_id, durable, shared, selector, no_local, configured, impact,
        warnings;
    Sum: consumers, messages, bytes;
});

/// One page of subscriptions.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SubscriptionPage {
    pub subscriptions: Vec<Subscription>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// A new durable subscription.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SubscriptionArguments {
    /// The name of a topic, or a pattern.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required, min_length = 1))]
    pub topic: String,
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required, min_length = 1))]
    pub name: String,
    /// Without it, the subscription is shared among the clients that set no client id.
    pub client_id: Option<String>,
    pub shared: Option<bool>,
    pub selector: Option<String>,
    pub no_local: Option<bool>,
    /// True by default. With false, clients can replace or remove the subscription as if they had created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configured: Option<bool>,
    /// The spelling of `selector` and `no_local` that Core clients are shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub core_filter: Option<String>,
    /// How long to retain the messages that leave it. This needs `manage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain_ms: Option<u64>,
    /// Maximum size of the retained messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain_bytes: Option<u64>,
}

responses!(Topic, TopicPage, Subscription, SubscriptionPage);
pages!(TopicPage.topics: Topic, SubscriptionPage.subscriptions: Subscription);
