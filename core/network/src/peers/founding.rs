//! Decides which log this node is in: whether it opens its own, founds one, or follows a peer's.
//!
//! Nodes exchange a [`LogSummary`] during the handshake, and welcome each other only when they are
//! in the same log, or neither has one.

mod former_cluster;
mod meeting;
mod refounding;

pub(super) use meeting::upgrade_in_progress;
pub(super) use refounding::{Abandoning, Request};

use super::admission::own_definitions;
use super::connection::{Connection, Stage};
use super::frames::{JoinFrame, LogSummary};
use super::{Peers, node_flags};
use former_cluster::FormerCluster;
use meeting::Step;
use packhorse_catalog::{Command, LogId, LogPhase, Mode};
use packhorse_engine::command::{NetworkReply, Refusal, Reply, Stall, conflict};
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_engine::options::Cluster;
use packhorse_model::BrokerId;
use refounding::Refounding;

/// How long new nodes without a first seed must agree on their founder. They learn of further
/// nodes meanwhile.
const AGREEMENT_MS: u64 = 1_000;
/// For how long after the start a node's unfinished login postpones the founding of a cluster.
const CALLER_WAIT_MS: u64 = 30_000;
/// For how many times `Cluster::founding_delay_ms` a sole founder routes no message. By default
/// that outlasts a peer's hanging attempt to connect, and ends before waiting messages are refused.
const ROUTING_HOLD_FACTOR: u64 = 7;

#[derive(Debug, Default)]
pub(super) struct Founding {
    /// When this run first looked for its cluster, in monotonic milliseconds.
    started_ms: Option<u64>,
    /// The log that this node has been told to follow, until it has entered it.
    following: Option<Followed>,
    /// This node has dropped its copy of the log, and must follow a peer to get one.
    has_dropped_log: bool,
    /// The log that this node has founded, until its catalog follows a log.
    founded: Option<LogId>,
    /// Since when this node has been the one that its new peers expect to found the log.
    chosen_since_ms: Option<u64>,
    former_cluster: FormerCluster,
    /// The catalog came from a release without a log.
    was_upgrading: bool,
    /// A node of an existing cluster has connected, so this node must not found another.
    pub(super) has_met_cluster: bool,
    /// A node is logging in, and may belong to an existing cluster.
    pub(super) has_caller: bool,
    /// A peer has seen a later run of this node, so its disk has gone back in time.
    pub(super) has_gone_back: bool,
    /// This run has given up its vote for that reason.
    has_dropped_vote: bool,
    refounding: Refounding,
}

#[derive(Clone, Copy, Debug)]
struct Followed {
    log: LogId,
    /// The node that has named the log.
    source: BrokerId,
}

impl Founding {
    pub(super) fn follow(&mut self, cx: &mut Context, log: LogId, source: BrokerId) {
        self.following = Some(Followed { log, source });
        self.has_dropped_log = false;
        self.founded = None;
        cx.follow_log(log);
    }

    fn found(&mut self, cx: &mut Context, log: LogId, command: Command) {
        self.following = None;
        self.has_dropped_log = false;
        self.founded = Some(log);
        cx.log.found(&cx.catalog, log, command, cx.now.mono_ms());
        cx.set_mode(Mode::Log);
    }

    fn found_from_catalog(&mut self, cx: &mut Context) {
        let log = new_log_id(cx);
        self.found(cx, log, Command::new());
    }

    /// Drops a log that has gone back with its disk. It may lack entries that this node has voted
    /// for, so the node must start over as a learner.
    fn drop_outdated_log(&mut self, cx: &mut Context) {
        let has_own_copy =
            cx.mode() == Mode::Log && cx.log.is_open() && !cx.network.shares_database;
        if !self.has_gone_back || self.has_dropped_vote || !has_own_copy || !has_other_members(cx) {
            return;
        }

        self.has_dropped_vote = true;
        self.has_dropped_log = true;
        self.following = None;
        let unused_log = new_log_id(cx);
        cx.follow_log(unused_log);
    }

    fn lacks_log(&self, cx: &Context) -> bool {
        cx.log.phase() == LogPhase::Missing || self.has_dropped_log
    }
}

fn new_log_id(cx: &mut Context) -> LogId {
    cx.random().max(1)
}

pub(super) fn has_other_members(cx: &Context) -> bool {
    let own = cx.storage.broker_id();
    cx.catalog.state().members().any(|(node, _)| node != own)
}

