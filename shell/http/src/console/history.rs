//! Recent samples for rates and charts: of the whole broker, of the most notable queues, and of
//! those being viewed.

use super::Console;
use crate::monitoring::survey;
use packhorse_broker::{Counters, QueueFilter, QueueOrder, SurveyQuery};
use packhorse_model::{QueueId, SortedMap};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The label, the length and the minimum time between samples of each range that a chart can show.
pub(super) const RANGES: [(&str, Duration, Duration); 3] = [
    ("10 minutes", Duration::from_secs(600), SPACING),
    ("Hour", Duration::from_secs(3600), Duration::from_secs(30)),
    ("Day", Duration::from_secs(86_400), Duration::from_secs(360)),
];
/// Minimum time between samples, however many pages are open.
pub(super) const SPACING: Duration = Duration::from_millis(1800);
const MAX_SERIES: usize = 300;
/// Even if no page is open, this many queues that need attention are sampled, and as many busy
/// ones.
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
        let enqueued = counters.enqueued_total;
        let dequeued = counters.acknowledged_total + counters.moved_total;
        Sample {
            at,
            depth: counters.depth,
            unacknowledged: counters.acquired,
            enqueued,
            dequeued,
        }
    }

    /// Returns the messages per second that came in and went out.
    pub(super) fn rates_since(&self, earlier: &Sample) -> (f64, f64) {
        let rate =
            |now: u64, then| now.saturating_sub(then) as f64 / (self.at - earlier.at).as_secs_f64();
        (
            rate(self.enqueued, earlier.enqueued),
            rate(self.dequeued, earlier.dequeued),
        )
    }
}

/// The samples of each queue, in one series for each of the [`RANGES`]. The key `None` is the whole
/// broker.
#[derive(Default)]
pub(super) struct History(Mutex<SortedMap<Option<QueueId>, [VecDeque<Sample>; RANGES.len()]>>);

impl History {
    fn record(&self, samples: impl Iterator<Item = (Option<QueueId>, Sample)>) {
        let mut all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);

        for (key, sample) in samples {
            for (series, (_, length, spacing)) in all.entry(key).or_default().iter_mut().zip(RANGES)
            {
                while let Some(first) = series.front()
                    && first.at + length < sample.at
                {
                    series.pop_front();
                }
                if series
                    .back()
                    .is_none_or(|last| sample.at >= last.at + spacing)
                {
                    series.push_back(sample);
                }
            }
        }

        // Forget the queues that were sampled least recently.
        if all.len() > MAX_SERIES {
            let excess = all.len() - MAX_SERIES;
            let mut queues = Vec::from_iter(
                all.iter()
                    .filter_map(|(key, series)| Some((series[0].back()?.at, (*key)?))),
            );
            queues.sort_unstable();
            for (_, stale) in &queues[..excess] {
                all.remove(&Some(*stale));
            }
        }
    }

    /// Returns the samples of one of the [`RANGES`], followed by the latest two of all.
    pub(super) fn samples(&self, key: Option<QueueId>, range: usize) -> Vec<Sample> {
        let all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let Some(series) = all.get(&key) else {
            return Vec::new();
        };

        let latest = series[0].range(series[0].len().saturating_sub(2)..);
        let earlier = series[range]
            .iter()
            .take_while(|sample| latest.clone().all(|next| sample.at + SPACING <= next.at));
        earlier.chain(latest.clone()).copied().collect()
    }

    /// Returns the latest rates, once there are two samples.
    pub(super) fn rates(&self, key: Option<QueueId>) -> Option<(f64, f64)> {
        let all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut samples = all.get(&key)?[0].iter().rev();
        let latest = samples.next()?;
        let previous = samples.next()?;
        Some(latest.rates_since(previous))
    }

    /// Adds a sample of a queue, or of the whole broker.
    pub(super) fn add(&self, key: Option<QueueId>, counters: &Counters) {
        self.record([(key, Sample::new(Instant::now(), counters))].into_iter());
    }
}

/// Samples until the server stops, so that charts show what happened before the console was opened.
pub(super) async fn sample(console: Arc<Console>) {
    let mut queues = 0;
    loop {
        // A survey visits every queue. Waiting in proportion keeps its share of the CPU constant.
        tokio::time::sleep(BACKGROUND_INTERVAL.max(Duration::from_millis(3 * queues))).await;
        console.snapshots.expire();
        console.connection_meters.expire();

        for order in [QueueOrder::Attention, QueueOrder::Enqueued] {
            let query = SurveyQuery::new(QueueFilter::Lasting, order, BACKGROUND_QUEUES);
            let Ok(survey) = survey(&console.app, query).await else {
                break;
            };

            let now = Instant::now();
            let all = survey
                .queues
                .iter()
                .map(|queue| (Some(queue.id), &queue.figures))
                .chain([(None, &survey.all)]);
            console
                .history
                .record(all.map(|(key, figures)| (key, Sample::new(now, &figures.counters))));
            queues = survey.matching;
            if queues <= BACKGROUND_QUEUES as u64 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_in_time_and_in_queues() {
        let history = History::default();
        let start = Instant::now();
        for second in 0..=1000 {
            let counters = Counters {
                enqueued_total: 5 * second,
                acknowledged_total: second,
                ..Counters::default()
            };
            let sample = Sample::new(start + Duration::from_secs(second), &counters);
            history.record(
                [0, second]
                    .map(|id| (Some(QueueId(id)), sample))
                    .into_iter(),
            );
        }

        assert_eq!(history.0.lock().unwrap().len(), MAX_SERIES);
        assert_eq!(history.samples(Some(QueueId(0)), 0).len(), 301);
        assert_eq!(history.rates(Some(QueueId(0))), Some((5.0, 1.0)));
    }

    #[test]
    fn each_range_is_covered_within_a_fixed_amount_of_memory() {
        let history = History::default();
        let start = Instant::now();
        history.record(
            (0..60_000).map(|n| (None, Sample::new(start + n * SPACING, &Counters::default()))),
        );

        for (range, (_, length, spacing)) in RANGES.into_iter().enumerate() {
            let samples = history.samples(None, range);
            assert!(
                (length - spacing * 2..=length)
                    .contains(&(samples.last().unwrap().at - samples[0].at))
            );
        }

        let slots: usize = history.0.lock().unwrap()[&None]
            .iter()
            .map(VecDeque::capacity)
            .sum();
        assert!(MAX_SERIES * slots * size_of::<Sample>() < 16 << 20);
    }
}
