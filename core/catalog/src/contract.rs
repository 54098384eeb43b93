//! The rules that every implementation of the [log](crate::log) must keep, as a test suite.

use crate::log::{Applied, LogEvent, LogRequest, LogStatus};
use crate::{Command, Kind, Lease, LogId, Operation, Outcome, Proposal, State, stable_hash};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};

/// The number of nodes in the suite.
pub const NODES: usize = 3;
/// A log under test should compact after fewer entries than this.
pub const COMPACTION_ENTRIES: usize = 40;

const LOG_ID: LogId = 0x5eed;
const STEP_MS: u64 = 2;
const REPEAT_MS: u64 = 200;
const TIMEOUT_MS: u64 = 30_000;

/// The logs of [`NODES`] nodes, which begin empty. The suite carries the messages between them.
pub trait Logs {
    /// Starts a node's log on what it has stored. [`LogRequest::Open`] follows.
    fn start(&mut self, node: usize);

    /// Ends a node's log without warning. What it has made durable stays.
    fn kill(&mut self, node: usize);

    /// Gives a request to a running log.
    fn request(&mut self, node: usize, request: LogRequest);

    /// Takes a running log's events, without waiting.
    fn poll(&mut self, node: usize) -> Vec<LogEvent>;

    /// Lets time pass.
    fn pass(&mut self, ms: u64);

    /// Returns whether the nodes vote, so that one of three cannot commit.
    fn needs_majority(&self) -> bool;
}

/// Returns the broker id of a node in the suite.
pub fn node_id(node: usize) -> BrokerId {
    BrokerId([node as u8 + 1; 16])
}

/// Returns the name of a node in the suite.
pub fn node_name(node: usize) -> String {
    char::from(b'a' + node as u8).to_string()
}

/// Returns the proposal that `state` accepts next from a node's first run.
pub fn proposal(state: &State, node: usize, command: Command) -> Proposal {
    Proposal {
        log_id: state.log_id(),
        node: node_id(node),
        run: 1,
        sequence: state.node(node_id(node)).map_or(0, |known| known.sequence) + 1,
        applied: 0,
        lease: Lease::DEFAULT,
        commands: vec![command],
    }
}

/// Runs the suite, and panics at the first broken rule. Each step builds on the one before it.
pub fn run(logs: &mut dyn Logs) {
    let mut suite = Suite {
        logs,
        nodes: Default::default(),
        history: SortedMap::new(),
    };

    suite.one_node_founds_and_the_others_follow();
    suite.concurrent_proposals_get_one_order();
    suite.only_the_next_proposal_of_a_node_is_reported();
    suite.a_read_shows_all_that_was_committed_before_it();
    suite.the_others_go_on_and_a_killed_node_catches_up();
    suite.the_last_node_commits_only_without_votes();
    suite.reported_entries_survive_a_kill_of_all_nodes();
    suite.the_others_go_on_after_a_hand_over();

    for node in suite.running() {
        suite.kill(node);
    }
}

/// What one run of a node has heard from its log.
#[derive(Default)]
struct Reader {
    is_running: bool,
    run: u64,
    state: Option<State>,
    status: LogStatus,
    is_missing: bool,
    has_handed_over: bool,
    /// Is repeated until `state` shows its number.
    in_flight: Option<Proposal>,
    /// Is repeated until it is answered.
    read: Option<u64>,
    read_position: u64,
}

struct Suite<'a> {
    logs: &'a mut dyn Logs,
    nodes: [Reader; NODES],
    /// The hash of the state at each position that any node has seen.
    history: SortedMap<u64, u64>,
}

fn create(name: &str) -> Command {
    Command::new()
        .if_absent(Kind::Queue, name)
        .put(Kind::Queue, name, "")
}

