//! `packhorse-sim --seed N` runs one world, `--seeds N` a campaign of many.
//!
//! This file only parses [`Arguments`] and prints results; the simulator is in the library. Start
//! reading at [`run_seed`].

use packhorse_history::MessageId;
use packhorse_sim::{
    CLUSTER_SEEDS, Campaign, Kind, NETWORK_SEEDS, Settings, TOPIC_SEEDS, Verdict, numbers, story,
    trial, work,
};
use std::path::PathBuf;
use std::process::ExitCode;

const USAGE: &str = "\
packhorse-sim --seed N [--faults 3,17] [--shards S] [--about PRODUCER/SEQUENCE|BOOK]
packhorse-sim --seeds N [--from S] [--jobs J] [--dir DIR] [--report FILE] [--commit TEXT]

  --seed N       one world, and what it came to
  --faults LIST  of its faults only these, by number; `-`: none
  --no-operators operators do nothing; a seed that still fails does not need them
  --shards S     shards of each broker; by default the seed says
  --about X      the story of a message, or of a book of the history (`world`, `client-3`)
  --seeds N      worlds of N seeds; goes on where a run with the same program and folder was stopped
  --from S       the first seed; 1 by default
  --network      only worlds of 2 to 4 linked brokers: adds 1000000000 to each seed. Otherwise every fifth seed is one
  --topics       only worlds in which a topic feeds eight subscriptions on four shards: adds 2000000000 to each seed
  --cluster      only worlds in which clients and operators pick random nodes of a cluster: adds 3000000000 to each seed
  --removals     as --cluster, and an operator purges and deletes the queue across the nodes: adds 3125000000 to each seed
  --amqp091      most clients speak AMQP 0-9-1, and an exchange takes the place of the topic: adds 500000000 to each seed
  --retention    all queues retain their messages, and operators replay them before crashes: adds 250000000 to each seed
  --jobs J       processes side by side; 2 by default
  --dir DIR      where the state is kept; target/sim by default
  --report FILE  what all of it came to, as JSON
  --commit TEXT  what is built, for the report

With the feature `planted`: `packhorse-sim planted [--seeds N] [NAME…]` looks for each fault that is planted in the broker, or for
these, in at most N worlds; `--planted NAME` beside --seed plants one in that world.
";

/// Maximum for `--shards`. It is far more than a run needs.
const MAX_SHARDS: u64 = 64;

/// The command-line arguments that have not been parsed yet. Each option may appear once.
struct Arguments(Vec<String>);

impl Arguments {
    fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        let Some(at) = self.0.iter().position(|argument| argument == name) else {
            return Ok(None);
        };
        if at + 1 == self.0.len() {
            return Err(format!("{name} needs a value"));
        }
        self.0.remove(at);
        Ok(Some(self.0.remove(at)))
    }

    fn number(&mut self, name: &str) -> Result<Option<u64>, String> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        text.parse()
            .map(Some)
            .map_err(|_| format!("{name} needs a number, not `{text}`"))
    }

    fn flag(&mut self, name: &str) -> bool {
        let at = self.0.iter().position(|argument| argument == name);
        at.map(|at| self.0.remove(at)).is_some()
    }

    fn end(self) -> Result<(), String> {
        self.0
            .first()
            .map_or(Ok(()), |first| Err(format!("`{first}` means nothing here")))
    }
}

fn main() -> ExitCode {
    let mut arguments = Arguments(std::env::args().skip(1).collect());
    if arguments.0 == ["--worker"] {
        return match work() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("packhorse-sim: {error}");
                ExitCode::FAILURE
            }
        };
    }

    #[cfg(feature = "planted")]
    if arguments
        .0
        .first()
        .is_some_and(|verb| verb.starts_with("planted"))
    {
        return exit_code(planted(arguments));
    }

    let mut selected = vec![
        ("--network", NETWORK_SEEDS),
        ("--topics", TOPIC_SEEDS),
        ("--cluster", CLUSTER_SEEDS),
        ("--removals", CLUSTER_SEEDS + packhorse_sim::REMOVAL_SEEDS),
    ];
    selected.retain(|(flag, _)| arguments.flag(flag));

    let mut offset = match selected[..] {
        [] => 0,
        [(_, offset)] => offset,
        [(one, _), (other, _), ..] => {
            return exit_code(Err(format!("{one} and {other} exclude each other")));
        }
    };

    for (flag, seeds) in [
        ("--amqp091", packhorse_sim::AMQP091_SEEDS),
        ("--retention", packhorse_sim::RETENTION_SEEDS),
    ] {
        if arguments.flag(flag) {
            offset += seeds;
        }
    }

    let result = match arguments.number("--seed") {
        Ok(Some(seed)) => run_seed(seed.saturating_add(offset), arguments),
        Ok(None) => run_campaign(offset, arguments),
        Err(why) => Err(why),
    };
    exit_code(result)
}

