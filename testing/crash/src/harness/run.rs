//! One run: clients work on one data directory while the broker is killed and restarted. Then all queues are drained
//! and counted, and the histories are checked.

use super::canary::{Canary, checker_options};
use super::checkpoints::Checkpoints;
use super::clock::now_ns;
use super::drain::Drain;
use super::expiry::ExpiryWatch;
use super::fleet::{Fleet, Sums, histories};
use super::history::HistoryWriter;
use super::network::{Hits, Network};
use super::plan::{CLIENTS, CONSUMERS, PRODUCERS, Plan};
use super::process::{Broker, Death, Setup};
use super::retention::{self, Retention};
use super::tally::Tally;
use super::topics::TopicLoad;
use crate::Random;
use packhorse_history::{BrokerChange, Event, Invariant, Options, Report, check_files};
use packhorse_test_support::{log_tail, pause};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Number of sends and of deliveries that must be in flight when the kill timer starts and when it fires. It is a
/// little more than a kill needs in order to count.
const ENOUGH: u64 = 260;
/// Number of branches that must be in doubt. One of them may be decided before the broker dies.
const ENOUGH_IN_DOUBT: u64 = 2;
/// Number of messages that must have been confirmed since the last start.
const ENOUGH_CONFIRMED: u64 = 300;
/// Timeout for anything that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time that a due kill waits for enough to be in flight.
const MAX_KILL_DELAY: Duration = Duration::from_millis(500);

/// The redeliveries after which activemq-client dead-letters a message.
pub(super) const CLIENT_LIMIT: u32 = 6;

/// Gives some queues a redelivery delay, which is far below the checker's threshold for a stall.
pub(super) const ADDRESSES: &str = "
    { match = 'queue-0', redelivery_delay_ms = 5, redelivery_multiplier = 2 },
    { match = 'queue-1', redelivery_delay_ms = 50 },
";

/// The results of one run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// Whether the run used third-party clients.
    pub foreign: bool,
    /// What was in flight at each kill, and how much work there was to check.
    pub tally: Tally,
    /// The checker's report, or `None` if it could not read the histories.
    pub report: Option<Report>,
    /// Other failures, for example that the broker did not start, exited unexpectedly or kept messages.
    pub broken: Vec<String>,
    /// Dead letters found.
    pub dead_letters: u64,
    /// Times that a process was suspended and resumed.
    pub pauses: u64,
    /// Network faults.
    pub hits: Hits,
    /// Brokers killed before they were ready.
    pub killed_starting: u64,
    /// Kills while a replay was running.
    pub amid_replays: u64,
    /// Graceful shutdowns before the final one.
    pub stopped: u64,
    /// Segments that compaction emptied, as far as the broker logged them before it was killed.
    pub compacted: u64,
    /// Checkpoints that were written.
    pub checkpoints: u64,
    /// Kills that interrupted the writing of a checkpoint.
    pub checkpoints_under_way: u64,
    /// Files of large messages that existed at the kills, summed.
    pub large_files: u64,
    /// Periods in which the machine was too slow to check the broker's liveness.
    pub stalls: u64,
    /// Duration of the run.
    pub took: Duration,
}

impl Outcome {
    /// Returns the number of kills at which enough was in flight.
    pub fn counted(&self) -> usize {
        self.tally.kills.iter().filter(|kill| kill.counts()).count()
    }

    /// Returns the violated invariants, each with its number of violations.
    pub fn violated(&self) -> Vec<(Invariant, u64)> {
        let all = Invariant::ALL.iter().map(|&invariant| {
            (
                invariant,
                self.report
                    .as_ref()
                    .map_or(0, |report| report.count(invariant)),
            )
        });
        all.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns whether the run had no failure of any kind.
    pub fn is_clean(&self) -> bool {
        self.broken.is_empty() && self.report.as_ref().is_some_and(Report::is_clean)
    }

    /// Describes the first failure.
    pub fn evidence(&self) -> Option<String> {
        let violation = self
            .report
            .as_ref()
            .and_then(|report| report.violations().first());
        violation
            .map(ToString::to_string)
            .or_else(|| self.broken.first().cloned())
    }
}

/// The state of a run in progress.
struct Run<'a> {
    plan: &'a Plan,
    setup: Setup,
    death: &'a mut dyn Death,
    writer: HistoryWriter,
    fleet: Fleet,
    canary: Canary,
    /// Set if the run has network faults. The proxy keeps forwarding after they have ended.
    network: Option<Network>,
    retention: Option<Retention>,
    random: Random,
    killed_at: Vec<u64>,
    /// How long the last undisturbed start took.
    start_time: Duration,
    outcome: Outcome,
}

