//! Takes the entries out of a file that only repeat what the broker exports.
//!
//! RabbitMQ's format cannot express all rights and settings. Applying such an entry would replace
//! them with its approximation.

use super::{Call, hosts, permissions, text, users};
use crate::problem::Problem;
use packhorse_access::Role;
use packhorse_api::nodes::items;
use packhorse_model::SortedSet;
use serde_json::Value;

/// `host` is the only virtual host of the file, if that is known.
pub(super) async fn remove(
    call: &Call,
    root: &mut Value,
    exported: &Value,
    host: Option<&str>,
) -> Result<(), Problem> {
    remove_routing(root, exported);
    remove_equal(root, "users", &users::list(call).await?);

    // The permissions of an administrator or a viewer follow from a role, which the file may end.
    let access = call.app().node.access();
    let changed = SortedSet::from_iter(
        items(&root["users"])
            .iter()
            .map(|user| text(&user["name"]).to_owned()),
    );
    let may_lose_role = |name: &str| {
        changed.contains(name)
            && access
                .user(name)
                .is_some_and(|user| user.role != Role::User)
    };

    let mut present = permissions::list(call, host, None).await?;
    present.retain(|permission| !may_lose_role(text(&permission["user"])));
    remove_equal(root, "permissions", &present);
    Ok(())
}

fn remove_routing(root: &mut Value, present: &Value) {
    remove_equal(root, "policies", items(&present["policies"]));
    remove_equal(root, "queues", items(&present["queues"]));
    remove_equal(root, "bindings", items(&present["bindings"]));

    // Without its limits, a host in the file would lose them.
    let mut parameters = items(&present["parameters"]).to_vec();
    parameters.retain(|parameter| parameter["component"] != hosts::LIMITS);
    remove_equal(root, "parameters", &parameters);
}

/// Removes the entries of the list `key` that are among `present`.
fn remove_equal(root: &mut Value, key: &str, present: &[Value]) {
    if let Some(Value::Array(list)) = root.get_mut(key) {
        let present = SortedSet::from_iter(present.iter().map(canonical));
        list.retain(|entry| !present.contains(&canonical(entry)));
    }
}

fn canonical(entry: &Value) -> String {
    let mut sorted = entry.clone();
    sorted.sort_all_objects();
    sorted.to_string()
}
