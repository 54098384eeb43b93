//! The steps of `cargo xtask test`, cheapest first, and the state that they share.
//!
//! A step returns its counts and, on failure, the text to show. The `test` module selects and times the steps.

mod background;
mod build;
mod console;
mod harnesses;
mod inputs;
mod nextest;
mod unit;

pub(crate) use inputs::has_passed;

use crate::record::Record;
use crate::workspace::{self, Metadata};
use crate::{codegen, command, dist, readme, rustc_wrapper, tidy};
use build::Built;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::thread::JoinHandle;
use std::time::{SystemTime, UNIX_EPOCH};

/// One step.
pub(crate) struct Step {
    /// The name that selects the step on the command line.
    pub(crate) name: &'static str,
    /// One line for people.
    pub(crate) what: &'static str,
    /// Whether `--quick` keeps it.
    pub(crate) quick: bool,
    /// Does it.
    pub(crate) run: fn(&mut Context) -> Result<Outcome, String>,
}

/// The counts depend on the compiler and the C library, so a complete run checks them only on request.
pub(crate) const INSTRUCTIONS: Step = Step {
    name: "instructions",
    what: "instruction counts, within 3 %",
    quick: false,
    run: harnesses::instructions,
};

/// The steps of a complete run, in order.
pub(crate) const STEPS: &[Step] = &[
    Step {
        name: "fmt",
        what: "formatting",
        quick: true,
        run: fmt,
    },
    Step {
        name: "tidy",
        what: "repository rules: documents and dependencies",
        quick: true,
        run: tidy_rules,
    },
    Step {
        name: "codegen",
        what: "generated files are up to date",
        quick: true,
        run: generated,
    },
    Step {
        name: "shellcheck",
        what: "lints of the packaging scripts",
        quick: true,
        run: shellcheck,
    },
    Step {
        name: "build",
        what: "all crates with their tests and examples",
        quick: true,
        run: build_all,
    },
    Step {
        name: "clippy",
        what: "lints of the test builds",
        quick: true,
        run: build::clippy,
    },
    Step {
        name: "processes",
        what: "tests of the shell and of real processes",
        quick: true,
        run: unit::processes,
    },
    Step {
        name: "doc-tests",
        what: "examples in the documentation of the crates",
        quick: true,
        run: unit::documentation,
    },
    Step {
        name: "readme",
        what: "the binary accepts the documented commands",
        quick: true,
        run: command_lines,
    },
    Step {
        name: "packages",
        what: "the tarball and the Debian package install",
        quick: false,
        run: packages,
    },
    Step {
        name: "failpoints",
        what: "scenarios that inject faults",
        quick: false,
        run: unit::failpoints,
    },
    Step {
        name: "sim",
        what: "simulated brokers, clients and faults",
        quick: false,
        run: harnesses::simulate,
    },
    Step {
        name: "crash",
        what: "kills, power cuts and failed flushes",
        quick: false,
        run: harnesses::crashes,
    },
    Step {
        name: "selectors",
        what: "selectors agree with Artemis's",
        quick: false,
        run: harnesses::selectors,
    },
    Step {
        name: "interop",
        what: "foreign clients against the broker",
        quick: false,
        run: harnesses::interop,
    },
    Step {
        name: "openwire",
        what: "the ActiveMQ client against the broker",
        quick: false,
        run: harnesses::openwire,
    },
    Step {
        name: "differential",
        what: "three other brokers, a cluster and a replica set agree",
        quick: false,
        run: harnesses::differential,
    },
    Step {
        name: "ledger",
        what: "real applications lose nothing",
        quick: false,
        run: harnesses::ledger,
    },
    Step {
        name: "console",
        what: "the web console in Chromium, and its lints",
        quick: false,
        run: console::browser,
    },
    Step {
        name: "access",
        what: "OIDC, LDAP, one port and HAProxy",
        quick: false,
        run: console::access,
    },
    Step {
        name: "chart",
        what: "the Helm chart installs and its pods work",
        quick: false,
        run: console::chart,
    },
    Step {
        name: "bench-clients",
        what: "lints of the benchmark's clients",
        quick: false,
        run: build::bench_clients,
    },
    // A complete run begins the following steps early, in the background.
    Step {
        name: "unit",
        what: "tests in virtual time",
        quick: true,
        run: unit::unit,
    },
    Step {
        name: "clippy-plain",
        what: "lints of the release configuration",
        quick: true,
        run: build::clippy_plain,
    },
    Step {
        name: "crash-points",
        what: "journal recovery after crashes",
        quick: true,
        run: harnesses::crash_points,
    },
];

