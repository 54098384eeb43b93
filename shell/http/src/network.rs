//! `/api/v1/bridges`, `/api/v1/lanes` and `/api/v1/cluster`.

mod definition;
mod shapes;
mod url;

pub use definition::{check_tls_files, parse_bridge};
pub use url::{PeerUrl, has_credentials};

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if, ready, refusal};
use crate::arguments::{Arguments, Body};
use crate::erased::blocking;
use crate::problem::Problem;
use crate::queues;
use crate::request::{ApiRequest, next_cursor};
use axum::Json;
use axum::extract::State;
use packhorse_api::network::{
    AbandonArguments, Abandoned, Bridge, BridgeArguments, BridgePage, Cluster, ClusterStatus,
    Discarded, Lane, LanePage, NodeRemoval, RemoveArguments, RemovedBridge,
};
use packhorse_broker::{
    BridgeReport, ClusterReport, Command, LaneFilter, LinkState, NetworkCommand, NetworkReply,
    Reply,
};
use std::time::{Duration, Instant};

/// How long one request waits for the removal of a node, and how often it looks.
const REMOVAL_WAIT: Duration = Duration::from_secs(2);
const REMOVAL_POLL: Duration = Duration::from_millis(100);

/// Refuses a misplaced URL, whose password would be shown wherever the name is.
fn not_a_url(name: String) -> Result<String, Problem> {
    if has_credentials(&name) {
        return Err(Problem::bad(
            "invalid-name",
            "the name of a bridge or peer must not be a URL",
        ));
    }
    Ok(name)
}

/// Shard 0 answers for the whole node.
async fn ask(app: &App, command: NetworkCommand) -> Result<NetworkReply, Problem> {
    match app.ask(Command::Network(command)).await? {
        Reply::Network(reply) => Ok(reply),
        other => Err(refusal(other)),
    }
}

/// Fails unless the broker serves, and has joined any cluster that it is in.
pub(crate) async fn check_ready(app: &App) -> Result<(), Problem> {
    ask(app, NetworkCommand::CheckReady).await.map(drop)
}

/// Returns the fields from which [`parse_bridge`] restores a bridge, without its name and password.
pub(crate) fn bridge_fields(
    definition: packhorse_broker::Bridge,
) -> serde_json::Map<String, serde_json::Value> {
    let report = BridgeReport {
        definition,
        ..BridgeReport::default()
    };
    let mut fields = packhorse_api::to_json(&shapes::bridge(report))
        .as_object()
        .cloned()
        .unwrap_or_default();
    fields.retain(|key, _| {
        key != packhorse_api::field!(Bridge.name) && BridgeArguments::rule(key).is_some()
    });
    fields
}

pub(crate) async fn bridges(app: &App) -> Result<Vec<BridgeReport>, Problem> {
    bridge_reports(app, NetworkCommand::BridgeList).await
}

pub(crate) async fn bridge_reports(
    app: &App,
    command: NetworkCommand,
) -> Result<Vec<BridgeReport>, Problem> {
    match ask(app, command).await? {
        NetworkReply::Bridges(bridges) => Ok(bridges),
        _ => Err(Problem::unexpected_reply()),
    }
}

async fn bridge(app: &App, command: NetworkCommand) -> StatusAnswer<Bridge> {
    let NetworkReply::Bridge { bridge, new } = ask(app, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    created_if(new, shapes::bridge(*bridge))
}

async fn lanes(app: &App, filter: LaneFilter) -> Result<LanePage, Problem> {
    let NetworkReply::Lanes { lanes, more } = ask(app, NetworkCommand::LaneList(filter)).await?
    else {
        return Err(Problem::unexpected_reply());
    };
    let next = next_cursor(&lanes, more, |lane| &lane.id);
    Ok(LanePage {
        lanes: lanes.into_iter().map(shapes::lane).collect(),
        next,
    })
}

pub(crate) async fn cluster(app: &App, command: NetworkCommand) -> Result<ClusterReport, Problem> {
    match ask(app, command).await? {
        NetworkReply::Cluster(report) => Ok(*report),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// List bridges in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/bridges",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = BridgePage, description = "One page of the bridges that this broker dials"))
))]
pub(crate) async fn list_bridges(State(app): Shared, request: ApiRequest) -> Answer<BridgePage> {
    request.query.allow(&["limit", "after"])?;
    let limit = request.query.limit()?;
    let mut reports = bridges(&app).await?;
    reports.retain(|report| Some(&report.definition.name) > request.query.get("after"));

    let next = (reports.len() > limit).then(|| reports[limit - 1].definition.name.clone());
    Ok(Json(BridgePage {
        bridges: reports
            .into_iter()
            .take(limit)
            .map(shapes::bridge)
            .collect(),
        next,
    }))
}

