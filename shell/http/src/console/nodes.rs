//! What pages show of the other nodes of a cluster.

use super::format::Number;
use super::visit::Visit;
use crate::nodes::Nodes;
use crate::nodes::survey::of_others;
use crate::problem::Problem;
use packhorse_api::nodes::{by_node, items, parts};
use packhorse_broker::{QueueFilter, QueueOrder, Survey, SurveyQuery};
use packhorse_model::{SortedMap, SortedSet};
use serde_json::Value;
use std::sync::MutexGuard;

/// Collected while a page gets its data.
#[derive(Default)]
pub(super) struct NodeNotes {
    pub(super) is_cluster: bool,
    /// Why a node is missing from the page, by its name.
    unknown: SortedMap<String, String>,
    /// The main statistic of each node, by the name of a queue or topic.
    shares: SortedMap<String, String>,
}

impl Visit {
    pub(super) fn notes(&self) -> MutexGuard<'_, NodeNotes> {
        self.notes.lock().expect("a panic ends the process")
    }

    pub(super) fn note_nodes(&self, response: &Value) {
        let mut notes = self.notes();
        for node in parts(response) {
            notes.is_cluster = true;
            notes.unknown.extend(node.is_unknown().then(|| (node.name.into(), node.error.into())));
        }
        for (list, key, figure) in [("topics", "name", "published_total"), ("subscriptions", "queue", "messages")] {
            for item in items(&response[list]).iter().filter(|item| !parts(item).is_empty()) {
                notes.shares.insert(item[key].as_str().unwrap_or_default().into(), by_node(item, figure));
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

    /// Ranks the queues by their sums over all nodes, and omits the first `skip`. Charts and rates remain this node's.
    pub(super) async fn survey(&self, query: SurveyQuery, skip: usize) -> Result<Survey, Problem> {
        let app = &self.console.app;
        let nodes = Nodes::list(app, &self.principal).await?;
        if nodes.is_alone() {
            return self.console.survey(query, skip).await;
        }
        let mut all = query.clone();
        (all.limit, all.order) = (usize::MAX, QueueOrder::Name);
        if query.filter == QueueFilter::Stuck {
            all.filter = QueueFilter::Containing(String::new());
        }
        let others = of_others(&nodes, &all.filter, None).await;
        let mut own = crate::monitoring::survey(app, all).await?;
        let mut survey = own.clone();
        for other in &others {
            survey.dead_letters += other.dead_letters;
            match &other.queues {
                Ok(queues) => survey.add_node(queues.clone()),
                Err(why) => drop(self.notes().unknown.insert(other.node.clone(), why.clone())),
            }
        }
        survey.queues.retain(|queue| query.filter != QueueFilter::Stuck || queue.figures.symptom().is_some());
        survey.matching = survey.queues.len() as u64;
        survey.merge(Survey::default(), &query);
        survey.queues.drain(..skip.min(survey.queues.len()));

        let shown = SortedSet::from_iter(survey.queues.iter().map(|queue| queue.name.as_str()));
        own.queues.retain(|queue| shown.contains(&queue.name.as_str()));
        self.console.record(&own);
        let mut notes = self.notes();
        notes.is_cluster = true;
        for name in survey.queues.iter().map(|queue| &queue.name) {
            let here = own.queues.iter().find(|queue| queue.name == *name).map_or(0, |it| it.figures.counters.depth);
            let mut text = format!("{}={}", app.node.name, here.grouped());
            for other in &others {
                let depth = other.queues.as_ref().map(|queues| queues.get(name).map_or(0, |it| it.counters.depth));
                text += &format!(" {}={}", other.node, depth.map_or("unknown".into(), |depth| depth.grouped()));
            }
            notes.shares.insert(name.clone(), text);
        }
        drop(shown);
        Ok(survey)
    }
}
