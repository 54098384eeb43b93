//! A follower's clients are treated like those of the leader.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_that, wrapped};
use packhorse_amqp091_client::{Client, Error, Login, Publish};
use packhorse_test_support::{HANG_TIMEOUT, Signal};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A line of `/proc/net/tcp`.
struct Socket {
    local_port: u16,
    remote_port: u16,
    is_in_time_wait: bool,
    has_keepalive_timer: bool,
}

fn list_sockets() -> Vec<Socket> {
    let port = |address: &str| u16::from_str_radix(address.split_once(':').unwrap().1, 16).unwrap();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();

    let mut sockets = Vec::new();
    for line in table.lines().skip(1) {
        let fields = Vec::from_iter(line.split_whitespace());
        sockets.push(Socket {
            local_port: port(fields[1]),
            remote_port: port(fields[2]),
            is_in_time_wait: fields[3] == "06",
            has_keepalive_timer: fields[5].starts_with("02:"),
        });
    }
    sockets
}

/// Returns a STOMP connection that has logged in and read the whole reply.
fn connect_stomp(set: &ReplicaSet, via: Name) -> std::io::Result<TcpStream> {
    let mut client = TcpStream::connect(set.ports[via].stomp.address())?;
    client.set_read_timeout(Some(HANG_TIMEOUT))?;
    client.write_all(b"CONNECT\naccept-version:1.2\n\n\0")?;

    let mut reply = Vec::new();
    BufReader::new(&client).read_until(0, &mut reply)?;
    if !reply.starts_with(b"CONNECTED") {
        let reply = String::from_utf8_lossy(&reply);
        return Err(std::io::Error::other(format!("the reply is {reply:?}")));
    }
    Ok(client)
}

fn connect_amqp091(set: &ReplicaSet, via: Name) -> (Client, TcpStream) {
    let socket = TcpStream::connect(set.ports[via].amqp.address()).unwrap();
    socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let client = Client::log_in(socket.try_clone().unwrap(), &Login::guest()).unwrap();
    (client, socket)
}

/// The probes take minutes to find a vanished client, so this only checks that they are scheduled.
#[test]
fn each_member_probes_its_silent_clients() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();

    for via in [leader, set.others(leader)[0]] {
        let client = connect_stomp(&set, via).unwrap();
        let client_port = client.local_addr().unwrap().port();
        let member_port = client.peer_addr().unwrap().port();

        await_that(
            &format!("a keepalive timer on member {via}, with {leader} leading"),
            || {
                list_sockets().iter().any(|socket| {
                    socket.local_port == member_port
                        && socket.remote_port == client_port
                        && socket.has_keepalive_timer
                })
            },
        );
    }
}

#[test]
fn a_client_that_dies_while_it_is_blocked_gives_up_its_messages_and_queues() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=limits.overflow_bytes=0");
    let leader = set.start_all();
    set.done(leader, "queue create full --max-messages 1 --full block");
    set.done(leader, "queue create orders");

    for via in [leader, set.others(leader)[0]] {
        let (mut client, socket) = connect_amqp091(&set, via);
        client.declare_exclusive("private").unwrap();
        client.consume("orders", 1).unwrap();

        // The unread delivery makes the close a reset. An orderly end would wait behind the unsent bytes.
        set.send(leader, "held");
        socket.peek(&mut [0]).unwrap();

        socket
            .set_write_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        loop {
            client.publish(&Publish::persistent("", "full", &[0; 32 << 10]));
            if client.flush().is_err() {
                break;
            }
        }
        assert_eq!(
            set.get(leader, "/api/v1/queues/orders").unwrap()["acquired"],
            1
        );
        drop((client, socket));

        await_that(
            &format!("the end of the client of member {via}, with {leader} leading"),
            || set.get(leader, "/api/v1/queues/orders").unwrap()["acquired"] == 0,
        );
        assert_eq!(
            set.done(leader, "receive orders --count 1 --timeout 2min"),
            "held\n"
        );
        await_that("the release of its exclusive queue", || {
            let (mut successor, _) = connect_amqp091(&set, leader);
            successor.declare_exclusive("private").is_ok() && successor.delete("private").is_ok()
        });
    }
}

