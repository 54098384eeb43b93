//! What pages show of the other nodes of a cluster.

use super::format::Number;
use super::meters::Rates;
use super::snapshot::QueueRow;
use super::visit::Visit;
use crate::nodes::Nodes;
use crate::nodes::survey::{NodeSurvey, of_others};
use crate::problem::Problem;
use packhorse_api::field;
use packhorse_api::nodes::{NodePart, by_node, items, parts};
use packhorse_api::topics::{Subscription, SubscriptionPage, Topic, TopicPage};
use packhorse_broker::{QueueFilter, QueueOrder, Survey, SurveyQuery};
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
}

impl NodeColumn {
    pub(super) const fn new(heading: &'static str, path: &'static [&'static str]) -> NodeColumn {
        NodeColumn { heading, path }
    }

    pub(super) fn cell(&self, node: &NodePart<'_>) -> String {
        node.figure(&self.path.join("/"))
    }
}

/// This node's part of a queue.
#[derive(Clone, Copy, Default)]
struct LocalPart {
    depth: u64,
    rates: Rates,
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
        let others = if nodes.is_alone() {
            Vec::new()
        } else {
            of_others(&nodes, &filter, None).await
        };

        let mut query = SurveyQuery::new(filter, QueueOrder::Name, usize::MAX);
        query.skips_others = is_one;
        query.hides_temporary = !is_one && !self.is_admin;

        let mut survey = crate::monitoring::survey(&console.app, query).await?;
        let now = Instant::now();

        if !is_one {
            console.history.add(None, &survey.all.counters);
        } else if let Some(queue) = survey.queues.first() {
            console.history.add(Some(queue.id), &queue.figures.counters);
        }

        let own = self.local_parts(&survey, now);

        for other in &others {
            self.notes().is_cluster = true;
            survey.dead_letters += other.dead_letters;
            match &other.queues {
                Ok(queues) => survey.add_node(queues.clone()),
                Err(why) => {
                    self.notes().unknown.insert(other.node.clone(), why.clone());
                }
            }
        }

        let mut rows = Vec::with_capacity(survey.queues.len());
        for (at, queue) in std::mem::take(&mut survey.queues).into_iter().enumerate() {
            // Queues that only other nodes have come last, and have no local part.
            let local = own.get(at).copied().unwrap_or_default();
            rows.push(QueueRow {
                shares: self.depth_by_node(&queue.name, local.depth, &others),
                rates: local.rates,
                ..QueueRow::new(queue.id, queue.name, queue.figures)
            });
        }

        if rows.len() > own.len() {
            sort_by(&mut rows, |a, b| a.name.cmp(&b.name));
        }
        Ok((rows, survey))
    }

    /// Returns the depth and rates of each queue, from a survey that has no other nodes yet.
    fn local_parts(&self, survey: &Survey, now: Instant) -> Vec<LocalPart> {
        let mut parts = Vec::new();
        for queue in &survey.queues {
            let counters = &queue.figures.counters;
            let totals = [
                counters.enqueued_total,
                counters.acknowledged_total + counters.moved_total,
            ];
            let measured = self.console.snapshots.meters.read(queue.id.0, totals, now);
            parts.push(LocalPart {
                depth: counters.depth,
                rates: measured.or_else(|| self.console.history.rates(Some(queue.id))),
            });
        }
        parts
    }

    /// Returns a text such as `a=10 b=0 c=unknown`, or `None` outside a cluster.
    fn depth_by_node(&self, name: &str, local_depth: u64, others: &[NodeSurvey]) -> Option<String> {
        if others.is_empty() {
            return None;
        }

        let mut text = format!("{}={}", self.console.app.node.name, local_depth.grouped());
        for other in others {
            let depth = match &other.queues {
                Ok(queues) => queues
                    .get(name)
                    .map_or(0, |queue| queue.counters.depth)
                    .grouped(),
                Err(_) => "unknown".into(),
            };
            text += &format!(" {}={depth}", other.node);
        }
        Some(text)
    }
}
