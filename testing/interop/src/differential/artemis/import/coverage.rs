//! Names the effects of settings that a script has shown. An observation counts only if both brokers agree in it.

use serde_json::Value as Json;

use super::model::{Model, accepts, items, text};
use crate::differential::compare::Observed;
use crate::differential::script::Script;

pub(super) fn coverage(script: &Script, observed: &Observed) -> Vec<String> {
    let model = Model {
        steps: &script.steps,
    };
    let mut effects = Vec::new();

    for ((step, peer), ours) in script.steps.iter().zip(&observed.peer).zip(&observed.ours) {
        if peer != ours {
            continue;
        }

        if step["do"] == "produce" {
            effects.extend(of_send(model, step, ours, observed));
        }
        if ours["exclusive"] == true {
            effects.push("an exclusive queue passed over a consumer");
        }

        for message in items(&ours["messages"]) {
            let send = model.send_of(text(&message["body"]));
            if step["do"] == "collect" {
                effects.extend(of_letter(model, send, text(&step["queue"])));
            } else if message["deliveries"] == 1 {
                effects.extend(of_delivery(model, send, text(&step["queue"])));
            }
        }
    }
    effects.into_iter().map(String::from).collect()
}

fn of_send(
    model: Model<'_>,
    send: &Json,
    result: &Json,
    observed: &Observed,
) -> Option<&'static str> {
    let address = text(&send["address"]);
    if result["code"] == "ADDRESS_FULL" {
        return Some("FAIL refused a message");
    }
    if model.address(address).is_null() {
        return Some(if *result == "ok" {
            "a send to an auto-created address"
        } else {
            "a send was refused without auto-create"
        });
    }

    let is_in = |observations: &[Json]| {
        let mut messages = observations
            .iter()
            .flat_map(|seen| items(&seen["messages"]));
        messages.any(|message| message["body"] == send["body"])
    };
    if *result != "ok" || is_in(&observed.peer) || !model.diverts(address, send).is_empty() {
        return None;
    }

    let queues = items(&model.address(address)["anycast"]);
    if is_in(&observed.ours) || queues.is_empty() {
        None
    } else if !queues.iter().any(|queue| accepts(queue, send)) {
        Some("a message matched no anycast filter")
    } else if model.has_last_values(address) {
        Some("a last-value queue replaced a message")
    } else {
        None
    }
}

fn of_delivery(model: Model<'_>, send: &Json, queue: &str) -> Vec<&'static str> {
    let address = model.address_of_queue(queue);
    let mut effects = Vec::new();

    if is_multicast(model, queue) {
        effects.push("a delivery from a multicast queue");
    } else if queue != address {
        effects.push("a delivery from an anycast queue of another name");
    }
    if model.queue(queue)["filter"].is_string() {
        effects.push("a delivery from a queue with a filter");
    }
    if !matches!(text(&model.queue(queue)["ring-size"]), "" | "-1") {
        effects.push("a delivery from a ring");
    }
    if model.full_policy(address) == Some("PAGE") {
        effects.push("a delivery under PAGE with a limit");
    }
    if send["queue"] == queue {
        effects.push("a delivery of a send to ADDRESS::QUEUE");
    }

    let diverts = model.diverts(text(&send["address"]), send);
    if let Some(divert) = diverts.iter().find(|divert| divert["to"] == address) {
        effects.push(if divert["exclusive"] == true {
            "a delivery through an exclusive divert"
        } else {
            "a delivery through a copying divert"
        });
        if divert["filter"].is_string() {
            effects.push("a delivery through a divert with a filter");
        }
    }
    effects
}

fn of_letter(model: Model<'_>, send: &Json, queue: &str) -> Vec<&'static str> {
    let address = text(&send["address"]);
    let has_expired = send["ttl"] == 1
        || (send["ttl"].is_null() && model.setting(address, "expiry-delay") == "1");

    let mut effects = vec![match (has_expired, is_multicast(model, queue)) {
        _ if queue.starts_with("DLQ.") => "a dead letter in its address's own queue",
        _ if queue.starts_with("EXP.") => "an expired message in its address's own queue",
        (true, true) => "an expired message on a multicast address",
        (true, false) => "an expired message on an anycast address",
        (false, true) => "a dead letter on a multicast address",
        (false, false) => "a dead letter on an anycast address",
    }];

    if !has_expired && model.sources_of(address, "max-delivery-attempts").len() > 1 {
        effects.push("a dead letter by max-delivery-attempts of several patterns");
    }
    effects
}

fn is_multicast(model: Model<'_>, queue: &str) -> bool {
    let address = model.address(model.address_of_queue(queue));
    items(&address["multicast"])
        .iter()
        .any(|subscription| subscription["name"] == queue)
}
