//! Keeps definitions that the previous release cannot read out of a cluster that still runs it. Such a
//! node would abort on the policy, or take the user for a removed one.

use super::calls::{Call, Nodes};
use crate::api::App;
use crate::problem::Problem;
use crate::service::PREFIX;
use packhorse_access::{Access, Principal, Role};
use packhorse_broker::PolicyDefinition;
use std::sync::Arc;

/// Fails if another node could not read `policy`.
pub(crate) async fn check_policy(app: &Arc<App>, policy: &PolicyDefinition) -> Result<(), Problem> {
    let mut keys = policy.arguments.keys();
    match keys.find(|key| key.starts_with("delayed-retry-")) {
        Some(key) => require_upgrade(app, &format!("the policy key {key}")).await,
        None => Ok(()),
    }
}

/// Fails if another node could not read a user with `role`.
pub(crate) async fn check_role(app: &Arc<App>, role: Role) -> Result<(), Problem> {
    if role == Role::Monitor {
        require_upgrade(app, "the role monitor").await?;
    }
    Ok(())
}

/// A node that does not answer is no obstacle: a new cluster gets its definitions before it is whole.
async fn require_upgrade(app: &Arc<App>, feature: &str) -> Result<(), Problem> {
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
