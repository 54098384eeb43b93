//! Recent samples for rates and charts: of the whole broker, of the most notable queues, and of
//! those being viewed.

use super::Console;
use crate::nodes::survey::{ClusterSurvey, NodeSurvey};
use packhorse_broker::{QueueFilter, QueueOrder, QueueStatistics, SurveyQuery, SurveyedQueue};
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

/// Returns how many messages have come in and gone out, without transfers between nodes.
pub(super) fn flow(statistics: &QueueStatistics) -> [u64; 2] {
    let counters = &statistics.counters;
    let moved = counters
        .moved_total
        .saturating_sub(statistics.transferred_total);
    [counters.enqueued_total, counters.acknowledged_total + moved]
}

impl Sample {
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

/// The samples of one queue, or of all.
#[derive(Default)]
struct Series {
    /// One list for each of the [`RANGES`].
    ranges: [VecDeque<Sample>; RANGES.len()],
    /// The [`flow`] of each node that was in the latest sample. Samples add up its increases, so
    /// that a node that restarts or returns causes no spike.
    flows: SortedMap<String, [u64; 2]>,
}

impl Series {
    fn record(&mut self, at: Instant, parts: &[(&str, QueueStatistics)]) {
        let latest = self.ranges[0].back();
        if latest.is_some_and(|latest| at < latest.at + SPACING) {
            return;
        }

        let mut sample = Sample {
            at,
            depth: 0,
            unacknowledged: 0,
            enqueued: latest.map_or(0, |latest| latest.enqueued),
            dequeued: latest.map_or(0, |latest| latest.dequeued),
        };
        let earlier = std::mem::take(&mut self.flows);
        for (node, statistics) in parts {
            let now = flow(statistics);
            let before = earlier.get(*node).unwrap_or(&now);
            sample.depth += statistics.counters.depth;
            sample.unacknowledged += statistics.counters.acquired;
            sample.enqueued += now[0].saturating_sub(before[0]);
            sample.dequeued += now[1].saturating_sub(before[1]);
            self.flows.insert((*node).into(), now);
        }

        for (samples, (_, length, spacing)) in self.ranges.iter_mut().zip(RANGES) {
            while samples.front().is_some_and(|first| first.at + length < at) {
                samples.pop_front();
            }
            if samples.back().is_none_or(|last| at >= last.at + spacing) {
                samples.push_back(sample);
            }
        }
    }
}

/// The samples of each queue, over all nodes. The key `None` stands for all queues.
#[derive(Default)]
pub(super) struct History(Mutex<SortedMap<Option<QueueId>, Series>>);

impl History {
    fn record(&self, key: Option<QueueId>, at: Instant, parts: &[(&str, QueueStatistics)]) {
        let mut all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        all.entry(key).or_default().record(at, parts);

        // Forget the queues that were sampled least recently.
        if all.len() > MAX_SERIES {
            let excess = all.len() - MAX_SERIES;
            let mut queues = Vec::from_iter(
                all.iter()
                    .filter_map(|(key, series)| Some((series.ranges[0].back()?.at, (*key)?))),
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
        let Some(Series { ranges: series, .. }) = all.get(&key) else {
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
        let mut samples = all.get(&key)?.ranges[0].iter().rev();
        let latest = samples.next()?;
        let previous = samples.next()?;
        Some(latest.rates_since(previous))
    }

    /// Adds a sample of a queue, or of the whole broker.
    pub(super) fn add(&self, queue: Option<&SurveyedQueue>, nodes: &[NodeSurvey]) {
        // Queues that only other nodes have share this id.
        let key = queue.map(|queue| queue.id);
        let name = queue.map(|queue| queue.name.as_str());
        if key == Some(QueueId(0)) {
            return;
        }

        let parts = nodes
            .iter()
            .filter_map(|node| Some((node.node.as_str(), node.part(name)?)));
        self.record(key, Instant::now(), &Vec::from_iter(parts));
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
            let Ok(survey) = ClusterSurvey::sample(&console.app, query).await else {
                break;
            };

            console.history.add(None, &survey.nodes);
            for queue in &survey.sums.queues {
                console.history.add(Some(queue), &survey.nodes);
            }

            queues = survey.sums.matching;
            if queues <= BACKGROUND_QUEUES as u64 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(enqueued: u64, acknowledged: u64) -> QueueStatistics {
        let mut statistics = QueueStatistics::default();
        statistics.counters.enqueued_total = enqueued;
        statistics.counters.acknowledged_total = acknowledged;
        statistics
    }

    #[test]
    fn rates_cover_all_nodes_and_a_returning_node_causes_no_spike() {
        let history = History::default();
        let start = Instant::now();
        let sample = |second: u64, nodes: usize| {
            let mut sender = totals(10 * second, 0);
            sender.counters.moved_total = 10 * second;
            sender.transferred_total = 10 * second;
            let parts = [("a", sender), ("b", totals(0, 10 * second))];
            history.record(None, start + Duration::from_secs(second), &parts[..nodes]);
            history.rates(None)
        };

        assert_eq!(sample(100, 2), None);
        assert_eq!(sample(102, 2), Some((10.0, 10.0)));
        assert_eq!(sample(104, 1), Some((10.0, 0.0)));
        assert_eq!(sample(106, 2), Some((10.0, 0.0)));
        assert_eq!(sample(108, 2), Some((10.0, 10.0)));
    }

    #[test]
    fn history_is_bounded_in_time_and_in_queues() {
        let history = History::default();
        let start = Instant::now();
        for second in 0..=1000 {
            let at = start + Duration::from_secs(second);
            for id in [0, second] {
                history.record(Some(QueueId(id)), at, &[("a", totals(5 * second, second))]);
            }
        }

        assert_eq!(history.0.lock().unwrap().len(), MAX_SERIES);
        assert_eq!(history.samples(Some(QueueId(0)), 0).len(), 301);
        assert_eq!(history.rates(Some(QueueId(0))), Some((5.0, 1.0)));
    }

    #[test]
    fn each_range_is_covered_within_a_fixed_amount_of_memory() {
        let history = History::default();
        let start = Instant::now();
        for n in 0..60_000 {
            history.record(None, start + n * SPACING, &[]);
        }

        for (range, (_, length, spacing)) in RANGES.into_iter().enumerate() {
            let samples = history.samples(None, range);
            assert!(
                (length - spacing * 2..=length)
                    .contains(&(samples.last().unwrap().at - samples[0].at))
            );
        }

        let slots: usize = history.0.lock().unwrap()[&None]
            .ranges
            .iter()
            .map(VecDeque::capacity)
            .sum();
        assert!(MAX_SERIES * slots * size_of::<Sample>() < 16 << 20);
    }
}
