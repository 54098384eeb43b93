//! Forwarding rules.

use serde::{Deserialize, Serialize};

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

responses!(Forward, ForwardPage);
pages!(ForwardPage.forwards: Forward);
