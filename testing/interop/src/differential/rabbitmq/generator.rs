//! Generates the script of a seed: an application that declares its topology, and then publishes and consumes.
//!
//! The generator guesses at the broker's state only to choose steps that are likely to have an effect.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::super::script::Script;
use super::topology::{
    EXCHANGE_TYPES, LONG_TTL_MS, Queue, ROUTING_KEYS, SHORT_TTL_MS, Topology, chance, headers, pick,
};

/// The letter names the connection. Declarations run on `a1`, so that their errors leave the other channels open.
const PUBLISHER: &str = "a2";
const WORKERS: [&str; 3] = ["a3", "b1", "b2"];
const BATCH_WORKER: &str = "c1";

type Action = fn(&mut Generator);

/// The actions with their relative frequencies.
const ACTIONS: [(u32, Action); 16] = [
    (26, Generator::publish),
    (12, Generator::consume),
    (10, Generator::get),
    (26, Generator::settle),
    (4, Generator::run_batch_job),
    (3, Generator::cancel),
    (2, Generator::recover),
    (2, Generator::change_prefetch),
    (4, Generator::close_channel),
    (3, Generator::disconnect),
    (3, Generator::redeclare_queue),
    (2, Generator::purge),
    (2, Generator::delete_queue),
    (3, Generator::change_binding),
    (2, Generator::change_exchange),
    (1, Generator::misuse_channel),
];

#[derive(Clone)]
struct Consumer {
    tag: String,
    channel: &'static str,
    queue: Queue,
    priority: i8,
}

#[derive(Default)]
struct Channel {
    is_transacted: bool,
    may_hold_messages: bool,
    has_global_prefetch: bool,
}

struct Generator {
    rng: Rng,
    topology: Topology,
    steps: Vec<Json>,
    channels: BTreeMap<&'static str, Channel>,
    consumers: Vec<Consumer>,
    consumers_started: u32,
    messages_published: u32,
    /// The `expiration` of all messages. RabbitMQ expires a message only at the head of its queue.
    expiration_ms: Option<u32>,
    /// The values of `delivery_mode` to choose from.
    delivery_modes: &'static [Option<u8>],
    /// The priorities that messages may have.
    priorities: RangeInclusive<u8>,
}

pub(super) fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let topology = Topology::draw(&mut rng);
    let expiration_ms = chance(&mut rng, 12).then(|| pick(&mut rng, &[SHORT_TTL_MS, LONG_TTL_MS]));
    let delivery_modes = pick(
        &mut rng,
        &[
            &[None][..],
            &[Some(2)],
            &[Some(2)],
            &[None, Some(1), Some(2), Some(2)],
        ],
    );
    let priorities = topology.comparable_priorities();
    let has_restart = chance(&mut rng, 30);

    let mut generator = Generator {
        steps: topology.setup(),
        rng,
        topology,
        channels: BTreeMap::new(),
        consumers: Vec::new(),
        consumers_started: 0,
        messages_published: 0,
        expiration_ms,
        delivery_modes,
        priorities,
    };

    if has_restart {
        generator.act(10..20);
        generator.restart();
        generator.act(6..12);
    } else {
        generator.act(18..36);
    }
    Script::new(generator.steps)
}

impl Generator {
    fn chance(&mut self, percent: u32) -> bool {
        chance(&mut self.rng, percent)
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        pick(&mut self.rng, items)
    }

    /// Sets a flag of a step with the given probability. Flags are absent otherwise, which keeps scripts readable.
    fn maybe_set(&mut self, step: &mut Json, flag: &str, percent: u32) {
        if self.chance(percent) {
            step[flag] = true.into();
        }
    }

    /// Adds a number of steps in the range.
    fn act(&mut self, steps: Range<usize>) {
        let end = self.steps.len() + self.rng.usize(steps);
        let total: u32 = ACTIONS.iter().map(|(weight, _)| weight).sum();

        while self.steps.len() < end {
            let mut draw = self.rng.u32(..total);
            for (weight, action) in ACTIONS {
                if draw < weight {
                    action(self);
                    break;
                }
                draw -= weight;
            }
        }
    }

    fn main_queue(&mut self) -> Queue {
        pick(&mut self.rng, &self.topology.queues)
    }

    fn any_queue(&mut self) -> Queue {
        if !self.topology.side_queues.is_empty() && self.chance(15) {
            return pick(&mut self.rng, &self.topology.side_queues);
        }
        self.main_queue()
    }

