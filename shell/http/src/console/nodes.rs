//! What pages show of the other nodes of a cluster.

use super::format::Number;
use super::history::flow;
use super::meters::Rates;
use super::snapshot::QueueRow;
use super::visit::Visit;
use crate::nodes::Nodes;
use crate::nodes::survey::{ClusterSurvey, NodeSurvey};
use crate::problem::Problem;
use crate::stuck::{Verdict, judge};
use packhorse_api::field;
use packhorse_api::nodes::{NodePart, by_node, items, parts};
use packhorse_api::topics::{Subscription, SubscriptionPage, Topic, TopicPage};
use packhorse_broker::{QueueFilter, Survey};
use packhorse_model::{SortedMap, sort_by};
use serde_json::Value;
use std::sync::MutexGuard;
use std::time::Instant;

/// What the responses for one page have said about the nodes.
#[derive(Clone, Default)]
pub(super) struct NodeNotes {
    pub(super) is_cluster: bool,
    /// Why a node is missing from the page, by its name.
    unknown: SortedMap<String, String>,
    /// The main statistic of each node, by the name of a queue or topic.
    shares: SortedMap<String, String>,
}

/// A column of the table that has a row for each node.
pub(super) struct NodeColumn {
    pub(super) heading: &'static str,
    /// The fields that lead from a node's entry to the statistic, each named with [`field!`].
    path: &'static [&'static str],
    is_size: bool,
}

impl NodeColumn {
    pub(super) const fn new(heading: &'static str, path: &'static [&'static str]) -> NodeColumn {
        NodeColumn {
            heading,
            path,
            is_size: false,
        }
    }

    /// Describes a column of bytes.
    pub(super) const fn size(heading: &'static str, path: &'static [&'static str]) -> NodeColumn {
        NodeColumn {
            heading,
            path,
            is_size: true,
        }
    }

    pub(super) fn cell(&self, node: &NodePart<'_>) -> String {
        let text = node.figure(&self.path.join("/"));
        match text.parse::<u64>() {
            Ok(bytes) if self.is_size => bytes.as_size(),
            _ => text,
        }
    }
}

impl Visit {
    pub(super) fn notes(&self) -> MutexGuard<'_, NodeNotes> {
        self.notes
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    pub(super) fn note_nodes(&self, response: &Value) {
        let mut notes = self.notes();
        for node in parts(response) {
            notes.is_cluster = true;
            if node.is_unknown() {
                notes.unknown.insert(node.name.into(), node.error.into());
            }
        }

        for (list, key, statistic) in [
            (
                field!(TopicPage.topics),
                field!(Topic.name),
                field!(Topic.published_total),
            ),
            (
                field!(SubscriptionPage.subscriptions),
                field!(Subscription.queue),
                field!(Subscription.messages),
            ),
        ] {
            for item in items(&response[list])
                .iter()
                .filter(|item| !parts(item).is_empty())
            {
                notes.shares.insert(
                    item[key].as_str().unwrap_or_default().into(),
                    by_node(item, statistic),
                );
            }
        }
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.notes().is_cluster
    }

    pub(super) fn unknown_nodes(&self) -> Vec<String> {
        self.notes().unknown.values().cloned().collect()
    }

    /// Returns whether a node has failed to answer a request for this page.
    pub(super) fn is_unknown(&self, node: &str) -> bool {
        self.notes().unknown.contains_key(node)
    }

    pub(super) fn shares(&self, name: &str) -> Option<String> {
        self.notes().shares.get(name).cloned()
    }

    /// Returns one queue or all, in name order, and the rest of the survey. Adds a sample to the
    /// page's charts.
    pub(super) async fn survey(
        &self,
        filter: QueueFilter,
    ) -> Result<(Vec<QueueRow>, Survey), Problem> {
        let console = &self.console;
        let is_one = matches!(filter, QueueFilter::Named(_));
        let nodes = Nodes::list(&console.app, &self.principal).await?;
        let ClusterSurvey {
            mut sums,
            nodes: parts,
        } = ClusterSurvey::take(&nodes, filter).await?;
        let now = Instant::now();
        for other in &parts[1..] {
            self.notes().is_cluster = true;
            if let Err(why) = &other.queues {
                self.notes().unknown.insert(other.node.clone(), why.clone());
            }
        }

        // The page of one queue has its whole explanation, and needs no verdict.
        let queues = std::mem::take(&mut sums.queues);
        let verdicts = if is_one {
            if let Some(queue) = queues.first() {
                console.history.add(Some(queue), &parts);
            }
            vec![Verdict::default()]
        } else {
            console.history.add(None, &parts);
            judge(&console.app.node, &nodes, &queues).await
        };

        let mut rows = Vec::with_capacity(queues.len());
        for (queue, verdict) in queues.into_iter().zip(verdicts) {
            let rates = self.measure(&queue.name, &parts, now);
            rows.push(QueueRow {
                shares: depth_by_node(&queue.name, &parts),
                rates: rates.or_else(|| console.history.rates(Some(queue.id))),
                id: queue.id,
                name: queue.name,
                statistics: queue.statistics,
                symptom: verdict.symptom,
                severity: verdict.severity(),
                explanation: verdict.explanation,
            });
        }
        if !nodes.is_alone() {
            sort_by(&mut rows, |a, b| a.name.cmp(&b.name));
        }
        Ok((rows, sums))
    }

    /// Returns a queue's rates. Each node is measured alone, because the sum of their totals jumps
    /// when one of them restarts or does not answer.
    fn measure(&self, name: &str, nodes: &[NodeSurvey], now: Instant) -> Rates {
        let mut sum = Some((0.0, 0.0));
        for node in nodes {
            let totals = flow(&node.part(Some(name)).unwrap_or_default());
            if totals == [0, 0] {
                continue;
            }
            let key = (node.node.clone(), name.to_owned());
            let rates = self.console.snapshots.meters.read(key, totals, now);
            sum = sum
                .zip(rates)
                .map(|(sum, rates)| (sum.0 + rates.0, sum.1 + rates.1));
        }
        sum
    }
}

/// Returns a text such as `a=10 b=0 c=unknown`, or `None` outside a cluster.
fn depth_by_node(name: &str, nodes: &[NodeSurvey]) -> Option<String> {
    if nodes.len() == 1 {
        return None;
    }
    let shares = nodes.iter().map(|node| match node.part(Some(name)) {
        Some(part) => format!("{}={}", node.node, part.counters.depth.grouped()),
        None => format!("{}=unknown", node.node),
    });
    Some(Vec::from_iter(shares).join(" "))
}
