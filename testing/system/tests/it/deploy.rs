//! Serving a network: the deployment guide, and a client in another network namespace.

use crate::common::{Broker, serve};
use crate::manual::{Block, blocks};
use packhorse_certs::Authority;
use packhorse_test_support::binary;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Returns a shell that finds the binary under test and inherits no settings.
fn shell(dir: &Path, script: &str) -> Command {
    let path = format!(
        "{}:{}:/usr/sbin",
        binary().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut command = Command::new("sh");
    command
        .args(["-ec", script])
        .current_dir(dir)
        .env_clear()
        .env("PATH", path);
    command
}

fn succeed(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Fails early and clearly if this machine cannot run `script`.
fn require(script: &str) {
    succeed(shell(Path::new("/"), script));
}

/// Runs the guide in a temporary directory on free loopback ports. The test stands in for apt and systemd.
#[test]
#[ignore = "needs openssl"]
fn the_guide_leads_to_tls_with_two_users() {
    require("openssl version");

    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    succeed(shell(dir, "packhorse config template > packhorse.toml"));
    let start = || {
        let mut command = serve(
            dir,
            &["--config", "packhorse.toml", "--ready-file", "ready.json"],
        );
        Broker::spawn(command.current_dir(dir), &dir.join("ready.json"))
    };
    let mut broker = start();
    let mut printed = String::new();
    let mut compared = 0;
    for block in blocks(include_str!("../../../../docs/operations/deploy.md")) {
        match block {
            Block::Typed(lines) => {
                printed = run_block(dir, &broker, &lines.join("\n"));
                if lines.last().unwrap() == "systemctl restart packhorse" {
                    broker.kill();
                    broker = start();
                }
            }
            Block::Printed(text) => {
                assert_eq!(printed.trim_end(), text);
                compared += 1;
            }
        }
    }
    assert_eq!(compared, 2);

    // The reference page continues with a client certificate.
    for block in blocks(include_str!("../../../../docs/operations/tls.md")) {
        if let Block::Typed(lines) = block {
            run_block(dir, &broker, &lines.join("\n"));
        }
    }
    let script = "echo 'tls.client_ca = \"clients.pem\"' >> packhorse.toml; packhorse config reload
        unset PACKHORSE_USER PACKHORSE_PASSWORD; packhorse send orders.new hello --cert shop.pem --key shop.key";
    run_block(dir, &broker, script);
}

/// Runs a block with the variables that earlier blocks exported.
fn run_block(dir: &Path, broker: &Broker, block: &str) -> String {
    let by_name = |address: &serde_json::Value| {
        address
            .as_str()
            .unwrap_or_default()
            .replace("127.0.0.1", "localhost")
    };
    let block = block
        .replace("/etc/packhorse", ".")
        .replace("0.0.0.0:5671", "127.0.0.1:0")
        .replace("0.0.0.0:8671", "127.0.0.1:0")
        .replace(
            "broker.example.com:5671",
            &by_name(&broker.facts["amqps"][0]),
        )
        .replace("broker.example.com:8671", &by_name(&broker.facts["https"]))
        .replace("broker.example.com", "localhost");
    let prelude = "apt() { :; }; chown() { :; }; systemctl() { :; }; touch exports; . ./exports";
    succeed(shell(
        dir,
        &format!(
            "{prelude}\nexport PACKHORSE_URL={}\n{block}\nexport -p > exports",
            broker.http()
        ),
    ))
}

/// A network namespace. It lasts while a process in it reads from this test, so it cannot be left behind.
pub(crate) struct Namespace(Child);

impl Namespace {
    fn new(dir: &Path) -> Namespace {
        let mut command = shell(dir, "exec unshare --net sh -c 'echo; exec cat'");
        let mut namespace = Namespace(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        namespace
            .0
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        namespace
    }

    /// Moves this thread into the namespace, and with it the sockets and processes that it creates from now on.
    pub(crate) fn enter(&self) {
        let namespace = File::open(format!("/proc/{}/ns/net", self.0.id())).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    pub(crate) fn command(&self, dir: &Path, line: &str) -> Command {
        shell(
            dir,
            &format!("exec nsenter --net --target {} {line}", self.0.id()),
        )
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}

pub(crate) const SERVER_HOST: &str = "192.0.2.1";
pub(crate) const CLIENT_HOST: &str = "192.0.2.2";

/// Two namespaces that reach only each other, at [`SERVER_HOST`] and [`CLIENT_HOST`].
pub(crate) struct Network {
    pub(crate) server: Namespace,
    pub(crate) client: Namespace,
}

impl Network {
    pub(crate) fn new(dir: &Path) -> Network {
        require("unshare --net ip link add a0 type veth peer name b0");

        let server = Namespace::new(dir);
        let client = Namespace::new(dir);
        let link = format!(
            "ip link add a0 type veth peer name b0 netns {}",
            client.0.id()
        );
        succeed(server.command(dir, &link));

        let configure = |namespace: &Namespace, device: &str, host: &str| {
            succeed(namespace.command(dir, &format!("ip address add {host}/24 dev {device}")));
            succeed(namespace.command(dir, &format!("ip link set {device} up")));
            succeed(namespace.command(dir, "ip link set lo up"));
        };
        configure(&server, "a0", SERVER_HOST);
        configure(&client, "b0", CLIENT_HOST);

        Network { server, client }
    }
}

#[test]
#[ignore = "needs root and ip"]
fn a_client_in_another_network_namespace_needs_a_login() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let Network { server, client } = Network::new(dir);
    let ca = Authority::new(dir);
    let files = ca.server(&["192.0.2.1"]);
    let serve = format!(
        "packhorse serve --data data --ready-file ready.json --set auth.anonymous=loopback --listen 0.0.0.0 \
         --listen-tls 0.0.0.0 --http 0.0.0.0 --https 0.0.0.0 --tls-cert {:?} --tls-key {:?}",
        files.cert, files.key
    );
    assert_eq!(
        server.command(dir, &serve).output().unwrap().status.code(),
        Some(64),
        "there is no user yet"
    );
    succeed(shell(
        dir,
        "echo open-sesame | packhorse user add ann --role admin --password-stdin --data data",
    ));
    let _broker = Broker::spawn(&mut server.command(dir, &serve), &dir.join("ready.json"));
    for (line, code) in [
        ("send q one --amqp amqps://ann:open-sesame@192.0.2.1", 0),
        ("send q two --amqp amqp://ann:open-sesame@192.0.2.1", 0),
        ("status --url https://ann:open-sesame@192.0.2.1:8671", 0),
        ("send q refused --amqp amqps://192.0.2.1", 1),
        ("send q refused --amqp amqp://192.0.2.1", 1),
        ("send q refused --amqp amqps://ann:wrong@192.0.2.1", 1),
        ("status --url https://192.0.2.1:8671", 1),
        ("status --url http://192.0.2.1:8672", 1),
        ("status --url http://ann:open-sesame@192.0.2.1:8672", 1),
    ] {
        let output = client
            .command(dir, &format!("packhorse {line} --ca-file {:?}", ca.cert))
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        let is_warned =
            String::from_utf8_lossy(&output.stderr).contains("is not encrypted; --ca-file");
        assert_eq!(is_warned, !line.contains("s://"), "{line}: {output:?}");
    }
    assert_eq!(
        succeed(server.command(dir, "packhorse receive q")),
        "one\ntwo\n"
    );
}
