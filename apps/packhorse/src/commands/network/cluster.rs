//! `packhorse cluster`.

mod removal;

use super::{pause, progress_headings, with_progress};
use crate::client::http::{Answer, Method, body, call, get, request};
use crate::client::options::Online;
use crate::output::escape;
use crate::output::format::{count, count_is};
use crate::output::table::{Cell, Table};
use crate::{CommandResult, End};
use clap::Subcommand;
use packhorse_api::catalog::{Catalog, CatalogLog, LogMember, ResolveArguments};
use packhorse_api::network::{AbandonArguments, Abandoned, Cluster, ClusterStatus, Discarded};
use packhorse_runtime::parse_duration;
use std::time::{Duration, Instant};

const STATUS: &str = "/api/v1/cluster";
const DRAIN: &str = "/api/v1/cluster/drain";
const BOOTSTRAP: &str = "/api/v1/cluster/bootstrap";
const DISCARD: &str = "/api/v1/cluster/discard-stranded";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show this node, its connections to the other nodes, and the state of the catalog's log
    Status(Online),
    /// Move all messages of this node to other nodes, and wait until it can be shut down
    Drain {
        /// Fail if the node is not drained after this time, such as 10m; it keeps draining
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        timeout: Option<Duration>,
        /// Return as soon as draining has begun
        #[arg(long, conflicts_with = "timeout")]
        no_wait: bool,
        /// Stop draining
        #[arg(long, conflicts_with = "timeout")]
        cancel: bool,
        #[command(flatten)]
        online: Online,
    },
    /// Disconnect the clients of a node, drain it, and have all other nodes forget it
    Remove {
        /// Node name or broker id
        #[arg(value_name = "NODE")]
        name: String,
        /// Fail if the node is not removed after this time, such as 10m; the removal continues
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        timeout: Option<Duration>,
        #[command(flatten)]
        online: Online,
    },
    /// Forget a peer that will not return, and deliver here the messages that it has not confirmed
    ///
    /// They are flagged as redelivered, because the peer may have delivered them too.
    AbandonPeer {
        /// Node name, bridge name or broker id
        peer: String,
        /// If the cluster has lost its majority for good, continue with the nodes that are
        /// reachable; the others must be stopped
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        online: Online,
    },
    /// Found the cluster, or continue it without its majority
    ///
    /// Founds a new cluster although a node of cluster.join has not answered; make sure that it has
    /// no cluster already. If all members of a cluster are connected but have no majority, as after
    /// a restore, continues it from this node's definitions.
    Bootstrap(Online),
    /// Discard the topic messages that are kept for a broker which no bridge or known node leads to
    ///
    /// `packhorse status` lists them under the alarm `messages-stranded`.
    DiscardStranded(Online),
    /// Show the definitions that differ between nodes, and a digest of all definitions
    Catalog(Online),
    /// Settle the differences that keep a broker out of its cluster
    ///
    /// Run this on the side that gives way, and name the other side with --from. It includes users
    /// and their rights. `packhorse cluster catalog` lists what is affected.
    Resolve {
        /// Only the definition of this name
        name: Option<String>,
        /// Name or broker id of the node whose version is to be used
        #[arg(long, value_name = "NODE")]
        from: String,
        /// Also choose a version that can remove waiting messages, such as a lower length limit
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        online: Online,
    },
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::Status(online) => get(online, STATUS, print_status),

        Verb::Drain {
            cancel: true,
            online,
            ..
        } => request(online, Method::DELETE, DRAIN, "", print_node),
        Verb::Drain {
            no_wait: true,
            online,
            ..
        } => request(online, Method::POST, DRAIN, "{}", print_node),
        Verb::Drain {
            timeout, online, ..
        } => drain(timeout.unwrap_or(Duration::MAX), online),

        Verb::Remove {
            name,
            timeout,
            online,
        } => removal::run(name, timeout.unwrap_or(Duration::MAX), online),
        Verb::Bootstrap(online) => request(online, Method::POST, BOOTSTRAP, "{}", print_node),
        Verb::DiscardStranded(online) => request(
            online,
            Method::POST,
            DISCARD,
            "{}",
            |answer: Answer<Discarded>| {
                outln!("{} discarded", count_is(answer.body.discarded));
            },
        ),

        Verb::Catalog(online) => get(online, "/api/v1/cluster/catalog", print_catalog),
        Verb::Resolve {
            name,
            from,
            force,
            online,
        } => {
            let body = body(&ResolveArguments {
                from: Some(from.clone()),
                name: name.clone(),
            });
            let query = if *force { "?force=true" } else { "" };
            request(
                online,
                Method::POST,
                &format!("/api/v1/cluster/resolve{query}"),
                &body,
                print_catalog,
            )
        }

        Verb::AbandonPeer {
            peer,
            force,
            online,
        } => {
            let body = body(&AbandonArguments {
                peer: Some(peer.clone()),
            });
            let query = if *force { "?force=true" } else { "" };
            request(
                online,
                Method::POST,
                &format!("/api/v1/cluster/abandon-peer{query}"),
                &body,
                |answer: Answer<Abandoned>| {
                    let messages = count_is(answer.body.messages);
                    outln!(
                        "peer {} abandoned; {messages} available again",
                        escape(&answer.body.peer)
                    );
                },
            )
        }
    }
}