/// A broker failure that ends the run early. The histories up to that point are still checked.
type Broken = String;

/// Executes a plan. `setup.dir` is created if necessary and must be empty. The histories, logs and data directory
/// remain in it. Returns an error if the harness itself fails.
pub fn run(plan: &Plan, mut setup: Setup, death: &mut dyn Death) -> Result<Outcome, String> {
    let begin = Instant::now();
    let dir = setup.dir.join("history");
    fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    configure_broker(plan, &mut setup)?;

    let writer = HistoryWriter::begin(&dir.join("coordinator.jsonl"), "coordinator", plan.run)?;
    let canary = Canary::start(&setup.dir, plan.run)?;
    let (fleet, network) = start_clients(plan, &setup, &dir)?;
    let mut run = Run {
        plan,
        retention: plan.retention.then(|| Retention::new(&setup, plan.run)),
        setup,
        death,
        writer,
        fleet,
        canary,
        network,
        random: Random::new(plan.seed ^ 0x6b69_6c6c),
        killed_at: Vec::new(),
        start_time: Duration::ZERO,
        outcome: Outcome {
            seed: plan.seed,
            foreign: plan.foreign(),
            ..Outcome::default()
        },
    };

    if let Err(broken) = run.work() {
        run.outcome.broken.push(broken);
    }
    run.calm()?;

    let mut outcome = run.outcome;
    outcome.checkpoints = Checkpoints::read(&run.setup.data).newest;
    // Kill any clients that are still running, so that their histories no longer change.
    drop(run.fleet);
    outcome.stalls = run.canary.end()?;

    read_broker_log(&run.setup, run.death, &mut outcome);
    let histories = histories(&dir)?;
    judge(
        &mut outcome,
        &histories,
        &run.killed_at,
        &checker_options()?,
    )?;
    outcome.took = begin.elapsed();
    Ok(outcome)
}

/// Adds the plan's settings to `setup`, and writes the configuration file with the addresses.
fn configure_broker(plan: &Plan, setup: &mut Setup) -> Result<(), String> {
    setup.settings.extend(plan.settings.iter().cloned());

    let config = setup.dir.join("packhorse.toml");
    let retention = if plan.retention {
        retention::ADDRESS
    } else {
        ""
    };
    fs::write(&config, format!("address = [{ADDRESSES}{retention}]"))
        .map_err(|error| format!("{}: {error}", config.display()))?;

    let variable = ("PACKHORSE_CONFIG".into(), config.display().to_string());
    setup.environment.push(variable);
    Ok(())
}

/// Starts the clients. If the plan has network faults, the clients connect through a proxy that injects them.
fn start_clients(
    plan: &Plan,
    setup: &Setup,
    history_dir: &Path,
) -> Result<(Fleet, Option<Network>), String> {
    let listeners: Vec<_> = (0..CLIENTS)
        .map(|client| setup.address(plan.protocol(client)))
        .collect();
    if !plan.faults {
        let fleet = Fleet::start(plan, setup, |client| listeners[client])?;
        return Ok((fleet, None));
    }

    let mut network = Network::open(&listeners)?;
    let fleet = Fleet::start(plan, setup, |client| network.door(client))?;

    let names = (0..CLIENTS)
        .map(|client| fleet.name(client).to_owned())
        .collect();
    let seed = plan.seed ^ 0x6e65_7477;
    network.disturb(history_dir, plan.run, seed, names, &setup.flow())?;
    Ok((fleet, Some(network)))
}

