//! Draws the queues, exchanges and bindings of a script.
//!
//! RabbitMQ does not order messages that reach a queue from two others. So each queue has its own dead-letter queue, which
//! gets no other messages.

use std::ops::RangeInclusive;

use fastrand::Rng;
use serde_json::{Value as Json, json};

/// Ends within the step that publishes the message.
pub(super) const SHORT_TTL_MS: u32 = 200;

/// Outlasts the script.
pub(super) const LONG_TTL_MS: u32 = 3_600_000;

pub(super) const ROUTING_KEYS: [&str; 5] = ["a", "b", "a.b", "a.b.c", ""];
const TOPIC_PATTERNS: [&str; 8] = ["#", "#", "a.#", "*", "a.*", "#.c", "*.b.#", "a"];
pub(super) const EXCHANGE_TYPES: [&str; 4] = ["direct", "fanout", "topic", "headers"];

pub(super) fn chance(rng: &mut Rng, percent: u32) -> bool {
    rng.u32(0..100) < percent
}

pub(super) fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())].clone()
}

#[derive(Clone)]
pub(super) struct Queue {
    pub(super) name: String,
    /// The step that declares it.
    pub(super) declaration: Json,
    /// The steps that bind it.
    pub(super) bindings: Vec<Json>,
}

impl Queue {
    /// Returns the value in force, which may come from a policy.
    pub(super) fn argument(&self, name: &str) -> &Json {
        let by_policy = self.declaration["by_policy"].get(name);
        by_policy.unwrap_or(&self.declaration["arguments"][name])
    }

    pub(super) fn is_quorum(&self) -> bool {
        self.argument("x-queue-type") == "quorum"
    }

    pub(super) fn has_single_active_consumer(&self) -> bool {
        self.argument("x-single-active-consumer") == true
    }

    pub(super) fn has_limit(&self) -> bool {
        !self.argument("x-max-length").is_null() || !self.argument("x-max-length-bytes").is_null()
    }

    pub(super) fn rejects_when_full(&self) -> bool {
        self.argument("x-overflow") == "reject-publish"
    }

    /// Returns whether RabbitMQ may drop a requeued message although a consumer waits for it.
    pub(super) fn drops_requeued(&self) -> bool {
        self.has_limit() && !self.is_quorum() && !self.rejects_when_full()
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.declaration["exclusive"] == true
    }

    pub(super) fn is_auto_delete(&self) -> bool {
        self.declaration["auto_delete"] == true
    }

    fn plain(name: String) -> Queue {
        let declaration = json!({"do": "declare", "on": "a1", "queue": name, "durable": true});
        Queue {
            name,
            declaration,
            bindings: Vec::new(),
        }
    }

    fn set(&mut self, argument: &str, value: impl Into<Json>) {
        self.declaration["arguments"][argument] = value.into();
    }

    fn bind(&mut self, exchange: &str, key: &str) {
        self.bindings.push(
            json!({"do": "bind", "on": "a1", "queue": self.name, "exchange": exchange, "key": key}),
        );
    }
}

#[derive(Clone)]
pub(super) struct Exchange {
    pub(super) name: String,
    pub(super) declaration: Json,
}

impl Exchange {
    fn new(name: String, kind: &str) -> Exchange {
        let declaration = json!({"do": "declare_exchange", "on": "a1", "exchange": name, "type": kind, "durable": true});
        Exchange { name, declaration }
    }

    /// Returns a step that binds something to this exchange, without the destination.
    pub(super) fn binding(&self, rng: &mut Rng) -> Json {
        let mut step = json!({"do": "bind", "on": "a1", "exchange": self.name, "key": pick(rng, &ROUTING_KEYS[..3])});

        if self.declaration["type"] == "topic" {
            step["key"] = pick(rng, &TOPIC_PATTERNS).into();
        } else if self.declaration["type"] == "headers" {
            step["arguments"] = headers(rng);
            if chance(rng, 80) {
                step["arguments"]["x-match"] =
                    pick(rng, &["all", "any", "any", "all-with-x", "any-with-x"]).into();
            }
        }
        step
    }
}

