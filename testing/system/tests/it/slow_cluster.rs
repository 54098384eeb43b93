//! A cluster with slow disks, slow links or too many clients is slow, and not down.

use crate::common::Broker;
use crate::three_nodes::{
    A, B, C, Link, NAMES, Site, admin, await_ready, command_as, is_ready, run_as,
};
use packhorse_client::{ConnectOptions, Message};
use packhorse_test_support::{pause, until};
use std::fs::{self, DirEntry};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

/// Checks that the nodes stay ready until `is_done`. The tenth that may be missing allows for a
/// machine that other tests keep busy.
#[track_caller]
pub(crate) fn assert_ready_until(nodes: &[Broker], mut is_done: impl FnMut() -> bool) {
    let mut samples = 0;
    let mut failures = 0;
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out");
        samples += nodes.len();
        failures += nodes.iter().filter(|node| !is_ready(node)).count();
        pause(Duration::from_millis(200));
    }

    eprintln!("unready in {failures} of {samples} samples");
    assert!(failures * 10 < samples, "{failures} of {samples}");
}

/// Checks that the nodes stay ready while clients of each keep declaring queues with `declare`.
pub(crate) fn assert_ready_during_declarations(
    nodes: &[Broker],
    declare: impl Fn(&Broker, &str) + Sync,
) {
    let start = Instant::now();
    let is_over = || start.elapsed() > Duration::from_secs(25);
    let run_client = |client: usize| {
        // The declarations must overlap.
        pause(Duration::from_millis(300) * client as u32);
        for number in (0..).take_while(|_| !is_over()) {
            declare(
                &nodes[client % nodes.len()],
                &format!("q-{client}-{number}"),
            );
        }
    };

    std::thread::scope(|scope| {
        for client in 0..12 {
            scope.spawn(move || run_client(client));
        }
        assert_ready_until(nodes, is_over);
    });
}

/// Returns the index of the leader that `node` knows.
fn await_leader(node: &Broker) -> usize {
    let mut leader = None;
    until("a leader", || {
        let status = run_as(node, "admin", "cluster status").stdout;
        let status = String::from_utf8_lossy(&status);
        leader = NAMES
            .iter()
            .position(|name| status.contains(&format!("leader: {name}\n")));
        leader.is_some()
    });
    leader.unwrap()
}

fn await_change(node: &Broker) {
    until("a change", || {
        let output = run_as(node, "admin", "policy set p --match # ttl=1h");
        output.status.success()
    });
}

