//! How long stock clients wait when the leader is replaced while a backlog waits, and the members' peak memory.

use super::{Options, Result, check_backlog, fill, start_set};
use crate::monotonic_ns;
use crate::rabbitmq::{self, RabbitCluster};
use crate::replica_set::ReplicaSet;
use crate::round_trips::{QPID_JMS, RoundTrips, recommended_url};
use crate::stats::{print_target, report};
use crate::system::Running;
use crate::usage::memory_mib;
use packhorse_test_support::Signal;
use std::time::{Duration, Instant};

const MAX_LEADER_MIB: f64 = 512.0;
const MAX_FOLLOWER_MIB: f64 = 128.0;
/// How long the clients are watched after a fault, in case they are interrupted late or twice.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// For RabbitMQ, a graceful shutdown of the node.
    HandOver,
    Pause,
    Kill,
}

impl Fault {
    /// The kill is last, so that no former leader is about to execute itself at the last reading of the memory.
    const ALL: [Fault; 3] = [Fault::HandOver, Fault::Pause, Fault::Kill];

    fn name(self) -> &'static str {
        match self {
            Fault::HandOver => "hand-over",
            Fault::Pause => "SIGSTOP",
            Fault::Kill => "SIGKILL",
        }
    }

    fn target_seconds(self) -> f64 {
        match self {
            Fault::HandOver => 1.0,
            Fault::Pause | Fault::Kill => 3.0,
        }
    }
}

/// The node to which a client was connected before the fault.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Leader,
    Follower,
}

impl Place {
    fn name(self) -> &'static str {
        match self {
            Place::Leader => "at the leader",
            Place::Follower => "at a follower",
        }
    }
}

/// The longest wait that one fault caused for the clients of a place.
struct Outage {
    fault: Fault,
    place: Place,
    seconds: f64,
}

/// Three nodes, one of which leads the queues that are declared there.
trait Cluster {
    fn nodes(&self) -> &[Running];

    /// Waits until all nodes work, and returns the index of the leader.
    fn await_leader(&self) -> Result<usize>;

    fn inject(&mut self, fault: Fault, leader: usize) -> Result<()>;

    /// Brings the former leader back.
    fn repair(&mut self, fault: Fault, former_leader: usize) -> Result<()>;
}

/// A replica set, and the highest resident memory that its members had in each role.
struct ObservedSet {
    set: ReplicaSet,
    leader_mib: f64,
    follower_mib: f64,
}

impl ObservedSet {
    /// Must be called before each leadership ends: the member then executes itself, which resets its
    /// peak. For the same reason, a follower's peak never includes a time in which it led.
    fn record_peaks(&mut self, leader: usize) {
        for (index, member) in self.set.members.iter().enumerate() {
            let peak_mib = memory_mib(&[member.pid], "VmHWM:");
            if index == leader {
                self.leader_mib = self.leader_mib.max(peak_mib);
            } else {
                self.follower_mib = self.follower_mib.max(peak_mib);
            }
        }
    }
}

impl Cluster for ObservedSet {
    fn nodes(&self) -> &[Running] {
        &self.set.members
    }

    fn await_leader(&self) -> Result<usize> {
        self.set.await_healthy()
    }

    fn inject(&mut self, fault: Fault, leader: usize) -> Result<()> {
        self.record_peaks(leader);

        match fault {
            Fault::HandOver => self.set.hand_over(leader)?,
            Fault::Pause => self.set.members[leader].signal(Signal::STOP)?,
            Fault::Kill => self.set.members[leader].signal(Signal::KILL)?,
        }
        Ok(())
    }

    fn repair(&mut self, fault: Fault, former_leader: usize) -> Result<()> {
        match fault {
            Fault::HandOver => {}
            Fault::Pause => self.set.members[former_leader].signal(Signal::CONT)?,
            Fault::Kill => self.set.restart(former_leader)?,
        }
        Ok(())
    }
}

impl Cluster for RabbitCluster {
    fn nodes(&self) -> &[Running] {
        &self.nodes
    }

    fn await_leader(&self) -> Result<usize> {
        Ok(rabbitmq::LEADER)
    }

    fn inject(&mut self, fault: Fault, leader: usize) -> Result<()> {
        match fault {
            Fault::HandOver => self.nodes[leader].stop()?,
            Fault::Pause => self.nodes[leader].signal(Signal::STOP)?,
            Fault::Kill => self.nodes[leader].signal(Signal::KILL)?,
        }
        Ok(())
    }

    fn repair(&mut self, _: Fault, _: usize) -> Result<()> {
        Ok(self.restart_leader()?)
    }
}

pub(super) fn run(options: &Options) -> Result<()> {
    let url_options = url_options(options)?;
    println!("\nTake-over; client: {QPID_JMS} with failover:(…)?{url_options}");

    let ours = measure_set(options, url_options)?;
    let mut theirs = None;
    if !options.no_rabbitmq {
        theirs = Some(measure_rabbitmq(options, url_options)?);
    }

    println!("\nSeconds until a client has sent and received again");
    for fault in Fault::ALL {
        for place in [Place::Leader, Place::Follower] {
            print_outages(fault, place, &ours, theirs.as_deref());
        }
    }
    Ok(())
}

