//! One run: kills the broker, the feeder and the transformers at random until all messages are forwarded. Then drains
//! the output queue, counts the origins and checks the histories.

use super::super::canary::checker_options;
use super::super::clock::now_ns;
use super::super::dead_letters;
use super::super::fleet::histories;
use super::super::history::HistoryWriter;
use super::super::orders::Order;
use super::super::process::{Broker, KillNine, Setup};
use super::worker::Role;
use super::{IN, OUT, sink};
use crate::Random;
use crate::transact::Figures;
use packhorse_history::{BrokerChange, Event, Report, Source, check_files};
use packhorse_test_support::{log_tail, pause};
use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TRANSFORMERS: u32 = 3;
/// Timeout for anything that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time until committed messages become visible.
const APPLIED: Duration = Duration::from_secs(5);
/// Raises the delivery limit, because a message may be rolled back many times.
const SETTINGS: [&str; 1] = ["queues.delivery_limit=1000000"];
/// A run with at least `LONG` messages fails as blind unless it kills both the broker and the clients `KILLS` times.
const LONG: u64 = 50_000;
const KILLS: u64 = 20;
/// Minimum number of messages forwarded between two kills.
const PROGRESS: u64 = 100;
/// The history id of the final consuming link. No worker uses it.
const SINK: u32 = u32::MAX - 1;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Path of the broker binary.
    pub bin: PathBuf,
    /// Path of this program, whose subcommand `worker` runs a worker.
    pub program: PathBuf,
    /// An empty directory for the run's files.
    pub dir: PathBuf,
    /// The seed from which every random choice is derived.
    pub seed: u64,
    /// Number of messages to send, forward and count.
    pub messages: u64,
    /// Additional environment variables for the broker.
    pub environment: Vec<(String, String)>,
    /// Upper bound on the random part of the delay between two kills, in milliseconds.
    pub life_ms: u64,
    /// Whether the random kills hit the broker too. It is always killed once at the end.
    pub kills_broker: bool,
}

/// A worker, across its restarts.
struct Worker {
    role: Role,
    number: u32,
    life: u32,
    child: Child,
}

struct Run<'a> {
    plan: &'a Plan,
    setup: Setup,
    random: Random,
    writer: HistoryWriter,
    run: u64,
    workers: Vec<Worker>,
    figures: Figures,
}

/// Executes a plan. Violations are listed in the result. Returns an error if the harness itself fails or a process
/// exits unexpectedly.
pub fn run(plan: &Plan) -> Result<Figures, String> {
    let history = plan.dir.join("history");
    fs::create_dir_all(&history).map_err(|error| format!("{}: {error}", history.display()))?;
    let [amqp, openwire, stomp, http] = Setup::free_ports(plan.seed)?;
    let setup = Setup {
        bin: plan.bin.clone(),
        data: plan.dir.join("data"),
        dir: plan.dir.clone(),
        settings: SETTINGS
            .iter()
            .map(|setting| (*setting).to_owned())
            .collect(),
        shards: 1,
        environment: plan.environment.clone(),
        amqp,
        openwire,
        stomp,
        http,
    };

    let run = plan.seed ^ 0x7472_616e_7366_6f72;
    let mut run = Run {
        plan,
        setup,
        random: Random::new(plan.seed),
        writer: HistoryWriter::begin(&history.join("coordinator.jsonl"), "coordinator", run)?,
        run,
        workers: Vec::new(),
        figures: Figures::new(plan.seed),
    };

    let broker = run.work()?;
    let origins = run.finish(broker)?;
    run.count(&origins);
    run.judge()?;

    for kind in ["the broker killed", "a client killed"] {
        let kills = run.figures.of(kind);
        if plan.messages >= LONG && kills < KILLS {
            run.figures
                .found
                .push(format!("blind: {kills} times {kind}"));
        }
    }
    Ok(std::mem::take(&mut run.figures))
}

