//! The chart for the README: the rates of three cases for each broker.

use crate::chart::{self, Panel};
use crate::report::Run;
use crate::scenario::PIPE_1K;
use crate::stats;
use crate::system::{BASELINE, OURS};

/// The case and the title of each panel.
const PANELS: [(&str, &str); 3] = [
    ("B1", "Messages/s: 1 in flight"),
    (PIPE_1K, "Messages/s: 1,024 in flight"),
    ("B3", "Messages/s: 64 producers"),
];

/// Writes the chart, unless a broker lacks a valid measurement of one of the cases.
pub(crate) fn write(run: &Run<'_>) -> Result<(), String> {
    let brokers: Vec<_> = run
        .facts
        .iter()
        .filter(|(system, _)| system != BASELINE)
        .map(|(system, facts)| (system, label(system, facts)))
        .collect();

    let mut panels = Vec::new();
    for (case, title) in PANELS {
        let mut bars = Vec::new();
        for (system, label) in &brokers {
            let Some(rate) = stats::figure(run.rows, case, system, "per_second") else {
                println!("no overview chart: {system} has no valid measurement of {case}");
                return Ok(());
            };
            bars.push((label.as_str(), rate.median));
        }
        panels.push(Panel { title, bars });
    }

    chart::write(&run.chart_name("overview"), &panels)
}

/// Returns a broker's version number with the word before it, such as `Artemis 2.57.0`.
fn label(system: &str, facts: &[(String, String)]) -> String {
    let Some((_, version)) = facts.iter().find(|(name, _)| name == "version") else {
        return system.into();
    };

    let words: Vec<_> = version.split([' ', ',']).collect();
    words
        .windows(2)
        .find(|pair| pair[1].starts_with(char::is_numeric))
        .map_or_else(|| system.into(), |pair| pair.join(" "))
        .replace(OURS, "Packhorse")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_product_and_its_version() {
        for (version, expected) in [
            ("packhorse 0.2.0", "Packhorse 0.2.0"),
            ("Apache Artemis 2.57.0, embedded", "Artemis 2.57.0"),
            ("unknown", "script"),
        ] {
            let facts = [("version".into(), version.into())];
            assert_eq!(label("script", &facts), expected);
        }
    }
}
