//! A client of any member learns where the other members are.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_that};
use packhorse_artemis::{
    CONTROL_CHANNEL, Frame, HANDSHAKE, NewSession, PING_CHANNEL, Packet, VERSION,
};
use packhorse_client::ConnectOptions;
use packhorse_test_support::ReservedPort;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Returns the `failover-server-list` of an AMQP 1.0 connection, as `HOST:PORT`.
fn read_failover_list(address: SocketAddr) -> BTreeSet<String> {
    let options = ConnectOptions::new(format!("amqp://{address}")).unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let connection = runtime.block_on(async { options.reconnect(false).connect().await });

    let servers = connection.unwrap().broker().failover_servers.into_iter();
    BTreeSet::from_iter(servers.map(|server| format!("{}:{}", server.host, server.port)))
}

/// Returns the backups in the topology of a Core connection, as `HOST:PORT`.
fn read_core_backups(address: SocketAddr) -> BTreeSet<String> {
    let subscribe = Packet::SubscribeTopology {
        is_server: false,
        version: VERSION,
    };
    let session = NewSession {
        channel: 10,
        version: VERSION,
        confirmation_window: -1,
        ..NewSession::default()
    };
    let mut requests = HANDSHAKE.to_vec();
    subscribe.encode(PING_CHANNEL, &mut requests);
    Packet::CreateSession { session }.encode(CONTROL_CHANNEL, &mut requests);

    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(&requests).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();

    let mut backups = BTreeSet::new();
    let mut input = Vec::new();
    let mut byte = [0];
    while socket.read_exact(&mut byte).is_ok() {
        input.extend(byte);
        let Some(frame) = Frame::decode(&input, usize::MAX).unwrap() else {
            continue;
        };

        if let Packet::Topology { member } = frame.packet
            && let Some(backup) = member.backup
        {
            let value = |name: &str| {
                let mut parameters = backup.parameters.iter();
                &parameters
                    .find(|parameter| parameter.name == name)
                    .unwrap()
                    .value
            };
            backups.insert(format!("{}:{}", value("host"), value("port")));

            // The other updates were sent together with this one.
            socket
                .set_read_timeout(Some(Duration::from_millis(200)))
                .unwrap();
        }
        input.clear();
    }
    backups
}

/// Waits until `read` finds the other members through each member, and no unknown address.
#[track_caller]
fn assert_others_are_announced(read: fn(SocketAddr) -> BTreeSet<String>) {
    let mut set = ReplicaSet::new();
    set.start_all();
    let addresses_of = |names: &[Name]| {
        let addresses = names.iter().map(|name| set.ports[name].amqp.address());
        BTreeSet::from_iter(addresses.map(|address| address.to_string()))
    };

    for name in FOUNDERS {
        await_that(
            &format!("the others' addresses through member {name}"),
            || {
                let announced = read(set.ports[name].amqp.address());
                assert!(
                    announced.is_subset(&addresses_of(&FOUNDERS)),
                    "{announced:?}"
                );
                announced.is_superset(&addresses_of(&set.others(name)))
            },
        );
    }
}

#[test]
fn an_amqp_10_client_gets_the_other_members_as_its_failover_list() {
    assert_others_are_announced(read_failover_list);
}

#[test]
fn a_core_client_gets_the_other_members_as_backups() {
    assert_others_are_announced(read_core_backups);
}

/// Returns the brokers that a failover client of OpenWire is given, as `HOST:PORT`.
fn read_openwire_brokers(address: SocketAddr) -> BTreeSet<String> {
    use packhorse_openwire::{Command, ConnectionId, ConnectionInfo, Frame, WireFormatInfo};

    let mut socket = TcpStream::connect(address).unwrap();
    let format = WireFormatInfo {
        version: 12,
        host: Some("127.0.0.1".into()),
        ..WireFormatInfo::default()
    };
    let connection_id = format!("ID:{}", socket.local_addr().unwrap());
    let login = ConnectionInfo {
        connection_id: ConnectionId {
            value: connection_id.as_str().into(),
        },
        client_id: Some(connection_id.as_str().into()),
        fault_tolerant: true,
        ..ConnectionInfo::default()
    };
    let mut requests = Vec::new();
    Frame::new(format).encode(&mut requests);
    Frame::request(1, login).encode(&mut requests);

    socket.write_all(&requests).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();

    let mut length = [0; 4];
    while socket.read_exact(&mut length).is_ok() {
        let mut frame = length.to_vec();
        frame.resize(length.len() + u32::from_be_bytes(length) as usize, 0);
        socket.read_exact(&mut frame[length.len()..]).unwrap();

        if let Ok(Command::ConnectionControl(control)) =
            Frame::decode(&frame).map(|frame| frame.command)
            && let Some(urls) = control.connected_brokers
        {
            let urls = urls.to_string();
            let addresses = urls
                .split(',')
                .filter_map(|url| url.strip_prefix("tcp://")?.split('?').next());
            return addresses.map(String::from).collect();
        }
    }
    BTreeSet::new()
}

#[test]
fn an_openwire_failover_client_gets_all_members() {
    let mut set = ReplicaSet::new();
    let ports = FOUNDERS.map(|_| ReservedPort::any());
    for (name, port) in FOUNDERS.into_iter().zip(&ports) {
        let mut command = set.serve(name);
        command.arg(format!("--openwire={}", port.address()));
        command.arg("--advertise=127.0.0.1");
        set.spawn(name, &mut command);
    }
    set.await_healthy();

    let all = BTreeSet::from_iter(ports.iter().map(|port| port.address().to_string()));
    for port in &ports {
        await_that("the addresses of all members", || {
            read_openwire_brokers(port.address()) == all
        });
    }
}
