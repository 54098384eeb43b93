//! Generates a script's part of the `broker.xml`, as `install` steps.
//!
//! Settings that the import only reports are rare, so that most scripts must agree in every observation.

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::model::FILTERS;
use super::pick;
use crate::differential::jms::profile::percent;

const ADDRESSES: [&str; 5] = [
    "@.eu.orders",
    "@.eu.quotes",
    "@.us.orders",
    "@.eu",
    "@.eu.bulk.orders",
];
const PATTERNS: [&str; 6] = [
    "@.eu.#",
    "@.*.orders.#",
    "@.eu.*",
    "@.*.orders",
    "@.*.*",
    "@.*",
];

/// The addresses for dead letters and expired messages.
pub(super) const LETTER_ADDRESSES: [&str; 2] = ["@-letters1", "@-letters2"];

/// A group of related settings. A script has few of them, so that its patterns override each other.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Feature {
    DeadLetters,
    Expiry,
    Limits,
    LastValue,
    Ring,
    Exclusive,
    AutoCreate,
}

pub(super) struct Configuration {
    pub(super) features: Vec<Feature>,
    /// The addresses that the script sends to. The file does not define all of them.
    pub(super) addresses: Vec<&'static str>,
    pub(super) steps: Vec<Json>,
    queue_count: usize,
}

