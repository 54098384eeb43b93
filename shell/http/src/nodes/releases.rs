//! Keeps definitions that the previous release cannot read out of a cluster that still runs it. Such a
//! node would abort on the policy, or take the user for a removed one.

use super::calls::{Call, Nodes};
use crate::api::App;
use crate::problem::Problem;
use crate::service::PREFIX;
use packhorse_access::{Access, Principal, Role};
use packhorse_broker::PolicyDefinition;
use std::sync::Arc;

/// Names what the previous release cannot read in `policy`, if anything.
pub(crate) fn new_in_policy(policy: &PolicyDefinition) -> Option<String> {
    let mut keys = policy.arguments.keys();
    let key = keys.find(|key| key.starts_with("delayed-retry-"))?;
    Some(format!("the policy key {key}"))
}

/// Names `role` if the previous release cannot read it.
pub(crate) fn new_in_role(role: Role) -> Option<String> {
    (role == Role::Monitor).then(|| format!("the role {role}"))
}

/// Fails if another node runs the previous release.
///
/// A node that does not answer is no obstacle: a new cluster gets its definitions before it is whole.
pub(crate) async fn require_upgrade(app: &Arc<App>, feature: &str) -> Result<(), Problem> {
    let nodes = Nodes::list(app, &status_reader(&app.node.access())).await?;
    let status = Call::get(&format!("{PREFIX}/status"));

    for answer in nodes.ask_others("", &status).await {
        // The status of version 0.3.0 lacks this field.
        if answer.status == 200 && answer.body.get("deployment").is_none() {
            let node = answer.node;
            return Err(Problem::conflict(
                "node-outdated",
                format!(
                    "node {node} runs version 0.3.0, which cannot read {feature}; upgrade all nodes first"
                ),
            ));
        }
    }
    Ok(())
}

/// Returns a user whom the other nodes show their status. The author of the change may not be one.
fn status_reader(access: &Access) -> Principal {
    let mut users = access.users().into_iter().flat_map(|users| users.iter());
    let administrator = users.find(|(_, user)| user.role == Role::Admin);
    administrator
        .and_then(|(name, _)| access.principal(name))
        .unwrap_or(Principal::System)
}
