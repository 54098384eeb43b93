//! Any node shows the whole cluster, and a change says on which nodes it was made.

mod coverage;
mod recorded;
mod whole_queue;

use crate::common::{Broker, get, get_text, packhorse, refused, succeed};
use packhorse_test_support::until;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;

fn start(dir: &Path, node: &str, seed: Option<&Broker>) -> Broker {
    let dir = dir.join(node);
    std::fs::create_dir_all(&dir).unwrap();

    let seed = seed.map(Broker::amqp);
    let mut flags = vec![
        "--node",
        node,
        "--cluster",
        "shop",
        "--set",
        "cluster.secret=a secret of the cluster",
        "--set",
        "broker.shards=2",
    ];
    if let Some(seed) = &seed {
        flags.extend(["--join", seed]);
    }

    Broker::start(&dir, &flags)
}

/// Starts a cluster whose queues have no home, so that messages stay on the node that took them.
pub(crate) fn spread_cluster<const N: usize>() -> (TempDir, [Broker; N]) {
    let (dir, nodes) = cluster();
    spread_queues(&nodes[0]);
    (dir, nodes)
}

/// Any other policy takes precedence over this one.
fn spread_queues(node: &Broker) {
    run(node, "policy set spread --match # --priority=-1 home=none");
}

/// Starts the nodes a, b and so on.
pub(crate) fn cluster<const N: usize>() -> (TempDir, [Broker; N]) {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in &["a", "b", "c"][..N] {
        nodes.push(start(dir.path(), name, nodes.first()));
    }

    let sees_all = |view: &Value| view["complete"] == true && view["nodes"][N - 1].is_object();
    let is_ready = |node: &Broker| get(&node.url(), "/readyz")["status"] == "ready";
    until("the cluster", || {
        nodes
            .iter()
            .all(|node| is_ready(node) && sees_all(&api(node, "status")["cluster"]))
    });
    for node in &nodes {
        await_voters(node, N);
    }
    (dir, nodes.try_into().ok().unwrap())
}

/// Waits until a node knows `count` voters. A node that joins can be ready before it has its vote.
pub(crate) fn await_voters(node: &Broker, count: usize) {
    until("the voters", || {
        let status = api(node, "cluster");
        let members = status["log"]["members"].as_array().into_iter().flatten();
        members.filter(|member| member["voter"] == true).count() == count
    });
}

fn api(node: &Broker, path: &str) -> Value {
    get(&node.url(), &format!("/api/v1/{path}"))
}

/// Waits until a node knows a queue that another has created on first use.
fn await_queue(node: &Broker, name: &str) {
    until("the queue", || {
        api(node, &format!("queues/{name}?cluster=false"))["name"] == name
    });
}

fn page(node: &Broker, path: &str) -> String {
    get_text(&node.url(), path)
}

/// Returns the output of a command with single spaces.
fn run(node: &Broker, line: &str) -> String {
    let output = node.done_line(line);
    Vec::from_iter(output.split_whitespace()).join(" ")
}

fn fail(node: &Broker, line: &str) -> String {
    let (code, said) = refused(node.command(&Vec::from_iter(line.split(' '))));
    assert_eq!(code, Some(1), "{line}: {said}");
    said
}

