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
use std::path::PathBuf;
use tempfile::TempDir;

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

#[derive(Clone, Copy)]
struct Listener {
    /// Its name in the ready file.
    name: &'static str,
    /// The setting that turns it on, unless it is on by default.
    setting: Option<&'static str>,
    protocol: &'static str,
}

impl Listener {
    const fn by_default(name: &'static str, protocol: &'static str) -> Listener {
        Listener {
            name,
            setting: None,
            protocol,
        }
    }

    const fn optional(
        name: &'static str,
        setting: &'static str,
        protocol: &'static str,
    ) -> Listener {
        Listener {
            name,
            setting: Some(setting),
            protocol,
        }
    }
}

const PLAIN_LISTENERS: [Listener; 5] = [
    Listener::by_default("amqp", "AMQP 1.0"),
    Listener::by_default("http", "HTTP"),
    Listener::optional("ws", "amqp.listen_ws", ""),
    Listener::optional("openwire", "openwire.listen", "OpenWire"),
    Listener::optional("stomp", "stomp.listen", "STOMP"),
];

const TLS_LISTENERS: [Listener; 5] = [
    Listener::optional("amqps", "amqp.listen_tls", "AMQP 1.0"),
    Listener::optional("https", "http.listen_tls", "HTTP"),
    Listener::optional("wss", "amqp.listen_wss", ""),
    Listener::optional("openwire_tls", "openwire.listen_tls", "OpenWire"),
    Listener::optional("stomp_tls", "stomp.listen_tls", "STOMP"),
];

/// A broker with all listeners.
struct Site {
    broker: Broker,
    log: PathBuf,
    client_options: ClientOptions,
    _dir: TempDir,
}

impl Site {
    fn start() -> Site {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(&dir);
        let files = authority.server(&["localhost"]);
        let client_options = ClientOptions {
            ca_file: Some(authority.cert.clone()),
            ..ClientOptions::default()
        };

        let mut command = serve(dir.path(), &[]);
        command
            .arg(format!("--set=tls.cert={}", files.cert.display()))
            .arg(format!("--set=tls.key={}", files.key.display()));
        for listener in PLAIN_LISTENERS.iter().chain(&TLS_LISTENERS) {
            if let Some(setting) = listener.setting {
                command.arg(format!("--set={setting}=127.0.0.1:0"));
            }
        }

        let log = dir.path().join("log");
        let ready_file = dir.path().join("ready.json");
        command.arg("--ready-file").arg(&ready_file);
        let broker = Broker::spawn_logging(&mut command, &ready_file, Log::File(log.clone()));
        Site {
            broker,
            log,
            client_options,
            _dir: dir,
        }
    }

    /// Sends each greeting other than that of `served`, and waits for its line in the log. With
    /// `in_tls`, the greetings follow a TLS handshake.
    fn check_greetings(&self, listener: Listener, served: &str, in_tls: bool) {
        let addresses = &self.broker.facts[listener.name];
        let address = addresses.as_str().or(addresses[0].as_str()).unwrap();

        for (greeting, protocol, advice) in CLIENTS {
            if protocol == served || (in_tls && protocol == "TLS") {
                continue;
            }

            let mut socket = TcpStream::connect(address).unwrap();
            let peer = socket.local_addr().unwrap().to_string();
            if in_tls {
                let config = self.client_options.load().unwrap();
                let tls = ClientConnection::new(config, server_name("localhost").unwrap()).unwrap();
                StreamOwned::new(tls, &socket).write_all(greeting).unwrap();
            } else {
                socket.write_all(greeting).unwrap();
            }

            println!("{protocol} on {}", listener.name);
            let parts = [&peer, &format!("speaks {protocol}"), advice];
            let names_client = |line: &str| parts.iter().all(|part| line.contains(part));
            wait_until(|| self.read_log().lines().any(names_client));
        }
    }

    fn assert_no_generic_error(&self) {
        let log = self.read_log();
        assert!(!log.contains("header is needed"), "{log}");
        assert!(!log.contains("at most"), "{log}");
    }

    fn read_log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

#[test]
fn every_listener_names_a_foreign_protocol() {
    let site = Site::start();
    for listener in PLAIN_LISTENERS {
        site.check_greetings(listener, listener.protocol, false);
    }
    for listener in TLS_LISTENERS {
        site.check_greetings(listener, "TLS", false);
    }
    site.assert_no_generic_error();
}

#[test]
fn a_foreign_protocol_is_named_inside_tls() {
    let site = Site::start();
    for listener in TLS_LISTENERS {
        site.check_greetings(listener, listener.protocol, true);
    }
    site.assert_no_generic_error();
}
