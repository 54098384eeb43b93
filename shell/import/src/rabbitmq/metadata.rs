//! What describes an installation: the descriptions and tags of its hosts, and its global parameters.

use super::{Translator, items, text, users};
use serde_json::{Value, json};

/// Adds the description and the tags to the table of a host. The host is imported even if those
/// cannot be.
pub(super) fn add_to_host(translator: &mut Translator<'_>, host: &Value, fields: &mut Value) {
    let what = format!("vhost {:?}", text(&host["name"]));

    // A field in `metadata` overrides the same one beside it.
    let holder = |field: &str| {
        if host["metadata"][field].is_null() {
            host
        } else {
            &host["metadata"]
        }
    };
    for field in ["tracing", "protected_from_deletion"] {
        if holder(field)[field] == true {
            translator.refuse(&what, &format!("{field} is not supported"));
        }
    }

    let description = text(&holder("description")["description"]);
    let tags = users::tags(holder("tags"));
    for (field, value) in [("description", json!(description)), ("tags", json!(tags))] {
        if value == "" || value == json!([]) {
            continue;
        }

        match translator.checked_table("vhost", &json!({ "name": "/", field: value })) {
            Ok(_) => fields[field] = value,
            Err(why) => translator.omit(&what, &format!("{field} is left out: {why}")),
        }
    }
}

pub(super) fn global_parameters(translator: &mut Translator<'_>, root: &Value) {
    for (place, parameter) in items(root, "global_parameters") {
        if !translator.begin_item(Some(place)) {
            break;
        }
        let name = text(&parameter["name"]);
        let what = format!("global parameter {name:?}");
        let fields = json!({ "name": name, "json": parameter["value"].to_string() });

        // RabbitMQ adds parameters by itself, so one that is refused must not fail the whole file.
        match translator.checked_table("global_parameter", &fields) {
            Ok(_) => translator.define("global_parameter", name.into(), &what, &fields),
            Err(why) => translator.omit(&what, &why),
        }
    }
}
