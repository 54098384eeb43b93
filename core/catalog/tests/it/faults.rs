//! Random faults against the promises of decisions, leases and claims.

use crate::cluster::{Cluster, faulty};
use packhorse_catalog::contract::node_name;
use packhorse_catalog::model::Behavior;
use packhorse_catalog::{Command, Decision, Kind, RequestId, Unavailable, stable_hash};

const SEEDS: u64 = 96;
const STEPS: usize = 2_000;

/// A request to create the queue `name`, which nobody else creates.
struct Creation {
    node: usize,
    id: RequestId,
    name: String,
}

struct Run {
    cluster: Cluster,
    random: u64,
    /// Divides the rate of events, so that faults outlast the leases of claims.
    calm: usize,
    undecided: Vec<Creation>,
    acknowledged: Vec<String>,
    withdrawn: Vec<String>,
    /// The position of the latest acknowledged creation.
    position: u64,
}

impl Run {
    fn below(&mut self, bound: usize) -> usize {
        self.random = stable_hash(&self.random.to_be_bytes());
        (self.random % bound as u64) as usize
    }

    fn act(&mut self) {
        let node = self.below(self.cluster.nodes.len());
        let other = self.below(self.cluster.nodes.len());
        let action = self.below(600 * self.calm);
        let cluster = &mut self.cluster;
        match action {
            0..2 => {
                cluster.model.cut_off.insert(node);
            }
            2 => cluster.nodes[node].is_paused = true,
            3 => cluster.nodes[node].is_disk_stalled = true,
            4 => cluster.nodes[node].log.stop(),
            5..9 => self.crash(node),
            9..15 => self.heal(node),
            15 if cluster.nodes.len() == 2 => cluster.add_node(),
            16..30 => {
                let claim = Command::new().claim(Kind::ClientId, "contested", "");
                cluster.nodes[node].log.propose(claim, cluster.now_ms);
            }
            30..70 => {
                let name = cluster.now_ms.to_string();
                let create =
                    Command::new()
                        .if_absent(Kind::Queue, &name)
                        .put(Kind::Queue, &name, "");
                let id = cluster.nodes[node].log.propose(create, cluster.now_ms);
                self.undecided.push(Creation { node, id, name });
            }
            70..72 if node != other => cluster.broken_link = Some((node, other)),
            _ => {}
        }
    }

    fn crash(&mut self, node: usize) {
        self.cluster.crash(node);
        self.undecided.retain(|creation| creation.node != node);
    }

    fn heal(&mut self, node: usize) {
        self.cluster.model.cut_off.remove(&node);
        self.cluster.broken_link.take_if(|link| link.0 == node);
        self.cluster.nodes[node].is_paused = false;
        self.cluster.nodes[node].is_disk_stalled = false;
        if !self.cluster.nodes[node].log.is_open() {
            self.crash(node);
        }
    }

    fn step(&mut self) {
        self.cluster.step();
        for creation in std::mem::take(&mut self.undecided) {
            match self.cluster.nodes[creation.node]
                .decisions
                .get(&creation.id)
                .cloned()
            {
                None => self.undecided.push(creation),
                Some(Decision::Acknowledged { behind }) => self.on_acknowledged(creation, &behind),
                Some(Decision::Rejected(_)) => panic!("{} was applied twice", creation.name),
                Some(Decision::Unavailable(Unavailable::NotSent)) => {
                    self.withdrawn.push(creation.name)
                }
                Some(Decision::Unavailable(_)) => {}
            }
        }

        let mut holders = 0;
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            if self.cluster.is_current(number) {
                assert!(
                    self.position <= node.catalog.position_in_force(),
                    "node {number} is current without an acknowledged change"
                );
            }

            let holder = node
                .catalog
                .get(Kind::ClientId, "contested")
                .and_then(|claim| claim.holder);
            if holder == Some(node.log.holder()) && self.cluster.holds_claims(number) {
                holders += 1;
            }
        }
        assert!(holders <= 1, "a claim has {holders} holders");
    }

    fn on_acknowledged(&mut self, creation: Creation, behind: &[String]) {
        let state = self.cluster.nodes[creation.node].catalog.state();
        self.position = self
            .position
            .max(state.get(Kind::Queue, &creation.name).unwrap().position);

        for (number, node) in self.cluster.nodes.iter().enumerate() {
            let lacks_it = node.catalog.get(Kind::Queue, &creation.name).is_none();
            if lacks_it && state.is_member(node.log.holder().node) {
                assert!(
                    behind.contains(&node_name(number)),
                    "node {number} is not named"
                );
            }
        }
        self.acknowledged.push(creation.name);
    }

    fn finish(&mut self) {
        self.cluster.model.behavior.loss_percent = 0;
        for _ in 0..400 {
            for node in 0..self.cluster.nodes.len() {
                self.heal(node);
            }
            self.step();
        }

        assert!(self.undecided.is_empty(), "every request is decided");
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            let exists = |name: &String| node.catalog.get(Kind::Queue, name).is_some();
            assert!(self.cluster.is_current(number), "node {number} recovers");
            assert!(self.acknowledged.iter().all(exists));
            assert!(!self.withdrawn.iter().any(exists));
            assert_eq!(node.log.pending_requests(), 0);
        }
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn commands_apply_once_and_a_current_node_has_every_acknowledged_change() {
    let mut acknowledged = 0;
    let mut withdrawn = 0;
    for seed in 0..SEEDS {
        eprintln!("seed {seed}");
        let behavior = Behavior {
            is_database: seed % 3 == 2,
            ..faulty()
        };
        let size = [2, 3, 2, 4][seed as usize % 4];
        let mut run = Run {
            cluster: Cluster::new(size, behavior, seed),
            random: !seed,
            calm: if seed < SEEDS / 2 { 1 } else { 3 },
            undecided: Vec::new(),
            acknowledged: Vec::new(),
            withdrawn: Vec::new(),
            position: 0,
        };

        for _ in 0..STEPS * run.calm {
            run.act();
            run.step();
        }
        run.finish();
        acknowledged += run.acknowledged.len();
        withdrawn += run.withdrawn.len();
    }

    assert!(
        acknowledged > 1_000 && withdrawn > 50,
        "the runs cover both outcomes: {acknowledged}, {withdrawn}"
    );
}
