//! The suites that compare three nodes behind a balancer with a single broker, on the scripts for RabbitMQ.
//!
//! The scripts of a batch share the balancer, so their timing decides which node a connection gets.

use super::script::Script;
use super::{Reference, Suite, rabbitmq};
use crate::broker::Source;
use crate::cluster::Store;

pub(super) const HEALTHY: Suite = Suite {
    name: "cluster",
    reference: Reference::SingleBroker {
        stops_a_node: false,
    },
    peer_environment: &[],
    generate,
    intended: &[],
    ..rabbitmq::SUITE
};

pub(super) const NODE_DOWN: Suite = Suite {
    name: "node-down",
    reference: Reference::SingleBroker { stops_a_node: true },
    ..HEALTHY
};

/// The limits of a queue, which each node applies to its own messages.
const PER_NODE_ARGUMENTS: [&str; 3] = ["x-max-length", "x-max-length-bytes", "x-overflow"];

/// Returns the sources of the cluster and of the single broker.
pub(super) fn sources(source: &Source) -> Result<(Source, Source), String> {
    let (binary, store) = match source {
        Source::Binary(binary) => (binary, Store::Journal),
        Source::Cluster(binary, store) => (binary, *store),
        Source::Running { .. } => return Err("a cluster needs the broker's binary".into()),
    };
    Ok((
        Source::Cluster(binary.clone(), store),
        Source::Binary(binary.clone()),
    ))
}

fn generate(seed: u64) -> Script {
    let mut script = (rabbitmq::SUITE.generate)(seed);

    // A node prefers its own consumers to those with a higher priority on other nodes.
    script
        .steps
        .retain(|step| step["arguments"]["x-priority"].is_null());

    for step in &mut script.steps {
        if let Some(arguments) = step
            .get_mut("arguments")
            .and_then(|arguments| arguments.as_object_mut())
        {
            arguments.retain(|name, _| !PER_NODE_ARGUMENTS.contains(&name.as_str()));
        }
    }
    script
}