/// Draws the headers of a message or of a binding.
pub(super) fn headers(rng: &mut Rng) -> Json {
    let mut headers = json!({});
    if chance(rng, 70) {
        headers["color"] = pick(rng, &["red", "red", "blue"]).into();
    }
    if chance(rng, 40) {
        headers["size"] = rng.u8(1..=2).into();
    }
    if chance(rng, 20) {
        headers["x-tenant"] = true.into();
    }
    headers
}

#[derive(Default)]
pub(super) struct Topology {
    /// The queues and exchanges to which the script publishes.
    pub(super) queues: Vec<Queue>,
    pub(super) exchanges: Vec<Exchange>,
    /// The queues and exchanges for dead letters and unroutable messages.
    pub(super) side_queues: Vec<Queue>,
    side_exchanges: Vec<Exchange>,
    exchange_bindings: Vec<Json>,
}

impl Topology {
    pub(super) fn draw(rng: &mut Rng) -> Topology {
        let mut topology = Topology::default();

        for number in 1..=pick(rng, &[0, 0, 1, 1, 2]) {
            topology.add_exchange(rng, number);
        }
        if let [source, destination] = &topology.exchanges[..]
            && chance(rng, 60)
        {
            let mut binding = source.binding(rng);
            binding["destination"] = destination.name.clone().into();
            topology.exchange_bindings.push(binding);
        }

        for number in 1..=pick(rng, &[1, 1, 1, 2, 2, 3]) {
            topology.add_queue(rng, number);
        }
        topology
    }

    /// Returns the steps with which the application starts.
    pub(super) fn setup(&self) -> Vec<Json> {
        let mut steps = Vec::new();
        for exchange in self.side_exchanges.iter().chain(&self.exchanges) {
            steps.push(exchange.declaration.clone());
        }
        for queue in self.side_queues.iter().chain(&self.queues) {
            steps.push(queue.declaration.clone());
            steps.extend(queue.bindings.iter().cloned());
        }

        steps.extend(self.exchange_bindings.iter().cloned());
        steps
    }

    /// Returns the priorities of messages that both brokers order alike in all queues.
    pub(super) fn comparable_priorities(&self) -> RangeInclusive<u8> {
        let mut queues = self.queues.iter().chain(&self.side_queues);
        if queues.any(Queue::is_quorum) {
            0..=4
        } else {
            0..=11
        }
    }

    fn add_exchange(&mut self, rng: &mut Rng, number: u32) {
        let mut exchange = Exchange::new(format!("$x{number}"), pick(rng, &EXCHANGE_TYPES));
        if chance(rng, 25) {
            exchange.declaration["durable"] = false.into();
        }
        if chance(rng, 15) {
            exchange.declaration["auto_delete"] = true.into();
        }
        if number > 1 && chance(rng, 15) {
            exchange.declaration["internal"] = true.into();
        }
        if chance(rng, 10) {
            exchange.declaration["arguments"]["x-owner"] = "billing".into();
        }

        if chance(rng, 30) {
            let alternate = Exchange::new(format!("$alternate{number}"), "fanout");
            exchange.declaration["arguments"]["alternate-exchange"] = alternate.name.clone().into();

            // Otherwise the alternate exchange does not exist.
            if chance(rng, 85) {
                let mut unrouted = Queue::plain(format!("$unrouted{number}"));
                unrouted.bind(&alternate.name, "");
                self.side_queues.push(unrouted);
                self.side_exchanges.push(alternate);
            }
        }
        self.exchanges.push(exchange);
    }