#[track_caller]
pub(crate) fn has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[test]
fn a_node_shows_the_messages_of_another_and_keeps_its_own_fields() {
    let (_dir, [a, b]) = spread_cluster();
    run(&a, "send orders saddle --count 10");
    await_queue(&b, "orders");

    has(&run(&b, "queue list"), "orders 10 0 10");
    has(&run(&b, "queue list"), "b=0 a=10");
    has(&run(&b, "queue show orders"), "depth 10");
    has(&run(&b, "queue explain orders"), "On node a: 10 messages");
    assert_eq!(
        run(&b, "queue browse orders").matches("@a a ready").count(),
        10
    );

    let queue = b.queue("orders");
    let status = api(&b, "status");
    assert_eq!([&queue["depth"], &queue["cluster"]["depth"]], [0, 10]);
    assert_eq!(
        [
            &status["totals"]["depth"],
            &status["cluster"]["totals"]["depth"]
        ],
        [0, 10]
    );
    assert_eq!(api(&b, "queues/orders/messages")["messages"], json!([]));
    assert_eq!(api(&b, "status?cluster=false").get("cluster"), None);
    assert_eq!(api(&b, "queues/none")["status"], 404);
    has(&run(&b, "status"), "a ready");

    has(
        &page(&b, "/metrics"),
        "packhorse_cluster_queue_depth{queue=\"orders\",node=\"a\"} 10\n",
    );
    has(&page(&b, "/metrics"), "packhorse_queue_depth 0\n");

    run(&b, "send few x");
    await_queue(&a, "few");
    let list = page(&b, "/console/queues?sort=depth");
    assert!(list.find("b=0 a=10").unwrap() < list.find("b=1 a=0").unwrap());
    has(&page(&b, "/console/queue?name=orders"), "saddle");
    has(&page(&b, "/"), "2 of 2");
    has(
        &page(
            &b,
            "/console/actions/delete-messages?name=orders&search=sad",
        ),
        "10 messages (b=0 a=10)",
    );
    assert_eq!(page(&b, "/console/body?name=orders&sequence=1@a"), "saddle");
    has(&run(&b, "queue list --sort depth --limit 1"), "b=0 a=10");

    run(&a, "subscription create s --topic prices");
    run(&a, "send topic://prices x --count 3");
    has(&run(&b, "topic list"), "b=0 a=3");
    until("the copies", || {
        api(&b, "subscriptions/s")["cluster"]["messages"] == 3
    });

    run(&a, "queue create short --max-messages 1 --full drop-oldest");
    run(&a, "send short x --count 3");
    until("dead letters", || {
        api(&b, "queues/DLQ")["cluster"]["ready"] == 2
    });
    has(&run(&b, "queue dead-letters DLQ"), "overflow short 2");
    has(&page(&b, "/console/dead-letters"), "overflow");
    has(
        &run(&b, "queue retry DLQ --to few --cluster"),
        "node a: done, 2 messages",
    );
}

#[test]
fn a_change_of_a_spread_queue_acts_on_all_nodes_unless_it_names_one() {
    let (_dir, [a, b]) = spread_cluster();
    run(&a, "send orders from-a --count 10");
    run(&b, "send orders from-b --count 2");

    let listed = api(&b, "queues/orders/messages");
    let remote = listed["cluster"]["messages"][2]["sequence"]
        .as_str()
        .unwrap();
    has(&run(&b, &format!("message show orders {remote}")), "from-a");
    has(
        &run(&b, &format!("message delete orders {remote}")),
        "1 message deleted from orders",
    );

    has(
        &fail(&b, "queue move orders old --limit 1"),
        "apply to one node",
    );
    has(
        &fail(&b, "queue purge orders --node z"),
        "one of the nodes b, a",
    );

    has(
        &run(&b, "queue purge orders --node b"),
        "2 messages of queue orders removed on node b only",
    );
    assert_eq!(a.queue("orders")["depth"], 9);

    has(&run(&b, "queue pause orders --node b"), "on node b only");
    assert_eq!(a.queue("orders")["paused"], false);
    has(
        &run(&b, "queue pause orders --cluster"),
        "node b: done node a: done",
    );
    has(
        &run(&b, "queue explain orders"),
        "`packhorse queue resume orders`",
    );
    has(
        &fail(&b, "queue resume --node a orders"),
        "paused on all nodes",
    );
    run(&b, "queue resume orders");
    assert_eq!(
        [&a.queue("orders")["paused"], &b.queue("orders")["paused"]],
        [false, false]
    );

    has(
        &run(&b, "queue move orders old"),
        "node a: done, 9 messages",
    );
    await_queue(&b, "old");
    has(
        &fail(&b, "queue delete old --cluster"),
        "holds 9 messages and has 0 consumers on node a",
    );
    has(
        &run(&b, "queue delete old --force --cluster"),
        "deleted with 9 messages",
    );
    until("the deletion", || api(&b, "queues/old")["status"] == 404);
}

