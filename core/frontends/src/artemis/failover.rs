//! Tells a client where to fail over.
//!
//! The client's *topology* is a set of members, each with a primary and a backup address. The
//! client spreads new connections over the primaries, which would bypass a balancer and split a
//! pool of XA connections. So the primary of every member is the address that the client has
//! dialed, and each other server is the backup of one member. The client dials a backup only when
//! it cannot connect to the primary.
//!
//! A client that has a topology ignores the other addresses of its URL. So a node that knows no
//! backup withdraws its own member.

use super::shared::Shared;
use crate::failover::{dialed_member, is_in_scope, servers_for};
use packhorse_artemis::{Connector, PING_CHANNEL, Packet, Topology, VERSION};
use packhorse_engine::options::HostPort;
use packhorse_session::links::Broker;
use packhorse_session::session::Peer;

/// How long a client tries to connect to a backup. With its default of a minute, a backup behind a
/// firewall would keep it from returning to the primary.
const CONNECT_TIMEOUT_MS: u32 = 2_000;

/// A client's subscription to the topology.
pub(super) struct Subscription {
    version: i32,
    /// The id of the latest event. The client ignores an update unless its id is higher.
    event: i64,
    /// The backups that were last announced, best first.
    backups: Vec<HostPort>,
    /// The number of members that the client knows. Member 0 has this node's id.
    members: usize,
}

impl Subscription {
    /// Answers a subscription with this node alone.
    pub(super) fn open(broker: &Broker<'_>, shared: &mut Shared, version: i32) -> Subscription {
        let mut subscription = Subscription {
            version: version.min(VERSION),
            event: 0,
            backups: Vec::new(),
            members: 1,
        };
        subscription.announce(broker, shared, 0, None);
        subscription
    }

    /// Announces the backups to a client that has logged in, if they have changed.
    pub(super) fn update(&mut self, broker: &Broker<'_>, shared: &mut Shared, is_encrypted: bool) {
        let peer = &shared.session.peer;
        if !peer.is_authenticated {
            return;
        }
        let backups = backups_for(broker, peer, is_encrypted);
        if backups.is_empty() && self.backups.is_empty() {
            return self.withdraw(broker, shared);
        }
        if backups.is_empty() || backups == self.backups {
            return;
        }

        // A client without `ha=true` never removes a member, so spare members repeat a backup.
        self.members = self.members.max(backups.len());

        // Member 0 comes last, because the client tries the latest backup first, and takes the
        // latest id for that of its node.
        for member in (0..self.members).rev() {
            let HostPort { host, port } = &backups[member % backups.len()];
            let backup =
                Connector::new(host, *port, is_encrypted).with_connect_timeout(CONNECT_TIMEOUT_MS);
            self.announce(broker, shared, member, None);
            self.announce(broker, shared, member, Some(backup));
        }
        self.backups = backups;
    }

    /// Empties the client's topology, if another process could serve the client.
    fn withdraw(&mut self, broker: &Broker<'_>, shared: &mut Shared) {
        let is_alone = !broker.env().network.has_other_servers();
        // The resource adapter can be set to reconnect whenever a member leaves.
        let is_plain_jms = shared.is_jms && !shared.is_resource_adapter;
        if is_alone || !is_plain_jms || self.members == 0 {
            return;
        }

        self.members = 0;
        let member = Topology {
            has_left: true,
            ..self.next_update(broker, &shared.session.peer, 0)
        };
        shared.write(PING_CHANNEL, &Packet::Topology { member });
    }

    /// Sends the client a topology update for one member.
    ///
    /// The update never names a primary. If it has no `backup` either, the client takes the address
    /// that it dialed as the member's primary.
    fn announce(
        &mut self,
        broker: &Broker<'_>,
        shared: &mut Shared,
        member: usize,
        backup: Option<Connector>,
    ) {
        let member = Topology {
            backup,
            ..self.next_update(broker, &shared.session.peer, member)
        };
        shared.write(PING_CHANNEL, &Packet::Topology { member });
    }

    fn next_update(&mut self, broker: &Broker<'_>, peer: &Peer, member: usize) -> Topology {
        let env = broker.env();
        let mut node = format!("{:032x}", u128::from_be_bytes(env.id.0));

        // The connections of a factory share one topology, and the members of a set have one id.
        if env.network.replica_set.is_some() {
            node = format!("{node}-{}", dialed_member(broker, peer));
        }
        if member > 0 {
            node = format!("{node}-{member}");
        }

        self.event = env.wall_ms.max(self.event + 1);
        Topology {
            node,
            event: self.event,
            is_last: true,
            version: self.version,
            ..Topology::default()
        }
    }
}

/// Returns the addresses that a client may fail over to, best first.
fn backups_for(broker: &Broker<'_>, peer: &Peer, is_encrypted: bool) -> Vec<HostPort> {
    let env = broker.env();
    if !env.network.has_core_failover() {
        return Vec::new();
    }

    // The list from a shared database also has the standbys.
    if !env.network.failover_servers.is_empty() {
        let servers = servers_for(broker, peer, is_encrypted);
        return servers.map(|server| server.address.clone()).collect();
    }

    // A TLS client could not verify a standby under an address that nobody has advertised.
    let mut backups = Vec::new();
    if !is_encrypted {
        backups.clone_from(&env.network.standbys);
    }

    if let Some(cluster) = &env.network.cluster
        && cluster.tls.is_some() == is_encrypted
    {
        let nodes = env.members.others.values();
        backups.extend(nodes.filter_map(|node| node.advertised.clone()));
    }

    backups.retain(|address| is_in_scope(&address.host, &peer.address));
    backups
}
