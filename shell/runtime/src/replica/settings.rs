//! Turns the settings of a replica set into a member's options.

use crate::config::{ServeConfig, invalid};
use crate::endpoint::Endpoint;
use crate::load::{Effective, Mistake, Origin};
use packhorse_replica::{MemberAddress, Members, Options};
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const MEMBERS: &str = "replication.members";
const LISTEN: &str = "replication.listen";
const MIN_SECRET_BYTES: usize = 16;
/// The beginnings of the settings that must be equal, so that a take-over changes nothing for clients.
const SHARED_PREFIXES: [&str; 7] = [
    "auth.",
    "ldap.",
    "limits.",
    "oidc.",
    "queues.",
    "replication.time_scale",
    "transactions.",
];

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
    if secret.len() < MIN_SECRET_BYTES {
        return Err(Mistake(format!(
            "replication.secret must have at least {MIN_SECRET_BYTES} bytes, got {}; generate one with `openssl rand -base64 32`",
            secret.len()
        )));
    }
    Ok(secret)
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

/// Returns the most clients that a member relays. Each takes two descriptors beside its own.
pub(super) fn max_relays(config: &ServeConfig) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let wanted = config.max_connections + config.http_max_connections;
    wanted.min(usize::try_from(limit / 4).unwrap_or(usize::MAX))
}

pub(super) fn options(config: &ServeConfig) -> Result<Options, Mistake> {
    let settings = &config.effective;
    Ok(Options {
        data: config.data.clone(),
        name: config.broker.broker_name.clone(),
        members: members(settings)?,
        secret: secret(settings)?,
        always_encrypts: settings.flag("replication.always_tls"),
        time_scale: settings.number("replication.time_scale") as u32,
        log_bytes: settings.number("replication.log_bytes"),
        segment_bytes: config.segment_bytes,
        min_free_bytes: crate::journal::safeguards(config).min_free_bytes,
        may_write_directly: settings.text("data.io") != "buffered",
        copy_bytes_per_second: settings.number("replication.copy_bytes_per_second"),
        verify_bytes_per_second: settings.number("data.scrub_bytes_per_second"),
        verify_interval: Duration::from_millis(settings.number("data.scrub_interval_ms")),
        max_relays: max_relays(config),
        settings: shared_settings(settings),
    })
}

/// Returns the settings that the members compare. Bridges are represented by their names.
fn shared_settings(settings: &Effective) -> BTreeMap<String, String> {
    let mut shared = BTreeMap::new();
    for (setting, value, origin) in settings.iter() {
        let name = setting.name;
        let is_shared = SHARED_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix));
        // Only the first leader needs the first administrator.
        let is_exempt = name.starts_with("auth.admin_");
        let is_default = *origin == Origin::Default || *value == (setting.default)();

        if is_shared && !is_exempt && !is_default {
            shared.insert(name.to_string(), value.to_string());
        }
    }

    let mut bridges = Vec::from_iter(
        settings
            .bridges()
            .map(|(bridge, _)| bridge.name.to_string()),
    );
    bridges.sort();
    if !bridges.is_empty() {
        shared.insert("[[bridge]]".into(), bridges.join(","));
    }
    shared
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
        assert!(compared("log.level=debug").is_empty());
        assert!(compared("auth.admin_password=hunter2").is_empty());
    }
}
