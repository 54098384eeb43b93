//! The connections to other brokers: which ones to dial, which have connected, and whether each is
//! the broker that it was before. This state lives on shard 0, the *registry*.
//!
//! Events update the tables and schedule [`Peers::tick`], which then opens and closes connections
//! to match the tables.

mod admission;
mod announcements;
mod bridges;
mod calls;
mod cluster;
mod commands;
mod connection;
mod control;
mod dials;
mod drain;
mod founding;
mod frames;
mod hand_over;
mod handshake;
mod join;
mod node_flags;
mod placement;
mod proposals;
mod readiness;
mod records;
mod remote_bridges;
mod removal;
mod reports;
mod restore;
mod users;

use bridges::Bridges;
use connection::{Connection, Stage};
use control::ControlConnections;
use dials::{DialKey, Dials};
use join::Join;
use packhorse_engine::command::{CatalogConflict, Stall};
use packhorse_engine::context::Context;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{
    Body, ClusterMail, Defined, DialPlan, KnownNodes, LanesMail, PeerEvent, PeersMail, REGISTRY,
    Service, ServiceEvent, SessionRef, hex,
};
use packhorse_engine::options::HostPort;
use packhorse_lane::Lineage;
use packhorse_lane::wire::{ClusterFrame, Control, Terms};
use packhorse_model::{BrokerId, Seed, SortedMap, SortedSet};
use records::KnownPeer;
use std::sync::Arc;

/// How long the lanes of an ending session get to close.
const ENDING_MS: u64 = 5_000;
/// Replaces [`ENDING_MS`] while the broker shuts down.
const SHUTDOWN_ENDING_MS: u64 = 1_500;

/// The other brokers that this one knows, dials and accepts.
#[derive(Debug, Default)]
pub struct Peers {
    /// The ids of this broker's runs, by which peers detect a copied or restored data directory.
    lineage: Lineage,
    admission: admission::Admission,
    founding: founding::Founding,
    proposals: proposals::Proposals,
    bridges: Bridges,
    dials: Dials,
    join: Join,
    node_flags: node_flags::NodeFlags,
    readiness: readiness::Readiness,
    removal: removal::Removal,
    remote_bridges: remote_bridges::RemoteBridges,
    users: users::SharedUsers,
    /// The bridges and nodes that were last reported to the lanes.
    defined: Option<Arc<Defined>>,
    /// The nodes that were last reported to the cluster layer. `None` outside a cluster.
    reported: Option<KnownNodes>,
    connections: SortedMap<SessionRef, Connection>,
    control: ControlConnections,
    known: SortedMap<BrokerId, KnownPeer>,
    /// Peers whose lanes are being forgotten. They cannot connect meanwhile.
    abandoning: SortedSet<BrokerId>,
    /// The key from which the tokens for new peers are derived. It is replaced when a peer is
    /// abandoned, so that the peer gets a new token and notices.
    token_key: Option<Seed>,
    /// Peers whose lane state contradicts this broker's. An operator may abandon them even while
    /// they are connected.
    conflicts: SortedSet<BrokerId>,
    /// Known nodes that have come back with an older data directory.
    restored: SortedSet<BrokerId>,
    /// The latest refusal of a peer that dialed this broker, and its time.
    refusal: Option<(String, u64)>,
    draining: bool,
    /// The running replays, restores and handovers, which a drain must wait for.
    running_jobs: u64,
    /// While draining: the bridges whose queues stay on this node.
    retaining: Arc<[Terms]>,
    stopping: bool,
    hand_over: hand_over::HandOver,
    /// Whether this run has logged the bridges and the cluster that stay disconnected after a
    /// restore.
    has_checked_restore: bool,
    /// When [`Peers::tick`] is due, in monotonic milliseconds.
    due_ms: Option<u64>,
}