    fn add_queue(&mut self, rng: &mut Rng, number: u32) {
        let mut queue = Queue::plain(format!("$q{number}"));
        if chance(rng, 35) {
            draw_quorum_options(rng, &mut queue);
        } else {
            draw_classic_options(rng, &mut queue);
        }
        draw_limits(rng, &mut queue);

        if chance(rng, 15) {
            queue.set("x-single-active-consumer", true);
        }
        if chance(rng, 5) {
            queue.set("x-expires", LONG_TTL_MS);
        }
        if chance(rng, 5) {
            queue.set("x-owner", "billing");
        }
        if chance(rng, 55) {
            self.add_dead_letter_route(rng, &mut queue, number);
        }

        for exchange in &self.exchanges {
            for _ in 0..pick(rng, &[0, 1, 1, 1, 2]) {
                let mut binding = exchange.binding(rng);
                binding["queue"] = queue.name.clone().into();
                queue.bindings.push(binding);
            }
        }
        self.queues.push(queue);
    }

    fn add_dead_letter_route(&mut self, rng: &mut Rng, queue: &mut Queue, number: u32) {
        let mut target = Queue::plain(format!("$dead{number}"));
        if !queue.is_quorum() && chance(rng, 20) {
            target.set("x-queue-type", "quorum");
        }

        // A retry queue returns its messages. They would race with the other messages that a limit removes.
        if !queue.has_limit() && !queue.is_quorum() && !target.is_quorum() && chance(rng, 30) {
            target.set("x-message-ttl", SHORT_TTL_MS);
            target.set("x-dead-letter-exchange", "");
            target.set("x-dead-letter-routing-key", queue.name.clone());
        }

        if chance(rng, 50) {
            queue.set("x-dead-letter-exchange", "");
            queue.set("x-dead-letter-routing-key", target.name.clone());
            self.side_queues.push(target);
            return;
        }

        let exchange = Exchange::new(format!("$dlx{number}"), pick(rng, &EXCHANGE_TYPES[..3]));
        queue.set("x-dead-letter-exchange", exchange.name.clone());
        if exchange.declaration["type"] == "direct" {
            queue.set("x-dead-letter-routing-key", "dead");
            target.bind(&exchange.name, "dead");
        } else {
            target.bind(&exchange.name, pick(rng, &["#", "#", "#", "a.#"]));
        }
        self.side_queues.push(target);
        self.side_exchanges.push(exchange);
    }
}

fn draw_quorum_options(rng: &mut Rng, queue: &mut Queue) {
    queue.set("x-queue-type", "quorum");
    if chance(rng, 45) {
        queue.set("x-delivery-limit", rng.u8(0..=2));
    }
}

fn draw_classic_options(rng: &mut Rng, queue: &mut Queue) {
    if chance(rng, 20) {
        queue.set("x-queue-type", "classic");
    }
    if chance(rng, 25) {
        queue.declaration["durable"] = false.into();
    }
    if chance(rng, 25) {
        queue.declaration["auto_delete"] = true.into();
    }
    if chance(rng, 10) {
        queue.declaration["exclusive"] = true.into();
    }
    if chance(rng, 25) {
        queue.set("x-max-priority", pick(rng, &[1, 3, 5, 10]));
    }
}

fn draw_limits(rng: &mut Rng, queue: &mut Queue) {
    if chance(rng, 30) {
        if chance(rng, 80) {
            queue.set("x-max-length", pick(rng, &[0, 1, 2, 3, 3, 5, 5, 10]));
        } else {
            queue.set("x-max-length-bytes", pick(rng, &[20, 100, 500]));
        }

        // A full quorum queue tells its publishers asynchronously, so the number that it accepts varies.
        if !queue.is_quorum() && chance(rng, 35) {
            queue.set("x-overflow", "reject-publish");
        } else if chance(rng, 20) {
            queue.set("x-overflow", "drop-head");
        }
    }

    if chance(rng, 20) {
        queue.set(
            "x-message-ttl",
            pick(
                rng,
                &[0, SHORT_TTL_MS, SHORT_TTL_MS, SHORT_TTL_MS, LONG_TTL_MS],
            ),
        );
    }
}
