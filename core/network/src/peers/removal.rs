//! The removal of a node from its cluster. The node closes its clients' connections, drains, and
//! only then records its own removal in the catalog. So the others never forget a node that still
//! has messages. It then hands over its vote and disconnects, and another node ends its membership.
//! The removal is complete only once the other nodes no longer need that vote.

use super::calls::{Request, call};
use super::commands::reply_when_replicated;
use super::node_flags::{
    self, DRAINING_NODE, REMOVED_NODE, active_nodes, is_marked, is_reachable, mark,
};
use super::proposals::takes_commands;
use super::{Peers, host_port};
use packhorse_catalog::{Command, Disposal, Kind, LogPhase, Mode};
use packhorse_engine::command::{LinkState, NetworkReply, Refusal, Reply, conflict, missing};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    AbandonCause, Body, Caller, PeersMail, REGISTRY, Service, Survey, hex, parse_hex,
};
use packhorse_engine::options::HostPort;
use packhorse_lane::wire::Wire;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

const SURVEY_INTERVAL_MS: u64 = 200;
/// A leaving node disconnects once the log has its removal, and this node may read that entry later.
/// For this long after its last answer, it does not count as lost.
const DISCONNECT_GRACE_MS: u64 = 3_000;

wire_struct! {
    struct RemovedNode {
        name: String,
        address: Option<(String, u16)>,
    }
}

wire_enum! {
    enum Response {
        1 => Leaving(obstacle: String),
        2 => Refused(reason: String),
    }
}

#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The commands that wait for the answer of the node to be removed.
    asked: SortedSet<u64>,
    /// When each node has last answered that it is leaving, in monotonic milliseconds.
    leaving_ms: SortedMap<BrokerId, u64>,
    /// Set while this node is being removed.
    pub(super) departure: Option<Departure>,
}

#[derive(Debug, Default)]
pub(super) struct Departure {
    obstacle: Option<String>,
    /// One survey can miss a message that is between two shards, so two in a row must find the node
    /// empty.
    was_empty: bool,
}

fn removed_nodes(cx: &Context) -> impl Iterator<Item = (BrokerId, RemovedNode)> {
    cx.catalog
        .list(Kind::Node, REMOVED_NODE)
        .filter_map(|(name, record)| {
            let id = parse_hex(&name[REMOVED_NODE.len()..])?;
            let node = RemovedNode::decode(&record.value).ok()?;
            Some((id, node))
        })
}

/// Returns whether the log has this node's removal, and can take its hand-over.
pub(super) fn is_recorded(cx: &Context) -> bool {
    is_marked(cx, REMOVED_NODE, cx.storage.broker_id()) && takes_commands(cx)
}

/// Returns whether a node was removed, and the log no longer needs it.
pub(super) fn is_complete(cx: &Context, node: BrokerId) -> bool {
    is_marked(cx, REMOVED_NODE, node) && !cx.catalog.state().is_member(node)
}

/// Returns whether a seed's address, or the broker last seen there, is that of a removed node.
pub(super) fn is_removed_seed(cx: &Context, seed: &HostPort, broker: Option<BrokerId>) -> bool {
    removed_nodes(cx).any(|(id, node)| {
        Some(id) == broker || node.address.is_some_and(|at| host_port(&at) == *seed)
    })
}

impl Removal {
    /// Handles the command to remove the node `name`: asks that node to leave, or reports that it
    /// has left. `is_forgotten` says that another node has stored the removal of this one.
    pub(super) fn request(
        &mut self,
        cx: &mut Context,
        id: u64,
        name: &str,
        is_forgotten: bool,
    ) -> Result<(), Refusal> {
        if cx.network.cluster.is_none() {
            return Err(conflict(
                "not-clustered",
                "this broker is in no cluster, so it has no node to remove".into(),
            ));
        }

        let own = cx.storage.broker_id();
        let is_named = |id, node: &str| node == name || parse_hex(name) == Some(id);
        let others = cx
            .members
            .others
            .iter()
            .map(|(id, member)| (*id, &member.name));
        let mut nodes = SortedMap::from_iter(others.chain([(own, &cx.config.broker_name)]));
        nodes.retain(|id, node| is_named(*id, node) && !is_marked(cx, REMOVED_NODE, *id));
        let nodes = Vec::from_iter(nodes.keys().copied());

        let is_leaving = removed_nodes(cx).any(|(id, node)| {
            let has_left = is_complete(cx, id) || (id == own && is_forgotten);
            is_named(id, &node.name) && !has_left
        });
        self.leaving_ms
            .retain(|_, at_ms| cx.now.mono_ms() < *at_ms + DISCONNECT_GRACE_MS);
        let is_unreachable = |node| {
            cx.members
                .others
                .get(&node)
                .is_some_and(|member| member.path.is_none())
        };
        match nodes[..] {
            [] if is_leaving => cx.outbox.reply(id, waiting(UNANNOUNCED.into())),
            [] if removed_nodes(cx).any(|(id, node)| is_named(id, &node.name)) => {
                reply_when_replicated(cx, id, NetworkReply::Removal { obstacle: None });
            }
            [] => {
                let detail = format!(
                    "the cluster has no node {name:?}; `packhorse cluster status` lists the nodes"
                );
                return Err(missing("node-not-found", detail));
            }
            [node] if is_unreachable(node) && self.leaving_ms.contains_key(&node) => {
                cx.outbox.reply(id, waiting(UNANSWERED.into()));
            }
            [node] if is_unreachable(node) => {
                let detail = format!(
                    "node {name:?} is unreachable and may hold messages; start it, or give up its messages with \
                     `packhorse cluster abandon-peer` on each remaining node"
                );
                return Err(conflict("node-unreachable", detail));
            }
            [node] => {
                check_not_upgrading(cx)?;
                self.asked.insert(id);
                call(cx, node, id, &Request::Leave);
            }
            _ => {
                let ids = Vec::from_iter(nodes.into_iter().map(hex)).join(", ");
                return Err(conflict(
                    "peer-ambiguous",
                    format!("several nodes match {name:?}; give one broker id: {ids}"),
                ));
            }
        }
        Ok(())
    }

