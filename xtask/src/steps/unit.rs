//! Runs the test executables and counts their results.
//!
//! Tests of real processes mostly wait, and tests in virtual time only compute. The two groups run side by side, the
//! second at low priority so that it cannot make the first miss a deadline.

use super::build::{Built, WORKSPACE};
use super::{Context, Outcome, count_before, joined};
use crate::command::{self, Finished};
use crate::rustc_wrapper;
use crate::workspace::Package;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::thread;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Normal,
    LowPriority,
    /// Only the tests with `on_postgres` in their names, including those in modules named `long`.
    FullSize,
    /// Only the tests in modules named `long`.
    Long,
}

/// One test executable.
struct Suite<'a> {
    path: &'a Path,
    package: &'a Package,
}

impl Suite<'_> {
    /// The name of its cargo target.
    fn target(&self) -> &str {
        let file = self
            .path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        file.rsplit_once('-').map_or(file, |(target, _hash)| target)
    }

    fn needs_failpoints(&self) -> bool {
        self.target() == "failpoints"
    }

    /// Returns whether this output of `cargo test` names the executable. The file name contains a
    /// hash of the features, so a suite that was built differently does not match.
    fn is_named_in(&self, output: &str) -> bool {
        let file = self.path.file_name().unwrap_or_default();
        output.contains(&format!("/{})", file.display()))
    }

    fn uses_virtual_time(&self) -> bool {
        self.package.folder.starts_with("core/") || self.package.folder == "testing/sim"
    }

    fn run(&self, context: &Context, broker: &Path, mode: Mode) -> Result<TestCounts, String> {
        let folder = context.root.join(&self.package.folder);
        let mut test = if mode == Mode::LowPriority {
            command::low_priority(self.path)
        } else {
            Command::new(self.path)
        };
        test.arg("--show-output")
            .args(&context.passed_on)
            .current_dir(&folder);
        if context.include_ignored {
            test.arg("--include-ignored");
        }

        let unless_filtered = |filters: &'static [&'static str]| {
            if context.passed_on.is_empty() {
                filters
            } else {
                &[]
            }
        };
        match mode {
            Mode::FullSize => test
                .args(unless_filtered(&["on_postgres"]))
                .env("PACKHORSE_FULL_SIZE", "1"),
            Mode::Long => test.args(unless_filtered(&["::long::"])),
            Mode::Normal | Mode::LowPriority => test.args(["--skip", "::long::"]),
        };
        test.env("CARGO_MANIFEST_DIR", &folder)
            .env("PACKHORSE_BIN", broker);
        let log = format!(
            "{}-{}",
            self.package.name,
            self.path.file_name().unwrap_or_default().display()
        );
        let mut finished = command::run(&mut test, &context.logs.join("unit"), &log)?;
        finished.output.insert_str(
            0,
            &format!("Running {} ({})\n", self.target(), self.path.display()),
        );
        count(context, &finished, |path| {
            (Path::new(path) == self.path).then(|| self.package.name.clone())
        })
    }
}

/// The test executables of the selected packages.
fn suites<'a>(context: &'a Context, built: &'a Built) -> impl Iterator<Item = Suite<'a>> {
    let tests = built
        .tests
        .iter()
        .filter(|(_, name)| context.is_selected(name));
    tests.filter_map(|(path, name)| {
        Some(Suite {
            path,
            package: context
                .metadata
                .members()
                .find(|package| package.name == *name)?,
        })
    })
}

/// Counts the results of an earlier `cargo test`.
pub(super) fn count_cargo_test(context: &mut Context) -> Result<Outcome, String> {
    let built = context.built()?;
    let owner = |executable: &str| {
        let file = Path::new(executable).file_name();
        let suite = suites(context, built).find(|suite| suite.path.file_name() == file);
        if suite.is_none() {
            println!("   warning: {executable} is built and run twice, as its features differ");
        }
        suite.map(|suite| suite.package.name.clone())
    };

    let counts = count_by_package(context, &context.cargo_test_output, owner);
    sum(context, vec![Ok(counts)])
}

/// Runs every test that works with the ordinary broker, unless `cargo test` has run it.
pub(super) fn unit(context: &mut Context) -> Result<Outcome, String> {
    let built = context.built()?;
    let broker = built.program("packhorse")?.0;
    let (virtual_time, real_time): (Vec<_>, Vec<_>) = suites(context, built)
        .filter(|suite| !suite.needs_failpoints())
        .filter(|suite| !suite.is_named_in(&context.cargo_test_output))
        .partition(Suite::uses_virtual_time);
    let results = thread::scope(|scope| {
        let run_real_time = || {
            real_time
                .iter()
                .map(|suite| suite.run(context, broker, Mode::Normal))
                .collect::<Vec<_>>()
        };
        let waiting = scope.spawn(run_real_time);
        let mut results = vec![doc_tests(context)];
        let mode = || {
            if waiting.is_finished() {
                Mode::Normal
            } else {
                Mode::LowPriority
            }
        };
        results.extend(
            virtual_time
                .iter()
                .map(|suite| suite.run(context, broker, mode())),
        );
        results.extend(waiting.join().expect("running a suite does not panic"));
        results
    });
    sum(context, results)
}

