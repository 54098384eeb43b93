//! The members of a replica set, the map of cluster nodes and bridges, and the state of each lane.

use super::table::Table;
use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::catalog::CatalogLog;
use packhorse_api::deployment::{Deployment, DeploymentKind, Process, ProcessRole};
use packhorse_api::network::{Bridge, BridgePage, Cluster, ClusterStatus, Lane, Progress};
use packhorse_api::nodes::{NODE, items};
use packhorse_api::{Response, field};
use packhorse_model::{SortedMap, sort_by_key};

/// The height that the map gives each neighbor, in SVG units.
const ROW_HEIGHT: usize = 76;

/// How the page shows the state of a lane, a bridge, a node or a process.
trait Badge {
    fn label(&self) -> &str;

    fn tone(&self) -> &'static str;
}

impl Badge for Progress {
    fn label(&self) -> &str {
        match self.state.as_str() {
            "up" if self.stalled > 0 => "stalled",
            "disabled" => "stopped",
            state => state,
        }
    }

    fn tone(&self) -> &'static str {
        match self.label() {
            "up" => "good",
            "stopped" => "",
            _ => "bad",
        }
    }
}

impl Badge for Process {
    fn label(&self) -> &str {
        self.state()
    }

    fn tone(&self) -> &'static str {
        match self.role {
            _ if !self.up => "bad",
            ProcessRole::CatchingUp => "warn",
            _ => "good",
        }
    }
}

/// Adds a lane's statistics to a sum. The sum keeps its state, because lanes that are not up come
/// first.
fn add(sum: &mut Progress, lane: &Progress) {
    sum.lanes += lane.lanes;
    sum.backlog += lane.backlog;
    sum.moving += lane.moving;
    sum.confirmed_total += lane.confirmed_total;
    sum.received_total += lane.received_total;
}

/// Another broker, and how it is connected to this one.
struct Neighbor<'a> {
    name: &'a str,
    connection: String,
    /// Set if this broker defines the bridge.
    bridge: Option<&'a Bridge>,
    progress: Progress,
}

#[derive(Template)]
#[template(path = "network.html")]
struct Network<'a> {
    visit: &'a Visit,
    deployment: Deployment,
    cluster: &'a Cluster,
    catalog: Option<CatalogLog>,
    neighbors: Vec<Neighbor<'a>>,
    lanes: Vec<&'a Lane>,
    /// The bridges of other nodes, each with its node.
    elsewhere: Vec<(String, Bridge)>,
    table: Table<'a>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let ClusterStatus { cluster, log } = visit.get(routes::get_cluster()).await?;
    let own_bridges = routes::list_bridges()
        .largest_pages()
        .query("cluster", "false");
    let bridges = visit.list_all(own_bridges).await?;
    let elsewhere = bridges_of_other_nodes(visit).await?;

    let mut lanes = visit.list_all(routes::list_lanes().largest_pages()).await?;
    sort_by_key(&mut lanes, |lane| lane.progress.label() == "up");
    let mut table = Table::new(visit);
    let neighbors = neighbors(&cluster, &bridges, &lanes);
    let matching = lanes
        .iter()
        .filter(|lane| table.matches(&[&lane.queue, &lane.peer]))
        .collect();
    let lanes = table.sorted_page(
        matching,
        |Lane { progress, .. }: &&Lane, column| match column {
            "backlog" => progress.backlog,
            "moving" => progress.moving,
            "sent" => progress.confirmed_total,
            "received" => progress.received_total,
            _ => 0,
        },
    );

    let content = Network {
        visit,
        deployment: crate::deployment::describe(&visit.console.app).await?,
        cluster: &cluster,
        catalog: log,
        elsewhere,
        neighbors,
        lanes,
        table,
    };
    Ok(Page::new("Network", &content))
}

/// Returns the bridges that other nodes run, each with the name of its node.
async fn bridges_of_other_nodes(visit: &Visit) -> Result<Vec<(String, Bridge)>, Problem> {
    let reply = visit
        .call_for_json(routes::list_bridges().largest_pages())
        .await?;

    let mut bridges = Vec::new();
    for item in items(&reply[field!(BridgePage.bridges)]) {
        if let Some(node) = item[NODE].as_str()
            && node != visit.console.app.node.name
            && let Ok(bridge) = Bridge::from_json(item)
        {
            bridges.push((node.into(), bridge));
        }
    }
    Ok(bridges)
}

fn neighbors<'a>(
    cluster: &'a Cluster,
    bridges: &'a [Bridge],
    lanes: &'a [Lane],
) -> Vec<Neighbor<'a>> {
    let nodes = cluster.peers.iter().map(|node| Neighbor {
        name: node
            .node
            .as_deref()
            .or(node.address.as_deref())
            .unwrap_or("unknown"),
        connection: "cluster node".into(),
        bridge: None,
        progress: node.progress.clone(),
    });

    let own = bridges.iter().map(|bridge| Neighbor {
        name: bridge.peer_name.as_ref().unwrap_or(&bridge.peer),
        connection: format!("bridge {}, {}", bridge.name, bridge.direction),
        bridge: Some(bridge),
        progress: bridge.progress.clone(),
    });

    // Bridges that other brokers define are known only through their lanes.
    let mut foreign: SortedMap<(&str, &str), Progress> = SortedMap::new();
    for lane in lanes {
        if let Some(name) = lane.bridge.as_deref()
            && bridges.iter().all(|own| own.name != name)
        {
            foreign
                .entry((&lane.peer, name))
                .and_modify(|sum| add(sum, &lane.progress))
                .or_insert_with(|| lane.progress.clone());
        }
    }

    let foreign = foreign
        .into_iter()
        .map(|((name, bridge), progress)| Neighbor {
            name,
            connection: format!("its bridge {bridge}"),
            bridge: None,
            progress,
        });
    nodes.chain(own).chain(foreign).collect()
}
