//! Repeats runs until enough kills have counted, and sums up their results. A kill counts if enough messages were in
//! flight. A campaign that exercised too little to prove anything fails as "blind".

use super::network::Hits;
use super::plan::{Clients, Plan, is_foreign};
use super::process::{Death, Setup};
use super::run::{self, Outcome};
use super::tally::InFlight;
use packhorse_history::Invariant;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Minimum percentage of the confirmed persistent messages that the checker must have checked for loss.
pub(super) const MIN_CHECKED_PERCENT: u64 = 95;
/// Each kind of network fault must hit at least once per this many kills, for example 20 times in 400.
const KILLS_PER_HIT: u64 = 20;
/// Maximum number of kills attempted for each kill that must count.
const MAX_ATTEMPTS_PER_KILL: u64 = 3;

/// The parameters of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// Path of the broker binary.
    pub bin: PathBuf,
    /// Additional environment variables for the broker.
    pub environment: Vec<(String, String)>,
    /// Path of this program, whose subcommands are the clients.
    pub program: PathBuf,
    /// Program and leading arguments of the third-party clients, which one run in four uses.
    pub foreign: Option<Vec<String>>,
    /// Parent of the runs' directories. The directory of a clean run is removed.
    pub dir: PathBuf,
    /// Seed of the first run. Each later run uses the next number.
    pub seed: u64,
    /// Number of kills that must count.
    pub kills: u64,
    /// Number of kills per run.
    pub kills_per_run: u32,
    /// Whether clients connect through a proxy that injects network faults.
    pub faults: bool,
    /// Whether all queues retain their messages, and kills interrupt replays.
    pub retention: bool,
    /// Whether to keep the directories of clean runs.
    pub keep: bool,
    /// The command that repeats a run, without its kill count and seed.
    pub command: String,
}

/// The accumulated results of a campaign, which stops at the first run that fails.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The first run's seed.
    pub seed: u64,
    /// Kills that counted.
    pub counted: u64,
    /// Kills performed, whether or not they counted.
    pub made: u64,
    /// Runs performed.
    pub runs: u64,
    /// Runs that used third-party clients.
    pub foreign: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Acknowledgements confirmed.
    pub acknowledged: u64,
    /// Deliveries flagged as redelivered.
    pub redelivered: u64,
    /// Dead letters.
    pub dead_letters: u64,
    /// Times that a process was suspended and resumed.
    pub pauses: u64,
    /// Network faults, if they were enabled.
    pub hits: Option<Hits>,
    /// Brokers killed before they were ready.
    pub killed_starting: u64,
    /// Graceful shutdowns, not counting the one that ends each run.
    pub stopped: u64,
    /// A lower bound on the segments that compaction emptied.
    pub compacted: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Kills that interrupted the writing of a checkpoint.
    pub checkpoints_under_way: u64,
    /// Periods in which the machine was too slow to check liveness (I9).
    pub stalls: u64,
    /// Files of large messages that existed at the kills, summed.
    pub large_files: u64,
    /// Persistent messages that were confirmed.
    pub confirmed_persistent: u64,
    /// Local transactions that were committed.
    pub committed: u64,
    /// Branches that were decided.
    pub decided: u64,
    /// Kills while a prepare, commit or rollback was awaiting its reply.
    pub amid_decisions: u64,
    /// Kills while branches were in doubt.
    pub amid_doubt: u64,
    /// Kills while a replay was running, if there was retention.
    pub amid_replays: Option<u64>,
    /// Number of cases checked, by invariant.
    pub judged: Vec<(Invariant, u64)>,
    /// The violated invariants, each with its number of violations.
    pub violated: Vec<(Invariant, u64)>,
    /// Failures other than violated invariants.
    pub broken: Vec<String>,
    /// A description of the first failure.
    pub evidence: Option<String>,
    /// The command that repeats the failed run.
    pub replay: Option<String>,
    /// The name of a kill in reports, such as `kill` or `power cut`.
    pub word: &'static str,
}

