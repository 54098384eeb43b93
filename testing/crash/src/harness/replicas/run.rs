//! One run: founds a set, injects the faults of a scenario under load, and drains the queues.

use super::scenario::{Fault, Kind, Scenario, Target};
use super::set::ReplicaSet;
use super::tenures::{GRACEFUL, TenureWatch};
use super::{Campaign, copies, files, verdict};
use crate::Random;
use crate::harness::canary::Canary;
use crate::harness::drain::Drain;
use crate::harness::expiry::ExpiryWatch;
use crate::harness::fleet::Fleet;
use crate::harness::history::HistoryWriter;
use crate::harness::plan::CLIENTS;
use crate::harness::run::CLIENT_LIMIT;
use crate::harness::topics::TopicLoad;
use crate::harness::{Outcome, Plan, Setup};
use crate::transact::Figures;
use packhorse_history::{BrokerChange, Event};
use packhorse_test_support::{Conditions, Wait, pause};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// The directory of the histories, below that of the run.
const HISTORIES: &str = "history";
/// Number of messages that must be confirmed between two faults.
const CONFIRMS_BETWEEN_FAULTS: u64 = 300;
/// A fault is delayed by up to this time, so that it meets the clients in any state.
const MAX_FAULT_DELAY_MS: usize = 1_000;
/// How long a slow run goes without faults at first.
const SLOWNESS_CHECK: Duration = Duration::from_secs(15);

/// The state of a run while its clients work.
pub(super) struct Run<'a> {
    pub(super) set: &'a mut ReplicaSet,
    pub(super) tenures: &'a TenureWatch,
    pub(super) figures: &'a mut Figures,
    pub(super) writer: HistoryWriter,
    pub(super) random: Random,
    scenario: &'a Scenario,
    canary: &'a Canary,
    fleet: Fleet,
    outcome: Outcome,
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
    let mut set = ReplicaSet::new(&campaign.bin, scenario, dir, &mut random)?;
    for member in &mut set.members {
        member.start()?;
    }
    set.await_healthy()?;

    let outcome = apply_load(&mut set, scenario, dir, random, figures)?;

    if outcome.broken.is_empty() {
        match copies::await_identical(&mut set) {
            Ok(count) => figures.count("identical files", count as u64),
            Err(difference) => figures.found.push(difference),
        }
    }
    for member in &mut set.members {
        member.kill();
    }

    verdict::check_histories(scenario, &histories, outcome, figures)?;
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

/// Runs the clients through all faults. A failure of the set ends that early, but is returned in
/// the outcome, so that the histories up to that point are still checked.
fn apply_load(
    set: &mut ReplicaSet,
    scenario: &Scenario,
    dir: &Path,
    mut random: Random,
    figures: &mut Figures,
) -> Result<Outcome, String> {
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
        outcome: Outcome::default(),
    };
    let result = run.work(dir);
    let mut outcome = run.into_outcome();
    outcome.broken.extend(result.err());

    figures.count("take-overs", tenures.take_overs());
    figures.count("stalls of the machine", canary.end()?);
    tenures.finish()?;
    Ok(outcome)
}

fn open_history(dir: &Path, name: &str, plan: &Plan) -> Result<HistoryWriter, String> {
    let path = dir.join(HISTORIES).join(format!("{name}.jsonl"));
    HistoryWriter::begin(&path, name, plan.run)
}

/// Starts the client processes. Each keeps to one random member.
fn start_fleet(
    set: &ReplicaSet,
    plan: &Plan,
    dir: &Path,
    random: &mut Random,
) -> Result<Fleet, String> {
    let mut addresses = Vec::new();
    for client in 0..CLIENTS {
        let member = random.pick(&set.members);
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

        let history = open_history(dir, "topics", plan)?;
        let topics = TopicLoad::start(self.random_listener(), history);
        let history = open_history(dir, "expiry", plan)?;
        let expiry = ExpiryWatch::start(self.random_listener(), plan.run, history);

        if let Some(conditions) = scenario.conditions {
            self.slow_down(conditions)?;
        }
        for &fault in &scenario.faults {
            self.run_fault(fault)?;
        }
        self.await_confirms()?;

        self.outcome.broken.extend(topics.finish().err());
        self.outcome.broken.extend(expiry.finish().err());

        let drained = self.drain();
        // If a member has exited, report that, because it explains any error of `drain`.
        self.set.check_running()?;
        drained?;
        self.writer.record(&Event::End)
    }

    /// Kills the clients that are still running, so that their histories no longer change.
    fn into_outcome(self) -> Outcome {
        drop(self.fleet);
        self.outcome
    }

    fn random_listener(&mut self) -> SocketAddr {
        self.random.pick(&self.set.members).setup.amqp
    }

    /// Slows links and disks down for good, and checks that this alone causes no take-over.
    fn slow_down(&mut self, conditions: Conditions) -> Result<(), String> {
        // This fault never ends, so the checker does not take slow queues for stuck ones.
        self.record_fault("slowness", true)?;
        let before = self.tenures.take_overs();

        self.set.slow_down(conditions);
        pause(SLOWNESS_CHECK);

        if self.tenures.take_overs() > before {
            let finding = format!("a take-over happened without a fault, at {conditions}");
            self.figures.found.push(finding);
        }
        Ok(())
    }

    fn run_fault(&mut self, fault: Fault) -> Result<(), String> {
        self.await_confirms()?;
        let delay_ms = self.random.below(MAX_FAULT_DELAY_MS);
        pause(Duration::from_millis(delay_ms as u64));
        let leader = self.await_leader()?;

        let name = fault.name();
        self.figures.fault(&name);
        self.record_fault(&name, true)?;
        self.tenures.set_ending(ending_of(fault));

        self.inject(fault, leader)
            .and_then(|()| self.await_leader())
            .map_err(|error| format!("after {fault:?}: {error}"))?;

        self.tenures.set_ending(GRACEFUL);
        self.record_fault(&name, false)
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
        self.canary.follow(self.set.members[leader].broker().pid());
        Ok(leader)
    }

    /// Waits until the set has confirmed some more messages.
    pub(super) fn await_confirms(&mut self) -> Result<(), String> {
        let goal = self.fleet.sums()?.confirmed + CONFIRMS_BETWEEN_FAULTS;
        let is_reached = Wait::up_to(self.set.timeout).try_until(|| -> Result<bool, String> {
            self.set.check_running()?;
            Ok(self.fleet.sums()?.confirmed >= goal)
        })?;

        if is_reached {
            return Ok(());
        }
        Err(self.set.describe_timeout("confirms"))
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

/// Returns how a tenure ends if it does so during this fault.
fn ending_of(fault: Fault) -> BrokerChange {
    // A member that finds damage passes the leadership on.
    let may_hand_over = matches!(
        fault.kind,
        Kind::Terminate | Kind::HandOver | Kind::FlipFile
    );
    if may_hand_over || fault.target == Target::Follower {
        GRACEFUL
    } else {
        BrokerChange::Kill
    }
}