/// Get a bridge
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/bridges/{bridge}",
    params(("bridge" = String, Path, description = "Name of the bridge")),
    responses((status = 200, body = Bridge, description = "Definition, state and statistics"))
))]
pub(crate) async fn get_bridge(State(app): Shared, request: ApiRequest) -> StatusAnswer<Bridge> {
    request.query.allow(&[])?;
    bridge(&app, NetworkCommand::BridgeGet(not_a_url(request.name()?)?)).await
}

/// Create or replace a bridge
///
/// The bridge connects in the background. A bridge from the configuration file cannot be replaced here.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/bridges/{bridge}",
    params(("bridge" = String, Path, description = "Name of the bridge")),
    request_body = BridgeArguments,
    responses(
        (status = 200, body = Bridge, description = "The new definition is durable"),
        (status = 201, body = Bridge, description = "The bridge was created and is durable"),
    )
))]
pub(crate) async fn put_bridge(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> StatusAnswer<Bridge> {
    request.query.allow(&[])?;
    let definition =
        definition::into_bridge(BridgeArguments::parse(body)?, &not_a_url(request.name()?)?);
    let definition = definition.map_err(|detail| Problem::bad("invalid-argument", detail))?;
    let packhorse_broker::Bridge {
        direction,
        peer,
        include,
        exclude,
        tls,
        ..
    } = &definition;

    request.caller.record_change(format!(
        "{} {peer}, include {include:?}, exclude {exclude:?}",
        direction.as_str()
    ));
    if let Some(tls) = tls.clone() {
        let checked = blocking(move || check_tls_files(&tls)).await;
        checked
            .ok_or_else(Problem::unexpected_reply)?
            .map_err(|detail| Problem::bad("invalid-argument", detail))?;
    }
    bridge(&app, NetworkCommand::BridgePut(Box::new(definition))).await
}

/// Remove a bridge
///
/// Without `force`, this is refused while topic messages wait for the bridge. Messages of queues stay in their queues.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/bridges/{bridge}",
    params(
        ("bridge" = String, Path, description = "Name of the bridge"),
        ("force" = Option<bool>, Query, description = "Discard the topic messages that wait for the bridge"),
    ),
    responses((status = 200, body = RemovedBridge, description = "The removal is durable"))
))]
pub(crate) async fn delete_bridge(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<RemovedBridge> {
    request.query.allow(&["force"])?;
    let (force, _) = queues::forced(&request)?;
    let name = not_a_url(request.name()?)?;
    let held = match ask(&app, NetworkCommand::BridgeGet(name.clone())).await? {
        NetworkReply::Bridge { bridge, .. } if bridge.state != LinkState::Up => {
            bridge.traffic.moving
        }
        _ => 0,
    };

    let command = if force {
        NetworkCommand::BridgeForceRemove
    } else {
        NetworkCommand::BridgeRemove
    };
    let reply = ask(&app, command(name.clone())).await?;
    let discarded = record_discarded(&request.caller, &reply);
    Ok(Json(RemovedBridge {
        name,
        held,
        discarded,
    }))
}

/// Returns how many messages a command has discarded, and adds that to the audit log.
fn record_discarded(caller: &Caller, reply: &NetworkReply) -> u64 {
    let NetworkReply::Discarded(messages) = *reply else {
        return 0;
    };
    caller.record_change(format!("discarded {messages} messages"));
    messages
}

/// Start a bridge
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/bridges/{bridge}/start",
    params(("bridge" = String, Path, description = "Name of the bridge")),
    responses((status = 200, body = Bridge, description = "The bridge is enabled, also after a restart"))
))]
pub(crate) async fn start_bridge(State(app): Shared, request: ApiRequest) -> StatusAnswer<Bridge> {
    set_enabled(&app, &request, true).await
}

