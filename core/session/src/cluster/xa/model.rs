//! An exhaustive bounded model of one OpenWire branch on three nodes, which checks the rules of
//! [`super::majority`].
//!
//! The real `Search` and `Knowledge` make the decisions. The model supplies the client, the network,
//! and each node's store and transaction coordinator.
//!
//! A search collects responses in any order, and may decide at any time on those that it has. That
//! covers lost requests, late responses, timeouts and partitions, so none of these counts as a
//! fault.

mod branch;
mod events;
mod host;
mod state;
mod tests;

use super::view::View;
use super::wire::Standing;
use branch::Branch;
use events::{Action, Event, Fault, FaultKind};
use host::Host;
use packhorse_catalog::Mode;
use packhorse_engine::mail::{Member, Members, XaMode};
use packhorse_model::{BrokerId, SortedSet, Xid};
use packhorse_txn::state::Verb;
use state::{Node, State, Waiter};
use stateright::{Model, Property};
use std::sync::Arc;

const NODES: usize = 3;
/// Later than the deadline of a start or a vote that began at time 0.
const OVERDUE_MS: u64 = 60_000;

const WHOLE: &str = "a branch that prepares or commits has all work whose end was answered";
const ONE_OWNER: &str = "at most one node has the branch";
const ONCE: &str = "the work prepares or commits at most once";
const TRUE_ROLLBACK: &str = "a branch that is reported as rolled back does not commit";

fn id(node: usize) -> BrokerId {
    BrokerId([node as u8; 16])
}

fn index(id: BrokerId) -> usize {
    usize::from(id.0[0])
}

/// A rule of the protocol, which the model can drop to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    MajorityAnswers,
    VotesAreChecked,
    WitnessFlushesStart,
    OwnStartIsFlushed,
    ReporterBlocksVotes,
    RestartLosesBranch,
    LossIsRemembered,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    /// Joins the branch from one connection after another, each to any node. It ignores failed
    /// ends, and then votes at any node.
    Atomikos { connections: u8 },
    /// As `Atomikos`, with two connections that work at the same time.
    ConcurrentAtomikos,
    /// Has one connection, and replays the branch at any node when it loses that.
    Failover,
}

/// The bounds of one check, and the values that do not change during it.
struct Cluster {
    client: Client,
    vote: Verb,
    faults: &'static [FaultKind],
    max_faults: u8,
    dropped: Option<Rule>,
    xid: Xid,
    all_nodes: SortedSet<BrokerId>,
    /// Each node's view at time 0, when every phase of a search begins.
    views: [View; NODES],
    overdue_views: [View; NODES],
}

impl Cluster {
    fn new(
        client: Client,
        vote: Verb,
        faults: &'static [FaultKind],
        max_faults: u8,
        dropped: Option<Rule>,
    ) -> Cluster {
        let view = |own: usize, mono_ms: u64| {
            let others = (0..NODES).filter(|node| *node != own);
            View {
                own: id(own),
                members: Arc::new(Members {
                    others: others.map(|node| (id(node), Member::default())).collect(),
                    is_complete: true,
                }),
                mode: Mode::Log,
                mono_ms,
                branch_timeout_ms: 0,
                shares_database: false,
                cluster_size: if dropped == Some(Rule::MajorityAnswers) {
                    1
                } else {
                    NODES
                },
                works_alone: false,
                may_count_as_stopped: false,
                stopped_unprepared: Vec::new(),
            }
        };

        Cluster {
            client,
            vote,
            faults,
            max_faults,
            dropped,
            xid: Xid::new(i32::from_be_bytes(*b"ATOM"), b"global", b"branch").unwrap(),
            all_nodes: (0..NODES).map(id).collect(),
            views: std::array::from_fn(|own| view(own, 0)),
            overdue_views: std::array::from_fn(|own| view(own, OVERDUE_MS)),
        }
    }

    fn follows(&self, rule: Rule) -> bool {
        self.dropped != Some(rule)
    }

    /// Returns whether no later step can break a property, so that the model need not go on.
    fn is_settled(&self, state: &State) -> bool {
        let may_start = state.starts_left > 0 || state.nodes.iter().any(Node::is_starting);
        let may_replay = self.client == Client::Failover && !state.is_finished;
        let may_pass = state
            .branches()
            .any(|branch| matches!(branch, Branch::Open { .. }));
        !may_start && !may_replay && !may_pass
    }

    /// Lets the client use one of its connections.
    fn connect(&self, host: &mut Host<'_>) {
        host.state.starts_left -= 1;
        if self.client == Client::Failover {
            // A node closes the old connection of a client that returns.
            host.disconnect();
            host.state.connected_to = Some(host.own);
        }
    }

