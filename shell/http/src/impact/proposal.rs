//! A change in the form in which it was requested, and in which other nodes get it.

use crate::problem::Problem;
use crate::{policies, settings};
use packhorse_api::policies::PolicyArguments;
use packhorse_broker::{PolicyId, ProposedChange};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Proposal {
    Policy {
        vhost: String,
        name: String,
        operator: bool,
        /// `None` deletes the policy.
        arguments: Option<PolicyArguments>,
    },
    Queue {
        name: String,
        /// Null unsets a setting.
        settings: Map<String, Value>,
    },
}

impl Proposal {
    pub(crate) fn of_policy(id: &PolicyId, arguments: Option<PolicyArguments>) -> Proposal {
        Proposal::Policy {
            vhost: id.vhost.clone(),
            name: id.name.clone(),
            operator: id.is_operator,
            arguments,
        }
    }

    pub(super) fn is_about_policy(&self) -> bool {
        matches!(self, Proposal::Policy { .. })
    }

    pub(super) fn parse(&self) -> Result<ProposedChange, Problem> {
        match self {
            Proposal::Policy {
                vhost,
                name,
                operator,
                arguments,
            } => {
                let id = PolicyId::new(vhost, name, *operator);
                let Some(arguments) = arguments else {
                    return Ok(ProposedChange::DeletePolicy(id));
                };
                let policy = policies::definition(id, arguments.clone())
                    .map_err(|why| Problem::bad("invalid-policy", why))?;
                Ok(ProposedChange::PutPolicy(Box::new(policy)))
            }
            Proposal::Queue { name, settings } => Ok(ProposedChange::UpdateQueue {
                name: name.clone(),
                set: settings::to_patch(settings)?,
                unset: settings::unset_names(settings),
            }),
        }
    }
}