/// Steps that run only when named, as `cargo xtask campaign` does.
pub(crate) const ON_REQUEST: &[Step] = &[
    Step {
        name: "planted",
        what: "every planted fault is detected",
        quick: false,
        run: harnesses::planted,
    },
    Step {
        name: "client-peers",
        what: "the client on Artemis and RabbitMQ",
        quick: false,
        run: harnesses::client,
    },
    Step {
        name: "monitoring",
        what: "Prometheus, promtool and schemathesis",
        quick: false,
        run: console::monitoring,
    },
    Step {
        name: "postgres",
        what: "the PostgreSQL scenarios at full size",
        quick: false,
        run: unit::postgres,
    },
    Step {
        name: "scenarios",
        what: "the longest scenarios of the simulator and of real clusters",
        quick: false,
        run: unit::long_scenarios,
    },
    Step {
        name: "properties",
        what: "the property tests with a new seed",
        quick: false,
        run: unit::properties,
    },
    INSTRUCTIONS,
];

/// Counts of a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Checks that held.
    pub(crate) passed: u64,
    /// Checks that did not.
    pub(crate) failed: u64,
    /// Checks left out, with a reason in the output.
    pub(crate) skipped: u64,
    /// The text to show on failure.
    pub(crate) text: String,
    /// The names of the failed tests, if the step knows them.
    pub(crate) failures: Vec<String>,
    /// The location and first line of each panic in a failed test.
    pub(crate) panics: Vec<String>,
}

impl Outcome {
    /// Returns the outcome of a step that is a single passed check.
    pub(crate) fn one() -> Outcome {
        Outcome {
            passed: 1,
            ..Outcome::default()
        }
    }

    /// Formats the counts.
    pub(crate) fn describe(&self) -> String {
        match (self.failed, self.skipped) {
            (0, 0) => format!("{} passed", self.passed),
            (0, skipped) => format!("{} passed, {skipped} skipped", self.passed),
            (failed, skipped) => {
                format!("{} passed, {failed} failed, {skipped} skipped", self.passed)
            }
        }
    }
}

/// State shared by the steps of one run.
pub(crate) struct Context {
    root: PathBuf,
    metadata: Metadata,
    logs: PathBuf,
    ci: bool,
    passed_on: Vec<String>,
    built: OnceLock<Result<Built, String>>,
    installing: Option<JoinHandle<()>>,
    /// The background commands that were started early, by name.
    background: BTreeMap<&'static str, background::Running>,
    /// Whether the harnesses run a short sample. A step that was named runs at its larger size.
    pub(crate) sample: bool,
    /// Whether all steps run, so that the work of later ones can begin early.
    pub(crate) is_complete: bool,
    /// Whether the build must include the tests of the step `unit`.
    needs_unit_tests: bool,
    /// The steps of this run.
    planned: Vec<&'static str>,
    /// Whether the tests that need tools or root run too. They fail if those are missing.
    pub(crate) include_ignored: bool,
    /// The packages whose tests run; `None` selects all.
    pub(crate) packages: Option<BTreeSet<String>>,
    /// The record of what has run so far.
    pub(crate) record: Record,
}

