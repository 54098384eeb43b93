//! The OpenAPI schema of [`Settings`].

use super::Settings;
use packhorse_model::{PolicySetting, SettingKind};
use utoipa::openapi::schema::{AdditionalProperties, SchemaType};
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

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
                "Settings of a queue or address. A request may also use the values of the \
                 configuration file, such as \"1GiB\" and \"30s\".",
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
                ObjectBuilder::new()
                    .schema_type(types)
                    .enum_values(words)
                    .description(Some(setting.help)),
            )
        };

        PolicySetting::ALL.iter().fold(object, add).into()
    }
}

fn json_type(kind: SettingKind) -> Type {
    match kind {
        SettingKind::Flag => Type::Boolean,
        SettingKind::Count | SettingKind::SmallCount | SettingKind::Bytes | SettingKind::Millis => {
            Type::Integer
        }
        SettingKind::Factor => Type::Number,
        _ => Type::String,
    }
}