impl Peers {
    /// Handles mail about peers.
    pub fn on_mail(&mut self, cx: &mut Context, mail: PeersMail) {
        if !self.only_passes_through(&mail) {
            self.wake();
        }

        match mail {
            PeersMail::Command(id, command) => self.on_command(cx, id, *command),
            PeersMail::NodeCalling => self.founding.has_caller = true,
            PeersMail::Opened(opened)
                if opened.dial.is_some_and(ControlConnections::owns_token) =>
            {
                self.control.on_dialed(cx, &self.connections, &opened)
            }
            PeersMail::Opened(opened) => {
                if opened.member.is_some() {
                    self.founding.has_caller = false;
                }
                self.on_opened(cx, *opened);
            }
            PeersMail::Control(id, frame) if self.control.contains(id) => {
                self.control.on_frame(cx, id, frame)
            }
            PeersMail::Control(session, control) => self.on_control(cx, session, control),
            PeersMail::Up(session) => self.on_up(cx, session),

            PeersMail::Heard(session, standing) => {
                if let Some(connection) = self.connections.get_mut(&session) {
                    connection.standing = Some(standing);
                }
            }
            PeersMail::CaughtUp(session, is_caught_up) => {
                if let Some(connection) = self.connections.get_mut(&session) {
                    connection.is_caught_up = is_caught_up;
                }
            }
            PeersMail::Quiet(session) => {
                if let Some(connection) = self.connections.get_mut(&session)
                    && let Stage::Ending { shards } = &mut connection.stage
                {
                    *shards -= 1;
                }
            }
            PeersMail::Closed { session, dial, why }
                if self.control.contains(session)
                    || dial.is_some_and(ControlConnections::owns_token) =>
            {
                self.control.on_closed(cx, session, dial, *why)
            }
            PeersMail::Closed { session, dial, why } => self.on_closed(cx, session, dial, *why),

            // This mail only has to wake the peers.
            PeersMail::InForce => {}
            PeersMail::HandedOver => self.hand_over.on_shard_finished(),
            PeersMail::RunningJobs(count) => self.running_jobs = count,
            PeersMail::Forget(node) => self.forget(cx, node),
            PeersMail::Conflict(peer) => {
                self.conflicts.insert(peer);
            }

            PeersMail::BridgeReleased(removal, discarded) => {
                self.on_bridge_released(cx, &removal, discarded)
            }
            PeersMail::Reply(id, reply) => commands::reply_when_durable(cx, id, *reply),
            PeersMail::Surveyed(survey) => self.on_surveyed(cx, *survey),
            PeersMail::Abandoned(done) => self.on_abandoned(cx, &done),
        }
    }

    /// On the registry, handles an event about shared users or the life cycle of nodes.
    pub fn serve(&mut self, cx: &mut Context, service: Service, event: ServiceEvent) {
        if cx.shard() != REGISTRY {
            return;
        }
        match service {
            Service::Users => self.users.on_event(cx, &event),
            _ => self.on_lifecycle_event(cx, event),
        }
    }

    /// Returns whether mail only passes through to the cluster layer. That layer sends an event of its
    /// own for whatever concerns the peers.
    fn only_passes_through(&self, mail: &PeersMail) -> bool {
        let PeersMail::Control(session, Control::Cluster(frame)) = mail else {
            return false;
        };
        if self.control.contains(*session) {
            return frame.is_control();
        }

        let is_frequent = matches!(
            **frame,
            ClusterFrame::Log(_)
                | ClusterFrame::Lease(_)
                | ClusterFrame::Progress(_)
                | ClusterFrame::Call(_)
                | ClusterFrame::Response(_)
        );
        is_frequent
            && self
                .connections
                .get(session)
                .is_some_and(|connection| connection.is_node() && connection.stage == Stage::Up)
    }

    /// Makes the next [`Peers::tick`] update the peers.
    pub fn wake(&mut self) {
        self.due_ms = Some(0);
    }

