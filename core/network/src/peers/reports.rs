//! Reports and alarms about bridges and the cluster.

use super::connection::{Connection, Stage};
use super::dials::Dial;
use super::{DialKey, Peers, bridges, host_port, node_flags, placement, remote_bridges, removal};
use packhorse_engine::command::{
    Alarm, BridgeReport, ClusterReport, LinkState, NetworkReply, PeerReport, Reply, Stall, Traffic,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Label, Subject, Survey};
use packhorse_engine::options::{Bridge, BridgeProtocol};
use packhorse_model::{BrokerId, SortedMap, sort_by};
use std::sync::Arc;

/// How long the alarm about a refused peer outlasts its latest attempt.
const REFUSAL_ALARM_MS: u64 = 30_000;
/// The stall code for a node that is connected only through a third one. Unlike other stalls, it
/// does not stop messages.
pub(super) const RELAYED: &str = "relayed";

impl Peers {
    /// Returns an empty survey, for the shards to fill in with the state of their lanes.
    pub(super) fn survey(&self, cx: &Context, id: u64, subject: Subject) -> Survey {
        let labels = self.known.iter().map(|(&peer, known)| {
            let (bridge, is_local) = known.bridge.clone().unzip();
            let label = Label {
                peer,
                node: known.node.clone(),
                bridge,
                is_local: is_local == Some(true),
            };
            (peer, Arc::new(label))
        });
        let down = self
            .bridges
            .all(cx)
            .into_values()
            .filter(|bridge| !self.is_bridge_up(bridge));

        Survey {
            id,
            subject,
            labels: labels.collect(),
            backlogs: down
                .map(|bridge| (bridges::terms(&bridge), 0))
                .filter(|(terms, _)| terms.sends)
                .collect(),
            sums: SortedMap::default(),
            lanes: Vec::new(),
            messages: 0,
            open_lanes: 0,
            retained: 0,
        }
    }

    pub(super) fn on_surveyed(&mut self, cx: &mut Context, mut survey: Survey) {
        let reply = match &survey.subject {
            Subject::LocalBridges => NetworkReply::Bridges(self.bridge_reports(cx, &survey)),
            Subject::Bridges => {
                return self.remote_bridges.reply(
                    cx,
                    survey.id,
                    None,
                    self.bridge_reports(cx, &survey),
                );
            }
            Subject::Bridge { name, new } => {
                let local = self
                    .bridges
                    .all(cx)
                    .remove(name)
                    .map(|bridge| self.bridge_report(cx, bridge, &survey));
                return self.remote_bridges.reply(
                    cx,
                    survey.id,
                    Some((name.clone(), *new)),
                    Vec::from_iter(local),
                );
            }
            Subject::BridgesFor(caller) => {
                return remote_bridges::respond(cx, *caller, self.bridge_reports(cx, &survey));
            }

            Subject::Departure => return self.on_departure_surveyed(cx, &survey),
            Subject::Lanes(filter) => {
                let limit = filter.limit.unwrap_or(usize::MAX);
                let more = survey.lanes.len() > limit;
                survey.lanes.truncate(limit);
                NetworkReply::Lanes {
                    lanes: survey.lanes,
                    more,
                }
            }
            Subject::Cluster => NetworkReply::Cluster(Box::new(self.cluster_report(cx, &survey))),
        };

        cx.outbox.reply(survey.id, Reply::Network(reply));
    }

    /// Returns the state of the link to a bridge's peer or a node, and why it is not up.
    /// `is_wanted` selects the link's connections.
    fn state(
        &self,
        dial: Option<&Dial>,
        is_wanted: &dyn Fn(&Connection) -> bool,
    ) -> (LinkState, Option<Stall>) {
        let connections = || {
            self.connections
                .values()
                .filter(|connection| is_wanted(connection))
        };
        if connections().any(|connection| connection.stage == Stage::Up) {
            return (LinkState::Up, None);
        }

        let stall = dial.and_then(|dial| dial.stall.clone());
        let state = if stall.as_ref().is_some_and(Stall::is_refusal) {
            LinkState::Refused
        } else if connections().next().is_some() {
            LinkState::Handshaking
        } else {
            LinkState::Connecting
        };
        (state, stall)
    }