/// Stop a bridge
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/bridges/{bridge}/stop",
    params(("bridge" = String, Path, description = "Name of the bridge")),
    responses((status = 200, body = Bridge, description = "The bridge is disabled, also after a restart"))
))]
pub(crate) async fn stop_bridge(State(app): Shared, request: ApiRequest) -> StatusAnswer<Bridge> {
    set_enabled(&app, &request, false).await
}

async fn set_enabled(app: &App, request: &ApiRequest, enabled: bool) -> StatusAnswer<Bridge> {
    request.query.allow(&[])?;
    let name = not_a_url(request.name()?)?;
    bridge(app, NetworkCommand::BridgeEnable { name, enabled }).await
}

/// List lanes in id order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/lanes",
    params(
        ("queue" = Option<String>, Query, description = "Only the lanes of this queue"),
        ("bridge" = Option<String>, Query, description = "Only the lanes of this bridge"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = LanePage, description = "One page of incoming and outgoing lanes"))
))]
pub(crate) async fn list_lanes(State(app): Shared, request: ApiRequest) -> Answer<LanePage> {
    request
        .query
        .allow(&["queue", "bridge", "limit", "after"])?;

    let mut filter = LaneFilter {
        limit: Some(request.query.limit()?),
        after: request.query.get("after").cloned(),
        bridge: request.query.get("bridge").cloned(),
        ..LaneFilter::default()
    };
    if let Some(address) = request.query.get("queue") {
        ready(&app)?;
        filter.queue = Some(queues::resolve(&app, address).await?);
    }
    lanes(&app, filter).await.map(Json)
}

/// Get a lane
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/lanes/{id}",
    params(("id" = String, Path, description = "Id of the lane, or the name of a queue that has exactly one")),
    responses((status = 200, body = Lane, description = "State and statistics"))
))]
pub(crate) async fn get_lane(State(app): Shared, request: ApiRequest) -> Answer<Lane> {
    request.query.allow(&[])?;
    let id = request.name()?;
    let by_id = LaneFilter {
        id: Some(id.clone()),
        ..LaneFilter::default()
    };
    let by_queue = LaneFilter {
        queue: Some(id.clone()),
        ..LaneFilter::default()
    };

    // The path may also name a queue, if that has only one lane.
    for filter in [by_id, by_queue] {
        let mut found = lanes(&app, filter).await?.lanes;
        if found.len() > 1 {
            let detail = format!(
                "queue {id:?} has {} lanes; give the id from `packhorse lane list`",
                found.len()
            );
            return Err(Problem::conflict("lane-ambiguous", detail));
        }
        if let Some(lane) = found.pop() {
            return Ok(Json(lane));
        }
    }

    let detail = format!("there is no lane {id:?}; `packhorse lane list` shows the ids");
    Err(Problem::not_found("lane-not-found", detail))
}

/// Get the status of the cluster
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster",
    responses((status = 200, body = ClusterStatus, description = "This node, its peers and the catalog's log"))
))]
pub(crate) async fn get_cluster(State(app): Shared, request: ApiRequest) -> Answer<ClusterStatus> {
    request.query.allow(&[])?;
    cluster_status(&app).await.map(Json)
}

pub(crate) async fn cluster_status(app: &App) -> Result<ClusterStatus, Problem> {
    let report = cluster(app, NetworkCommand::ClusterStatus).await?;
    Ok(shapes::cluster_status(report))
}

/// Start moving all messages to other nodes
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/drain",
    responses((status = 200, body = Cluster, description = "Draining has begun; poll the status for `drained`"))
))]
pub(crate) async fn drain(State(app): Shared, request: ApiRequest) -> Answer<Cluster> {
    request.query.allow(&[])?;
    set_draining(&app, true).await
}

/// Stop draining
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/cluster/drain",
    responses((status = 200, body = Cluster, description = "The node keeps and accepts messages again"))
))]
pub(crate) async fn cancel_drain(State(app): Shared, request: ApiRequest) -> Answer<Cluster> {
    request.query.allow(&[])?;
    set_draining(&app, false).await
}

