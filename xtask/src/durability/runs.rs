//! The latest result of each durability experiment: stored in `docs/internals/durability.toml` and rendered as Markdown.

use super::{header, row};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The file of results.
pub(super) const DATA: &str = "docs/internals/durability.toml";

const HEADER: &str = "# The latest result of each experiment, shown in durability-report.md. `--record` replaces an entry.\n\n";

/// The result of one experiment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Run {
    /// The name of the experiment, such as `power cuts`.
    pub(crate) kind: String,
    /// The day, `2026-11-30`.
    pub(crate) date: String,
    /// The commit that was run.
    pub(crate) commit: String,
    /// Whether the tree was not exactly that commit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) dirty: bool,
    /// The seeds, for people: `1–20`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) seeds: String,
    /// How much was done: a name and a number each, in the order in which they are to be shown.
    pub(crate) counts: Vec<(String, u64)>,
    /// Faults while work was in flight, by kind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) faults: Vec<(String, u64)>,
    /// Broken invariants, and whatever else was broken.
    pub(crate) violations: u64,
    /// The findings, one sentence each.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) found: Vec<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Run {
    /// Returns a run of this kind with today's date and the current commit, but no results yet.
    pub(crate) fn of(kind: &str) -> Run {
        let root = crate::workspace::root();
        let git = |arguments: &[&str]| crate::workspace::git(&root, arguments).ok();
        let seconds = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        Run {
            kind: kind.to_owned(),
            date: date(seconds),
            commit: git(&["rev-parse", "--short=7", "HEAD"])
                .unwrap_or_else(|| "unknown".to_owned()),
            // Changes to the recorded results do not affect the code that was run.
            dirty: git(&["status", "--porcelain", "--", ".", ":!docs"])
                .is_none_or(|changes| !changes.is_empty()),
            ..Run::default()
        }
    }

    /// Describes when and on which commit the run was made.
    pub(crate) fn provenance(&self) -> String {
        format!(
            "Run on {} at commit {}{}",
            self.date,
            self.commit,
            if self.dirty {
                " with local changes"
            } else {
                ""
            }
        )
    }
}

/// Formats a Unix time as a UTC date.
fn date(seconds: u64) -> String {
    format!(
        "{:.10}",
        humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
    )
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    run: Vec<Run>,
}

/// Reads all stored results.
pub(super) fn read(root: &Path) -> Result<Vec<Run>, String> {
    let file: File =
        toml::from_str(&super::read(root, DATA)?).map_err(|error| format!("{DATA}: {error}"))?;
    Ok(file.run)
}

/// Stores a result in place of the previous one of its experiment.
pub(super) fn replace(root: &Path, run: &Run) -> Result<(), String> {
    let mut runs = read(root)?;
    match runs.iter_mut().find(|stored| stored.kind == run.kind) {
        Some(stored) => *stored = run.clone(),
        None => runs.push(run.clone()),
    }
    let text = toml::to_string(&File { run: runs }).map_err(|error| format!("{DATA}: {error}"))?;
    fs::write(root.join(DATA), format!("{HEADER}{text}"))
        .map_err(|error| format!("cannot write {DATA}: {error}"))
}

/// Returns a table with a row for each experiment, followed by their findings.
pub(super) fn render(runs: &[Run]) -> String {
    let mut text = header(["Experiment", "Size", "Violations", "Run"]);
    for run in runs {
        let name = run.kind[..1].to_uppercase() + &run.kind[1..];
        let provenance = run.provenance().replace("Run on ", "");
        text += &row([
            name,
            describe_size(run),
            grouped(run.violations),
            provenance,
        ]);
    }

    for run in runs {
        for found in &run.found {
            text += &format!("\n- {}: {found}", run.kind);
        }
    }
    text
}

fn describe_size(run: &Run) -> String {
    /// The counts that say how large a run was. The data file has the others.
    const SIZES: [&str; 5] = ["seeds", "messages", "confirmed", "sent", "committed"];

    let mut parts = Vec::new();
    let mut counts_crashes = false;
    for (name, count) in &run.counts {
        let is_crash_count = name.ends_with(" counted");
        counts_crashes |= is_crash_count;
        if is_crash_count || SIZES.contains(&name.as_str()) {
            parts.push(format!(
                "{} {}",
                grouped(*count),
                name.trim_end_matches(" counted")
            ));
        }
    }

    let other = if counts_crashes { "other " } else { "" };
    let faults = run.faults.iter().map(|(_, count)| count).sum();
    parts.push(format!("{} {other}faults", grouped(faults)));
    parts.join(", ")
}

/// Formats a number with commas between thousands.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(|group| str::from_utf8(group).unwrap_or(""))
        .collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(date: &str, seeds: u64) -> Run {
        Run {
            kind: "sim seeds".to_owned(),
            date: date.to_owned(),
            commit: "abc".to_owned(),
            seeds: "1–9".to_owned(),
            counts: vec![
                ("seeds".to_owned(), seeds),
                ("events".to_owned(), 1_234_567),
            ],
            faults: vec![("pause".to_owned(), 5)],
            violations: 1,
            found: vec!["a \"bug\", and\nmore".to_owned()],
            ..Run::default()
        }
    }

    #[test]
    fn a_result_replaces_the_previous_one_of_its_experiment() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        fs::create_dir_all(folder.path().join("docs/internals")).expect("writable");
        fs::write(folder.path().join(DATA), "# Head\n").expect("writable");

        let other = Run {
            kind: "kills".to_owned(),
            ..sample("2026-01-01", 3)
        };
        let runs = [
            sample("2026-01-01", 1),
            other,
            Run {
                dirty: true,
                ..sample("2026-01-02", 2)
            },
        ];

        for run in &runs {
            replace(folder.path(), run).expect("it can be read");
        }
        assert_eq!(
            read(folder.path()),
            Ok(vec![runs[2].clone(), runs[1].clone()])
        );

        fs::write(folder.path().join(DATA), "[[run]]\nkind = 5\n").expect("writable");
        replace(folder.path(), &runs[0]).expect_err("what is there is no run");
    }

    #[test]
    fn each_experiment_has_a_row_and_its_findings_follow() {
        let other = Run {
            kind: "kills".to_owned(),
            counts: Vec::new(),
            faults: Vec::new(),
            found: Vec::new(),
            ..sample("2026-01-01", 0)
        };

        let text = render(&[
            Run {
                dirty: true,
                ..sample("2026-01-02", 20_000)
            },
            other,
        ]);
        let expected = "| Sim seeds | 20,000 seeds, 5 faults | 1 | 2026-01-02 at commit abc with local changes |\n\
            | Kills | 0 faults | 1 | 2026-01-01 at commit abc |\n\n- sim seeds: a \"bug\", and\nmore";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn days_and_numbers() {
        assert_eq!(date(0), "1970-01-01");
        assert_eq!(date(951_782_399), "2000-02-28");
        assert_eq!(date(951_782_400), "2000-02-29");
        assert_eq!(date(1_796_000_000), "2026-11-30");
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(grouped),
            ["0", "999", "1,000", "1,234,567"]
        );
    }

    #[test]
    fn a_run_of_today_knows_its_commit() {
        let run = Run::of("kills");
        assert_eq!(run.kind.as_str(), "kills");
        assert_eq!(run.date.len(), 10);
        assert!(!run.commit.is_empty());
    }
}
