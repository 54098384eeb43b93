//! Recent samples for rates and charts: of the whole broker, of the most notable queues, and of those being viewed.

use super::Console;
use crate::monitoring::survey;
use crate::problem::Problem;
use packhorse_broker::{Counters, QueueFilter, QueueOrder, Survey, SurveyQuery};
use packhorse_model::{QueueId, SortedMap};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(600);
/// Minimum time between samples, however many pages are open.
const SPACING: Duration = Duration::from_millis(1800);
const MAX_SERIES: usize = 500;
/// What is sampled even if no page is open.
const BACKGROUND_QUEUES: usize = 100;
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) depth: u64,
    pub(super) unacknowledged: u64,
    enqueued: u64,
    /// Acknowledged, or moved elsewhere.
    dequeued: u64,
}

impl Sample {
    fn new(at: Instant, counters: &Counters) -> Sample {
        let (enqueued, dequeued) = (counters.enqueued_total, counters.acknowledged_total + counters.moved_total);
        Sample { at, depth: counters.depth, unacknowledged: counters.acquired, enqueued, dequeued }
    }

    /// Returns the messages per second that came in and went out.
    pub(super) fn rates_since(&self, earlier: &Sample) -> (f64, f64) {
        let rate = |now: u64, then| now.saturating_sub(then) as f64 / (self.at - earlier.at).as_secs_f64();
        (rate(self.enqueued, earlier.enqueued), rate(self.dequeued, earlier.dequeued))
    }
}

/// The key `None` is the whole broker.
#[derive(Default)]
pub(super) struct History(Mutex<SortedMap<Option<QueueId>, VecDeque<Sample>>>);

impl History {
    fn record(&self, samples: impl Iterator<Item = (Option<QueueId>, Sample)>) {
        let mut all = self.0.lock().expect("a panic ends the process");
        for (key, sample) in samples {
            let series = all.entry(key).or_default();
            if series.back().is_none_or(|last| sample.at >= last.at + SPACING) {
                series.push_back(sample);
            }
            while series.pop_front_if(|first| first.at + WINDOW < sample.at).is_some() {}
        }
        if let Some(excess @ 1..) = all.len().checked_sub(MAX_SERIES) {
            let mut queues = Vec::from_iter(all.iter().filter_map(|(key, series)| Some((series.back()?.at, (*key)?))));
            queues.sort_unstable();
            for (_, stale) in &queues[..excess] {
                all.remove(&Some(*stale));
            }
        }
    }

    pub(super) fn samples(&self, key: Option<QueueId>) -> Vec<Sample> {
        self.0.lock().expect("a panic ends the process").get(&key).cloned().unwrap_or_default().into()
    }

    /// Returns the latest rates, once there are two samples.
    pub(super) fn rates(&self, queue: QueueId) -> Option<(f64, f64)> {
        self.samples(Some(queue)).last_chunk().map(|[earlier, latest]| latest.rates_since(earlier))
    }
}

impl Console {
    /// Surveys the queues, and keeps samples of those after the first `skip`, which it omits.
    pub(super) async fn survey(&self, query: SurveyQuery, skip: usize) -> Result<Survey, Problem> {
        let mut survey = survey(&self.app, query).await?;
        survey.queues.drain(..skip.min(survey.queues.len()));
        self.record(&survey);
        Ok(survey)
    }

    /// Adds a sample for each queue of a survey of this node.
    pub(super) fn record(&self, survey: &Survey) {
        let now = Instant::now();
        let all = survey.queues.iter().map(|queue| (Some(queue.id), &queue.figures)).chain([(None, &survey.all)]);
        self.history.record(all.map(|(key, figures)| (key, Sample::new(now, &figures.counters))));
    }
}

/// Samples until the server stops, so that charts show what happened before the console was opened.
pub(super) async fn sample(console: Arc<Console>) {
    let query = SurveyQuery::new(QueueFilter::Lasting, QueueOrder::Attention, BACKGROUND_QUEUES);
    let mut queues = 0;
    loop {
        // A survey visits every queue. Waiting in proportion keeps its share of the CPU constant.
        tokio::time::sleep(BACKGROUND_INTERVAL.max(Duration::from_millis(2 * queues))).await;
        queues = console.survey(query.clone(), 0).await.map_or(0, |survey| survey.matching);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_in_time_and_in_queues() {
        let (history, start) = (History::default(), Instant::now());
        for second in 0..=1000 {
            let counters = Counters { enqueued_total: 5 * second, acknowledged_total: second, ..Counters::default() };
            let sample = Sample::new(start + Duration::from_secs(second), &counters);
            history.record([0, second].map(|id| (Some(QueueId(id)), sample)).into_iter());
        }
        assert_eq!(history.0.lock().unwrap().len(), MAX_SERIES);
        assert_eq!(history.samples(Some(QueueId(0))).len(), 301);
        assert_eq!(history.rates(QueueId(0)), Some((5.0, 1.0)));
    }
}
