//! Turns the settings of a replica set into a member's options.

use crate::bridges::BridgeTable;
use crate::config::{ServeConfig, invalid};
use crate::endpoint::Endpoint;
use crate::load::{Effective, Mistake, Origin};
use crate::secret::check_strength;
use crate::value::Kind;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_replica::{Member, MemberAddress, Members, Options, Secrets};
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const MEMBERS: &str = "replication.members";
const LISTEN: &str = "replication.listen";
/// Descriptors for listeners, event loops and the management API's own connections.
const OTHER_DESCRIPTORS: u64 = 96;
/// The beginnings of the settings that describe a machine. All others must be equal on all members, so
/// that a take-over changes nothing for clients.
const LOCAL_PREFIXES: [&str; 19] = [
    // Only the first leader needs the first administrator.
    "auth.admin_",
    "broker.busy_poll_us",
    "broker.name",
    "broker.shards",
    "broker.watch_files_ms",
    "cluster.advertise",
    "data.dir",
    "data.io",
    "data.min_free_bytes",
    "data.scrub_",
    "log.",
    "oidc.redirect_url",
    "ready.",
    "replication.copy_bytes_per_second",
    "replication.listen",
    "replication.log_bytes",
    "replication.members",
    "replication.previous_secret",
    "replication.secret",
];
/// Paths, of which only the presence is compared.
const PATHS: [&str; 3] = ["tls.cert", "tls.key", "tls.client_ca"];

/// Returns whether the broker is a member of a replica set.
pub(crate) fn is_configured(settings: &Effective) -> bool {
    !settings.list(MEMBERS).is_empty()
}

/// Checks the settings of a member, also against those that exclude a replica set.
pub(crate) fn check_settings(settings: &Effective) -> Result<(), Mistake> {
    if !is_configured(settings) {
        return Ok(());
    }

    let in_cluster =
        !settings.text("cluster.name").is_empty() || !settings.list("cluster.join").is_empty();
    if in_cluster {
        let rule = "--replicas must not be combined with --cluster or --join; connect replica sets with bridges";
        return Err(invalid(settings, MEMBERS, rule));
    }
    if crate::postgres::is_configured(settings) {
        let rule = "--replicas must not be combined with --store, because a replica set copies the journal";
        return Err(invalid(settings, MEMBERS, rule));
    }
    if settings.text("data.io") == "io_uring" {
        let rule = "is not available in a replica set; set it to auto";
        return Err(invalid(settings, "data.io", rule));
    }

    secret(settings)?;
    previous_secret(settings)?;
    listen_address(settings).map(drop)
}

fn members(settings: &Effective) -> Result<Members, Mistake> {
    let members = settings.list(MEMBERS).join(",").parse();
    members.map_err(|why| invalid(settings, MEMBERS, why))
}

fn own_address(settings: &Effective) -> Result<MemberAddress, Mistake> {
    let members = members(settings)?;
    let own = members.get(settings.text("broker.name")).cloned();
    own.ok_or_else(|| {
        let names = Vec::from_iter(members.all().iter().map(|member| member.name.as_str()));
        let rule = format!(
            "must be one of the members of the replica set ({}); set it with --node",
            names.join(", ")
        );
        invalid(settings, "broker.name", rule)
    })
}

fn secret(settings: &Effective) -> Result<String, Mistake> {
    let secret = settings.secret("replication.secret")?;
    if secret.is_empty() {
        let rule = "needs the same secret on every member; set replication.secret, \
                    replication.secret_file or PACKHORSE_REPLICATION__SECRET";
        return Err(invalid(settings, MEMBERS, rule));
    }
    check_strength(
        "replication.secret",
        &secret,
        "member",
        is_on_loopback(settings)?,
    )?;
    Ok(secret)
}

/// It is not checked for strength, so that a weak secret can be replaced.
fn previous_secret(settings: &Effective) -> Result<Option<String>, Mistake> {
    let secret = settings.secret("replication.previous_secret")?;
    Ok(Some(secret).filter(|secret| !secret.is_empty()))
}