/// Runs the tests that need a broker with failpoints or planted faults.
pub(super) fn failpoints(context: &mut Context) -> Result<Outcome, String> {
    let built = context.built()?;
    let injecting = Built::with_fault_injection(context)?;
    let scenarios = suites(context, built).filter(Suite::needs_failpoints);
    let (broker, package) = injecting.program("packhorse")?;
    let of_binary = suites(context, &injecting)
        .filter(|suite| [package, "packhorse-runtime"].contains(&&*suite.package.name));
    let results = scenarios
        .chain(of_binary)
        .map(|suite| suite.run(context, broker, Mode::Normal))
        .collect();
    sum(context, results)
}

/// Runs the PostgreSQL scenarios with the default lease and their time limits, so it needs a quiet machine.
pub(super) fn postgres(context: &mut Context) -> Result<Outcome, String> {
    let (built, injecting) = (context.built()?, Built::with_fault_injection(context)?);
    let run = |suite: Suite<'_>| {
        let build = if suite.needs_failpoints() {
            &injecting
        } else {
            built
        };
        suite.run(context, build.program("packhorse")?.0, Mode::FullSize)
    };
    let results = suites(context, built)
        .filter(|suite| !suite.uses_virtual_time())
        .map(run)
        .collect();
    sum(context, results)
}

/// Runs the scenarios of the simulator and of real clusters that are too large for every run.
pub(super) fn long_scenarios(context: &mut Context) -> Result<Outcome, String> {
    let built = context.built()?;
    let broker = built.program("packhorse")?.0;
    let simulated = suites(context, built).filter(|suite| suite.package.folder == "testing/sim");
    let clusters = suites(context, built).filter(|suite| {
        suite.package.folder == "testing/crash" && suite.target() == "packhorse_crash"
    });
    let results = simulated
        .chain(clusters)
        .map(|suite| suite.run(context, broker, Mode::Long))
        .collect();
    sum(context, results)
}

fn doc_tests(context: &Context) -> Result<TestCounts, String> {
    let mut cargo = command::cargo(&context.root);
    rustc_wrapper::enable(&mut cargo, &context.metadata.target)?;
    cargo
        .args(["test", "--doc", "--no-fail-fast"])
        .args(WORKSPACE)
        .arg("--")
        .args(&context.passed_on);

    // Excluding a package would change the features of the build, so its tests are skipped by name.
    // The name of a documentation test begins with the path of its file.
    for package in context.metadata.members() {
        let heading = format!("Doc-tests {}\n", package.name.replace('-', "_"));
        if context.cargo_test_output.contains(&heading) {
            cargo.arg("--skip").arg(format!("{}/", package.folder));
        }
    }

    count(
        context,
        &command::run(&mut cargo, &context.logs.join("unit"), "doc")?,
        |_| None,
    )
}

/// Counts the results of one process; `owner` maps an executable to its package. Fails if the process crashed.
fn count(
    context: &Context,
    finished: &Finished,
    owner: impl Fn(&str) -> Option<String>,
) -> Result<TestCounts, String> {
    let counts = count_by_package(context, &finished.output, owner);
    if !finished.ok && counts.outcome.failed == 0 {
        return Err(format!("{}\n{}", finished.tail(), finished.status));
    }
    Ok(counts)
}

fn count_by_package(
    context: &Context,
    output: &str,
    owner: impl Fn(&str) -> Option<String>,
) -> TestCounts {
    TestCounts::parse(output, |binary| match binary {
        Binary::Executable(path) => owner(path),
        Binary::Documentation(library) => context
            .metadata
            .members()
            .map(|package| package.name.clone())
            .find(|name| name.replace('-', "_") == library),
    })
}

/// Prints the skipped tests, records which packages took part, and adds up the results.
fn sum(context: &mut Context, results: Vec<Result<TestCounts, String>>) -> Result<Outcome, String> {
    for counts in results.iter().flatten() {
        counts
            .skips
            .iter()
            .for_each(|skip| println!("   SKIPPED: {skip}"));
        for (package, passed) in &counts.members {
            *context.record.members.entry(package.clone()).or_default() += passed;
        }
    }
    joined(
        results
            .into_iter()
            .map(|result| result.map(|counts| counts.outcome))
            .collect(),
    )
}

