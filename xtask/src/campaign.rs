//! `cargo xtask campaign`: the full-size runs. Each part is another task with fixed arguments.

use crate::steps::Outcome;
use crate::{command, test};

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask campaign [--record] [PART…]

Runs all parts, which takes hours, or the named ones. A failed part does not stop the others.
The part `upgrade` needs PACKHORSE_OLD_BIN, the path of a broker of version 0.2.0.

  --list     list the parts and their commands
  --record   replace the results in docs/reference/durability-report.md and docs/internals/mutants.md
";

/// Name, task with arguments, and whether the task accepts `--record`.
type Part = (&'static str, &'static str, bool);

const PARTS: &[Part] = &[
    ("instructions", "test instructions", false),
    ("semver", "test semver", false),
    ("properties", "test properties", false),
    ("chart", "test chart", false),
    ("interop", "test interop", false),
    ("openwire", "test openwire", false),
    (
        "spring-xa",
        "test openwire -- --feature spring-xa --kills 20",
        false,
    ),
    (
        "classic-drain",
        "test openwire -- --feature classic-drain",
        false,
    ),
    ("ledger", "test ledger -- --seeds 300", false),
    ("console", "test console", false),
    ("monitoring", "test monitoring", false),
    ("client-peers", "test client-peers", false),
    ("crash-points", "test crash-points -- --seeds 5", false),
    ("corrupt", "corrupt", false),
    ("planted", "sim --planted", true),
    ("planted", "crash --planted", false),
    ("dist", "dist --verify", false),
    ("kills", "crash --kills 100", true),
    ("network", "crash --kills 400 --faults", true),
    ("power", "crash --power 60", true),
    ("flushes", "crash --flushes 30", true),
    ("xa", "crash --xa 20", true),
    ("pipeline", "crash --pipeline 1000", true),
    ("transform", "crash --transform 100000", true),
    ("failover", "crash --failover 50", true),
    ("giant", "crash --giant 1073741824", true),
    ("backlog", "bench backlog", false),
    ("returns", "bench returns", false),
    ("cluster", "crash --nodes 3", true),
    ("balanced", "crash --balanced 100", true),
    ("balanced", "crash --balanced 100 --store postgres", true),
    (
        "definitions",
        "test differential -- --peer cluster --seeds 100",
        false,
    ),
    (
        "definitions",
        "test differential -- --peer node-down --seeds 100",
        false,
    ),
    (
        "definitions",
        "test differential -- --peer core-cluster --seeds 100",
        false,
    ),
    (
        "definitions",
        "test differential -- --peer core-node-down --seeds 100",
        false,
    ),
    ("definitions", "crash --definitions 200", true),
    (
        "definitions",
        "crash --definitions 200 --store postgres",
        true,
    ),
    ("slow", "crash --definitions 100 --slow", true),
    (
        "slow",
        "crash --definitions 100 --slow --store postgres",
        false,
    ),
    ("slow", "test ledger -- --slow --seeds 100", false),
    (
        "slow",
        "test differential -- --peer slow-consumers --cluster journal --conditions 20,30,100 --seeds 20",
        false,
    ),
    ("replicas", "crash --replicas 270", true),
    ("replicas", "crash --replicas 30 --slow --parallel 3", true),
    ("replicas", "crash --replicas 3 --planted", false),
    (
        "replicas",
        "test ledger -- --deployment replicas --seeds 200",
        false,
    ),
    (
        "replicas",
        "test differential -- --peer replicas --seeds 100",
        false,
    ),
    (
        "replicas",
        "test differential -- --peer core-replicas --seeds 100",
        false,
    ),
    (
        "replicas",
        "test differential -- --peer openwire-replicas --seeds 100",
        false,
    ),
    (
        "replicas",
        "test differential -- --peer slow-consumers-replicas --seeds 20",
        false,
    ),
    ("upgrade", "crash --upgrade 6", true),
    ("upgrade", "crash --upgrade 6 --store postgres", false),
    ("catalog", "bench bridge catalog --profile release", false),
    ("bridges", "crash --nodes 2 --bridges --kills 200", true),
    ("postgres", "test postgres", false),
    ("postgres", "crash --store postgres", true),
    ("postgres", "crash --patroni 100", true),
    ("migration", "bench bridge foreign --profile release", false),
    (
        "snapshot",
        "bench postgres snapshot --snapshot-seconds 600",
        false,
    ),
    ("scenarios", "test scenarios", false),
    ("sim", "sim --seeds 20000", true),
    ("sim", "sim --network --seeds 2000", false),
    ("sim-topics", "sim --topics --seeds 2000", false),
    ("sim-retention", "sim --retention --seeds 1000", false),
    ("kills-retention", "crash --kills 60 --retention", false),
    ("sim-cluster", "sim --cluster --seeds 5000", false),
    ("amqp091", "test openwire -- --feature rabbitmq", false),
    ("amqp091", "sim --amqp091 --seeds 1000", false),
    ("amqp091", "sim --amqp091 --cluster --seeds 1000", false),
    ("amqp091", "crash --balanced 100 --amqp091 --alone", false),
    ("amqp091", "crash --balanced 100 --amqp091", false),
    ("mutants", "mutants", true),
];

/// Runs the selected parts and prints the duration and result of each.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut names = arguments.to_vec();
    let list = command::take_flag(&mut names, "--list");
    let parts = select(names)?;
    if list {
        for (name, line) in parts.iter() {
            println!("{name:<14}cargo xtask {line}");
        }
        return Ok(());
    }

    let done = parts.iter().map(|(name, line)| {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let run = || crate::run_task(&words[0], &words[1..]).map(|()| Outcome::one());
        test::timed(name, &format!("cargo xtask {line}"), run)
    });
    test::conclude(&done.collect::<Vec<_>>())
}

/// The name and command line of each part that the arguments select.
fn select(mut arguments: Vec<String>) -> Result<Vec<(&'static str, String)>, String> {
    let record = command::take_flag(&mut arguments, "--record");
    if let Some(unknown) = arguments
        .iter()
        .find(|word| PARTS.iter().all(|(name, ..)| name != word))
    {
        return Err(format!("there is no part `{unknown}`\n\n{USAGE}"));
    }

    let parts = PARTS
        .iter()
        .filter(|(name, ..)| arguments.is_empty() || arguments.iter().any(|word| word == name));
    let flag = |records: bool| if record && records { " --record" } else { "" };
    Ok(parts
        .map(|&(name, line, records)| (name, format!("{line}{}", flag(records))))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_selected_by_name_and_record_only_where_supported() {
        let select = |line: &str| select(line.split_whitespace().map(str::to_owned).collect());
        assert_eq!(select("").expect("all parts").len(), PARTS.len());
        let expected = [
            ("interop", "test interop".to_owned()),
            ("kills", "crash --kills 100 --record".to_owned()),
        ];
        assert_eq!(select("kills --record interop"), Ok(expected.to_vec()));
        assert!(select("kill").expect_err("unknown").contains("`kill`"));
    }
}
