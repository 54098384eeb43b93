//! One run: founds a set, injects the faults of a scenario under load, and drains the queues.

use super::fault::{Fault, Kind};
use super::scenario::Scenario;
use super::set::ReplicaSet;
use super::tenures::{GRACEFUL, TenureWatch};
use super::{Campaign, copies, files, last_block, verdict};
use crate::Random;
use crate::harness::canary::Canary;
use crate::harness::clock::now_ns;
use crate::harness::drain::Drain;
use crate::harness::expiry::ExpiryWatch;
use crate::harness::fleet::Fleet;
use crate::harness::history::HistoryWriter;
use crate::harness::plan::CLIENTS;
use crate::harness::run::CLIENT_LIMIT;
use crate::harness::topics::TopicLoad;
use crate::harness::{Outcome, Plan, Setup};
use crate::transact::Figures;
use packhorse_history::Event;
use packhorse_test_support::{Conditions, Wait, pause};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The directory of the histories, below that of the run.
const HISTORIES: &str = "history";
/// Number of messages that must be confirmed between two faults.
const CONFIRMS_BETWEEN_FAULTS: u64 = 300;
/// A fault is delayed by up to this time, so that it meets the clients in any state.
const MAX_FAULT_DELAY_MS: usize = 300;
/// How long a slow run goes without faults at first.
const SLOWNESS_CHECK: Duration = Duration::from_secs(10);
/// How long a slow link may keep the end of a relayed connection from the leader.
const SLOW_LINK_SILENCE: Duration = Duration::from_secs(15);

/// The state of a run while its clients work.
pub(super) struct Run<'a> {
    pub(super) set: &'a mut ReplicaSet,
    pub(super) tenures: &'a TenureWatch,
    pub(super) figures: &'a mut Figures,
    pub(super) writer: HistoryWriter,
    pub(super) random: Random,
    pub(super) scenario: &'a Scenario,
    pub(super) fleet: Fleet,
    /// The longest time for which a member was paused or separated.
    pub(super) longest_silence: Duration,
    /// The member that stays dead over several faults.
    pub(super) absent: Option<usize>,
    canary: &'a Canary,
    fault_times_ns: Vec<u64>,
    outcome: Outcome,
}

/// What the checker needs to know about the load, beside its histories.
pub(super) struct Load {
    pub(super) outcome: Outcome,
    /// See [`Run::longest_silence`].
    pub(super) longest_silence: Duration,
    /// When each fault began.
    pub(super) fault_times_ns: Vec<u64>,
}

/// Runs a scenario in the new directory `dir`, and adds its counts and violations to `figures`.
pub(super) fn run(
    campaign: &Campaign,
    scenario: &Scenario,
    dir: &Path,
    figures: &mut Figures,
) -> Result<(), String> {
    let plan = &scenario.plan;
    let histories = dir.join(HISTORIES);
    fs::create_dir_all(&histories).map_err(|error| files::describe(&histories, &error))?;

    let mut random = Random::new(plan.seed ^ 0x7365_7473);
    let mut set = ReplicaSet::new(campaign, scenario, dir, &mut random)?;
    if scenario.members == 5 {
        figures.count("sets of five", 1);
    }

    let load = match prepare(&mut set, scenario, &mut random, figures) {
        Ok(()) => Some(apply_load(&mut set, scenario, dir, random, figures)?),
        Err(error) => {
            figures.found.push(set.explain(&error));
            None
        }
    };

    if load
        .as_ref()
        .is_some_and(|load| load.outcome.broken.is_empty())
    {
        match copies::await_identical(&mut set) {
            Ok(count) => figures.count("identical files", count as u64),
            Err(difference) => figures.found.push(set.explain(&difference)),
        }
    }
    for member in &mut set.members {
        member.kill();
    }

    if let Some(load) = load {
        verdict::check_histories(&histories, load, figures)?;
    }
    for member in &set.members {
        verdict::check_log(member, figures);
    }

    if !figures.is_clean() {
        for member in &set.members {
            member.keep_data()?;
        }
    }
    Ok(())
}

/// Founds the set, and injects the faults that need it idle.
fn prepare(
    set: &mut ReplicaSet,
    scenario: &Scenario,
    random: &mut Random,
    figures: &mut Figures,
) -> Result<(), String> {
    for member in &mut set.members {
        member.start()?;
    }
    set.await_healthy()?;

    for fault in &scenario.faults {
        if fault.kind == Kind::FlipLastBlock {
            figures.fault(&fault.name());
            last_block::inject(set, random)
                .map_err(|error| format!("{}: {error}", fault.name()))?;
        }
    }
    Ok(())
}

