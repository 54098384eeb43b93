//! Separates a producer's node from a consumer's again and again, from the start of their cluster. All messages must
//! be confirmed and arrive soon after the last partition.

use super::node::TIMEOUT;
use super::{Node, Running, judge};
use crate::transact::Figures;
use crate::{Consumer, Producer, Random};
use packhorse_test_support::{Wait, pause};
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

const QUEUE: &str = "q";
const PARTITIONS: u32 = 15;
const MESSAGES_PER_PARTITION: usize = 56;
const LONGEST_PARTITION_MS: usize = 11_000;
const LONGEST_CONNECTION_MS: usize = 2_000;
const RECOVERY_LIMIT: Duration = Duration::from_secs(12);
/// Clusters at a time. They mostly wait.
const PARALLEL: u64 = 20;

/// Runs `count` clusters, with consecutive seeds. Those with a violation keep their files below `dir`.
///
/// # Panics
/// If a broker ends by itself, or refuses a client.
pub fn run(dir: &Path, count: u64, first_seed: u64) -> Figures {
    let total = Mutex::new(Figures::new(first_seed));
    let work = |worker: u64| {
        for seed in (first_seed + worker..first_seed + count).step_by(PARALLEL as usize) {
            let dir = dir.join(format!("cluster-{seed}"));
            let figures = run_cluster(&dir, seed);
            println!("{figures}");
            if figures.is_clean() {
                std::fs::remove_dir_all(dir).expect("the directory is writable");
            }
            total
                .lock()
                .expect("no panic under this lock")
                .merge(figures);
        }
    };

    thread::scope(|scope| {
        for worker in 0..PARALLEL {
            scope.spawn(move || work(worker));
        }
    });
    total.into_inner().expect("no panic under this lock")
}

fn run_cluster(dir: &Path, seed: u64) -> Figures {
    let mut random = Random::new(seed);
    let mut figures = Figures::new(seed);

    // The producer is on the first node, because a node that has not joined refuses messages.
    let mut nodes = vec![Node::new(dir, "a").member(None)];
    nodes.push(Node::new(dir, "b").member(nodes.first()));
    // In half of the runs, the second node cannot join before the first partition ends.
    nodes.iter_mut().for_each(Node::start_isolated);
    if random.below(2) == 0 {
        nodes.iter().for_each(Node::heal);
    }
    let consumer = nodes[1].consume(Consumer::new(QUEUE, 300));

    let mut producers = Vec::new();
    for id in 1..=PARTITIONS {
        producers.push(nodes[0].produce(Producer {
            most: MESSAGES_PER_PARTITION,
            ..Producer::new(id, QUEUE, MESSAGES_PER_PARTITION, 200)
        }));
        if random.below(2) == 0 {
            pause(Duration::from_millis(
                random.below(LONGEST_CONNECTION_MS) as u64
            ));
        }

        nodes.iter().for_each(Node::isolate);
        pause(Duration::from_millis(
            random.below(LONGEST_PARTITION_MS) as u64
        ));
        nodes.iter().for_each(Node::heal);
        figures.fault("partitions");
    }

    let healed = Instant::now();
    let confirmed = || producers.iter().map(Running::count).sum::<u64>();
    let has_recovered =
        || producers.iter().all(Running::is_finished) && consumer.count() >= confirmed();
    if !Wait::up_to(RECOVERY_LIMIT)
        .every_ms(20)
        .until(has_recovered)
    {
        figures.found.push(format!(
            "seed {seed}: {} messages were confirmed and {} had arrived {RECOVERY_LIMIT:?} after the last partition\n{}",
            confirmed(),
            consumer.count(),
            nodes.iter().map(Node::describe).collect::<String>()
        ));
        // A producer cannot be stopped while it waits for confirms.
        if !Wait::up_to(TIMEOUT).every_ms(20).until(has_recovered) {
            figures.found.push(format!(
                "seed {seed}: still stuck after a further {TIMEOUT:?}"
            ));
            return figures;
        }
    }
    figures.count("ms of recovery", healed.elapsed().as_millis() as u64);
    figures.count("confirmed", confirmed());

    let producers: Vec<_> = producers.into_iter().map(Running::stop).collect();
    figures
        .found
        .extend(judge(&producers, consumer.stop().received));
    figures
}
