//! The intended differences from Artemis, in the order of `docs/migration/differences.md`.

use serde_json::Value as Json;

use super::super::compare::Difference;
use super::super::intended::{Handling, Intended};
use super::super::script::Script;
use super::DELIVERY_LIMIT;

const XA_RBOTHER: i32 = 104;
const XAER_RMFAIL: i32 = -7;

pub(super) const DIFFERENCES: &[Intended] = &[
    explained(
        "A restart while a consumer holds messages",
        restart_used_no_attempt,
    ),
    avoided("`recover` while messages wait in the client's buffer"),
    avoided("No dead-letter or expiry address is configured"),
    avoided("A subscription begins between a send and its commit"),
    explained(
        "A shared non-durable subscription is joined with an invalid selector",
        selector_was_checked_first,
    ),
    avoided("`noLocal` with a selector such as `a OR b`"),
    avoided("A multicast queue that is neither durable nor temporary"),
    avoided("Another connection consumes from a temporary queue through the Core API"),
    avoided("A send to a temporary destination that has ended"),
    avoided("`JMSReplyTo` is a temporary topic, or another user's temporary queue"),
    avoided("A browser in a cluster"),
    explained(
        "A query for a queue or address",
        broker_refused_to_unsubscribe,
    ),
    avoided("`prepare` of a branch without work"),
    avoided("A connection closes before its ended branch is prepared"),
    explained(
        "`prepare` or a one-phase commit of a branch with a duplicate id",
        branch_reported_its_rollback,
    ),
    avoided("A duplicate id is repeated before its first transaction ends"),
    avoided("A duplicate id is repeated after its topic has lost its last subscription"),
    avoided("A dead letter is sent back with its duplicate id, outside a transaction"),
    avoided("The duplicate id of a non-persistent message, after a restart"),
    avoided("The age of a duplicate id"),
    avoided("A selector has `name <> 1` for a string, `name <> missing`, `-0.0 < 0.0` or `7 / 2`"),
];

const fn avoided(name: &'static str) -> Intended {
    Intended {
        name,
        handling: Handling::Avoided,
    }
}

const fn explained(name: &'static str, recognizes: fn(&Script, &Difference) -> bool) -> Intended {
    Intended {
        name,
        handling: Handling::Explained(recognizes),
    }
}

/// Packhorse delivers a message once more than the limit, because the restart has raised only its delivery count.
fn restart_used_no_attempt(script: &Script, difference: &Difference) -> bool {
    let has_restarted = script.steps[..difference.position]
        .iter()
        .any(|step| step["do"] == "restart");

    // A browser's count leaves out the next delivery.
    let count = if difference.step["do"] == "browse" {
        DELIVERY_LIMIT
    } else {
        DELIVERY_LIMIT + 1
    };
    has_restarted && has_delivery_count(&difference.ours, count)
}

fn has_delivery_count(observation: &Json, count: u32) -> bool {
    match observation {
        Json::Array(items) => items.iter().any(|item| has_delivery_count(item, count)),
        Json::Object(fields) => {
            observation["deliveries"] == count
                || fields
                    .values()
                    .any(|field| has_delivery_count(field, count))
        }
        _ => false,
    }
}

fn selector_was_checked_first(_: &Script, difference: &Difference) -> bool {
    difference.step["durable"] != true
        && difference.peer["code"] == "INVALID_TRANSIENT_QUEUE_USE"
        && difference.ours["code"] == "INVALID_FILTER_EXPRESSION"
}

/// The client sees no consumers of other connections in its query, so the exception comes from the broker instead.
fn broker_refused_to_unsubscribe(_: &Script, difference: &Difference) -> bool {
    difference.step["do"] == "unsubscribe"
        && difference.peer["error"] == "IllegalStateException"
        && difference.ours["error"] == "IllegalStateException"
}

fn branch_reported_its_rollback(script: &Script, difference: &Difference) -> bool {
    let has_ids = script.steps[..difference.position]
        .iter()
        .any(|step| step["id"].is_string());

    has_ids
        && (difference.step["do"] == "xa-prepare" || difference.step["do"] == "xa-commit")
        && difference.peer["code"] == XAER_RMFAIL
        && difference.ours["code"] == XA_RBOTHER
}
