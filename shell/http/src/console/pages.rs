//! The pages. Names are in the query, because a browser would rewrite a path with a queue named
//! `..`.

mod connections;
mod dead_letters;
mod exchanges;
mod forwards;
pub(super) mod message;
mod network;
mod operations;
mod overview;
mod policies;
mod queue;
mod queue_routes;
mod queues;
mod retention;
mod settings;
mod table;
mod topics;
mod transactions;
mod users;

use super::Console;
use super::visit::Visit;
use crate::erased::erase;
use axum::Router;
use axum::routing::get;
use std::sync::Arc;

pub(super) fn routes() -> Router<Arc<Console>> {
    macro_rules! page {
        ($render:path) => {
            get(erase(async |visit: Visit| {
                visit.respond($render(&visit).await)
            }))
        };
    }

    Router::new()
        .route("/", page!(overview::page))
        .route("/console/queues", page!(queues::page))
        .route("/console/queue", page!(queue::page))
        .route("/console/message", page!(message::page))
        .route("/console/retained", page!(retention::retained))
        .route("/console/restorable", page!(retention::restorable))
        .route("/console/trace", page!(retention::trace))
        .route("/console/topics", page!(topics::list))
        .route("/console/topic", page!(topics::show))
        .route("/console/exchanges", page!(exchanges::list))
        .route("/console/exchange", page!(exchanges::show))
        .route("/console/forwards", page!(forwards::page))
        .route("/console/policies", page!(policies::page))
        .route("/console/dead-letters", page!(dead_letters::page))
        .route("/console/transactions", page!(transactions::page))
        .route("/console/network", page!(network::page))
        .route("/console/connections", page!(connections::list))
        .route("/console/connection", page!(connections::show))
        .route("/console/operations", page!(operations::page))
        .route("/console/users", page!(users::page))
        .route("/console/settings", page!(settings::page))
}
