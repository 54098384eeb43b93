//! `cargo xtask mutants`: runs `cargo-mutants` on the files that decide a message's fate, and checks
//! that the tests notice its changes.

use crate::workspace::{self, Metadata};
use crate::{command, durability, tools};
use std::fs;
use std::path::Path;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask mutants [entry|confirms|settle…] [--only REGEX] [--record]

  --only REGEX  try only the mutants whose description matches
  --record      replace the result of each subject in docs/internals/mutants.md
";

const MIN_KILLED_PERCENT: usize = 90;
/// The exit codes of a complete run: all mutants were caught, some were missed, or some hung.
const COMPLETE: [i32; 3] = [0, 2, 3];

/// A file to mutate. The tests of its package judge each mutant.
struct Subject {
    name: &'static str,
    package: &'static str,
    file: &'static str,
}

const SUBJECTS: [Subject; 3] = [
    Subject {
        name: "entry",
        package: "packhorse-queue",
        file: "core/queue/src/entry.rs",
    },
    Subject {
        name: "confirms",
        package: "packhorse-engine",
        file: "core/engine/src/storage/confirms.rs",
    },
    Subject {
        name: "settle",
        package: "packhorse-queue",
        file: "core/queue/src/settle.rs",
    },
];

/// The totals in the tool's `outcomes.json`.
#[derive(serde::Deserialize)]
struct Counts {
    caught: usize,
    timeout: usize,
    missed: usize,
    unviable: usize,
}

/// Runs the task.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut names = arguments.to_vec();
    let only = command::take(&mut names, "--only")?;
    let record = command::take_flag(&mut names, "--record");
    if record && only.is_some() {
        return Err(
            "--record needs all mutants of a subject, so it cannot be combined with --only"
                .to_owned(),
        );
    }

    let root = workspace::root();
    let mut total_killed = 0;
    let mut total = 0;
    for subject in select(&names)? {
        let run = durability::Run::of(subject.name);
        let counts = subject.mutate(&root, only.as_deref())?;
        let killed = counts.caught + counts.timeout;
        total_killed += killed;
        total += killed + counts.missed;

        let result = format!(
            "`{}`: {killed} killed, {} survived, {} did not compile.",
            subject.file, counts.missed, counts.unviable
        );
        println!("{result}");
        if record {
            durability::record_detection(&root, &run, &result)?;
        }
    }

    if total_killed * 100 < total * MIN_KILLED_PERCENT {
        return Err(format!(
            "at least {MIN_KILLED_PERCENT} % of the mutants must be killed, got {total_killed} of {total}"
        ));
    }
    Ok(())
}

fn select(names: &[String]) -> Result<Vec<&'static Subject>, String> {
    if names.is_empty() {
        return Ok(SUBJECTS.iter().collect());
    }

    let find = |name: &String| {
        let subject = SUBJECTS.iter().find(|subject| subject.name == name);
        subject.ok_or_else(|| format!("there is no subject `{name}`\n\n{USAGE}"))
    };
    names.iter().map(find).collect()
}

impl Subject {
    fn mutate(&self, root: &Path, only: Option<&str>) -> Result<Counts, String> {
        let target = Metadata::read(root)?.target;
        let output = target.join(format!("mutants-{}", self.name));

        let mut tool = command::in_workspace(tools::MUTANTS.install(&target)?, root);
        tool.args(["mutants", "--gitignore", "true", "--profile", "optimized"])
            .args(["--package", self.package, "--file", self.file])
            .arg("--output")
            .arg(&output)
            // Nobody reads the failing case.
            .env("PROPTEST_MAX_SHRINK_ITERS", "0");
        if let Some(pattern) = only {
            tool.args(["--re", pattern]);
        }
        tool.args(["--", "--", "--include-ignored"]);

        let status = tool
            .status()
            .map_err(|error| format!("cannot start cargo-mutants: {error}"))?;
        if !status.code().is_some_and(|code| COMPLETE.contains(&code)) {
            return Err(format!("cargo-mutants ended with {status}"));
        }

        let path = output.join("mutants.out/outcomes.json");
        let text = fs::read_to_string(&path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        serde_json::from_str(&text)
            .map_err(|error| format!("cannot parse {}: {error}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subject_exists() {
        for subject in SUBJECTS {
            assert!(
                workspace::root().join(subject.file).is_file(),
                "{}",
                subject.file
            );
        }
    }
}