fn print_catalog(catalog: Answer<Catalog>) {
    let catalog = catalog.body;
    outln!(
        "definitions: {}, conflicts: {}, digest: {}",
        catalog.definitions,
        catalog.conflicts.len(),
        escape(&catalog.digest)
    );
    if !catalog.conflicts.is_empty() {
        let mut table = Table::new(&["KIND", "NAME", "NODES BY VERSION"]);
        for conflict in &catalog.conflicts {
            let nodes =
                Vec::from_iter(conflict.nodes.iter().map(|same| same.join(", "))).join(" | ");
            table.row(cells![conflict.kind, conflict.name, nodes]);
        }
        table.print();
    }
}

fn print_node(cluster: Answer<Cluster>) {
    outln!("{}", describe_node(&cluster.body));
}

fn describe_node(cluster: &Cluster) -> String {
    let state = if cluster.drained {
        "drained"
    } else if cluster.draining {
        "draining"
    } else {
        "active"
    };
    let node = &cluster.node;
    let name = cluster.name.cell();
    let address = cluster.advertise.cell();
    let messages = count(cluster.messages);

    escape(&format!(
        "node {node} of cluster {name} at {address} is {state} and holds {messages}"
    ))
    .into()
}

fn print_status(status: Answer<ClusterStatus>) {
    let ClusterStatus { cluster, log } = status.body;
    if cluster.name.is_none() {
        return outln!(
            "node {} is in no cluster; see `packhorse serve --help`",
            escape(&cluster.node)
        );
    }

    outln!("{}", describe_node(&cluster));
    let mut table = Table::new(&progress_headings(&["PEER", "ADDRESS"]));
    for peer in &cluster.peers {
        table.row(with_progress(
            cells![peer.node, peer.address],
            &peer.progress,
        ));
    }
    table.print();

    if let Some(log) = &log {
        print_log(log);
    }
}

fn print_log(log: &CatalogLog) {
    outln!("\ncatalog: {}", log.describe());
    if let Some(leader) = &log.leader {
        outln!("leader: {}", escape(leader));
    }

    let print_members = |label: &str, describe: fn(&LogMember) -> Option<String>| {
        let members = Vec::from_iter(log.members.iter().filter_map(describe));
        if !members.is_empty() {
            outln!("{label}: {}", escape(&members.join(", ")));
        }
    };
    print_members("voters", |member| member.voter.then(|| member.node.clone()));
    print_members("not current", |member| {
        (!member.current).then(|| member.node.clone())
    });
    print_members("stopped", |member| {
        member.stopped.then(|| member.node.clone())
    });
    print_members("lag in entries", |member| {
        (member.lag > 0).then(|| format!("{}={}", member.node, member.lag))
    });
}

fn drain(timeout: Duration, online: &Online) -> CommandResult {
    // With --json, only the final response is printed.
    let silent = Online {
        json: false,
        ..online.clone()
    };
    let started = Instant::now();
    let mut next_report = PROGRESS_INTERVAL;

    let mut cluster: Cluster = match call(&silent, Method::POST, DRAIN, "{}") {
        // The request is idempotent, and repeating it prints the problem document.
        Err(End::Refused(_)) if online.json => {
            return request(online, Method::POST, DRAIN, "{}", print_node);
        }
        reply => reply?.decode()?.body,
    };

    while !cluster.drained {
        if !cluster.draining {
            return Err(End::Refused("draining was canceled".into()));
        } else if started.elapsed() >= timeout {
            return Err(End::Refused(format!(
                "still draining after {timeout:?}: {}",
                remaining(&cluster)
            )));
        } else if started.elapsed() >= next_report {
            next_report += PROGRESS_INTERVAL;
            errln!("packhorse: draining: {}", remaining(&cluster));
        }

        pause();
        cluster = call(&silent, Method::GET, STATUS, "")?.decode()?.body;
    }
    get(online, STATUS, print_node)
}

/// Describes what keeps a node from being drained.
fn remaining(cluster: &Cluster) -> String {
    let stalled = cluster
        .peers
        .iter()
        .find_map(|peer| Some((&peer.address, peer.progress.reason.as_ref()?)));
    let cause: &str = match (&cluster.drain_obstacle, stalled) {
        (Some(obstacle), _) => obstacle,
        (_, Some((address, reason))) => &format!("peer {}: {reason}", address.cell()),
        _ if cluster.messages == 0 => {
            "a lane is still open; abandon its peer if `lane list` shows it as lost"
        }
        _ if cluster.peers.is_empty() => "there is no other node",
        _ => "those that a consumer or transaction holds cannot move",
    };
    format!("{} left; {}", count(cluster.messages), escape(cause))
}