/// Counts the compacted segments in the broker's log, and reports the first error that `death` does not explain.
fn read_broker_log(setup: &Setup, death: &dyn Death, outcome: &mut Outcome) {
    let log = fs::read(setup.log()).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    outcome.compacted = log.lines().filter_map(emptied_segments).sum();

    let is_error = |line: &str| line.contains(" ERROR ") || line.contains("assertion failed");
    let unexplained = log
        .lines()
        .find(|line| is_error(line) && !death.explains(line));
    if let Some(line) = unexplained {
        outcome
            .broken
            .push(format!("the broker's log says: {line}"));
    }
}

/// Returns the number in a log line that says `compaction emptied N …`.
fn emptied_segments(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("compaction emptied ")?;
    rest.split(' ').next()?.parse().ok()
}

/// Reads the histories to count what was in flight and to run the checker.
pub(super) fn judge(
    outcome: &mut Outcome,
    files: &[PathBuf],
    killed_at: &[u64],
    options: &Options,
) -> Result<(), String> {
    outcome.tally = Tally::of(files.iter().map(PathBuf::as_path), killed_at)?;
    let sources = files.iter().map(|path| {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        File::open(path).map(|file| (name, BufReader::with_capacity(1 << 16, file)))
    });

    let sources = sources
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| format!("cannot read a history: {error}"))?;
    match check_files(sources, options) {
        Ok(report) => outcome.report = Some(report),
        Err(error) => outcome
            .broken
            .push(format!("the histories cannot be judged: {error}")),
    }
    Ok(())
}

