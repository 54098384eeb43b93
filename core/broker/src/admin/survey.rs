//! Ranks this shard's queues for a [`SurveyQuery`].

use super::Executor;
use super::reports::{counters, is_listed};
use crate::command::{Counters, QueueFigures, QueueFilter, Survey, SurveyQuery, SurveyedQueue};
use packhorse_queue::{DiscardReason, Queue};

impl Executor<'_> {
    pub(super) fn survey(&self, query: &SurveyQuery) -> Survey {
        let retired = self.queues.retired();
        let mut survey = Survey {
            deleted: counters(&retired.totals),
            latency: retired.latency,
            ..Survey::default()
        };
        survey.all.counters = survey.deleted;

        let mut ranked = Vec::new();
        let (named, all) = match &query.filter {
            QueueFilter::Named(name) if query.skips_others => {
                let definition = self.topology.directory().by_name(name);
                (definition.and_then(|queue| self.queues.get(queue.id)), None)
            }
            _ => (None, Some(self.queues.iter())),
        };
        let candidates = all.into_iter().flatten().chain(named);
        for queue in candidates.filter(|queue| is_listed(queue)) {
            let figures = self.figures(queue);
            survey.all.add(&figures);
            survey.latency.add(&queue.latency());
            if figures.dead_letters {
                survey.dead_letters += figures.counters.depth;
            }

            let is_hidden = query.hides_temporary
                && queue.id().is_transient()
                && queue.name().as_str().starts_with("$temp.");
            if !is_hidden && self.passes(&query.filter, queue, &figures) {
                ranked.push((query.order.rank(&figures), queue));
            }
        }

        survey.all.matching.superseded_total = self.cx.discards().get(DiscardReason::Superseded);
        survey.matching = ranked.len() as u64;
        query.keep_first(&mut ranked, |(rank, queue)| (*rank, queue.name().as_str()));
        survey
            .queues
            .extend(ranked.into_iter().map(|(_, queue)| SurveyedQueue {
                id: queue.id(),
                name: queue.name().to_string(),
                figures: self.figures(queue),
                latency: queue.latency(),
            }));
        survey
    }

    fn passes(&self, filter: &QueueFilter, queue: &Queue, figures: &QueueFigures) -> bool {
        match filter {
            QueueFilter::Lasting => !queue.id().is_transient(),
            QueueFilter::Named(name) => queue.name().as_str() == name,
            QueueFilter::Containing(text) => {
                text.is_empty() || queue.name().as_str().to_lowercase().contains(text)
            }
            QueueFilter::Stuck => figures.symptom().is_some(),
        }
    }

    fn figures(&self, queue: &Queue) -> QueueFigures {
        let stats = queue.stats();
        let age =
            |since: Option<u64>| since.map_or(0, |since| self.cx.broker_ms().saturating_sub(since));
        QueueFigures {
            counters: Counters {
                blocked_producers: self.queues.count_blocked(queue.id()),
                ..counters(&stats)
            },
            oldest_age_ms: age(stats.oldest_arrived_ms),
            oldest_unacknowledged_ms: age(queue.oldest_acquired_ms()),
            matching: queue.matching_stats(),
            full: queue.full().is_some(),
            paused: queue.is_paused(),
            dead_letters: queue.dead_letters(),
        }
    }
}
