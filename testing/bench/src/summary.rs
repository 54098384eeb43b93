//! The printed summary of a case: each system's medians, and Packhorse's ratios to the others.

use crate::report::{cell, digits};
use crate::row::Row;
use crate::stats;
use crate::system::{OURS, is_packhorse};

/// The only compared figure of which more is better.
const RATE: &str = "per_second";

/// The figures that are compared between systems, with their labels.
const COMPARED: [(&str, &str); 5] = [
    (RATE, "messages/s"),
    ("cpu_us", "CPU µs/message"),
    ("confirm_p50_us", "confirm p50 µs"),
    ("confirm_p99_us", "confirm p99 µs"),
    ("confirm_p99_9_us", "confirm p99.9 µs"),
];

/// The figures that are shown without ratios.
const FURTHER: [(&str, &str); 5] = [
    ("units_per_second", "transactions/s"),
    ("recover_ms", "ms to recover"),
    ("flushes_per_1000", "flushes/1,000"),
    ("sliced_flushes_per_1000", "flush calls/1,000"),
    ("delayed_flushes_per_1000", "delayed/1,000"),
];

/// Returns a line for each measured figure of each system.
pub(crate) fn render(rows: &[Row], case: &str, systems: &[&str]) -> String {
    let mut text = String::new();
    for (figure, label) in COMPARED.into_iter().chain(FURTHER) {
        let is_compared = COMPARED.contains(&(figure, label));
        let best = best_peer(rows, case, systems, figure);

        for &system in systems {
            let Some(range) = stats::figure(rows, case, system, figure) else {
                continue;
            };
            let value = cell(Some(range), digits(range.median));
            let mut line = format!("{case:<10} {label:<18} {system:<17} {value:<30}");

            if is_compared && system != OURS {
                let ratio = stats::ratio(rows, case, figure, OURS, system);
                line += &format!(" {OURS} / {system} = {}", cell(ratio, 2));
                if best == Some(system) {
                    line += " (best peer)";
                }
            }

            text += line.trim_end();
            text.push('\n');
        }
    }
    text
}

/// Returns the peer with the best median of a figure.
fn best_peer<'a>(rows: &[Row], case: &str, systems: &[&'a str], figure: &str) -> Option<&'a str> {
    let medians = systems
        .iter()
        .filter(|system| !is_packhorse(system))
        .filter_map(|&peer| Some((peer, stats::figure(rows, case, peer, figure)?.median)));

    let best = if figure == RATE {
        medians.max_by(|(_, left), (_, right)| left.total_cmp(right))
    } else {
        medians.min_by(|(_, left), (_, right)| left.total_cmp(right))
    };
    best.map(|(peer, _)| peer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::BASELINE;

    #[test]
    fn each_figure_has_its_own_best_peer_and_the_baseline_is_none() {
        let row = |system, rate, tail_us| {
            let mut row = Row::new(1, "B1", system);
            row.set(RATE, rate);
            row.set("confirm_p99_9_us", tail_us);
            row
        };
        let rows = [
            row(OURS, 600.0, 100.0),
            row(BASELINE, 500.0, 125.0),
            row("artemis", 300.0, 400.0),
            row("rabbitmq", 200.0, 200.0),
        ];

        let text = render(&rows, "B1", &[OURS, BASELINE, "artemis", "rabbitmq"]);
        let ratios: Vec<_> = text
            .lines()
            .filter_map(|line| line.split("packhorse / ").nth(1))
            .collect();
        assert_eq!(
            ratios,
            [
                "baseline = 1.20",
                "artemis = 2.00 (best peer)",
                "rabbitmq = 3.00",
                "baseline = 0.80",
                "artemis = 0.25",
                "rabbitmq = 0.50 (best peer)",
            ]
        );
    }
}
