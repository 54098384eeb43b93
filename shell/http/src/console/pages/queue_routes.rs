//! The part of a queue's page that shows its bindings and its dead-letter exchange.

use super::table::ROWS;
use crate::api::App;
use crate::exchanges::{self, show_arguments};
use crate::problem::Problem;
use packhorse_broker::RoutingCommand;
use packhorse_model::Host;
use serde_json::{Map, Value};

pub(super) struct QueueRoutes {
    pub(super) bindings: Vec<Inbound>,
    /// The number of bindings that are not shown.
    pub(super) omitted: usize,
    /// The full name, which is empty for the default exchange.
    pub(super) dead_letter_exchange: Option<String>,
    pub(super) dead_letter_key: Option<String>,
}

pub(super) struct Inbound {
    pub(super) exchange: String,
    pub(super) key: String,
    pub(super) arguments: Map<String, Value>,
}

impl QueueRoutes {
    /// The user must be a viewer or an administrator, who may see all exchanges.
    pub(super) async fn of(app: &App, queue: &str) -> Result<QueueRoutes, Problem> {
        let is_exchange = false;
        let all =
            exchanges::bindings(app, RoutingCommand::BindingsTo(queue.into(), is_exchange)).await?;
        let declared = exchanges::declarations(app, vec![queue.into()])
            .await?
            .pop()
            .flatten();

        // The argument of a policy has no prefix, and that of a client overrides it.
        let arguments = show_arguments(&declared.unwrap_or_default().arguments);
        let argument = |name: &str| {
            arguments
                .get(&format!("x-{name}"))
                .or(arguments.get(name))?
                .as_str()
        };
        let dead_letter_exchange = argument("dead-letter-exchange").map(|name| match name {
            "" => String::new(),
            _ => [Host::of(queue).prefix(), name].concat(),
        });

        let omitted = all.len().saturating_sub(ROWS);
        let bindings = all.into_iter().take(ROWS).map(|binding| Inbound {
            arguments: show_arguments(&binding.arguments),
            exchange: binding.source,
            key: binding.key,
        });
        Ok(QueueRoutes {
            bindings: bindings.collect(),
            omitted,
            dead_letter_exchange,
            dead_letter_key: argument("dead-letter-routing-key").map(Into::into),
        })
    }
}
