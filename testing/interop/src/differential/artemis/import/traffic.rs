//! Generates the steps that use a configuration. `Probes.java` runs them.

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::configuration::{Configuration, Feature, LETTER_ADDRESSES};
use super::model::{COLORS, Model, colors_of, items, queues_of, text};
use super::pick;
use crate::differential::jms::profile::percent;

struct Traffic<'a> {
    rng: &'a mut Rng,
    configuration: &'a Configuration,
    model: Model<'a>,
    steps: Vec<Json>,
}

pub(super) fn draw(rng: &mut Rng, configuration: &Configuration) -> Vec<Json> {
    let rounds = rng.usize(3..=5);
    let model = Model {
        steps: &configuration.steps,
    };
    let mut restart_round = percent(rng, 20).then(|| rng.usize(..rounds));

    // A restart makes Artemis forget the failed deliveries of a paged message, so it comes before the first.
    let pages = configuration
        .addresses
        .iter()
        .any(|address| model.full_policy(address) == Some("PAGE"));
    if restart_round.is_some() && pages {
        restart_round = Some(0);
    }

    let mut traffic = Traffic {
        rng,
        configuration,
        model,
        steps: Vec::new(),
    };

    for round in 0..rounds {
        let address = configuration.addresses[round % configuration.addresses.len()];
        for _ in 0..traffic.rng.usize(2..=5) {
            traffic.produce(address);
        }
        if restart_round == Some(round) {
            traffic.steps.push(json!({"do": "restart"}));
        }

        traffic.pause();
        traffic.consume(address);
        traffic.pause();
    }

    traffic.empty_queues();
    traffic.pause();
    traffic.collect_letters();
    traffic.steps
}

impl<'a> Traffic<'a> {
    fn pause(&mut self) {
        self.steps.push(json!({"do": "pause"}));
    }

    fn produce(&mut self, address: &str) {
        let defined = self.model.address(address);
        let is_multicast = if defined.is_null() {
            is_used_as_topic(address)
        } else {
            defined["multicast"].is_array() && (defined["anycast"].is_null() || self.rng.bool())
        };
        let queues = items(&defined[if is_multicast { "multicast" } else { "anycast" }]);

        let mut step = json!({
            "do": "produce",
            "address": address,
            "multicast": is_multicast,
            "body": format!("m{}", self.steps.len()),
            "color": pick(self.rng, &COLORS),
            "transacted": percent(self.rng, 15),
        });

        if let Some(queue) = self.rng.choice(queues) {
            if percent(self.rng, 12) {
                step["queue"] = queue["name"].clone();
                step["color"] = pick(self.rng, colors_of(queue)).into();
            } else {
                // On Artemis, a JMS producer would add a queue with the name of the address.
                let lacks_own_queue = !is_multicast && self.model.queue(address).is_null();
                step["core"] = (lacks_own_queue || percent(self.rng, 15)).into();
            }
        }

        // Artemis uses the default key for a message that lacks its queue's own.
        let lacks_own_key = step["color"].is_null() && self.model.has_own_last_value_keys();
        if self.configuration.has(Feature::LastValue) && !lacks_own_key {
            step["key"] = pick(self.rng, &[Some("a"), Some("a"), Some("b"), None]).into();
        }
        if self.configuration.has(Feature::Expiry) {
            step["ttl"] = pick(self.rng, &[None, None, Some(1), Some(3_600_000)]).into();
        }
        self.steps.push(step);
    }

    fn queue_names(&self, address: &'a str) -> Vec<&'a str> {
        let defined = self.model.address(address);
        if defined.is_null() && !is_used_as_topic(address) {
            return vec![address];
        }
        queues_of(defined)
            .map(|queue| text(&queue["name"]))
            .collect()
    }

    fn take_step(&mut self, address: &str, queue: &str) -> Json {
        let mut step = json!({"do": "take", "queue": queue});
        if queue != address || percent(self.rng, 20) {
            step["address"] = address.into();
        }
        step
    }

    fn consume(&mut self, address: &'a str) {
        let queues = self.queue_names(address);
        let Some(queue) = self.rng.choice(queues) else {
            return;
        };
        let mut step = self.take_step(address, queue);

        if self.configuration.has(Feature::Exclusive) && percent(self.rng, 60) {
            step["do"] = "compete".into();
            self.steps.push(step);
        } else if self.configuration.has(Feature::DeadLetters) && percent(self.rng, 80) {
            step["fails"] = true.into();
            for _ in 0..self.rng.usize(1..=3) {
                self.steps.push(step.clone());
            }
        } else if percent(self.rng, 40) {
            self.steps.push(step);
        }
    }

    fn empty_queues(&mut self) {
        for address in &self.configuration.addresses {
            for queue in self.queue_names(address) {
                let step = self.take_step(address, queue);
                self.steps.push(step);
            }
        }
    }

    fn collect_letters(&mut self) {
        let mut names = vec!["DLQ".to_owned(), "ExpiryQueue".to_owned()];
        for address in LETTER_ADDRESSES {
            let queues = queues_of(self.model.address(address));
            names.extend(queues.map(|queue| text(&queue["name"]).to_owned()));
        }

        for address in &self.configuration.addresses {
            let setting = |element| self.model.setting(address, element);
            if !setting("auto-create-dead-letter-resources").is_empty() {
                names.push(format!(
                    "DLQ.{address}{}",
                    setting("dead-letter-queue-suffix")
                ));
            }
            if !setting("auto-create-expiry-resources").is_empty() {
                names.push(format!("EXP.{address}"));
            }
        }

        let steps = names
            .iter()
            .map(|name| json!({"do": "collect", "queue": name}));
        self.steps.extend(steps);
    }
}

/// Returns how scripts use an address that the file does not define.
fn is_used_as_topic(address: &str) -> bool {
    address.ends_with("quotes")
}