impl Verdict {
    /// Returns whether there was no failure of any kind.
    pub fn is_clean(&self) -> bool {
        self.violated.is_empty() && self.broken.is_empty()
    }

    fn add(&mut self, outcome: &Outcome) {
        let tally = &outcome.tally;
        self.counted += outcome.counted() as u64;
        self.made += tally.kills.len() as u64;
        self.runs += 1;
        self.foreign += u64::from(outcome.foreign);
        self.redelivered += tally.redelivered;
        self.dead_letters += outcome.dead_letters;
        self.pauses += outcome.pauses;
        if let Some(hits) = &mut self.hits {
            hits.add(&outcome.hits);
        }

        self.killed_starting += outcome.killed_starting;
        self.stopped += outcome.stopped;
        self.compacted += outcome.compacted;
        self.checkpoints += outcome.checkpoints;
        self.checkpoints_under_way += outcome.checkpoints_under_way;
        self.stalls += outcome.stalls;
        self.large_files += outcome.large_files;
        self.confirmed_persistent += tally.confirmed_persistent;
        self.committed += tally.committed;
        self.decided += tally.decided;

        let kills = |counts: fn(&InFlight) -> u64| {
            tally.kills.iter().filter(|kill| counts(kill) > 0).count() as u64
        };
        self.amid_decisions += kills(|kill| kill.deciding);
        self.amid_doubt += kills(|kill| kill.in_doubt);
        if let Some(sum) = &mut self.amid_replays {
            *sum += outcome.amid_replays;
        }

        self.broken.extend(outcome.broken.iter().cloned());
        self.add_report(outcome);
        self.violated = outcome.violated();
        self.evidence = outcome.evidence().or_else(|| self.broken.first().cloned());
    }

