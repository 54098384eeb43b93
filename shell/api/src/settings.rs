//! The settings of queues and addresses. Their JSON follows the table of [`PolicySetting`]s.

use packhorse_model::{PolicyPatch, PolicySetting, SettingKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::openapi::schema::{AdditionalProperties, SchemaType};
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

/// Values of settings, by name.
#[derive(Default, Deserialize, Serialize)]
pub struct Settings(pub Map<String, Value>);

impl ToSchema for Settings {
    /// Generated clients name a class after this.
    fn name() -> std::borrow::Cow<'static, str> {
        "QueueArguments".into()
    }
}

impl PartialSchema for Settings {
    fn schema() -> RefOr<Schema> {
        let object = ObjectBuilder::new()
            .description(Some(
                "Settings of a queue or address. A request may also use the values of the configuration file, \
                 such as \"1GiB\" and \"30s\".",
            ))
            .additional_properties(Some(AdditionalProperties::FreeForm(false)));
        let add = |object: ObjectBuilder, setting: &PolicySetting| {
            let types = SchemaType::from_iter([json_type(setting.kind), Type::Null]);
            let words = (setting.kind == SettingKind::Overflow).then_some([
                Some("block"),
                Some("reject"),
                Some("drop-oldest"),
                None,
            ]);
            object.property(
                setting.name,
                ObjectBuilder::new().schema_type(types).enum_values(words).description(Some(setting.help)),
            )
        };
        PolicySetting::ALL.iter().fold(object, add).into()
    }
}

fn json_type(kind: SettingKind) -> Type {
    match kind {
        SettingKind::Flag => Type::Boolean,
        SettingKind::Count | SettingKind::SmallCount | SettingKind::Bytes | SettingKind::Millis => Type::Integer,
        SettingKind::Factor => Type::Number,
        _ => Type::String,
    }
}

/// Returns the JSON form of a setting, given the text that a [`PolicyPatch`] has for it.
pub fn json_value(setting: &PolicySetting, text: &str) -> Value {
    if json_type(setting.kind) == Type::String && !text.is_empty() {
        text.into()
    } else {
        text.parse().unwrap_or_default()
    }
}

/// Returns settings in the form that the API reads and writes.
pub fn settings_json(patch: &PolicyPatch) -> Map<String, Value> {
    patch.iter().map(|(setting, text)| (setting.name.into(), json_value(setting, text))).collect()
}

/// Settings for the addresses that match a pattern.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct AddressPattern {
    /// `*` matches one segment of a name, and `#` any number.
    #[serde(rename = "match")]
    pub pattern: String,
    pub settings: Settings,
}

/// The `[[address]]` tables in force.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct AddressPatterns {
    pub addresses: Vec<AddressPattern>,
}

/// The settings in force for an address.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct AddressSettings {
    pub name: String,
    pub settings: Settings,
    /// The matching patterns, each overriding those before it.
    pub matches: Vec<AddressPattern>,
    /// The queue's own settings, which override the patterns.
    pub own: Settings,
}

responses!(AddressPatterns, AddressSettings);