#[test]
fn deleting_a_queue_removes_it_from_all_nodes_or_from_none() {
    let (_dir, [a, b, c]) = spread_cluster();
    let exists =
        || [&a, &b, &c].map(|node| api(node, "queues/orders?cluster=false")["name"] == "orders");
    run(&a, "queue create orders");
    run(&b, "send orders x --count 3");

    for (node, flags) in [(&a, ""), (&a, " --cluster"), (&b, ""), (&b, " --cluster")] {
        has(
            &fail(node, &format!("queue delete orders{flags}")),
            "holds 3 messages",
        );
        assert_eq!(exists(), [true; 3], "{flags}");
    }

    run(&c, "tx prepare 7:01:01 --send orders=x");
    has(
        &fail(&a, "queue delete orders --force"),
        "in doubt on node c",
    );
    assert_eq!(
        (exists(), &b.queue("orders")["depth"]),
        ([true; 3], &json!(3))
    );
    run(&c, "tx rollback 7:01:01 --reason test");

    has(
        &run(&a, "queue delete orders --force"),
        "deleted with 3 messages",
    );
    until("the deletion", || exists() == [false; 3]);
}

#[test]
fn deleting_a_subscription_counts_its_messages_on_all_nodes() {
    let (_dir, [a, b, c]) = spread_cluster();
    let subscribe_and_publish = || {
        run(&b, "subscription create s --topic prices");
        run(&a, "send topic://prices x --count 7");
        run(&c, "send topic://prices x --count 2");
    };
    let is_gone = || {
        [&a, &b, &c]
            .iter()
            .all(|node| api(node, "subscriptions/s")["status"] == 404)
    };

    subscribe_and_publish();
    has(
        &fail(&b, "subscription delete s"),
        "holds 7 messages on node a",
    );
    assert_eq!(api(&b, "subscriptions/s")["cluster"]["messages"], 9);
    has(
        &run(&b, "subscription delete s --force --json"),
        r#""messages":9,"name""#,
    );
    assert!(is_gone());

    subscribe_and_publish();
    has(
        &run(&b, "topic delete prices --force"),
        "deleted with 9 messages",
    );
    assert!(is_gone());

    subscribe_and_publish();
    has(
        &run(&b, "subscription delete s --force --node c"),
        "not deleted; 2 messages purged on node c only",
    );
    assert_eq!(api(&b, "subscriptions/s?cluster=false")["messages"], 0);
    assert_eq!(api(&b, "subscriptions/s")["cluster"]["messages"], 7);
}

#[test]
fn a_queue_that_is_full_or_paused_on_another_node_names_that_node() {
    let (_dir, [a, b]) = spread_cluster();
    run(&b, "queue create short --max-messages 1");
    run(&b, "send short x");
    run(&b, "queue pause short --node b");
    await_queue(&a, "short");

    let shown = run(&a, "queue show short");
    has(&shown, "full true on b");
    has(&shown, "full_limit messages");
    has(&shown, "paused true on b");

    let queue = a.queue("short");
    assert_eq!(queue["full_limit"], Value::Null);
    assert_eq!(queue["cluster"]["full_limit"], "messages");
}

