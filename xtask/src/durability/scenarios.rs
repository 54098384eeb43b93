//! The table of fault scenarios: which are proved, and where, according to the comments of tests.
//!
//! Titles and known gaps come from `xtask/scenarios.toml`. The tests that exist are always found in the sources.

use super::{header, row};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The file of titles.
const TITLES: &str = "xtask/scenarios.toml";
/// Scenarios are numbered from 1 to this.
const LAST: u32 = 100;
/// The source folders, each with the component that its tests cover.
const PLACES: &[(&str, &str)] = &[
    ("core/model", "model"),
    ("core/store", "store"),
    ("core/journal", "journal"),
    ("core/queue", "queue"),
    ("core/txn", "transactions"),
    ("core/catalog", "broker"),
    ("core/engine", "broker"),
    ("core/network", "broker"),
    ("core/session", "broker"),
    ("core/frontends", "broker"),
    ("core/broker", "broker"),
    ("core/amqp10", "protocol"),
    ("core/client", "client"),
    ("core/history", "checker"),
    ("shell", "shell"),
    ("apps", "command line"),
    ("testing/system", "command line"),
    ("testing/sim", SIMULATOR),
    ("testing/crash", BINARY),
    ("testing/client", SIMULATOR),
    ("testing/client", BINARY),
];
const SIMULATOR: &str = "simulator";
const BINARY: &str = "real binary";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Titles {
    process: BTreeSet<u32>,
    #[serde(default)]
    rest: BTreeMap<String, String>,
    section: Vec<Section>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    name: String,
    with: Option<String>,
    scenarios: BTreeMap<String, Scenario>,
}

#[derive(Clone, Deserialize)]
#[serde(untagged)]
enum Scenario {
    Title(String),
    Waits { title: String, with: String },
}

/// Tests by scenario and place.
type Tests = BTreeMap<u32, BTreeMap<&'static str, u64>>;

/// Generates the table from the titles and the sources.
pub(super) fn render(root: &Path) -> Result<String, String> {
    let titles = super::read(root, TITLES)?;
    let titles: Titles = toml::from_str(&titles).map_err(|error| format!("{TITLES}: {error}"))?;
    let mut tests = Tests::new();
    for top in ["core", "shell", "apps", "testing"] {
        search(root, Path::new(top), &mut tests)?;
    }
    table(&titles, &tests)
}

/// Adds the tests of a folder.
fn search(root: &Path, folder: &Path, tests: &mut Tests) -> Result<(), String> {
    let unreadable = |error: std::io::Error| format!("cannot read {}: {error}", folder.display());
    for entry in fs::read_dir(root.join(folder)).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let path = folder.join(entry.file_name());
        if entry.file_type().map_err(unreadable)?.is_dir() {
            if entry.file_name() != "target" {
                search(root, &path, tests)?;
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            count_tests(
                &path,
                &fs::read_to_string(root.join(&path)).map_err(unreadable)?,
                tests,
            )?;
        }
    }
    Ok(())
}

/// Adds the tests in the text of one source file.
fn count_tests(path: &Path, text: &str, tests: &mut Tests) -> Result<(), String> {
    let places: Vec<_> = PLACES
        .iter()
        .filter(|(prefix, _)| path.starts_with(prefix))
        .collect();

    for number in scenarios(text) {
        if places.is_empty() {
            return Err(format!(
                "{}: tests of scenarios have no place here",
                path.display()
            ));
        }

        for (_, place) in &places {
            let counts = tests.entry(number).or_default();
            *counts.entry(place).or_default() += 1;
        }
    }
    Ok(())
}

/// Returns the scenario of each test whose comment has a line such as "Fault scenario FS-47."
fn scenarios(text: &str) -> Vec<u32> {
    let mut found = Vec::new();
    let mut cited = None;
    for line in text.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix("/// Fault scenario FS-") {
            cited = rest.trim_end_matches('.').parse::<u32>().ok();
        } else if line == "#[test]" {
            found.extend(cited.take());
        } else if !line.starts_with("#[") && !line.starts_with("//") {
            cited = None;
        }
    }
    found
}

fn table(titles: &Titles, tests: &Tests) -> Result<String, String> {
    let mut text = String::new();
    let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
    let mut seen = BTreeSet::new();

    for section in &titles.section {
        text += &format!(
            "### {}\n\n{}",
            section.name,
            header(["Scenario", "Description", "Status", "Tested in"])
        );

        for (number, scenario) in in_order(section)? {
            let (title, with) = match scenario {
                Scenario::Title(title) => (title, section.with.as_ref()),
                Scenario::Waits { title, with } => (title, Some(with)),
            };
            if !seen.insert(number) {
                return Err(format!("{TITLES}: FS-{number:02} is there twice"));
            }

            let places = tests.get(&number).cloned().unwrap_or_default();
            let (state, sum) = state(titles, number, with, &places);
            *sums.entry(sum).or_default() += 1;
            text += &row([
                format!("FS-{number:02}"),
                title.clone(),
                state,
                list_places(&places),
            ]);
        }
        text += "\n";
    }

    if !seen.iter().copied().eq(1..=LAST) {
        return Err(format!("{TITLES} must have FS-01 to FS-{LAST}"));
    }
    if let Some(number) = tests.keys().find(|number| !seen.contains(number)) {
        return Err(format!(
            "a test cites FS-{number:02}, and there is no such scenario"
        ));
    }

    let sums: Vec<String> = sums
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    Ok(format!("{}.\n\n{text}", sums.join(", ")))
}

