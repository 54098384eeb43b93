//! Nodes without a broker around them: a catalog, a participant and a disk each.

use bytes::Bytes;
use packhorse_catalog::contract::{node_id, node_name};
use packhorse_catalog::log::LogRequest;
use packhorse_catalog::model::{Behavior, ModelLog};
use packhorse_catalog::{
    Catalog, Command, Decision, Disposal, Holder, Kind, LogPhase, Mode, Participant, RequestId,
};
use packhorse_lane::wire::LeaseFrame;
use packhorse_model::SortedMap;
use packhorse_store::{Batch, Meta, Op};

const STEP_MS: u64 = 20;
const LOG_ID: u64 = 77;

pub(crate) fn faulty() -> Behavior {
    Behavior {
        is_database: false,
        max_delay_ms: 60,
        election_ms: 900,
        loss_percent: 10,
        repeat_percent: 20,
        kept_entries: 5,
    }
}

pub(crate) struct Node {
    pub(crate) catalog: Catalog,
    pub(crate) log: Participant,
    pub(crate) decisions: SortedMap<RequestId, Decision>,
    /// The process does not run, although its clock does.
    pub(crate) is_paused: bool,
    /// Nothing becomes durable.
    pub(crate) is_disk_stalled: bool,
    pub(crate) disk: SortedMap<(u8, Bytes), Meta>,
    pub(crate) writes: usize,
    /// The node runs a release without extensions of leases.
    pub(crate) is_old: bool,
    inbox: Vec<(usize, LeaseFrame)>,
    pub(crate) unflushed: Batch,
}

impl Node {
    fn start(number: usize, run: u64, disk: SortedMap<(u8, Bytes), Meta>, now_ms: u64) -> Node {
        let node = node_id(number);
        let mut catalog = Catalog::new(node);
        for meta in disk.values() {
            catalog.recover(meta, true);
        }

        let mut log = Participant::new(Holder { node, run }, &node_name(number));
        log.set_mode(&catalog, Mode::Log, now_ms);
        Node {
            catalog,
            log,
            decisions: SortedMap::new(),
            is_paused: false,
            is_disk_stalled: false,
            disk,
            writes: 0,
            is_old: false,
            inbox: Vec::new(),
            unflushed: Batch::default(),
        }
    }

    /// Changes the catalog outside any log, and returns the generation of the queue `name`.
    pub(crate) fn create_locally(&mut self, name: &str) -> u64 {
        let create = Command::new().put(Kind::Queue, name, "");
        self.catalog
            .apply_locally(&mut self.unflushed, &create)
            .unwrap();
        self.catalog.get(Kind::Queue, name).unwrap().generation
    }

    fn flush(&mut self) {
        for op in std::mem::take(&mut self.unflushed).ops() {
            let Op::Meta(meta) = op else {
                panic!("the catalog writes only keyed values");
            };
            self.writes += 1;

            let key = (meta.kind, meta.key.clone());
            if meta.value.is_some() {
                self.disk.insert(key, (**meta).clone());
            } else {
                self.disk.remove(&key);
            }
        }

        while self.catalog.pop_unapplied().is_some() {}
        if self.catalog.is_in_force() {
            self.catalog.set_in_force(self.catalog.mark());
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) model: ModelLog,
    pub(crate) nodes: Vec<Node>,
    pub(crate) now_ms: u64,
    /// Two nodes that reach the log, but not each other.
    pub(crate) broken_link: Option<(usize, usize)>,
}

impl Cluster {
    pub(crate) fn healthy(size: usize) -> Cluster {
        Cluster::new(size, Behavior::default(), 0)
    }

    pub(crate) fn new(size: usize, behavior: Behavior, seed: u64) -> Cluster {
        let mut cluster = Cluster {
            model: ModelLog::new(behavior, seed),
            nodes: Vec::new(),
            now_ms: 0,
            broken_link: None,
        };
        for _ in 0..size {
            cluster.add_node();
        }

        let founder = &mut cluster.nodes[0];
        founder.create_locally("inherited");
        founder.catalog.import(
            &mut founder.unflushed,
            Kind::Queue,
            "legacy",
            Some(Bytes::new()),
            Disposal::Keep,
        );
        founder
            .log
            .found(&founder.catalog, LOG_ID, Command::new(), 0);
        cluster.pass(1_000);
        cluster
    }

