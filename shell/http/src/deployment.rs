//! Describes which processes serve this broker, and whether one more may stop.
//!
//! The status, the console and RabbitMQ's API read this description, so that none of them has to
//! know how each kind of deployment counts its processes.

use crate::api::{App, ready};
use crate::problem::Problem;
use crate::{Node, Phase, network};
use packhorse_api::catalog::LogMember;
use packhorse_api::deployment::{Deployment, DeploymentKind, Process, ProcessRole};
use packhorse_api::network::{ClusterPeer, ClusterStatus};
use packhorse_api::replicas::{ReplicaRole, ReplicaSetStatus};
use packhorse_api::status::Redundancy;
use std::net::SocketAddr;

/// Describes the deployment. Fails while a broker that may be in a cluster recovers.
pub(crate) async fn describe(app: &App) -> Result<Deployment, Problem> {
    let node = &*app.node;
    if let Some(set) = node.replica_set() {
        return Ok(of_replica_set(set.status()));
    }

    let is_standby = node.phase() == Phase::Standby;
    if !is_standby {
        ready(app)?;
    }

    let has_database = node.database.get().is_some();
    let own = if has_database {
        let redundancy = node.redundancy().map(|(_, redundancy)| redundancy);
        of_database(&node.name, redundancy.unwrap_or_default(), is_standby)
    } else {
        of_single_broker(node)
    };

    // A standby has no shards to ask, and a gateway that is embedded without the runtime gets no
    // commands for clusters.
    if is_standby || node.monitoring.get().is_none() {
        return Ok(own);
    }

    // Every node on a database is in a cluster, if only with itself.
    let status = network::cluster_status(app).await?;
    match status.cluster.name.clone() {
        Some(name) if has_database && status.cluster.peers.is_empty() => {
            Ok(Deployment { name, ..own })
        }
        Some(name) => Ok(of_cluster(name, status, own.processes)),
        None => Ok(own),
    }
}

fn process(name: &str, address: Option<String>, role: ProcessRole, up: bool) -> Process {
    Process {
        name: name.into(),
        address,
        role,
        up,
        quorum_critical: false,
        free_bytes: None,
    }
}

fn of_single_broker(node: &Node) -> Deployment {
    let listeners = node.amqp.get();
    let listener = listeners.and_then(|amqp| amqp.plain.first().or(amqp.tls.first()));
    let address = listener.map(SocketAddr::to_string);

    Deployment {
        kind: DeploymentKind::Single,
        name: node.name.clone(),
        tolerated_failures: 0,
        processes: vec![process(&node.name, address, ProcessRole::Active, true)],
    }
}

fn of_replica_set(set: ReplicaSetStatus) -> Deployment {
    let mut processes = Vec::new();
    for member in set.members {
        let (role, up) = match member.role {
            ReplicaRole::Leader => (ProcessRole::Leader, true),
            ReplicaRole::Follower => (ProcessRole::Follower, true),
            ReplicaRole::Unreachable => (ProcessRole::Follower, false),
            _ => (ProcessRole::CatchingUp, true),
        };

        let votes = up && role != ProcessRole::CatchingUp;
        processes.push(Process {
            quorum_critical: votes && set.tolerated_failures == 0,
            free_bytes: member.free_bytes,
            ..process(&member.name, Some(member.address), role, up)
        });
    }

    // A set has no name of its own, and that of its leader would change with each election.
    let first = processes.first();
    Deployment {
        kind: DeploymentKind::ReplicaSet,
        name: first.map_or(set.name, |member| member.name.clone()),
        tolerated_failures: set.tolerated_failures,
        processes,
    }
}

fn of_database(name: &str, redundancy: Redundancy, is_standby: bool) -> Deployment {
    let has_holder = !is_standby || redundancy.lease_remaining_ms > 0;
    let holder = process(name, redundancy.holder, ProcessRole::Active, has_holder);

    let mut processes = vec![holder];
    for address in redundancy.standbys {
        processes.push(process(name, Some(address), ProcessRole::Standby, true));
    }
    // The database may be unavailable, or may not list this process yet.
    if is_standby && processes.len() == 1 {
        processes.push(process(name, None, ProcessRole::Standby, true));
    }

    let up = processes.iter().filter(|process| process.up).count();
    Deployment {
        kind: DeploymentKind::HighAvailability,
        name: name.into(),
        tolerated_failures: up.saturating_sub(1) as u64,
        processes,
    }
}

