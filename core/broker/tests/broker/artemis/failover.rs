//! What a client learns about the other nodes of a cluster.

use super::client::*;
use crate::any_node::xa::{clusters, isolate};
use crate::world::World;
use packhorse_artemis::{PING_CHANNEL, Packet, VERSION};
use std::collections::BTreeMap;

fn subscribe(world: &mut World) -> Core {
    let mut core = Core::dial(world);
    core.channel = PING_CHANNEL;
    let subscription = Packet::SubscribeTopology {
        is_server: false,
        version: VERSION,
    };
    core.tell(world, subscription);
    core.read(world);
    core
}

/// Returns the host of each member's backup, beginning with the member for the node itself.
fn backups(core: &Core) -> Vec<&str> {
    let mut members = BTreeMap::new();
    for member in &core.topology {
        assert_eq!(member.primary, None, "a primary would bypass a balancer");
        if let Some(backup) = &member.backup {
            members.insert(&member.node, backup.name.as_str());
        }
    }
    members.into_values().collect()
}

#[test]
fn a_client_learns_the_other_nodes_as_backups_after_its_login() {
    clusters(3, |mesh| {
        let mut core = subscribe(&mut mesh[2]);
        assert!(backups(&core).is_empty());

        core.open_session(&mut mesh[2], Mode::AutoCommit);
        assert_eq!(backups(&core), ["a", "b"]);

        // The client compares this id in `isSameRM`.
        let own = core.topology.iter().rfind(|member| member.backup.is_none());
        assert_eq!(own.unwrap().node, core.topology[0].node);
    });
}

#[test]
fn a_backup_that_is_lost_is_replaced() {
    clusters(3, |mesh| {
        let mut core = subscribe(&mut mesh[2]);
        core.open_session(&mut mesh[2], Mode::AutoCommit);

        isolate(mesh, 0);
        mesh.pass(15_000);
        core.read(&mut mesh[2]);
        assert_eq!(backups(&core), ["b", "b"]);
    });
}

#[test]
fn a_node_that_advertises_no_host_or_loopback_is_no_backup_for_a_remote_client() {
    for host in ["", "127.0.0.1"] {
        clusters(3, |mesh| {
            let cluster = mesh.options[1].network.cluster.as_mut().unwrap();
            cluster.advertise.as_mut().unwrap().host = host.into();
            mesh.crash(1);
            mesh.pass(5_000);

            let mut core = subscribe(&mut mesh[2]);
            core.open_session(&mut mesh[2], Mode::AutoCommit);
            assert_eq!(backups(&core), ["a"]);
        });
    }
}

#[test]
fn a_setting_keeps_the_other_nodes_from_a_client() {
    clusters(2, |mesh| {
        mesh.options[1]
            .network
            .cluster
            .as_mut()
            .unwrap()
            .core_failover = false;
        mesh.crash(1);
        mesh.pass(1_000);

        let mut core = subscribe(&mut mesh[1]);
        core.open_session(&mut mesh[1], Mode::AutoCommit);
        assert!(backups(&core).is_empty());
    });
}

#[test]
fn without_a_backup_a_jms_client_is_left_with_the_addresses_of_its_url() {
    clusters(2, |mesh| {
        let cluster = mesh.options[1].network.cluster.as_mut().unwrap();
        cluster.advertise.as_mut().unwrap().host = String::new();
        mesh.crash(1);
        mesh.pass(5_000);

        let mut core = subscribe(&mut mesh[0]);
        core.open_session(&mut mesh[0], Mode::AutoCommit);
        core.announce_jms(&mut mesh[0]);
        mesh.pass(15_000);
        core.read(&mut mesh[0]);

        let departures = Vec::from_iter(core.topology.iter().map(|member| member.has_left));
        assert_eq!(departures, [false, true]);
        assert_eq!(core.topology[0].node, core.topology[1].node);
    });
}