    pub(crate) fn add_node(&mut self) {
        let number = self.nodes.len();
        self.nodes
            .push(Node::start(number, 1, SortedMap::new(), self.now_ms));
        self.open(number, false);
    }

    /// Restarts a node on what is durable.
    pub(crate) fn crash(&mut self, number: usize) {
        self.restart(number, false);
    }

    pub(crate) fn restart(&mut self, number: usize, is_restored: bool) {
        self.model.kill(number);
        let node = &mut self.nodes[number];
        *node = Node::start(
            number,
            node.log.holder().run + 1,
            node.disk.clone(),
            self.now_ms,
        );
        self.open(number, is_restored);
    }

    fn open(&mut self, number: usize, is_restored: bool) {
        let node = &mut self.nodes[number];
        node.log.open(&node.catalog, is_restored, self.now_ms);
        node.log
            .send(LogRequest::Peers((0..5).map(node_id).collect()));
    }

    pub(crate) fn is_current(&self, number: usize) -> bool {
        self.now_ms < self.nodes[number].log.read_lease().current_until_ms
    }

    pub(crate) fn holds_claims(&self, number: usize) -> bool {
        self.now_ms < self.nodes[number].log.read_lease().claims_until_ms
    }

    pub(crate) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// Proposes a command. Returns its decision, and how many milliseconds that took.
    pub(crate) fn decide(&mut self, number: usize, command: Command) -> (Decision, u64) {
        let start_ms = self.now_ms;
        let id = self.nodes[number].log.propose(command, start_ms);
        let decision = self.await_decision(number, id);
        (decision, self.now_ms - start_ms)
    }

    pub(crate) fn await_decision(&mut self, number: usize, id: RequestId) -> Decision {
        loop {
            self.step();
            if let Some(decision) = self.nodes[number].decisions.remove(&id) {
                return decision;
            }
        }
    }

    pub(crate) fn step(&mut self) {
        self.now_ms += STEP_MS;
        for number in 0..self.nodes.len() {
            if !self.nodes[number].is_paused {
                self.turn(number);
            }
        }
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        let is_cut_off = |node| self.model.cut_off.contains(&node);
        let is_broken = [Some((one, other)), Some((other, one))].contains(&self.broken_link);
        !is_cut_off(one) && !is_cut_off(other) && !is_broken
    }

    fn send_lease_frames(&mut self, from: usize) {
        for (node, frame) in self.nodes[from].log.take_lease_frames() {
            let to = (0..self.nodes.len())
                .find(|to| node_id(*to) == node)
                .unwrap();
            let has_old_end = self.nodes[from].is_old || self.nodes[to].is_old;
            if self.are_connected(from, to) && !has_old_end {
                self.nodes[to].inbox.push((from, frame));
            }
        }
    }

    fn turn(&mut self, number: usize) {
        let log_id = self.nodes[number].catalog.state().log_id();
        let mut reports = Vec::new();
        for (other, Node { catalog, .. }) in self.nodes.iter().enumerate() {
            if self.are_connected(number, other) && catalog.state().log_id() == log_id {
                reports.push((node_id(other), catalog.position_in_force()));
            }
        }

        let node = &mut self.nodes[number];
        if !node.is_disk_stalled {
            node.flush();
        }
        for event in self.model.poll(number, self.now_ms) {
            node.log.on_event(event);
        }
        for (from, frame) in std::mem::take(&mut node.inbox) {
            node.log
                .on_lease_frame(&node.catalog, node_id(from), frame, self.now_ms);
        }
        node.log.update(
            &mut node.catalog,
            &mut node.unflushed,
            &reports,
            self.now_ms,
        );
        if node.log.phase() == LogPhase::Missing {
            node.log.follow(&node.catalog, LOG_ID, self.now_ms);
        }

        for request in node.log.take_requests() {
            self.model.request(number, request, self.now_ms);
        }
        for (id, decision) in node.log.take_decisions() {
            assert_eq!(
                node.decisions.insert(id, decision),
                None,
                "a request is decided once"
            );
        }
        self.send_lease_frames(number);
    }
}
