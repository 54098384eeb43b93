//! Kills and pauses the holder of a node and its replicated database, while clients work and fail over.
//!
//! After each fault all clients must make progress again, so that the next fault meets traffic.

use super::{Jms, Process, await_holder};
use crate::Random;
use crate::transact::Figures;
use crate::transact::failover::Workload;
use packhorse_postgres::{Postgres, url_at};
use packhorse_test_support::pause;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Faults of brokers for each fault of the database.
const PER_DATABASE_FAULT: u64 = 5;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Kills and pauses of the holder.
    pub faults: u64,
    /// The setting `store.lease_ms`.
    pub lease_ms: u64,
    /// Determines the faults and the clients' batches.
    pub seed: u64,
}

struct Campaign {
    plan: Plan,
    workload: Workload,
    jms: Jms,
    processes: Vec<Process>,
    primary: Postgres,
    replica: Postgres,
    random: Random,
    /// For each kind of fault, the times until a broker was ready and until all clients worked again.
    times: BTreeMap<&'static str, [Vec<Duration>; 2]>,
}

/// Runs the plan in `dir`, and prints the take-over times.
///
/// # Panics
/// If PostgreSQL or Java is missing, or a broker or client is stuck.
pub fn run(dir: &Path, plan: Plan) -> Figures {
    let mut campaign = Campaign::start(dir, plan);
    for fault in 1..=plan.faults {
        campaign.disturb_holder();
        if fault % PER_DATABASE_FAULT == 0 {
            campaign.disturb_database(fault / PER_DATABASE_FAULT);
        }
    }
    campaign.finish()
}

impl Campaign {
    fn start(dir: &Path, plan: Plan) -> Campaign {
        let primary = Postgres::start().expect("PostgreSQL must be installed");
        primary.set("synchronous_standby_names", "*");
        let replica = primary.replica();
        let url = url_at(&[primary.port(), replica.port()]);
        let start = |state| Process::new(dir, &url, "a", plan.lease_ms).started_as(state);
        let processes = Vec::from(["ready", "standby", "standby"].map(start));
        processes[0].await_failover_list(2);

        let mut jms = Jms::start(processes[0].amqp(), plan.lease_ms);
        jms.await_progress();
        let workload = Workload::start(
            &[processes[0].amqp()],
            Duration::from_millis(plan.lease_ms),
            plan.seed,
        );
        Campaign {
            plan,
            workload,
            jms,
            processes,
            primary,
            replica,
            random: Random::new(plan.seed),
            times: BTreeMap::new(),
        }
    }

    fn disturb_holder(&mut self) {
        let mut victim = self.processes.remove(await_holder(&self.processes));
        match self.random.below(5) {
            0..3 => {
                victim.kill();
                self.await_recovery("broker kills");
                victim.start();
            }
            kind => {
                victim.signal(Signal::STOP);
                let paused = Instant::now();
                if kind == 3 {
                    // The old holder wakes while its clients may still be connected to it.
                    await_holder(&self.processes);
                    victim.signal(Signal::CONT);
                }
                self.record_recovery("broker pauses", paused);
                victim.signal(Signal::CONT);
            }
        }

        victim.await_state("standby");
        self.processes.push(victim);
    }

    fn disturb_database(&mut self, round: u64) {
        let outage =
            Duration::from_millis(self.random.below(2 * self.plan.lease_ms as usize) as u64);
        match round % 3 {
            0 => {
                self.primary.while_paused(|| pause(outage));
                self.await_recovery("database pauses");
            }
            1 => {
                self.primary.crash();
                pause(outage);
                self.primary.launch();
                self.await_recovery("database kills");
            }
            _ => {
                self.primary.crash();
                std::mem::swap(&mut self.primary, &mut self.replica);
                self.primary.promote();
                self.replica.follow(&self.primary);
                self.await_recovery("database failovers");
            }
        }
    }

    fn await_recovery(&mut self, fault: &'static str) {
        self.record_recovery(fault, Instant::now());
    }

    fn record_recovery(&mut self, fault: &'static str, since: Instant) {
        let [ready, working] = self.times.entry(fault).or_default();
        await_holder(&self.processes);
        ready.push(since.elapsed());
        self.workload.await_progress();
        self.jms.await_progress();
        working.push(since.elapsed());
        pause(Duration::from_millis(self.random.below(300) as u64));
    }

    fn finish(self) -> Figures {
        let mut figures = self
            .workload
            .finish(&self.processes[await_holder(&self.processes)]);
        self.jms.finish(&mut figures);
        println!(
            "Seconds from a broker's fault or the database's return, with store.lease_ms = {}:",
            self.plan.lease_ms
        );
        println!(
            "{:<20}{:>6}{:>26}{:>26}",
            "fault", "count", "ready (min/median/max)", "all clients working"
        );

        for (fault, times) in self.times {
            let count = times[0].len();
            let [ready, working] = times.map(|mut times| {
                times.sort();
                [0, count / 2, count - 1]
                    .map(|at| format!("{:.2}", times[at].as_secs_f64()))
                    .join(" / ")
            });
            println!("{fault:<20}{count:>6}{ready:>26}{working:>26}");
            for _ in 0..count {
                figures.fault(fault);
            }
        }
        figures
    }
}
