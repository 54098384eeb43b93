//! What pages show of the other nodes of a cluster.

use super::format::Number;
use super::snapshot::QueueRow;
use super::visit::Visit;
use crate::nodes::Nodes;
use crate::nodes::survey::of_others;
use crate::problem::Problem;
use packhorse_api::field;
use packhorse_api::nodes::{by_node, items, parts};
use packhorse_api::topics::{Subscription, SubscriptionPage, Topic, TopicPage};
use packhorse_broker::{QueueFilter, QueueOrder, Survey, SurveyQuery};
use packhorse_model::{SortedMap, sort_by};
use serde_json::Value;
use std::sync::MutexGuard;
use std::time::Instant;

/// Collected while a page gets its data.
#[derive(Clone, Default)]
pub(super) struct NodeNotes {
    pub(super) is_cluster: bool,
    /// Why a node is missing from the page, by its name.
    unknown: SortedMap<String, String>,
    /// The main statistic of each node, by the name of a queue or topic.
    shares: SortedMap<String, String>,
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
            notes.unknown.extend(
                node.is_unknown()
                    .then(|| (node.name.into(), node.error.into())),
            );
        }
        for (list, key, figure) in [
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
                    by_node(item, figure),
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

    /// Returns one queue or all, in name order, and the rest of the survey. Adds a sample to the page's charts.
    pub(super) async fn survey(
        &self,
        filter: QueueFilter,
    ) -> Result<(Vec<QueueRow>, Survey), Problem> {
        let (console, is_one) = (&self.console, matches!(filter, QueueFilter::Named(_)));
        let nodes = Nodes::list(&console.app, &self.principal).await?;
        let others = if nodes.is_alone() {
            Vec::new()
        } else {
            of_others(&nodes, &filter, None).await
        };
        let mut query = SurveyQuery::new(filter, QueueOrder::Name, usize::MAX);
        (query.skips_others, query.hides_temporary) = (is_one, !is_one && !self.is_admin);
        let (mut survey, now) = (
            crate::monitoring::survey(&console.app, query).await?,
            Instant::now(),
        );
        match survey.queues.first() {
            _ if !is_one => console.history.add(None, &survey.all.counters),
            Some(queue) => console.history.add(Some(queue.id), &queue.figures.counters),
            None => {}
        }
        let mut own = Vec::new();
        for (id, counters) in survey
            .queues
            .iter()
            .map(|queue| (queue.id, &queue.figures.counters))
        {
            let totals = [
                counters.enqueued_total,
                counters.acknowledged_total + counters.moved_total,
            ];
            let rates = console
                .snapshots
                .meters
                .read(id.0, totals, now)
                .or_else(|| console.history.rates(Some(id)));
            own.push((counters.depth, rates));
        }
        for other in &others {
            self.notes().is_cluster = true;
            survey.dead_letters += other.dead_letters;
            match &other.queues {
                Ok(queues) => survey.add_node(queues.clone()),
                Err(why) => drop(self.notes().unknown.insert(other.node.clone(), why.clone())),
            }
        }
        let mut rows = Vec::with_capacity(survey.queues.len());
        for (at, queue) in std::mem::take(&mut survey.queues).into_iter().enumerate() {
            let ((here, rates), mut shares) = (own.get(at).copied().unwrap_or_default(), None);
            for other in &others {
                let depth = other
                    .queues
                    .as_ref()
                    .map(|all| all.get(&queue.name).map_or(0, |it| it.counters.depth));
                *shares.get_or_insert_with(|| {
                    format!("{}={}", console.app.node.name, here.grouped())
                }) += &format!(
                    " {}={}",
                    other.node,
                    depth.map_or("unknown".into(), |depth| depth.grouped())
                );
            }
            rows.push(QueueRow {
                shares,
                rates,
                ..QueueRow::new(queue.id, queue.name, queue.figures)
            });
        }
        if rows.len() > own.len() {
            sort_by(&mut rows, |a, b| a.name.cmp(&b.name));
        }
        Ok((rows, survey))
    }
}