impl Run<'_> {
    fn start(&mut self) -> Result<Broker, String> {
        self.setup.shards = 1 + self.random.below(2) as u16;
        let broker = Broker::start(&self.setup, &mut KillNine)?;
        let event = Event::Broker {
            change: BrokerChange::Start,
        };
        self.writer.put(broker.ready_ns, &event)?;
        self.writer.flush()?;
        Ok(broker)
    }

    fn spawn(&mut self, role: Role, number: u32, life: u32) -> Result<Worker, String> {
        let name = format!("{role:?}-{number}").to_lowercase();
        let log = self.plan.dir.join(format!("{name}.log"));
        let stderr = File::options().create(true).append(true).open(&log);
        let stderr = stderr.map_err(|error| format!("{}: {error}", log.display()))?;
        let history = self
            .plan
            .dir
            .join("history")
            .join(format!("{name}-{life}.jsonl"));

        let mut command = Command::new(&self.plan.program);
        command
            .arg("worker")
            .args(["--role", &format!("{role:?}").to_lowercase()])
            .args(["--number", &number.to_string()])
            .args(["--life", &life.to_string()])
            .args(["--to", &self.setup.amqp.to_string()])
            .args(["--run", &self.run.to_string()])
            .args(["--seed", &self.random.number().to_string()])
            .args(["--origins", &self.plan.messages.to_string()])
            .arg("--history")
            .arg(history)
            .arg("--book")
            .arg(self.plan.dir.join(format!("{name}.book")))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(stderr);

        let child = command
            .spawn()
            .map_err(|error| format!("cannot run a worker: {error}"))?;
        Ok(Worker {
            role,
            number,
            life,
            child,
        })
    }

    /// Runs and kills processes until all messages are forwarded. Returns the broker that is then running.
    fn work(&mut self) -> Result<Broker, String> {
        let mut broker = self.start()?;
        for number in 0..=TRANSFORMERS {
            let role = if number == 0 {
                Role::Feeder
            } else {
                Role::Transformer
            };
            let worker = self.spawn(role, number, 0)?;
            self.workers.push(worker);
        }

        let mut progress = 0;
        let mut seen = Instant::now();
        loop {
            let life = 20 + self.random.number() % self.plan.life_ms;
            pause(Duration::from_millis(life));
            loop {
                let out = self.depth(&broker, OUT)?;
                // Any message that is missing at this point is detected by the final count.
                if self.is_fed()? && self.depth(&broker, IN)? == 0 {
                    return Ok(broker);
                }

                self.all_alive()?;
                if out >= progress + PROGRESS {
                    progress = out;
                    seen = Instant::now();
                    break;
                }

                if seen.elapsed() > TIMEOUT {
                    let log = log_tail(&self.setup.log());
                    return Err(format!(
                        "{out} messages are sent on, and no more for {TIMEOUT:?}: {log}"
                    ));
                }

                // Keep waiting. The last messages may be fewer than `PROGRESS`, and then no further kill happens.
                pause(Duration::from_millis(2));
            }

            if self.plan.kills_broker && self.random.below(2) == 0 {
                self.writer.record(&Event::Broker {
                    change: BrokerChange::Kill,
                })?;
                broker.kill(&mut KillNine)?;
                self.figures.fault("the broker killed");
                broker = self.start()?;
            } else {
                let which = self.random.below(self.workers.len());
                self.kill(which)?;
            }
        }
    }

    fn depth(&self, broker: &Broker, queue: &str) -> Result<u64, String> {
        let Some(found) = broker.queue(queue)? else {
            return Ok(0);
        };
        found["depth"]
            .as_u64()
            .ok_or_else(|| format!("no depth in {found}"))
    }

    /// Returns whether the feeder has sent everything and exited.
    fn is_fed(&mut self) -> Result<bool, String> {
        let status = self.workers[0]
            .child
            .try_wait()
            .map_err(|error| error.to_string())?;
        Ok(status.is_some_and(|status| status.success()))
    }

    fn all_alive(&mut self) -> Result<(), String> {
        for worker in &mut self.workers {
            if let Ok(Some(status)) = worker.child.try_wait() {
                if worker.role == Role::Feeder && status.success() {
                    continue;
                }
                let name = format!("{:?}-{}", worker.role, worker.number).to_lowercase();
                let log = log_tail(&self.plan.dir.join(format!("{name}.log")));
                return Err(format!(
                    "{name} ended ({status}): {log}; broker: {}",
                    log_tail(&self.setup.log())
                ));
            }
        }
        Ok(())
    }

    /// Kills a worker with `SIGKILL`, and starts it again.
    fn kill(&mut self, which: usize) -> Result<(), String> {
        let Worker {
            role,
            number,
            life,
            child,
        } = &mut self.workers[which];
        let role = *role;
        let number = *number;
        let life = *life + 1;
        if child.try_wait().is_ok_and(|ended| ended.is_some()) {
            return Ok(());
        }

        child
            .kill()
            .and_then(|()| child.wait())
            .map_err(|error| format!("cannot kill a worker: {error}"))?;
        self.figures.fault("a client killed");
        self.workers[which] = self.spawn(role, number, life)?;
        Ok(())
    }

    /// Stops the workers and drains the output queue. Returns how often each origin was received.
    fn finish(
        &mut self,
        mut broker: Broker,
    ) -> Result<std::collections::HashMap<u64, u32>, String> {
        self.end_transformers()?;

        // All committed messages must become visible, and must survive one more kill.
        self.await_output(&broker)?;
        self.writer.record(&Event::Broker {
            change: BrokerChange::Kill,
        })?;
        broker.kill(&mut KillNine)?;
        self.figures.fault("the broker killed");
        broker = self.start()?;

        let depth = self.depth(&broker, OUT)?;
        let origins = sink::take(self.setup.amqp, self.run, SINK, depth, &mut self.writer)?;
        self.check_nothing_is_left(&broker)?;

        self.writer.record(&Event::Broker {
            change: BrokerChange::Exit(None),
        })?;
        let status = broker.stop()?;
        if !status.success() {
            self.figures
                .found
                .push(format!("a stop in order ended with {status}"));
        }

        self.writer.record(&Event::End)?;
        Ok(origins)
    }

    /// Tells the transformers to exit, and waits until they have.
    fn end_transformers(&mut self) -> Result<(), String> {
        let order = format!("{}\n", Order::End.word());
        for worker in &mut self.workers[1..] {
            let stdin = worker
                .child
                .stdin
                .as_mut()
                .ok_or("a worker's input is not piped")?;
            let written = stdin
                .write_all(order.as_bytes())
                .and_then(|()| stdin.flush());
            written.map_err(|error| format!("a worker takes no orders: {error}"))?;
        }

        let until = Instant::now() + TIMEOUT;
        for worker in &mut self.workers[1..] {
            loop {
                match worker.child.try_wait() {
                    Ok(Some(status)) if status.success() => break,
                    Ok(None) if Instant::now() < until => pause(Duration::from_millis(2)),
                    other => return Err(format!("a transformer does not end in order: {other:?}")),
                }
            }
        }
        Ok(())
    }

    /// Waits until every message has reached the output queue. Records a violation if that takes too long.
    fn await_output(&mut self, broker: &Broker) -> Result<(), String> {
        let until = Instant::now() + APPLIED;
        loop {
            // Dead letters will never arrive, and are reported separately.
            let out = self.depth(broker, OUT)? + self.depth(broker, dead_letters::NAME)?;
            if out == self.plan.messages {
                return Ok(());
            }

            if Instant::now() > until {
                let what = format!("{out} messages are in {OUT} before the last kill");
                self.figures.found.push(what);
                return Ok(());
            }
            pause(Duration::from_millis(2));
        }
    }

    /// Records a violation for any message that is still queued or was dead-lettered.
    fn check_nothing_is_left(&mut self, broker: &Broker) -> Result<(), String> {
        for queue in [IN, OUT] {
            let at = now_ns();
            match self.depth(broker, queue)? {
                0 => self.writer.put(at, &Event::Drained { queue })?,
                left => self
                    .figures
                    .found
                    .push(format!("{left} messages are left in {queue}")),
            }
        }

        let dead = dead_letters::read(
            dead_letters::NAME,
            self.setup.amqp,
            broker,
            self.run,
            &mut self.writer,
            TIMEOUT,
        )?;
        for letter in dead {
            self.figures
                .found
                .push(format!("a healthy message was dead-lettered: {letter:?}"));
        }
        Ok(())
    }

    /// Checks that each origin was received exactly once.
    fn count(&mut self, origins: &std::collections::HashMap<u64, u32>) {
        let all = 0..self.plan.messages;
        let missing = all
            .clone()
            .filter(|origin| !origins.contains_key(origin))
            .count();
        let more: u64 = origins.values().map(|count| u64::from(*count) - 1).sum();
        let strange = origins
            .keys()
            .filter(|origin| !all.contains(origin))
            .count();
        if missing + strange > 0 || more > 0 {
            let text = format!(
                "of {} messages {missing} are missing, {more} came again, {strange} are strange",
                all.end
            );
            self.figures.found.push(text);
        }
        self.figures.count("messages", self.plan.messages);
    }

    fn judge(&mut self) -> Result<(), String> {
        let files = histories(&self.plan.dir.join("history"))?;
        for path in &files {
            self.tally(path)?;
        }

        let mut sources = Vec::new();
        for path in &files {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let file =
                File::open(path).map_err(|error| format!("cannot read a history: {error}"))?;
            sources.push((name.into_owned(), BufReader::with_capacity(1 << 16, file)));
        }
        let report: Report = check_files(sources, &checker_options()?)
            .map_err(|error| format!("not to be judged: {error}"))?;
        for violation in report.violations().iter().take(10) {
            self.figures.found.push(violation.to_string());
        }

        for invariant in packhorse_history::Invariant::ALL {
            let judged = report.judged(invariant);
            if judged > 0 {
                self.figures
                    .count(&format!("judged by {}", invariant.code()), judged);
            }
        }

        let log = fs::read(self.setup.log()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let bad = |line: &&str| line.contains(" ERROR ") || line.contains("assertion failed");
        if let Some(line) = log.lines().find(bad) {
            self.figures
                .found
                .push(format!("the broker's log says: {line}"));
        }
        Ok(())
    }

    /// Counts the outcomes of the transactions in one history.
    fn tally(&mut self, path: &std::path::Path) -> Result<(), String> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| format!("{name}: {error}"))?;
        let describe = |error: packhorse_history::HistoryError| error.to_string();

        let mut committed = 0;
        let mut rolled_back = 0;
        let mut unanswered = 0;
        if let Some(mut source) = Source::open(name, BufReader::new(file)).map_err(describe)? {
            while source.advance().map_err(describe)? {
                match source.event().map_err(describe)? {
                    Event::CommitOk { .. } => committed += 1,
                    Event::RollbackOk { .. } => rolled_back += 1,
                    Event::CommitUnknown { .. } => unanswered += 1,
                    _ => {}
                }
            }
        }

        self.figures.count("committed", committed);
        self.figures.count("rolled back", rolled_back);
        self.figures.count("commits without an answer", unanswered);
        Ok(())
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        for worker in &mut self.workers {
            let _ = worker.child.kill();
            let _ = worker.child.wait();
        }
    }
}