impl Context {
    /// `passed_on` holds extra arguments for the program that a step starts.
    pub(crate) fn new(root: PathBuf, metadata: Metadata, passed_on: Vec<String>) -> Context {
        Context {
            logs: metadata.target.join("xtask").join("logs"),
            root,
            metadata,
            ci: command::is_ci(),
            passed_on,
            built: OnceLock::new(),
            installing: None,
            background: BTreeMap::new(),
            sample: false,
            is_complete: false,
            needs_unit_tests: true,
            planned: Vec::new(),
            include_ignored: true,
            packages: None,
            record: Record::default(),
        }
    }

    /// Notes the steps of this run, so that it builds and starts only what they need.
    pub(crate) fn plan(&mut self, steps: &[&'static Step]) {
        self.planned = steps.iter().map(|step| step.name).collect();
        self.needs_unit_tests = ["unit", "properties"]
            .iter()
            .any(|name| self.planned.contains(name))
            || !has_passed(&self.root, "unit");

        if !self.needs_unit_tests {
            let members = self.metadata.members();
            let passed = members.filter(|package| unit::uses_virtual_time(package));
            let names = passed.map(|package| package.name.clone());
            self.record.passed_earlier = names.collect();
        }
    }

    /// Runs a step. In CI, a step that skips anything fails.
    pub(crate) fn run(&mut self, step: &Step) -> Result<Outcome, String> {
        let digest = inputs::digest(&self.root, step.name);
        let outcome = (step.run)(self)?;

        let Outcome {
            failed, skipped, ..
        } = outcome;
        if self.ci && failed == 0 && skipped > 0 {
            return Err(format!(
                "{skipped} skipped, but nothing may be skipped with CI=true"
            ));
        }

        let is_whole = self.passed_on.is_empty() && self.packages.is_none();
        let has_passed_whole = is_whole && failed == 0 && skipped == 0;
        if has_passed_whole && let Some(digest) = digest {
            inputs::record_pass(&self.root, step.name, digest)?;
        }
        Ok(outcome)
    }

    fn cargo(&self, name: &str, arguments: &[&str]) -> Result<command::Finished, String> {
        command::run(command::cargo(&self.root).args(arguments), &self.logs, name)
    }

    /// Reports that a tool is missing. That skips the step, except in CI, where it fails.
    fn missing(&self, what: &str, install: &str) -> Result<Outcome, String> {
        let text = format!("{what} is not installed: {install}");
        if self.ci {
            return Err(text);
        }
        println!("   SKIPPED: {text}");
        Ok(Outcome {
            skipped: 1,
            ..Outcome::default()
        })
    }

    /// Builds the workspace on first use. Only that first call returns the compiler's errors.
    fn built(&self) -> Result<&Built, String> {
        if let Some(Err(_)) = self.built.get() {
            return Err("   not run, because the build failed".to_owned());
        }
        self.built
            .get_or_init(|| Built::workspace(self))
            .as_ref()
            .map_err(Clone::clone)
    }

    fn is_selected(&self, package: &str) -> bool {
        self.packages
            .as_ref()
            .is_none_or(|packages| packages.contains(package))
    }
}

fn fmt(context: &mut Context) -> Result<Outcome, String> {
    if !context.cargo("fmt-version", &["fmt", "--version"])?.ok {
        return context.missing("rustfmt", "rustup component add rustfmt");
    }
    let finished = context.cargo(
        "fmt",
        &["fmt", "--all", "--check", "--", "--color", "never"],
    )?;
    finished
        .succeeded()
        .map_err(|text| format!("{text}\nRun `cargo fmt --all`."))?;
    Ok(Outcome::one())
}

fn tidy_rules(context: &mut Context) -> Result<Outcome, String> {
    if let Err(reason) = workspace::files(&context.root) {
        println!("   SKIPPED: tidy needs a git checkout: {reason}");
        return Ok(Outcome {
            skipped: 1,
            ..Outcome::default()
        });
    }

    let report = tidy::check(&context.root, &context.metadata)?;
    let failed = report.failed();
    Ok(Outcome {
        passed: report.rules() - failed,
        failed,
        text: report.text(),
        ..Outcome::default()
    })
}

fn generated(_: &mut Context) -> Result<Outcome, String> {
    codegen::run(&["--check".to_owned()])?;
    Ok(Outcome::one())
}

fn shellcheck(context: &mut Context) -> Result<Outcome, String> {
    if !command::is_installed("shellcheck") {
        return context.missing("shellcheck", "apt-get install shellcheck");
    }
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "shellcheck .ci/run packaging/debian/*.sh"])
        .current_dir(&context.root);
    command::run(&mut shell, &context.logs, "shellcheck")?
        .succeeded()
        .map(|_| Outcome::one())
}

