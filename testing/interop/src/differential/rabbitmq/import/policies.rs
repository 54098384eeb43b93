//! Generates overlapping policies, and steps that reveal which values are in force.
//!
//! The generator does not work out which policy applies. So it takes only steps whose results are definite under all of
//! them: a message goes to one queue, and at most one is unacknowledged.

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::super::topology::{LONG_TTL_MS, SHORT_TTL_MS, chance, pick};
use super::definitions::{entry, entry_for, policy_entry};
use super::names;
use crate::differential::script::Script;

/// Each is a fanout exchange with a queue of the same name, for dead letters and unroutable messages.
pub(super) const SINKS: [&str; 2] = ["sink1", "sink2"];

/// The name of the policy whose expression the import does not support.
pub(super) const UNSUPPORTED_POLICY: &str = "unsupported";

/// Generated priorities are closer to zero than this.
const PRIORITY_BOUND: i32 = 20;

#[derive(Clone)]
struct PolicyId {
    name: String,
    is_operator: bool,
}

/// The limits that a script has, besides those on deliveries. Expiry and overflow together would race.
#[derive(Clone, Copy, PartialEq)]
enum Limits {
    TimeToLive,
    /// Only `max-length`, which drops the oldest messages.
    Length,
    /// Both length limits, with every kind of overflow.
    Overflow,
}

struct Generator {
    rng: Rng,
    steps: Vec<Json>,
    queues: Vec<&'static str>,
    exchange: &'static str,
    defaults_to_quorum: bool,
    limits: Limits,
    /// Some queue may have a negative delivery limit.
    has_unlimited_deliveries: bool,
    policies: Vec<PolicyId>,
    /// RabbitMQ does not define which of two policies with the same priority applies.
    unused_priorities: Vec<i32>,
    messages_published: u32,
}