fn is_on_loopback(settings: &Effective) -> Result<bool, Mistake> {
    let is_local = |member: &MemberAddress| interface_for(member.host_and_port().0).is_loopback();
    Ok(members(settings)?.all().iter().all(is_local)
        && listen_address(settings)?.ip().is_loopback())
}

pub(super) fn secrets(settings: &Effective) -> Result<Secrets, Mistake> {
    let previous = previous_secret(settings)?;
    Ok(Secrets::derive(&secret(settings)?, previous.as_deref()))
}

/// Returns where the other members reach this one. Its own name need not resolve yet.
pub(super) fn listen_address(settings: &Effective) -> Result<SocketAddr, Mistake> {
    let own = own_address(settings)?;
    let (host, port) = own.host_and_port();

    match settings.list(LISTEN) {
        [] => Ok(SocketAddr::new(interface_for(host), port)),
        [entry] => {
            let endpoint = Endpoint::parse(entry).expect("checked by the setting's kind");
            let resolved = endpoint.resolve(port).map_err(|error| {
                invalid(
                    settings,
                    LISTEN,
                    format!("cannot resolve the host: {error}"),
                )
            })?;
            Ok(resolved[0])
        }
        _ => Err(invalid(settings, LISTEN, "must be one address")),
    }
}

fn interface_for(host: &str) -> IpAddr {
    match host.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns the descriptors that relayed clients may take. Each takes two at its follower.
fn relay_descriptors(config: &ServeConfig) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let reserved =
        packhorse_disk::descriptor_budget(limit) + Member::DESCRIPTORS + OTHER_DESCRIPTORS;
    let available = limit.saturating_sub(reserved).max(limit / 4);

    let wanted = 2 * (config.max_connections + config.http_max_connections);
    wanted.min(usize::try_from(available).unwrap_or(usize::MAX))
}

pub(super) fn options(config: &ServeConfig) -> Result<Options, Mistake> {
    let settings = &config.effective;
    Ok(Options {
        data: config.data.clone(),
        name: config.broker.broker_name.clone(),
        members: members(settings)?,
        secrets: secrets(settings)?,
        always_encrypts: settings.flag("replication.always_tls"),
        time_scale: settings.number("replication.time_scale") as u32,
        log_bytes: settings.number("replication.log_bytes"),
        segment_bytes: config.segment_bytes,
        min_free_bytes: crate::journal::safeguards(config).min_free_bytes,
        may_write_directly: settings.text("data.io") != "buffered",
        copy_bytes_per_second: settings.number("replication.copy_bytes_per_second"),
        verify_bytes_per_second: settings.number("data.scrub_bytes_per_second"),
        verify_interval: Duration::from_millis(settings.number("data.scrub_interval_ms")),
        relay_descriptors: relay_descriptors(config),
        tune_client: packhorse_net::tune_socket,
        started: crate::in_force::started(),
        settings: shared_settings(settings),
    })
}

/// Returns the settings that the members compare, unless they have their default.
pub(super) fn shared_settings(settings: &Effective) -> BTreeMap<String, String> {
    let mut shared = BTreeMap::new();
    for (setting, value, origin) in settings.iter() {
        let name = setting.name;
        let is_local = LOCAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let is_default = *origin == Origin::Default || *value == (setting.default)();
        let secret_name = name.strip_suffix("_file").unwrap_or(name);
        if is_local || is_default {
            continue;
        }

        if crate::settings::find(secret_name).is_some_and(|secret| secret.kind == Kind::Secret) {
            let secret = settings.secret(secret_name).unwrap_or_default();
            shared.insert(secret_name.into(), digest(&secret));
        } else if name.contains(".listen") || name.ends_with("_file") || PATHS.contains(&name) {
            // Every broker has these two listeners.
            if !matches!(name, "amqp.listen" | "http.listen") {
                shared.insert(name.into(), "set".into());
            }
        } else {
            shared.insert(name.into(), value.to_string());
        }
    }

    let rules = settings.addresses().iter().map(|(rule, _)| rule);
    let bridges = settings.bridges.iter().map(describe_bridge);
    for (name, tables) in [
        ("[[address]]", describe_tables(rules)),
        ("[[bridge]]", describe_tables(bridges)),
        ("[[group]]", describe_tables(settings.groups.iter())),
    ] {
        if !tables.is_empty() {
            shared.insert(name.into(), digest(&tables));
        }
    }
    shared
}