fn packages(context: &mut Context) -> Result<Outcome, String> {
    let binary = context.built()?.program("packhorse")?.0.to_owned();
    dist::check_packages(&context.root, &context.metadata, &binary)
        .map_err(|error| error.to_string())
}

fn build_all(context: &mut Context) -> Result<Outcome, String> {
    context.built()?;
    if context.is_complete {
        harnesses::install_clients(context)?;

        let mut early = vec![harnesses::CRASH_POINTS, unit::UNIT];
        if rustc_wrapper::can_lint() {
            early.push(build::CLIPPY_PLAIN);
        }
        for commands in early {
            if context.planned.contains(&commands.name) {
                commands.start(context)?;
            }
        }
    }
    Ok(Outcome::one())
}

/// Returns a seed for a run that explores. A complete run uses fixed seeds.
fn seed_from_clock() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_secs() % 1_000_000_000
}

/// Starts the work of the step [`INSTRUCTIONS`] in the background.
pub(crate) fn start_instructions(context: &mut Context) -> Result<(), String> {
    if !command::is_installed("valgrind") {
        return Ok(());
    }
    harnesses::INSTRUCTIONS.start(context)
}

/// Returns the number before a word, as in `12 passed; 0 failed` or `12 passed, 0 failed`. Returns 0 if the word is
/// missing.
fn count_before(line: &str, word: &str) -> u64 {
    let words: Vec<&str> = line
        .split([' ', ';', ',', '.'])
        .filter(|part| !part.is_empty())
        .collect();
    words
        .windows(2)
        .find(|pair| pair[1] == word)
        .and_then(|pair| pair[0].parse().ok())
        .unwrap_or(0)
}

/// Reads a program's counts from its last line of the form `N passed, N failed`.
fn summary(finished: command::Finished) -> Result<Outcome, String> {
    let line = finished
        .output
        .lines()
        .rev()
        .find(|line| line.contains(" passed, ") && line.contains(" failed"));
    let Some(line) = line else {
        return Err(format!(
            "{}\n{}, without its line `N passed, N failed`",
            finished.tail(),
            finished.status
        ));
    };

    let count = |word: &str| count_before(line, word);
    let outcome = Outcome {
        passed: count("passed"),
        failed: count("failed"),
        skipped: count("skipped"),
        text: finished.tail(),
        failures: Vec::new(),
        panics: Vec::new(),
    };

    let status_fits_counts = finished.ok == (outcome.failed == 0);
    if status_fits_counts && outcome.passed + outcome.failed > 0 {
        Ok(outcome)
    } else {
        Err(format!(
            "{}\n{}, which does not fit `{line}`",
            finished.tail(),
            finished.status
        ))
    }
}

fn command_lines(context: &mut Context) -> Result<Outcome, String> {
    let (binary, _) = context.built()?.program("packhorse")?;
    let binary = binary.to_owned();
    let mut outcome = Outcome::default();

    for page in readme::PAGES {
        let text = fs::read_to_string(context.root.join(page))
            .map_err(|error| format!("cannot read {page}: {error}"))?;
        let commands = readme::commands(&text);
        if commands.is_empty() {
            return Err(format!("{page} shows no command line any more"));
        }

        for arguments in commands {
            let mut help = Command::new(&binary);
            help.args(&arguments).arg("--help");
            let finished = command::run(&mut help, &context.logs, "readme")?;
            if finished.ok {
                outcome.passed += 1;
            } else {
                outcome.failed += 1;
                let line = arguments.join(" ");
                outcome.text.push_str(&format!(
                    "{page} has `packhorse {line}`:\n{}\n",
                    finished.tail()
                ));
            }
        }
    }
    Ok(outcome)
}

