//! The catalog's log in the database, through outages, failovers and a pooler.

use super::nodes::{start, start_at, stop};
use super::{Site, receive, runtime, until};
use crate::common::{Broker, get, get_text, packhorse};
use crate::slow_cluster::{assert_ready_during_declarations, assert_ready_until};
use packhorse_client::{ConnectOptions, Message};
use packhorse_postgres::url_at;
use packhorse_test_support::SlowFlush;
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// Longer than a lease on the catalog and its claims last with the default settings.
const OUTAGE: Duration = Duration::from_secs(11);

fn max_deliveries(node: &Broker, queue: &str) -> u64 {
    node.queue(queue)["settings"]["max_deliveries"]
        .as_u64()
        .unwrap()
}

fn migrate(site: &Site, node: &str, from: &str, to: &str) {
    let words = [
        "store", "migrate", "--from", from, "--to", to, "--node", node,
    ];
    let output = packhorse()
        .current_dir(&site.dir)
        .args(words)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn until_ready(node: &Broker) {
    let url = node.url();
    until("readiness", || get(&url, "/readyz")["status"] == "ready");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_sole_node_keeps_its_clients_and_topics_through_an_outage_within_its_lease() {
    let site = Site::new();
    let broker = site.start();
    broker.done(&["topic", "create", "prices"]);
    broker.done(&["send", "q", "text", "--count", "4"]);
    receive(&broker, "q", 2);

    let clients = async {
        let options = ConnectOptions::new(format!("amqp://{}", broker.amqp()))?;
        let connection = options.client_id("shop").reconnect(false).connect().await?;
        let session = connection.session().await?;
        let subscriber = session.consumer("topic://prices").await?;
        let publisher = session.producer("topic://prices").await?;

        site.server.crash();
        assert!(subscriber.receive_timeout(OUTAGE).await?.is_none());
        let consumer = session.consumer("q").await?;
        publisher
            .send(Message::new("42").with_durable(false))
            .await?;
        assert_eq!(subscriber.receive().await?.text()?, "42");

        site.server.launch();
        assert_eq!(consumer.receive().await?.text()?, "text");
        connection.close().await
    };
    runtime().block_on(clients).unwrap();
    broker.done(&["queue", "create", "later", "--max-deliveries", "2"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_sole_node_runs_on_after_a_failover_that_loses_only_entries_of_the_log() {
    let site = Site::new();
    let broker = site.start();
    broker.done(&["queue", "create", "before", "--max-deliveries", "2"]);

    site.server.query(
        "DELETE FROM packhorse.catalog_entry
         WHERE number > (SELECT number FROM packhorse.catalog_snapshot)",
    );
    broker.done(&["queue", "create", "after", "--max-deliveries", "3"]);
    assert_eq!(site.count("run"), 1);

    let other = start(&site, "b");
    assert_eq!(max_deliveries(&other, "before"), 2);
    assert_eq!(max_deliveries(&other, "after"), 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn nodes_keep_their_definitions_across_a_failover_to_a_synchronous_replica() {
    let site = Site::new();
    let replica = site.server.replica();
    site.server.set("synchronous_standby_names", "*");
    let url = url_at(&[site.server.port(), replica.port()]);
    let [a, b] = ["a", "b"].map(|node| start_at(&site, &url, node));
    a.done(&["queue", "create", "q", "--max-deliveries", "2"]);
    assert_eq!(max_deliveries(&b, "q"), 2);

    site.server.crash();
    replica.promote();
    site.server.follow(&replica);
    replica.set("synchronous_standby_names", "*");
    until_ready(&a);
    until_ready(&b);

    b.done(&["queue", "update", "q", "--max-deliveries", "3"]);
    until("the change", || max_deliveries(&a, "q") == 3);
    assert_eq!(replica.query("SELECT count(*) FROM packhorse.run"), ["2"]);
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn one_node_of_three_is_enough_and_shows_the_others_behind_a_pooler() {
    let site = Site::new();
    let pooler = site.server.pgbouncer().expect("needs PgBouncer");
    let [a, b, c] = ["a", "b", "c"].map(|node| start_at(&site, &pooler.url(), node));
    a.done(&["queue", "create", "q", "--max-deliveries", "2"]);
    assert_eq!([&b, &c].map(|node| max_deliveries(node, "q")), [2, 2]);

    b.kill();
    c.signal(Signal::STOP);
    a.done(&["queue", "update", "q", "--max-deliveries", "3"]);
    let url = a.url();
    until("the metric", || {
        get_text(&url, "/metrics").contains("\npackhorse_catalog_nodes_not_current 2\n")
    });
    assert!(a.done(&["cluster", "status"]).contains("not current: b, c"));
    assert!(get_text(&url, "/console/network").contains("not current"));

    c.signal(Signal::CONT);
    until_ready(&c);
    assert_eq!(max_deliveries(&c, "q"), 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_node_that_returns_to_its_database_keeps_what_it_has_defined_elsewhere() {
    let site = Site::new();
    let url = site.server.url();

    let node = start(&site, "a");
    node.done(&["queue", "create", "q", "--max-deliveries", "2"]);
    node.done(&["queue", "create", "gone", "--max-deliveries", "2"]);
    stop(node);
    migrate(&site, "a", &url, "data");

    let single = Broker::start(site.dir.path(), &[]);
    single.done(&["queue", "update", "q", "--max-deliveries", "3"]);
    single.done(&["queue", "delete", "gone"]);
    single.done(&["subscription", "create", "s", "--topic", "t"]);
    single.done(&["send", "topic://t", "kept"]);
    stop(single);
    migrate(&site, "a", "data", &url);

    let node = start(&site, "a");
    assert_eq!(max_deliveries(&node, "q"), 3);
    assert!(!node.done(&["queue", "list"]).contains("gone"));
    assert_eq!(
        node.done(&["receive", "topic://t", "--subscription", "s"]),
        "kept\n"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_cluster_keeps_its_latest_definitions_through_migrations_whichever_node_starts_first() {
    let site = Site::new();
    let [a, b] = ["a", "b"].map(|node| start(&site, node));
    a.done(&["queue", "create", "q", "--max-deliveries", "2"]);
    stop(b);
    a.done(&["queue", "update", "q", "--max-deliveries", "3"]);
    stop(a);

    let target = site.server.create_database("target");
    for node in ["a", "b"] {
        migrate(&site, node, &site.server.url(), &target);
    }
    let b = start_at(&site, &target, "b");
    assert_eq!(max_deliveries(&b, "q"), 3);
    let a = start_at(&site, &target, "a");
    until_ready(&a);
    assert_eq!(max_deliveries(&a, "q"), 3);
}

/// Restarts the database on a disk whose flushes can be delayed.
fn restart_on_slow_disk(site: &Site) -> SlowFlush {
    let disk = SlowFlush::build_for_postgres(site.server.dir()).unwrap();
    let (variable, library) = disk.variable();
    site.server.stop();
    site.server.launch_with(&[(variable, &library)]);
    disk
}

#[test]
#[ignore = "needs PostgreSQL"]
fn nodes_stay_ready_while_queues_are_declared_with_commits_of_700_ms() {
    let site = Site::new();
    let disk = restart_on_slow_disk(&site);
    let nodes = ["a", "b", "c"].map(|node| start(&site, node));
    nodes.iter().for_each(until_ready);

    disk.set_delay(Duration::from_millis(700));
    assert_ready_during_declarations(&nodes, |node, queue| {
        node.done(&["queue", "create", queue]);
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn five_nodes_stay_ready_although_each_commit_takes_400_ms() {
    let site = Site::new();
    let disk = restart_on_slow_disk(&site);

    let nodes = ["a", "b", "c", "d", "e"].map(|node| start(&site, node));
    nodes.iter().for_each(until_ready);
    disk.set_delay(Duration::from_millis(400));

    let start = Instant::now();
    assert_ready_until(&nodes, || start.elapsed() > Duration::from_secs(40));
    nodes[0].done(&["queue", "create", "q", "--max-deliveries", "2"]);
    assert_eq!(max_deliveries(&nodes[4], "q"), 2);
    assert!(disk.count() > 0);
}