#[test]
fn a_node_that_is_paused_or_down_is_unknown() {
    let (_dir, [a, b, c]) = spread_cluster();
    run(&a, "queue create orders");
    run(&a, "send orders x --count 10");
    run(&c, "send orders x --count 3");

    let check = || {
        has(&run(&b, "queue list"), "orders 3+?");
        has(&run(&b, "queue list"), "b=0 a=unknown c=3");
        has(&run(&b, "status"), "a unknown unknown");
        has(&run(&b, "queue explain orders"), "on node a are unknown");
        has(
            &page(&b, "/console/queues"),
            "Part of the cluster is unknown",
        );

        let metrics = page(&b, "/metrics");
        let of_a = metrics
            .lines()
            .filter(|line| line.contains("_cluster_") && line.contains("node=\"a\""));
        assert_eq!(
            Vec::from_iter(of_a),
            ["packhorse_cluster_node_reporting{node=\"a\"} 0"]
        );

        for path in [
            "queues/none",
            "transactions/7:01:01",
            "queues/orders/messages/id=x",
        ] {
            assert_eq!(api(&b, path)["status"], 503, "{path}");
        }
    };

    a.signal(Signal::STOP);
    check();
    a.kill();
    check();

    for line in [
        "queue purge orders",
        "queue move orders old",
        "queue delete orders",
    ] {
        has(&fail(&b, line), "carried out on no node; node a");
    }
    assert_eq!(c.queue("orders")["depth"], 3);

    for line in [
        "queue create later",
        "topic create news",
        "vhost create shop",
        "vhost delete shop",
    ] {
        let output = b.run_line(&format!("{line} --json"));
        has(
            &String::from_utf8_lossy(&output.stderr),
            "node a is down or cut off",
        );
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(answer["nodes_behind"].to_string(), r#"["a"]"#, "{line}");
    }

    for (line, outcome) in [
        ("topic delete news --force", "are not counted"),
        ("queue delete orders --force", "are not counted"),
    ] {
        let output = b.run_line(line);
        has(
            &String::from_utf8_lossy(&output.stderr),
            &format!("node a was not checked: any messages that it holds {outcome}"),
        );
    }
}

#[test]
fn a_permanent_deletion_for_one_node_leaves_what_others_can_restore() {
    const DELETE: &str = "queue delete orders --force --node b --permanent";
    let (_dir, [a, b]) = spread_cluster();
    run(&a, "queue create orders");
    run(&a, "send orders x --count 5");
    run(&a, "queue purge orders --node a");
    run(&b, "send orders x --count 3");

    let output = a.run_line(DELETE);
    has(
        &String::from_utf8_lossy(&output.stdout),
        "queue orders not deleted; 3 messages purged",
    );
    has(&String::from_utf8_lossy(&output.stderr), "still exists");
    assert_eq!(b.queue("orders")["depth"], 0);

    run(&a, "queue restore orders");
    assert_eq!(a.queue("orders")["depth"], 5);

    run(&a, "queue purge orders --permanent");
    run(&a, "queue erase orders --all");
    run(&a, DELETE);
    assert_eq!(api(&a, "queues/orders")["status"], 404);
}

#[test]
fn a_deletion_for_a_node_that_is_down_keeps_its_messages_as_dead_letters() {
    let (dir, [a, b, _c]) = spread_cluster();
    run(&a, "queue create orders");
    run(&a, "send orders x --count 10");
    await_queue(&b, "orders");
    a.kill();

    let output = b.run_line("queue delete orders --force --node a");
    has(
        &String::from_utf8_lossy(&output.stderr),
        "any messages that it holds become dead letters",
    );
    assert_eq!(api(&b, "queues/orders?cluster=false")["status"], 404);

    let a = start(dir.path(), "a", Some(&b));
    until("the dead letters", || api(&a, "queues/DLQ")["depth"] == 10);
}

#[test]
fn a_purge_that_has_failed_at_a_paused_node_does_not_reach_it_later() {
    check_removal_at_paused_node("queue purge orders --cluster");
}

#[test]
fn a_deletion_of_messages_that_has_failed_at_a_paused_node_does_not_reach_it_later() {
    check_removal_at_paused_node("message delete orders --all --cluster");
}

fn check_removal_at_paused_node(line: &str) {
    let (_dir, [a, b, _c]) = spread_cluster();
    run(&a, "queue create orders");
    run(&a, "send orders x --count 10");
    await_queue(&b, "orders");

    a.signal(Signal::STOP);
    has(&fail(&b, line), "node a");
    a.signal(Signal::CONT);

    // Requests between two nodes keep their order.
    until("node a to answer", || {
        api(&b, "queues/orders?node=a")["depth"].is_u64()
    });
    assert_eq!(a.queue("orders")["depth"], 10);
}

#[test]
fn pages_of_any_size_list_everything_once() {
    let (_dir, nodes) = spread_cluster::<3>();
    for (index, node) in nodes.iter().enumerate() {
        run(node, &format!("queue create q{index}"));
        run(node, "send q0 x --count 3");
    }

    let walk = |path: &str, list: &str, key: &str, limit: usize| {
        let mut keys = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let mut page = api(&nodes[1], &format!("{path}?limit={limit}&after={after}"));
            packhorse_api::nodes::widen(&mut page);
            assert!(page[list][limit].is_null(), "{page}");
            for item in page[list].as_array().unwrap() {
                keys.push(item[key].clone());
            }
            next = page["next"].as_str().map(String::from);
        }
        keys
    };

    let all = walk("queues/q0/messages", "messages", "sequence", 100);
    assert_eq!(all.len(), 9);
    for limit in 1..=4 {
        assert_eq!(
            walk("queues/q0/messages", "messages", "sequence", limit),
            all
        );
        assert_eq!(walk("queues", "queues", "name", limit), ["q0", "q1", "q2"]);
    }

    // Together these exceed the size of a response between nodes.
    run(
        &nodes[0],
        &format!("send wide x --count 90 --property p={}", "x".repeat(50_000)),
    );
    assert!(api(&nodes[1], "queues/wide/messages")["cluster"]["next"].is_string());
    assert_eq!(
        walk("queues/wide/messages", "messages", "sequence", 100).len(),
        90
    );
}

