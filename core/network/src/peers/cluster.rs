//! Discovery. Each node tells its peers whom it is connected to, so a new node needs to reach only
//! one seed.

use super::connection::{Connection, Stage};
use super::{Peers, host_port, node_flags};
use packhorse_engine::context::Context;
use packhorse_engine::mail::DialPlan;
use packhorse_engine::options::{Cluster, HostPort};
use packhorse_lane::wire::{Control, Frame, Member};
use packhorse_model::{BrokerId, SortedMap};
use std::sync::Arc;

impl Peers {
    /// Returns the seeds, the nodes that have connected before, and those that peers are connected
    /// to.
    pub(super) fn nodes_to_dial(&self, cx: &Context) -> Vec<(DialPlan, Option<BrokerId>)> {
        if self.apart_stall(cx).is_some() || self.node_flags.has(node_flags::FORGOTTEN) {
            return Vec::new();
        }
        let Some(cluster) = cx.network.cluster.clone().map(Arc::new) else {
            return Vec::new();
        };

        let known = self
            .known_members(&cluster)
            .filter_map(|id| Some((self.known[&id].address.as_ref()?, id)));
        let reported = self
            .connections
            .values()
            .flat_map(|connection| &connection.members);
        let others = reported
            .map(|member| (&member.address, member.broker))
            .chain(known);
        let others = others
            .filter(|(_, id)| *id != cx.storage.broker_id())
            .map(|(at, id)| (host_port(at), Some(id)));

        let all = cluster
            .seeds
            .iter()
            .chain(&cluster.discovered)
            .map(|seed| (seed.clone(), None))
            .chain(others);
        all.map(|(address, id)| (DialPlan::Node(address, cluster.clone()), id))
            .collect()
    }

    pub(super) fn known_members<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = BrokerId> + 'a {
        self.known
            .iter()
            .filter(|(_, peer)| peer.cluster.as_ref() == Some(&cluster.name))
            .map(|(id, _)| *id)
    }

    /// Returns the addresses of the connected nodes that advertise a host.
    pub(super) fn advertised_addresses(&self) -> SortedMap<BrokerId, HostPort> {
        let mut addresses = SortedMap::new();
        for connection in self.connections.values() {
            if connection.stage == Stage::Up
                && let Some(node) = connection.opened.member
                && let Some(hello) = &connection.hello
                && let Some(address @ (host, _)) = &hello.address
                && !host.is_empty()
            {
                addresses.insert(node, host_port(address));
            }
        }
        addresses
    }

    /// Tells all connected nodes about each other.
    pub(super) fn announce_members(&self, cx: &mut Context) {
        let nodes = || {
            self.connections
                .values()
                .filter(|connection| connection.stage == Stage::Up && connection.is_node())
        };
        let member = |connection: &Connection| {
            Some(Member {
                broker: connection.opened.member?,
                address: connection.advertised_address()?,
            })
        };

        let frame = Frame::Control(Control::Members(nodes().filter_map(member).collect()));
        for session in nodes().map(|connection| connection.opened.session) {
            cx.outbox.send(session.shard, session.frame(&frame));
        }
    }
}