pub(super) fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let mut unused_priorities = Vec::from_iter(1 - PRIORITY_BOUND..PRIORITY_BOUND);
    rng.shuffle(&mut unused_priorities);

    let mut generator = Generator {
        steps: Vec::new(),
        queues: names::draw(&mut rng, &names::QUEUES, 2),
        exchange: pick(&mut rng, &names::EXCHANGES),
        defaults_to_quorum: chance(&mut rng, 25),
        limits: match rng.u8(..100) {
            0..15 => Limits::TimeToLive,
            15..40 => Limits::Length,
            _ => Limits::Overflow,
        },
        has_unlimited_deliveries: false,
        policies: Vec::new(),
        unused_priorities,
        messages_published: 0,
        rng,
    };
    generator.install_host();
    generator.install_policies();
    generator.add_topology();
    generator.steps.sort_by_key(|step| step["do"] != "install");

    generator.probe();
    if generator.chance(50) {
        generator.change_policies();
        generator.probe();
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

    fn install_host(&mut self) {
        if self.defaults_to_quorum {
            let host = json!({"metadata": {"description": "", "tags": [], "default_queue_type": "quorum"}});
            self.steps.push(entry("vhosts", host));
        }

        for sink in SINKS {
            let steps = [
                json!({"do": "declare_exchange", "exchange": sink, "type": "fanout", "durable": true}),
                json!({"do": "declare", "queue": sink, "durable": true, "arguments": {"x-queue-type": "classic"}}),
                json!({"do": "bind", "exchange": sink, "queue": sink, "key": ""}),
            ];
            self.steps.extend(steps.iter().map(entry_for));
        }

        // These exempt the sinks from all other policies.
        for is_operator in [false, true] {
            let body = json!({"pattern": "^sink", "apply-to": "queues", "priority": PRIORITY_BOUND, "definition": {"expires": LONG_TTL_MS}});
            self.steps.push(policy_entry("sinks", is_operator, body));
        }
    }

    fn install_policies(&mut self) {
        for _ in 0..self.rng.u8(3..=7) {
            let PolicyId { name, is_operator } = self.new_policy();
            let body = self.policy_body(is_operator);
            self.steps.push(policy_entry(&name, is_operator, body));
        }

        if self.limits != Limits::TimeToLive && self.chance(5) {
            let pattern = names::unsupported_expression(self.queues[0]);
            let body = json!({"pattern": pattern, "apply-to": "queues", "priority": -PRIORITY_BOUND, "definition": {"max-length": 1}});
            self.steps
                .push(policy_entry(UNSUPPORTED_POLICY, false, body));
        }
    }

    fn new_policy(&mut self) -> PolicyId {
        let id = PolicyId {
            name: format!("p{}", self.policies.len() + 1),
            is_operator: self.chance(30),
        };
        self.policies.push(id.clone());
        id
    }

    fn policy_body(&mut self, is_operator: bool) -> Json {
        let apply_to = if is_operator || self.chance(45) {
            self.pick(&["queues", "queues", "classic_queues", "quorum_queues"])
        } else {
            self.pick(&["all", "all", "all", "all", "exchanges", "streams"])
        };

        let mut definition = self.common_keys(50, apply_to == "classic_queues");
        if self.chance(if apply_to == "quorum_queues" { 80 } else { 25 }) {
            self.add_delivery_limit(&mut definition);
        }

        if !is_operator {
            self.add_dead_letter_route(&mut definition, 70);
            if self.chance(50) {
                definition["alternate-exchange"] = self.pick(&SINKS).into();
            }
        }

        if definition == json!({}) || self.chance(20) {
            self.add_other_key(&mut definition, is_operator);
        }

        json!({
            "pattern": names::expression(&mut self.rng, &self.queues),
            "apply-to": apply_to,
            "priority": self.unused_priorities.pop(),
            "definition": definition,
        })
    }

    /// Draws the keys that policies, operator policies and arguments have in common.
    fn common_keys(&mut self, percent: u32, is_classic: bool) -> Json {
        let mut keys = json!({});
        if self.limits == Limits::TimeToLive {
            if self.chance(percent + 20) {
                keys["message-ttl"] = self.pick(&[SHORT_TTL_MS, LONG_TTL_MS]).into();
            }
            return keys;
        }

        if self.chance(percent) {
            keys["max-length"] = self.pick(&[0, 1, 2, 2, 3, 4]).into();
        }
        if self.limits == Limits::Length {
            return keys;
        }

        if self.chance(percent / 2) {
            keys["max-length-bytes"] = self.pick(&[10, 25, 30]).into();
        }
        if self.chance(percent) {
            let rejection = if is_classic {
                "reject-publish-dlx"
            } else {
                "reject-publish"
            };
            keys["overflow"] = self
                .pick(&["drop-head", "reject-publish", rejection])
                .into();
        }
        keys
    }

    fn add_delivery_limit(&mut self, keys: &mut Json) {
        let limit = self.pick(&[-1, 0, 0, 1, 1, 2]);
        self.has_unlimited_deliveries |= limit < 0;
        keys["delivery-limit"] = limit.into();
    }

    fn add_dead_letter_route(&mut self, keys: &mut Json, percent: u32) {
        if !self.chance(percent) {
            return;
        }

        let exchange = self.pick(&["", SINKS[0], SINKS[1]]);
        keys["dead-letter-exchange"] = exchange.into();
        if exchange.is_empty() || self.chance(30) {
            keys["dead-letter-routing-key"] = self.pick(&SINKS).into();
        }
    }

    /// Adds a key that a script cannot observe, except that it may restrict its policy to one type of queue.
    fn add_other_key(&mut self, definition: &mut Json, is_operator: bool) {
        let mut keys = vec![
            ("expires", json!(LONG_TTL_MS)),
            ("max-in-memory-length", json!(100)),
            ("queue-version", json!(2)),
            ("target-group-size", json!(1)),
        ];
        if !is_operator {
            keys.extend([
                ("consumer-timeout", json!(LONG_TTL_MS)),
                ("dead-letter-strategy", json!("at-most-once")),
                ("max-age", json!("1D")),
                ("queue-leader-locator", json!("balanced")),
                ("queue-mode", json!("lazy")),
            ]);
        }

        let (key, value) = self.pick(&keys);
        definition[key] = value;
    }

    fn add_topology(&mut self) {
        let mut exchange = json!({"do": "declare_exchange", "on": "a1", "exchange": self.exchange, "type": "direct", "durable": true});
        if self.chance(20) {
            exchange["arguments"]["alternate-exchange"] = self.pick(&SINKS).into();
        }
        self.define(exchange);

        for queue in self.queues.clone() {
            let arguments = self.queue_arguments();
            self.define(json!({"do": "declare", "on": "a1", "queue": queue, "durable": true, "arguments": arguments}));
        }
        self.steps.push(json!({"do": "confirm", "on": "a2"}));
    }

    fn queue_arguments(&mut self) -> Json {
        let queue_type = self.pick(&[None, None, Some("classic"), Some("quorum")]);
        let is_quorum = queue_type.map_or(self.defaults_to_quorum, |name| name == "quorum");

        let mut keys = self.common_keys(20, !is_quorum);
        if is_quorum && self.chance(40) {
            self.add_delivery_limit(&mut keys);
        }
        self.add_dead_letter_route(&mut keys, 25);
        if let Some(queue_type) = queue_type {
            keys["queue-type"] = queue_type.into();
        }

        let keys = keys.as_object().into_iter().flatten();
        keys.map(|(key, value)| (format!("x-{key}"), value.clone()))
            .collect()
    }

    /// Puts a declaration into the file, leaves it to the client, or both.
    fn define(&mut self, declaration: Json) {
        let is_in_file = self.chance(55);
        if is_in_file {
            self.steps.push(entry_for(&declaration));
        }
        if !is_in_file || self.chance(50) {
            self.steps.push(declaration);
        }
    }

    /// Sends a message that has no route. Then fills each queue, and requeues and rejects its first message.
    fn probe(&mut self) {
        let exchange = self.pick(&[
            self.exchange,
            self.exchange,
            self.exchange,
            "amq.direct",
            "",
        ]);
        self.publish(exchange, "nowhere");

        for queue in self.queues.clone() {
            let count = if self.limits == Limits::TimeToLive {
                1
            } else {
                self.rng.u8(2..=5)
            };
            for _ in 0..count {
                self.publish("", queue);
            }

            // Without a delivery limit, the place of a requeued message is an intended difference.
            if self.has_unlimited_deliveries {
                self.purge(queue);
                self.publish("", queue);
            }
            for _ in 0..self.pick(&[0, 1, 1, 2, 3]) {
                self.reject(queue, true);
            }
            self.reject(queue, false);
        }
    }

    fn publish(&mut self, exchange: &str, key: &str) {
        self.messages_published += 1;
        self.steps.push(json!({"do": "publish", "on": "a2", "exchange": exchange, "key": key, "first": self.messages_published, "size": 10, "mandatory": true}));
    }

    fn purge(&mut self, queue: &str) {
        self.steps
            .push(json!({"do": "purge", "on": "a1", "queue": queue}));
    }

    fn reject(&mut self, queue: &str, requeue: bool) {
        self.steps.extend([
            json!({"do": "get", "on": "a3", "queue": queue, "counts": false}),
            json!({"do": "reject", "on": "a3", "requeue": requeue}),
        ]);
    }

    fn change_policies(&mut self) {
        // What a new byte limit or rejecting limit does to waiting messages is an intended difference.
        if self.limits == Limits::Overflow {
            for queue in self.queues.clone() {
                self.purge(queue);
            }
        }

        self.change_policy();
        self.change_policy();
    }

    /// Adds, replaces or deletes a policy through the HTTP API.
    fn change_policy(&mut self) {
        let is_new = self.chance(35);
        let PolicyId { name, is_operator } = if is_new {
            self.new_policy()
        } else {
            pick(&mut self.rng, &self.policies)
        };

        let mut step = json!({"do": "change_policy", "name": name, "operator": is_operator});
        if is_new || self.chance(50) {
            step["policy"] = self.policy_body(is_operator);
        }
        self.steps.push(step);
    }
}
