//! Deletes subscriptions, alone or with their topic. Their messages wait on the publishers' nodes,
//! so all nodes count.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::changes;
use crate::problem::Problem;
use axum::http::{Method, StatusCode};
use futures_util::future::BoxFuture;
use packhorse_api::nodes::{CLUSTER, NODES};

const SUBSCRIPTION: &str = "/api/v1/subscriptions/{name}";
const TOPIC: &str = "/api/v1/topics/{name}";

pub(super) fn deletes_subscriptions(method: &Method, route: &str) -> bool {
    method == Method::DELETE && [SUBSCRIPTION, TOPIC].contains(&route)
}

/// The options for deleting a queue, a topic or a subscription in a cluster.
pub(super) struct Deletion {
    pub(super) is_forced: bool,
    /// Whether an unavailable node fails the request. If not, that node later restores what was
    /// deleted if it has messages for it.
    pub(super) needs_all: bool,
}

impl Deletion {
    pub(super) async fn run(
        self,
        nodes: &Nodes,
        local: BoxFuture<'_, NodeAnswer>,
        route: &str,
        call: &Call,
    ) -> NodeAnswer {
        let mut spans_nodes = self.is_forced;
        if route == SUBSCRIPTION {
            let path = call.uri.split('?').next().unwrap_or_default();
            let others = nodes.ask_others("", &Call::get(path)).await;
            // The queue of a non-durable subscription can have the name of an unrelated one on
            // another node.
            let mut durable = others
                .iter()
                .filter(|answer| answer.is_ok() && answer.body["durable"] == true);
            spans_nodes &=
                durable.clone().next().is_some() || others.iter().any(NodeAnswer::is_unavailable);
            if !self.is_forced
                && let Some(holder) = durable.find(|answer| answer.body["messages"] != 0)
            {
                return in_use(holder);
            }
        }

        if !spans_nodes && !self.needs_all {
            return local.await;
        }
        self.run_everywhere(nodes, local, call).await
    }

    pub(super) async fn run_everywhere(
        self,
        nodes: &Nodes,
        local: BoxFuture<'_, NodeAnswer>,
        call: &Call,
    ) -> NodeAnswer {
        let mut answers = nodes.ask_all(local, call).await;
        let tolerates_missing = !self.needs_all && answers.iter().any(NodeAnswer::is_ok);
        let missing = Vec::from_iter(
            answers.extract_if(.., |answer| tolerates_missing && answer.is_unavailable()),
        );
        let mut combined = changes::combine(answers, call);
        if !missing.is_empty()
            && let Some(entries) = combined.body[CLUSTER][NODES].as_array_mut()
        {
            entries.extend(missing.iter().map(|answer| answer.entry(None, &[])));
            combined.body[CLUSTER]["complete"] = false.into();
        }

        if combined.is_ok() && !self.needs_all {
            combined.body["messages"] = combined.body[CLUSTER]["messages"].clone();
        }
        combined
    }
}

fn in_use(holder: &NodeAnswer) -> NodeAnswer {
    let NodeAnswer { node, body, .. } = holder;
    let detail = format!(
        "subscription {} holds {} messages on node {node}; delete with force to lose them",
        body["queue"], body["messages"]
    );
    NodeAnswer::refusal(
        node,
        Problem::new(StatusCode::CONFLICT, "subscription-in-use", detail),
    )
}
