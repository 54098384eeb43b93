//! Forwarding rules, virtual hosts and exchanges.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A rule that copies or redirects the messages that are sent to an address.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Forward {
    pub name: String,
    pub from: String,
    pub to: Vec<String>,
    pub selector: Option<String>,
    pub redirect: bool,
}

/// One page of forwarding rules.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ForwardPage {
    pub forwards: Vec<Forward>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// The definition of a forwarding rule.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ForwardArguments {
    /// A queue, or `topic://NAME`. It may have wildcards.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required, min_length = 1))]
    pub from: String,
    /// The queues and topics that get the messages.
    #[serde(default, deserialize_with = "one_or_more")]
    #[cfg_attr(feature = "schema", schema(required, value_type = Addresses, inline))]
    pub to: Vec<String>,
    /// Only messages that match this JMS selector.
    pub selector: Option<String>,
    /// The source does not keep the messages that are forwarded.
    pub redirect: Option<bool>,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged)]
enum Addresses {
    One(String),
    More(Vec<String>),
}

fn one_or_more<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(match Addresses::deserialize(deserializer)? {
        Addresses::One(address) => vec![address],
        Addresses::More(addresses) => addresses,
    })
}

/// An exchange of AMQP 0-9-1.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Exchange {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub delayed: bool,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub alternate: Option<String>,
    /// The header that a consistent-hash exchange hashes instead of the routing key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_header: Option<String>,
    /// The property that a consistent-hash exchange hashes instead of the routing key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_property: Option<String>,
    /// Arguments of AMQP 0-9-1 that are only stored and shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_arguments: Option<BTreeMap<String, serde_json::Value>>,
}

/// One page of exchanges.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ExchangePage {
    pub exchanges: Vec<Exchange>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// The definition of an exchange.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ExchangeArguments {
    /// `direct`, which is the default, `fanout`, `topic`, `headers` or `x-consistent-hash`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// It delays a message by the milliseconds in its header `x-delay`.
    pub delayed: Option<bool>,
    /// What clients must declare; true by default. Every exchange is stored.
    pub durable: Option<bool>,
    /// It ends with its last binding.
    pub auto_delete: Option<bool>,
    /// Clients cannot publish to it.
    pub internal: Option<bool>,
    /// The exchange for the messages that match no binding.
    pub alternate: Option<String>,
    /// The header that a consistent-hash exchange hashes instead of the routing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_header: Option<String>,
    /// The property that it hashes instead: `message_id`, `correlation_id` or `timestamp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_property: Option<String>,
    /// Arguments of AMQP 0-9-1 that are only stored and shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_arguments: Option<BTreeMap<String, serde_json::Value>>,
}

impl ExchangeArguments {
    /// The JSON name of `kind`. [`field!`] cannot supply it, because an attribute renames it.
    pub const KIND_FIELD: &str = "type";
}

/// A binding from an exchange.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The name of a queue, or with `to_exchange` that of an exchange.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required, min_length = 1))]
    pub destination: String,
    pub to_exchange: Option<bool>,
    /// The routing key or pattern.
    pub key: Option<String>,
    /// For a headers exchange: `x-match` and the headers to match.
    pub arguments: Option<BTreeMap<String, serde_json::Value>>,
}

/// One page of bindings.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BindingPage {
    pub bindings: Vec<Binding>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// Where an exchange would send a message.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Route {
    pub queues: Vec<String>,
    /// One sentence with the result, and with the remedy if there is no queue.
    pub explanation: String,
}

/// A namespace for queues and exchanges.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Vhost {
    pub name: String,
    /// What the full names of its queues and exchanges begin with.
    pub prefix: String,
    pub max_connections: Option<u32>,
    pub max_queues: Option<u32>,
    /// The type of a durable queue that is declared without one: `quorum`, or by default `classic`.
    pub default_queue_type: Option<String>,
    /// Free text; omitted if it is empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Labels; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
}

/// One page of virtual hosts.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VhostPage {
    pub vhosts: Vec<Vhost>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// The settings of a virtual host. An omitted one returns to its default.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct VhostArguments {
    /// Connections on each node, of all protocols.
    pub max_connections: Option<u32>,
    pub max_queues: Option<u32>,
    /// The type of a durable queue that is declared without one: `quorum`, or by default `classic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_queue_type: Option<String>,
    /// Free text; omitted if it is empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Labels; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
}

/// A named value that tools keep at the broker, as in RabbitMQ.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct GlobalParameter {
    pub name: String,
    pub value: serde_json::Value,
}

/// All global parameters.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct GlobalParameterList {
    pub parameters: Vec<GlobalParameter>,
}

/// The value of a global parameter.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct GlobalParameterArguments {
    /// Any JSON of up to 16 KiB.
    pub value: serde_json::Value,
}

responses!(
    GlobalParameter,
    GlobalParameterList,
    Route,
    Vhost,
    VhostPage,
    Forward,
    ForwardPage,
    Exchange,
    ExchangePage,
    Binding,
    BindingPage
);
pages!(ForwardPage.forwards: Forward);
pages!(ExchangePage.exchanges: Exchange);
pages!(BindingPage.bindings: Binding);
pages!(VhostPage.vhosts: Vhost);

#[cfg(test)]
mod tests {
    use super::ExchangeArguments;

    #[test]
    fn the_constant_for_the_exchange_kind_is_its_json_name() {
        let json = crate::to_json(&ExchangeArguments {
            kind: Some("topic".into()),
            ..ExchangeArguments::default()
        });
        assert_eq!(json[ExchangeArguments::KIND_FIELD], "topic");
    }
}