fn url_options(options: &Options) -> Result<&str> {
    if let Some(given) = &options.url_options {
        return Ok(given);
    }

    let (_, recommended) = recommended_url(QPID_JMS)?
        .split_once('?')
        .ok_or("the manual's URL has no options")?;
    Ok(recommended)
}

fn measure_set(options: &Options, url_options: &str) -> Result<Vec<Outage>> {
    println!("\nPackhorse");
    let set = start_set(options)?;
    let leader = set.await_healthy()?;
    fill(options, &set.members[leader], options.messages)?;

    let mut observed = ObservedSet {
        set,
        leader_mib: 0.0,
        follower_mib: 0.0,
    };
    let outages = measure_rounds(&mut observed, options.rounds, url_options)?;

    let leader = observed.set.await_healthy()?;
    check_backlog(options, &observed.set.members[leader])?;
    observed.record_peaks(leader);

    print_peak("a leader", observed.leader_mib, MAX_LEADER_MIB);
    print_peak("a follower", observed.follower_mib, MAX_FOLLOWER_MIB);
    Ok(outages)
}

fn measure_rabbitmq(options: &Options, url_options: &str) -> Result<Vec<Outage>> {
    println!("\nRabbitMQ, with a graceful shutdown as its hand-over");
    let mut cluster = RabbitCluster::start(&options.dir)?;
    let messages = options.messages.min(options.rabbitmq_messages);
    fill(options, &cluster.nodes[rabbitmq::LEADER], messages)?;

    measure_rounds(&mut cluster, options.rounds, url_options)
}

fn measure_rounds(
    cluster: &mut dyn Cluster,
    rounds: u32,
    url_options: &str,
) -> Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for round in 1..=rounds {
        for fault in Fault::ALL {
            print!("{round:>2}  {:<10}", fault.name());
            for outage in measure_fault(cluster, fault, url_options)? {
                print!("  {:.2} s {}", outage.seconds, outage.place.name());
                outages.push(outage);
            }
            println!();
        }
    }
    Ok(outages)
}

fn measure_fault(
    cluster: &mut dyn Cluster,
    fault: Fault,
    url_options: &str,
) -> Result<[Outage; 2]> {
    let leader = cluster.await_leader()?;
    let clients = start_clients(cluster.nodes(), leader, url_options)?;

    let injected = Instant::now();
    cluster.inject(fault, leader)?;
    let until = Instant::now() + OBSERVATION_TIME;

    let mut waits = Vec::new();
    for client in clients {
        waits.push(client.longest_wait(injected, until)?.as_secs_f64());
    }
    cluster.repair(fault, leader)?;

    let at_leader = Outage {
        fault,
        place: Place::Leader,
        seconds: waits.remove(leader),
    };
    let at_follower = Outage {
        fault,
        place: Place::Follower,
        seconds: waits.into_iter().fold(0.0, f64::max),
    };
    Ok([at_leader, at_follower])
}

/// Starts a client for each node, and waits until all of them work. A client knows all nodes, and
/// tries its own first.
fn start_clients(nodes: &[Running], leader: usize, url_options: &str) -> Result<Vec<RoundTrips>> {
    let mut queues = Vec::new();
    let mut urls = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        queues.push(format!("round-trips-{}-{index}", monotonic_ns()));
        urls.push(format!("amqp://{}", node.amqp));
    }

    let mut clients = Vec::new();
    for address in nodes[leader].declare(&queues, &[])? {
        let url = format!("failover:({})?{url_options}", urls.join(","));
        clients.push(RoundTrips::of_jms(&url, &address)?);
        urls.rotate_left(1);
    }

    for client in &clients {
        client.await_next(Instant::now())?;
    }
    Ok(clients)
}

fn print_peak(role: &str, peak_mib: f64, limit_mib: f64) {
    let target = format!("{role} within {limit_mib} MiB, measured peak {peak_mib:.0}");
    print_target(&target, peak_mib <= limit_mib);
}

fn print_outages(fault: Fault, place: Place, ours: &[Outage], theirs: Option<&[Outage]>) {
    let seconds = |outages: &[Outage]| {
        let matching = outages
            .iter()
            .filter(|outage| outage.fault == fault && outage.place == place);
        Vec::from_iter(matching.map(|outage| outage.seconds))
    };
    let label = format!("{}, {}", fault.name(), place.name());

    let our_seconds = seconds(ours);
    let our_median = report(&format!("{label}: Packhorse"), our_seconds.clone());
    if let Some(theirs) = theirs {
        let their_median = report(&format!("{label}: RabbitMQ"), seconds(theirs));
        println!("  Packhorse / RabbitMQ = {:.2}", our_median / their_median);
    }

    let limit = fault.target_seconds();
    let is_met = our_seconds.iter().all(|seconds| *seconds <= limit);
    print_target(&format!("within {limit} s in every round"), is_met);
}
