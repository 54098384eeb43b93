//! FS-46: a pipeline that moves each message between two queues in a branch, whose outcome an external log decides. The
//! manager dies after each prepare, before or after it has logged its decision. The next manager follows the log.

use super::bench::Bench;
use super::figures::Figures;
use super::manager::{Answer, Manager};
use crate::Random;
use crate::wire::Broken;
use packhorse_client_core::transaction::flags;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

const IN: &str = "pipeline-in";
const OUT: &str = "pipeline-out";
/// Raises the delivery limit, because a message may be rolled back many times. Uses small segments, because each start
/// creates a new one.
const SETTINGS: [&str; 4] = [
    "--set",
    "queues.delivery_limit=100000",
    "--set",
    "data.segment_bytes=1048576",
];
/// The broker is killed together with the manager once in this many times.
const BROKER_KILL_ONE_IN: usize = 6;
/// The manager dies without a decision once in this many times.
const UNDECIDED_ONE_IN: usize = 5;

/// The decision log. This file is the only state that one manager leaves to the next.
struct Log(PathBuf);

impl Log {
    fn put(&self, branch: &str, number: u64, commit: bool) -> Result<(), String> {
        let wrong = |error: std::io::Error| format!("{}: {error}", self.0.display());
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(&self.0)
            .map_err(wrong)?;
        writeln!(file, "{branch} {number} {commit}").map_err(wrong)?;
        file.sync_data().map_err(wrong)
    }

    /// Returns, for each branch, its message number and whether to commit it.
    fn read(&self) -> Result<BTreeMap<String, (u64, bool)>, String> {
        let text = match fs::read_to_string(&self.0) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            read => read.map_err(|error| format!("{}: {error}", self.0.display()))?,
        };

        let parse = |line: &str| {
            let mut words = line.split(' ');
            let branch = words.next()?.to_owned();
            let number = words.next()?.parse().ok()?;
            let commit = words.next()?.parse().ok()?;
            Some((branch, (number, commit)))
        };
        text.lines()
            .map(|line| parse(line).ok_or_else(|| format!("the log has the line {line:?}")))
            .collect()
    }
}

/// Runs the pipeline through `deaths` deaths of the manager, on a broker in the empty directory `dir`.
pub fn run(dir: &Path, deaths: u64, seed: u64) -> Figures {
    let mut figures = Figures::new(seed);
    if let Err(why) = work(dir, deaths, &mut figures) {
        figures.found.push(why);
    }
    figures
}

fn describe(broken: Broken) -> String {
    format!("{broken:?}")
}

fn work(dir: &Path, deaths: u64, figures: &mut Figures) -> Result<(), String> {
    let log = Log(dir.join("decisions.log"));
    let mut random = Random::new(figures.seed);
    let mut bench = Bench::new(dir, &SETTINGS);
    let mut feeder = bench.client("feeder");

    for number in 0..deaths {
        let answer = feeder.send(None, IN, number).map_err(describe)?;
        if answer != Answer::Accepted {
            return Err(format!("message {number}: {answer:?}"));
        }
    }

    drop(feeder);
    for death in 0..deaths {
        let mut manager = bench.client("manager");
        decide_as_logged(&mut bench, &mut manager, &log, figures)?;
        let branch = format!("pipeline-{death}");
        let number = prepare_transfer(&mut bench, &mut manager, &branch)?;
        if random.below(UNDECIDED_ONE_IN) > 0 {
            log.put(&branch, number, random.below(5) < 3)?;
        }

        figures.fault("deaths of the manager");
        drop(manager);
        if random.below(BROKER_KILL_ONE_IN) == 0 {
            figures.fault("of these with the broker");
            bench.kill();
        }
    }

    let mut manager = bench.client("manager");
    decide_as_logged(&mut bench, &mut manager, &log, figures)?;
    drop(manager);
    bench.nothing_in_doubt();

    let committed: Vec<u64> = log
        .read()?
        .into_values()
        .filter(|(_, commit)| *commit)
        .map(|(number, _)| number)
        .collect();
    judge(&bench, deaths, committed, figures)
}

/// Forwards one message in a branch, and prepares the branch. Returns the message's number.
fn prepare_transfer(bench: &mut Bench, manager: &mut Manager, branch: &str) -> Result<u64, String> {
    let txn = manager.begin(branch).map_err(describe)?;
    let link = manager.receiver(IN, 1).map_err(describe)?;
    let got = manager.receive(link, 1).map_err(describe)?[0];
    manager.accept(Some(&txn), &got).map_err(describe)?;

    let sent = manager
        .send(Some(&txn), OUT, got.number)
        .map_err(describe)?;
    let ended = manager.end(branch, flags::SUCCESS).map_err(describe)?;
    let prepared = bench.ledger.prepare(manager, branch).map_err(describe)?;
    if (&sent, ended, prepared) != (&Answer::Staged, 0, 0) {
        return Err(format!(
            "{branch}: sent {sent:?}, end {ended}, prepare {prepared}"
        ));
    }
    Ok(got.number)
}

/// Recovers the in-doubt branches, and decides each as the log says. A branch that is not in the log is rolled back.
fn decide_as_logged(
    bench: &mut Bench,
    manager: &mut Manager,
    log: &Log,
    figures: &mut Figures,
) -> Result<(), String> {
    let listed = manager.recover().map_err(describe)?;
    let wrong = bench.ledger.judge(&listed);
    if !wrong.is_empty() {
        return Err(wrong.join("; "));
    }

    let log = log.read()?;
    for branch in listed {
        let commit = log.get(&branch).is_some_and(|(_, commit)| *commit);
        let code = bench
            .ledger
            .decide(manager, &branch, commit)
            .map_err(describe)?;
        if code != 0 {
            return Err(format!("{branch}, commit {commit}: {code}"));
        }
        figures.count(if commit { "committed" } else { "rolled back" }, 1);
    }
    Ok(())
}

fn judge(
    bench: &Bench,
    deaths: u64,
    mut committed: Vec<u64>,
    figures: &mut Figures,
) -> Result<(), String> {
    committed.sort_unstable();
    let mut taker = bench.client("taker");
    let mut take = |queue: &str| -> Result<Vec<u64>, String> {
        Ok(taker
            .take(queue)
            .map_err(describe)?
            .into_iter()
            .map(|(number, _)| number)
            .collect())
    };

    let left = take(IN)?;
    let mut out = take(OUT)?;
    out.sort_unstable();
    if out != committed {
        figures.found.push(format!(
            "{OUT} has {} messages, and {} were committed",
            out.len(),
            committed.len()
        ));
    }

    let rest: Vec<u64> = (0..deaths)
        .filter(|number| committed.binary_search(number).is_err())
        .collect();
    if left != rest {
        figures.found.push(format!(
            "{IN} has {} messages in this order, not the {} others",
            left.len(),
            rest.len()
        ));
    }

    let rolled_back = figures.of("rolled back");
    if rolled_back != left.len() as u64 {
        figures.found.push(format!(
            "{rolled_back} were rolled back, and {} are left",
            left.len()
        ));
    }
    Ok(())
}
