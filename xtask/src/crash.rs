//! `cargo xtask crash`: builds the broker and the kill harness and starts the one against the other.
//!
//! `packhorse-crash` judges the runs, and documents the options of its verbs.

use crate::steps::Outcome;
use crate::{command, durability, workspace};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask crash --kills N | --power N | --flushes N | --xa N | --pipeline N | --transform N | --giant BYTES |
                  --failover N | --nodes N | --balanced N | --definitions N | --store postgres |
                  --partitions N | --replicas N | --planted [--seed S] [ARGS…]

  --kills N      kill the broker with SIGKILL N times under load, then check the clients' histories
  --power N      the same with power cuts, which lose unsynced data (needs root and /dev/fuse)
  --flushes N    fail writes and syncs: the broker must exit and lose nothing (needs root and /dev/fuse)
  --xa N         kill the manager, broker, both or the link at each step of an XA branch, N times each
  --pipeline N   kill a transaction manager that keeps a decision log, N times
  --transform N  move N messages between queues in transactions while the broker and clients are killed
  --failover N   kill the broker N times under a pipeline of the Rust client's transacted sessions
  --giant BYTES  kill the broker before, during and after commits of transactions of this size
  --nodes N      kill the nodes of a cluster and disturb their connections; takes --kills [default: 100],
                 --messages [default: 10000 per kill], and --bridges for a ring of static bridges instead
  --partitions N  separate a producer's node from a consumer's 15 times, in each of N new clusters
  --balanced N   kill nodes of a cluster N times, and separate and replace them, while clients pick nodes at random;
                 takes --store [default: journal] and --wait-limit-ms [default: 2000]
  --definitions N  apply N faults to clusters whose clients contend for definitions and claims; takes --store, --bin
                 and --parallel [default: 3]; --slow adds slow links and disks, backlogs and pauses of 15 s
  --replicas N   apply N faults to replica sets under the load of --kills, then compare the copies; takes --bin,
                 --parallel [default: 1], --only KIND,… and --full-load; --slow adds slow links and disks;
                 with --planted, checks instead that up to N seeds detect each planted hazard of replica sets
  --postgres N   kill and pause the holder of a node N times and its database N/5 times, while Qpid JMS and the Rust
                 client fail over; takes --lease-ms [default: 2000]
  --store postgres  the same, with N from --kills [default: 50]
  --patroni N    kill the holder N times and the primary of a Patroni cluster N/5 times, under XA and topics
  --planted      check that the harness detects each planted fault
  --seed S       seed of the first run [default: from the clock]
  --profile P    cargo profile [default: campaign]
  --faults       also delay, cut and drop client connections through a TCP proxy
  --retention    give all queues retention, kill during replays and changes of it, and check the outcomes
  --record       replace this experiment's result in docs/reference/durability-report.md
  --per-run N    crashes per run [default: 5]
  --keep         keep the files of successful runs
  --dir DIR      working directory [default: target/crash]
  --only-ours    use no foreign clients
";

/// The harness's verb for kill -9.
pub(crate) const KILLS: &str = "kills";
/// The verb for power cuts.
pub(crate) const POWER: &str = "power";
/// The verb for failing flushes.
pub(crate) const FLUSHES: &str = "flushes";
/// The verb for crashes at each step of an XA branch.
const XA: &str = "xa";
/// The verb for a pipeline of XA branches.
const PIPELINE: &str = "pipeline";
/// The verb for workers that consume, transform and produce in transactions.
const TRANSFORM: &str = "transform";
/// The verb for the client library's transacted pipeline.
const FAILOVER: &str = "failover";
/// The verb for transactions of a GiB.
const GIANT: &str = "giant";
/// The verb for planted faults.
pub(crate) const PLANTED: &str = "planted";
/// The harness's default number of kills per run.
pub(crate) const PER_RUN: u32 = 5;
/// The harness's flag for faults of the network.
pub(crate) const FAULTS: &str = "--faults";

/// The parsed command line.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    profile: String,
    /// The name under which the result is recorded, if it is.
    record: Option<String>,
    /// The harness's command line.
    arguments: Vec<String>,
}

impl Wanted {
    fn parse(arguments: &[String]) -> Result<Wanted, String> {
        let mut rest = arguments.to_vec();
        let profile =
            command::take(&mut rest, "--profile")?.unwrap_or_else(|| "campaign".to_owned());
        let record = command::take_flag(&mut rest, "--record");
        let on_postgres = take_store(&mut rest)?;

        for (verb, kind) in campaigns(has_flag(&rest, "--bridges"), on_postgres) {
            if let Some(count) = command::take(&mut rest, &format!("--{verb}"))? {
                let arguments = [vec![verb.to_owned(), "--count".to_owned(), count], rest].concat();
                let record = record.then(|| format!("{kind}{}", conditions(&arguments)));
                return Ok(Wanted {
                    profile,
                    record,
                    arguments,
                });
            }
        }

        let Some(position) = rest.iter().position(|word| word == "--planted") else {
            return Err(USAGE.to_owned());
        };
        if record {
            return Err(format!("--planted has a table of its own\n\n{USAGE}"));
        }

        rest.remove(position);
        rest.insert(0, PLANTED.to_owned());
        Ok(Wanted {
            profile,
            record: None,
            arguments: rest,
        })
    }

