//! `cargo xtask tidy`: rules that the compiler does not know. Each rule is one module; this file runs them and prints.
//!
//! A finding names a place, the problem and the remedy. No rule changes a file.

mod citations;
pub(crate) mod coverage;
mod edges;
mod external;
mod layers;
mod links;
mod markdown;
mod sealed;
mod sources;
mod testcommand;
mod walks;

use crate::record::Record;
use crate::workspace::{self, Metadata};
use std::fmt;
use std::fs;
use std::path::Path;

/// Something that breaks a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    place: String,
    what: String,
    remedy: String,
}

impl Finding {
    /// Returns a finding with its place, problem and remedy.
    fn new(
        place: impl Into<String>,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding {
            place: place.into(),
            what: what.into(),
            remedy: remedy.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {}: {}\n      {}", self.place, self.what, self.remedy)
    }
}

/// The files and metadata that the rules inspect.
struct Tree<'a> {
    root: &'a Path,
    files: Vec<String>,
    metadata: &'a Metadata,
}

impl Tree<'_> {
    /// Returns a file's text. An error becomes a finding of the rule that needs the file.
    fn read(&self, file: &str) -> Result<String, String> {
        let bytes = fs::read(self.root.join(file))
            .map_err(|error| format!("cannot read {file}: {error}"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the files whose names have this suffix.
    fn ending<'t>(&'t self, end: &'t str) -> impl Iterator<Item = &'t str> {
        self.files
            .iter()
            .map(String::as_str)
            .filter(move |file| file.ends_with(end))
    }
}

type Check = fn(&Tree<'_>) -> Result<Vec<Finding>, String>;

const RULES: &[(&str, Check)] = &[
    ("edges between crates are the documented ones", edges::check),
    (
        "broker modules import only downward, and only their own protocol",
        layers::check,
    ),
    ("the large types keep their fields private", sealed::check),
    ("the functions of the walks exist", walks::check),
    ("every source file says what it owns", sources::headers),
    (
        "crates without the standard library stay so",
        sources::without_std,
    ),
    ("an ignored test says what it needs", sources::ignored_tests),
    (
        "no address of a registry or of this machine",
        sources::hosts,
    ),
    (
        "external dependencies have their line in docs/decisions",
        external::check,
    ),
    ("paths in documents exist", links::check),
    ("cited pages are in the repository", citations::check),
    (
        "the README's test command is what CI runs",
        testcommand::check,
    ),
];

/// The findings of each rule.
pub(crate) struct Report {
    results: Vec<(&'static str, Vec<Finding>)>,
    notes: String,
}

impl Report {
    /// Returns the number of rules that were checked.
    pub(crate) fn rules(&self) -> u64 {
        self.results.len() as u64
    }

    /// Returns the number of rules that are broken.
    pub(crate) fn failed(&self) -> u64 {
        self.results
            .iter()
            .filter(|(_, findings)| !findings.is_empty())
            .count() as u64
    }

    /// Rules, findings and notes for people.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        for (rule, findings) in &self.results {
            text.push_str(&format!(
                "{} {rule}\n",
                if findings.is_empty() { "ok  " } else { "FAIL" }
            ));
            for finding in findings {
                text.push_str(&format!("{finding}\n"));
            }
        }
        text.push_str(&self.notes);
        text
    }
}

/// Looks at everything. `Err`: a rule could not be looked at.
pub(crate) fn check(root: &Path, metadata: &Metadata) -> Result<Report, String> {
    let tree = Tree {
        root,
        files: workspace::files(root)?,
        metadata,
    };
    let mut results = Vec::new();

    for (rule, check) in RULES {
        let findings = check(&tree)
            .unwrap_or_else(|error| vec![Finding::new("tidy", error, "Mend that first.")]);
        results.push((*rule, findings));
    }

    Ok(Report {
        results,
        notes: String::new(),
    })
}

/// Checks all rules, and the last complete test run if there was one.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if let Some(argument) = arguments.first() {
        return Err(format!("tidy takes no argument, not `{argument}`"));
    }
    let root = workspace::root();
    let metadata = Metadata::read(&root)?;
    let mut report = check(&root, &metadata)?;
    match Record::read(&metadata.target)? {
        Some(record) => report
            .results
            .push((coverage::RULE, coverage::check(&root, &metadata, &record)?)),
        None => report.notes.push_str(
            "note: no complete run of `cargo xtask test` yet, so it is not known what it covers\n",
        ),
    }

    print!("{}", report.text());
    match report.failed() {
        0 => Ok(()),
        failed => Err(format!(
            "{failed} rules of tidy are broken; each finding says what to do"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_rule_is_counted_and_its_remedy_printed() {
        let finding = Finding::new("core/x", "is wrong", "Mend it.");
        let report = Report {
            results: vec![("a", vec![]), ("b", vec![finding])],
            notes: String::new(),
        };
        assert_eq!(report.rules(), 2);
        assert_eq!(report.failed(), 1);
        assert_eq!(
            report.text(),
            "ok   a\nFAIL b\n  core/x: is wrong\n      Mend it.\n"
        );
    }
}