    /// Replies to the removal command `id` with the answer of the node that is to leave.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        id: u64,
        node: BrokerId,
        payload: &[u8],
    ) {
        if !self.asked.remove(&id) {
            return;
        }
        if is_complete(cx, node) {
            return reply_when_replicated(cx, id, NetworkReply::Removal { obstacle: None });
        }

        let reply = match Response::decode(payload) {
            Ok(Response::Refused(reason)) => Reply::Refused(conflict("node-needed", reason)),
            Ok(Response::Leaving(obstacle)) => {
                self.leaving_ms.insert(node, cx.now.mono_ms());
                waiting(obstacle)
            }
            Err(_) => waiting(UNANSWERED.into()),
        };
        cx.outbox.reply(id, reply);
    }
}

fn waiting(obstacle: String) -> Reply {
    Reply::Network(NetworkReply::Removal {
        obstacle: Some(obstacle),
    })
}

/// A removal is recorded in the log, which an upgrading cluster does not have yet.
fn check_not_upgrading(cx: &Context) -> Result<(), Refusal> {
    if cx.mode() != Mode::Upgrading {
        return Ok(());
    }
    let detail = "the cluster's upgrade is incomplete; finish it, or use `packhorse cluster drain` and `abandon-peer`".into();
    Err(conflict("node-outdated", detail))
}

const UNANSWERED: &str = "the node has not answered";
const UNANNOUNCED: &str = "the node is empty, and must keep running until the cluster has recorded its removal \
     and no longer needs its vote";
const NO_SUCCESSOR: &str =
    "no other node is reachable and active, so none can take over; start one or cancel its drain";

/// Returns why the cluster cannot do without this node now, if it cannot.
fn why_needed(cx: &Context) -> Option<&'static str> {
    if active_nodes(cx).next().is_none() {
        return Some(NO_SUCCESSOR);
    }

    // One of two voters hands its vote over, and a database needs no votes.
    let voters = &cx.log.status().voters;
    let remaining = voters
        .iter()
        .filter(|voter| is_reachable(cx, **voter))
        .count();
    (voters.len() > 2 && remaining * 2 <= voters.len()).then_some(
        "the other reachable nodes would have no majority; start or abandon the unreachable ones first",
    )
}

impl Peers {
    /// Begins this node's removal unless it is under way, and tells the caller what it waits for.
    pub(super) fn on_leave(&mut self, cx: &mut Context, caller: Caller) {
        if self.removal.departure.is_none() && !self.node_flags.has(node_flags::REMOVED) {
            if let Some(reason) = why_needed(cx) {
                return cx.respond(caller, Response::Refused(reason.into()).encode());
            }
            self.removal.departure = Some(Departure::default());
            self.update(cx);
            cx.set_timer(Service::Lifecycle, 0, Some(cx.now.mono_ms()));
        }

        let obstacle = match &self.removal.departure {
            Some(departure) => departure
                .obstacle
                .as_deref()
                .unwrap_or("the node is draining"),
            None => UNANNOUNCED,
        };
        cx.respond(caller, Response::Leaving(obstacle.into()).encode());
    }

    /// Records this node's removal if it has drained, and otherwise schedules the next survey.
    pub(super) fn on_departure_surveyed(&mut self, cx: &mut Context, survey: &Survey) {
        let obstacle = self.removal_obstacle(cx, survey);
        let Some(departure) = &mut self.removal.departure else {
            return;
        };

        // Two surveys in a row must find the node empty, because one can miss a message that is
        // between shards.
        if obstacle.is_some() || !departure.was_empty {
            *departure = Departure {
                was_empty: obstacle.is_none(),
                obstacle,
            };
            return cx.set_timer(
                Service::Lifecycle,
                0,
                Some(cx.now.mono_ms() + SURVEY_INTERVAL_MS),
            );
        }

        self.removal.departure = None;
        self.node_flags.insert(cx, node_flags::REMOVED);
        self.update_readiness(cx);
    }

