//! The settings of queues and addresses. Their JSON follows the table of [`PolicySetting`]s.

#[cfg(feature = "schema")]
mod schema;

use crate::policies::AppliedPolicies;
use packhorse_model::{PolicyPatch, PolicySetting, SettingKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Values of settings, by name.
#[derive(Default, Deserialize, Serialize)]
pub struct Settings(pub Map<String, Value>);

/// Returns the JSON form of a setting, given the text that a [`PolicyPatch`] has for it.
pub fn json_value(setting: &PolicySetting, text: &str) -> Value {
    use SettingKind::{Bytes, Count, Factor, Flag, Millis, SmallCount};
    let is_string = !matches!(
        setting.kind,
        Flag | Count | SmallCount | Bytes | Millis | Factor
    );
    if is_string && !text.is_empty() {
        text.into()
    } else {
        text.parse().unwrap_or_default()
    }
}

/// Returns settings in the form that the API reads and writes.
pub fn settings_json(patch: &PolicyPatch) -> Map<String, Value> {
    patch
        .iter()
        .map(|(setting, text)| (setting.name.into(), json_value(setting, text)))
        .collect()
}

/// Settings for the addresses that match a pattern.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AddressPattern {
    /// `*` matches one segment of a name, and `#` any number.
    #[serde(rename = "match")]
    pub pattern: String,
    /// Present if the settings apply to topics and their subscriptions, and not to queues.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub topics_only: bool,
    pub settings: Settings,
}

/// The `[[address]]` tables in force.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AddressPatterns {
    pub addresses: Vec<AddressPattern>,
}

/// The settings in force for an address.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AddressSettings {
    pub name: String,
    pub settings: Settings,
    /// The matching patterns, each overriding those before it.
    pub matches: Vec<AddressPattern>,
    /// The policies, which override the patterns.
    pub policies: AppliedPolicies,
    /// The queue's own settings, which override the patterns, and the policies except for lower
    /// limits.
    pub own: Settings,
    /// The node that is the queue's home now, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home_node: Option<String>,
}

responses!(AddressPatterns, AddressSettings);
