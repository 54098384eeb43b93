//! Turns the broker's reports into bridges, lanes and the cluster.

use packhorse_api::catalog::{CatalogLog, LogMember};
use packhorse_api::network::{Bridge, Cluster, ClusterPeer, ClusterStatus, Lane, Progress};
use packhorse_broker::{
    BridgeReport, ClusterReport, LaneReport, LinkState, LogReport, PeerReport, Stall, Traffic,
};

fn progress(state: LinkState, stall: Option<Stall>, traffic: Traffic) -> Progress {
    let (reason_code, reason) = stall.map(|stall| (stall.code.into(), stall.text)).unzip();
    Progress {
        state: state.as_str().into(),
        reason,
        reason_code,
        lanes: traffic.lanes,
        stalled: traffic.stalled,
        backlog: traffic.backlog,
        moving: traffic.moving,
        sent_total: traffic.sent_total,
        confirmed_total: traffic.confirmed_total,
        received_total: traffic.received_total,
        refused_total: traffic.refused_total,
        reclaimed_total: traffic.reclaimed_total,
        last_progress_ms: traffic.last_progress_ms,
    }
}

pub(super) fn bridge(report: BridgeReport) -> Bridge {
    let definition = report.definition;
    let scheme = if definition.tls.is_some() {
        "amqps"
    } else {
        "amqp"
    };

    let peer = format!("{scheme}://{}", definition.address_list());
    let tls = definition.tls.unwrap_or_default();
    Bridge {
        name: definition.name,
        peer,
        include: definition.include,
        exclude: definition.exclude,
        mode: definition.mode.as_str().into(),
        direction: definition.direction.as_str().into(),
        protocol: definition.protocol.as_str().into(),
        max_hops: definition.max_hops,
        window: definition.window,
        prefer_local: definition.prefer_local,
        user: definition.user,
        ca_file: tls.ca_file,
        cert_file: tls.cert_file,
        key_file: tls.key_file,
        address_prefix: definition.address_prefix,
        hostname: definition.hostname,
        enabled: definition.enabled,
        origin: if report.from_config { "file" } else { "api" }.into(),
        runs_on: report.node,
        negotiated_protocol: report.protocol.map(|protocol| protocol.as_str().into()),
        peer_name: report.peer_name,
        connects_total: report.connects_total,
        progress: progress(report.state, report.stall, report.traffic),
    }
}

pub(super) fn lane(report: LaneReport) -> Lane {
    let LaneReport {
        id,
        queue,
        outgoing,
        peer,
        bridge,
        state,
        stall,
        epoch,
        credit,
        traffic,
        ..
    } = report;

    let direction = if outgoing { "out" } else { "in" }.into();
    Lane {
        id,
        queue,
        direction,
        peer,
        bridge,
        epoch,
        credit,
        progress: progress(state, stall, traffic),
    }
}

pub(super) fn cluster(report: ClusterReport) -> Cluster {
    let ClusterReport {
        name,
        node,
        advertise,
        draining,
        drained,
        drain_obstacle,
        messages,
        peers,
        ..
    } = report;

    let advertise = advertise.map(|address| address.to_string());
    let peers = peers.into_iter().map(peer).collect();
    Cluster {
        name,
        node,
        advertise,
        draining,
        drained,
        drain_obstacle,
        messages,
        peers,
    }
}

pub(super) fn cluster_status(mut report: ClusterReport) -> ClusterStatus {
    let log = std::mem::take(&mut report.log);
    ClusterStatus {
        log: report.name.is_some().then(|| catalog_log(log)),
        cluster: cluster(report),
    }
}

fn catalog_log(mut report: LogReport) -> CatalogLog {
    packhorse_model::sort_by_key(&mut report.members, |member| member.name.clone());
    let members = report.members.into_iter().map(|member| LogMember {
        node: member.name,
        // The rest of the API writes broker ids with hyphens.
        broker_id: uuid::Uuid::try_parse(&member.broker).map_or(member.broker, |id| id.to_string()),
        voter: member.is_voter,
        current: member.is_current,
        stopped: member.is_stopped,
        lag: member.lag,
    });

    CatalogLog {
        id: (report.id != 0).then(|| format!("{:016x}", report.id)),
        position: report.position,
        leader: report.leader,
        has_majority: report.has_majority,
        current: report.is_current,
        upgrading: report.is_upgrading,
        members: members.collect(),
    }
}

fn peer(report: PeerReport) -> ClusterPeer {
    ClusterPeer {
        node: report.node,
        broker_id: report
            .broker
            .map(|id| uuid::Uuid::from_bytes(id.0).to_string()),
        address: report.address.map(|address| address.to_string()),
        progress: progress(report.state, report.stall, report.traffic),
    }
}