    /// Returns the bridge or node that the dial with this token is for, or `None` if the connection
    /// is no longer wanted.
    pub fn plan(&self, token: u64) -> Option<DialPlan> {
        if self.stopping {
            return None;
        }
        if ControlConnections::owns_token(token) {
            return self.control.plan(token);
        }

        let (_, dial) = self.dials.by_token(token)?;
        Some(dial.plan.clone())
    }

    /// Returns the connection that carries the log's messages to the peer of a session.
    pub fn log_path(&self, session: SessionRef) -> SessionRef {
        self.control.path(session)
    }

    /// Records that the dial with this token has failed.
    pub fn on_connect_failed(&mut self, cx: &mut Context, token: u64, error: &str) {
        self.wake();
        let why = Stall::new("unreachable", error);
        if ControlConnections::owns_token(token) {
            self.control.on_dial_failed(cx, token, why);
        } else {
            self.dials.fail(cx, token, why);
        }
    }

    /// Returns the conflicts that keep this broker out of its cluster, or another out of this one's.
    pub fn conflicts(&self, cx: &Context) -> Vec<CatalogConflict> {
        self.admission.list_conflicts(cx)
    }

    /// Stops dialing, leaves the log, and then ends all sessions.
    pub fn stop(&mut self) {
        self.stopping = true;
        self.wake();
    }