    /// Adds what the checker has judged in a run. A run of which it could judge too little is broken.
    fn add_report(&mut self, outcome: &Outcome) {
        if self.judged.is_empty() {
            self.judged = Invariant::ALL.map(|invariant| (invariant, 0)).to_vec();
        }
        let Some(report) = &outcome.report else {
            return;
        };

        self.confirmed += report.totals.confirmed;
        self.acknowledged += report.totals.acknowledged_confirmed;
        for (invariant, sum) in &mut self.judged {
            *sum += report.judged(*invariant);
        }

        let judged = report.judged(Invariant::Lost);
        let all = outcome.tally.confirmed_persistent;
        if outcome.broken.is_empty() && judged * 100 < all * MIN_CHECKED_PERCENT {
            self.broken.push(format!(
                "blind: I1 judged {judged} of {all} confirmed persistent messages"
            ));
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let judged: Vec<String> = self
            .judged
            .iter()
            .map(|(invariant, count)| format!("{} {count}", invariant.code()))
            .collect();
        writeln!(
            f,
            "judged: {}; {} persistent messages confirmed",
            judged.join(", "),
            self.confirmed_persistent
        )?;
        writeln!(
            f,
            "{} runs, {} of them with foreign clients; {} stalls of the machine; {} starts killed, {} stops in order; at {}s: {} checkpoints being written, {} files of large messages",
            self.runs,
            self.foreign,
            self.stalls,
            self.killed_starting,
            self.stopped,
            self.word,
            self.checkpoints_under_way,
            self.large_files
        )?;
        writeln!(
            f,
            "{} transactions committed, {} branches decided; at {} {}s the end of one was asked for, at {} branches were in doubt",
            self.committed, self.decided, self.amid_decisions, self.word, self.amid_doubt
        )?;
        if let Some(count) = self.amid_replays {
            writeln!(f, "{count} {}s during replays", self.word)?;
        }
        if let Some(hits) = &self.hits {
            writeln!(f, "faults of the network while work was in flight: {hits}")?;
        }

        let violations: u64 = self.violated.iter().map(|(_, count)| count).sum();
        write!(
            f,
            "{} {}s counted ({} made), {} confirmed, {} acknowledged, {} redelivered, {} dead letters, {} pauses, {} segments compacted, {} checkpoints: ",
            self.counted,
            self.word,
            self.made,
            self.confirmed,
            self.acknowledged,
            self.redelivered,
            self.dead_letters,
            self.pauses,
            self.compacted,
            self.checkpoints
        )?;
        match self.broken.len() {
            0 => write!(f, "{violations} violations"),
            more => write!(
                f,
                "{violations} violations, and {more} times something else"
            ),
        }
    }
}

impl Campaign {
    /// Performs the runs and prints a line for each. Returns an error if the harness itself fails.
    pub fn run(&self, death: &mut dyn Death) -> Result<Verdict, String> {
        let hits = self.faults.then(Hits::default);
        let mut verdict = Verdict {
            word: death.word(),
            seed: self.seed,
            hits,
            amid_replays: self.retention.then_some(0),
            ..Verdict::default()
        };

        let begin = Instant::now();
        let mut seed = self.seed;
        let max_attempts = self.kills * MAX_ATTEMPTS_PER_KILL + u64::from(self.kills_per_run);
        while verdict.counted < self.kills {
            if verdict.made >= max_attempts {
                verdict.broken.push(format!(
                    "blind: of {} kills only {} counted",
                    verdict.made, verdict.counted
                ));
                break;
            }

            let kills = (self.kills - verdict.counted).min(self.kills_per_run.into()) as u32;
            let outcome = self.run_seed(seed, kills, death)?;
            verdict.add(&outcome);
            println!("{}", describe(&outcome, &verdict, begin.elapsed()));

            let folder = self.folder(seed);
            if !verdict.is_clean() {
                verdict.replay = Some(self.replay(seed));
                self.explain(&outcome, &verdict, &folder);
                break;
            }

            if !self.keep {
                fs::remove_dir_all(&folder)
                    .map_err(|error| format!("cannot remove {}: {error}", folder.display()))?;
            }
            seed += 1;
        }

        if verdict.is_clean() {
            verdict.broken = coverage_gaps(&verdict, self.kills);
            verdict.evidence = verdict.broken.first().cloned();
            for broken in &verdict.broken {
                println!("  {broken}");
            }
        }
        Ok(verdict)
    }

    fn folder(&self, seed: u64) -> PathBuf {
        self.dir.join(format!("run-{seed}"))
    }

    fn run_seed(&self, seed: u64, kills: u32, death: &mut dyn Death) -> Result<Outcome, String> {
        let dir = self.folder(seed);
        if dir.exists() {
            fs::remove_dir_all(&dir)
                .map_err(|error| format!("cannot remove {}: {error}", dir.display()))?;
        }

        fs::create_dir_all(&dir)
            .map_err(|error| format!("cannot make {}: {error}", dir.display()))?;
        let clients = match &self.foreign {
            Some(words) if is_foreign(seed) => Clients::Foreign(words.clone()),
            _ => Clients::Ours,
        };
        let mut plan = Plan::new(seed, kills, self.program.clone(), clients);
        plan.faults = self.faults;
        plan.retention = self.retention;

        let [amqp, openwire, stomp, http] = Setup::free_ports(seed)?;
        let mut setup = Setup {
            bin: self.bin.clone(),
            data: dir.join("data"),
            dir,
            settings: Vec::new(),
            shards: 1,
            environment: self.environment.clone(),
            amqp,
            openwire,
            stomp,
            http,
        };
        death.begin_run(&mut setup)?;
        let outcome = run::run(&plan, setup, death);
        death.end_run(!self.keep && outcome.as_ref().is_ok_and(Outcome::is_clean))?;
        outcome
    }

