//! The choice between one node and all nodes of a cluster.

use super::{Action, Input, Kind};
use crate::console::form::Fields;
use crate::console::visit::Visit;
use crate::nodes::Nodes;
use crate::problem::Problem;
use packhorse_api::nodes::{CLUSTER, NODE, parts};
use serde_json::Value;

pub(super) const FIELD: &str = "scope";
const CHOICES: &[&str] = &["this node only", ALL_NODES];
const ALL_NODES: &str = "all nodes";

/// Adds the choice to an action that has one, and applies it to the request.
pub(super) async fn offer(
    visit: &Visit,
    name: &str,
    form: &Fields,
    action: &mut Action,
) -> Result<(), Problem> {
    let has_choice = matches!(
        name.split_once('-'),
        Some(("pause" | "resume" | "purge", "queue") | (_, "messages"))
    ) && visit.query.get("sequence").is_empty();
    if !has_choice {
        return Ok(());
    }

    let nodes = Nodes::list(&visit.console.app, &visit.principal).await?;
    if nodes.is_alone() {
        return Ok(());
    }

    action.consequence += &format!(" This is node {}.", visit.console.app.node.name);
    let hint =
        "Figures cover the whole cluster. On one node, the action affects only that node's part.";
    action
        .inputs
        .push(Input::named(FIELD, "Act on", Kind::Choice(CHOICES)).hint(hint));

    if form.get(FIELD) == ALL_NODES {
        action.request = action.request.clone().query(CLUSTER, "true");
    }
    Ok(())
}

/// Says which nodes have acted.
pub(super) fn describe(answer: &Value) -> Option<String> {
    let names: Vec<_> = parts(answer).iter().map(|node| node.name).collect();
    if names.is_empty() {
        return answer[NODE].as_str().map(|node| format!("on node {node}"));
    }
    Some(format!("on nodes {}", names.join(", ")))
}
