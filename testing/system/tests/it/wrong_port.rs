//! A client on a port that does not serve its protocol is named in the log.

use crate::common::{Broker, serve};
use crate::users::wait_until;
use packhorse_certs::Authority;
use packhorse_test_support::Log;
use packhorse_tls::rustls::{ClientConnection, StreamOwned};
use packhorse_tls::{ClientOptions, server_name};
use std::fs;
use std::io::Write;
use std::net::TcpStream;

/// The first bytes of a client, the name of its protocol, and part of the advice.
const CLIENTS: [(&[u8], &str, &str); 9] = [
    (b"HORNETQ", "Artemis Core", "an Artemis client from 2.19 on"),
    (
        b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0",
        "MQTT",
        "STOMP or AMQP 1.0",
    ),
    (
        b"AMQP\x01\x01\x09\x01",
        "AMQP 0-9-1",
        "use exactly that version",
    ),
    (b"AMQP\x03\x01\0\0", "AMQP 1.0", "amqp.listen"),
    (
        b"\0\0\x01\x64\x01ActiveMQ\0\0\0\x0c",
        "OpenWire",
        "openwire.listen",
    ),
    (
        b"CONNECT\naccept-version:1.2\n\n\0",
        "STOMP",
        "stomp.listen",
    ),
    (
        b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n",
        "HTTP",
        "http.listen",
    ),
    (
        b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\n",
        "the PROXY protocol",
        "load balancer",
    ),
    (b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03", "TLS", ""),
];

/// The name in the ready file, the setting, and the protocol.
const LISTENERS: [(&str, &str, &str); 10] = [
    ("amqp", "", "AMQP 1.0"),
    ("http", "", "HTTP"),
    ("ws", "amqp.listen_ws", ""),
    ("openwire", "openwire.listen", "OpenWire"),
    ("stomp", "stomp.listen", "STOMP"),
    ("amqps", "amqp.listen_tls", "AMQP 1.0"),
    ("https", "http.listen_tls", "HTTP"),
    ("wss", "amqp.listen_wss", ""),
    ("openwire_tls", "openwire.listen_tls", "OpenWire"),
    ("stomp_tls", "stomp.listen_tls", "STOMP"),
];

/// Sends each greeting to each listener. With `in_tls`, only to those with TLS, and after its handshake.
fn check_listeners(in_tls: bool) {
    let dir = tempfile::tempdir().unwrap();
    let (ca, log, ready) = (
        Authority::new(&dir),
        dir.path().join("log"),
        dir.path().join("ready.json"),
    );
    let (files, mut options) = (ca.server(&["localhost"]), ClientOptions::default());
    options.ca_file = Some(ca.cert.clone());
    let mut command = serve(dir.path(), &[]);
    command
        .arg(format!("--set=tls.cert={}", files.cert.display()))
        .arg(format!("--set=tls.key={}", files.key.display()));
    for (_, setting, _) in &LISTENERS[2..] {
        command.arg(format!("--set={setting}=127.0.0.1:0"));
    }
    let broker = Broker::spawn_logging(
        command.arg("--ready-file").arg(&ready),
        &ready,
        Log::File(log.clone()),
    );
    for (index, (scheme, _, served)) in
        LISTENERS
            .into_iter()
            .enumerate()
            .skip(if in_tls { 5 } else { 0 })
    {
        let is_served = |name| {
            if index >= 5 {
                name == "TLS" || in_tls && name == served
            } else {
                name == served
            }
        };
        for (bytes, name, advice) in CLIENTS.into_iter().filter(|(_, name, _)| !is_served(*name)) {
            let address = &broker.facts[scheme];
            let mut tcp =
                TcpStream::connect(address.as_str().or(address[0].as_str()).unwrap()).unwrap();
            let peer = format!("{}", tcp.local_addr().unwrap());
            if in_tls {
                let tls = ClientConnection::new(
                    options.load().unwrap(),
                    server_name("localhost").unwrap(),
                )
                .unwrap();
                StreamOwned::new(tls, &tcp).write_all(bytes).unwrap();
            } else {
                tcp.write_all(bytes).unwrap();
            }
            let is_named = |line: &str| {
                [&peer, &format!("speaks {name}"), advice]
                    .iter()
                    .all(|part| line.contains(part))
            };
            println!("{name} on {scheme}");
            wait_until(|| fs::read_to_string(&log).unwrap().lines().any(is_named));
        }
    }
    let log = fs::read_to_string(&log).unwrap();
    assert!(
        !log.contains("header is needed") && !log.contains("at most"),
        "{log}"
    );
}

#[test]
fn every_listener_names_a_foreign_protocol() {
    check_listeners(false);
}

#[test]
fn a_foreign_protocol_is_named_inside_tls() {
    check_listeners(true);
}