fn exit_code(result: Result<bool, String>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("packhorse-sim: {why}\n\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Runs `planted`, which prints the table of all planted faults, or `planted-one`, its child process for one fault.
#[cfg(feature = "planted")]
fn planted(mut arguments: Arguments) -> Result<bool, String> {
    let verb = arguments.0.remove(0);
    let seeds = arguments.number("--seeds")?;
    match (verb.as_str(), seeds, arguments.0.as_slice()) {
        ("planted", ..) => packhorse_sim::planted(&arguments.0, seeds),
        ("planted-one", Some(seeds), [name]) => packhorse_sim::planted_one(name, seeds),
        _ => Err(format!("`{verb}` means nothing here")),
    }
}

fn run_campaign(offset: u64, mut arguments: Arguments) -> Result<bool, String> {
    let campaign = Campaign {
        seeds: arguments
            .number("--seeds")?
            .ok_or("--seed or --seeds is wanted")?,
        from: arguments
            .number("--from")?
            .unwrap_or(1)
            .saturating_add(offset),
        jobs: arguments.number("--jobs")?.unwrap_or(2) as usize,
        dir: arguments
            .text("--dir")?
            .map_or_else(|| PathBuf::from("target/sim"), PathBuf::from),
        report: arguments.text("--report")?.map(PathBuf::from),
        commit: arguments
            .text("--commit")?
            .unwrap_or_else(|| "this program".into()),
    };
    arguments.end()?;
    campaign.run().map_err(|error| error.to_string())
}

fn run_seed(seed: u64, mut arguments: Arguments) -> Result<bool, String> {
    let faults = match arguments.text("--faults")? {
        None => None,
        Some(text) => Some(numbers(&text).ok_or(format!("--faults needs numbers, not `{text}`"))?),
    };
    let shards = match arguments.number("--shards")? {
        None => None,
        Some(shards @ 1..=MAX_SHARDS) => Some(shards as u16),
        Some(shards) => {
            return Err(format!(
                "--shards needs a number from 1 to {MAX_SHARDS}, not {shards}"
            ));
        }
    };

    let about = arguments.text("--about")?;
    #[cfg(feature = "planted")]
    if let Some(name) = arguments.text("--planted")? {
        packhorse_sim::plant(&name)?;
    }

    let operators = !arguments.flag("--no-operators");
    arguments.end()?;
    let verdict = trial(&Settings {
        seed,
        shards,
        faults,
        operators,
        notes: about.is_some(),
    });
    println!(
        "seed {seed} digest {:016x} {:?}",
        verdict.digest, verdict.totals
    );

    for fault in &verdict.faults {
        println!(
            "  {:>6} {:>10} µs {} {}",
            fault.number,
            fault.at_us,
            fault.host,
            fault.kind.name()
        );
    }

    let hits = Kind::ALL
        .iter()
        .map(|kind| (kind.name(), verdict.hits[*kind as usize]))
        .filter(|(_, hits)| *hits > 0);
    let hits: Vec<String> = hits.map(|(name, hits)| format!("{name} {hits}")).collect();
    println!("  hits: {}", hits.join(", "));
    for breach in &verdict.breaches {
        println!("  BREACH {breach}");
    }

    match about {
        Some(about) => print_timeline(&verdict, &about),
        None if verdict.breaches.is_empty() => {}
        None => println!(
            "  add `--about PRODUCER/SEQUENCE` for the story of a message, `--about world` for that of the brokers"
        ),
    }
    Ok(verdict.breaches.is_empty())
}

/// Prints the timeline of the message or history named by `about`, merged with the brokers' logs.
fn print_timeline(verdict: &Verdict, about: &str) {
    let message = about.split_once('/').and_then(|(producer, sequence)| {
        Some(MessageId::new(
            producer.parse().ok()?,
            sequence.parse().ok()?,
        ))
    });
    let mut lines = story(&verdict.files, message, about);
    lines.extend(
        verdict
            .notes
            .iter()
            .map(|(at, what)| format!("{at:>12}.000 {what}")),
    );
    lines.sort();
    for line in lines {
        println!("{line}");
    }
}
