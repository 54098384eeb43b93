//! The export of a single virtual host, whose items do not name that host.

use super::{list, text};
use serde_json::{Value, json};

/// The lists whose items belong to a host.
const LISTS: [&str; 5] = ["queues", "exchanges", "bindings", "policies", "parameters"];
/// The fields of the host, which such an export has at its top level.
const HOST_FIELDS: [&str; 5] = [
    "limits",
    "metadata",
    "description",
    "tags",
    "default_queue_type",
];

/// Rewrites the export of a single host as the export of a broker with only that host. The host is
/// `target`, or else the one that the file names. Any other file stays as it is.
///
/// # Errors
/// There is a `target`, and the file is not the export of a single host.
pub fn expand(root: &mut Value, target: Option<&str>) -> Result<(), String> {
    let has_hosts = !list(&root["vhosts"]).is_empty();
    let name = match (target, root["original_vhost_name"].as_str()) {
        (Some(target), _) => target.to_owned(),
        (None, Some(original)) if !has_hosts => original.to_owned(),
        _ => return Ok(()),
    };

    if let Some(reason) = find_broader_content(root) {
        return Err(format!(
            "only the export of a single virtual host can go into {name:?}, but {reason}"
        ));
    }

    for key in LISTS {
        let items = root.get_mut(key).and_then(Value::as_array_mut);
        for item in items.into_iter().flatten().filter_map(Value::as_object_mut) {
            item.insert("vhost".into(), name.as_str().into());
        }
    }

    let mut host = json!({ "name": name });
    for field in HOST_FIELDS {
        host[field] = root[field].clone();
    }
    if let Some(fields) = root.as_object_mut() {
        fields.insert("vhosts".into(), json!([host]));
    }
    Ok(())
}

/// Returns what shows that a file is about more than one host.
fn find_broader_content(root: &Value) -> Option<String> {
    for key in ["vhosts", "users", "permissions", "topic_permissions"] {
        if !list(&root[key]).is_empty() {
            return Some(format!("the file has {key}"));
        }
    }

    let mut hosts = items(root)
        .map(|item| text(&item["vhost"]))
        .filter(|host| !host.is_empty());
    let first = hosts.next()?;
    let second = hosts.find(|host| *host != first)?;
    Some(format!("the file has items of {first:?} and {second:?}"))
}

/// Returns whether the file looks like the export of a single host that it does not name.
pub(super) fn is_unnamed(root: &Value) -> bool {
    list(&root["vhosts"]).is_empty()
        && list(&root["users"]).is_empty()
        && items(root).any(|item| item["vhost"].is_null())
}

fn items(root: &Value) -> impl Iterator<Item = &Value> {
    LISTS.into_iter().flat_map(|key| list(&root[key]))
}
