//! Deletes a queue on all nodes, after making sure that none of them would refuse.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::subscriptions::Deletion;
use super::{parameter, segment};
use crate::problem::Problem;
use crate::render;
use axum::http::{Method, StatusCode};
use futures_util::future::BoxFuture;
use packhorse_broker::{Command, Reply};
use packhorse_model::QueueKind;
use serde_json::Value;

const ROUTE: &str = "/api/v1/queues/{name}";

/// Returns this node's view of the queue that a request deletes, if that is one which all nodes
/// share.
pub(super) async fn find(nodes: &Nodes, method: &Method, route: &str, uri: &str) -> Option<Value> {
    if method != Method::DELETE || route != ROUTE {
        return None;
    }

    let (_, name) = segment(route, uri, "{name}")?;
    let command = Command::As {
        user: nodes.principal.clone(),
        command: Box::new(Command::QueueGet { name }),
    };
    let Ok(Reply::Queue(report)) = nodes.app.ask(command).await else {
        return None;
    };

    let is_shared = report.id.kind() == QueueKind::Queue && !report.id.is_transient();
    if !is_shared {
        return None;
    }
    Some(packhorse_api::to_json(&render::queue(false, *report)))
}

impl Deletion {
    /// Deletes a queue on all nodes, unless one of them would refuse. `queue` is the result of
    /// [`find`].
    pub(super) async fn delete_queue(
        self,
        nodes: &Nodes,
        local: BoxFuture<'_, NodeAnswer>,
        queue: &Value,
        call: &Call,
    ) -> NodeAnswer {
        if self.obstacle(&nodes.app.node.name, queue, call).is_some() {
            // This node's handler will refuse, and gives the most precise reason.
            return local.await.labeled();
        }

        let path = call.uri.split('?').next().unwrap_or_default();
        for answer in nodes.ask_others("", &Call::get(path)).await {
            if let Some(queue) = answer.found()
                && let Some(problem) = self.obstacle(&answer.node, queue, call)
            {
                return NodeAnswer::refusal(&answer.node, problem);
            }
        }

        self.run_everywhere(nodes, local, call).await
    }

    /// Returns why a node would refuse to delete its part of the queue.
    fn obstacle(&self, node: &str, queue: &Value, call: &Call) -> Option<Problem> {
        let count = |field: &str| queue[field].as_u64().unwrap_or(0);
        let name = &queue["name"];

        let may_roll_back = self.is_forced && parameter(&call.uri, "reason").is_some();
        if count("prepared_in") + count("prepared_out") > 0 && !may_roll_back {
            let detail = format!(
                "queue {name} holds work of branches in doubt on node {node}; decide them first, \
                 or force it and give a reason, which rolls back their work in this queue"
            );
            return Some(Problem::new(StatusCode::CONFLICT, "queue-in-doubt", detail));
        }

        let messages = count("depth") + count("staged");
        let consumers = count("consumers");
        if messages + consumers > 0 && !self.is_forced {
            let detail = format!(
                "queue {name} holds {messages} messages and has {consumers} consumers on node \
                 {node}; delete with force to lose them"
            );
            return Some(Problem::new(StatusCode::CONFLICT, "queue-in-use", detail));
        }
        None
    }
}
