//! Real logs in temporary directories, whose messages the test carries.

use crate::RaftLog;
use bytes::Bytes;
use packhorse_catalog::contract::{self, Logs, node_id, node_name};
use packhorse_catalog::log::{Applied, LogEvent, LogRequest, LogStatus};
use packhorse_catalog::{Command, Kind, Lease, LogId, State};
use packhorse_lane::wire::Wire;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(super) const LOG_ID: LogId = 7;
const TIMEOUT: Duration = Duration::from_secs(30);
const REPEAT: Duration = Duration::from_millis(250);

/// By default, the logs are in memory.
#[derive(Default)]
pub(super) struct RealLogs {
    running: BTreeMap<usize, (RaftLog, Receiver<LogEvent>)>,
    root: Option<TempDir>,
}

impl RealLogs {
    pub(super) fn on_disk() -> RealLogs {
        RealLogs {
            running: BTreeMap::new(),
            root: Some(tempfile::tempdir().unwrap()),
        }
    }

    pub(super) fn dir(&self, node: usize) -> Option<PathBuf> {
        Some(self.root.as_ref()?.path().join(node_name(node)))
    }
}

impl Logs for RealLogs {
    fn start(&mut self, node: usize) {
        let (sender, events) = channel();
        let log = RaftLog::new(
            self.dir(node),
            1,
            move |event| sender.send(event).unwrap(),
            |error| panic!("{error}"),
        );
        self.running.insert(node, (log, events));
    }

    fn kill(&mut self, node: usize) {
        self.running.remove(&node);
    }

    fn request(&mut self, node: usize, request: LogRequest) {
        self.running[&node].0.request(request);
    }

    fn poll(&mut self, node: usize) -> Vec<LogEvent> {
        self.running[&node].1.try_iter().collect()
    }

    fn pass(&mut self, ms: u64) {
        std::thread::park_timeout(Duration::from_millis(ms));
    }

    fn needs_majority(&self) -> bool {
        true
    }
}

/// What a running node has heard from its log.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) state: State,
    pub(super) status: LogStatus,
    pub(super) snapshots: usize,
    pub(super) is_missing: bool,
    pub(super) has_handed_over: bool,
}

pub(super) struct Cluster {
    pub(super) logs: RealLogs,
    pub(super) nodes: BTreeMap<usize, Node>,
    /// Every message so far.
    pub(super) messages: Vec<Bytes>,
    /// The messages from and to this node are lost.
    pub(super) silenced: Option<usize>,
}

impl Cluster {
    pub(super) fn new(logs: RealLogs, size: usize) -> Cluster {
        let mut cluster = Cluster {
            logs,
            nodes: BTreeMap::new(),
            messages: Vec::new(),
            silenced: None,
        };
        cluster.start(0);
        cluster.found(0, LOG_ID);
        for node in 1..size {
            cluster.join(node, &node_name(node));
        }
        cluster.await_voters(&Vec::from_iter(0..size));
        cluster
    }

    pub(super) fn found(&mut self, node: usize, log_id: LogId) {
        let command = Command::new().add_node(node_id(node), &node_name(node));
        let state = self.nodes[&node]
            .state
            .refounded(log_id, &command, Lease::DEFAULT);
        self.logs
            .request(node, LogRequest::Found(state.encode().into()));
        self.until("the founding", |cluster| {
            cluster.nodes[&node].state.log_id() == log_id
        });
    }

    pub(super) fn follow(&mut self, node: usize, log_id: LogId) {
        self.logs.request(node, LogRequest::Follow(log_id));
        self.until("a snapshot", |cluster| {
            cluster.nodes[&node].state.log_id() == log_id
        });
    }

    pub(super) fn join(&mut self, node: usize, name: &str) {
        self.open(
            node,
            LogRequest::Open {
                node: node_id(node),
                name: name.into(),
                is_restored: false,
                applied: Applied::default(),
            },
        );
        self.follow(node, LOG_ID);
        self.commit(node, Command::new().add_node(node_id(node), name));
    }