    pub(super) fn bridge_state(&self, bridge: &Bridge) -> (LinkState, Option<Stall>) {
        if !bridge.enabled {
            return (LinkState::Disabled, None);
        }
        if self.is_held(bridge) {
            return (LinkState::Disabled, Some(Peers::held_stall(bridge)));
        }
        let key = DialKey::Bridge(bridge.name.clone());
        self.state(self.dials.get(&key), &|connection| {
            connection.dial.as_ref() == Some(&key)
        })
    }

    pub(super) fn is_bridge_up(&self, bridge: &Bridge) -> bool {
        let (state, _) = self.bridge_state(bridge);
        state == LinkState::Up
    }

    fn bridge_reports(&self, cx: &Context, survey: &Survey) -> Vec<BridgeReport> {
        self.bridges
            .all(cx)
            .into_values()
            .map(|bridge| self.bridge_report(cx, bridge, survey))
            .collect()
    }

    fn bridge_report(&self, cx: &Context, mut bridge: Bridge, survey: &Survey) -> BridgeReport {
        let terms = bridges::terms(&bridge);
        let dial = self.dials.get(&DialKey::Bridge(bridge.name.clone()));
        let (state, stall) = self.bridge_state(&bridge);
        let (mut traffic, lane_stall) = sum(survey, &|label| {
            label.is_local && label.bridge == terms.bridge
        });
        if let Some((_, backlog)) = survey
            .backlogs
            .iter()
            .find(|(down, _)| down.bridge == terms.bridge)
        {
            traffic.backlog = *backlog;
        }

        let (peer_name, protocol) = dial.and_then(|dial| dial.peer.clone()).unzip();
        let names_no_queue = bridge
            .include
            .iter()
            .all(|pattern| pattern.contains(['*', '#']));
        let pulls_nothing = names_no_queue
            && protocol == Some(BridgeProtocol::Amqp)
            && terms.receives
            && traffic.lanes == 0;
        let hint =
            "a plain AMQP peer cannot list its queues; include them by name, or create them here";
        let is_everywhere = placement::list(cx, Some(&bridge.name))
            .iter()
            .any(|placement| placement.node.is_none());
        let mut stall = stall.or(lane_stall);
        if stall.is_none() && pulls_nothing {
            stall = Some(Stall::new("not-found", hint));
        }

        bridge.enabled = bridge.enabled && !self.is_held(&bridge);
        bridge.password = None;
        BridgeReport {
            node: (cx.network.cluster.is_some() && !is_everywhere)
                .then(|| cx.config.broker_name.clone()),
            from_config: bridges::configured(cx, &bridge.name).is_some(),
            definition: bridge,
            state,
            stall,
            protocol,
            peer_name,
            connects_total: dial.map_or(0, |dial| dial.connects),
            traffic,
        }
    }

    pub(super) fn cluster_report(&self, cx: &Context, survey: &Survey) -> ClusterReport {
        let mut peers = self.nodes(cx);
        for peer in &mut peers {
            let (traffic, lane_stall) = sum(survey, &|label| Some(label.peer) == peer.broker);
            peer.traffic = traffic;

            // A stalled lane matters more than a relayed connection, but less than a missing one.
            let is_connected = peer
                .stall
                .as_ref()
                .is_none_or(|stall| stall.code == RELAYED);
            if is_connected && lane_stall.is_some() {
                peer.stall = lane_stall;
            }
        }

        let cluster = cx.network.cluster.as_ref();
        let retention_obstacle = self.retention_obstacle(survey);
        ClusterReport {
            name: cluster.map(|cluster| cluster.name.clone()),
            node: cx.config.broker_name.clone(),
            advertise: cluster.and_then(|cluster| cluster.advertise.clone()),
            draining: self.draining,
            drained: self.draining
                && survey.messages == 0
                && survey.open_lanes == 0
                && retention_obstacle.is_none(),
            drain_obstacle: self.drain_obstacle(survey).or(retention_obstacle),
            messages: survey.messages,
            peers,
            traffic: sum(survey, &|_| true).0,
            log: cx.log_report(),
        }
    }

