//! Several worlds whose brokers dial each other. Node 0 is called `a`, node 1 `b`, and so on.

use super::log::WorldLog;
use super::store::SharedStore;
use super::{Feed, KINDS, World};
use packhorse_broker::{
    Bridge, Cluster, Command, Config, HostPort, Lost, NetworkCommand, NetworkReply, Options,
};
use packhorse_broker::{BridgeReport, ClusterReport, LaneFilter, LaneReport, Reply, Secret};
use packhorse_catalog::model::ModelLog;
use packhorse_model::{BrokerId, Now, Seed};
use packhorse_store::Memory;
use std::cell::RefMut;
use std::ops::{Index, IndexMut};

pub(crate) struct Mesh {
    nodes: Vec<World>,
    pub(crate) options: Vec<Options>,
    /// Each end is a node and one of its pipes.
    wires: Vec<[(usize, usize); 2]>,
    /// Nodes that can neither dial nor be dialed.
    pub(crate) isolated: Vec<usize>,
    /// Pairs of nodes that cannot dial each other.
    pub(crate) separated: Vec<[usize; 2]>,
    /// Nodes whose output to other nodes does not arrive for now.
    pub(crate) muted: Vec<usize>,
    /// The number of connections, from the oldest, that carry nothing for now.
    pub(crate) frozen_wires: usize,
    /// A node whose process does not run, although its clock does.
    paused: Option<usize>,
    /// Nodes that cannot reach the log, although their sessions work.
    pub(crate) without_log: Vec<usize>,
    /// A node whose `Hello` is changed to state another version of the lane protocol.
    pub(crate) outdated: Option<(usize, u8)>,
    /// A change to the bytes that pass between nodes.
    pub(crate) rewrite: Option<fn(&mut [u8])>,
    /// All bytes that have passed between nodes.
    pub(crate) traffic: Vec<u8>,
}

pub(crate) fn address(node: usize) -> HostPort {
    HostPort::new(char::from(b'a' + node as u8), 5672)
}

/// Runs a test in one kind of world, or in a thorough run in each, and checks that nothing is left
/// once the nodes are disconnected. `PACKHORSE_WORLD_KIND` selects the kind.
pub(crate) fn meshes(nodes: usize, test: impl Fn(&mut Mesh)) {
    #[expect(clippy::disallowed_methods, reason = "a developer selects the kind")]
    let kinds = match std::env::var("PACKHORSE_WORLD_KIND") {
        Ok(kind) => vec![kind.parse().expect("PACKHORSE_WORLD_KIND is a number")],
        Err(_) if super::is_thorough() => Vec::from_iter(0..KINDS.len()),
        Err(_) => vec![0],
    };

    for kind in kinds {
        mesh(kind, nodes, |_, _| {}, &test);
    }
}

/// Runs a test once, with the given kind of world for node 0 and the following kinds for the
/// others.
pub(crate) fn mesh(
    kind: usize,
    count: usize,
    settings: impl Fn(usize, &mut Config),
    test: impl Fn(&mut Mesh),
) {
    let log = WorldLog::default();
    let nodes = (0..count).map(|node| {
        let kind = KINDS[(kind + node) % KINDS.len()];
        eprintln!("node {node} in {kind:?}");
        let mut config = Config {
            broker_name: address(node).host,
            shards: kind.shards,
            ..Config::default()
        };
        settings(node, &mut config);

        let memory = Memory::new(kind.shards, true);
        memory.set_broker(BrokerId([node as u8 + 1; 16]));
        let mut world = World::over(
            kind,
            config,
            memory,
            SharedStore::default(),
            Now::default(),
            Seed::fixed(node as u64),
        );
        world.log = log.for_machine(node);
        world
    });

    let options = vec![Options::default(); count];
    let mut mesh = Mesh {
        nodes: nodes.collect(),
        options,
        wires: vec![],
        isolated: vec![],
        separated: vec![],
        outdated: None,
        rewrite: None,
        muted: vec![],
        frozen_wires: 0,
        paused: None,
        without_log: vec![],
        traffic: vec![],
    };

    test(&mut mesh);
    mesh.nodes.iter_mut().for_each(World::finish);
}

