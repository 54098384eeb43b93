//! A wiped follower copies a backlog from the leader while traffic runs.

use super::{Options, Result, check_backlog, fill, start_set};
use crate::load::Load;
use crate::replica_set::{ReplicaSet, follower_of};
use crate::scenario::{self, Case, Times};
use crate::stats::{print_target, report};
use crate::system::Running;
use crate::{monotonic_ns, pause};
use packhorse_test_support::Signal;
use std::time::{Duration, Instant};

/// The least ratio of the rate during a rebuild to the rate before.
const MIN_RATIO: f64 = 0.5;

/// The traffic runs until its processes are killed.
const UNLIMITED: Times = Times {
    warm_up: 0.0,
    measured: 1e6,
    cooldown: 0.0,
};

struct Traffic {
    producer: Load,
    consumer: Load,
}

/// The progress of the traffic at one instant.
struct Progress {
    at: Instant,
    confirmed: u64,
    received: u64,
}

struct Rebuild {
    seconds: f64,
    rate_before: f64,
    rate_during: f64,
}

impl Traffic {
    fn start(options: &Options, case: &Case, leader: &Running) -> Result<Traffic> {
        let queues = case.queue_names();
        let arguments = case.arguments(None, monotonic_ns(), &UNLIMITED);
        let mut consumer = Load::start(&options.broker, "consumer", leader, &queues, &arguments)?;
        let mut producer = Load::start(&options.broker, "producer", leader, &queues, &arguments)?;

        let start_ns = monotonic_ns();
        consumer.begin(start_ns)?;
        producer.begin(start_ns)?;
        Ok(Traffic { producer, consumer })
    }

    fn progress(&mut self) -> Result<Progress> {
        Ok(Progress {
            at: Instant::now(),
            confirmed: self.producer.count()?,
            received: self.consumer.count()?,
        })
    }

    /// Returns the messages per second at the slower end, because a queue that only grows is no throughput.
    fn rate_since(&mut self, earlier: &Progress) -> Result<f64> {
        let now = self.progress()?;
        let confirmed = now.confirmed - earlier.confirmed;
        let received = now.received - earlier.received;
        Ok(confirmed.min(received) as f64 / (now.at - earlier.at).as_secs_f64())
    }
}

pub(super) fn run(options: &Options) -> Result<()> {
    let case = scenario::case(&options.traffic);
    println!("\nRebuild of a wiped follower");
    println!("traffic: {}; client: packhorse bench", case.what);

    let mut set = start_set(options)?;
    let leader = set.await_healthy()?;
    fill(options, &set.members[leader], options.messages)?;
    let mut traffic = Traffic::start(options, &case, &set.members[leader])?;

    let mut rebuilds = Vec::new();
    for round in 1..=options.rounds {
        let rebuild = measure(options, &mut set, leader, &mut traffic)?;
        println!(
            "{round:>2}  {:.1} s  {:.0} msg/s before  {:.0} msg/s during",
            rebuild.seconds, rebuild.rate_before, rebuild.rate_during
        );
        if rebuild.rate_before == 0.0 {
            return Err("no message has passed before the rebuild".into());
        }
        rebuilds.push(rebuild);
    }
    check_backlog(options, &set.members[leader])?;

    let seconds = rebuilds.iter().map(|rebuild| rebuild.seconds);
    report("seconds from its start until it is a follower", seconds);

    let ratios = rebuilds
        .iter()
        .map(|rebuild| rebuild.rate_during / rebuild.rate_before);
    let ratio = report("rate meanwhile / rate before", ratios);
    print_target(&format!("at least {MIN_RATIO}"), ratio >= MIN_RATIO);
    Ok(())
}

fn measure(
    options: &Options,
    set: &mut ReplicaSet,
    leader: usize,
    traffic: &mut Traffic,
) -> Result<Rebuild> {
    let span = Duration::from_secs(options.seconds.into());
    pause(span);

    let warmed_up = traffic.progress()?;
    pause(span);
    let rate_before = traffic.rate_since(&warmed_up)?;

    // The leader must notice the loss, or its old report would be taken for the end of the rebuild.
    let follower = follower_of(leader);
    set.members[follower].signal(Signal::KILL)?;
    set.await_role(leader, follower, "unreachable")?;
    set.wipe(follower)?;

    let started = traffic.progress()?;
    set.restart(follower)?;
    set.await_role(leader, follower, "follower")?;

    Ok(Rebuild {
        seconds: started.at.elapsed().as_secs_f64(),
        rate_before,
        rate_during: traffic.rate_since(&started)?,
    })
}