    fn replay(&self, seed: u64) -> String {
        let commit = commit().unwrap_or_else(|| "unknown".to_owned());
        let faults = if self.faults { " --faults" } else { "" };
        let retention = if self.retention { " --retention" } else { "" };
        format!(
            "{} {}{faults}{retention} --seed {seed}   (commit {commit})",
            self.command, self.kills_per_run
        )
    }

    fn explain(&self, outcome: &Outcome, verdict: &Verdict, folder: &Path) {
        if let Some(report) = outcome.report.as_ref().filter(|report| !report.is_clean()) {
            const SHOWN: usize = 20;
            for violation in report.violations().iter().take(SHOWN) {
                println!("  {violation}");
            }
            if report.violation_count() > SHOWN as u64 {
                println!("  … and {} more", report.violation_count() - SHOWN as u64);
            }
        }

        for broken in &verdict.broken {
            println!("  {broken}");
        }

        println!("  histories, logs and data: {}", folder.display());
        println!("  again: {}", verdict.replay.as_deref().unwrap_or_default());
    }
}

/// Returns one sentence for each network fault or transaction state that was hit too rarely for this number of kills.
fn coverage_gaps(verdict: &Verdict, kills: u64) -> Vec<String> {
    let least = match kills {
        // So few kills are the replay of a single run, which has no minimum.
        0..10 => 0,
        kills => (kills / KILLS_PER_HIT).max(1),
    };

    let mut counts = Vec::new();
    if let Some(hits) = &verdict.hits {
        counts.extend(hits.each());
        counts.push(("pause", verdict.pauses));
    }
    counts.push(("amid the end of a transaction", verdict.amid_decisions));
    counts.push(("amid doubt", verdict.amid_doubt));
    if let Some(count) = verdict.amid_replays {
        counts.push(("amid a replay", count));
    }

    counts
        .into_iter()
        .filter(|(_, hits)| *hits < least)
        .map(|(kind, hits)| format!("blind: `{kind}` hit {hits} times, not {least}"))
        .collect()
}

/// Returns the current git commit, if there is one.
fn commit() -> Option<String> {
    let output = Command::new("git")
        .args(["rev-parse", "--short=12", "HEAD"])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn describe(outcome: &Outcome, verdict: &Verdict, elapsed: Duration) -> String {
    let flights: Vec<String> = outcome
        .tally
        .kills
        .iter()
        .map(|kill| {
            let mark = if kill.counts() {
                ""
            } else {
                " (does not count)"
            };
            format!("{}+{}{mark}", kill.unconfirmed, kill.unacknowledged)
        })
        .collect();

    let confirmed = outcome
        .report
        .as_ref()
        .map_or(0, |report| report.totals.confirmed);
    let faults = if verdict.hits.is_some() {
        format!("{} faults hit, ", outcome.hits.sum())
    } else {
        String::new()
    };
    format!(
        "run {}{}: in flight {}; {faults}{confirmed} confirmed, {} dead letters, {} checkpoints, {:.1} s: {}; {} counted after {:.0} s",
        outcome.seed,
        if outcome.foreign {
            " (foreign clients)"
        } else {
            ""
        },
        flights.join(" "),
        outcome.dead_letters,
        outcome.checkpoints,
        outcome.took.as_secs_f64(),
        if verdict.is_clean() {
            "clean"
        } else {
            "BROKEN"
        },
        verdict.counted,
        elapsed.as_secs_f64(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Tally;
    use std::io::Cursor;

    fn campaign() -> Campaign {
        Campaign {
            bin: "packhorse".into(),
            environment: Vec::new(),
            program: "packhorse-crash".into(),
            foreign: None,
            dir: "target/crash".into(),
            seed: 7,
            kills: 20,
            kills_per_run: 5,
            faults: false,
            retention: false,
            keep: false,
            command: "cargo xtask crash --kills".into(),
        }
    }

    #[test]
    fn the_replay_command_has_the_seed_and_the_commit() {
        let line = campaign().replay(9);
        assert!(
            line.starts_with("cargo xtask crash --kills 5 --seed 9   (commit "),
            "{line}"
        );

        let line = Campaign {
            faults: true,
            ..campaign()
        }
        .replay(9);
        assert!(
            line.starts_with("cargo xtask crash --kills 5 --faults --seed 9   (commit "),
            "{line}"
        );
    }

    #[test]
    fn a_campaign_whose_network_did_little_is_blind() {
        let mut verdict = Verdict {
            pauses: 20,
            amid_decisions: 20,
            amid_doubt: 20,
            ..Verdict::default()
        };
        assert!(
            coverage_gaps(&verdict, 400).is_empty(),
            "nothing was asked of the network"
        );

        verdict.hits = Some(Hits::default());
        assert!(
            coverage_gaps(&verdict, 5).is_empty(),
            "one run is done again"
        );

        let too_rare = coverage_gaps(&verdict, 400);
        assert_eq!(too_rare.len(), 10);
        assert_eq!(
            too_rare[0].as_str(),
            "blind: `blackhole to broker` hit 0 times, not 20"
        );

        verdict.pauses = 19;
        assert_eq!(coverage_gaps(&verdict, 400).len(), 11);
        assert_eq!(coverage_gaps(&verdict, 20).len(), 10);
    }

    #[test]
    fn a_campaign_whose_kills_met_no_transactions_is_blind() {
        let mut verdict = Verdict::default();
        for (deciding, in_doubt) in [(1, 0), (0, 3), (2, 2), (0, 0)] {
            let mut met = outcome(&[500], 0);
            met.tally.kills[0].deciding = deciding;
            met.tally.kills[0].in_doubt = in_doubt;
            verdict.add(&met);
        }

        assert_eq!(verdict.amid_decisions, 2);
        assert_eq!(verdict.amid_doubt, 2);
        assert!(
            coverage_gaps(&verdict, 40).is_empty()
                && coverage_gaps(&Verdict::default(), 9).is_empty()
        );

        let too_rare = coverage_gaps(&verdict, 60);
        assert_eq!(too_rare.len(), 2);
        assert_eq!(
            too_rare[1].as_str(),
            "blind: `amid doubt` hit 2 times, not 3"
        );
    }

    fn outcome(kills: &[u64], confirmed_persistent: u64) -> Outcome {
        // Without any history, the checker reports nothing.
        let none: [(String, Cursor<&[u8]>); 0] = [];
        let report =
            packhorse_history::check_files(none, &packhorse_history::Options::default()).unwrap();
        let kills = kills
            .iter()
            .map(|&count| InFlight {
                unconfirmed: count,
                unacknowledged: count,
                ..InFlight::default()
            })
            .collect();

        Outcome {
            tally: Tally {
                kills,
                confirmed_persistent,
                redelivered: 3,
                ..Tally::default()
            },
            report: Some(report),
            ..Outcome::default()
        }
    }

    #[test]
    fn kills_with_too_little_in_flight_are_made_and_not_counted() {
        let mut verdict = Verdict {
            word: "kill",
            ..Verdict::default()
        };
        verdict.add(&outcome(&[500, 199, 200], 0));
        verdict.add(&outcome(&[500], 0));
        assert_eq!(verdict.counted, 3);
        assert_eq!(verdict.made, 4);
        assert_eq!(verdict.redelivered, 6);
        assert!(verdict.is_clean());

        let text = verdict.to_string();
        assert!(
            text.ends_with(": 0 violations") && text.contains("3 kills counted (4 made)"),
            "{text}"
        );
    }

    #[test]
    fn a_checker_that_judged_next_to_nothing_is_blind() {
        let mut verdict = Verdict::default();
        verdict.add(&outcome(&[500], 1_000));
        assert!(!verdict.is_clean());
        assert!(
            verdict
                .evidence
                .as_deref()
                .is_some_and(|text| text.starts_with("blind")),
            "{verdict:?}"
        );
    }
}