impl Configuration {
    pub(super) fn draw(rng: &mut Rng) -> Configuration {
        let mut addresses = ADDRESSES.to_vec();
        rng.shuffle(&mut addresses);
        addresses.truncate(3);

        let mut configuration = Configuration {
            features: features(rng),
            addresses: addresses.clone(),
            steps: Vec::new(),
            queue_count: 0,
        };

        let defined_share = if configuration.has(Feature::AutoCreate) {
            50
        } else {
            90
        };

        for name in addresses {
            if percent(rng, defined_share) {
                configuration.add_address(rng, name);
            }
        }

        if configuration.has(Feature::DeadLetters) || configuration.has(Feature::Expiry) {
            for name in LETTER_ADDRESSES {
                configuration.add_letter_address(rng, name);
            }
        }

        configuration.add_settings(rng);
        for number in 0..pick(rng, &[0, 0, 0, 0, 1, 1, 1, 2]) {
            configuration.add_divert(rng, number);
        }
        configuration
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns a queue with a new name. Some names match patterns, which must have no effect.
    fn new_queue(&mut self, rng: &mut Rng, filter: Option<usize>) -> Json {
        self.queue_count += 1;
        let start = pick(rng, &["@-", "@-", "@.", "@.eu."]);

        let mut queue = json!({"name": format!("{start}q{}", self.queue_count)});
        if let Some(index) = filter {
            queue["filter"] = FILTERS[index].text.into();
        }
        queue
    }

    fn add_address(&mut self, rng: &mut Rng, name: &str) {
        let any_filter = rng.usize(..FILTERS.len());
        let own = json!({"name": name});

        let mut step = match rng.u8(..40) {
            0..10 => json!({"anycast": [own]}),
            10..17 => json!({"anycast": [self.new_queue(rng, None)]}),
            17..20 => json!({"anycast": [{"name": name, "filter": FILTERS[any_filter].text}]}),
            20..26 => {
                json!({"anycast": [self.new_queue(rng, Some(0)), self.new_queue(rng, Some(1))]})
            }
            26 => json!({"anycast": [own, self.new_queue(rng, None)]}),
            27..31 => json!({"multicast": [self.new_queue(rng, None)]}),
            31 => json!({"multicast": [self.new_queue(rng, Some(any_filter))]}),
            32..38 => {
                json!({"multicast": [self.new_queue(rng, None), self.new_queue(rng, Some(any_filter))]})
            }
            _ => json!({"anycast": [own], "multicast": [self.new_queue(rng, None)]}),
        };

        for routing in ["anycast", "multicast"] {
            for queue in step[routing].as_array_mut().into_iter().flatten() {
                self.add_attributes(rng, queue);
            }
        }
        step["address"] = name.into();
        self.install(step);
    }

    fn add_attributes(&self, rng: &mut Rng, queue: &mut Json) {
        if self.has(Feature::Ring) && percent(rng, 50) {
            queue["ring-size"] = pick(rng, &["1", "2", "3", "-1"]).into();
        }
        if self.has(Feature::Exclusive) && percent(rng, 30) {
            queue["exclusive"] = rng.bool().to_string().into();
        }
        if self.has(Feature::LastValue) && percent(rng, 25) {
            queue["last-value"] = rng.bool().to_string().into();
        }
        if self.has(Feature::LastValue) && percent(rng, 15) {
            queue["last-value-key"] = "color".into();
        }
    }

    fn add_letter_address(&mut self, rng: &mut Rng, name: &str) {
        let mut step = match rng.u8(..16) {
            0..5 => json!({"anycast": [{"name": name}]}),
            5..9 => json!({"anycast": [self.new_queue(rng, None)]}),
            9 => json!({"anycast": [self.new_queue(rng, Some(0)), self.new_queue(rng, Some(1))]}),
            _ => json!({"multicast": [self.new_queue(rng, None), self.new_queue(rng, Some(0))]}),
        };

        step["address"] = name.into();
        self.install(step);
    }

    fn add_settings(&mut self, rng: &mut Rng) {
        let mut patterns = [&PATTERNS[..], &self.addresses].concat();
        rng.shuffle(&mut patterns);
        patterns.truncate(rng.usize(1..=4));
        if percent(rng, 85) {
            patterns.insert(rng.usize(..patterns.len()), "@.#");
        }

        for pattern in patterns {
            let mut settings = json!({});
            for feature in &self.features {
                add_elements(rng, *feature, &mut settings);
            }
            self.install(json!({"match": pattern, "settings": settings}));
        }
    }

    /// Diverts lead only to later addresses, so they form no loop.
    fn add_divert(&mut self, rng: &mut Rng, number: u8) {
        let from = rng.usize(..self.addresses.len() - 1);
        let mut step = json!({
            "divert": format!("@-divert{number}"),
            "from": self.addresses[from],
            "to": pick(rng, &self.addresses[from + 1..]),
            "exclusive": rng.bool(),
        });

        if percent(rng, 60) {
            step["filter"] = pick(rng, &FILTERS).text.into();
        }
        if percent(rng, 20) {
            step["routing"] = pick(rng, &["PASS", "STRIP", "ANYCAST", "MULTICAST"]).into();
        }
        self.install(step);
    }

    fn install(&mut self, mut step: Json) {
        step["do"] = "install".into();
        self.steps.push(step);
    }
}

/// Expiry never meets a feature that depends on what a queue holds, because a broker may remove an expired message at any time.
fn features(rng: &mut Rng) -> Vec<Feature> {
    use Feature::{AutoCreate, DeadLetters, Exclusive, Expiry, LastValue, Limits, Ring};

    let mut features = Vec::new();
    let mut choices = vec![(DeadLetters, 55), (Exclusive, 25), (AutoCreate, 15)];
    if percent(rng, 30) {
        features.push(Expiry);
    } else {
        choices.extend([(Limits, 45), (LastValue, 30), (Ring, 15)]);
    }

    for (feature, share) in choices {
        if percent(rng, share) {
            features.push(feature);
        }
    }
    features
}

/// Adds some elements of a feature to an `<address-setting>`. The others are inherited.
fn add_elements(rng: &mut Rng, feature: Feature, settings: &mut Json) {
    const FLAGS: &[&str] = &["true", "true", "false"];

    let mut maybe = |share: u8, names: &[&str], values: &[&str]| {
        if percent(rng, share) {
            let value = pick(rng, values);
            for name in names {
                settings[*name] = value.into();
            }
        }
    };

    match feature {
        Feature::DeadLetters => {
            maybe(60, &["dead-letter-address"], &LETTER_ADDRESSES);
            maybe(
                70,
                &["max-delivery-attempts"],
                &["1", "1", "2", "2", "3", "-1"],
            );
            maybe(12, &["auto-create-dead-letter-resources"], FLAGS);
            maybe(10, &["dead-letter-queue-suffix"], &[".old"]);
            maybe(8, &["send-to-dla-on-no-route"], FLAGS);
        }
        Feature::Expiry => {
            maybe(60, &["expiry-address"], &LETTER_ADDRESSES);
            maybe(40, &["expiry-delay"], &["1", "1", "3600000", "-1"]);
            maybe(10, &["auto-create-expiry-resources"], FLAGS);
        }
        Feature::Limits => {
            maybe(
                65,
                &["address-full-policy"],
                &["FAIL", "FAIL", "FAIL", "FAIL", "PAGE", "PAGE", "DROP"],
            );
            maybe(65, &["max-size-messages"], &["1", "2", "3", "4", "-1"]);
            maybe(15, &["max-size-bytes"], &["20MB", "-1"]);
        }
        Feature::LastValue => {
            maybe(50, &["default-last-value-queue"], FLAGS);
            maybe(20, &["default-last-value-key"], &["color"]);
        }
        Feature::Ring => maybe(10, &["default-ring-size"], &["2", "-1"]),
        Feature::Exclusive => maybe(60, &["default-exclusive-queue"], FLAGS),
        Feature::AutoCreate => {
            maybe(
                60,
                &["auto-create-queues", "auto-create-addresses"],
                &["true", "false"],
            );
            maybe(10, &["auto-create-queues"], &["false"]);
            maybe(10, &["auto-create-addresses"], &["false"]);
        }
    }
}