    pub(super) fn start(&mut self, node: usize) {
        self.open(
            node,
            LogRequest::Open {
                node: node_id(node),
                name: node_name(node),
                is_restored: false,
                applied: Applied::default(),
            },
        );
    }

    pub(super) fn open(&mut self, node: usize, request: LogRequest) {
        self.logs.start(node);
        self.nodes.insert(node, Node::default());
        self.logs.request(node, request);
        self.announce_peers();
        self.until("the opening", |cluster| {
            cluster.nodes[&node].is_missing || cluster.nodes[&node].snapshots > 0
        });
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.logs.kill(node);
        self.nodes.remove(&node);
        self.announce_peers();
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.logs.request(node, LogRequest::HandOver);
        self.until("the hand-over", |cluster| {
            cluster.nodes[&node].has_handed_over
        });
        self.kill(node);
    }

    fn announce_peers(&mut self) {
        for &node in self.nodes.keys() {
            let peers = self.nodes.keys().copied().filter(|peer| *peer != node);
            self.logs
                .request(node, LogRequest::Peers(peers.map(node_id).collect()));
        }
    }

    pub(super) fn commit(&mut self, node: usize, command: Command) {
        let proposal = contract::proposal(&self.nodes[&node].state, node, command);
        let mut due = Instant::now();
        self.until("a commit", |cluster| {
            if Instant::now() >= due {
                cluster
                    .logs
                    .request(node, LogRequest::Propose(proposal.encode().into()));
                due = Instant::now() + REPEAT;
            }
            let own = cluster.nodes[&node].state.node(node_id(node));
            own.is_some_and(|own| own.sequence >= proposal.sequence)
        });
    }

    pub(super) fn create(&mut self, node: usize, queue: &str) {
        self.commit(node, Command::new().put(Kind::Queue, queue, ""));
    }

    pub(super) fn await_queue(&mut self, queue: &str) {
        self.until(queue, |cluster| {
            cluster
                .nodes
                .values()
                .all(|node| node.state.get(Kind::Queue, queue).is_some())
        });
    }

    pub(super) fn await_voters(&mut self, voters: &[usize]) {
        let voters = Vec::from_iter(voters.iter().copied().map(node_id));
        self.until("the voters", |cluster| {
            cluster
                .nodes
                .values()
                .all(|node| node.status.leader.is_some() && node.status.voters == voters)
        });
    }

    pub(super) fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Cluster) -> bool) {
        let started = Instant::now();
        while !holds(self) {
            let statuses = self.nodes.values().map(|node| &node.status);
            assert!(
                started.elapsed() < TIMEOUT,
                "timed out waiting for {what}: {:?}",
                Vec::from_iter(statuses)
            );

            self.logs.pass(1);
            for node in Vec::from_iter(self.nodes.keys().copied()) {
                for event in self.logs.poll(node) {
                    self.on_event(node, event);
                }
            }
        }
    }

    fn on_event(&mut self, index: usize, event: LogEvent) {
        let node = self.nodes.get_mut(&index).unwrap();
        match event {
            LogEvent::Missing => node.is_missing = true,
            LogEvent::Read { .. } => {}
            LogEvent::HandedOver => node.has_handed_over = true,
            LogEvent::Status(status) => node.status = status,
            LogEvent::Snapshot(bytes) => {
                node.state = State::decode(&bytes).unwrap();
                node.snapshots += 1;
            }
            LogEvent::Entries(entries) => {
                for entry in entries {
                    node.state.apply(&entry.bytes).unwrap();
                    assert_eq!(node.state.position(), entry.position);
                }
            }
            LogEvent::Send { to, bytes } => {
                self.messages.push(bytes.clone());
                if let Some(&to) = self.nodes.keys().find(|peer| node_id(**peer) == to)
                    && self
                        .silenced
                        .is_none_or(|silenced| silenced != index && silenced != to)
                {
                    self.logs.request(
                        to,
                        LogRequest::Received {
                            from: node_id(index),
                            bytes,
                        },
                    );
                }
            }
        }
    }
}
