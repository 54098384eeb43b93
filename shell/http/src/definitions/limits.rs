//! Asks the broker before an import whether it would accept all of it.

use super::Definition;
use super::import::Change;
use crate::api::App;
use crate::forwards;
use crate::problem::Problem;
use packhorse_broker::{ImportPlan, RoutingCommand};
use packhorse_model::{Address, QueueName};
use std::sync::Arc;

pub(super) async fn check(app: &Arc<App>, changes: &[Change]) -> Result<(), Problem> {
    let plan = Box::new(plan_of(changes)?);
    forwards::ask(app, RoutingCommand::CheckImport(plan)).await?;
    Ok(())
}

fn plan_of(changes: &[Change]) -> Result<ImportPlan, Problem> {
    let mut plan = ImportPlan::default();
    let mut declared = Vec::new();

    for change in changes {
        if let Definition::Queue(name, state) = &change.definition
            && let Some(declaration) = &state.declaration
        {
            plan.declarations.push((parse(name)?, declaration.clone()));
        }

        match &change.definition {
            Definition::Vhost(host) => plan.hosts.push(host.clone()),
            Definition::Policy(policy) => plan.policies.push((**policy).clone()),
            _ if !change.is_new => {}

            Definition::Queue(name, state) => {
                let address = Address::Queue(parse(name)?);
                if state.declaration.is_some() {
                    declared.push((address, Vec::new()));
                } else {
                    let targets = ["dead_letter", "expiry"].map(|setting| state.own.get(setting));
                    let targets = targets.into_iter().flatten().map(String::from).collect();
                    plan.destinations.push((address, targets));
                }
            }
            Definition::Topic(name) => plan
                .destinations
                .push((Address::Topic(parse(name)?), Vec::new())),
            Definition::Subscription(subscription, _) => {
                plan.subscriptions.push(subscription.topic.clone())
            }
            Definition::Parameter(_) => plan.parameters += 1,
            Definition::Exchange(exchange) => plan.exchanges.push(exchange.clone()),
            Definition::Binding(binding) => plan.bindings.push(binding.clone()),
            Definition::Bridge(_) | Definition::Forward(_) | Definition::User(..) => {}
        }
    }

    // A declaration takes more steps, so the other queues may overtake it.
    plan.destinations.extend(declared);
    Ok(plan)
}

fn parse(name: &str) -> Result<QueueName, Problem> {
    QueueName::new(name).map_err(|why| Problem::bad("invalid-definitions", why.to_string()))
}