/// Includes the password, which a bridge's own text hides, and omits the paths of its certificates.
fn describe_bridge(table: &BridgeTable) -> String {
    let mut bridge = table.load().unwrap_or_else(|_| table.bridge.clone());
    let uses_tls = bridge.tls.take().is_some();
    let password = bridge.password.as_ref().map(|password| password.expose());
    format!("{bridge:?} {uses_tls} {password:?}")
}

/// The text is the same for the same tables in any order, but may differ between releases.
fn describe_tables<T: std::fmt::Debug>(tables: impl Iterator<Item = T>) -> String {
    let mut texts = Vec::from_iter(tables.map(|table| format!("{table:?}")));
    texts.sort();
    texts.concat()
}

fn digest(text: &str) -> String {
    STANDARD.encode(packhorse_sasl::scram::hmac(b"setting", text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Flags;

    const MEMBER: [&str; 3] = [
        "broker.name=a",
        "replication.members=a=127.0.0.1:1,b=two:2,c=[2001:db8::1]:3",
        "replication.secret=sixteen-bytes-or-more",
    ];

    fn member_with(assignment: &str) -> Result<ServeConfig, Mistake> {
        let name = assignment.split('=').next().unwrap();
        let mut flags = Flags::default();
        for usual in MEMBER.iter().filter(|usual| !usual.starts_with(name)) {
            flags.set_text(usual)?;
        }
        flags.set_text(assignment)?;
        ServeConfig::new(Effective::gather(&flags, [])?)
    }

    #[test]
    fn the_listen_address_follows_from_the_members() {
        for (assignment, expected) in [
            ("broker.name=a", "127.0.0.1:1"),
            ("broker.name=b", "0.0.0.0:2"),
            ("broker.name=c", "[::]:3"),
            ("replication.listen=127.0.0.2", "127.0.0.2:1"),
            ("replication.listen=127.0.0.2:9", "127.0.0.2:9"),
        ] {
            let config = member_with(assignment).unwrap();
            let address = listen_address(&config.effective).unwrap();
            assert_eq!(address.to_string(), expected);
        }
    }

    #[test]
    fn errors_name_the_setting_and_the_rule() {
        for (assignment, expected) in [
            (
                "broker.name=d",
                "one of the members of the replica set (a, b, c)",
            ),
            ("cluster.name=c", "must not be combined with --cluster"),
            (
                "store.url=postgres://u@h/d",
                "must not be combined with --store",
            ),
            ("data.io=io_uring", "not available in a replica set"),
            ("replication.secret=hunter2", "at least 16 bytes, got 7"),
            (
                "replication.secret=replace-this-with-a-long-random-string",
                "must not be the manual's example",
            ),
            ("replication.members=a=h:1,b=h:2", "replication.members"),
        ] {
            let error = member_with(assignment).unwrap_err().0;
            assert!(error.contains(expected), "{assignment}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn only_settings_that_clients_notice_are_compared() {
        let compared = |assignment| {
            let config = member_with(assignment).unwrap();
            Vec::from_iter(shared_settings(&config.effective).into_keys())
        };

        assert_eq!(
            compared("queues.delivery_limit=77"),
            ["queues.delivery_limit"]
        );
        assert_eq!(compared("stomp.listen=127.0.0.1:9"), ["stomp.listen"]);
        assert!(compared("amqp.listen=127.0.0.1:9").is_empty());
        assert!(compared("log.level=debug").is_empty());
        assert!(compared("auth.admin_password=hunter2").is_empty());
    }
}