#[test]
fn a_follower_takes_256_clients_with_1024_descriptors() {
    let mut set = ReplicaSet::new();
    for name in FOUNDERS {
        set.spawn(name, &mut wrapped(&[], "ulimit -n 1024", &set.serve(name)));
    }
    let leader = set.await_healthy();
    let follower = set.others(leader)[0];

    let mut clients = Vec::new();
    for number in 1..=256 {
        match connect_stomp(&set, follower) {
            Ok(client) => clients.push(client),
            Err(error) => panic!("client {number} is refused: {error}"),
        }
    }
    set.send(follower, "served");
}

#[test]
fn clients_that_hang_up_first_use_up_no_ports_of_the_members() {
    const CLIENTS: usize = 200;

    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];

    // Only members connect to these ports.
    let inner_ports = [&set.ports[leader].replication, &set.ports[leader].stomp];
    let inner_ports = inner_ports.map(|port| port.address().port());
    let count_lingering = || {
        let mut sockets = list_sockets();
        sockets
            .retain(|socket| socket.is_in_time_wait && inner_ports.contains(&socket.remote_port));
        sockets.len()
    };

    let before = count_lingering();
    for _ in 0..CLIENTS {
        drop(connect_stomp(&set, follower).unwrap());
    }
    await_that("the end of the connections", || {
        let page = set.get(leader, "/api/v1/connections").unwrap();
        page["connections"].get(0).is_none()
    });

    let added = count_lingering().saturating_sub(before);
    assert!(added < CLIENTS / 10, "{added} ports are in TIME_WAIT");
}

#[test]
fn a_stopping_follower_is_not_ready_and_then_closes_its_clients_by_their_protocols() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    let (mut amqp091, socket) = connect_amqp091(&set, follower);
    let mut stomp = connect_stomp(&set, follower).unwrap();

    set.signal(follower, Signal::TERM);
    let end = amqp091.wait_for(|_| false).unwrap_err();
    assert!(
        matches!(end, Error::ConnectionClosed { code: 320, .. }),
        "{end}"
    );

    // The member is waiting for the client's reply, unless this thread was very slow.
    for path in ["/readyz", "/readyz?relay=ok"] {
        let status = set.status_of(follower, path);
        assert!(matches!(status, Some(503) | None), "{path}: {status:?}");
    }
    drop((amqp091, socket));

    let mut frames = String::new();
    stomp.read_to_string(&mut frames).unwrap();
    assert!(frames.trim_start().starts_with("ERROR\n"), "{frames:?}");
    drop(stomp);

    assert_eq!(set.await_exit(follower), Some(0));
    assert_eq!(set.await_leader(), leader);
}

#[test]
fn a_client_that_connects_to_a_follower_during_a_hand_over_is_kept_and_served() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");

    // The leader's shutdown waits a moment for this client, which never answers the close.
    let (mut silent, _socket) = connect_amqp091(&set, "a");
    let _hand_over = set.begin("a", "replica hand-over --to b");
    let end = silent.wait_for(|_| false).unwrap_err();
    assert!(matches!(end, Error::ConnectionClosed { .. }), "{end}");

    let clients = ["b", "c"].map(|via| {
        let socket = TcpStream::connect(set.ports[via].amqp.address()).unwrap();
        socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        let mut client = Client::new(socket, &Login::guest());
        client.flush().unwrap();
        client
    });

    for mut client in clients {
        client.select_confirms().unwrap();
        client.declare_durable("orders").unwrap();
        client.publish(&Publish::persistent("", "orders", b"served"));
        client.wait_for_confirms().unwrap();
    }
    assert_eq!(set.await_leader(), "b");
    set.assert_orders("b", &["served", "served"]);
}
