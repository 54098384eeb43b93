//! Takes a script of the suite `rabbitmq`, and moves arguments of its declarations into policies.
//!
//! The values in force stay the same, so the script still avoids the races that its generator knows. A declaration lists
//! the moved arguments as `by_policy`, for the client's waits and for the recognizers.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde_json::{Map, Value as Json, json};

use super::super::generator;
use super::super::topology::{LONG_TTL_MS, chance};
use super::definitions::{entry_for, policy_entry};
use crate::differential::script::Script;

/// The lowest value applies, and operator policies can have them too.
const LIMITS: [&str; 5] = [
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-message-ttl",
];
const OTHER_ARGUMENTS: [&str; 4] = [
    "alternate-exchange",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-overflow",
];

/// Where the arguments of one queue or exchange go.
#[derive(Default)]
struct Placement {
    moved: Map<String, Json>,
    policy: Map<String, Json>,
    operator_policy: Map<String, Json>,
}

pub(super) fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(!seed);
    let mut steps = without_prefixes(generator::generate(seed));
    let mut installation = Vec::new();
    let mut seen = BTreeSet::new();

    for position in 0..steps.len() {
        let first = steps[position].clone();
        let Some(name) = declared_name(&first) else {
            continue;
        };
        if !seen.insert(name.to_owned()) {
            continue;
        }

        let placement = Placement::draw(&mut rng, &first["arguments"]);
        for step in &mut steps {
            if declared_name(step) == Some(name) {
                placement.remove_arguments(step);
            }
        }
        installation.extend(placement.into_policies(name));

        if first["durable"] == true && first["exclusive"] != true && chance(&mut rng, 50) {
            installation.push(entry_for(&steps[position]));
        }
    }
    Script::new([installation, steps].concat())
}

fn without_prefixes(script: Script) -> Vec<Json> {
    let text = Json::from(script.steps).to_string().replace('$', "");
    serde_json::from_str(&text).expect("only strings have changed")
}

fn declared_name(step: &Json) -> Option<&str> {
    match step["do"].as_str()? {
        "declare" => step["queue"].as_str(),
        "declare_exchange" => step["exchange"].as_str(),
        _ => None,
    }
}

impl Placement {
    fn draw(rng: &mut Rng, arguments: &Json) -> Placement {
        let mut placement = Placement::default();
        for argument in LIMITS.into_iter().chain(OTHER_ARGUMENTS) {
            let Some(value) = arguments.get(argument) else {
                continue;
            };
            let key = argument.trim_start_matches("x-");
            let is_limit = LIMITS.contains(&argument);

            // A higher limit must lose, wherever the lower one is.
            for definition in [&mut placement.policy, &mut placement.operator_policy] {
                if is_limit && chance(rng, 40) {
                    definition.insert(key.into(), (2 * LONG_TTL_MS).into());
                }
            }

            // A declaration cannot have a routing key for dead letters without their exchange.
            let must_move = argument == "x-dead-letter-routing-key"
                && placement.moved.contains_key("x-dead-letter-exchange");
            if !must_move && chance(rng, 20) {
                continue;
            }

            placement.moved.insert(argument.into(), value.clone());
            if is_limit && chance(rng, 40) {
                placement.operator_policy.insert(key.into(), value.clone());
            } else {
                placement.policy.insert(key.into(), value.clone());
            }
        }
        placement
    }

    fn remove_arguments(&self, declaration: &mut Json) {
        if let Some(Json::Object(arguments)) = declaration.get_mut("arguments") {
            arguments.retain(|name, value| self.moved.get(name) != Some(value));
        }
        if !self.moved.is_empty() {
            declaration["by_policy"] = self.moved.clone().into();
        }
    }

    fn into_policies(self, name: &str) -> Vec<Json> {
        let mut steps = Vec::new();
        for (is_operator, definition) in [(false, self.policy), (true, self.operator_policy)] {
            if definition.is_empty() {
                continue;
            }

            let apply_to = if is_operator { "queues" } else { "all" };
            let body = json!({"pattern": format!("^{name}$"), "apply-to": apply_to, "priority": 0, "definition": definition});
            steps.push(policy_entry(name, is_operator, body));
        }
        steps
    }
}