/// What `cargo test` announces before a block of tests.
enum Binary<'a> {
    Executable(&'a str),
    Documentation(&'a str),
}

/// Counts from the output of `cargo test`, by package; of what failed, the names and what was printed.
#[derive(Debug, Default)]
struct TestCounts {
    outcome: Outcome,
    members: BTreeMap<String, u64>,
    /// Name and reason of each test that printed `SKIPPED: …`.
    skips: Vec<String>,
}

impl TestCounts {
    fn parse(output: &str, owner: impl Fn(Binary<'_>) -> Option<String>) -> TestCounts {
        let mut counts = TestCounts::default();
        let mut package = None;
        let mut telling = false;
        let mut panic = None;
        let mut printing_test = None;
        for whole in output.lines() {
            let line = whole.trim();
            if let Some(test) = line
                .strip_prefix("test ")
                .and_then(|rest| rest.strip_suffix(" ... FAILED"))
            {
                counts.outcome.failures.push(format!(
                    "{}{test}",
                    package
                        .iter()
                        .map(|name| format!("{name}: "))
                        .collect::<String>()
                ));
            }
            if let Some(panic) = panic.take() {
                counts.outcome.panics.push(format!("{panic} {line:.300}"));
            }
            if telling && line.contains(" panicked at ") {
                panic = Some(line);
            }
            // From the first `failures:` of a block to its end there is what the failed tests printed.
            telling |= line == "failures:";
            if telling {
                counts.outcome.text.push_str(whole);
                counts.outcome.text.push('\n');
            }
            telling &= !line.starts_with("test result: ");
            if let Some(rest) = line.strip_prefix("Running ") {
                let path = rest
                    .rsplit_once('(')
                    .map(|(_, path)| path.trim_end_matches(')'));
                package = path.and_then(|path| owner(Binary::Executable(path)));
            } else if let Some(library) = line.strip_prefix("Doc-tests ") {
                package = owner(Binary::Documentation(library));
            } else if let Some(test) = line
                .strip_prefix("---- ")
                .and_then(|rest| rest.strip_suffix(" stdout ----"))
            {
                printing_test = Some(test).filter(|_| !telling);
            } else if let Some(reason) = line.strip_prefix("SKIPPED: ") {
                counts
                    .skips
                    .extend(printing_test.take().map(|test| format!("{test}: {reason}")));
            } else if line.starts_with("test result: ") {
                let count = |word: &str| count_before(line, word);
                counts.outcome.passed += count("passed");
                counts.outcome.failed += count("failed");
                counts.outcome.skipped += count("ignored");
                if let Some(package) = &package {
                    *counts.members.entry(package.clone()).or_default() += count("passed");
                }
            }
        }
        // The test harness reports a test that skips itself as passed.
        counts.outcome.passed = counts
            .outcome
            .passed
            .saturating_sub(counts.skips.len() as u64);
        counts.outcome.skipped += counts.skips.len() as u64;
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::{self, Metadata};

    const OUTPUT: &str = "\
     Running unittests src/lib.rs (target/debug/deps/packhorse_model-0a1b)

running 2 tests
test result: ok. 2 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s
     Running tests/kill.rs (target/debug/deps/kill-77)
test starts ... ok
test kills::all ... FAILED

failures:

---- kills::all stdout ----
thread 'kills::all' panicked at kill.rs:3:5:
it is not dead

failures:
    kills::all

test result: FAILED. 3 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s
   Doc-tests packhorse_model
test result: ok. 4 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s
";

    #[test]
    fn tests_are_counted_by_package() {
        let counts = TestCounts::parse(OUTPUT, |binary| {
            Some(match binary {
                Binary::Executable(path) if path.ends_with("kill-77") => "crash".to_owned(),
                Binary::Executable(_) => "model".to_owned(),
                Binary::Documentation(library) => {
                    assert_eq!(library, "packhorse_model");
                    "model".to_owned()
                }
            })
        });
        assert_eq!(
            (
                counts.outcome.passed,
                counts.outcome.failed,
                counts.outcome.skipped
            ),
            (9, 1, 1)
        );
        assert_eq!(
            counts.members,
            BTreeMap::from([("crash".to_owned(), 3), ("model".to_owned(), 6)])
        );
        assert_eq!(counts.outcome.failures, ["crash: kills::all"]);
        assert_eq!(
            counts.outcome.panics,
            ["thread 'kills::all' panicked at kill.rs:3:5: it is not dead"]
        );
        let text = counts.outcome.text;
        assert!(
            text.contains("it is not dead")
                && !text.contains("test starts")
                && !text.contains("Doc-tests"),
            "{text}"
        );
    }

    #[test]
    fn only_the_same_executable_counts_as_run() {
        let metadata = Metadata::read(&workspace::root()).expect("this workspace");
        let suite = |path: &'static str| Suite {
            path: Path::new(path),
            package: &metadata.packages[0],
        };

        assert!(suite("/repository/target/debug/deps/kill-77").is_named_in(OUTPUT));
        for other in ["deps/kill-78", "deps/kill-7", "deps/model-0a1b"] {
            assert!(!suite(other).is_named_in(OUTPUT), "{other}");
        }
    }

    #[test]
    fn a_test_that_skips_itself_is_named_and_does_not_count_as_passed() {
        let output = "successes:\n---- power::cut stdout ----\nSKIPPED: needs root\nSKIPPED: needs root\n\
                      ---- other stdout ----\nfine\ntest result: ok. 2 passed; 0 failed; 0 ignored\n";
        let counts = TestCounts::parse(output, |_| None);
        assert_eq!((counts.outcome.passed, counts.outcome.skipped), (1, 1));
        assert_eq!(counts.skips, ["power::cut: needs root"]);
    }
}