#[test]
fn nodes_stay_ready_while_a_backlog_crosses_a_slow_link() {
    for (count, size) in [(300, "100kB"), (3, "10MB")] {
        let mut site = Site::new();
        site.route_through(&Link::new(20, Duration::from_millis(15)));
        let nodes = site.form();
        admin(
            &nodes[A],
            &format!("send orders --count {count} --size {size}"),
        );

        let receive = format!("receive orders --raw --count {count} --timeout 2min");
        let mut consumer = command_as(&nodes[B], "admin", &receive)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        assert_ready_until(&nodes, || consumer.try_wait().unwrap().is_some());
        assert!(consumer.wait().unwrap().success());
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_leader_is_elected_although_each_flush_takes_400_ms() {
    let mut site = Site::new();
    drop(site.form());
    site.delay_flushes(Duration::from_millis(400));

    let mut nodes = Vec::from(site.start_all());
    nodes.remove(await_leader(&nodes[A])).kill();
    await_change(&nodes[0]);
}

#[test]
#[cfg(target_os = "linux")]
fn nodes_stay_ready_although_each_flush_takes_a_second() {
    let mut site = Site::new();
    drop(site.form());
    site.delay_flushes(Duration::from_secs(1));

    let nodes = site.start_all();
    nodes.iter().for_each(await_ready);
    await_change(&nodes[B]);

    let start = Instant::now();
    assert_ready_until(&nodes, || start.elapsed() > Duration::from_secs(20));
}

#[test]
#[cfg(target_os = "linux")]
fn nodes_stay_ready_while_queues_are_declared_on_disks_that_have_become_slow() {
    let mut site = Site::new();
    site.delay_flushes(Duration::ZERO);
    let nodes = site.form();

    site.delay_flushes(Duration::from_millis(700));
    assert_ready_during_declarations(&nodes, |node, queue| {
        admin(node, &format!("queue create {queue}"));
    });
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_client_keeps_its_id_through_an_election_on_disks_that_have_become_slow() {
    let mut site = Site::new();
    site.delay_flushes(Duration::ZERO);
    let mut nodes = Vec::from(site.form());
    let leader = nodes.remove(await_leader(&nodes[A]));

    let url = format!("amqp://admin:secret@{}", nodes[0].amqp());
    let options = ConnectOptions::new(url).unwrap().client_id("worker");
    let connection = options.reconnect(false).connect().await.unwrap();
    let session = connection.session().await.unwrap();
    let consumer = session.consumer("orders").await.unwrap();

    site.delay_flushes(Duration::from_secs(1));
    leader.kill();
    let early = consumer.receive_timeout(Duration::from_secs(15)).await;
    assert!(early.unwrap().is_none());

    let producer = session.producer("orders").await.unwrap();
    producer.send(Message::new("text")).await.unwrap();
    assert_eq!(consumer.receive().await.unwrap().text().unwrap(), "text");
}

#[test]
fn a_time_scale_lets_a_cluster_work_over_a_very_long_link() {
    let mut site = Site::new();
    site.flags.push("--set=cluster.time_scale=4");
    site.route_through(&Link::new(100, Duration::from_millis(300)));

    let nodes = site.form();
    await_change(&nodes[C]);
}

/// Returns the latest time at which a file below `dir` was written.
fn last_write(dir: &Path) -> SystemTime {
    let written = |entry: io::Result<DirEntry>| {
        let entry = entry.unwrap();
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            last_write(&entry.path())
        } else {
            metadata.modified().unwrap()
        }
    };
    let times = fs::read_dir(dir).unwrap().map(written);
    times.max().unwrap_or(SystemTime::UNIX_EPOCH)
}

#[test]
fn idle_nodes_stay_ready_without_writing() {
    let site = Site::new();
    let nodes = site.form();
    await_change(&nodes[A]);

    // That is twice as long as a lease. Other tests may delay an extension now and then.
    let is_quiet = |node| last_write(&site.data(node)) + Duration::from_secs(5) < SystemTime::now();
    assert_ready_until(&nodes, || [A, B, C].into_iter().all(is_quiet));
}

/// Returns what a client gets for its protocol header before the broker hangs up.
fn greet(node: &Broker, header: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(node.amqp()).unwrap();
    socket.write_all(header).unwrap();

    let mut answer = Vec::new();
    let _ = socket.read_to_end(&mut answer);
    answer
}

#[test]
fn a_node_rejoins_although_clients_have_all_connections() {
    const LIMIT: usize = 8;
    let mut site = Site::new();
    site.flags.push("--set=amqp.max_connections=8");
    let [a, b, c] = site.form();
    c.kill();

    let mut clients = Vec::new();
    for node in [&a, &b] {
        until("a refusal", || {
            for _ in 0..LIMIT {
                let mut follow = command_as(node, "admin", "receive idle --follow");
                clients.push(follow.stderr(Stdio::null()).spawn().unwrap());
            }
            pause(Duration::from_secs(1));
            !run_as(node, "admin", "send orders x").status.success()
        });
    }

    let c = site.start(C);
    await_ready(&c);
    await_change(&c);

    for mut client in clients {
        let _ = client.kill();
        client.wait().unwrap();
    }
}

#[test]
fn no_client_gets_a_connection_that_is_reserved_for_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [
        "--cluster=shop",
        "--set=cluster.secret=a secret of the cluster",
        "--set=amqp.max_connections=1",
    ];
    let node = Broker::start(dir.path(), &flags);
    let mut first = TcpStream::connect(node.amqp()).unwrap();
    first.write_all(b"AMQP\0\0\x09\x01").unwrap();
    first.read_exact(&mut [0]).unwrap();

    assert_eq!(greet(&node, b"AMQP\0\0\x09\x01"), b"");
    assert_eq!(greet(&node, b"ARTEMIS"), b"");
    assert_eq!(greet(&node, b"AMQP\0\x01\0\0"), b"AMQP\x03\x01\0\0");

    let mut anonymous = b"AMQP\x03\x01\0\0".to_vec();
    anonymous.extend(b"\0\0\0\x19\x02\x01\0\0\0\x53\x41\xc0\x0c\x01\xa3\x09ANONYMOUS");
    let outcome = b"\0\x53\x44";
    let answer = greet(&node, &anonymous);
    assert!(!answer.windows(outcome.len()).any(|bytes| bytes == outcome));
}
