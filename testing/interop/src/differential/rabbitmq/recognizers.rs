//! Recognizes the intended differences in the messages that a client receives.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::super::compare::Difference;
use super::super::script::Script;
use super::history::History;

/// Returns a copy of an observation in which `change` has been applied to each message.
fn map_messages(observation: &Json, mut change: impl FnMut(&mut Json)) -> Json {
    let mut changed = observation.clone();
    let mut pending = vec![&mut changed];

    while let Some(value) = pending.pop() {
        if value.get("body").is_some() {
            change(value);
            continue;
        }

        match value {
            Json::Array(items) => pending.extend(items),
            Json::Object(fields) => pending.extend(fields.values_mut()),
            _ => {}
        }
    }
    changed
}

/// Recognizes observations that differ only in which redeliveries of a quorum queue come first.
pub(super) fn reorders_returns(_: &Script, difference: &Difference) -> bool {
    let (peer, peer_returns) = take_quorum_redeliveries(&difference.peer);
    let (ours, our_returns) = take_quorum_redeliveries(&difference.ours);

    let is_changed = |(body, message)| our_returns.get(body).is_some_and(|ours| ours != message);
    peer == ours && !peer_returns.iter().any(is_changed)
}

/// Returns an observation with null for the messages that have `x-delivery-count`, and those messages by their bodies.
fn take_quorum_redeliveries(observation: &Json) -> (Json, BTreeMap<String, Json>) {
    let mut redeliveries = BTreeMap::new();
    let rest = map_messages(observation, |message| {
        if message.pointer("/headers/x-delivery-count").is_some() {
            redeliveries.insert(message["body"].to_string(), message.take());
        }
    });
    (rest, redeliveries)
}

/// Recognizes dead letters that differ only in whether `expired` or `maxlen` is their reason, in a queue that has both.
pub(super) fn swaps_expiry_and_overflow(script: &Script, difference: &Difference) -> bool {
    let history = History::new(script, difference);
    let merge_reasons = |message: &mut Json| {
        let source = message.pointer("/headers/x-first-death-queue");
        let source = source.and_then(|name| history.queue(name.as_str()?));
        if !source.is_some_and(|queue| queue.has_limit() && history.expires_messages(&queue)) {
            return;
        }

        for path in [
            "x-death/0/reason",
            "x-first-death-reason",
            "x-last-death-reason",
        ] {
            if let Some(reason) = message.pointer_mut(&format!("/headers/{path}"))
                && *reason == "maxlen"
            {
                *reason = "expired".into();
            }
        }
    };

    map_messages(&difference.peer, merge_reasons) == map_messages(&difference.ours, merge_reasons)
}

/// Recognizes messages that only RabbitMQ flags as redelivered, after a restart that followed a purge of a classic queue.
pub(super) fn flags_after_purge(script: &Script, difference: &Difference) -> bool {
    let Some(history) = History::new(script, difference).before_restart() else {
        return false;
    };
    let mut purged = history
        .steps("purge")
        .filter_map(|step| history.queue(step["queue"].as_str()?));
    if purged.all(|queue| queue.is_quorum()) {
        return false;
    }

    let (peer, peer_flags) = take_flags(&difference.peer);
    let (ours, our_flags) = take_flags(&difference.ours);
    peer == ours
        && peer_flags
            .iter()
            .zip(our_flags)
            .all(|(peer, ours)| *peer || !ours)
}

/// Returns an observation without `redelivered`, and whether each message had it.
fn take_flags(observation: &Json) -> (Json, Vec<bool>) {
    let mut flags = Vec::new();
    let rest = map_messages(observation, |message| {
        let flag = message
            .as_object_mut()
            .and_then(|fields| fields.remove("redelivered"));
        flags.push(flag.is_some());
    });
    (rest, flags)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at_the_end(script: &Script, peer: Json, ours: Json) -> Difference {
        Difference {
            position: script.steps.len(),
            step: Json::Null,
            peer,
            ours,
            lost: Vec::new(),
        }
    }

    fn is_explained(peer: Json, ours: Json) -> bool {
        let script = Script::new(Vec::new());
        reorders_returns(&script, &at_the_end(&script, peer, ours))
    }

    #[test]
    fn only_the_order_of_quorum_redeliveries_is_explained() {
        let new = |body: &str| json!({"body": body});
        let returned =
            |body: &str, count: u32| json!({"body": body, "headers": {"x-delivery-count": count}});

        assert!(is_explained(
            json!([returned("b", 1), returned("a", 1)]),
            json!([returned("a", 1), returned("b", 1)])
        ));
        assert!(!is_explained(
            json!([new("b"), new("a")]),
            json!([new("a"), new("b")])
        ));
        assert!(!is_explained(
            json!([returned("a", 1), new("b")]),
            json!([new("b"), returned("a", 1)])
        ));
        assert!(!is_explained(
            json!([returned("a", 2)]),
            json!([returned("a", 1)])
        ));
    }

    #[test]
    fn reasons_may_differ_only_in_a_queue_with_a_limit_and_a_short_time_to_live() {
        let letter = |reason: &str| json!({"body": "a", "headers": {"x-first-death-queue": "q", "x-first-death-reason": reason}});
        let is_explained = |arguments: Json, reason| {
            let script = Script::new(vec![
                json!({"do": "declare", "queue": "q", "arguments": arguments}),
            ]);
            swaps_expiry_and_overflow(
                &script,
                &at_the_end(&script, letter("maxlen"), letter(reason)),
            )
        };

        assert!(is_explained(
            json!({"x-max-length": 1, "x-message-ttl": 0}),
            "expired"
        ));
        assert!(!is_explained(
            json!({"x-max-length": 1, "x-message-ttl": 0}),
            "rejected"
        ));
        assert!(!is_explained(json!({"x-max-length": 1}), "expired"));
    }

    #[test]
    fn only_the_peer_may_add_a_flag_and_only_after_a_purge_and_a_restart() {
        let flagged = || json!({"body": "a", "redelivered": true});
        let plain = || json!({"body": "a"});
        let is_explained = |verbs: [&str; 3], peer, ours| {
            let script = Script::new(verbs.map(|verb| json!({"do": verb, "queue": "q"})).into());
            flags_after_purge(&script, &at_the_end(&script, peer, ours))
        };

        assert!(is_explained(
            ["declare", "purge", "restart"],
            flagged(),
            plain()
        ));
        assert!(!is_explained(
            ["declare", "purge", "restart"],
            plain(),
            flagged()
        ));
        assert!(!is_explained(
            ["declare", "restart", "purge"],
            flagged(),
            plain()
        ));
    }
}