impl Peers {
    /// Takes the next steps towards one log for all nodes. Returns when a wait ends.
    pub(super) fn update_log(&mut self, cx: &mut Context) -> Option<u64> {
        let choice_deadline = self.choose_log(cx);
        let hold_deadline = self.founding.former_cluster.update(cx);
        choice_deadline.into_iter().chain(hold_deadline).min()
    }

    fn choose_log(&mut self, cx: &mut Context) -> Option<u64> {
        let network = cx.network.clone();
        let cluster = network.cluster.as_ref()?;
        if self.stopping || self.node_flags.has(node_flags::FORGOTTEN) || !cx.catalog.was_in_force()
        {
            return None;
        }

        self.founding.was_upgrading |= cx.mode() == Mode::Upgrading;
        if self.founding.started_ms.is_none() {
            self.founding.started_ms = Some(cx.now.mono_ms());
            self.note_own_definitions(cx);
        } else if self.node_flags.has(node_flags::NEW)
            && cx.log.phase() == LogPhase::Missing
            && !network.shares_database
        {
            // An operator may add users offline while the broker waits to join.
            self.note_own_definitions(cx);
        }
        self.open_log(cx);
        self.note_progress(cx);
        if cx.log.phase() == LogPhase::Opening && !network.shares_database {
            return None;
        }
        self.founding.drop_outdated_log(cx);

        for session in self.select(&|connection| connection.summary.is_some()) {
            if let Err(why) = self.meet(cx, cluster, session) {
                self.close(cx, session, why);
            }
        }

        let deadline = if cx.mode() == Mode::Upgrading || !cx.log.is_open() {
            None
        } else if network.shares_database {
            if cx.log.phase() == LogPhase::Missing {
                self.founding.found_from_catalog(cx);
            }
            None
        } else {
            let founding = self.update_founding(cx, cluster);
            let refounding = self.update_refounding(cx, cluster);
            founding.into_iter().chain(refounding).min()
        };

        self.send_summaries(cx, cluster);
        deadline
    }

    /// Opens the log, unless this node must stay away from it.
    fn open_log(&mut self, cx: &mut Context) {
        if cx.log.phase() != LogPhase::Unopened {
            return;
        }
        if self.apart_stall(cx).is_some() {
            if cx.mode() == Mode::Log {
                cx.set_mode(Mode::Alone);
            }
            return;
        }

        // Opening a database's log means entering it, which a joining broker must not do.
        if cx.network.shares_database && self.node_flags.has(node_flags::ALONE) {
            if !cx.network.other_nodes.is_empty() {
                return;
            }
            self.node_flags.remove(cx, node_flags::ALONE);
        }
        cx.open_log(self.node_flags.has(node_flags::STALE_LOG));

        if cx.mode() == Mode::Log && cx.catalog.has_local_changes() {
            self.keep_local_changes(cx);
        }
    }

    /// Saves what this node has defined outside a log, before the log's state replaces its catalog.
    fn keep_local_changes(&mut self, cx: &mut Context) {
        let has_peers = has_other_members(cx) || !cx.network.other_nodes.is_empty();
        if !has_peers && cx.network.shares_database {
            let command = own_definitions::additions(cx);
            cx.log.contribute(command);
        } else if !has_peers && cx.catalog.state().log_id() != 0 {
            self.founding.found_from_catalog(cx);
        } else if !self.node_flags.has(node_flags::STALE_LOG) {
            for command in own_definitions::made_outside_cluster(cx) {
                cx.log.contribute(command);
            }
        }
    }

    /// Records how far this node has got into the log that it has opened, founded or followed.
    fn note_progress(&mut self, cx: &mut Context) {
        // An upgrading node has no log to drop, and must distrust its catalog at its next start too.
        let has_opened = !matches!(cx.log.phase(), LogPhase::Unopened | LogPhase::Opening);
        if has_opened && cx.mode() != Mode::Upgrading {
            self.node_flags.remove(cx, node_flags::STALE_LOG);
        }

        if cx.log.has_entered() {
            let log = cx.catalog.state().log_id();
            let shares_database = cx.network.shares_database;
            self.founding
                .founded
                .take_if(|founded| *founded == log || shares_database);
            self.founding
                .following
                .take_if(|followed| followed.log == log);
            self.node_flags.remove(cx, node_flags::NEW);
            if has_other_members(cx) {
                self.node_flags.remove(cx, node_flags::ALONE);
                self.admission.join_attempts.reset();
            }
        }

        let Some(Followed { log, source }) = self.founding.following else {
            return;
        };
        let has_source_left = self
            .summaries()
            .any(|(node, peer)| node == source && peer.log != log && peer.next_log != Some(log));
        if has_source_left {
            self.founding.following = None;
            self.founding.has_dropped_log = true;
        }
    }

