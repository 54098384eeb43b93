//! The suite that compares Packhorse with RabbitMQ over AMQP 0-9-1, through pika.

mod generator;
mod topology;

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::Suite;
use super::compare::Difference;
use super::intended::{Handling, Intended};
use super::script::Script;
use crate::install;

pub(super) const SUITE: Suite = Suite {
    name: "rabbitmq",
    peer_script: "rabbitmq",
    peer_environment: &[("RABBITMQ_QUEUE", "classic")],
    broker_environment: &[],
    install_client: install::differential_pika,
    generate: generator::generate,
    intended: INTENDED,
};

const INTENDED: &[Intended] = &[
    Intended {
        name: "Several messages return to a quorum queue",
        handling: Handling::Explained(reorders_returns),
    },
    avoided("High and normal priorities in a quorum queue"),
    avoided("`x-max-priority` above 9"),
    avoided("One commit has several priorities, and a consumer waits"),
    avoided("A commit exceeds the limit of a `reject-publish` queue"),
    avoided("A transaction has published to a queue that is then deleted"),
    avoided("A mandatory message in a transaction has no route"),
    avoided("A burst reaches a full quorum queue with `reject-publish`"),
    avoided("A message is requeued into a full classic queue with `drop-head`"),
    avoided("Consumers of equal priority compete"),
    avoided("A consumer with a higher priority joins a single-active quorum queue"),
    avoided("An exclusive consumer of a quorum queue"),
    avoided("The consumer count of a quorum queue"),
    avoided("`basic.qos` without `global` on a channel with consumers"),
    avoided("A global prefetch count is set while the channel holds messages"),
    avoided("A message expires behind one that does not"),
    avoided("A dead letter of a quorum queue enters a quorum queue"),
    avoided("A dead letter has no route, or circles without being rejected"),
    avoided("A mandatory message for a delayed exchange"),
    avoided("Requests that one queue type lacks"),
    avoided("A declaration adds `x-single-active-consumer=false`"),
    avoided("A restart with a non-durable queue, or an auto-delete queue that has consumers"),
    avoided("The flag `redelivered` after a restart has dropped transient messages"),
    avoided("Queue limits in a cluster"),
    avoided("A node of a cluster is unreachable"),
    avoided("The server property `product`"),
];

const fn avoided(name: &'static str) -> Intended {
    Intended {
        name,
        handling: Handling::Avoided,
    }
}

/// Recognizes observations that differ only in which redeliveries of a quorum queue come first.
fn reorders_returns(_: &Script, difference: &Difference) -> bool {
    let mut peer = difference.peer.clone();
    let mut ours = difference.ours.clone();
    let peer_returns = take_quorum_redeliveries(&mut peer);
    let our_returns = take_quorum_redeliveries(&mut ours);

    let is_changed = |(body, message)| our_returns.get(body).is_some_and(|ours| ours != message);
    peer == ours && !peer_returns.iter().any(is_changed)
}

/// Replaces the messages that have `x-delivery-count` with null, and returns them by their bodies.
fn take_quorum_redeliveries(observation: &mut Json) -> BTreeMap<String, Json> {
    let mut redeliveries = BTreeMap::new();
    let mut pending = vec![observation];

    while let Some(value) = pending.pop() {
        if value.pointer("/headers/x-delivery-count").is_some() {
            redeliveries.insert(value["body"].to_string(), value.take());
            continue;
        }

        match value {
            Json::Array(items) => pending.extend(items),
            Json::Object(fields) => pending.extend(fields.values_mut()),
            _ => {}
        }
    }
    redeliveries
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn is_explained(peer: Json, ours: Json) -> bool {
        let difference = Difference {
            position: 0,
            step: Json::Null,
            peer,
            ours,
            lost: Vec::new(),
        };
        reorders_returns(&Script::new(Vec::new()), &difference)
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
    fn a_seed_always_gives_the_same_script() {
        assert_eq!(generator::generate(7), generator::generate(7));
        assert_ne!(generator::generate(7), generator::generate(8));
    }
}
