//! The removal of a node from its cluster. The node closes its clients' connections, drains, and
//! only then records its own removal in the catalog. So the others never forget a node that still
//! has messages.

use super::calls::{Request, call};
use super::commands::reply_when_replicated;
use super::facts::{self, DRAINING_NODE, REMOVED_NODE, active_nodes, is_marked, mark};
use super::{Peers, host_port};
use packhorse_catalog::{Change, Kind};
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
        .filter_map(|record| {
            let id = parse_hex(&record.name[REMOVED_NODE.len()..])?;
            let node = RemovedNode::decode(cx.catalog.value_of(record)?).ok()?;
            Some((id, node))
        })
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

        // This node's own removal is complete only when another node knows of it.
        let is_unannounced =
            is_marked(cx, REMOVED_NODE, own) && !is_forgotten && !cx.network.shares_database;
        let is_unreachable = |node| {
            cx.members
                .others
                .get(&node)
                .is_some_and(|member| member.path.is_none())
        };
        match nodes[..] {
            [] if is_unannounced && is_named(own, &cx.config.broker_name) => {
                cx.outbox.reply(
                    id,
                    Reply::Network(NetworkReply::Removal {
                        obstacle: Some(UNANNOUNCED.into()),
                    }),
                );
            }
            [] if removed_nodes(cx).any(|(id, node)| is_named(id, &node.name)) => {
                reply_when_replicated(cx, id, NetworkReply::Removal { obstacle: None });
            }
            [] => {
                let detail = format!(
                    "the cluster has no node {name:?}; `packhorse cluster status` lists the nodes"
                );
                return Err(missing("node-not-found", detail));
            }
            [node] if is_unreachable(node) => {
                let detail = format!(
                    "node {name:?} is unreachable and may hold messages; start it, or give up its messages with \
                     `packhorse cluster abandon-peer` on each remaining node"
                );
                return Err(conflict("node-unreachable", detail));
            }
            [node] => {
                check_versions(cx)?;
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
        if is_marked(cx, REMOVED_NODE, node) && node != cx.storage.broker_id() {
            return reply_when_replicated(cx, id, NetworkReply::Removal { obstacle: None });
        }

        let waiting = |obstacle| {
            Reply::Network(NetworkReply::Removal {
                obstacle: Some(obstacle),
            })
        };
        let reply = match Response::decode(payload) {
            Ok(Response::Refused(reason)) => Reply::Refused(conflict("node-needed", reason)),
            Ok(Response::Leaving(obstacle)) => waiting(obstacle),
            Err(_) => waiting("the node has not answered".into()),
        };
        cx.outbox.reply(id, reply);
    }
}

fn check_versions(cx: &Context) -> Result<(), Refusal> {
    let Some(old) = cx.members.others.values().find(|member| member.is_legacy) else {
        return Ok(());
    };
    let detail = format!(
        "node {:?} has a version without this command; upgrade it, or use `packhorse cluster drain` and `abandon-peer`",
        old.name
    );
    Err(conflict("node-outdated", detail))
}

const UNANNOUNCED: &str =
    "the node is empty, and must keep running until it has told another node of its removal";
const NO_SUCCESSOR: &str =
    "no other node is reachable and active, so none can take over; start one or cancel its drain";

impl Peers {
    /// Begins this node's removal unless it is under way, and tells the caller what it waits for.
    pub(super) fn on_leave(&mut self, cx: &mut Context, caller: Caller) {
        if self.removal.departure.is_none() && !self.facts.has(facts::REMOVED) {
            if active_nodes(cx).next().is_none() {
                return cx.respond(caller, Response::Refused(NO_SUCCESSOR.into()).encode());
            }
            self.removal.departure = Some(Departure::default());
            self.update(cx);
            cx.set_timer(Service::Lifecycle, 0, Some(cx.now.mono_ms()));
        }

        let obstacle = self
            .removal
            .departure
            .as_ref()
            .and_then(|departure| departure.obstacle.clone());
        cx.respond(
            caller,
            Response::Leaving(obstacle.unwrap_or_else(|| "the node is draining".into())).encode(),
        );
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

        self.record_own_removal(cx);
    }

    /// Marks this node as removed, in its own store and in the catalog.
    fn record_own_removal(&mut self, cx: &mut Context) {
        self.removal.departure = None;
        self.facts.insert(cx, facts::REMOVED);
        let address = cx
            .network
            .cluster
            .as_ref()
            .and_then(|cluster| cluster.advertise.clone())
            .map(|at| (at.host, at.port));
        let own = cx.storage.broker_id();
        let node = RemovedNode {
            name: cx.config.broker_name.clone(),
            address,
        };
        cx.define(Kind::Node, &hex(own), None, Change::Explicit);
        cx.define(
            Kind::Node,
            &mark(REMOVED_NODE, own),
            Some(node.encode()),
            Change::Explicit,
        );
        self.update_readiness(cx);
    }

    /// Describes what keeps this node from leaving, or returns `None` if it may leave.
    fn removal_obstacle(&self, cx: &Context, survey: &Survey) -> Option<String> {
        let report = self.cluster_report(cx, survey);
        if active_nodes(cx).next().is_none() {
            return Some(NO_SUCCESSOR.into());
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
        match name.strip_prefix(REMOVED_NODE).and_then(parse_hex) {
            Some(node) if node == cx.storage.broker_id() => self.facts.insert(cx, facts::REMOVED),
            Some(node) if self.known.contains_key(&node) => {
                // The removed node stops announcing its removal as soon as one node refuses it. So
                // the record must be durable here before this node does that.
                cx.catalog.hold();
                cx.send_when_durable(REGISTRY, Body::Peers(PeersMail::Forget(node)));
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, cx: &mut Context, node: BrokerId) {
        for session in self.select(&|connection| connection.opened.member == Some(node)) {
            self.close(cx, session, super::handshake::removed());
        }
        self.abandon(cx, node, AbandonCause::Command(None));
    }

    /// Drains a node that leaves or has left, and tells the other nodes of any drain.
    pub(super) fn update_removal(&mut self, cx: &mut Context) {
        if cx.network.cluster.is_none() {
            return;
        }
        if !self.draining && (self.removal.departure.is_some() || self.facts.has(facts::REMOVED)) {
            self.set_draining(cx, true);
            if cx.network.shares_database {
                cx.outbox.reply(0, Reply::Network(NetworkReply::Leaving));
            }
        }

        let own = cx.storage.broker_id();
        if is_marked(cx, DRAINING_NODE, own) != self.draining {
            // An empty value sets the mark, and a tombstone clears it.
            cx.define(
                Kind::Node,
                &mark(DRAINING_NODE, own),
                self.draining.then(Vec::new),
                Change::Explicit,
            );
        }
    }
}