async fn set_draining(app: &App, draining: bool) -> Answer<Cluster> {
    let report = cluster(app, NetworkCommand::ClusterDrain(draining)).await?;
    crate::database::await_drain_record(&app.node, draining).await?;
    Ok(Json(shapes::cluster(report)))
}

impl Arguments for AbandonArguments {
    const RULES: &[(&str, &str)] = &[("peer", "a node name, bridge name or broker id")];
}

/// Abandon a lost peer
///
/// Messages that the peer has not confirmed become available here. Any that it had stored are duplicates.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/abandon-peer",
    params((
        "force" = Option<bool>, Query,
        description = "If the cluster has lost its majority for good, continue with the reachable nodes. The others must be stopped"
    )),
    request_body = AbandonArguments,
    responses((status = 200, body = Abandoned, description = "The decision is durable"))
))]
pub(crate) async fn abandon_peer(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<Abandoned> {
    request.query.allow(&["force"])?;
    let force = request.query.flag("force")?;
    let missing = || {
        Problem::bad(
            "invalid-argument",
            "peer is required: a node name, bridge name or broker id",
        )
    };
    let AbandonArguments { peer } = AbandonArguments::parse(body)?;
    let peer = peer.ok_or_else(missing).and_then(not_a_url)?;

    let command = if force {
        request
            .caller
            .record_change(format!("abandon {peer:.255} by force"));
        NetworkCommand::ForceAbandonPeer(peer.clone())
    } else {
        request.caller.record_change(format!("abandon {peer:.255}"));
        NetworkCommand::AbandonPeer(peer.clone())
    };

    match ask(&app, command).await? {
        NetworkReply::Abandoned { lanes, messages } => Ok(Json(Abandoned {
            peer,
            lanes,
            messages,
        })),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// Found the cluster, or continue it without its majority
///
/// Founds a new cluster although a node of `cluster.join` has not answered. If all members of a cluster are connected but have no majority, continues it from this node's definitions.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/bootstrap",
    responses((status = 200, body = Cluster, description = "The cluster has a majority"))
))]
pub(crate) async fn bootstrap(State(app): Shared, request: ApiRequest) -> Answer<Cluster> {
    request.query.allow(&[])?;
    ask(&app, NetworkCommand::Bootstrap).await?;

    let report = cluster(&app, NetworkCommand::ClusterStatus).await?;
    Ok(Json(shapes::cluster(report)))
}

/// Discard stranded topic messages
///
/// These are kept for subscriptions at a broker that no bridge or known node leads to; see the alarm `messages-stranded`.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/discard-stranded",
    responses((status = 200, body = Discarded, description = "The removal is durable"))
))]
pub(crate) async fn discard_stranded(State(app): Shared, request: ApiRequest) -> Answer<Discarded> {
    request.query.allow(&[])?;

    let reply = ask(&app, NetworkCommand::DiscardStranded).await?;
    let discarded = record_discarded(&request.caller, &reply);
    Ok(Json(Discarded { discarded }))
}

impl Arguments for RemoveArguments {
    const RULES: &[(&str, &str)] = &[("node", "a node name or broker id")];
}

/// Remove a node from the cluster
///
/// The node closes its clients' connections and drains, and then all nodes forget it. This continues after the response.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/remove",
    request_body = RemoveArguments,
    responses((status = 200, body = NodeRemoval, description = "The removal has begun; repeat the request until `removed`"))
))]
pub(crate) async fn remove_node(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<NodeRemoval> {
    request.query.allow(&[])?;
    let missing = || {
        Problem::bad(
            "invalid-argument",
            "node is required: a node name or broker id",
        )
    };
    let node = RemoveArguments::parse(body)?
        .node
        .ok_or_else(missing)
        .and_then(not_a_url)?;
    request.caller.record_change(format!("remove {node:.255}"));

    let started = Instant::now();
    loop {
        let NetworkReply::Removal { obstacle } =
            ask(&app, NetworkCommand::RemoveNode(node.clone())).await?
        else {
            return Err(Problem::unexpected_reply());
        };
        if obstacle.is_none() || started.elapsed() >= REMOVAL_WAIT {
            return Ok(Json(NodeRemoval {
                node,
                removed: obstacle.is_none(),
                obstacle,
            }));
        }
        tokio::time::sleep(REMOVAL_POLL).await;
    }
}
