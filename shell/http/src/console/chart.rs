//! Line charts in SVG. Coordinates are percentages, and the style sheet stretches them.

use super::format::{Number, amount};
use super::history::RANGES;
use super::visit::Visit;
use askama::Template;
use chrono::{DateTime, Utc};
use packhorse_model::QueueId;
use std::time::Instant;

#[derive(Template)]
#[template(path = "chart.html")]
pub(super) struct Chart {
    title: &'static str,
    lines: [Line; 2],
    /// The value at the upper edge.
    top: u64,
    minutes: u64,
    /// The times at the left edge, in the middle and at the right edge.
    times: [DateTime<Utc>; 3],
}

impl askama::filters::HtmlSafe for Chart {}

struct Line {
    label: &'static str,
    latest: String,
    points: String,
}

impl Chart {
    /// Returns the charts of rates and depth, for a queue or the whole broker.
    pub(super) fn pair(visit: &Visit, queue: Option<QueueId>) -> [Chart; 2] {
        let samples = visit.console.history.samples(queue, visit.range());
        let rates = samples
            .windows(2)
            .map(|pair| (pair[1].at, pair[1].rates_since(&pair[0]).into()));
        let depths = samples.iter().map(|sample| {
            (
                sample.at,
                [sample.depth as f64, sample.unacknowledged as f64],
            )
        });

        let minutes = samples
            .first()
            .map_or(1, |first| first.at.elapsed().as_secs().div_ceil(60).max(1));
        [
            Chart::new(
                "Messages per second",
                ["In", "Out"],
                &Vec::from_iter(rates),
                minutes,
            ),
            Chart::new(
                "Depth",
                ["Total", "Unacknowledged"],
                &Vec::from_iter(depths),
                minutes,
            ),
        ]
    }

    fn new(
        title: &'static str,
        labels: [&'static str; 2],
        data: &[(Instant, [f64; 2])],
        minutes: u64,
    ) -> Chart {
        let top = round_up(
            data.iter()
                .flat_map(|(_, values)| *values)
                .fold(0.0, f64::max) as u64,
        );
        let end = data.last().map_or_else(Instant::now, |(at, _)| *at);
        let lines = std::array::from_fn(|n| {
            let points = data.iter().map(|(at, values)| {
                let age = (end - *at).as_secs_f64() / (minutes * 60) as f64;
                let height = values[n] / top as f64;
                format!("{:.1},{:.1} ", 100.0 * (1.0 - age), 100.0 * (1.0 - height))
            });
            Line {
                label: labels[n],
                latest: amount(data.last().map(|(_, values)| values[n])),
                points: points.collect(),
            }
        });

        let end_ms = crate::node::wall_ms() - end.elapsed().as_millis() as i64;
        let half_ms = minutes as i64 * 30_000;
        let times = [end_ms - 2 * half_ms, end_ms - half_ms, end_ms]
            .map(|at_ms| DateTime::from_timestamp_millis(at_ms).unwrap_or_default());
        Chart {
            title,
            lines,
            top,
            minutes,
            times,
        }
    }
}

impl Visit {
    fn range(&self) -> usize {
        RANGES
            .iter()
            .position(|(label, ..)| label.eq_ignore_ascii_case(self.query.get("range")))
            .unwrap_or(0)
    }

    /// Returns the label and URL of each range, and whether it is shown.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (&'static str, String, bool)> {
        RANGES
            .into_iter()
            .enumerate()
            .map(|(at, (label, ..))| (label, self.with("range", label), at == self.range()))
    }
}

/// Returns a round number above `value` whose half is round too.
fn round_up(value: u64) -> u64 {
    let step = 2 * 10u64.pow(value.max(1).ilog10());
    (value / step + 1) * step
}