    fn needs_planted_faults(&self) -> bool {
        self.arguments[0] == PLANTED || self.arguments.iter().any(|word| word == "--planted")
    }
}

fn has_flag(arguments: &[String], flag: &str) -> bool {
    arguments.iter().any(|word| word == flag)
}

/// Replaces `--store` with the arguments that the harness expects. Returns whether the store is PostgreSQL.
fn take_store(arguments: &mut Vec<String>) -> Result<bool, String> {
    match command::take(arguments, "--store")?.as_deref() {
        Some("postgres") => {}
        Some("journal") | None => return Ok(false),
        Some(other) => return Err(format!("--store must be journal or postgres, got {other}")),
    }

    let runs_on_either_store = ["--balanced", "--definitions"]
        .iter()
        .any(|flag| has_flag(arguments, flag));
    if runs_on_either_store {
        arguments.push("--store=postgres".to_owned());
    } else {
        let faults = command::take(arguments, "--kills")?.unwrap_or_else(|| "50".to_owned());
        arguments.extend(["--postgres".to_owned(), faults]);
    }
    Ok(true)
}

/// Returns the verb of each campaign, with the name under which its result is recorded.
fn campaigns(bridges: bool, on_postgres: bool) -> Vec<(&'static str, &'static str)> {
    let nodes = if bridges { "bridges" } else { "cluster" };
    let balanced = if on_postgres {
        "PostgreSQL cluster behind a balancer"
    } else {
        "cluster behind a balancer"
    };
    let definitions = if on_postgres {
        "PostgreSQL definitions under faults"
    } else {
        "definitions under faults"
    };

    vec![
        // First, because it takes --kills as an option.
        ("nodes", nodes),
        ("balanced", balanced),
        ("definitions", definitions),
        ("partitions", "partitions of a new cluster"),
        ("replicas", "replica sets under faults"),
        ("patroni", "take-overs with Patroni"),
        ("postgres", "PostgreSQL take-over"),
        (KILLS, "kills"),
        (POWER, "power cuts"),
        (FLUSHES, "failing flushes"),
        (XA, "crashes at each XA step"),
        (PIPELINE, "XA pipeline"),
        (TRANSFORM, "consume, transform, produce"),
        (FAILOVER, "client failover"),
        (GIANT, "large transactions"),
    ]
}

/// Returns the suffix that a campaign's options add to its recorded name.
fn conditions(arguments: &[String]) -> &'static str {
    if has_flag(arguments, "--retention") {
        " with retention"
    } else if has_flag(arguments, FAULTS) {
        " with faults"
    } else if has_flag(arguments, "--slow") {
        " on slow links and disks"
    } else {
        ""
    }
}

/// Builds and starts the campaign that the arguments select.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let wanted = Wanted::parse(arguments)?;
    let root = workspace::root();

    let mut build = command::cargo(&root);
    build.args(["build", "--profile", &wanted.profile]);
    for package in ["packhorse", "packhorse-crash", "packhorse-interop"] {
        build.args(["--package", package]);
    }
    command::watch(&mut build)?;

    let target = workspace::Metadata::read(&root)?.target;
    let folder = if wanted.profile == "dev" {
        "debug"
    } else {
        &wanted.profile
    };

    let mut broker = target.join(folder).join("packhorse");
    if wanted.needs_planted_faults() {
        let mut build = planted_cargo("build", &root, &target);
        build.args(["--profile", &wanted.profile]);
        build.args(["--package", "packhorse", "--features", "planted"]);
        command::watch(&mut build)?;
        broker = planted_target(&target).join(folder).join("packhorse");
    }

    let mut harness = Command::new(target.join(folder).join("packhorse-crash"));
    harness
        .args(&wanted.arguments)
        .env("PACKHORSE_BIN", broker)
        .current_dir(&root);

    let Some(kind) = &wanted.record else {
        return command::watch(&mut harness);
    };
    let report = target.join("xtask").join("crash-report.json");
    durability::watch(kind, &report, &mut harness)
}

/// Returns a separate target folder for programs with planted faults, so that they are never mistaken for ordinary
/// ones.
pub(crate) fn planted_target(target: &Path) -> PathBuf {
    target.join("planted")
}

/// Returns a cargo command that puts its programs in `planted_target`, but shares intermediate artifacts with ordinary
/// builds.
pub(crate) fn planted_cargo(verb: &str, root: &Path, target: &Path) -> Command {
    let mut cargo = command::cargo(root);
    use_planted_target(cargo.arg(verb), target);
    cargo
}

/// Adds the arguments of [`planted_cargo`] to another command.
pub(crate) fn use_planted_target(cargo: &mut Command, target: &Path) {
    cargo
        .arg("--target-dir")
        .arg(planted_target(target))
        .env("CARGO_BUILD_BUILD_DIR", target);
}

