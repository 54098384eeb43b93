//! What a response says about the nodes of a cluster.
//!
//! The fields of a response describe the node that was asked. Its field `cluster` repeats those
//! that differ for the whole cluster, and lists the nodes. That is the same for all resources, so
//! it is handled as JSON.

use serde_json::Value;

pub const CLUSTER: &str = "cluster";
pub const NODES: &str = "nodes";
pub const NODE: &str = "node";
/// The field that lists the nodes which have not applied a change of definitions.
pub const NODES_BEHIND: &str = "nodes_behind";
/// The header with the same list. Its names are percent-encoded, with commas between them.
pub const NODES_BEHIND_HEADER: &str = "packhorse-nodes-behind";
/// In [`CLUSTER`], after a deletion: a sentence for each node that could not be checked.
pub const WARNINGS: &str = "warnings";

/// One node's part of a response.
#[derive(Clone, Copy)]
pub struct NodePart<'a> {
    pub name: &'a str,
    /// `ok`, `absent` or `unknown`; after a change also `running` or `failed`.
    pub outcome: &'a str,
    /// Why it is `unknown` or `failed`.
    pub error: &'a str,
    /// The whole entry, with the node's statistics or result.
    pub json: &'a Value,
}

impl NodePart<'_> {
    pub fn is_unknown(&self) -> bool {
        self.outcome == "unknown"
    }

    /// Returns a statistic for display. `path` is a field, or several with `/` between them.
    pub fn figure(&self, path: &str) -> String {
        if self.is_unknown() {
            return "unknown".into();
        }

        match path.split('/').fold(self.json, |json, field| &json[field]) {
            Value::Null => "-".into(),
            Value::String(text) => text.clone(),
            value => value.to_string(),
        }
    }
}

/// Returns the nodes of a response or of an item in a list. There are none outside a cluster.
pub fn parts(json: &Value) -> Vec<NodePart<'_>> {
    let entries = items(&json[CLUSTER][NODES]).iter();
    Vec::from_iter(entries.map(|json| {
        let [name, outcome, error] =
            [NODE, "outcome", "error"].map(|field| json[field].as_str().unwrap_or_default());
        NodePart {
            name,
            outcome,
            error,
            json,
        }
    }))
}

/// Returns one statistic of each node, such as `a=10 b=0 c=unknown`.
pub fn by_node(json: &Value, path: &str) -> String {
    Vec::from_iter(
        parts(json)
            .iter()
            .map(|node| format!("{}={}", node.name, node.figure(path))),
    )
    .join(" ")
}

/// Returns the items of an array, and none for any other value.
pub fn items(json: &Value) -> &[Value] {
    json.as_array().map_or(&[], Vec::as_slice)
}

/// Replaces the fields of a response, and those of the items in its list, by the cluster's.
pub fn widen(json: &mut Value) {
    let Some(fields) = json.as_object_mut() else {
        return;
    };
    let Some(Value::Object(cluster)) = fields.get_mut(CLUSTER) else {
        return;
    };

    // Only the description of the nodes stays in `cluster`.
    let mut cluster_wide = std::mem::take(cluster);
    for field in [NODES, "complete"] {
        if let Some((key, value)) = cluster_wide.remove_entry(field) {
            cluster.insert(key, value);
        }
    }

    fields.append(&mut cluster_wide);

    for list in fields.values_mut().filter_map(Value::as_array_mut) {
        for item in list {
            widen(item);
        }
    }
}

/// Splits an id of another node, such as `7-2@b`, into the plain id and the node.
pub fn split_id(id: &str) -> Option<(&str, &str)> {
    id.split_once('@').filter(|(id, _)| {
        !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
    })
}
