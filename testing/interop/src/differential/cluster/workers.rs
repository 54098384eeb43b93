//! Scripts with large bodies and slow consumers, whose nodes differ from those of the publishers.
//!
//! A single broker hands each message to a worker that has credit for it, so no limit of the queue
//! drops any. A cluster must deliver them all too, however long they take to cross.

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::super::script::Script;

const QUEUE: &str = "$work";
/// Longer than each time to live, and than a node keeps a message that nobody asks for.
const BUSY_MS: u32 = 4_000;

pub(super) fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let mut nodes = [0, 1, 2];
    rng.shuffle(&mut nodes);

    let mut generator = Generator {
        is_persistent: rng.bool(),
        rng,
        nodes,
        steps: vec![json!({"do": "place", "nodes": {"a": nodes[0], "b": nodes[1], "c": nodes[2]}})],
        published: 0,
    };
    match seed % 4 {
        0 => generator.busy_worker(),
        1 => generator.huge_bodies(),
        2 => generator.hung_and_idle_workers(),
        _ => generator.backlog_for_a_slow_worker(),
    }
    Script::new(generator.steps)
}

struct Generator {
    rng: Rng,
    /// The nodes of the connections a, b and c.
    nodes: [u8; 3],
    is_persistent: bool,
    steps: Vec<Json>,
    published: u32,
}

impl Generator {
    /// The worker has credit for all messages, and does not read its socket for a while.
    fn busy_worker(&mut self) {
        let limit = match self.rng.u8(..3) {
            0 => json!({"x-message-ttl": 2_000}),
            1 => json!({"x-max-length": 5}),
            _ => json!({"x-max-length-bytes": 1_000_000}),
        };
        self.declare(limit);
        self.start_worker(1, json!({"prefetch": 100, "busy_ms": BUSY_MS}));

        let count = self.rng.u32(60..=100);
        self.publish("a1", count, 200_000);
        self.join_workers(true);
    }

    /// The worker reads at once, but a few bodies fill any buffer on their way.
    fn huge_bodies(&mut self) {
        self.declare(json!({"x-max-length": 2}));
        self.start_worker(1, json!({"prefetch": 100}));

        let count = self.rng.u32(6..=10);
        self.publish("a1", count, 2 << 20);
        self.join_workers(true);
    }

    /// No message may wait at the hung worker's node while the idle worker could take it.
    fn hung_and_idle_workers(&mut self) {
        self.declare(json!({"x-message-ttl": 1_000}));
        self.start_worker(1, json!({"prefetch": 10, "busy_ms": BUSY_MS}));
        self.start_worker(2, json!({"prefetch": 200}));

        let size = self
            .rng
            .choice([100, 2_000, 20_000])
            .expect("there are sizes");
        for channel in ["a1", "b1", "c1"] {
            self.publish(channel, 50, size);
        }
        self.join_workers(false);
    }

    /// The queue has no limit, and its messages wait for the worker's credit.
    fn backlog_for_a_slow_worker(&mut self) {
        self.declare(json!({}));
        for size in [100, 70_000, 1 << 20, 300_000] {
            let count = self.rng.u32(1..=5);
            self.publish("a1", count, size);
        }

        let worker = json!({"prefetch": self.rng.u8(1..=10), "work_ms": self.rng.u32(50..200)});
        self.start_worker(1, worker);
        self.join_workers(true);
    }

    fn declare(&mut self, arguments: Json) {
        self.steps.push(
            json!({"do": "declare", "on": "a1", "queue": QUEUE, "durable": true, "arguments": arguments}),
        );
    }

    fn start_worker(&mut self, place: usize, mut step: Json) {
        step["do"] = "start_worker".into();
        step["queue"] = QUEUE.into();
        step["node"] = self.nodes[place].into();
        step["counts"] = false.into();
        self.steps.push(step);
    }

    fn publish(&mut self, channel: &str, count: u32, size: u32) {
        self.steps.push(json!({
            "do": "publish",
            "on": channel,
            "key": QUEUE,
            "first": self.published + 1,
            "count": count,
            "size": size,
            "properties": {"delivery_mode": if self.is_persistent { 2 } else { 1 }},
            "counts": false,
        }));
        self.published += count;
    }

    fn join_workers(&mut self, is_ordered: bool) {
        self.steps.push(
            json!({"do": "join_workers", "count": self.published, "ordered": is_ordered, "counts": false}),
        );
    }
}