    /// Adds to `command` what tells the other nodes of this one's drain or removal, and what ends
    /// the membership of the removed nodes that have disconnected.
    pub(super) fn update_marks(&self, cx: &Context, mut command: Command) -> Command {
        let Some(cluster) = &cx.network.cluster else {
            return command;
        };
        let own = cx.storage.broker_id();
        if is_marked(cx, REMOVED_NODE, own) {
            return command;
        }

        let draining = mark(DRAINING_NODE, own);
        command = match (self.draining, is_marked(cx, DRAINING_NODE, own)) {
            (true, false) => command.put(Kind::Node, &draining, Vec::new()),
            (false, true) => command.delete(Kind::Node, &draining, Disposal::Discard),
            _ => command,
        };

        if self.node_flags.has(node_flags::REMOVED) {
            let node = RemovedNode {
                name: cx.config.broker_name.clone(),
                address: cluster.advertise.clone().map(|at| (at.host, at.port)),
            };
            command = command.put(Kind::Node, &mark(REMOVED_NODE, own), node.encode());
        }

        for (node, _) in removed_nodes(cx) {
            // A former member cannot connect, so it could never hand over its vote.
            let is_needed = cx.log.status().needs_vote_of(node);
            if !is_complete(cx, node) && !is_reachable(cx, node) && !is_needed {
                command = command.remove_node(node).delete(
                    Kind::Node,
                    &mark(DRAINING_NODE, node),
                    Disposal::Discard,
                );
            }
        }
        command
    }

    /// Describes what keeps this node from leaving, or returns `None` if it may leave.
    fn removal_obstacle(&self, cx: &Context, survey: &Survey) -> Option<String> {
        let report = self.cluster_report(cx, survey);
        if let Some(reason) = why_needed(cx) {
            return Some(reason.into());
        } else if report.drained {
            return None;
        }

        let mut involved = report
            .peers
            .iter()
            .filter(|peer| peer.state == LinkState::Up || peer.traffic.lanes > 0);
        let stall = involved.find_map(|peer| {
            let stall = peer
                .stall
                .as_ref()
                .filter(|stall| stall.code != super::reports::RELAYED)?;
            Some(format!("node {:?}: {}", peer.node.as_ref()?, stall.text))
        });

        let otherwise = "they are moving, or wait for a prepared transaction, a paused queue or a lost peer; see \
                         `packhorse tx list` and `packhorse lane list`";
        let cause = report
            .drain_obstacle
            .or(stall)
            .unwrap_or_else(|| otherwise.into());
        Some(format!(
            "{} messages and {} open lanes are left; {cause}",
            survey.messages, survey.open_lanes
        ))
    }

    /// Acts on a node record of the catalog if it marks this node, or a known one, as removed.
    pub(super) fn on_node_defined(&mut self, cx: &mut Context, name: &str) {
        let Some(node) = parse_hex(name.strip_prefix(REMOVED_NODE).unwrap_or(name)) else {
            return;
        };

        if node == cx.storage.broker_id() && is_marked(cx, REMOVED_NODE, node) {
            self.node_flags.insert(cx, node_flags::REMOVED);
        } else if is_complete(cx, node) && self.known.contains_key(&node) {
            // The record must be durable first, or a crash would let the node connect as a new one.
            cx.catalog.hold();
            cx.send_when_durable(REGISTRY, Body::Peers(PeersMail::Forget(node)));
        }
    }

    pub(super) fn forget(&mut self, cx: &mut Context, node: BrokerId) {
        for session in self.select(&|connection| connection.opened.member == Some(node)) {
            self.close(cx, session, super::handshake::removed());
        }
        self.abandon(cx, node, AbandonCause::Command(None));
    }

    /// Drains a node that leaves or has left, and notes when it has left the log.
    pub(super) fn update_removal(&mut self, cx: &mut Context) {
        if cx.network.cluster.is_none() {
            return;
        }
        if !self.draining
            && (self.removal.departure.is_some() || self.node_flags.has(node_flags::REMOVED))
        {
            self.set_draining(cx, true);
            if cx.network.shares_database {
                cx.outbox.reply(0, Reply::Network(NetworkReply::Leaving));
            }
        }

        // A shutdown closes the log even if the others need this node's vote. The removal then
        // continues in the next run.
        let has_left_log = cx.log.phase() == LogPhase::Closed && !self.stopping;
        if has_left_log && is_marked(cx, REMOVED_NODE, cx.storage.broker_id()) {
            self.node_flags.insert(cx, node_flags::FORGOTTEN);
        }
    }
}
