//! The CPU time per message of all three nodes of a cluster together, against that of one broker.

use super::cluster::{Cluster, NAMES};
use super::{Options, print_target, report, words};
use crate::load::Load;
use crate::monotonic_ns;
use crate::slot::LEAD;
use crate::stats::rotation;
use crate::system::Running;
use crate::usage::Snapshot;
use std::slice;

/// Every queue blocks at this size, so that no case measures a backlog on disk.
const QUEUE_BYTES: u64 = 20 << 20;
/// The index of the node that is the home of all queues.
const HOME: usize = 0;

/// The nodes to which the clients connect.
struct Placement {
    label: &'static str,
    producer: usize,
    consumer: usize,
    /// The target for the CPU time, as a multiple of one broker's.
    max_ratio: f64,
}

const ONE_BROKER: Placement = Placement {
    label: "one broker",
    producer: 0,
    consumer: 0,
    max_ratio: 1.0,
};

const PLACEMENTS: [Placement; 4] = [
    Placement {
        label: "clients at the home",
        producer: HOME,
        consumer: HOME,
        max_ratio: 1.15,
    },
    Placement {
        label: "producer elsewhere",
        producer: 1,
        consumer: HOME,
        max_ratio: 2.5,
    },
    Placement {
        label: "consumer elsewhere",
        producer: HOME,
        consumer: 2,
        max_ratio: 2.5,
    },
    Placement {
        label: "producer, home and consumer apart",
        producer: 1,
        consumer: 2,
        max_ratio: 4.0,
    },
];

struct Measurement {
    /// The CPU time of all brokers per message.
    cpu_us: f64,
    per_second: f64,
}

/// A queue with its clients' placement, and one measurement for each round so far.
struct Case<'a> {
    brokers: &'a [Running],
    placement: &'a Placement,
    queue: String,
    rounds: Vec<Measurement>,
}

pub(super) fn run(options: &Options) -> Result<(), String> {
    let dir = options.temporary()?;
    let single = [options.start_ours(dir.path())?];
    let cluster = Cluster::packhorse(options, None)?;

    let mut cases = vec![Case::new(options, &single, &ONE_BROKER)?];
    for placement in &PLACEMENTS {
        cases.push(Case::new(options, &cluster.nodes, placement)?);
    }

    for case in &cases {
        case.measure(options, options.warmup.unwrap_or(3).max(1))?;
    }
    for round in 0..options.rounds as usize {
        for index in rotation(round, cases.len()) {
            let measurement = cases[index].measure(options, options.seconds)?;
            cases[index].rounds.push(measurement);
        }
    }

    for case in &cases {
        case.print();
    }
    for case in &cases[1..] {
        case.print_ratio(&cases[0]);
    }
    Ok(())
}

impl<'a> Case<'a> {
    /// Creates the queue.
    fn new(
        options: &Options,
        brokers: &'a [Running],
        placement: &'a Placement,
    ) -> Result<Case<'a>, String> {
        let queue = format!("bench-{}-{}", placement.producer, placement.consumer);
        let mut create = format!("queue create {queue} --max-bytes {QUEUE_BYTES} --full block");
        if brokers.len() > 1 {
            create = format!("{create} --home {}", NAMES[HOME]);
        }
        options.cli(&brokers[HOME], &create)?;

        Ok(Case {
            brokers,
            placement,
            queue,
            rounds: Vec::new(),
        })
    }

    /// Sends for `seconds`. The CPU time runs until the consumer has checked the last message.
    fn measure(&self, options: &Options, seconds: u64) -> Result<Measurement, String> {
        let line = format!("--warmup 0 --time {seconds} --run {}", monotonic_ns());
        let start = |role, node: usize| {
            let broker = &self.brokers[node];
            let queues = slice::from_ref(&self.queue);
            Load::start(&options.broker, role, broker, queues, &words(&line))
        };
        let mut consumer = start("consumer", self.placement.consumer)?;
        let mut producer = start("producer", self.placement.producer)?;

        let before = Snapshot::take()?;
        let start_ns = monotonic_ns() + LEAD.as_nanos() as u64;
        consumer.begin(start_ns)?;
        producer.begin(start_ns)?;

        let produced = producer.end()?;
        let messages = produced.figures["producer"]["total"].as_u64().unwrap_or(0);
        consumer.expect(messages)?;
        let consumed = consumer.end()?;
        let elapsed_ns = monotonic_ns() - start_ns;
        let after = Snapshot::take()?;

        if produced.violated || consumed.violated || messages == 0 {
            return Err(format!(
                "{}: sent {}, received {}",
                self.placement.label, produced.figures["producer"], consumed.figures["consumer"]
            ));
        }

        let cpu_us = |broker: &Running| after.cpu_us(&before, broker.pid);
        Ok(Measurement {
            cpu_us: self.brokers.iter().map(cpu_us).sum::<f64>() / messages as f64,
            per_second: messages as f64 * 1e9 / elapsed_ns as f64,
        })
    }

    fn print(&self) {
        let label = self.placement.label;
        report(
            &format!("{label}: CPU µs per message"),
            self.rounds.iter().map(|round| round.cpu_us),
        );
        report(
            &format!("{label}: messages/s"),
            self.rounds.iter().map(|round| round.per_second),
        );
    }

    fn print_ratio(&self, single: &Case<'_>) {
        let rounds = self.rounds.iter().zip(&single.rounds);
        let ratios = rounds.map(|(cluster, single)| cluster.cpu_us / single.cpu_us);
        let label = format!("{}: CPU time over one broker's", self.placement.label);
        let ratio = report(&label, ratios);

        let max_ratio = self.placement.max_ratio;
        print_target(&format!("at most {max_ratio}"), ratio <= max_ratio);
    }
}
