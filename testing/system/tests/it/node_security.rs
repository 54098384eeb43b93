//! Nodes of a cluster encrypt their connections, and refuse weak secrets.

use crate::cluster_view::has;
use crate::common::{Broker, refused, serve};
use crate::three_nodes::await_ready;
use packhorse_test_support::{ReservedPort, until};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use tempfile::TempDir;

const ALWAYS_TLS: &str = "--set=cluster.always_tls=true";
const BODY: &str = "two saddles and a bridle";

/// The bytes that have passed through proxies.
#[derive(Clone, Default)]
struct Recording(Arc<Mutex<Vec<u8>>>);

impl Recording {
    /// Starts a proxy for `target`, and returns its address.
    fn proxy(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        let recording = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect(target) {
                    recording.forward(client.try_clone().unwrap(), server.try_clone().unwrap());
                    recording.forward(server, client);
                }
            }
        });
        address
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream) {
        let recorded = Arc::clone(&self.0);
        thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let bytes = &buffer[..length];
                recorded.lock().unwrap().extend_from_slice(bytes);
                if to.write_all(bytes).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }

    fn contains(&self, text: &str) -> bool {
        let recorded = self.0.lock().unwrap();
        recorded
            .windows(text.len())
            .any(|window| window == text.as_bytes())
    }
}

/// A node that the others reach only through a proxy.
struct Node {
    broker: Broker,
    proxy: SocketAddr,
    _port: ReservedPort,
    _dir: TempDir,
}

impl Node {
    fn start(name: &str, seed: Option<&Node>, recording: &Recording, more: &[&str]) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let port = ReservedPort::any();
        let proxy = recording.proxy(port.address());

        let listen = port.address().to_string();
        let advertise = proxy.to_string();
        let join = seed.map(|seed| format!("--join={}", seed.proxy));
        let mut flags = vec![
            "--node",
            name,
            "--listen",
            &listen,
            "--advertise",
            &advertise,
        ];
        flags.extend([
            "--cluster=shop",
            "--set=cluster.secret=a secret of the cluster",
        ]);
        flags.extend(join.as_deref());
        flags.extend(more);

        Node {
            broker: Broker::start(dir.path(), &flags),
            proxy,
            _port: port,
            _dir: dir,
        }
    }

    fn await_stall(&self, text: &str) {
        until(text, || {
            let output = self.broker.run_line("cluster status --json");
            String::from_utf8_lossy(&output.stdout).contains(text)
        });
    }
}

/// Moves a message from one node to another, and returns all that they have exchanged.
fn record_transfer(flags: &[&str]) -> Recording {
    let recording = Recording::default();
    let a = Node::start("a", None, &recording, flags);
    let b = Node::start("b", Some(&a), &recording, flags);
    await_ready(&a.broker);
    await_ready(&b.broker);

    a.broker.done(&["send", "confidential", BODY]);
    has(
        &b.broker
            .done_line("receive confidential --count 1 --timeout 2min"),
        BODY,
    );
    recording
}

#[test]
fn a_proxy_between_nodes_sees_neither_bodies_nor_definitions() {
    let texts = [BODY, "confidential", "PACKHORSE-CLUSTER"];

    // Loopback needs no encryption by default, so this shows what the proxy would find.
    let plain = record_transfer(&[]);
    assert_eq!(texts.map(|text| plain.contains(text)), [true; 3]);

    let encrypted = record_transfer(&[ALWAYS_TLS]);
    assert_eq!(texts.map(|text| encrypted.contains(text)), [false; 3]);
}

#[test]
fn a_node_that_requires_encryption_refuses_a_plain_login() {
    let recording = Recording::default();
    let a = Node::start("a", None, &recording, &[ALWAYS_TLS]);
    let b = Node::start("b", Some(&a), &recording, &[]);
    b.await_stall("must be encrypted");
}

#[test]
fn a_wrong_secret_is_reported_over_tls() {
    let recording = Recording::default();
    let a = Node::start("a", None, &recording, &[ALWAYS_TLS]);
    let flags = [
        ALWAYS_TLS,
        "--set=cluster.secret=another secret of the cluster",
    ];
    Node::start("b", Some(&a), &recording, &flags).await_stall("wrong-secret");
}

#[test]
fn a_secret_of_one_byte_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (code, said) = refused(serve(
        dir.path(),
        &["--cluster=shop", "--set=cluster.secret=x"],
    ));
    assert_eq!(code, Some(64), "{said}");
    has(&said, "cluster.secret must have at least 16 bytes, got 1");
}