impl Drop for Mesh {
    fn drop(&mut self) {
        for world in self.nodes.iter().filter(|_| std::thread::panicking()) {
            world
                .logs
                .iter()
                .rev()
                .take(12)
                .rev()
                .for_each(|line| eprintln!("{}: {line:?}", world.config.broker_name));
        }
    }
}

impl Mesh {
    /// Returns the model of the cluster's log, whose machines are the nodes.
    pub(crate) fn log(&self) -> RefMut<'_, ModelLog> {
        self.nodes[0].log.model()
    }

    /// Runs until nothing happens any more, without letting time pass.
    pub(crate) fn run(&mut self) {
        let mut quiet = 0;
        for _ in 0..100_000 {
            quiet = if self.turn() { 0 } else { quiet + 1 };
            if quiet == 4 {
                return;
            }
        }
        panic!("the nodes do not come to rest");
    }

    /// Like [`Mesh::run`], but turns only the nodes that have work. Most wake-ups merely renew a
    /// lease, and would otherwise take most of a test's time.
    fn run_woken(&mut self) {
        for _ in 0..100_000 {
            if !self.turn_if(World::has_work) && !self.running().any(World::has_work) {
                return;
            }
        }
        panic!("the nodes do not come to rest");
    }

    fn running(&mut self) -> impl Iterator<Item = &mut World> {
        let paused = self.paused;
        let nodes = self.nodes.iter_mut().enumerate();
        nodes.filter_map(move |(node, world)| (Some(node) != paused).then_some(world))
    }

    pub(crate) fn pause(&mut self, node: usize) {
        self.paused = Some(node);
        self.muted.push(node);
    }

    pub(crate) fn resume(&mut self) {
        let paused = self.paused.take();
        self.muted.retain(|node| Some(*node) != paused);
    }

    pub(crate) fn turn(&mut self) -> bool {
        self.turn_if(|_| true)
    }

    fn turn_if(&mut self, is_due: fn(&mut World) -> bool) -> bool {
        self.log().cut_off = self
            .muted
            .iter()
            .chain(&self.without_log)
            .copied()
            .collect();

        let mut busy = false;
        for node in 0..self.nodes.len() {
            if self.paused == Some(node) || !is_due(&mut self[node]) {
                continue;
            }

            busy |= self[node].turn() || self[node].next_deadline() == Some(0);
            for (token, to) in std::mem::take(&mut self[node].dials) {
                self.connect(node, token, &to);
            }
        }
        for [one, other] in self.wires.clone().into_iter().skip(self.frozen_wires) {
            busy |= self.carry(one, other) | self.carry(other, one);
        }
        busy
    }

    fn connect(&mut self, from: usize, token: u64, to: &HostPort) {
        let is_reachable = |node: &usize| {
            ![from, *node].iter().any(|end| self.isolated.contains(end))
                && !self
                    .separated
                    .iter()
                    .any(|pair| [[from, *node], [*node, from]].contains(pair))
        };
        let Some(to) = (0..self.nodes.len())
            .find(|node| address(*node) == *to)
            .filter(is_reachable)
        else {
            return self[from].feeds[0].push_back(Feed::ConnectFailed(token));
        };

        let shard = self[to].next_shard();
        let wire = [
            (to, self[to].pipe(shard, true)),
            (from, self[from].pipe(0, true)),
        ];

        let Some(Feed::Accepted(id, endpoint)) = self[from].feeds[0].pop_back() else {
            unreachable!("just added")
        };
        self[from].feeds[0].push_back(Feed::Connected(token, id, endpoint));
        self.wires.push(wire);
    }

    fn carry(&mut self, (from, output): (usize, usize), (to, input): (usize, usize)) -> bool {
        if self.muted.contains(&from) {
            return false;
        }

        let mut bytes = std::mem::take(&mut self[from].pipes[output].from_broker);
        if let Some((node, version)) = self.outdated
            && node == from
        {
            let hello = [
                &[1, 1][..],
                &packhorse_lane::wire::VERSION.to_be_bytes(),
                &[from as u8 + 1; 16],
            ]
            .concat();
            if let Some(at) = bytes
                .windows(hello.len())
                .position(|window| window == hello)
            {
                bytes[at + 3] = version;
            }
        }

        if let Some(rewrite) = self.rewrite {
            rewrite(&mut bytes);
        }

        self.traffic.extend(&bytes);
        self[to].pipes[input].to_broker.extend(&bytes);

        if self[from].pipes[output].closed && self[to].pipes[input].to_broker.is_empty() {
            self[to].cut_pipe(input, Lost::Eof);
        }
        !bytes.is_empty()
    }

    /// Lets time pass, and returns how often a timer woke a node.
    pub(crate) fn pass(&mut self, ms: u64) -> usize {
        let mut left_us = ms * 1000;
        let mut wakeups = 0;
        self.run();
        while left_us > 0 {
            let waits = self
                .running()
                .filter_map(|node| Some(node.next_deadline()?.saturating_sub(node.now.mono_us)));
            let step_us = waits.fold(left_us, u64::min);
            assert!(step_us > 0, "a deadline stays in the past");
            self.nodes.iter_mut().for_each(|World { now, .. }| {
                now.wall_ms += ((now.mono_us + step_us) / 1000 - now.mono_ms()) as i64;
                now.mono_us += step_us;
            });
            (left_us, wakeups) = (left_us - step_us, wakeups + 1);
            self.run_woken();
        }
        self.run();
        wakeups
    }

    /// Returns the number of connections between nodes, including the closed ones.
    pub(crate) fn wire_count(&self) -> usize {
        self.wires.len()
    }

    /// Breaks a node's connections to other nodes. Bytes on the way are lost.
    pub(crate) fn cut(&mut self, node: usize) {
        for (end, pipe) in self
            .wires
            .extract_if(.., |wire| wire.iter().any(|(end, _)| *end == node))
            .flatten()
        {
            self.nodes[end].cut_pipe(pipe, Lost::Eof);
        }
        self.muted.retain(|muted| *muted != node);
    }

    /// Ends a node's connections at their far ends, while the node itself takes them to be open.
    pub(crate) fn cut_unnoticed(&mut self, node: usize) {
        let ends = self
            .wires
            .extract_if(.., |wire| wire.iter().any(|(end, _)| *end == node))
            .flatten();
        ends.filter(|(end, _)| *end != node)
            .for_each(|(end, pipe)| self.nodes[end].cut_pipe(pipe, Lost::Eof));
    }

    /// Breaks the link between two nodes, and keeps it down.
    pub(crate) fn separate(&mut self, pair: [usize; 2]) {
        self.separated.push(pair);
        for (end, pipe) in self
            .wires
            .extract_if(.., |wire| wire.iter().all(|(end, _)| pair.contains(end)))
            .flatten()
        {
            self.nodes[end].cut_pipe(pipe, Lost::Eof);
        }
    }

    pub(crate) fn crash(&mut self, node: usize) {
        let memory = self.snapshot(node, node);
        self.start_on(node, memory);
    }

    /// Copies a node's store as a crash would leave it, for the node `to`.
    pub(crate) fn snapshot(&self, node: usize, to: usize) -> Memory {
        self[node].stamp();
        self[node]
            .memory
            .crash(self[to].config.shards, self[node].random)
    }

    pub(crate) fn start_on(&mut self, node: usize, memory: Memory) {
        self.cut(node);
        self[node].seed.0 += 100;
        self[node].recover(memory);
        self.configure(node);
    }

    pub(crate) fn configure(&mut self, node: usize) {
        self.nodes[node].set_options(&self.options[node]);
        self.run();
    }

    /// Puts a node into a cluster whose seed is node 0.
    pub(crate) fn join(&mut self, node: usize, name: &str, secret: &str) {
        let mut cluster = Cluster::new(name, Secret::new(secret));
        (cluster.seeds, cluster.advertise) = (vec![address(0)], Some(address(node)));
        cluster.founding_delay_ms = 0;
        self.options[node].network.cluster = Some(cluster);
        self.configure(node);
    }

    pub(crate) fn ask(
        &mut self,
        node: usize,
        command: NetworkCommand,
    ) -> Result<NetworkReply, &'static str> {
        self.run();
        let reply = self.execute(node, Command::Network(command));
        match reply {
            Reply::Network(reply) => Ok(reply),
            Reply::Refused(refusal) => Err(refusal.code),
            other => panic!("{other:?}"),
        }
    }

    /// Runs a command that may wait for other nodes, or for their leases to run out.
    pub(crate) fn execute(&mut self, node: usize, command: Command) -> Reply {
        let shard = self[node].next_shard();
        let id = self[node].command(shard, command);
        self.run();
        for _ in 0..300 {
            if let Some(reply) = self[node].reply(id) {
                return reply;
            }
            self.pass(100);
        }
        panic!("a command is answered");
    }

    /// Adds or replaces a bridge for all queues, named after its peer.
    pub(crate) fn bridge(&mut self, from: usize, to: usize, change: impl FnOnce(&mut Bridge)) {
        let mut bridge = Bridge::new(address(to).host, address(to));
        bridge.include = vec!["#".into()];
        change(&mut bridge);
        self.ask(from, NetworkCommand::BridgePut(Box::new(bridge)))
            .unwrap();
    }

    pub(crate) fn bridges(&mut self, node: usize) -> Vec<BridgeReport> {
        let Ok(NetworkReply::Bridges(bridges)) = self.ask(node, NetworkCommand::ClusterBridges)
        else {
            panic!("no list")
        };
        bridges
    }

    /// Returns the code of the first bridge's stall.
    pub(crate) fn stall(&mut self, node: usize) -> Option<&'static str> {
        self.bridges(node).remove(0).stall.map(|stall| stall.code)
    }

    pub(crate) fn lanes(&mut self, node: usize) -> Vec<LaneReport> {
        let list = NetworkCommand::LaneList(LaneFilter::default());
        let Ok(NetworkReply::Lanes { lanes, .. }) = self.ask(node, list) else {
            panic!("no list")
        };
        lanes
    }

    pub(crate) fn cluster(&mut self, node: usize) -> ClusterReport {
        let Ok(NetworkReply::Cluster(report)) = self.ask(node, NetworkCommand::ClusterStatus)
        else {
            panic!("no report")
        };
        *report
    }

    /// Sends messages with these numbers through a node, and waits for their confirms.
    pub(crate) fn fill(
        &mut self,
        node: usize,
        queue: &str,
        numbers: impl IntoIterator<Item = u64>,
    ) {
        let c = self[node].client("filler");
        let s = self[node][c].sender(queue);
        self[node].run();
        let sent = numbers
            .into_iter()
            .map(|n| self[node][c].send(s, super::number(n)))
            .count();
        self[node].run();

        // The other nodes run only if the confirms wait for a home.
        for ms in [0, 1_000] {
            if self[node][c].confirmed(s).len() < sent {
                self.pass(ms);
            }
        }
        assert_eq!(self[node][c].confirmed(s).len(), sent);
        self[node][c].close();
        self[node].run();
    }

    /// Gives all queues and subscriptions `home = "none"`, so that messages stay where they are sent.
    pub(crate) fn spread(&mut self) {
        let mut settings = packhorse_model::PolicyPatch::default();
        settings.set("home", "none").unwrap();
        for node in 0..self.nodes.len() {
            let rule = packhorse_model::AddressRule::new("#".parse().unwrap(), settings.clone());
            self.options[node].addresses.push(rule);
            self.configure(node);
        }
    }

    /// Returns a queue's depth on each node.
    pub(crate) fn depths(&mut self, queue: &str) -> Vec<u64> {
        self.run();
        self.nodes
            .iter_mut()
            .map(|node| {
                if node.exists(queue) {
                    node.queue(queue).counters.depth
                } else {
                    0
                }
            })
            .collect()
    }

    /// Consumes at a node until nothing comes for `ms`, and returns the messages' numbers and
    /// earlier deliveries.
    pub(crate) fn consume(&mut self, node: usize, queue: &str, ms: u64) -> Vec<(u64, u32)> {
        let c = self[node].client("consumer");
        let r = self[node][c].receiver(queue, 100_000);
        self.pass(ms);
        while self[node][c].accept_all(r) > 0 {
            self.pass(ms);
        }
        self[node][c].close();
        self.run();
        self[node][c].links[r]
            .got
            .iter()
            .map(|got| (got.number(), got.deliveries()))
            .collect()
    }
}

impl Index<usize> for Mesh {
    type Output = World;
    fn index(&self, node: usize) -> &World {
        &self.nodes[node]
    }
}

impl IndexMut<usize> for Mesh {
    fn index_mut(&mut self, node: usize) -> &mut World {
        &mut self.nodes[node]
    }
}