    fn inject(&self, fault: Fault, host: &mut Host<'_>) {
        host.state.faults_left -= 1;
        if host.state.faults_left == 0 {
            host.state.sent_calls.clear();
        }

        match fault {
            Fault::RefuseStart => {
                self.connect(host);
                host.node().unreported_work += 1;
                return;
            }
            Fault::LateCall(call) => {
                host.serve(call);
                return;
            }
            Fault::Crash { is_flushed } => {
                if is_flushed {
                    host.node().flush();
                }
                host.crash();
            }
            Fault::Disconnect => host.disconnect(),
            Fault::FailOver => {}
        }

        if host.state.connected_to == Some(host.own) && !host.state.is_finished {
            host.state.fail_over(host.own);
        }
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (mode, starts_left) = match self.client {
            Client::Atomikos { connections } => (XaMode::Implicit, connections),
            Client::ConcurrentAtomikos => (XaMode::Implicit, 2),
            Client::Failover => (XaMode::Failover, 1),
        };
        vec![State {
            nodes: Default::default(),
            sent_calls: Vec::new(),
            faults_left: self.max_faults,
            mode,
            starts_left,
            ended_work: 0,
            connected_to: None,
            has_voted: false,
            is_finished: false,
            is_told_rollback: false,
            passed_votes: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.is_settled(state) {
            return;
        }

        let has_restarted = state.nodes.iter().any(|node| node.run > 0);
        let mut events = Vec::new();
        for node in 0..NODES {
            self.client_events(state, node, &mut events);
            self.search_events(state, node, &mut events);
            self.loss_events(state, node, &mut events);

            for event in events.drain(..) {
                if let Event::Fault(fault) = event
                    && (state.faults_left == 0 || !self.faults.contains(&fault.kind()))
                {
                    continue;
                }
                actions.push(Action {
                    node,
                    event,
                    knows_restarts: true,
                });

                // A node that is not connected to another has not heard of its restart.
                let reader = match event {
                    Event::Advance { .. } => continue,
                    Event::Ask { to, .. } => to,
                    _ => node,
                };
                let has_ended = |other| other != reader && state.has_seen_ended_run(reader, other);
                if has_restarted && (0..NODES).any(has_ended) {
                    actions.push(Action {
                        node,
                        event,
                        knows_restarts: false,
                    });
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        let mut host = Host {
            cluster: self,
            state: &mut state,
            own: action.node,
            knows_restarts: action.knows_restarts,
        };

        match action.event {
            Event::Start => {
                self.connect(&mut host);
                host.submit(Verb::Start);
            }
            Event::EndDroppedWork => {
                host.node().unreported_work -= 1;
                host.report_dropped_work(host.state.mode, Waiter::Client);
            }
            Event::Vote => {
                host.state.starts_left = 0;
                host.state.has_voted = true;
                host.submit(self.vote);
            }
            Event::Ask { search, to } => host.ask(search, to),
            Event::Advance { search, is_flushed } => host.advance(search, is_flushed)?,
            Event::Fault(fault) => self.inject(fault, &mut host),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(WHOLE, |_, state: &State| {
                let mut works = state.branches().filter_map(Branch::durable_work);
                works.all(|work| work >= state.ended_work)
            }),
            Property::always(ONE_OWNER, |_, state: &State| {
                let exists = |branch: &Branch| branch.standing() >= Standing::Open;
                state.branches().filter(exists).count() <= 1
            }),
            Property::always(ONCE, |_, state: &State| state.passed_votes <= 1),
            Property::always(TRUE_ROLLBACK, |_, state: &State| {
                !state.is_told_rollback || state.passed_votes == 0
            }),
            Property::sometimes("a vote passes despite the faults", |_, state: &State| {
                state.passed_votes == 1 && state.faults_left == 0
            }),
            Property::sometimes("a vote rolls back", |_, state: &State| {
                state.is_told_rollback
            }),
        ];

        if self.client == Client::Failover {
            properties.push(Property::sometimes(
                "a replay begins the branch",
                |_, state: &State| {
                    let is_open = |branch| branch == Branch::Open { work: 1 };
                    state.mode == XaMode::Replaying
                        && state.ended_work == 1
                        && state.branches().any(is_open)
                },
            ));
        } else {
            properties.push(Property::sometimes(
                "a joined branch passes",
                |_, state: &State| {
                    state
                        .branches()
                        .any(|branch| branch.durable_work() == Some(2))
                },
            ));
            properties.push(Property::sometimes(
                "an end is answered before the owner knows of the dropped work",
                |_, state: &State| {
                    let lacks_work =
                        |branch| matches!(branch, Branch::Open { work } if work < state.ended_work);
                    state.branches().any(lacks_work)
                },
            ));
        }
        properties
    }
}
