//! Generates users with permissions, and lets them try every operation that needs one.

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::super::topology::{chance, pick};
use super::definitions::{PERMISSION_FIELDS, RESTRICTED_USERS, entry, entry_for, policy_entry};
use super::names;
use crate::differential::script::Script;

const OPERATIONS: usize = 30;

/// Takes dead letters and unroutable messages. Its queue has the same name.
const SINK: &str = "sink-events";

struct Generator {
    rng: Rng,
    steps: Vec<Json>,
    /// The declarations of the queues and exchanges. The last of each is not in the file.
    queues: Vec<Json>,
    exchanges: Vec<Json>,
}

pub(super) fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let queues = names::draw(&mut rng, &names::QUEUES, 3);
    let exchanges = names::draw(&mut rng, &names::EXCHANGES, 2);

    let mut generator = Generator {
        steps: Vec::new(),
        queues: queues
            .iter()
            .map(|name| declare_queue(&mut rng, name))
            .collect(),
        exchanges: exchanges
            .iter()
            .map(|name| declare_exchange(&mut rng, name))
            .collect(),
        rng,
    };
    generator.install_topology();

    let all_names = [&queues[..], &exchanges[..], &["amq.default"]].concat();
    for user in RESTRICTED_USERS {
        generator.install_permissions(user, &all_names);
    }

    for (queue, first) in queues.iter().zip([100, 200]) {
        let fill = json!({"do": "publish", "on": "a2", "key": queue, "first": first, "count": 3});
        generator.steps.push(fill);
    }
    for _ in 0..OPERATIONS {
        generator.operate();
    }

    // This comes last, because the comparison ends at its intended difference.
    if generator.chance(50) {
        generator.declare_passively();
    }
    Script::new(generator.steps)
}

fn declare_queue(rng: &mut Rng, name: &str) -> Json {
    let mut step = json!({"do": "declare", "queue": name, "durable": true});
    if chance(rng, 35) {
        step["arguments"]["x-dead-letter-exchange"] = pick(rng, &["", SINK]).into();
        step["arguments"]["x-dead-letter-routing-key"] = SINK.into();
    }
    step
}

fn declare_exchange(rng: &mut Rng, name: &str) -> Json {
    let mut step =
        json!({"do": "declare_exchange", "exchange": name, "type": "topic", "durable": true});
    if chance(rng, 35) {
        step["arguments"]["alternate-exchange"] = SINK.into();
    }
    step
}

impl Generator {
    fn chance(&mut self, percent: u32) -> bool {
        chance(&mut self.rng, percent)
    }

    fn install_topology(&mut self) {
        let steps = [
            json!({"do": "declare_exchange", "exchange": SINK, "type": "fanout", "durable": true}),
            json!({"do": "declare", "queue": SINK, "durable": true}),
            json!({"do": "bind", "exchange": SINK, "queue": SINK, "key": ""}),
            self.exchanges[0].clone(),
            self.queues[0].clone(),
            self.queues[1].clone(),
            json!({"do": "bind", "exchange": self.exchanges[0]["exchange"], "queue": self.queues[0]["queue"], "key": "a"}),
        ];
        self.steps.extend(steps.iter().map(entry_for));

        // The routes of a policy need no right of the user who declares or publishes.
        if self.chance(40) {
            let definition = json!({
                "dead-letter-exchange": pick(&mut self.rng, &["", SINK]),
                "dead-letter-routing-key": SINK,
                "alternate-exchange": SINK,
            });
            let body = json!({"pattern": r"^(?!amq\.|sink).+", "apply-to": "all", "priority": 0, "definition": definition});
            self.steps.push(policy_entry("routes", false, body));
        }
    }

    fn install_permissions(&mut self, user: &str, all_names: &[&str]) {
        // Without a permission, the user cannot enter the host.
        if self.chance(2) {
            return;
        }

        let mut permission = json!({"user": user});
        for field in PERMISSION_FIELDS {
            permission[field] = match self.rng.u8(..100) {
                0 => names::unsupported_expression(all_names[0]).into(),
                1..10 => "".into(),
                10..30 => ".*".into(),
                _ => names::expression(&mut self.rng, all_names).into(),
            };
        }
        self.steps.push(entry("permissions", permission));

        if self.chance(8) {
            // RabbitMQ closes the connection when asked to delete a missing exchange that has a topic permission.
            let existing = [self.exchanges[0]["exchange"].clone(), "amq.topic".into()];
            let mut topic = json!({"user": user, "exchange": pick(&mut self.rng, &existing)});
            for field in ["write", "read"] {
                topic[field] = pick(&mut self.rng, &[".*", "^a", ""]).into();
            }
            self.steps.push(entry("topic_permissions", topic));
        }
    }

    fn queue(&mut self) -> Json {
        pick(&mut self.rng, &self.queues)["queue"].take()
    }

    fn exchange(&mut self) -> Json {
        if self.chance(20) {
            return "amq.topic".into();
        }
        pick(&mut self.rng, &self.exchanges)["exchange"].take()
    }

    fn operate(&mut self) {
        let queue = self.queue();
        let steps = match self.rng.u8(..24) {
            0..4 => vec![pick(&mut self.rng, &self.queues)],
            4..7 => vec![pick(&mut self.rng, &self.exchanges)],
            7..12 => vec![self.binding()],
            12..17 => vec![self.publish()],
            17..19 => vec![
                json!({"do": "get", "queue": queue}),
                json!({"do": "reject"}),
            ],
            19 => vec![
                json!({"do": "consume", "queue": queue, "consumer": "c"}),
                json!({"do": "close"}),
            ],
            20 => vec![json!({"do": "purge", "queue": queue})],
            21 => vec![json!({"do": "delete", "queue": queue})],
            22 => vec![json!({"do": "delete_exchange", "exchange": self.exchange()})],
            _ => vec![json!({"do": "declare_server_named"})],
        };

        let channel = format!("{}1", pick(&mut self.rng, &RESTRICTED_USERS));
        for mut step in steps {
            step["on"] = channel.clone().into();

            // Counting takes most of a step's time. The other operations show their effect in their result.
            if !matches!(step["do"].as_str(), Some("publish" | "reject" | "consume")) {
                step["counts"] = false.into();
            }
            self.steps.push(step);
        }
    }

    fn declare_passively(&mut self) {
        let step = if self.chance(50) {
            json!({"do": "declare", "on": "u1", "queue": self.queue(), "passive": true})
        } else {
            json!({"do": "declare_exchange", "on": "u1", "exchange": self.exchange(), "passive": true})
        };
        self.steps.push(step);
    }

    fn binding(&mut self) -> Json {
        let verb = if self.chance(75) { "bind" } else { "unbind" };
        let key = pick(&mut self.rng, &["a", "b"]);
        let mut step = json!({"do": verb, "exchange": self.exchange(), "key": key});

        if self.chance(75) {
            step["queue"] = self.queue();
        } else {
            step["destination"] = self.exchange();
        }
        step
    }

    fn publish(&mut self) -> Json {
        let mut step = json!({"do": "publish", "first": self.steps.len(), "mandatory": true});
        if self.chance(55) {
            step["exchange"] = self.exchange();
            step["key"] = pick(&mut self.rng, &["a", "b"]).into();
            return step;
        }

        step["key"] = self.queue();
        if self.chance(20) {
            step["properties"]["headers"]["CC"] = json!([self.queue()]);
        }
        step
    }
}
