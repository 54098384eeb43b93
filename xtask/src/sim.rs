//! `cargo xtask sim`: builds the simulator with its counts and starts it.
//!
//! Must not do: judge. `packhorse-sim` does.

use crate::{command, crash, durability, workspace};
use std::path::Path;
use std::process::Command;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask sim --seeds N [--jobs J] [--from S] | --seed N [--faults 3,17] | --planted [NAME…] [ARGS…]

  --seeds N      run N seeds; resumes an interrupted run of the same binary
  --seed N       run one seed, with all its faults or those given by --faults
  --network      only worlds of 2 to 4 brokers with bridges or a cluster [default: every fifth seed]
  --topics       only worlds in which a topic feeds eight subscriptions on four shards
  --cluster      only worlds in which clients and operators pick a random node of a changing cluster
  --removals     as --cluster, and an operator purges and deletes the queue across the nodes
  --retention    all queues retain their messages; operators replay them before crashes, and change the retention
  --planted      check that the simulator detects each planted fault, or the named ones
  --profile P    cargo profile [default: campaign]
  --record       replace the result in docs/reference/durability-report.md (with --planted: docs/internals/mutants.md)
  --dir DIR      directory for the state of a run [default: target/sim]
  --about X      with --seed, print the events of one message or client

Without arguments: --network --seeds 2000
";

/// The package, and its program.
pub(crate) const PROGRAM: &str = "packhorse-sim";
/// Transitions of entries are counted.
pub(crate) const COUNTS: &str = "packhorse-sim/coverage";
/// The folder for a campaign's state, within the target folder.
pub(crate) const FOLDER: &str = "sim";
/// The same for the flags that select one kind of world, so that the totals count only that kind.
const SELECTIONS: [(&str, &str); 5] = [
    ("--retention", "sim-retention"),
    ("--network", "sim-network"),
    ("--topics", "sim-topics"),
    ("--cluster", "sim-cluster"),
    ("--removals", "sim-removals"),
];

/// Builds and starts the simulation that the arguments select.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut rest = arguments.to_vec();
    if rest.is_empty() {
        rest.extend(["--network", "--seeds", "2000"].map(str::to_owned));
    }

    let profile = command::take(&mut rest, "--profile")?.unwrap_or_else(|| "campaign".to_owned());
    let record = command::take_flag(&mut rest, "--record");
    let is_campaign = rest.iter().any(|word| word == "--seeds");
    let planted = command::take_flag(&mut rest, "--planted");
    let has_flag = |flag: &str| rest.iter().any(|word| word == flag);
    if !planted && !is_campaign && !has_flag("--seed") {
        return Err(USAGE.to_owned());
    }

    let root = workspace::root();
    if planted {
        return find_planted(&root, &profile, &rest, record);
    }

    let mut build = command::cargo(&root);
    build.args(["build", "--profile", &profile]);
    build.args(["--package", PROGRAM, "--features", COUNTS]);
    command::watch(&mut build)?;

    let target = workspace::Metadata::read(&root)?.target;
    let folder = if profile == "dev" { "debug" } else { &profile };
    let program = target.join(folder).join(PROGRAM);
    let mut sim = if is_campaign {
        campaign(&program, &root)
    } else {
        Command::new(&program)
    };
    if is_campaign && !has_flag("--dir") {
        let selection = SELECTIONS.iter().find(|(flag, _)| has_flag(flag));
        let state_folder = selection.map_or(FOLDER, |(_, folder)| folder);
        sim.arg("--dir").arg(target.join(state_folder));
    }

    sim.args(&rest).current_dir(&root);
    if !(is_campaign && record) {
        return command::watch(&mut sim);
    }

    let kind = if has_flag("--cluster") {
        "simulated cluster behind a balancer"
    } else if has_flag("--removals") {
        "simulated purges and deletions across a cluster"
    } else if has_flag("--retention") {
        "simulation with retention"
    } else {
        "simulation"
    };
    let report = target.join("xtask").join("sim-report.json");
    durability::watch(kind, &report, &mut sim)
}

/// Builds the simulator with planted faults, beside the ordinary one, and lets it look for them.
fn find_planted(root: &Path, profile: &str, names: &[String], record: bool) -> Result<(), String> {
    if record && !names.is_empty() {
        return Err(
            "--record replaces the whole table, so it cannot be combined with a selection"
                .to_owned(),
        );
    }

    let run = durability::Run::of("planted");
    let target = workspace::Metadata::read(root)?.target;
    let mut build = crash::planted_cargo("build", root, &target);
    build.args(["--profile", profile, "--package", PROGRAM]);
    build.args(["--features", "packhorse-sim/planted"]);
    command::watch(&mut build)?;

    let folder = if profile == "dev" { "debug" } else { profile };
    let mut sim = Command::new(crash::planted_target(&target).join(folder).join(PROGRAM));
    sim.arg(crash::PLANTED).args(names).current_dir(root);
    if !record {
        return command::watch(&mut sim);
    }

    let finished =
        command::run(&mut sim, &target.join("xtask").join("logs"), "planted-sim")?.succeeded()?;
    print!("{}", finished.output);
    durability::record_detection(root, &run, &planted_table(&finished.output))
}

/// Returns the simulator's table of planted faults as a code block, without the columns from the duration onwards.
fn planted_table(output: &str) -> String {
    let lines: Vec<&str> = output
        .lines()
        .skip_while(|line| !line.starts_with("planted fault "))
        .collect();
    let width = lines
        .first()
        .and_then(|head| head.split_once("took"))
        .map_or(0, |(kept, _)| kept.trim_end().len());
    let lines: Vec<String> = lines.iter().map(|line| format!("{line:.width$}")).collect();
    format!("```text\n{}\n```", lines.join("\n"))
}

/// Returns the simulator's command for a campaign, which labels its results with the current commit.
pub(crate) fn campaign(program: &Path, root: &Path) -> Command {
    let commit = workspace::git(root, &["describe", "--always", "--dirty=, changed"]).ok();
    let mut command = Command::new(program);
    command
        .arg("--commit")
        .arg(commit.unwrap_or_else(|| "no commit".to_owned()));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_table_of_planted_faults_omits_noise_and_durations() {
        let output = "noise\nplanted fault  seeds  took\nlose-mark          2   1 s\n1 passed\n";
        assert_eq!(
            planted_table(output),
            "```text\nplanted fault  seeds\nlose-mark          2\n1 passed\n```"
        );
    }

    #[test]
    fn without_seeds_there_is_nothing_to_run() {
        let error = run(&["--jobs".to_owned(), "2".to_owned()]).expect_err("no seeds");
        assert!(error.contains("--seeds N"), "{error}");
        let error = run(&["--seed".to_owned(), "2".to_owned(), "--profile".to_owned()])
            .expect_err("no profile");
        assert!(error.contains("--profile needs a value"), "{error}");
    }
}
