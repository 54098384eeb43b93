//! The suites that compare three nodes with a single broker, on the scripts of the other suites.
//!
//! The seed chooses a node for each connection and reconnection, so a script meets the same nodes when it is repeated or shrunk.

mod workers;

use std::time::Duration;

use fastrand::Rng;
use serde_json::{Value as Json, json};

use super::intended::{Intended, avoided};
use super::script::Script;
use super::{Reference, Suite, artemis, rabbitmq};
use crate::broker::Source;
use crate::cluster::Setup;

const ALL_NODES: Reference = Reference::SingleBroker {
    stops_a_node: false,
};
const ONE_STOPPED: Reference = Reference::SingleBroker { stops_a_node: true };

/// A node keeps non-persistent messages across a graceful shutdown, and a single broker drops them.
const INTENDED: &[Intended] = &[avoided("Non-persistent messages")];

pub(super) const AMQP091: Suite = Suite {
    name: "cluster",
    reference: ALL_NODES,
    generate: |seed| amqp091_script(seed, 3),
    intended: INTENDED,
    ..rabbitmq::SUITE
};

pub(super) const AMQP091_NODE_DOWN: Suite = Suite {
    name: "node-down",
    reference: ONE_STOPPED,
    generate: |seed| amqp091_script(seed, 2),
    ..AMQP091
};

pub(super) const SLOW_CONSUMERS: Suite = Suite {
    name: "slow-consumers",
    reference: ALL_NODES,
    generate: workers::generate,
    confirmations: 0,
    intended: &[],
    ..rabbitmq::SUITE
};

pub(super) const CORE: Suite = Suite {
    name: "core-cluster",
    reference: ALL_NODES,
    generate: |seed| core_script(seed, 3),
    intended: INTENDED,
    ..artemis::SUITE
};

pub(super) const CORE_NODE_DOWN: Suite = Suite {
    name: "core-node-down",
    reference: ONE_STOPPED,
    generate: |seed| core_script(seed, 2),
    ..CORE
};

/// Above the size from which the Core client streams a message, and above a frame of AMQP 0-9-1.
const LARGE_BODY_BYTES: u32 = 200_000;

/// Returns how much longer than usual the source may take to move a message to another node: the
/// request and the message each cross the link, and both nodes flush.
pub(super) fn lag(source: &Source) -> Duration {
    let Source::Cluster(
        _,
        Setup {
            conditions: Some(conditions),
            ..
        },
    ) = source
    else {
        return Duration::ZERO;
    };

    let transfer =
        Duration::from_micros(u64::from(LARGE_BODY_BYTES) * 8) / conditions.megabits_per_second;
    transfer + 2 * (conditions.delay + conditions.flush)
}

/// In every third script, gives `field` the size of a large body in a fifth of the steps `verb`.
pub(super) fn enlarge_bodies(script: &mut Script, seed: u64, verb: &str, field: &str) {
    if seed % 3 != 2 {
        return;
    }

    let mut rng = Rng::with_seed(seed);
    for step in &mut script.steps {
        // A long burst would take the link from all other scripts.
        let is_short = step["count"].as_u64().unwrap_or(1) <= 3;
        if step["do"] == verb && is_short && rng.u8(..5) == 0 {
            step[field] = LARGE_BODY_BYTES.into();
        }
    }
}

/// Returns the sources of the cluster and of the single broker.
pub(super) fn sources(source: &Source) -> Result<(Source, Source), String> {
    let (binary, setup) = match source {
        Source::Binary(binary) => (binary, Setup::JOURNAL),
        Source::Cluster(binary, setup) => (binary, *setup),
        Source::Running { .. } => return Err("a cluster needs the broker's binary".into()),
    };
    Ok((
        Source::Cluster(binary.clone(), setup),
        Source::Binary(binary.clone()),
    ))
}

/// Returns the steps before a script's restart, which only a cluster's non-persistent messages survive.
fn before_restart(script: &mut Script) -> &mut [Json] {
    let restart = script
        .steps
        .iter()
        .rposition(|step| step["do"] == "restart");
    &mut script.steps[..restart.unwrap_or(0)]
}

fn amqp091_script(seed: u64, node_count: u8) -> Script {
    let mut script = (rabbitmq::SUITE.generate)(seed);
    enlarge_bodies(&mut script, seed, "publish", "size");
    let mut rng = Rng::with_seed(!seed);

    script.steps.insert(0, json!({"do": "place"}));
    for step in &mut script.steps {
        if matches!(
            step["do"].as_str(),
            Some("place" | "disconnect" | "restart")
        ) {
            step["nodes"] =
                Json::from_iter(["a", "b", "c"].map(|name| (name, rng.u8(..node_count))));
        }
    }

    for step in before_restart(&mut script) {
        if step["do"] == "publish" {
            step["properties"]["delivery_mode"] = 2.into();
        }
    }
    script
}

fn core_script(seed: u64, node_count: u8) -> Script {
    let mut script = (artemis::SUITE.generate)(seed);
    enlarge_bodies(&mut script, seed, "send", "padding");
    let mut rng = Rng::with_seed(!seed);

    for step in &mut script.steps {
        if step["do"] == "connect" {
            step["node"] = rng.u8(..node_count).into();
        }
    }

    for step in before_restart(&mut script) {
        if step["nonPersistent"] == true {
            step["nonPersistent"] = false.into();
        }
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_change_nodes_and_queues_have_limits() {
        let scripts = Vec::from_iter((0..50).map(|seed| amqp091_script(seed, 3)));
        let changes_nodes = |script: &Script| {
            let first = &script.steps[0]["nodes"];
            let mut disconnects = script
                .steps
                .iter()
                .filter(|step| step["do"] == "disconnect");
            disconnects.any(|step| step["nodes"]["b"].is_u64() && step["nodes"]["b"] != first["b"])
        };
        assert!(scripts.iter().any(changes_nodes));

        let mut steps = scripts.iter().flat_map(|script| &script.steps);
        assert!(steps.any(|step| step["arguments"]["x-max-length"].is_u64()));
    }
}
