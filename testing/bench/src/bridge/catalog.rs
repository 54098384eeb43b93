//! The cost of a cluster's catalog: a node that joins, a reconnect, and three idle nodes.

use super::{Options, await_cluster, print_target, report, words};
use crate::pause;
use crate::system::{Running, System};
use crate::usage::Snapshot;
use packhorse_test_support::{Link, Relay};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Definitions that are made after a reconnect.
const CHANGES: u64 = 10;
/// The sizes differ by this factor.
const GROWTH: u64 = 5;
/// A multiple of the 10 s between two surveys of all queues, which are most of the cost.
const IDLE_SECONDS: u64 = 20;

struct Node {
    broker: Running,
    /// Carries the connections that other nodes dial.
    relay: Relay,
    link: Link,
    dir: TempDir,
}

impl Node {
    fn start(options: &Options, name: &str, seed: Option<&Node>) -> Result<Node, String> {
        let dir = options.temporary()?;
        let link = Link::default();
        let relay = Relay::unconnected(0, &link);
        let line = format!(
            "--node {name} --cluster bench --set cluster.secret=only-for-a-benchmark --advertise {}",
            relay.address()
        );
        let mut arguments = words(&line);
        arguments.extend(seed.map(|seed| format!("--join={}", seed.relay.address())));

        let (broker, _) = System::Ours {
            binary: options.broker.clone(),
            arguments,
        }
        .start(dir.path(), &[])?;
        relay.redirect(&broker.amqp);
        Ok(Node {
            broker,
            relay,
            link,
            dir,
        })
    }

    /// Creates queues that have a setting.
    fn define(&self, options: &Options, count: u64) -> Result<(), String> {
        let file = self.dir.path().join("definitions.toml");
        let tables: Vec<_> = (0..count)
            .map(|number| format!("[[queue]]\nname = \"q{number}\"\nmax_deliveries = 3\n"))
            .collect();
        std::fs::write(&file, tables.concat())
            .map_err(|error| format!("{}: {error}", file.display()))?;
        options
            .cli(
                &self.broker,
                &format!("definitions import {}", file.display()),
            )
            .map(drop)
    }

    fn count(&self, resource: &str, field: &str) -> Result<u64, String> {
        self.broker.get(resource)?[field]
            .as_u64()
            .ok_or_else(|| format!("{resource} has no number {field}"))
    }

    /// Waits until this node has the catalog of `source`, and has created its queues.
    fn catch_up(&self, source: &Node, queues: u64) -> Result<(), String> {
        let started = Instant::now();
        let digest = |node: &Node| {
            node.broker
                .get("cluster/catalog")
                .map(|mut catalog| catalog["digest"].take())
        };

        while digest(self)? != digest(source)? || self.count("status", "queues")? < queues {
            if started.elapsed() > Duration::from_secs(300) {
                return Err(format!(
                    "a node does not catch up: {}",
                    self.broker.get("cluster/catalog")?
                ));
            }
            pause((started.elapsed() / 20).max(Duration::from_millis(2)));
        }
        Ok(())
    }
}

pub(super) fn run(options: &Options) -> Result<(), String> {
    let count = options.definitions;
    let (few_ms, _) = join(options, count / GROWTH)?;
    let (many_ms, nodes) = join(options, count)?;
    let ratio = many_ms / few_ms / GROWTH as f64;
    let target = format!("time per definition grows at most 1.5 times, measured {ratio:.2}");
    print_target(&target, ratio <= 1.5);
    reconnect(options, &nodes)?;

    let before = Snapshot::take()?;
    pause(Duration::from_secs(IDLE_SECONDS));
    let after = Snapshot::take()?;
    let percent = nodes
        .each_ref()
        .map(|node| after.cpu_us(&before, node.broker.pid) / 1e4 / IDLE_SECONDS as f64);
    let label = format!("{count} definitions: idle CPU of a node, % of a core");
    report(&label, percent);
    print_target(
        "idle CPU below 1 % of a core on every node",
        percent.iter().all(|percent| *percent < 1.0),
    );
    Ok(())
}

/// Lets two nodes join one that has `count` definitions. Returns the median time from a start until it has caught up.
fn join(options: &Options, count: u64) -> Result<(f64, [Node; 3]), String> {
    let first = Node::start(options, "a", None)?;
    let mut times = Vec::new();
    first.define(options, count)?;
    let [second, third] = ["b", "c"].map(|name| {
        let started = Instant::now();
        let node = Node::start(options, name, Some(&first))?;
        node.catch_up(&first, count)?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        Ok::<_, String>(node)
    });

    let nodes = [first, second?, third?];
    Ok((
        report(&format!("{count} definitions: a node joins, ms"), times),
        nodes,
    ))
}

/// Cuts all links, and measures the traffic until the nodes have connected again and shared a few changes.
fn reconnect(options: &Options, nodes: &[Node; 3]) -> Result<(), String> {
    let count = options.definitions;
    let traffic = || nodes.iter().map(|node| node.link.bytes()).sum::<u64>();
    for node in nodes {
        await_cluster(&node.broker)?;
    }

    let before = traffic();
    for node in nodes {
        node.relay.cut();
    }

    for node in nodes {
        node.relay.heal();
    }

    for number in count..count + CHANGES {
        options.cli(
            &nodes[0].broker,
            &format!("queue create q{number} --max-deliveries 3"),
        )?;
    }

    for node in nodes {
        node.catch_up(&nodes[0], count + CHANGES)?;
        await_cluster(&node.broker)?;
    }

    let bytes = traffic() - before;
    let label = format!("{count} definitions: a reconnect and {CHANGES} changes, KiB");
    report(&label, [bytes as f64 / 1024.0]);
    print_target(
        "a reconnect of all nodes takes at most 64 KiB",
        bytes <= 64 << 10,
    );
    Ok(())
}