impl Run<'_> {
    fn work(&mut self) -> Result<(), Broken> {
        let delivery_limit = self.plan.delivery_limit;
        self.writer.record(&Event::Policy {
            delivery_limit,
            client_limit: CLIENT_LIMIT,
            reasons: "",
        })?;

        let mut broker = self.start()?;
        let topics = TopicLoad::start(self.setup.amqp, self.open_history("topics")?, None);
        let expiry =
            ExpiryWatch::start(self.setup.amqp, self.plan.run, self.open_history("expiry")?);
        let kills = self.plan.kills;

        while (self.killed_at.len() as u32) < kills {
            self.run_under_load(&mut broker)?;
            match self.random.below(20) {
                0 | 1 => {
                    broker = self.stop(broker)?;
                    continue;
                }
                2 => {
                    broker = self.restart_repeatedly(broker)?;
                    continue;
                }
                _ => {}
            }

            self.disturb_retention()?;
            self.kill(broker)?;
            if self.random.below(5) == 0 {
                self.kill_starting()?;
            }
            broker = self.start()?;
            if let Some(retention) = &mut self.retention {
                retention.lengthen(&mut self.writer)?;
            }
        }

        self.outcome.broken.extend(topics.finish().err());
        self.outcome.broken.extend(expiry.finish().err());

        let finished = self.finish(&broker);
        // If the broker has exited, report that, because it explains any error of `finish`.
        self.check_running(&mut broker)?;
        finished?;
        self.final_shutdown(broker)
    }

    fn open_history(&self, name: &str) -> Result<HistoryWriter, Broken> {
        HistoryWriter::begin(
            &self.setup.dir.join("history").join(format!("{name}.jsonl")),
            name,
            self.plan.run,
        )
    }

    fn record_change(&mut self, change: BrokerChange) -> Result<(), Broken> {
        self.writer.record(&Event::Broker { change })
    }

    /// Before a kill, either begins a replay or shortens the retention, in turn.
    fn disturb_retention(&mut self) -> Result<(), Broken> {
        let Some(retention) = &mut self.retention else {
            return Ok(());
        };
        let queue = self.random.pick(&self.plan.queues);

        if self.killed_at.len().is_multiple_of(2) {
            let lead = Duration::from_micros(self.random.number() % 20_000);
            if retention.begin_replay(queue, lead, &mut self.writer)? {
                self.outcome.amid_replays += 1;
            }
        } else {
            let queue = (self.random.below(2) == 0).then_some(queue.as_str());
            let retain_ms = *self.random.pick(&[0, 1, 20]);
            retention.shorten(queue, retain_ms, &mut self.writer)?;
        }
        Ok(())
    }

    fn start(&mut self) -> Result<Broker, Broken> {
        self.draw_shards();
        let begin = Instant::now();
        let broker = Broker::begin(&self.setup, self.death)?;
        // A pause at a random point makes some starts much longer than others.
        let is_slow = !self.start_time.is_zero() && self.random.below(4) == 0;
        if is_slow {
            pause(self.start_time * self.random.below(100) as u32 / 100);
            broker.signal(Signal::STOP);
            pause(Duration::from_millis(100 + self.random.number() % 500));
            broker.signal(Signal::CONT);
        }

        let broker = broker.await_ready()?;
        if !is_slow {
            self.start_time = begin.elapsed();
        }

        self.canary.follow(vec![broker.pid()]);
        let event = Event::Broker {
            change: BrokerChange::Start,
        };
        self.writer.put(broker.ready_ns, &event)?;
        self.writer.flush()?;
        Ok(broker)
    }

    fn draw_shards(&mut self) {
        self.setup.shards = *self.random.pick(&self.plan.shards);
    }

    /// Waits until enough is in flight, and then for a random time in which random processes are suspended.
    fn run_under_load(&mut self, broker: &mut Broker) -> Result<(), Broken> {
        let before = self.fleet.sums()?.confirmed;
        let until = Instant::now() + TIMEOUT;
        loop {
            let sums = self.fleet.sums()?;
            if is_enough(&sums) && sums.confirmed >= before + ENOUGH_CONFIRMED {
                break;
            }
            self.check_running(broker)?;
            if Instant::now() > until {
                return Err(format!(
                    "not enough in flight after {} s: {sums:?}",
                    TIMEOUT.as_secs()
                ));
            }
            pause(Duration::from_millis(2));
        }

        let (from, to) = self.plan.life_ms;
        let end = Instant::now() + Duration::from_millis(from + self.random.number() % (to - from));
        let faults = self.random.below(3);
        for _ in 0..faults {
            let left = end.saturating_duration_since(Instant::now()).as_millis() as u64;
            if left < 20 {
                break;
            }
            pause(Duration::from_millis(self.random.number() % (left / 2)));
            self.pause_random_process(broker)?;
        }

        pause(end.saturating_duration_since(Instant::now()));
        self.check_running(broker)?;
        let late = Instant::now() + MAX_KILL_DELAY;
        while !is_enough(&self.fleet.sums()?) && Instant::now() < late {
            pause(Duration::from_millis(1));
        }
        Ok(())
    }

    fn check_running(&mut self, broker: &mut Broker) -> Result<(), Broken> {
        let Some(status) = broker.ended() else {
            return Ok(());
        };
        self.record_change(BrokerChange::Exit(status.code()))?;
        Err(format!(
            "the broker ended by itself ({status}): {}",
            log_tail(&self.setup.log())
        ))
    }

    fn pause_random_process(&mut self, broker: &Broker) -> Result<(), Broken> {
        self.outcome.pauses += 1;
        let which = self.random.below(self.fleet.count() * 2);
        let time = Duration::from_millis(10 + self.random.number() % 250);

        // The broker is chosen as often as all clients together.
        let is_client = which < self.fleet.count();
        let target = if is_client {
            self.fleet.name(which).to_owned()
        } else {
            "broker".to_owned()
        };
        let fault = |start| Event::Fault {
            kind: "pause",
            target: &target,
            start,
        };

        let signal = |signal| {
            if is_client {
                self.fleet.signal(which, signal)
            } else {
                broker.signal(signal)
            }
        };
        self.writer.record(&fault(true))?;
        signal(Signal::STOP);
        pause(time);
        signal(Signal::CONT);
        self.writer.record(&fault(false))
    }

    fn kill(&mut self, broker: Broker) -> Result<(), Broken> {
        self.record_change(BrokerChange::Kill)?;
        self.killed_at.push(now_ns());
        broker.kill(self.death)?;
        self.record_exit()?;
        self.outcome.checkpoints_under_way +=
            u64::from(Checkpoints::read(&self.setup.data).under_way);
        self.outcome.large_files += self.setup.large_files();
        Ok(())
    }

    /// Records the kill a second time, now that the process is gone. Terminating it can take a while, and what it
    /// confirmed in the meantime belongs to that same process.
    fn record_exit(&mut self) -> Result<(), Broken> {
        self.record_change(BrokerChange::Kill)
    }

    /// Starts the broker, and kills it before or just as it becomes ready.
    fn kill_starting(&mut self) -> Result<(), Broken> {
        self.draw_shards();
        let broker = Broker::begin(&self.setup, self.death)?;
        pause(Duration::from_micros(500 + self.random.number() % 40_000));
        self.record_change(BrokerChange::Kill)?;
        broker.kill(self.death)?;
        self.record_exit()?;
        self.outcome.killed_starting += 1;
        Ok(())
    }

    /// Shuts the broker down gracefully, and starts it again.
    fn stop(&mut self, broker: Broker) -> Result<Broker, Broken> {
        self.shut_down(broker)?;
        self.outcome.stopped += 1;
        self.start()
    }

    /// Lets a backlog build up, and then restarts the broker eight or more times with little work in between.
    fn restart_repeatedly(&mut self, mut broker: Broker) -> Result<Broker, Broken> {
        let consumers = PRODUCERS..PRODUCERS + CONSUMERS;
        let fault = |start| Event::Fault {
            kind: "pause",
            target: "consumers",
            start,
        };
        self.writer.record(&fault(true))?;
        for consumer in consumers.clone() {
            self.fleet.signal(consumer, Signal::STOP);
        }

        pause(Duration::from_millis(300));
        for consumer in consumers {
            self.fleet.signal(consumer, Signal::CONT);
        }

        self.writer.record(&fault(false))?;
        for _ in 0..8 + self.random.below(4) {
            broker = self.stop(broker)?;
            pause(Duration::from_millis(20 + self.random.number() % 100));
        }
        Ok(broker)
    }

    fn final_shutdown(&mut self, broker: Broker) -> Result<(), Broken> {
        self.shut_down(broker)?;
        self.writer.record(&Event::End)
    }

    fn shut_down(&mut self, broker: Broker) -> Result<(), Broken> {
        self.record_change(BrokerChange::Exit(None))?;
        let status = broker.stop()?;
        if status.success() {
            return Ok(());
        }
        Err(format!(
            "a stop in order ended with {status}: {}",
            log_tail(&self.setup.log())
        ))
    }

    /// Stops the network faults, so that no data is left in transit on old connections.
    fn calm(&mut self) -> Result<(), Broken> {
        if let Some(network) = &mut self.network {
            self.outcome.hits = network.calm()?;
        }
        Ok(())
    }

    /// Drains all queues, and records their idle counters before and after.
    fn finish(&mut self, broker: &Broker) -> Result<(), Broken> {
        self.calm()?;
        let mut drain = Drain {
            plan: self.plan,
            fleet: &mut self.fleet,
            writer: &mut self.writer,
            outcome: &mut self.outcome,
            amqp: self.setup.amqp,
            timeout: TIMEOUT,
        };
        drain.run(broker)?;

        if let Some(retention) = &self.retention {
            retention.finish(self.plan, &mut self.writer)?;
        }

        let until = Instant::now() + TIMEOUT;
        while self.setup.large_files() > 0 {
            if Instant::now() > until {
                return Err(format!(
                    "{} files of large messages are left behind",
                    self.setup.large_files()
                ));
            }
            pause(Duration::from_millis(5));
        }
        Ok(())
    }
}

fn is_enough(sums: &Sums) -> bool {
    sums.unconfirmed >= ENOUGH && sums.unacknowledged >= ENOUGH && sums.in_doubt >= ENOUGH_IN_DOUBT
}