    /// Returns the summaries of the connected nodes, including those in a handshake.
    pub(super) fn summaries(&self) -> impl Iterator<Item = (BrokerId, &LogSummary)> {
        self.connections.values().filter_map(|connection| {
            Some((connection.opened.member?, connection.summary.as_ref()?))
        })
    }

    fn summary(&self, cx: &Context, cluster: &Cluster) -> LogSummary {
        let state = cx.catalog.state();
        let followed = self.founding.following.map(|followed| followed.log);
        let log = followed.or(self.founding.founded).unwrap_or(state.log_id());
        let has_follower = self
            .summaries()
            .any(|(_, peer)| log != 0 && peer.log == log);

        // A database's status says nothing about the catalog until the node has entered its log.
        let has_majority =
            cx.log.status().has_majority && (cx.log.has_entered() || !cx.network.shares_database);

        LogSummary {
            log,
            catalog_log: state.log_id(),
            position: if has_majority { 0 } else { state.last_change() },
            predecessors: refounding::predecessors(cx),
            next_log: self.founding.refounding.next_log(),
            has_majority,
            is_sole_member: !has_other_members(cx) && !has_follower,
            has_served_alone: self.node_flags.has(node_flags::ALONE),
            is_first_seed: self.is_first_seed(cluster),
            reaches_seeds: self.reaches_seeds(cluster),
            is_upgrading: self.founding.was_upgrading && log == 0,
            shares_database: cx.network.shares_database,
        }
    }

    fn send_summaries(&mut self, cx: &mut Context, cluster: &Cluster) {
        let summary = self.summary(cx, cluster);
        for (session, connection) in self.connections.iter_mut() {
            if connection.takes_summaries() && connection.sent_summary.as_ref() != Some(&summary) {
                connection.sent_summary = Some(summary.clone());
                JoinFrame::Summary(summary.clone()).send(cx, *session);
            }
        }
    }

    /// Compares this node's log with a peer's, and takes this node's step.
    fn meet(
        &mut self,
        cx: &mut Context,
        cluster: &Cluster,
        session: SessionRef,
    ) -> Result<(), Stall> {
        let Some(connection) = self
            .connections
            .get(&session)
            .filter(|connection| connection.takes_summaries())
        else {
            return Ok(());
        };
        let (Some(node), Some(peer)) = (connection.opened.member, connection.summary.clone())
        else {
            return Ok(());
        };
        let is_comparing = connection.stage == Stage::Comparing;
        self.founding.has_met_cluster |= peer.has_cluster();

        let own = self.summary(cx, cluster);
        match meeting::next_step(&own, &peer, cx.storage.broker_id() < node) {
            Step::Welcome => {
                if let Some(log) = refounding::successor_to_follow(&own, &peer) {
                    self.founding.follow(cx, log, node);
                } else if own.log != 0
                    && own.log == peer.log
                    && !own.shares_database
                    && self.founding.lacks_log(cx)
                {
                    self.founding.follow(cx, own.log, node);
                }
                if is_comparing {
                    return self.send_welcome(cx, session);
                }
            }
            Step::Follow => {
                self.founding.follow(cx, peer.log, node);
                self.wake();
            }
            Step::Apply if is_comparing => {
                if own.is_first_seed && !own.shares_database && !peer.is_sole_member {
                    self.founding.former_cluster.on_call(cx);
                }
                self.apply(cx, session, node, peer.log);
            }
            Step::Apply => return Err(Stall::new("closing", "the node applies to another log")),
            Step::Wait => self.judge_application(cx, session),
            Step::Refuse(why) => return Err(why),
        }
        Ok(())
    }