    /// Returns when [`Peers::tick`] is due, in monotonic microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        self.due_ms.map(|ms| ms * 1000)
    }

    /// Updates the peers if that is due.
    #[inline]
    pub fn tick(&mut self, cx: &mut Context) {
        if self.due_ms.is_some_and(|due| due <= cx.now.mono_ms()) {
            self.run(cx);
        }
    }

    fn run(&mut self, cx: &mut Context) {
        self.due_ms = None;
        let mut log_deadline = None;
        if cx.shard() == REGISTRY {
            self.update_restore(cx);
            log_deadline = self.update_log(cx);
        }

        let deadline = self.update(cx);
        self.due_ms = [self.due_ms, log_deadline, deadline]
            .into_iter()
            .flatten()
            .min();
    }

    /// Opens and closes connections to match the tables. Returns when that is next due.
    fn update(&mut self, cx: &mut Context) -> Option<u64> {
        self.bridges.prune(cx);
        let life_cycle_deadline = if cx.shard() == REGISTRY {
            self.update_life_cycle(cx)
        } else {
            None
        };
        self.plan_dials(cx);
        let awaited_deadline = self.report_defined(cx);

        for session in self.select(&|_| true) {
            self.update_connection(cx, session);
        }
        self.compare_bridges(cx);
        let next_dial = self.start_due_dials(cx);
        let may_dial = !self.stopping;
        let control_deadline = self.control.update(cx, &self.connections, may_dial);
        let join_deadline = self.update_join(cx);
        self.report_connecting(cx);

        self.connections
            .values()
            .filter_map(|connection| connection.deadline_ms)
            .chain(next_dial)
            .chain(control_deadline)
            .chain(join_deadline)
            .chain(life_cycle_deadline)
            .chain(awaited_deadline)
            .min()
    }

    /// Dials the bridges and nodes that have no direct connection. Returns when the next attempt is
    /// due.
    fn start_due_dials(&mut self, cx: &mut Context) -> Option<u64> {
        let in_use = SortedSet::from_iter(
            self.connections
                .values()
                .filter_map(|connection| connection.dial.as_ref()),
        );
        let direct = self
            .connections
            .values()
            .filter(|connection| !connection.opened.session.is_circuit());
        let members =
            SortedSet::from_iter(direct.filter_map(|connection| connection.opened.member));

        let is_connected = |key: &DialKey, broker: Option<BrokerId>| {
            let is_node = matches!(key, DialKey::Node(_));
            in_use.contains(&key) || (is_node && broker.is_some_and(|id| members.contains(&id)))
        };
        self.dials.connect(cx, is_connected)
    }

    /// Updates this node's place in its cluster. Returns when a wait ends.
    fn update_life_cycle(&mut self, cx: &mut Context) -> Option<u64> {
        self.update_restore(cx);
        if self.stopping || removal::is_recorded(cx) {
            self.hand_over.begin(cx);
        }
        let is_forgotten = self.node_flags.has(node_flags::FORGOTTEN);
        cx.log
            .set_stays_while_needed(!self.stopping && !is_forgotten);
        let hand_over_deadline = self.hand_over.update(cx);

        self.update_removal(cx);
        self.place_bridges(cx);
        let upkeep_deadline = self.propose_upkeep(cx);
        let removal_deadline = self.proposals.time_out_removals(cx);

        // Readiness depends on the dials to nodes, and the dials of bridges depend on readiness.
        self.plan_dials(cx);
        let verification_deadline = self.update_readiness(cx);
        [
            hand_over_deadline,
            upkeep_deadline,
            removal_deadline,
            verification_deadline,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Tells the lanes which bridges and nodes exist, if that has changed. Returns when topic
    /// messages stop waiting for a bridge.
    fn report_defined(&mut self, cx: &mut Context) -> Option<u64> {
        let remote = self.bridges.remote(cx);
        let remote_bridges = remote.names;
        let (awaited, deadline) =
            self.bridges
                .awaited(cx, remote.by_name, &self.known, &self.dials);
        let met = self
            .known
            .iter()
            .filter(|(_, peer)| peer.cluster.is_some())
            .map(|(id, _)| *id);
        let nodes = met.chain(cx.network.other_nodes.iter().map(|node| node.broker));
        let nodes = if cx.network.cluster.is_some() {
            SortedSet::from_iter(nodes)
        } else {
            SortedSet::default()
        };
        let defined = Arc::new(Defined {
            bridges: SortedSet::from_iter(self.bridges.all(cx).keys().cloned()),
            remote_bridges,
            nodes,
            awaited,
        });

        let previous = self.defined.replace(defined.clone());
        if previous.as_ref() != Some(&defined) {
            cx.outbox.post(Body::Lanes(LanesMail::Defined(defined)));
        }
        deadline
    }

    /// Decides which bridges and nodes this broker should dial.
    fn plan_dials(&mut self, cx: &Context) {
        if self.stopping {
            self.dials.replace(std::iter::empty());
            return;
        }

        let mut bridges = self.bridges.all(cx);
        bridges.retain(|_, bridge| {
            bridge.enabled && !self.is_held(bridge) && self.readiness.may_run_bridges()
        });

        let bridges = bridges
            .into_values()
            .map(|bridge| (DialPlan::Bridge(bridge.into()), None));
        let wanted = bridges.chain(self.nodes_to_dial(cx));
        self.dials.replace(wanted);
    }

    /// Advances a connection that is waiting, and ends one that has timed out or is no longer
    /// wanted.
    fn update_connection(&mut self, cx: &mut Context, session: SessionRef) {
        let Some(connection) = self.connections.get(&session) else {
            return;
        };

        let is_late = connection
            .deadline_ms
            .is_some_and(|deadline| deadline <= cx.now.mono_ms());
        let is_bridge = !connection.is_node();
        let is_dropped = is_bridge
            && connection
                .opened
                .dial
                .is_some_and(|token| self.dials.by_token(token).is_none());
        // A circuit is a session that is relayed over other sessions. At a shutdown, those stay
        // open until the circuit has closed its lanes.
        let may_carry_circuit = || {
            self.stopping
                && self
                    .connections
                    .keys()
                    .any(|other| other.is_circuit() && *other > session)
        };

        // The log needs the sessions to other nodes until it is closed.
        let carries_log = !is_bridge && connection.stage == Stage::Up && cx.log.is_open();
        let has_left = !is_bridge && self.node_flags.has(node_flags::FORGOTTEN);
        let must_end = (self.stopping && !carries_log) || is_dropped || has_left;

        match connection.stage {
            Stage::Ending { shards } if (shards == 0 && !may_carry_circuit()) || is_late => {
                self.close(cx, session, self.ending_reason())
            }
            _ if must_end => self.end(cx, session),
            Stage::Contested => self.resolve_contest(cx, session, is_late),
            _ if is_late => self.close(
                cx,
                session,
                Stall::new("connection-lost", "the handshake timed out"),
            ),
            _ => {}
        }
    }

    fn ending_reason(&self) -> Stall {
        let text = if self.stopping {
            "the broker is stopping"
        } else {
            "an operator stopped or changed the connection"
        };
        Stall::new("closing", text)
    }

    /// Closes a session's lanes and then the session, so that no message stays in doubt.
    fn end(&mut self, cx: &mut Context, session: SessionRef) {
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        match connection.stage {
            Stage::Ending { .. } => {}
            Stage::Up => {
                connection.stage = Stage::Ending {
                    shards: cx.config.shards,
                };
                let timeout_ms = if self.stopping {
                    SHUTDOWN_ENDING_MS
                } else {
                    ENDING_MS
                };
                connection.deadline_ms = Some(cx.now.mono_ms() + timeout_ms);
                cx.outbox
                    .send_to_all(|| Body::Lanes(LanesMail::Ending(session)));
            }
            _ => self.close(cx, session, self.ending_reason()),
        }
    }

    fn close(&mut self, cx: &mut Context, session: SessionRef, why: Stall) {
        cx.outbox.send(
            session.shard,
            session.event(PeerEvent::Close(Box::new(why.clone()))),
        );
        let dial = self
            .connections
            .get(&session)
            .and_then(|connection| connection.opened.dial);
        self.on_closed(cx, session, dial, why);
    }

    /// Forgets a closed connection, and reports the loss of a node. If this broker has dialed,
    /// schedules the next attempt. Otherwise logs why the peer has gone.
    fn on_closed(&mut self, cx: &mut Context, session: SessionRef, dial: Option<u64>, why: Stall) {
        let connection = self.connections.remove(&session);
        let member = connection
            .as_ref()
            .and_then(|connection| connection.opened.member);
        self.note_refusal(cx, member.is_some(), &why);

        // A node that is refused for its release has not said whether it has a cluster.
        let dialed = dial.and_then(|token| self.dials.by_token(token));
        let is_node = member.is_some() || matches!(dialed, Some((DialKey::Node(_), _)));
        self.founding.has_met_cluster |= is_node && why.code == "node-outdated";

        if let Some(node) = member {
            if why.code == "forked-or-restored" && self.known.contains_key(&node) {
                self.restored.insert(node);
            }

            self.report_connecting(cx);
            cx.outbox.post(ClusterMail::Down(session).into());
            self.announce_members(cx);
        }

        if let Some(token) = dial {
            return self.dials.fail(cx, token, why);
        }

        let Some(connection) = connection else { return };
        if !why.is_refusal() || why.code == "node-removed" {
            let text = format!("{} disconnected: {}", connection.describe(), why.text);
            return cx.outbox.log(Level::Info, session.socket(), text);
        }

        // A refused peer keeps dialing, so the same refusal is logged only once.
        let text = format!("{} is refused: {}", connection.describe(), why.text);
        if self.refusal.as_ref().is_none_or(|(last, _)| *last != text) {
            cx.outbox.log(Level::Warn, session.socket(), text.clone());
        }
        self.refusal = Some((text, cx.now.mono_ms()));
    }

    /// Returns the sessions of the connections that match, as a list that does not borrow `self`.
    fn select(&self, wanted: &dyn Fn(&Connection) -> bool) -> Vec<SessionRef> {
        self.connections
            .iter()
            .filter(|(_, connection)| wanted(connection))
            .map(|(session, _)| *session)
            .collect()
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [(
            "peer connections",
            self.connections.len() + self.control.len() + self.abandoning.len(),
        )]
    }
}

fn host_port((host, port): &(String, u16)) -> HostPort {
    HostPort::new(host, *port)
}