/// Adds up the parts of a step. A part without an outcome fails the step, and the error includes the other parts.
fn joined(parts: Vec<Result<Outcome, String>>) -> Result<Outcome, String> {
    let mut sum = Outcome::default();
    let mut judged = true;
    let mut texts = Vec::new();
    for part in parts {
        match part {
            Ok(part) => {
                sum.passed += part.passed;
                sum.failed += part.failed;
                sum.skipped += part.skipped;
                sum.failures.extend(part.failures);
                sum.panics.extend(part.panics);
                texts.push(part.text);
            }
            Err(text) => {
                judged = false;
                texts.push(text);
            }
        }
    }

    texts.retain(|text| !text.is_empty());
    sum.text = texts.join("\n");
    if judged {
        return Ok(sum);
    }

    let Outcome {
        passed,
        failed,
        text,
        ..
    } = sum;
    Err(format!(
        "{text}\n{passed} passed, {failed} failed in the parts that could be judged"
    ))
}

/// Checks that everything in the workspace took part in this run.
pub(crate) fn coverage(context: &Context) -> Result<(), String> {
    let findings = tidy::coverage::check(&context.root, &context.metadata, &context.record)?;
    if findings.is_empty() {
        Ok(())
    } else {
        Err(findings
            .iter()
            .map(|finding| format!("{finding}\n"))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finished(ok: bool, output: &str) -> command::Finished {
        command::Finished {
            ok,
            status: "it ended".to_owned(),
            output: output.to_owned(),
            log: PathBuf::new(),
        }
    }

    #[test]
    fn a_summary_must_fit_the_exit_code() {
        let outcome =
            summary(finished(true, "cell a\n12 passed, 0 failed, 3 skipped\n")).expect("it fits");
        assert_eq!(outcome.passed, 12);
        assert_eq!(outcome.failed, 0);
        assert_eq!(outcome.skipped, 3);
        assert_eq!(
            summary(finished(false, "11 passed, 1 failed"))
                .expect("it fits")
                .failed,
            1
        );

        summary(finished(false, "12 passed, 0 failed")).expect_err("it ended with a failure");
        summary(finished(true, "11 passed, 1 failed")).expect_err("it claims success");
        summary(finished(true, "0 passed, 0 failed")).expect_err("nothing ran");
        summary(finished(true, "done")).expect_err("no summary");
    }

    #[test]
    fn a_part_that_fails_hides_no_other() {
        let part = |passed, failed, text: &str| Outcome {
            passed,
            failed,
            text: text.to_owned(),
            ..Outcome::default()
        };

        let sum = joined(vec![
            Ok(part(1, 2, "the first")),
            Ok(part(30, 0, "the second")),
        ])
        .expect("both are judged");
        assert_eq!(sum.passed, 31);
        assert_eq!(sum.failed, 2);
        assert_eq!(sum.text.as_str(), "the first\nthe second");

        let text = joined(vec![
            Err("it does not start".to_owned()),
            Ok(part(30, 4, "the second")),
        ]);
        let text = text.expect_err("one is not judged");
        for expected in ["it does not start", "the second", "30 passed, 4 failed"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_skip_fails_the_step_only_in_ci() {
        let step = Step {
            name: "x",
            what: "",
            quick: true,
            run: |_| {
                Ok(Outcome {
                    skipped: 1,
                    ..Outcome::one()
                })
            },
        };

        let metadata = Metadata {
            packages: Vec::new(),
            target: PathBuf::new(),
        };
        let mut context = Context::new(PathBuf::new(), metadata, Vec::new());
        for ci in [false, true] {
            context.ci = ci;
            assert_eq!(context.run(&step).is_err(), ci);
        }
    }
}