    /// Starts the cluster if this node is to do that. Returns when its wait for other nodes ends.
    fn update_founding(&mut self, cx: &mut Context, cluster: &Cluster) -> Option<u64> {
        let own = self.summary(cx, cluster);
        if self.knows_cluster(cx, &own) || !self.is_founder(cx, cluster) {
            self.founding.chosen_since_ms = None;
            return None;
        }

        let now_ms = cx.now.mono_ms();
        let started_ms = self.founding.started_ms?;
        let mut due_ms = started_ms + cluster.founding_delay_ms;
        if self.founding.has_caller {
            due_ms = due_ms.max(started_ms + CALLER_WAIT_MS);
        }
        if !own.is_first_seed {
            due_ms =
                due_ms.max(*self.founding.chosen_since_ms.get_or_insert(now_ms) + AGREEMENT_MS);
        }
        if now_ms < due_ms {
            return Some(due_ms);
        }
        if self.connections.values().any(Connection::awaits_summary) {
            return None;
        }

        let until_ms = started_ms + ROUTING_HOLD_FACTOR * cluster.founding_delay_ms;
        if own.log == 0 && own.is_first_seed && now_ms < until_ms {
            self.founding.former_cluster.await_call(cx, until_ms);
        }
        self.start_cluster(cx, &own);
        None
    }

    /// Returns whether this node belongs to a cluster, or has met a node that does.
    fn knows_cluster(&self, cx: &Context, own: &LogSummary) -> bool {
        // A log that this node was entering when it last stopped belongs to a cluster too.
        let is_entering = own.log == 0 && !self.founding.lacks_log(cx);
        own.has_cluster() || is_entering || self.founding.has_met_cluster
    }

    /// Makes this node the one whose log others enter.
    fn start_cluster(&mut self, cx: &mut Context, own: &LogSummary) {
        if own.is_first_seed {
            self.node_flags.insert(cx, node_flags::ALONE);
        } else {
            self.node_flags.remove(cx, node_flags::ALONE);
        }
        if own.log == 0 {
            self.founding.found_from_catalog(cx);
        }
    }

    /// Runs [`Bootstrap`](packhorse_engine::command::NetworkCommand::Bootstrap) as the command `id`.
    pub(super) fn bootstrap(&mut self, cx: &mut Context, id: u64) -> Result<(), Refusal> {
        let network = cx.network.clone();
        let Some(cluster) = &network.cluster else {
            let detail = "this broker is in no cluster; see `packhorse serve --help`";
            return Err(conflict("not-clustered", detail.into()));
        };
        if network.shares_database {
            let detail = "the log of this cluster is in its database, and needs no bootstrap; check the database";
            return Err(conflict("shared-database", detail.into()));
        }
        if cx.mode() == Mode::Upgrading {
            return Err(conflict("node-outdated", upgrade_in_progress().text));
        }
        if self.readiness.is_closed() {
            return self.check_ready(cx);
        }
        self.check_not_apart(cx)?;

        let own = self.summary(cx, cluster);
        let request = Request::Bootstrap { id };
        if own.has_cluster() && own.has_majority {
            cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        } else if own.offers_log() {
            self.check_all_present(cx)?;
            self.refound(cx, request)?;
        } else if self.knows_cluster(cx, &own) || self.founding.refounding.is_busy() {
            let detail = "this node is joining a cluster that exists already; if that has no majority, run the \
                          command on a node that has its definitions";
            return Err(conflict("cluster-exists", detail.into()));
        } else if self.founding.has_caller
            || self.connections.values().any(Connection::awaits_summary)
        {
            let detail = "another node is connecting, and may have a cluster already; try again";
            return Err(conflict("node-connecting", detail.into()));
        } else {
            cx.outbox
                .warn("an operator has founded the cluster on this node".into());
            self.start_cluster(cx, &own);
            self.founding.refounding.complete_later(request);
        }

        self.wake();
        Ok(())
    }

    /// Returns whether this node starts the cluster, given that no connected node has one. A seed
    /// that has not answered may have one.
    fn is_founder(&self, cx: &Context, cluster: &Cluster) -> bool {
        let own = cx.storage.broker_id();
        if self.is_first_seed(cluster) {
            let has_rival = self
                .summaries()
                .any(|(node, peer)| peer.is_first_seed && node < own);
            return self.reaches_seeds(cluster) && !has_rival;
        }

        // Without a first seed, the lowest id founds once every node has heard from all.
        let is_connected = |node| node == own || self.summaries().any(|(other, _)| other == node);
        let mut reported = self
            .connections
            .values()
            .flat_map(|connection| &connection.members);
        self.reaches_seeds(cluster)
            && reported.all(|member| is_connected(member.broker))
            && self
                .summaries()
                .all(|(node, peer)| peer.reaches_seeds && !peer.is_first_seed && own < node)
    }
}
