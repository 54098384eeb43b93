//! Single faults of real clusters, each on journals and on PostgreSQL.
//!
//! A cluster takes seconds to form and to notice a fault, so each test checks several rules with
//! one. Every rule has a function, and names of its own.

/// Declares a test for each store, which runs a scenario on a prepared [`Site`].
macro_rules! on_both_stores {
    ($($scenario:ident),+) => {$(
        mod $scenario {
            use crate::definitions::scenarios::Site;

            #[test]
            #[ignore = "needs faketime"]
            fn on_journals() {
                super::$scenario(&mut Site::on_journals().cluster);
            }

            #[test]
            #[ignore = "needs PostgreSQL and faketime"]
            fn on_postgres() {
                super::$scenario(&mut Site::on_postgres().cluster);
            }
        }
    )+};
}

mod access;
mod cut_off;
mod healthy;
mod long;
mod node_down;
mod protocols;
mod slow;

use super::clients::{Channel, Stomp};
use super::cluster::Cluster;
use super::relay::Cut;
use packhorse_test_support::{Signal, log_tail};
use tempfile::TempDir;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Holds back what node C sends and receives, and delivers it after healing.
const SILENCE_C: Cut = Cut {
    node: C,
    is_silent: true,
};

/// A cluster that has not been started, and its directory.
struct Site {
    cluster: Cluster,
    _dir: TempDir,
}

impl Site {
    fn on_journals() -> Site {
        Site::new(false)
    }

    /// No node is adopted, so one that is stopped stays down.
    fn on_postgres() -> Site {
        let mut site = Site::new(true);
        site.cluster.set("store.adopt_after_ms=0");
        site
    }

    fn new(on_postgres: bool) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::new(dir.path(), on_postgres);
        cluster.set("openwire.listen=127.0.0.1:0");
        Site { cluster, _dir: dir }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.cluster.nodes {
                let log = node.dir.join("broker.log");
                println!("{}:\n{}", log.display(), log_tail(&log));
            }
        }
    }
}

impl Cluster {
    fn cli(&self, node: usize, line: &str) -> String {
        self.nodes[node].cli(line)
    }

    fn succeeds(&self, node: usize, line: &str) -> bool {
        self.nodes[node].try_cli(line).status.success()
    }

    /// Returns the body of the next message.
    fn receive(&self, node: usize, source: &str) -> String {
        let line = format!("receive {source} --count 1 --timeout 1min");
        self.cli(node, &line).trim_end().into()
    }

    #[track_caller]
    fn channel(&self, node: usize) -> Channel {
        Channel::open(&self.ports[node]).expect("the login succeeds")
    }

    #[track_caller]
    fn stomp(&self, node: usize) -> Stomp {
        Stomp::connect(&self.ports[node], "").expect("the login succeeds")
    }

    /// Creates a queue that `amq.direct` routes to by its name.
    fn create_bound(&self, node: usize, queue: &str) {
        self.cli(node, &format!("queue create {queue}"));
        self.channel(node).bind(queue);
    }

    #[track_caller]
    fn publish(&self, node: usize, key: &str) {
        let confirm = self.channel(node).publish("amq.direct", key, "text");
        assert!(confirm.is_some(), "node {node} has not confirmed {key}");
    }

    fn is_bound(&self, node: usize, queue: &str) -> bool {
        let bindings = self.nodes[node].get("exchanges/amq.direct/bindings");
        bindings["bindings"]
            .as_array()
            .unwrap()
            .iter()
            .any(|binding| binding["destination"] == queue)
    }

    /// Returns the messages of a queue on all nodes, which must be running.
    fn depth(&self, queue: &str) -> u64 {
        let resource = format!("queues/{queue}?cluster=false");
        self.nodes
            .iter()
            .filter_map(|node| node.get(&resource)["depth"].as_u64())
            .sum()
    }

    #[track_caller]
    fn await_depth(&self, queue: &str, depth: u64) {
        self.nodes[A].until(&format!("depth {depth} of {queue}"), || {
            self.depth(queue) == depth
        });
    }

    fn shut_down(&mut self, node: usize) {
        self.nodes[node].broker().signal(Signal::TERM);
        assert_eq!(self.nodes[node].await_exit(), Some(0));
    }
}
