//! Ranks this shard's queues for a [`SurveyQuery`].

use super::Executor;
use super::reports::{counters, is_listed};
use packhorse_engine::command::{
    Counters, QueueFilter, QueueStatistics, Survey, SurveyQuery, SurveyedQueue,
};
use packhorse_model::SortedSet;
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
        survey.all.transferred_total = retired.totals.transferred_out_total;
        let letter_queues = self.topology.letter_queues();

        let mut ranked = Vec::new();
        for queue in self
            .queues_to_survey(query)
            .filter(|queue| is_listed(queue))
        {
            let statistics = self.statistics(queue, &letter_queues);
            survey.all.add(&statistics);
            survey.latency.add(&queue.capacity().latency());
            if statistics.dead_letters {
                survey.dead_letters += statistics.counters.depth;
            }

            let is_hidden = query.hides_temporary
                && queue.id().is_transient()
                && queue.name().as_str().starts_with("$temp.");
            if !is_hidden && self.passes(&query.filter, queue, &statistics) {
                ranked.push((query.order.rank(&statistics), queue));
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
                statistics: self.statistics(queue, &letter_queues),
                latency: queue.capacity().latency(),
            }));
        survey
    }

    /// Returns all queues of this shard, or just the named one if the query skips the others.
    fn queues_to_survey(&self, query: &SurveyQuery) -> impl Iterator<Item = &Queue> {
        // Both cases must have the same iterator type, so chain two parts of which one is empty.
        let (named, all) = match &query.filter {
            QueueFilter::Named(name) if query.skips_others => {
                let definition = self.topology.directory().by_name(name);
                (definition.and_then(|queue| self.queues.get(queue.id)), None)
            }
            _ => (None, Some(self.queues.iter())),
        };
        all.into_iter().flatten().chain(named)
    }

    fn passes(&self, filter: &QueueFilter, queue: &Queue, statistics: &QueueStatistics) -> bool {
        match filter {
            QueueFilter::Lasting => !queue.id().is_transient(),
            QueueFilter::Named(name) => queue.name().as_str() == name,
            QueueFilter::Containing(text) => {
                text.is_empty() || queue.name().as_str().to_lowercase().contains(text)
            }
            QueueFilter::Stuck => statistics.symptom().is_some(),
        }
    }

    fn statistics(&self, queue: &Queue, letter_queues: &SortedSet<String>) -> QueueStatistics {
        let stats = queue.stats();
        let age =
            |since: Option<u64>| since.map_or(0, |since| self.cx.broker_ms().saturating_sub(since));
        let rates = self.queues.rates(queue, self.cx.now.mono_us);
        QueueStatistics {
            counters: Counters {
                blocked_producers: self.queues.count_blocked(queue.id()),
                ..counters(&stats)
            },
            oldest_age_ms: age(stats.oldest_arrived_ms),
            oldest_unacknowledged_ms: age(queue.indexed().oldest_acquired_ms()),
            matching: queue.indexed().matching_stats(),
            full: queue.capacity().full().is_some(),
            paused: queue.is_paused(),
            transferred_total: stats.transferred_out_total,
            keeps_up: rates.is_some_and(|rates| !rates.is_falling_behind()),
            // What consumers steadily take from behind a dead-letter exchange is delayed work.
            dead_letters: queue.entries().dead_letters()
                || (rates.is_none() && letter_queues.contains(queue.name().as_str())),
            retained: 0,
            retained_bytes: 0,
        }
    }
}
