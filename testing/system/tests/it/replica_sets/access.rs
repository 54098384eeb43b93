//! The access rules see a relayed client as if it had connected to the leader.

use super::fixture::{ADMIN_PASSWORD_FLAG, Background, FOUNDERS, Name, ReplicaSet, await_some};
use crate::cluster_view::has;
use crate::deploy::{CLIENT_HOST, Network, SERVER_HOST};
use packhorse_certs::Authority;
use packhorse_test_support::ReservedPort;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

struct TlsPorts {
    amqps: ReservedPort,
    https: ReservedPort,
}

/// Starts the founders on all interfaces, also with TLS. They reach each other over loopback, so
/// that is where the leader gets all relayed connections from.
fn start_with_tls(set: &mut ReplicaSet, ca: &Authority) -> BTreeMap<Name, TlsPorts> {
    let server = ca.server(&[SERVER_HOST]);
    let everywhere = |port: &ReservedPort| format!("0.0.0.0:{}", port.address().port());
    set.interface = Ipv4Addr::UNSPECIFIED.into();

    let mut tls_ports = BTreeMap::new();
    for name in FOUNDERS {
        let amqps = ReservedPort::any();
        let https = ReservedPort::any();

        let mut command = set.serve(name);
        command.args(["--listen-tls", &everywhere(&amqps)]);
        command.args(["--https", &everywhere(&https)]);
        command.arg("--tls-cert").arg(&server.cert);
        command.arg("--tls-key").arg(&server.key);
        command.arg("--tls-client-ca").arg(&ca.cert);
        set.spawn(name, &mut command);

        tls_ports.insert(name, TlsPorts { amqps, https });
    }
    tls_ports
}

#[test]
#[ignore = "needs root and ip"]
fn a_relayed_client_keeps_its_address_and_its_certificate() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let network = Network::new(dir);
    network.server.enter();

    let ca = Authority::new(dir);
    let mut set = ReplicaSet::new();
    set.flags = vec![ADMIN_PASSWORD_FLAG, "--set=auth.anonymous=loopback"];
    set.user = Some("admin");
    let tls_ports = start_with_tls(&mut set, &ca);
    let leader = set.await_healthy();
    let follower = set.others(leader)[0];
    set.done(
        follower,
        "user add shop --no-password --allow orders=send,receive,create",
    );

    let remote = |port: &ReservedPort| format!("{SERVER_HOST}:{}", port.address().port());
    let amqp = remote(&set.ports[follower].amqp);
    let http = remote(&set.ports[follower].http);
    let amqps = remote(&tls_ports[follower].amqps);
    let https = remote(&tls_ports[follower].https);
    let client = |line: &str| {
        let line = format!("packhorse {line} --ca-file {:?}", ca.cert);
        network.client.command(dir, &line)
    };
    let accepted = |line: &str| {
        let output = client(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    let refused = |line: &str, reason: &str| {
        let output = client(line).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        has(&String::from_utf8_lossy(&output.stderr), reason);
    };

    // Only a client on loopback may be anonymous.
    let mut anonymous = set.command(follower, "send orders local");
    anonymous.env_remove("PACKHORSE_USER");
    anonymous.env_remove("PACKHORSE_PASSWORD");
    let output = anonymous.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    refused(
        &format!("send orders no --amqp amqp://{amqp}"),
        "requires a login",
    );
    refused(
        &format!("send orders no --amqp amqps://{amqps}"),
        "requires a login",
    );

    // Beyond loopback, a password needs TLS.
    refused(
        &format!("queue list --url http://admin:hunter2@{http}"),
        "TLS",
    );
    accepted(&format!("queue list --url https://admin:hunter2@{https}"));

    // The certificate names the user, whose permissions apply.
    let issued = ca.client("shop");
    let shop = format!(
        "--amqp amqps://{amqps} --cert {:?} --key {:?}",
        issued.cert, issued.key
    );
    accepted(&format!("send orders certified {shop}"));
    refused(&format!("send payroll no {shop}"), "shop");
    set.assert_orders(follower, &["local", "certified"]);

    let _consumer = Background::spawn(client(&format!("receive orders --follow {shop}")));
    let connection = await_some("the connection", || {
        let page = set.get(follower, "/api/v1/connections")?;
        let mut connections = page["connections"].as_array()?.iter();
        connections
            .find(|connection| connection["user"] == "shop")
            .cloned()
    });
    has(
        connection["peer"].as_str().unwrap(),
        &format!("{CLIENT_HOST}:"),
    );
}
