//! `cargo xtask durability`: writes the generated parts of the pages on durability; with `--check` compares them.
//!
//! Also stores the results of tasks that run with `--record`.

mod runs;
mod scenarios;

pub(crate) use runs::Run;

use crate::{command, workspace};
use serde::Deserialize;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Returns the text for a generated part.
type Generator = fn(&Path) -> Result<String, String>;

/// Each page with the name of its generated part.
const PAGES: [(&str, &str, Generator); 2] = [
    ("docs/reference/durability-report.md", "runs", |root| {
        Ok(runs::render(&runs::read(root)?))
    }),
    (
        "docs/reference/fault-scenarios.md",
        "scenarios",
        scenarios::render,
    ),
];

/// Generates the pages. With `--check`, fails instead if one is out of date.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let root = workspace::root();
    match arguments {
        [] => write(&root),
        [flag] if flag == "--check" => check(&root),
        _ => Err("usage: cargo xtask durability [--check]".to_owned()),
    }
}

/// Replaces the stored result of an experiment and regenerates the page.
pub(crate) fn record(run: &Run) -> Result<(), String> {
    let root = workspace::root();
    runs::replace(&root, run)?;
    write(&root)
}

/// Replaces the section of `docs/internals/mutants.md` that is named by the kind of `run`.
pub(crate) fn record_detection(root: &Path, run: &Run, result: &str) -> Result<(), String> {
    const DETECTION: &str = "docs/internals/mutants.md";
    let page = put(
        &read(root, DETECTION)?,
        &run.kind,
        &format!("{}.\n\n{result}", run.provenance()),
    )?;
    fs::write(root.join(DETECTION), page)
        .map_err(|error| format!("cannot write {DETECTION}: {error}"))
}

/// Fails if a page differs from what its sources and data generate.
pub(crate) fn check(root: &Path) -> Result<(), String> {
    for (path, part, generate) in PAGES {
        let page = read(root, path)?;
        if page != put(&page, part, &generate(root)?)? {
            return Err(format!(
                "{path} does not match the tests and {}: run `cargo xtask durability`",
                runs::DATA
            ));
        }
    }
    Ok(())
}

/// Runs a harness with `--report PATH` and records the result that it writes there.
pub(crate) fn watch(kind: &str, report: &Path, program: &mut Command) -> Result<(), String> {
    // Note the commit before the run, because others may be made meanwhile.
    let run = Run::of(kind);
    if let Some(folder) = report.parent() {
        fs::create_dir_all(folder)
            .map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
    }

    let _ = fs::remove_file(report);
    let ended = command::watch(program.arg("--report").arg(report));
    // One that found something is kept as well; one that never came to a verdict has nothing to keep.
    match fs::read_to_string(report) {
        Ok(text) => record(&filled(run, &text)?)?,
        Err(error) => println!("not recorded: {}: {error}", report.display()),
    }
    ended
}

/// Completes `run` with the results in a harness's JSON report.
fn filled(run: Run, report: &str) -> Result<Run, String> {
    #[derive(Deserialize)]
    struct Report {
        seeds: String,
        counts: Vec<(String, u64)>,
        faults: Vec<(String, u64)>,
        violations: u64,
        found: Vec<String>,
    }

    let report: Report =
        serde_json::from_str(report).map_err(|error| format!("the report of a run: {error}"))?;
    Ok(Run {
        seeds: report.seeds,
        counts: report.counts,
        faults: report.faults,
        violations: report.violations,
        found: report.found,
        ..run
    })
}

/// Writes the pages.
pub(crate) fn write(root: &Path) -> Result<(), String> {
    PAGES.into_iter().try_for_each(|(path, part, generate)| {
        let page = put(&read(root, path)?, part, &generate(root)?)?;
        fs::write(root.join(path), page).map_err(|error| format!("cannot write {path}: {error}"))
    })
}

/// Replaces the text between the markers `<!-- name:begin -->` and `<!-- name:end -->`.
fn put(page: &str, name: &str, text: &str) -> Result<String, String> {
    let [begin, end] = ["begin", "end"].map(|what| format!("<!-- {name}:{what} -->\n"));
    let parts = page
        .split_once(&begin)
        .and_then(|(before, rest)| Some((before, rest.split_once(&end)?.1)));
    let (before, after) = parts.ok_or_else(|| {
        format!(
            "the report lacks the markers `{}` and `{}`",
            begin.trim(),
            end.trim()
        )
    })?;
    Ok(format!("{before}{begin}\n{}\n\n{end}{after}", text.trim()))
}

fn read(root: &Path, path: &str) -> Result<String, String> {
    std::fs::read_to_string(root.join(path)).map_err(|error| format!("cannot read {path}: {error}"))
}

/// Formats a row of a Markdown table.
fn row(cells: impl IntoIterator<Item = String>) -> String {
    format!(
        "| {} |\n",
        cells.into_iter().collect::<Vec<_>>().join(" | ")
    )
}

/// Formats the header of a Markdown table.
fn header<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
    let lines = names.iter().map(|_| "---".to_owned()).collect::<Vec<_>>();
    row(names) + &row(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stands_between_markers_is_replaced_and_nothing_else() {
        let page = "a\n<!-- runs:begin -->\nold\n<!-- runs:end -->\nb\n";
        let new = put(page, "runs", "\nnew\n").expect("both markers are there");
        assert_eq!(
            new,
            "a\n<!-- runs:begin -->\n\nnew\n\n<!-- runs:end -->\nb\n"
        );
        assert_eq!(put(&new, "runs", "new"), Ok(new.clone()), "again the same");
        let error =
            put("a\n<!-- runs:begin -->\nold\n", "runs", "new").expect_err("the end is missing");
        assert!(error.contains("markers"), "{error}");
    }

    #[test]
    fn a_report_becomes_a_run() {
        let text = r#"{"seeds":"1–2","counts":[["kills counted",9]],"faults":[["pause",3]],"violations":1,"found":["x"]}"#;
        let empty = Run {
            kind: "kills".to_owned(),
            ..Run::default()
        };

        let run = filled(empty, text).expect("all is there");
        assert_eq!(run.kind, "kills");
        assert_eq!(run.seeds, "1–2");
        assert_eq!(run.violations, 1);
        assert_eq!(run.counts, [("kills counted".to_owned(), 9)]);
        assert_eq!(run.faults, [("pause".to_owned(), 3)]);

        filled(Run::default(), "{}").expect_err("nothing is there");
    }

    #[test]
    fn tables_are_markdown() {
        assert_eq!(header(["a", "b"]), "| a | b |\n| --- | --- |\n");
        assert_eq!(row(["1".to_owned(), String::new()]), "| 1 |  |\n");
    }
}
