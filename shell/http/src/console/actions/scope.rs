//! The nodes of a cluster that an action has covered.

use packhorse_api::nodes::{NODE, parts};
use serde_json::Value;

/// Says which nodes have acted.
pub(super) fn describe(answer: &Value) -> Option<String> {
    let names: Vec<_> = parts(answer).iter().map(|node| node.name).collect();
    if names.is_empty() {
        return answer[NODE].as_str().map(|node| format!("on node {node}"));
    }
    Some(format!("on nodes {}", names.join(", ")))
}