/// Returns the scenarios of a section, sorted by number.
fn in_order(section: &Section) -> Result<Vec<(u32, &Scenario)>, String> {
    let mut scenarios = Vec::new();
    for (key, scenario) in &section.scenarios {
        let number = key.parse().map_err(|_| format!("{TITLES}: `{key}`"))?;
        scenarios.push((number, scenario));
    }

    scenarios.sort_unstable_by_key(|(number, _)| *number);
    Ok(scenarios)
}

/// Lists where a scenario is tested, with the number of tests if there are several.
fn list_places(places: &BTreeMap<&str, u64>) -> String {
    let mut names = Vec::new();
    for (&place, &count) in places {
        if count == 1 {
            names.push(place.to_owned());
        } else {
            names.push(format!("{place} ({count})"));
        }
    }
    names.join(", ")
}

/// Returns a scenario's status in the table, and the category under which the summary counts it.
fn state(
    titles: &Titles,
    number: u32,
    with: Option<&String>,
    places: &BTreeMap<&str, u64>,
) -> (String, &'static str) {
    if places.is_empty() {
        return match with {
            Some(with) => (format!("needs {with}"), "waiting for a feature"),
            None => ("open".to_owned(), "open"),
        };
    }

    let mut missing: Vec<&str> = Vec::new();
    if let Some(untested) = titles.rest.get(&number.to_string()) {
        missing.push(untested);
    }
    if !places.contains_key(SIMULATOR) {
        missing.push("not in the simulator");
    }
    if titles.process.contains(&number) && !places.contains_key(BINARY) {
        missing.push("not on the real binary");
    }

    if missing.is_empty() {
        ("covered".to_owned(), "covered")
    } else {
        (format!("partly ({})", missing.join("; ")), "partly covered")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_comments_of_tests_count() {
        let lines = [
            "/// Fault scenario FS-01.",
            "fn a_helper() {}",
            "#[test]",
            "fn without_a_scenario() {}",
            "/// Fault scenario FS-47.",
            "#[test]",
            "fn killed() {}",
            "    /// Fault scenario FS-100.",
            "    // Why.",
            "    #[expect(x)]",
            "    #[test]",
            "    fn nested() {}",
        ];
        assert_eq!(scenarios(&lines.join("\n")), [47, 100]);
    }

    fn titles(process: &[u32]) -> Titles {
        let scenarios = (1..=LAST).map(|number| {
            let scenario = match number {
                3 => Scenario::Waits {
                    title: "third".to_owned(),
                    with: "lanes".to_owned(),
                },
                _ => Scenario::Title(format!("title {number}")),
            };
            (number.to_string(), scenario)
        });

        Titles {
            process: process.iter().copied().collect(),
            rest: BTreeMap::from([("4".to_owned(), "half of it comes later".to_owned())]),
            section: vec![Section {
                name: "All".to_owned(),
                with: None,
                scenarios: scenarios.collect(),
            }],
        }
    }

    #[test]
    fn a_scenario_is_proved_where_it_belongs_or_the_table_says_what_is_missing() {
        let places = |places: &[&'static str]| {
            places
                .iter()
                .map(|place| (*place, 1))
                .collect::<BTreeMap<_, _>>()
        };
        let tests = Tests::from([
            (1, places(&[SIMULATOR])),
            (2, places(&["queue", SIMULATOR])),
            (4, places(&[SIMULATOR])),
            (5, BTreeMap::from([("queue", 2)])),
        ]);

        let text = table(&titles(&[2]), &tests).expect("all numbers are there");

        for total in ["1 covered", "3 partly covered", "95 open", "1 wait"] {
            assert!(text.contains(total), "{total}: {text}");
        }

        for line in [
            "| FS-01 | title 1 | covered | simulator |",
            "| FS-02 | title 2 | partly (not on the real binary) | queue, simulator |",
            "| FS-03 | third | needs lanes |  |",
            "| FS-04 | title 4 | partly (half of it comes later) | simulator |",
            "| FS-05 | title 5 | partly (not in the simulator) | queue (2) |",
            "| FS-100 | title 100 | open |  |",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }

    #[test]
    fn numbers_that_do_not_fit_are_told() {
        let tests = Tests::from([(101, BTreeMap::from([(SIMULATOR, 1)]))]);
        assert!(
            table(&titles(&[]), &tests)
                .expect_err("no such scenario")
                .contains("FS-101")
        );

        let mut few = titles(&[]);
        few.section[0].scenarios.remove("77");
        assert!(
            table(&few, &Tests::new())
                .expect_err("one is missing")
                .contains("FS-100")
        );
    }
}