    /// Returns the other nodes by name, and then the addresses that no node has answered at.
    fn nodes(&self, cx: &Context) -> Vec<PeerReport> {
        let Some(cluster) = &cx.network.cluster else {
            return Vec::new();
        };
        if self.node_flags.has(node_flags::FORGOTTEN) {
            return Vec::new();
        }

        let mut nodes = Vec::new();
        for id in self.known_members(cluster) {
            let known = &self.known[&id];
            let broker = Some(id);
            let address = known.address.as_ref().map(host_port);
            let dial = address
                .clone()
                .and_then(|address| self.dials.get(&DialKey::Node(address)));
            let (state, stall) = self.state(dial, &|connection| connection.opened.member == broker);
            let stall = match stall {
                Some(stall) => Some(stall),
                None if state == LinkState::Up => self.detour(id, dial),
                None => Some(Stall::new("disconnected", "it is not connected")),
            };

            let report = PeerReport {
                node: Some(known.node.clone()),
                broker,
                address,
                state,
                stall,
                traffic: Default::default(),
            };

            nodes.push(report);
        }
        sort_by(&mut nodes, |a, b| a.node.cmp(&b.node));

        self.add_unanswered_addresses(cx, &mut nodes);
        nodes
    }

    /// Adds a report for each dialed address that belongs neither to one of `nodes`, nor to this
    /// node or a removed one.
    fn add_unanswered_addresses(&self, cx: &Context, nodes: &mut Vec<PeerReport>) {
        for (key, dial) in self.dials.iter().filter(|(_, dial)| !dial.is_own_seed()) {
            if let DialKey::Node(address) = key
                && !removal::is_removed_seed(cx, address, dial.broker)
                && (dial.broker.is_none() || nodes.iter().all(|node| node.broker != dial.broker))
            {
                let (state, stall) = self.state(Some(dial), &|connection| {
                    connection.dial.as_ref() == Some(key)
                });
                let report = PeerReport {
                    address: Some(address.clone()),
                    state,
                    stall,
                    node: None,
                    broker: None,
                    traffic: Default::default(),
                };

                nodes.push(report);
            }
        }
    }

    /// Explains why a node is connected through a third one, if it is.
    fn detour(&self, node: BrokerId, dial: Option<&Dial>) -> Option<Stall> {
        let up = self.connections.values().find(|connection| {
            connection.stage == Stage::Up && connection.opened.member == Some(node)
        })?;
        if !up.opened.session.is_circuit() {
            return None;
        }

        let why = dial
            .and_then(|dial| dial.stall.as_ref())
            .map_or("it is not connected", |stall| &stall.text);
        let text = format!(
            "messages go {}, because the direct link is down: {why}",
            up.opened.address
        );
        Some(Stall::new(RELAYED, text))
    }

    /// Returns the alarms about bridges and nodes.
    pub fn alarms(&self, cx: &Context) -> Vec<Alarm> {
        let bridges = self
            .dials
            .iter()
            .filter(|(key, _)| matches!(key, DialKey::Bridge(_)))
            .filter_map(|(_, dial)| {
                Some(Alarm {
                    code: "bridge-down",
                    text: format!("{dial}: {}", dial.stall.as_ref()?.text),
                })
            });

        let nodes = self.nodes(cx).into_iter().filter_map(|peer| {
            let name = peer
                .node
                .or(peer.address.map(|address| address.to_string()))?;
            Some(Alarm {
                code: "peer-down",
                text: format!("cluster node \"{name}\": {}", peer.stall?.text),
            })
        });

        let refusal = self
            .refusal
            .clone()
            .filter(|(_, at_ms)| cx.now.mono_ms() < at_ms + REFUSAL_ALARM_MS);
        let refusal = refusal.map(|(text, _)| Alarm {
            code: "peer-refused",
            text,
        });

        self.closure_alarm()
            .or_else(|| self.admission.alarm())
            .or_else(|| self.join_alarm(cx))
            .into_iter()
            .chain(self.restore_alarms(cx))
            .chain(bridges)
            .chain(nodes)
            .chain(refusal)
            .collect()
    }
}

/// Returns the total traffic of the lanes whose label matches, and the first stall among them.
fn sum(survey: &Survey, is_wanted: &dyn Fn(&Label) -> bool) -> (Traffic, Option<Stall>) {
    let mut total = Traffic::default();
    let mut first = None;
    for (_, (traffic, stall)) in survey.sums.iter().filter(|(label, _)| is_wanted(label)) {
        total.add(traffic);
        first = first.or(stall.as_ref());
    }
    (total, first.cloned())
}