    /// Returns a worker's channel for a queue. Now and then it tries an exclusive queue from the wrong connection.
    fn worker(&mut self, queue: &Queue) -> &'static str {
        // A queue that drops requeued messages has one channel, so that none return while its consumer waits.
        let is_fixed = queue.drops_requeued() || (queue.is_exclusive() && self.chance(90));
        let channel = if is_fixed {
            WORKERS[0]
        } else {
            self.pick(&WORKERS)
        };
        self.open(channel);
        channel
    }

    fn has_rejecting_queue(&self) -> bool {
        self.topology.queues.iter().any(Queue::rejects_when_full)
    }

    fn may_requeue(&self, channel: &str) -> bool {
        !self
            .consumers_on(channel)
            .iter()
            .any(|consumer| consumer.queue.drops_requeued())
    }

    /// Chooses the mode of a channel that is not open yet.
    fn open(&mut self, channel: &'static str) {
        if self.channels.contains_key(channel) {
            return;
        }

        let is_transacted = if channel == PUBLISHER {
            !self.has_rejecting_queue() && self.chance(25)
        } else {
            self.chance(15)
        };
        if is_transacted {
            self.steps.push(json!({"do": "select_tx", "on": channel}));
        } else if channel == PUBLISHER && self.chance(70) {
            self.steps.push(json!({"do": "confirm", "on": channel}));
        }

        let state = Channel {
            is_transacted,
            ..Channel::default()
        };
        self.channels.insert(channel, state);
    }

    fn forget_channels(&mut self, prefix: &str) {
        self.channels.retain(|name, _| !name.starts_with(prefix));
        self.stop_consumers(|consumer| consumer.channel.starts_with(prefix));
    }

    /// Forgets consumers, and usually declares their auto-delete queues again.
    fn stop_consumers(&mut self, has_stopped: impl Fn(&Consumer) -> bool) {
        let stopped: Vec<Consumer> = self
            .consumers
            .extract_if(.., |consumer| has_stopped(consumer))
            .collect();

        for consumer in stopped {
            if consumer.queue.is_auto_delete() && self.chance(85) {
                self.declare(&consumer.queue);
            }
        }
    }

    fn declare(&mut self, queue: &Queue) {
        self.steps.push(queue.declaration.clone());
        self.steps.extend(queue.bindings.iter().cloned());
    }

    /// Declares the queues again that may have ended with their connection or the broker.
    fn declare_transient_queues(&mut self) {
        for queue in self.topology.queues.clone() {
            if queue.is_exclusive() || queue.declaration["durable"] == false {
                self.declare(&queue);
            }
        }
    }

    fn maybe_end_transaction(&mut self, channel: &'static str) {
        if self.channels[channel].is_transacted && self.chance(70) {
            let verb = if self.chance(75) {
                "commit"
            } else {
                "rollback"
            };
            self.steps.push(json!({"do": verb, "on": channel}));
        }
    }

    fn publish(&mut self) {
        let channel = if self.chance(90) || self.has_rejecting_queue() {
            PUBLISHER
        } else {
            self.pick(&WORKERS)
        };
        self.open(channel);

        let count = self.pick(&[1, 1, 1, 2, 2, 3, 3, 4, 6, 12, 25]);
        let mut step = json!({"do": "publish", "on": channel, "first": self.messages_published + 1, "count": count});
        self.messages_published += count;

        if !self.topology.exchanges.is_empty() && self.chance(65) {
            step["exchange"] = pick(&mut self.rng, &self.topology.exchanges).name.into();
            step["key"] = self.pick(&ROUTING_KEYS).into();
        } else if self.chance(96) {
            step["key"] = self.main_queue().name.into();
        } else {
            step["key"] = "$missing".into();
        }

        self.maybe_set(&mut step, "mandatory", 30);
        if self.channels[channel].is_transacted {
            // The time of its return is an intended difference.
            step["mandatory"] = false.into();
        }

        if self.chance(20) {
            step["size"] = self.pick(&[10, 60, 300]).into();
        }
        step["properties"] = self.properties(channel);
        if self.chance(10) {
            let header = self.pick(&["CC", "BCC"]);
            step["properties"]["headers"][header] = json!([self.further_key(&step)]);
        }

        self.steps.push(step);
        self.maybe_end_transaction(channel);
    }

    /// Returns another routing key for the exchange of a `publish` step.
    fn further_key(&mut self, step: &Json) -> String {
        if step["exchange"].is_null() {
            self.main_queue().name
        } else {
            self.pick(&ROUTING_KEYS).into()
        }
    }

    fn properties(&mut self, channel: &str) -> Json {
        let mut properties = json!({});
        if let Some(mode) = self.pick(self.delivery_modes) {
            properties["delivery_mode"] = mode.into();
        }
        if !self.channels[channel].is_transacted && self.chance(35) {
            properties["priority"] = self.rng.u8(self.priorities.clone()).into();
        }
        if let Some(expiration_ms) = self.expiration_ms {
            properties["expiration"] = expiration_ms.into();
        }

        let routes_by_headers = self
            .topology
            .exchanges
            .iter()
            .any(|exchange| exchange.declaration["type"] == "headers");
        if self.chance(if routes_by_headers { 85 } else { 10 }) {
            properties["headers"] = headers(&mut self.rng);
        }
        if self.chance(10) {
            properties["message_id"] = "id".into();
            properties["correlation_id"] = "request".into();
            properties["content_type"] = "text/plain".into();
        }
        properties
    }

    fn consumers_on(&self, channel: &str) -> Vec<&Consumer> {
        self.consumers
            .iter()
            .filter(|consumer| consumer.channel == channel)
            .collect()
    }

    fn consume(&mut self) {
        let queue = self.any_queue();
        let rivals = self
            .consumers
            .iter()
            .filter(|consumer| consumer.queue.name == queue.name);
        let rival_priorities: Vec<i8> = rivals.map(|consumer| consumer.priority).collect();
        if !rival_priorities.is_empty() && self.chance(40) {
            return;
        }

        // Under a global prefetch count, RabbitMQ's queues race for the channel's capacity. Two consumers of one queue
        // would race with the close of their channel.
        let channel = self.worker(&queue);
        let is_repeated = self
            .consumers_on(channel)
            .iter()
            .any(|consumer| consumer.queue.name == queue.name);
        if is_repeated || self.channels[channel].has_global_prefetch {
            return;
        }

        if !self.channels[channel].may_hold_messages && !queue.is_quorum() && self.chance(15) {
            self.set_global_prefetch(channel);
        } else if self.consumers_on(channel).is_empty() && self.chance(60) {
            let count = self.pick(&[1, 1, 2, 3, 5, 0]);
            self.steps
                .push(json!({"do": "qos", "on": channel, "count": count}));
        }

        self.consumers_started += 1;
        let tag = format!("c{}", self.consumers_started);
        let mut step =
            json!({"do": "consume", "on": channel, "queue": queue.name, "consumer": tag});
        self.maybe_set(&mut step, "no_ack", 12);
        if !queue.is_quorum() && !queue.has_single_active_consumer() {
            self.maybe_set(&mut step, "exclusive", 8);
        }
        if self.chance(5) {
            step["arguments"]["x-owner"] = "billing".into();
        }

        let priority = self.consumer_priority(&queue, &rival_priorities);
        if priority != 0 {
            step["arguments"]["x-priority"] = priority.into();
        }

        self.steps.push(step);
        self.consumers.push(Consumer {
            tag,
            channel,
            queue,
            priority,
        });
        self.channels.entry(channel).or_default().may_hold_messages = true;
    }

    /// Returns a priority with which the queue's consumers have a definite rank.
    fn consumer_priority(&mut self, queue: &Queue, rivals: &[i8]) -> i8 {
        if queue.has_single_active_consumer() {
            return if queue.is_quorum() {
                0
            } else {
                self.pick(&[0, 0, 0, 1])
            };
        }

        match (rivals.iter().min(), rivals.iter().max()) {
            (Some(lowest), Some(highest)) => self.pick(&[lowest - 1, highest + 1]),
            _ => self.pick(&[0, 0, 0, 0, 0, 0, 5]),
        }
    }

    fn get(&mut self) {
        if self.messages_published == 0 {
            return;
        }

        let queue = self.any_queue();
        if queue.is_quorum() && queue.has_single_active_consumer() {
            return;
        }

        let channel = self.worker(&queue);
        let mut step = json!({"do": "get", "on": channel, "queue": queue.name});
        self.maybe_set(&mut step, "no_ack", 25);

        self.steps.push(step);
        self.channels.entry(channel).or_default().may_hold_messages = true;
    }

    /// Returns a channel that may have unacknowledged messages.
    fn holder(&mut self) -> Option<&'static str> {
        let holders = self
            .channels
            .iter()
            .filter(|(_, channel)| channel.may_hold_messages);
        let names: Vec<&'static str> = holders.map(|(name, _)| *name).collect();

        if names.is_empty() || self.messages_published == 0 {
            return None;
        }
        Some(self.pick(&names))
    }

    fn settle(&mut self) {
        let Some(channel) = self.holder() else { return };

        let verb = self.pick(&["ack", "ack", "nack", "nack", "nack", "reject"]);
        let mut step =
            json!({"do": verb, "on": channel, "index": self.pick(&[0, 0, 1, 2, -1, -1])});
        if verb != "reject" {
            self.maybe_set(&mut step, "multiple", 45);
        }
        if verb != "ack" && self.may_requeue(channel) {
            self.maybe_set(&mut step, "requeue", 50);
        }

        // A worker that has finished closes its channel without waiting.
        if step["requeue"] != true && self.chance(15) {
            step["close"] = true.into();
            self.steps.push(step);
            return self.forget_channels(channel);
        }

        self.steps.push(step);
        self.maybe_end_transaction(channel);
    }

    /// Fills a queue, and runs a worker that takes all of it, settles it at once and exits.
    fn run_batch_job(&mut self) {
        // The exit matters most to a queue that ends with it.
        let mut queues = self.topology.queues.iter();
        let queue = match queues.find(|queue| queue.is_auto_delete()) {
            Some(queue) => queue.clone(),
            None => self.main_queue(),
        };
        let has_consumer = self
            .consumers
            .iter()
            .any(|consumer| consumer.queue.name == queue.name);
        if has_consumer || queue.is_exclusive() {
            return;
        }

        self.open(PUBLISHER);
        let count = self.pick(&[5, 30, 100]);
        let first = self.messages_published + 1;
        self.messages_published += count;

        let mut publish = json!({"do": "publish", "on": PUBLISHER, "key": queue.name, "first": first, "count": count});
        publish["properties"] = self.properties(PUBLISHER);
        self.steps.push(publish);
        self.maybe_end_transaction(PUBLISHER);

        let verb = self.pick(&["ack", "nack", "nack"]);
        self.steps.extend([
            json!({"do": "consume", "on": BATCH_WORKER, "queue": queue.name, "consumer": "batch"}),
            json!({"do": verb, "on": BATCH_WORKER, "index": -1, "multiple": true, "close": true}),
        ]);
        if queue.is_auto_delete() {
            self.declare(&queue);
        }
    }

    fn cancel(&mut self) {
        if self.consumers.is_empty() {
            return;
        }

        let Consumer { tag, channel, .. } = pick(&mut self.rng, &self.consumers);
        self.steps
            .push(json!({"do": "cancel", "on": channel, "consumer": tag}));
        self.stop_consumers(|consumer| consumer.tag == tag);
    }

    fn recover(&mut self) {
        if let Some(channel) = self.holder()
            && self.may_requeue(channel)
        {
            self.steps.push(json!({"do": "recover", "on": channel}));
        }
    }

    fn set_global_prefetch(&mut self, channel: &'static str) {
        self.steps
            .push(json!({"do": "qos", "on": channel, "count": self.rng.u8(1..=4), "global": true}));
        self.channels
            .entry(channel)
            .or_default()
            .has_global_prefetch = true;
    }

    /// Changes the limit of a running consumer, as Celery does.
    fn change_prefetch(&mut self) {
        if let Some(channel) = self.holder()
            && self.channels[channel].has_global_prefetch
        {
            self.set_global_prefetch(channel);
        }
    }

    fn close_channel(&mut self) {
        let channel = if self.chance(25) {
            Some(PUBLISHER)
        } else {
            self.holder()
        };

        if let Some(channel) = channel {
            self.steps.push(json!({"do": "close", "on": channel}));
            self.forget_channels(channel);
        }
    }

    fn disconnect(&mut self) {
        let connection = self.pick(&["a", "b", "b"]);
        let mut step = json!({"do": "disconnect", "connection": connection});
        self.maybe_set(&mut step, "abrupt", 50);

        self.steps.push(step);
        self.forget_channels(connection);
        if connection == "a" {
            self.declare_transient_queues();
        }
    }

    fn restart(&mut self) {
        self.steps.push(json!({"do": "restart"}));
        self.forget_channels("");

        for exchange in self.topology.exchanges.clone() {
            if exchange.declaration["durable"] == false
                || exchange.declaration["auto_delete"] == true
            {
                self.steps.push(exchange.declaration);
            }
        }
        self.declare_transient_queues();
    }

    /// Declares a queue again: unchanged, passively, or with one difference.
    fn redeclare_queue(&mut self) {
        let queue = self.main_queue();
        let mut step = queue.declaration.clone();
        self.steps.push(step.clone());

        match self.rng.u8(..9) {
            0 => step = json!({"do": "declare", "on": "b3", "queue": queue.name, "passive": true}),
            1 => step = json!({"do": "declare", "on": "a1", "queue": "$missing", "passive": true}),
            2 => step["on"] = "b3".into(),
            3 => step["arguments"] = json!({}),
            4 | 5 => {
                let flag = self.pick(&["durable", "exclusive", "auto_delete"]);
                step[flag] = (step[flag] != true).into();
            }
            _ => {
                let (name, value) = self.pick(&[
                    ("x-max-length", json!(7)),
                    ("x-message-ttl", json!(LONG_TTL_MS)),
                    if queue.is_quorum() {
                        ("x-delivery-limit", json!(9))
                    } else {
                        ("x-max-priority", json!(4))
                    },
                    ("x-queue-type", json!("classic")),
                    ("x-queue-type", json!("quorum")),
                    ("x-overflow", json!("drop-head")),
                    ("x-single-active-consumer", json!(true)),
                    ("x-dead-letter-exchange", json!("$missing")),
                    ("x-owner", json!("shipping")),
                ]);
                step["arguments"][name] = value;
            }
        }
        self.steps.push(step);
    }

    fn purge(&mut self) {
        let queue = self.any_queue();
        self.steps
            .push(json!({"do": "purge", "on": "a1", "queue": queue.name}));
    }

    fn delete_queue(&mut self) {
        // An open transaction with messages for the queue would meet an intended difference.
        for (name, channel) in &self.channels {
            if channel.is_transacted {
                self.steps.push(json!({"do": "commit", "on": name}));
            }
        }

        let queue = self.any_queue();
        let mut step = json!({"do": "delete", "on": "a1", "queue": queue.name});
        if !queue.is_quorum() {
            self.maybe_set(&mut step, "if_unused", 30);
            self.maybe_set(&mut step, "if_empty", 40);
        }
        self.steps.push(step);

        if self.chance(85) {
            self.declare(&queue);
        }
    }

    fn change_binding(&mut self) {
        if self.topology.exchanges.is_empty() {
            return;
        }

        let queue = self.main_queue();
        if !queue.bindings.is_empty() && self.chance(40) {
            let mut step = self.pick(&queue.bindings);
            step["do"] = "unbind".into();
            return self.steps.push(step);
        }

        let mut step = pick(&mut self.rng, &self.topology.exchanges).binding(&mut self.rng);
        match self.rng.u8(..10) {
            0 => step["queue"] = "$missing".into(),
            1 | 2 => {
                step["destination"] = pick(&mut self.rng, &self.topology.exchanges).name.into()
            }
            _ => step["queue"] = queue.name.into(),
        }
        if self.chance(15) {
            step["do"] = "unbind".into();
        }
        self.steps.push(step);
    }

    fn change_exchange(&mut self) {
        if self.topology.exchanges.is_empty() {
            return;
        }

        let exchange = pick(&mut self.rng, &self.topology.exchanges);
        let mut step = exchange.declaration.clone();
        match self.rng.u8(..6) {
            0 => step["passive"] = true.into(),
            1 => step["type"] = self.pick(&EXCHANGE_TYPES).into(),
            2 => step["arguments"] = json!({}),
            3 => {
                let flag = self.pick(&["durable", "auto_delete", "internal"]);
                step[flag] = (step[flag] != true).into();
            }
            _ => {
                step = json!({"do": "delete_exchange", "on": "a1", "exchange": exchange.name});
                self.maybe_set(&mut step, "if_unused", 40);
            }
        }

        self.steps.push(step);
        if self.chance(80) {
            self.steps.push(exchange.declaration);
        }
    }

    /// Makes a mistake that closes a channel, unless the channel's mode happens to allow the step.
    fn misuse_channel(&mut self) {
        let Some(channel) = self.holder() else { return };

        let verb = self.pick(&["ack_unknown", "ack_unknown", "commit", "rollback"]);
        self.steps.push(json!({"do": verb, "on": channel}));
        if verb == "ack_unknown" || !self.channels[channel].is_transacted {
            self.forget_channels(channel);
        }
    }
}