impl Suite<'_> {
    fn one_node_founds_and_the_others_follow(&mut self) {
        for node in 0..NODES {
            self.start(node);
        }
        self.until("an empty log is reported missing", |nodes| {
            nodes.iter().all(|node| node.is_missing)
        });

        let founding = create("inherited").add_node(node_id(0), &node_name(0));
        let state = State::default().refounded(LOG_ID, &founding, Lease::DEFAULT);
        self.logs
            .request(0, LogRequest::Found(state.encode().into()));
        self.commit(0, Command::new());

        for node in 1..NODES {
            self.logs.request(node, LogRequest::Follow(LOG_ID));
            self.commit(
                node,
                Command::new().add_node(node_id(node), &node_name(node)),
            );
        }
        self.await_everywhere("inherited");
        self.await_health();
    }

    fn concurrent_proposals_get_one_order(&mut self) {
        for round in 0..5 {
            for node in 0..NODES {
                self.propose(node, create(&format!("contested-{round}")));
            }
            self.await_proposals();

            let has_won = |node: &usize| {
                let own = self.state(*node).node(node_id(*node));
                own.is_some_and(|own| own.outcomes == [Outcome::Accepted])
            };
            assert_eq!((0..NODES).filter(has_won).count(), 1, "one creation wins");
        }
    }

    fn only_the_next_proposal_of_a_node_is_reported(&mut self) {
        let next = proposal(self.state(1), 1, create("ignored"));
        let repeated = Proposal {
            sequence: next.sequence - 1,
            ..next.clone()
        };
        let early = Proposal {
            sequence: next.sequence + 1_000,
            ..next.clone()
        };
        let foreign = Proposal {
            log_id: LOG_ID + 1,
            ..next
        };
        for bytes in [
            repeated.encode(),
            early.encode(),
            foreign.encode(),
            vec![0xff],
        ] {
            self.logs.request(1, LogRequest::Propose(bytes.into()));
        }

        self.commit(1, create("next"));
        self.await_everywhere("next");
        assert_eq!(self.state(0).get(Kind::Queue, "ignored"), None);
    }

    fn a_read_shows_all_that_was_committed_before_it(&mut self) {
        if !self.logs.needs_majority() {
            return;
        }

        for reader in 0..NODES {
            let writer = (reader + 1) % NODES;
            self.commit(writer, create(&format!("read-{reader}")));
            let committed = self.state(writer).position();

            self.nodes[reader].read = Some(reader as u64);
            self.until("a repeated read is answered", |nodes| {
                nodes[reader].read.is_none()
            });
            assert_eq!(self.nodes[reader].read_position, committed);
        }
    }

    fn the_others_go_on_and_a_killed_node_catches_up(&mut self) {
        let leader = self.leader();
        let survivor = (leader + 1) % NODES;
        self.kill(leader);
        for number in 0..COMPACTION_ENTRIES {
            self.commit(survivor, create(&format!("missed-{number}")));
        }
        self.commit(survivor, create("last missed"));

        self.start(leader);
        self.await_everywhere("last missed");
        self.await_health();
    }

    fn the_last_node_commits_only_without_votes(&mut self) {
        let last = self.leader();
        let others = [(last + 1) % NODES, (last + 2) % NODES];
        for node in others {
            self.kill(node);
        }

        self.propose(last, create("alone"));
        if self.logs.needs_majority() {
            self.nodes[last].read = Some(NODES as u64);
            self.until("a lost majority is reported", |nodes| {
                !nodes[last].status.has_majority
            });
            assert_eq!(self.state(last).get(Kind::Queue, "alone"), None);
            assert!(self.nodes[last].read.is_some(), "a read needs a majority");
        } else {
            self.await_proposals();
        }

        for node in others {
            self.start(node);
        }
        self.await_everywhere("alone");
    }

    fn reported_entries_survive_a_kill_of_all_nodes(&mut self) {
        self.commit(2, create("durable"));
        for node in 0..NODES {
            self.kill(node);
        }

        for node in 0..NODES {
            self.start(node);
        }
        self.await_everywhere("durable");
        self.await_health();
    }

    fn the_others_go_on_after_a_hand_over(&mut self) {
        let leader = self.leader();
        self.commit(
            leader,
            Command::new().with(Operation::Stop {
                has_prepared_branches: false,
            }),
        );
        self.logs.request(leader, LogRequest::HandOver);
        self.until("a hand-over is answered", |nodes| {
            nodes[leader].has_handed_over
        });
        self.logs.request(leader, LogRequest::Close);
        self.kill(leader);

        self.commit((leader + 1) % NODES, create("handed over"));
        self.await_everywhere("handed over");
    }

    fn running(&self) -> Vec<usize> {
        (0..NODES)
            .filter(|node| self.nodes[*node].is_running)
            .collect()
    }

    /// Returns the leader, or the first node if the log has none.
    fn leader(&self) -> usize {
        (0..NODES)
            .find(|node| self.nodes[*node].status.leader == Some(node_id(*node)))
            .unwrap_or(0)
    }

    fn state(&self, node: usize) -> &State {
        self.nodes[node]
            .state
            .as_ref()
            .expect("a snapshot comes first")
    }

    fn start(&mut self, node: usize) {
        self.nodes[node] = Reader {
            is_running: true,
            run: self.nodes[node].run + 1,
            ..Reader::default()
        };
        self.logs.start(node);
        let open = LogRequest::Open {
            node: node_id(node),
            name: node_name(node),
            is_restored: false,
            applied: Applied::default(),
        };
        self.logs.request(node, open);
        self.announce_peers();
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].is_running = false;
        self.logs.kill(node);
        self.announce_peers();
    }

    fn announce_peers(&mut self) {
        for node in self.running() {
            let peers = self.running().into_iter().filter(|peer| *peer != node);
            self.logs
                .request(node, LogRequest::Peers(peers.map(node_id).collect()));
        }
    }

    fn propose(&mut self, node: usize, command: Command) {
        self.until("a snapshot arrives", |nodes| nodes[node].state.is_some());
        let mut next = proposal(self.state(node), node, command);
        next.run = self.nodes[node].run;
        self.nodes[node].in_flight = Some(next);
    }

    fn commit(&mut self, node: usize, command: Command) {
        self.propose(node, command);
        self.await_proposals();
    }

    fn await_proposals(&mut self) {
        self.until("a repeated proposal commits", |nodes| {
            nodes.iter().all(|node| node.in_flight.is_none())
        });
    }

    fn await_everywhere(&mut self, queue: &str) {
        let has_queue = |state: &State| state.get(Kind::Queue, queue).is_some();
        self.until(&format!("every node learns of {queue:?}"), |nodes| {
            nodes
                .iter()
                .all(|node| !node.is_running || node.state.as_ref().is_some_and(has_queue))
        });
    }

    fn await_health(&mut self) {
        let voters = if self.logs.needs_majority() { NODES } else { 0 };
        self.until("every node reports a majority and all voters", |nodes| {
            nodes
                .iter()
                .all(|node| node.status.has_majority && node.status.voters.len() == voters)
        });
    }

    fn until(&mut self, rule: &str, is_met: impl Fn(&[Reader]) -> bool) {
        let mut waited_ms: u64 = 0;
        while !is_met(&self.nodes) {
            assert!(waited_ms < TIMEOUT_MS, "timed out: {rule}");

            for node in self.running() {
                if waited_ms.is_multiple_of(REPEAT_MS) {
                    self.repeat_requests(node);
                }
                for event in self.logs.poll(node) {
                    self.on_event(node, event);
                }
            }
            self.logs.pass(STEP_MS);
            waited_ms += STEP_MS;
        }
    }

    fn repeat_requests(&mut self, node: usize) {
        if let Some(proposal) = &self.nodes[node].in_flight {
            self.logs
                .request(node, LogRequest::Propose(proposal.encode().into()));
        }
        if let Some(number) = self.nodes[node].read {
            self.logs.request(node, LogRequest::Read(number));
        }
    }

    fn on_event(&mut self, node: usize, event: LogEvent) {
        let reader = &mut self.nodes[node];
        match event {
            LogEvent::Missing => reader.is_missing = true,
            LogEvent::Status(status) => reader.status = status,
            LogEvent::Read { number, position } => {
                if reader.read.take_if(|read| *read == number).is_some() {
                    reader.read_position = position;
                }
            }
            LogEvent::HandedOver => reader.has_handed_over = true,
            LogEvent::Snapshot(bytes) => {
                reader.state = Some(State::decode(&bytes).expect("a snapshot is valid"));
                self.on_state(node);
            }
            LogEvent::Entries(entries) => {
                for entry in entries {
                    let state = self.nodes[node]
                        .state
                        .as_mut()
                        .expect("a snapshot comes first");
                    assert_eq!(
                        entry.position,
                        state.position() + 1,
                        "entries are consecutive"
                    );
                    assert!(
                        state.apply(&entry.bytes).is_some(),
                        "only accepted proposals are reported"
                    );
                    self.on_state(node);
                }
            }
            LogEvent::Send { to, bytes } => {
                if let Some(to) = self.running().into_iter().find(|peer| node_id(*peer) == to) {
                    self.logs.request(
                        to,
                        LogRequest::Received {
                            from: node_id(node),
                            bytes,
                        },
                    );
                }
            }
        }
    }

    fn on_state(&mut self, node: usize) {
        let state = self.state(node);
        let position = state.position();
        let hash = stable_hash(&state.encode());
        let sequence = state.node(node_id(node)).map_or(0, |own| own.sequence);

        let first_hash = *self.history.entry(position).or_insert(hash);
        assert_eq!(
            hash, first_hash,
            "all nodes have the same state at position {position}"
        );
        self.nodes[node]
            .in_flight
            .take_if(|proposal| proposal.sequence <= sequence);
    }
}