/// Runs the clients through all faults. A failure of the set ends that early, but is returned in
/// the outcome, so that the histories up to that point are still checked.
fn apply_load(
    set: &mut ReplicaSet,
    scenario: &Scenario,
    dir: &Path,
    mut random: Random,
    figures: &mut Figures,
) -> Result<Load, String> {
    let plan = &scenario.plan;
    let clients = Vec::from_iter(set.members.iter().map(|member| member.client.clone()));
    let tenures = TenureWatch::start(clients, open_history(dir, "tenures", plan)?);
    let writer = open_history(dir, "coordinator", plan)?;
    let fleet = start_fleet(set, plan, dir, &mut random)?;
    let canary = Canary::start(dir, plan.run)?;

    let mut run = Run {
        set,
        tenures: &tenures,
        figures,
        writer,
        random,
        scenario,
        canary: &canary,
        fleet,
        longest_silence: Duration::ZERO,
        absent: None,
        fault_times_ns: Vec::new(),
        outcome: Outcome::default(),
    };
    let result = run.work(dir);
    let failure = result.err().map(|error| run.set.explain(&error));
    let mut load = run.into_load();
    load.outcome.broken.extend(failure);

    figures.count("take-overs", tenures.take_overs());
    figures.count("stalls of the machine", canary.end()?);
    tenures.finish()?;
    Ok(load)
}

fn open_history(dir: &Path, name: &str, plan: &Plan) -> Result<HistoryWriter, String> {
    let path = dir.join(HISTORIES).join(format!("{name}.jsonl"));
    HistoryWriter::begin(&path, name, plan.run)
}

/// Starts the client processes. Each keeps to one member, and every member has producers.
fn start_fleet(
    set: &ReplicaSet,
    plan: &Plan,
    dir: &Path,
    random: &mut Random,
) -> Result<Fleet, String> {
    let first = random.below(set.members.len());
    let mut addresses = Vec::new();
    for client in 0..CLIENTS {
        let member = &set.members[(first + client) % set.members.len()];
        addresses.push(member.setup.address(plan.protocol(client)));
    }

    // The fleet takes only the directory for its files from this.
    let setup = Setup {
        dir: dir.to_owned(),
        ..set.members[0].setup.clone()
    };
    Fleet::start(plan, &setup, |client| addresses[client])
}

