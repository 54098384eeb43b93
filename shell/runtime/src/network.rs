//! Turns the settings for bridges, the cluster and lanes into the broker's options.

mod live;

pub(crate) use live::Network;

use crate::bridges::BridgeTable;
use crate::config::invalid;
use crate::load::{Effective, Mistake};
use crate::paths;
use crate::secret::check_strength;
use packhorse_broker::{Cluster, DialTls, Encryption, HostPort, NetworkOptions, Secret};
use packhorse_http::PeerUrl;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The AMQP listeners that other nodes can dial.
#[derive(Clone, Debug)]
pub(crate) struct Reachable {
    pub(crate) plain: Vec<SocketAddr>,
    pub(crate) tls: Vec<SocketAddr>,
}

/// The cluster that the nodes of a database form, unless `cluster.name` is set.
const DATABASE_CLUSTER: &str = "postgres";

/// Reads the files that the settings name, and checks every rule.
pub(crate) fn options(
    effective: &Effective,
    listeners: &Reachable,
) -> Result<NetworkOptions, Mistake> {
    let mut options = NetworkOptions {
        bridges: effective
            .bridges
            .iter()
            .map(BridgeTable::load)
            .collect::<Result<_, _>>()?,
        cluster: cluster(effective, listeners)?,
        ..NetworkOptions::default()
    };
    options.shares_users = options.cluster.is_some();

    options.restore.site = options
        .cluster
        .as_ref()
        .map(|cluster| site(cluster, listeners));
    options.restore.rejoin = effective.text("cluster.rejoin").into();
    options.lanes.return_delay_ms = effective.number("lanes.return_delay_ms");
    options.lanes.max_bounces = effective.number("lanes.max_bounces") as u8;
    options.lanes.reclaim_after_ms = effective.number("lanes.reclaim_after_ms");

    options
        .check()
        .map_err(|error| Mistake(error.to_string()))?;
    Ok(options)
}

/// Describes where this node runs. While it runs, no other process has the same site.
fn site(cluster: &Cluster, listeners: &Reachable) -> String {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let advertised = cluster.advertise.clone().unwrap_or_default();
    format!(
        "{} {advertised} {:?} {:?}",
        machine.trim(),
        listeners.plain,
        listeners.tls
    )
}

/// Returns the cluster that the settings describe, or `None` for a broker that runs alone.
pub(crate) fn cluster(
    effective: &Effective,
    listeners: &Reachable,
) -> Result<Option<Cluster>, Mistake> {
    let seeds = effective
        .list("cluster.join")
        .iter()
        .map(|seed| node_url(seed).expect("checked by the setting's kind"));
    let seeds: Vec<PeerUrl> = seeds.collect();

    let has_database = crate::postgres::is_configured(effective);
    let name = match effective.text("cluster.name") {
        "" if has_database => DATABASE_CLUSTER,
        "" if seeds.is_empty() => return Ok(None),
        "" => {
            return Err(invalid(
                effective,
                "cluster.join",
                "needs the name of the cluster; add --cluster NAME",
            ));
        }
        name => name,
    };

    let advertised = node_url(effective.text("cluster.advertise"));
    let secret = cluster_secret(effective, has_database)?;
    let is_local = is_on_loopback(effective, listeners, seeds.iter().chain(&advertised))?;
    check_strength("cluster.secret", &secret, "node", is_local)?;

    let file = |name| effective.optional_text(name).map(String::from);
    let files = DialTls {
        ca_file: file("cluster.ca_file"),
        cert_file: file("cluster.cert_file"),
        key_file: file("cluster.key_file"),
    };
    let tls = effective.flag("cluster.tls")
        || files != DialTls::default()
        || seeds.iter().chain(&advertised).any(|url| url.tls);

    let mut cluster = Cluster::new(name, Secret::new(secret));
    cluster.encryption = if effective.flag("cluster.always_tls") {
        Encryption::Always
    } else {
        Encryption::BeyondLoopback
    };
    if tls {
        let loaded = load_tls(files).map_err(|why| Mistake(format!("[cluster]: {why}")))?;
        cluster.tls = Some(loaded);
    }
    for mut seed in seeds {
        seed.tls = tls;
        cluster.seeds.push(seed.address());
    }

    let dialable = if tls {
        &listeners.tls
    } else {
        &listeners.plain
    };
    let address = advertise(advertised, dialable);
    let rule = if tls {
        "uses TLS, so it needs amqp.listen_tls"
    } else {
        "needs amqp.listen, or cluster.tls = true"
    };
    cluster.advertise = Some(address.ok_or_else(|| invalid(effective, "cluster.name", rule))?);

    cluster.redistribute = effective.flag("cluster.redistribute");
    cluster.redistribution_delay_ms = effective.number("cluster.redistribution_delay_ms");
    cluster.time_scale = effective.number("cluster.time_scale");
    cluster.silent_node_grace_ms = effective.number("cluster.silent_node_grace_ms");
    cluster.allow_quorum_queues = effective.flag("cluster.allow_quorum_queues");
    cluster.core_failover = effective.flag("cluster.core_failover");
    Ok(Some(cluster))
}

