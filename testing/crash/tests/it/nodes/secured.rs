//! Bridges and clusters between brokers that have users and TLS listeners.

use packhorse_certs::Authority;
use packhorse_crash::nodes::Node;
use std::path::Path;

const PASSWORD: &str = "saddle-and-bridle";

/// Prepares a broker that other brokers reach over TLS, and whose command line logs in as an administrator.
fn secured(dir: &Path, name: &str, authority: &Authority) -> Node {
    let issued = authority.server(&["127.0.0.1"]);
    let mut node =
        Node::new(dir, name).with(&["--listen", "127.0.0.1:0", "--listen-tls", "127.0.0.1:0"]);
    std::fs::write(dir.join("password"), PASSWORD).unwrap();
    node.cli("user add admin --role admin --password-file ../password --data data");
    node.environment.extend([
        ("PACKHORSE_USER", "admin".into()),
        ("PACKHORSE_PASSWORD", PASSWORD.into()),
    ]);

    let [cert, key, ca] =
        [&issued.cert, &issued.key, &authority.cert].map(|path| path.to_str().unwrap());
    node.with(&[
        "--tls-cert",
        cert,
        "--tls-key",
        key,
        "--tls-client-ca",
        ca,
        "--set",
        "tls.client_auth=optional",
    ])
}

#[test]
fn a_bridge_verifies_its_peer_and_has_the_permissions_of_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let mut a = Node::new(dir.path(), "a").started();
    let b = secured(dir.path(), "b", &authority).started();
    b.cli("user add carrier --password-file ../password --allow open=send,create");
    a.cli("send open first");
    a.cli("send closed second");

    let add = format!(
        "bridge add link --json --include # --peer amqps://carrier:wrong@{}",
        b.address()
    );
    let trust = format!("--peer-ca-file {}", authority.cert.display());
    a.cli(&add);
    a.await_output("bridge list", "certificate");
    a.cli(&format!("{add} {trust}"));
    a.await_output("bridge show link", "login-refused");

    a.cli(&format!("{add} {trust} --peer-password-file ../password"));
    a.kill();
    a.start();
    assert_eq!(b.cli("receive open --count 1 --timeout 90s"), "first\n");

    a.await_output("lane list --queue closed --json", "unauthorized");
    assert_eq!(a.count("closed", "ready"), 1);
    let shown = [
        a.cli("bridge list --json"),
        a.broker().log(),
        b.broker().log(),
    ]
    .concat();
    assert!(!shown.contains(PASSWORD), "{shown}");

    let client = authority.client("admin");
    let identity = format!(
        "--peer-cert {} --peer-key {}",
        client.cert.display(),
        client.key.display()
    );
    a.cli(&format!(
        "bridge add link --include # --peer amqps://{} {trust} {identity}",
        b.address()
    ));
    assert_eq!(b.cli("receive closed --count 1 --timeout 90s"), "second\n");
}

#[test]
fn nodes_with_users_need_only_the_cluster_secret() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let trust = format!("--set=cluster.ca_file={}", authority.cert.display());
    let a = secured(dir.path(), "a", &authority)
        .member(None)
        .with(&[&trust])
        .started();
    let mut b = secured(dir.path(), "b", &authority)
        .member(Some(&a))
        .with(&[&trust]);

    // Two hashes of one password differ, which would keep the node out of the cluster.
    std::fs::copy(a.dir.join("data/users.toml"), b.dir.join("data/users.toml")).unwrap();
    b.start();

    for (from, to) in [(&a, &b), (&b, &a)] {
        from.cli("send q hello");
        assert_eq!(to.cli("receive q --count 1 --timeout 90s"), "hello\n");
    }
    assert_eq!(a.broker().get("/api/v1/cluster").0, 401);
}