/// Returns the harness's command line for the test command, which has already built the programs.
pub(crate) fn deaths(
    verb: &str,
    harness: &Path,
    broker: &Path,
    root: &Path,
    count: u32,
) -> Command {
    let mut command = Command::new(harness);
    command
        .args([verb, "--count", &count.to_string()])
        .arg("--bin")
        .arg(broker)
        .current_dir(root);
    command
}

/// Reads the count from the harness's last line, `20 kills counted (21 made), …: 0 violations`. A harness that cannot
/// run on this system prints only `SKIPPED: …`, and fails in CI.
pub(crate) fn outcome(finished: command::Finished) -> Result<Outcome, String> {
    let line = finished
        .output
        .lines()
        .rev()
        .find(|line| line.contains("s counted ("));
    let counted = line
        .and_then(|line| line.split(' ').next())
        .and_then(|word| word.parse().ok())
        .unwrap_or(0);

    if finished.ok && counted > 0 {
        return Ok(Outcome {
            passed: counted,
            ..Outcome::default()
        });
    }

    let was_skipped = finished
        .output
        .lines()
        .any(|line| line.starts_with("SKIPPED: "));
    if finished.ok && line.is_none() && was_skipped {
        return Ok(Outcome {
            skipped: 1,
            ..Outcome::default()
        });
    }
    Err(format!("{}\n{}", finished.tail(), finished.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Wanted, String> {
        Wanted::parse(
            &line
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn flags_become_the_harness_s() {
        let wanted = |profile: &str, line: &str| Wanted {
            profile: profile.to_owned(),
            record: None,
            arguments: line.split_whitespace().map(str::to_owned).collect(),
        };

        assert_eq!(
            parse("--kills 100"),
            Ok(wanted("campaign", "kills --count 100"))
        );
        assert_eq!(
            parse("--seed 7 --kills 5 --profile dev --keep"),
            Ok(wanted("dev", "kills --count 5 --seed 7 --keep"))
        );
        assert_eq!(
            parse("--power 60"),
            Ok(wanted("campaign", "power --count 60"))
        );
        assert_eq!(
            parse("--flushes 30"),
            Ok(wanted("campaign", "flushes --count 30"))
        );
        assert_eq!(
            parse("--seed 3 --planted --keep"),
            Ok(wanted("campaign", "planted --seed 3 --keep"))
        );

        let recorded = parse("--record --power 5").expect("a flag of ours");
        assert_eq!(recorded.record.as_deref(), Some("power cuts"));
        assert_eq!(recorded.arguments, ["power", "--count", "5"]);

        let recorded = parse("--kills 400 --faults --record").expect("flags of ours");
        assert_eq!(recorded.record.as_deref(), Some("kills with faults"));
        assert_eq!(recorded.arguments, ["kills", "--count", "400", "--faults"]);

        assert_eq!(
            parse("--kills 9 --nodes 3"),
            Ok(wanted("campaign", "nodes --count 3 --kills 9"))
        );
        assert_eq!(
            parse("--store postgres"),
            Ok(wanted("campaign", "postgres --count 50"))
        );
        assert_eq!(
            parse("--store postgres --balanced 9"),
            Ok(wanted("campaign", "balanced --count 9 --store=postgres"))
        );
        assert_eq!(parse("--xa 20"), Ok(wanted("campaign", "xa --count 20")));
        assert_eq!(
            parse("--pipeline 1000"),
            Ok(wanted("campaign", "pipeline --count 1000"))
        );

        let hazards = parse("--replicas 3 --planted").expect("flags of ours");
        assert_eq!(hazards.arguments, ["replicas", "--count", "3", "--planted"]);
        assert!(hazards.needs_planted_faults());

        assert!(parse("").is_err());
        assert!(parse("--kills").is_err());
        assert!(parse("--planted --record").is_err());
    }

    #[test]
    fn the_last_line_is_counted_if_the_harness_says_that_it_is_clean() {
        let finished = |ok, output: &str| command::Finished {
            ok,
            status: "it ended".to_owned(),
            output: output.to_owned(),
            log: PathBuf::new(),
        };

        let line = "run 1: fine\n20 kills counted (21 made), 5 confirmed: 0 violations\n";
        assert_eq!(
            outcome(finished(true, line)).map(|outcome| outcome.passed),
            Ok(20)
        );
        outcome(finished(false, line)).expect_err("it ended with a failure");
        outcome(finished(true, "0 kills counted (9 made)")).expect_err("nothing counted");
        outcome(finished(true, "nothing")).expect_err("nothing ran");

        let skipped = "SKIPPED: power cannot be cut: not as root\n";
        assert_eq!(
            outcome(finished(true, skipped)).map(|outcome| outcome.skipped),
            Ok(1)
        );
        outcome(finished(false, skipped)).expect_err("in CI");
        outcome(finished(
            true,
            &format!("{skipped}0 kills counted (9 made)"),
        ))
        .expect_err("nothing counted");
    }
}