#[test]
fn branches_and_connections_are_managed_from_any_node() {
    let (_dir, [a, b]) = spread_cluster();
    run(&a, "tx prepare 7:01:01 --send orders=x");
    has(&run(&b, "tx list"), "7:01:01 prepared");
    has(&run(&b, "tx show 7:01:01"), "node a");
    has(&page(&b, "/console/transactions"), "7:01:01");

    run(&b, "tx commit 7:01:01 --reason lost");
    assert_eq!(a.queue("orders")["depth"], 1);
    run(&b, "tx forget 7:01:01");
    assert_eq!(api(&b, "transactions/7:01:01")["status"], 404);

    let mut consumer = a
        .command(&["receive", "idle", "--count", "1", "--timeout", "2min"])
        .spawn()
        .unwrap();
    let link = || api(&b, "links?queue=idle")["cluster"]["links"][0].clone();
    until("the consumer", || link()["node"] == "a");
    let id = link()["connection"].as_str().unwrap().to_owned();

    has(&run(&b, "connection list"), &id);
    has(
        &run(&b, &format!("link list --connection {id}")),
        "consumer",
    );
    has(
        &run(&b, &format!("connection close {id}")),
        &format!("connection {id} of"),
    );
    assert!(!consumer.wait().unwrap().success());
}

#[test]
fn another_node_applies_its_own_rules_to_the_same_user() {
    let dir = tempfile::tempdir().unwrap();
    let [data_a, data_b] = ["a/data", "b/data"].map(|path| dir.path().join(path));
    let add = |data: &Path, user: &str, role: &str| {
        let secret = dir.path().join("password");
        std::fs::write(&secret, "a long password").unwrap();
        let mut command = packhorse();
        command.args(["user", "add", user, "--role", role, "--password-stdin"]);
        command.arg("--data").arg(data);
        succeed(command.stdin(std::fs::File::open(secret).unwrap()));
    };

    add(&data_a, "root", "admin");
    add(&data_a, "app", "user");
    let grant = ["permission", "grant", "app", "mine", "browse", "--data"];
    succeed(packhorse().args(grant).arg(&data_a));
    std::fs::create_dir_all(&data_b).unwrap();
    std::fs::copy(data_a.join("users.toml"), data_b.join("users.toml")).unwrap();

    let a = start(dir.path(), "a", None);
    let b = start(dir.path(), "b", Some(&a));

    let say = |node: &Broker, user: &str, line: &str| {
        let mut command = node.command(&Vec::from_iter(line.split(' ')));
        let output = command
            .env("PACKHORSE_USER", user)
            .env("PACKHORSE_PASSWORD", "a long password")
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    has(&say(&a, "root", "send mine x"), "confirmed");
    has(&say(&a, "root", "send secret x"), "confirmed");

    until("the cluster", || {
        say(&b, "app", "queue list").contains("a=1")
    });
    assert!(!say(&b, "app", "queue list").contains("secret"));
    for line in [
        "queue browse secret --node a",
        "queue purge secret --node a",
        "queue purge secret --cluster",
    ] {
        has(&say(&b, "app", line), "permission grant");
    }

    has(
        &say(&b, "root", "queue purge secret --node a"),
        "1 message of queue secret removed",
    );
}
