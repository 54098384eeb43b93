//! Policies: settings that apply to the queues, topics and exchanges whose names match.

use crate::impact::Impact;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Address settings and keys of RabbitMQ's policies, by name.
pub type Definition = BTreeMap<String, Value>;

/// Settings for the queues, topics and exchanges of a virtual host whose names match a pattern.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Policy {
    pub name: String,
    pub vhost: String,
    /// An operator policy applies beside the ordinary one.
    pub operator: bool,
    /// A pattern with the wildcards `*` and `#`, unless the policy has `regex`.
    #[serde(rename = "match")]
    pub wildcards: Option<String>,
    pub regex: Option<String>,
    pub apply_to: String,
    pub priority: i64,
    /// Address settings and keys of RabbitMQ's policies.
    #[cfg_attr(feature = "schema", schema(value_type = Object))]
    pub definition: Definition,
    /// What the change does. Only the response to a PUT or a DELETE has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// Present if a change is valid, but probably needs attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One page of policies.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PolicyPage {
    pub policies: Vec<Policy>,
    /// The `after` value for the next page, if there is one.
    pub next: Option<String>,
}

/// The definition of a policy. It needs either `match` or `regex`.
#[derive(Clone, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PolicyArguments {
    /// `*` matches one segment of a name, and `#` any number.
    #[serde(rename = "match")]
    pub wildcards: Option<String>,
    /// A regular expression, which may match any part of a name.
    pub regex: Option<String>,
    /// `all` (the default), `queues`, `classic_queues`, `quorum_queues`, `topics` or `exchanges`.
    pub apply_to: Option<String>,
    /// Of the matching policies, only the one with the highest priority applies. 0 by default.
    pub priority: Option<i64>,
    /// Address settings, such as `max_deliveries`, and keys of RabbitMQ's policies, such as
    /// `dead-letter-exchange`.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = Object))]
    pub definition: Definition,
}

/// The policies that apply to an address.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AppliedPolicies {
    pub policy: Option<String>,
    pub operator_policy: Option<String>,
    /// The definitions of both together.
    #[cfg_attr(feature = "schema", schema(value_type = Object))]
    pub definition: Definition,
    /// The settings and keys whose value comes from a policy, each with `policy` or `operator_policy`.
    /// A setting that does not apply in a dead-letter or expiry queue has `ignored`.
    pub sources: BTreeMap<String, String>,
}

responses!(Policy, PolicyPage);
pages!(PolicyPage.policies: Policy);