/// `processes` has those of this node, beginning with the active one.
fn of_cluster(name: String, status: ClusterStatus, mut processes: Vec<Process>) -> Deployment {
    if let Some(address) = status.cluster.advertise {
        processes[0].address = Some(address);
    }
    processes.extend(status.cluster.peers.into_iter().filter_map(other_node));

    let members = status.log.map(|log| log.members).unwrap_or_default();
    let mut deployment = Deployment {
        kind: DeploymentKind::Cluster,
        name,
        tolerated_failures: 0,
        processes,
    };
    apply_quorum(&mut deployment, &members);
    deployment
}

/// Returns `None` for a seed at which no node has answered.
fn other_node(peer: ClusterPeer) -> Option<Process> {
    let up = peer.progress.state == "up";
    Some(process(&peer.node?, peer.address, ProcessRole::Active, up))
}

/// Works out which nodes the catalog's majority needs. No queue is replicated, so none has a quorum
/// of its own.
fn apply_quorum(cluster: &mut Deployment, members: &[LogMember]) {
    let voters = Vec::from_iter(members.iter().filter(|member| member.voter));
    if voters.is_empty() {
        // Nodes on a database need no majority.
        let up = cluster.nodes().filter(|node| node.up).count();
        cluster.tolerated_failures = up.saturating_sub(1) as u64;
        return;
    }

    let mut available = voters.clone();
    available.retain(|voter| {
        let is_up = cluster.node(&voter.node).is_some_and(|node| node.up);
        is_up && voter.current && !voter.stopped
    });
    let majority = voters.len() / 2 + 1;
    cluster.tolerated_failures = available.len().saturating_sub(majority) as u64;

    for process in &mut cluster.processes {
        let votes = process.up && voters.iter().any(|voter| voter.node == process.name);
        let others = available.iter().filter(|voter| voter.node != process.name);
        process.quorum_critical = votes && members.len() > 1 && others.count() < majority;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(node: &str) -> LogMember {
        LogMember {
            node: node.into(),
            broker_id: String::new(),
            voter: true,
            current: true,
            stopped: false,
            lag: 0,
        }
    }

    fn non_voter(node: &str) -> LogMember {
        LogMember {
            voter: false,
            ..voter(node)
        }
    }

    /// Returns the tolerated failures and the names of the critical nodes, if `down` is unreachable.
    fn quorum(members: &[LogMember], down: &str) -> (u64, String) {
        let node = |name: &str| process(name, None, ProcessRole::Active, name != down);
        let mut cluster = Deployment {
            kind: DeploymentKind::Cluster,
            name: String::new(),
            tolerated_failures: 0,
            processes: members.iter().map(|member| node(&member.node)).collect(),
        };
        apply_quorum(&mut cluster, members);

        let critical = cluster.nodes().filter(|node| node.quorum_critical);
        let names = critical.map(|node| node.name.as_str()).collect();
        (cluster.tolerated_failures, names)
    }

    #[test]
    fn a_voter_is_critical_if_the_rest_is_no_majority() {
        let three = ["a", "b", "c"].map(voter);
        assert_eq!(quorum(&three[..1], ""), (0, "".into()));
        assert_eq!(quorum(&three[..2], ""), (0, "ab".into()));
        assert_eq!(quorum(&three, ""), (1, "".into()));
        assert_eq!(quorum(&three, "c"), (0, "ab".into()));
        assert_eq!(quorum(&[non_voter("a"), voter("b")], ""), (0, "b".into()));

        let mut one_behind = three;
        one_behind[2].current = false;
        assert_eq!(quorum(&one_behind, ""), (0, "ab".into()));
    }

    #[test]
    fn nodes_on_a_database_need_no_majority() {
        assert_eq!(quorum(&["a", "b", "c"].map(non_voter), "c"), (1, "".into()));
    }

    #[test]
    fn a_pair_tolerates_a_failure_while_both_processes_run() {
        let pair = |lease_remaining_ms| {
            let redundancy = Redundancy {
                holder: Some("first:5672".into()),
                standbys: vec!["second:5672".into()],
                lease_remaining_ms,
                ..Redundancy::default()
            };
            of_database("shop", redundancy, true)
        };

        assert_eq!(pair(900).tolerated_failures, 1);
        assert_eq!(pair(900).nodes().count(), 1);
        assert_eq!(pair(0).tolerated_failures, 0);
        assert_eq!(pair(0).processes[0].state(), "down");
    }
}
