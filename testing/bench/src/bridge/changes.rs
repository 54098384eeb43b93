//! Changes to the definitions of three nodes: their rate beside RabbitMQ's, their pause after the leader's kill, and the
//! memory that they leave behind while a node is down. A *cycle* declares, binds and deletes one queue.

use super::client::connect;
use super::cluster::{Cluster, NAMES};
use super::{Options, print_target, report};
use crate::pause;
use crate::system::Running;
use crate::usage::{Snapshot, rss_mib};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The numbers of concurrent clients, which are spread over the nodes.
const CLIENTS: [usize; 2] = [1, 12];
/// Long enough for a broker to return its free memory to the system.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Less than any record of a queue would take.
const MAX_BYTES_PER_QUEUE: f64 = 32.0;

/// Gives each cycle a name of its own.
static NEXT_QUEUE: AtomicU64 = AtomicU64::new(0);

impl Cluster {
    /// Runs cycles while `goes_on` holds for the number that have begun. Returns how many have ended per second.
    fn run_cycles(
        &self,
        clients: usize,
        goes_on: impl Fn(u64) -> bool + Sync,
    ) -> Result<f64, String> {
        let begun = AtomicU64::new(0);
        let run_client = |address: &str| -> io::Result<u64> {
            let mut client = connect(address)?;
            let mut cycles = 0;
            while goes_on(begun.fetch_add(1, Relaxed)) {
                let queue = format!("q{}", NEXT_QUEUE.fetch_add(1, Relaxed));
                client.declare_durable(&queue)?;
                client.bind(&queue, "amq.direct", &queue)?;
                client.delete(&queue)?;
                cycles += 1;
            }
            Ok(cycles)
        };

        let started = Instant::now();
        let addresses = self
            .nodes
            .iter()
            .map(|node| node.amqp.as_str())
            .cycle()
            .take(clients);

        let cycles: io::Result<u64> = std::thread::scope(|scope| {
            let threads =
                Vec::from_iter(addresses.map(|address| scope.spawn(move || run_client(address))));
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a client does not panic"))
                .sum()
        });

        let cycles = cycles.map_err(|error| format!("a cycle has failed: {error}"))?;
        Ok(cycles as f64 / started.elapsed().as_secs_f64())
    }

    /// Returns the cycles per second for each number of [`CLIENTS`].
    fn rates(&self, options: &Options) -> Result<Vec<f64>, String> {
        let run_for = |clients, seconds| {
            let end = Instant::now() + Duration::from_secs(seconds);
            self.run_cycles(clients, |_| Instant::now() < end)
        };

        run_for(NAMES.len(), options.warmup.unwrap_or(3))?;
        CLIENTS
            .into_iter()
            .map(|clients| run_for(clients, options.seconds))
            .collect()
    }

    /// Returns each node's CPU time without clients, in percent of a core.
    fn idle_cpu(&self, seconds: u64) -> Result<Vec<f64>, String> {
        let before = Snapshot::take()?;
        pause(Duration::from_secs(seconds));
        let after = Snapshot::take()?;

        let percent = |node: &Running| after.cpu_us(&before, node.pid) / 1e4 / seconds as f64;
        Ok(self.nodes.iter().map(percent).collect())
    }

    /// Returns the seconds from the kill to the end of the next cycle.
    fn kill_leader(&mut self) -> Result<f64, String> {
        let leader = self.leader()?;

        let killed = Instant::now();
        self.nodes.remove(leader).kill();
        self.run_cycles(1, |begun| begun == 0)?;
        Ok(killed.elapsed().as_secs_f64())
    }

    /// Runs cycles, and returns each node's resident memory afterwards, in MiB.
    fn memory_after(&self, cycles: u64) -> Result<Vec<f64>, String> {
        self.run_cycles(CLIENTS[1], |begun| begun < cycles)?;
        pause(SETTLE_TIME);
        Ok(self.nodes.iter().map(|node| rss_mib(&[node.pid])).collect())
    }
}

pub(super) fn run(options: &Options) -> Result<(), String> {
    let has_rabbitmq = options.with.iter().any(|name| name == "rabbitmq");
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    let mut pauses = Vec::new();
    let mut idle = Vec::new();

    for _ in 0..options.rounds {
        if has_rabbitmq {
            theirs.push(Cluster::rabbitmq(options, None)?.rates(options)?);
        }
        let mut cluster = Cluster::packhorse(options, None)?;
        idle.extend(cluster.idle_cpu(options.seconds)?);
        ours.push(cluster.rates(options)?);
        pauses.push(cluster.kill_leader()?);
    }

    for (index, clients) in CLIENTS.into_iter().enumerate() {
        let report_rate = |name: &str, rounds: &[Vec<f64>]| {
            report(
                &format!("{name}, {clients} at once: cycles/s"),
                rounds.iter().map(|rates| rates[index]),
            )
        };
        let rate = report_rate("Packhorse", &ours);
        if has_rabbitmq {
            let ratio = rate / report_rate("RabbitMQ", &theirs);
            let target = format!("twice RabbitMQ's rate, measured {ratio:.2}");
            print_target(&target, ratio >= 2.0);
        }
    }

    report(
        "from the leader's kill to the next cycle, s",
        pauses.iter().copied(),
    );
    print_target(
        "within 3 s in every round",
        pauses.iter().all(|seconds| *seconds <= 3.0),
    );
    report("idle CPU of a node, % of a core", idle);
    memory_with_a_node_down(options)
}

fn memory_with_a_node_down(options: &Options) -> Result<(), String> {
    let queues = options.short_lived;
    let mut cluster = Cluster::packhorse(options, None)?;
    cluster.kill_leader()?;

    // The first cycles fill the buffers and the log's tail, which have fixed sizes.
    let before = cluster.memory_after(queues / 5)?;
    let after = cluster.memory_after(queues)?;
    let growth_mib = after
        .iter()
        .zip(&before)
        .map(|(after, before)| after - before)
        .fold(0.0, f64::max);
    let bytes_per_queue = growth_mib * f64::from(1 << 20) / queues as f64;

    report("a node down: memory of the others, MiB", before);
    report(&format!("after {queues} short-lived queues, MiB"), after);
    let target =
        format!("at most {MAX_BYTES_PER_QUEUE} bytes per queue, measured {bytes_per_queue:.0}");
    print_target(&target, bytes_per_queue <= MAX_BYTES_PER_QUEUE);
    Ok(())
}