/// Returns the configured secret of the cluster. Only nodes that share a database may omit it.
fn cluster_secret(effective: &Effective, has_database: bool) -> Result<String, Mistake> {
    let mut secret = effective.secret("cluster.secret")?;
    if secret.is_empty() && has_database {
        // The secret from the database replaces this before any node connects.
        secret = uuid::Uuid::new_v4().to_string();
    } else if secret.is_empty() {
        let rule = "needs the same secret on every node; set cluster.secret, cluster.secret_file or \
                    PACKHORSE_CLUSTER__SECRET";
        return Err(invalid(effective, "cluster.name", rule));
    }
    Ok(secret)
}

/// Returns whether `nodes`, and all listeners at which a node can log in, are on loopback.
fn is_on_loopback<'a>(
    effective: &Effective,
    listeners: &Reachable,
    mut nodes: impl Iterator<Item = &'a PeerUrl>,
) -> Result<bool, Mistake> {
    let is_local = |node: &PeerUrl| {
        node.host.eq_ignore_ascii_case("localhost")
            || node.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let layered = crate::listeners::layered_amqp_addresses(effective)?;
    let mut addresses = listeners.plain.iter().chain(&layered);
    Ok(nodes.all(is_local) && addresses.all(|address| address.ip().is_loopback()))
}

/// Parses the address of a cluster node. It has no credentials, because nodes log in with the
/// cluster's secret.
pub(crate) fn node_url(text: &str) -> Option<PeerUrl> {
    PeerUrl::parse(text)
        .ok()
        .filter(|url| !text.contains('@') && url.virtual_host.is_none())
}

/// Completes the configured address from a listener, preferably one that other machines can reach.
pub(crate) fn advertise(configured: Option<PeerUrl>, listeners: &[SocketAddr]) -> Option<HostPort> {
    let listener = listeners
        .iter()
        .min_by_key(|address| address.ip().is_loopback());
    let (host, port) = match configured {
        Some(url) => (url.host, url.port.or(listener.map(SocketAddr::port))?),
        None => (listener?.ip().to_string(), listener?.port()),
    };
    let is_wildcard = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    Some(HostPort::new(if is_wildcard { "" } else { &host }, port))
}

/// Expands the home directory in the paths, and checks that the files are usable.
pub(crate) fn load_tls(mut tls: DialTls) -> Result<DialTls, String> {
    for file in [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file]
        .into_iter()
        .flatten()
    {
        if let Some(expanded) = paths::expand_home(Path::new(file)) {
            *file = expanded.to_string_lossy().into();
        }
    }
    packhorse_http::check_tls_files(&tls)?;
    Ok(tls)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIDGE: &str = "[[bridge]]\nname = 'b'\ninclude = '#'\n";
    const CLUSTER: &str = "[cluster]\nname = 'c'\n";

    fn parse(text: &str) -> Result<NetworkOptions, Mistake> {
        let mut effective = Effective::defaults();
        effective.file(Path::new("p.toml"), text)?;
        assert!(!format!("{effective:?} {}", effective.to_json()).contains("hunter2"));
        let plain = ["127.0.0.1:1", "0.0.0.0:2"]
            .map(|address| address.parse().unwrap())
            .into();
        options(
            &effective,
            &Reachable {
                plain,
                tls: Vec::new(),
            },
        )
    }

    #[test]
    fn the_advertised_address_is_completed_from_a_listener() {
        for (setting, expected) in [
            ("", ":2"),
            ("node-a", "node-a:2"),
            ("[::1]:9", "[::1]:9"),
            ("0.0.0.0:9", ":9"),
        ] {
            let text = format!(
                "{CLUSTER}secret = 'hunter2-is-too-short'\njoin = 'a, b:7'\nadvertise = '{setting}'"
            );
            let cluster = parse(&text).unwrap().cluster.unwrap();
            assert_eq!(cluster.advertise.unwrap().to_string(), expected);
            assert_eq!(cluster.encryption, Encryption::BeyondLoopback);
            assert_eq!(
                cluster.seeds,
                [HostPort::new("a", 5672), HostPort::new("b", 7)]
            );
        }
    }

    #[test]
    fn secrets_are_read_from_files_as_editors_save_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}hunter2-is-too-short\r\n").unwrap();
        let path = file.path();
        let text = format!(
            "{CLUSTER}secret_file = {path:?}\n{BRIDGE}peer = 'u@h'\npassword_file = {path:?}"
        );
        let options = parse(&text).unwrap();
        assert_eq!(
            options.cluster.unwrap().secret,
            Secret::new("hunter2-is-too-short")
        );
        assert_eq!(
            options.bridges[0].password,
            Some(Secret::new("hunter2-is-too-short"))
        );
    }

    #[test]
    fn numbers_and_booleans_of_a_bridge_may_be_quoted() {
        let options = parse(&format!(
            "{BRIDGE}peer = 'h'\nmax-hops = '3'\nenabled = 'no'"
        ))
        .unwrap();
        assert_eq!(
            (options.bridges[0].max_hops, options.bridges[0].enabled),
            (3, false)
        );
    }

    #[test]
    fn errors_name_the_place_and_hide_secrets() {
        for (head, rest, expected) in [
            (
                CLUSTER,
                "",
                "p.toml:2: cluster.name = \"c\": needs the same secret",
            ),
            (CLUSTER, "secret = hunter2", "p.toml:3: "),
            (CLUSTER, "secret = 'hunter2'", "at least 16 bytes, got 7"),
            (
                CLUSTER,
                "secret = 'replace-this-with-a-long-random-string'",
                "must not be the manual's example",
            ),
            (
                CLUSTER,
                "secret = ['hunter2']",
                "cluster.secret = (hidden): must be a string",
            ),
            (
                CLUSTER,
                "secret = 'hunter2'\nsecret_file = 'f'",
                "must not be set together",
            ),
            (CLUSTER, "join = 'u:hunter2@h'", "without credentials"),
            ("[cluster]\n", "join = 'h'", "add --cluster NAME"),
            (BRIDGE, "", "p.toml:1: bridge \"b\": peer is required"),
            (BRIDGE, "peer = amqp://u:hunter2#@h", "p.toml:4: "),
            (BRIDGE, "passwd = hunter2", "p.toml:4: "),
            (BRIDGE, "peer = amqp://u:hunter2@h", "p.toml:4: "),
            (BRIDGE, "peer = 'h'\npassword = 'hunter2'", "bridge.user"),
            (
                BRIDGE,
                "peer = 'amqps://u:hunter2@h'\nca_file = 'missing.pem'",
                "missing.pem",
            ),
            (
                BRIDGE,
                &format!("peer = 'h'\n{BRIDGE}peer = 'h'"),
                "p.toml:5: bridge \"b\" is already defined at p.toml:1",
            ),
            ("[bridge]\n", "name = 'b'", "must start with [[bridge]]"),
        ] {
            let error = parse(&format!("{head}{rest}")).unwrap_err().0;
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{rest}: {error}"
            );
        }
    }
}