impl Run<'_> {
    fn work(&mut self, dir: &Path) -> Result<(), String> {
        let scenario = self.scenario;
        let plan = &scenario.plan;
        self.writer.record(&Event::Policy {
            delivery_limit: plan.delivery_limit,
            client_limit: CLIENT_LIMIT,
            reasons: "",
        })?;

        self.await_leader()?;
        let history = open_history(dir, "topics", plan)?;
        let topics = TopicLoad::start(self.random_listener(), history, scenario.topic_pause);
        let history = open_history(dir, "expiry", plan)?;
        let expiry = ExpiryWatch::start(self.random_listener(), plan.run, history);

        if let Some(conditions) = scenario.conditions {
            self.slow_down(conditions)?;
        }
        for &fault in &scenario.faults {
            if fault.kind != Kind::FlipLastBlock {
                self.run_fault(fault)?;
            }
        }
        self.end_absence()?;
        self.await_confirms("confirms after the last fault")?;

        self.finish("the topic workload", || topics.finish())?;
        self.finish("the consumer of the expiry queue", || expiry.finish())?;

        let drained = self.drain();
        // If a member has exited, report that, because it explains any error of `drain`.
        self.set.check_running()?;
        drained?;
        self.writer.record(&Event::End)
    }

    /// Ends a workload that runs in a thread, and keeps its findings. Fails if it does not end.
    fn finish(
        &mut self,
        workload: &str,
        finish: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || sender.send(finish()));

        let Ok(result) = receiver.recv_timeout(self.set.timeout) else {
            return Err(self.set.describe_timeout(&format!("{workload} to end")));
        };
        self.outcome.broken.extend(result.err());
        Ok(())
    }

    /// Kills the clients that are still running, so that their histories no longer change.
    fn into_load(self) -> Load {
        drop(self.fleet);
        Load {
            outcome: self.outcome,
            longest_silence: self.longest_silence,
            fault_times_ns: self.fault_times_ns,
        }
    }

    pub(super) fn pause_up_to_ms(&mut self, limit_ms: usize) {
        let ms = self.random.below(limit_ms);
        pause(Duration::from_millis(ms as u64));
    }

    pub(super) fn random_listener(&mut self) -> SocketAddr {
        let member = *self.random.pick(&self.set.running());
        self.set.members[member].setup.amqp
    }

    /// Slows links and disks down for good, and checks that this alone causes no take-over.
    fn slow_down(&mut self, conditions: Conditions) -> Result<(), String> {
        // This fault never ends, so the checker does not take slow queues for stuck ones.
        self.record_fault("slowness", true)?;
        let before = self.tenures.take_overs();

        self.set.slow_down(conditions);
        self.longest_silence = SLOW_LINK_SILENCE;
        pause(SLOWNESS_CHECK);

        if self.tenures.take_overs() > before {
            let finding = format!("a take-over happened without a fault, at {conditions}");
            self.figures.found.push(finding);
        }
        Ok(())
    }

    fn run_fault(&mut self, fault: Fault) -> Result<(), String> {
        if fault.is_during_absence {
            self.figures.count("faults while a member was dead", 1);
        } else {
            self.end_absence()?;
        }

        self.await_confirms("confirms before a fault")?;
        self.pause_up_to_ms(MAX_FAULT_DELAY_MS);
        let leader = self.await_leader()?;

        let name = fault.name();
        self.figures.fault(&name);
        self.record_fault(&name, true)?;
        self.fault_times_ns.push(now_ns());
        self.tenures.set_ending(fault.kind.ending(fault.target));

        self.inject(fault, leader)
            .and_then(|()| self.await_recovery(fault.checks_tolerance))
            .map_err(|error| format!("{name} ({:?}): {error}", fault.duration))?;

        self.tenures.set_ending(GRACEFUL);
        self.record_fault(&name, false)
    }

    /// Starts the member that has stayed dead, if there is one.
    fn end_absence(&mut self) -> Result<(), String> {
        let Some(member) = self.absent.take() else {
            return Ok(());
        };

        let name = "the return of an absent member";
        self.record_fault(name, true)?;
        self.set.start(&[member])?;
        self.await_recovery(true)
            .map_err(|error| format!("{name}: {error}"))?;
        self.record_fault(name, false)
    }

    /// Waits until the set has become healthy by itself, and serves through every running member.
    fn await_recovery(&mut self, checks_tolerance: bool) -> Result<(), String> {
        if checks_tolerance {
            self.check_first_tolerance()?;
        }

        self.await_leader()?;
        self.set.await_service("after the fault")
    }

    fn record_fault(&mut self, kind: &str, start: bool) -> Result<(), String> {
        self.writer.record(&Event::Fault {
            kind,
            target: "set",
            start,
        })
    }

    /// Waits until the set is healthy, and returns its leader.
    fn await_leader(&mut self) -> Result<usize, String> {
        let leader = self.set.await_healthy()?;

        // A delivery also waits for the followers, and for the proxies in this process.
        let members = self.set.members.iter().filter(|member| member.is_running());
        let mut pids = Vec::from_iter(members.map(|member| member.broker().pid()));
        pids.push(std::process::id());
        self.canary.follow(pids);
        Ok(leader)
    }

    /// Waits until the set serves both new clients and those of the load.
    pub(super) fn await_service(&mut self, when: &str) -> Result<(), String> {
        self.set.await_service(when)?;
        self.await_confirms(&format!("confirms {when}"))
    }

    /// Waits until the set has confirmed some more messages.
    pub(super) fn await_confirms(&mut self, what: &str) -> Result<(), String> {
        let goal = self.fleet.sums()?.confirmed + CONFIRMS_BETWEEN_FAULTS;
        let is_reached = Wait::up_to(self.set.timeout).try_until(|| -> Result<bool, String> {
            self.set.check_running()?;
            Ok(self.fleet.sums()?.confirmed >= goal)
        })?;

        if is_reached {
            return Ok(());
        }
        Err(self.set.describe_timeout(what))
    }

    fn drain(&mut self) -> Result<(), String> {
        let leader = self.await_leader()?;
        let amqp = self.random_listener();

        let mut drain = Drain {
            plan: &self.scenario.plan,
            fleet: &mut self.fleet,
            writer: &mut self.writer,
            outcome: &mut self.outcome,
            amqp,
            timeout: self.set.timeout,
        };
        drain.run(self.set.members[leader].broker())
    }
}
