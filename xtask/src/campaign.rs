//! `cargo xtask campaign`: the full-size runs. Each part is another task with fixed arguments.

use crate::steps::Outcome;
use crate::{command, test};

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask campaign [--record] [PART…]

Runs all parts, which takes hours, or the named ones. A failed part does not stop the others.

  --list     list the parts and their commands
  --record   replace the results in docs/reference/durability-report.md and docs/internals/mutants.md
";

/// One command of the campaign. Several commands may share a name, and are then selected together.
struct Part {
    name: &'static str,
    /// The task and its arguments.
    command: &'static str,
    /// Whether the task accepts `--record`.
    can_record: bool,
}

impl Part {
    const fn new(name: &'static str, command: &'static str) -> Part {
        Part {
            name,
            command,
            can_record: false,
        }
    }

    /// Returns a part whose result `--record` writes to the documentation.
    const fn recorded(name: &'static str, command: &'static str) -> Part {
        Part {
            name,
            command,
            can_record: true,
        }
    }

    fn command_line(&self, record: bool) -> String {
        if record && self.can_record {
            format!("{} --record", self.command)
        } else {
            self.command.to_owned()
        }
    }
}

const PARTS: &[Part] = &[
    Part::new("instructions", "test instructions"),
    Part::new("properties", "test properties"),
    Part::new("chart", "test chart"),
    Part::new("interop", "test interop"),
    Part::new("openwire", "test openwire"),
    Part::new(
        "spring-xa",
        "test openwire -- --feature spring-xa --kills 20",
    ),
    Part::new("classic-drain", "test openwire -- --feature classic-drain"),
    Part::new("ledger", "test ledger -- --seeds 300"),
    Part::new("ledger", "test ledger -- --lost-member --seeds 100"),
    Part::new("ledger", "test ledger -- --rolling --seeds 24"),
    Part::new("console", "test console"),
    Part::new("monitoring", "test monitoring"),
    Part::new("client-peers", "test client-peers"),
    Part::new("crash-points", "test crash-points -- --seeds 5"),
    Part::new("corrupt", "corrupt"),
    Part::recorded("planted", "sim --planted"),
    Part::new("planted", "crash --planted"),
    Part::new("dist", "dist --verify"),
    Part::recorded("kills", "crash --kills 100"),
    Part::recorded("network", "crash --kills 400 --faults"),
    Part::recorded("power", "crash --power 60"),
    Part::recorded("flushes", "crash --flushes 30"),
    Part::recorded("xa", "crash --xa 20"),
    Part::recorded("pipeline", "crash --pipeline 1000"),
    Part::recorded("transform", "crash --transform 100000"),
    Part::recorded("failover", "crash --failover 50"),
    Part::recorded("giant", "crash --giant 1073741824"),
    Part::new("backlog", "bench backlog"),
    Part::new("returns", "bench returns"),
    Part::recorded("cluster", "crash --nodes 3"),
    Part::recorded("balanced", "crash --balanced 100"),
    Part::recorded("balanced", "crash --balanced 100 --store postgres"),
    Part::new(
        "definitions",
        "test differential -- --peer cluster --seeds 250",
    ),
    Part::new(
        "definitions",
        "test differential -- --peer node-down --seeds 100",
    ),
    Part::new(
        "definitions",
        "test differential -- --peer core-cluster --seeds 250",
    ),
    Part::new(
        "definitions",
        "test differential -- --peer core-node-down --seeds 100",
    ),
    Part::recorded("definitions", "crash --definitions 200"),
    Part::recorded("definitions", "crash --definitions 200 --store postgres"),
    Part::recorded("slow", "crash --definitions 100 --slow"),
    Part::new("slow", "crash --definitions 100 --slow --store postgres"),
    Part::new("slow", "test ledger -- --slow --seeds 100"),
    Part::new(
        "slow",
        "test differential -- --peer slow-consumers --cluster journal --conditions 20,30,100 --seeds 20",
    ),
    Part::recorded("replicas", "crash --replicas 270"),
    Part::recorded("replicas", "crash --replicas 30 --slow --parallel 3"),
    Part::new("replicas", "crash --replicas 3 --planted"),
    Part::new(
        "replicas",
        "test ledger -- --deployment replicas --seeds 200",
    ),
    Part::new(
        "replicas",
        "test differential -- --peer replicas --seeds 100",
    ),
    Part::new(
        "replicas",
        "test differential -- --peer core-replicas --seeds 100",
    ),
    Part::new(
        "replicas",
        "test differential -- --peer openwire-replicas --seeds 100",
    ),
    Part::new(
        "replicas",
        "test differential -- --peer slow-consumers-replicas --seeds 20",
    ),
    Part::new("catalog", "bench bridge catalog --profile release"),
    Part::recorded("bridges", "crash --nodes 2 --bridges --kills 200"),
    Part::new("postgres", "test postgres"),
    Part::recorded("postgres", "crash --store postgres"),
    Part::recorded("postgres", "crash --patroni 100"),
    Part::new("migration", "bench bridge foreign --profile release"),
    Part::new("snapshot", "bench postgres snapshot --snapshot-seconds 600"),
    Part::new("scenarios", "test scenarios"),
    Part::recorded("sim", "sim --seeds 20000"),
    Part::new("sim", "sim --network --seeds 2000"),
    Part::new("sim-topics", "sim --topics --seeds 2000"),
    Part::new("sim-retention", "sim --retention --seeds 1000"),
    Part::new("kills-retention", "crash --kills 60 --retention"),
    Part::new("sim-cluster", "sim --cluster --seeds 5000"),
    Part::new("sim-cluster", "sim --removals --seeds 500"),
    Part::new("amqp091", "test openwire -- --feature rabbitmq"),
    Part::new("amqp091", "sim --amqp091 --seeds 1000"),
    Part::new("amqp091", "sim --amqp091 --cluster --seeds 1000"),
    Part::new("amqp091", "crash --balanced 100 --amqp091 --alone"),
    Part::new("amqp091", "crash --balanced 100 --amqp091"),
    Part::recorded("mutants", "mutants"),
];

/// Runs the selected parts and prints the duration and result of each.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut names = arguments.to_vec();
    let list = command::take_flag(&mut names, "--list");
    let parts = select(names)?;

    if list {
        for (name, line) in &parts {
            println!("{name:<14}cargo xtask {line}");
        }
        return Ok(());
    }

    let mut done = Vec::new();
    for (name, line) in &parts {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let run = || crate::run_task(&words[0], &words[1..]).map(|()| Outcome::one());
        done.push(test::timed(name, &format!("cargo xtask {line}"), run));
    }
    test::conclude(&done)
}

/// Returns the name and command line of each part that the arguments select.
fn select(mut names: Vec<String>) -> Result<Vec<(&'static str, String)>, String> {
    let record = command::take_flag(&mut names, "--record");
    for name in &names {
        if !PARTS.iter().any(|part| part.name == name) {
            return Err(format!("there is no part `{name}`\n\n{USAGE}"));
        }
    }

    let mut selected = Vec::new();
    for part in PARTS {
        if names.is_empty() || names.iter().any(|name| name == part.name) {
            selected.push((part.name, part.command_line(record)));
        }
    }
    Ok(selected)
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
