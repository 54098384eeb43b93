//! Retained messages: trace, replay and undo.

pub(crate) mod deadlines;
pub(crate) mod erasure;
mod full_disk;
pub(crate) mod inspection;
mod interruptions;
mod partial_work;
pub(crate) mod producers;
#[cfg(target_os = "linux")]
mod tight_volume;
pub(crate) mod upgrade;

use crate::cluster_view::{cluster, has};
use crate::common::{Broker, refused};
use crate::manual::words;
use crate::users::{call, online, start_with_admin};
use packhorse_client::{AckMode, ConnectOptions, ConsumerOptions};
use packhorse_test_support::until;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use tempfile::TempDir;

fn start() -> (TempDir, Broker) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    (dir, broker)
}

/// Returns what a terminal would show of a command that must exit with `code`.
#[track_caller]
fn exits(code: i32, broker: &Broker, line: &str) -> String {
    let output = broker.command(&[]).args(words(line)).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
fn run(broker: &Broker, line: &str) -> String {
    exits(0, broker, line)
}

/// Returns a response for the whole cluster.
#[track_caller]
fn json(broker: &Broker, line: &str) -> Value {
    let printed = run(broker, &format!("{line} --json"));
    let mut json = printed.lines().next().unwrap().parse().unwrap();
    packhorse_api::nodes::widen(&mut json);
    json
}

/// Returns the bodies that `queue browse` lists, with one request for each.
#[track_caller]
fn bodies(broker: &Broker, arguments: &str) -> String {
    let mut bodies = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = json(
            broker,
            &format!("queue browse {arguments} --limit 1 --after '{after}'"),
        );
        bodies.extend(page["messages"][0]["preview"].as_str().map(String::from));
        next = page["next"].as_str().map(String::from);
    }
    bodies.join(" ")
}

#[track_caller]
fn consume(broker: &Broker, queue: &str, count: u32) -> String {
    run(
        broker,
        &format!("receive {queue} --count {count} --timeout 1min"),
    )
}

/// Runs the line with which a removal says how to undo it.
#[track_caller]
fn undo(broker: &Broker, printed: &str) -> String {
    let line = printed
        .lines()
        .find_map(|line| line.strip_prefix("packhorse "));
    run(
        broker,
        line.unwrap_or_else(|| panic!("no command in: {printed}")),
    )
}

/// The applications use `apps`, and the engineer uses `desk`, which may be another node.
pub(crate) fn solve_all(apps: &Broker, desk: &Broker) {
    find_a_missing_message(apps, desk);
    replay_after_a_bad_deployment(apps, desk);
    undo_a_purge_and_a_deletion(apps, desk);
}

fn find_a_missing_message(apps: &Broker, desk: &Broker) {
    run(
        desk,
        "queue create invoices --retain 24h --retain-bytes 1GiB",
    );
    run(
        apps,
        "send invoices first --message-id i-1 --correlation-id cart-7",
    );
    consume(apps, "invoices", 1);
    run(
        apps,
        "send invoices second --message-id i-2 --correlation-id cart-7",
    );
    run(apps, "queue move invoices parked");

    has(&run(desk, "message trace i-1"), "acknowledged by consumer");
    has(
        &run(desk, "message explain invoices i-1"),
        "delivery count 1",
    );
    has(
        &run(desk, "message explain invoices i-2"),
        "moved to \"parked\"",
    );
    has(
        &exits(1, desk, "message explain parked i-1"),
        "queue invoices",
    );

    let timelines = run(desk, "message trace cart-7");
    assert_eq!(timelines.matches("arrived").count(), 3, "{timelines}");
    has(&timelines, "waiting, ready");

    let nothing = exits(1, desk, "message trace i-3");
    for part in ["invoices", "that left since 2", "parked", "no retention"] {
        has(&nothing, part);
    }
}

fn replay_after_a_bad_deployment(apps: &Broker, desk: &Broker) {
    run(desk, "queue create orders");
    run(desk, "queue update orders --retain 24h");
    for (node, body, region) in [
        (apps, "good", "eu"),
        (apps, "a", "eu"),
        (desk, "b", "us"),
        (apps, "c", "eu"),
    ] {
        run(
            node,
            &format!(
                "send orders {body} --message-id {body} --property region={region} --property _AMQ_DUPL_ID={body}"
            ),
        );
        consume(node, "orders", 1);
    }
    let left_ms = |id| {
        json(desk, &format!("message trace {id}"))["copies"][0]["retained"]["left_ms"]
            .as_i64()
            .unwrap()
    };
    let deployed = packhorse_http::values::format_time(left_ms("good").midpoint(left_ms("a")));

    has(
        &run(desk, "queue replay orders --since '1 hour ago' --dry-run"),
        "4 messages would be replayed",
    );
    assert_eq!(bodies(desk, "orders"), "");

    run(
        desk,
        &format!("queue replay orders --since yesterday --until {deployed} --to before"),
    );
    assert_eq!(bodies(desk, "before"), "good");
    run(
        desk,
        "queue replay orders --since 1h --selector \"region = 'us'\" --to us",
    );
    assert_eq!(bodies(desk, "us"), "b");

    has(
        &run(desk, &format!("queue replay orders --since {deployed}")),
        "3 messages replayed",
    );
    assert_eq!(bodies(desk, "orders"), "a b c");
    has(&run(desk, "message trace a"), "replayed by operation");
    has(
        &run(apps, "message explain orders a"),
        "ready in queue orders",
    );

    has(
        &run(
            desk,
            "queue erase orders --selector \"region = 'eu'\" --dry-run",
        ),
        "3 messages",
    );
    assert_eq!(json(desk, "queue show orders")["retained"], 4);
    has(
        &run(desk, "queue erase orders --selector \"region = 'eu'\""),
        "3 messages",
    );
    assert_eq!(bodies(desk, "orders --retained"), "b");
}

fn undo_a_purge_and_a_deletion(apps: &Broker, desk: &Broker) {
    run(desk, "queue create payments --max-messages 77");
    run(
        desk,
        "exchange bind amq.topic payments --routing-key paid.#",
    );
    run(desk, "send payments one");
    run(apps, "send payments two");

    for removal in [
        "queue purge payments --cluster",
        "message delete payments --all --cluster",
        "queue delete payments --force",
    ] {
        let printed = run(desk, removal);
        has(&printed, "2 messages are kept");
        has(&run(desk, "queue restorable"), "payments");
        assert_eq!(bodies(desk, "payments --retained"), "one two", "{removal}");

        has(&undo(desk, &printed), "2 messages");
        assert_eq!(bodies(desk, "payments"), "one two", "{removal}");
    }
    assert_eq!(apps.queue("payments")["settings"]["max_messages"], 77);
    has(&run(apps, "exchange bindings amq.topic"), "paid.#");

    for removal in [
        "queue purge payments --cluster",
        "message delete payments --all --cluster",
        "queue delete payments --force",
    ] {
        run(apps, "send payments secret --message-id secret");
        let printed = run(desk, &format!("{removal} --permanent"));
        assert!(!printed.contains("restore"), "{printed}");
        exits(1, desk, "queue restore payments");
        exits(1, desk, "message trace secret");
    }
}

#[test]
fn the_three_incidents_are_solved_on_the_journal() {
    let (_dir, broker) = start();
    solve_all(&broker, &broker);
}

#[test]
fn the_three_incidents_are_solved_from_another_node_and_a_lost_node_is_named() {
    let (_dir, [a, b, _c]) = cluster();
    solve_all(&a, &b);
    has(&run(&b, "message trace i-1"), "queue invoices on node a");
    has(&run(&b, "message show invoices 1@a --retained"), "first");
    let (_, refusal) = call(&b, &[], "POST", "/api/v1/queues/orders/replay?node=b", "{}");
    has(&refusal.to_string(), "only the home of its target");

    a.kill();
    has(
        &exits(1, &b, "message trace i-1"),
        "Node a was not searched",
    );
    has(&exits(1, &b, "queue replay orders --dry-run"), "node a");
    has(
        &exits(1, &b, "queue replay orders"),
        "carried out on no node",
    );
    has(&exits(1, &b, "queue erase invoices --all"), "node a");
}

#[tokio::test]
async fn a_restore_keeps_the_order_of_messages_that_another_node_had_fetched() {
    let (_dir, [a, b]) = cluster();
    run(&b, "queue create q");
    for body in ["one", "two", "three"] {
        run(&a, &format!("send q {body}"));
    }

    let options = ConnectOptions::new(format!("amqp://{}", b.amqp())).unwrap();
    let connection = options.connect().await.unwrap();
    let session = connection.session_with(AckMode::Individual).await.unwrap();
    let one_at_a_time = ConsumerOptions::new().prefetch(0);
    let consumer = session.consumer_with("q", one_at_a_time).await.unwrap();
    let _held = consumer.receive().await.unwrap();

    run(&b, "queue delete q --force");
    let removal = json(&b, "queue restorable")["removals"][0]["removal"].clone();
    let line = format!("queue restore q --removal {}", removal.as_str().unwrap());
    has(&run(&b, &line), "3 messages");
    assert_eq!(bodies(&b, "q --node a"), "one two three");

    // A repeated command brings back no queue that was deleted since.
    run(&b, "queue delete q --force --permanent");
    has(&exits(1, &b, &line), "nothing to restore");
    exits(1, &a, "queue show q");
}

#[test]
fn a_replay_waits_for_capacity_outlasts_a_crash_and_can_be_canceled() {
    let (dir, broker) = start();
    run(&broker, "queue create q --retain 1h");
    run(&broker, "queue create small --max-messages 2");
    for body in 1..=5 {
        run(&broker, &format!("send q {body}"));
    }
    consume(&broker, "q", 5);

    let started = json(&broker, "queue replay q --to small --no-wait");
    let id = started["id"].as_str().unwrap();
    let progress =
        |broker: &Broker| json(broker, &format!("operation show {id}"))["messages"].clone();
    until("the target to fill", || progress(&broker) == 2);

    broker.kill();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    has(&run(&broker, "operation list"), "running");
    run(&broker, "queue update small --max-messages 4");
    until("the replay to continue", || progress(&broker) == 4);

    has(&run(&broker, &format!("operation cancel {id}")), "canceled");
    run(&broker, "queue update small --unset max-messages");
    assert_eq!(bodies(&broker, "small"), "1 2 3 4");
}

#[test]
fn the_printed_line_undoes_only_its_own_removal_and_the_trace_shows_both_steps() {
    let (_dir, broker) = start();
    run(&broker, "queue create q --retain 1h");
    run(&broker, "send q poison");
    run(&broker, "message delete q 1");
    run(&broker, "send q good --message-id good");

    for (removal, outcome) in [
        ("queue purge q", "purged"),
        ("queue delete q --force", "queue-deleted"),
    ] {
        undo(&broker, &run(&broker, removal));
        assert_eq!(bodies(&broker, "q"), "good", "{removal}");

        let timeline = run(&broker, "message trace good");
        has(&timeline, outcome);
        has(&timeline, "restored");
    }
}

#[test]
fn a_repeated_printed_line_undoes_no_earlier_deletion() {
    for removal in ["queue purge q", "queue delete q --force"] {
        let (_dir, broker) = start();
        run(&broker, "send q poison");
        run(&broker, "queue delete q --force");
        run(&broker, "send q wanted");

        let printed = run(&broker, removal);
        let line = printed.lines().last().unwrap();
        let line = line.strip_prefix("packhorse ").expect(&printed);
        run(&broker, line);
        has(&exits(1, &broker, line), "nothing to restore");
        assert_eq!(bodies(&broker, "q"), "wanted");
    }
}

#[test]
fn a_trace_finds_the_id_that_the_broker_has_generated_for_a_consumer() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--stomp", "127.0.0.1:0"]);
    run(&broker, "queue create q --retain 1h");
    run(&broker, "send q x");

    let mut socket = TcpStream::connect(broker.facts["stomp"][0].as_str().unwrap()).unwrap();
    let frames = "CONNECT\naccept-version:1.2\n\n\0\
                  SUBSCRIBE\nid:0\ndestination:/queue/q\nack:client\n\n\0";
    socket.write_all(frames.as_bytes()).unwrap();
    let id = BufReader::new(&socket)
        .lines()
        .find_map(|line| {
            Some(
                line.unwrap()
                    .strip_prefix("message-id:")?
                    .replace("\\c", ":"),
            )
        })
        .unwrap();
    has(&id, "ID:packhorse-");
    has(&run(&broker, &format!("message trace {id}")), "queue q");

    drop(socket);
    consume(&broker, "q", 1);
    for command in ["message trace", "message explain q"] {
        has(&run(&broker, &format!("{command} {id}")), "acknowledged");
    }
    exits(1, &broker, &format!("message trace {id}0"));
}

#[test]
fn a_trace_finds_the_message_of_a_repeating_schedule() {
    let (_dir, broker) = start();
    run(
        &broker,
        "send q x --message-id m --property AMQ_SCHEDULED_PERIOD=3600000 --property AMQ_SCHEDULED_REPEAT=3",
    );
    has(&run(&broker, "message trace m"), "scheduled, due in");
}

#[test]
fn times_are_local_and_a_doubtful_selection_is_refused() {
    let (_dir, broker) = start();
    run(&broker, "queue create q --retain 1h");

    let mut replay = broker.command(&["queue", "replay", "q", "--since", "2020-07-01 14:00"]);
    replay.env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    let (_, said) = refused(replay);
    has(&said, "between 2020-07-01T12:00:00Z and now");
    has(&said, "reaches back only to");

    has(
        &exits(2, &broker, "queue replay q --since 60"),
        "such as 90m",
    );
    has(
        &exits(1, &broker, "queue replay q --since 1h --until 2h"),
        "later than until",
    );
    has(
        &exits(1, &broker, "queue replay q --outcome lost"),
        "acknowledged",
    );
    has(
        &exits(1, &broker, "queue erase q --selector ''"),
        "must not be empty",
    );
    has(&exits(2, &broker, "queue erase q"), "--all");
}

#[test]
fn subscriptions_retain_by_their_own_setting_or_by_that_of_their_address() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("packhorse.toml");
    std::fs::write(&config, "[[address]]\nmatch = 'news.#'\nretain = '24h'\n").unwrap();
    let broker = Broker::start(dir.path(), &["--config", config.to_str().unwrap()]);
    run(&broker, "subscription create a --topic news.eu");
    run(&broker, "subscription create b --topic prices --retain 1h");
    run(&broker, "subscription create c --topic rates");
    run(&broker, "subscription update c --retain 1h");

    let definitions = dir.path().join("definitions.toml");
    for verb in ["export", "import"] {
        broker.done(&["definitions", verb, definitions.to_str().unwrap()]);
    }

    for (topic, name, removal) in [
        ("news.eu", "a", "subscription delete a"),
        ("prices", "b", "topic delete prices"),
        ("rates", "c", "queue purge rates::c"),
    ] {
        let queue = format!("{topic}::{name}");
        run(&broker, &format!("send topic://{topic} x"));
        run(&broker, &format!("queue move {queue} elsewhere"));
        run(&broker, &format!("queue replay {queue} --since 1h"));
        assert_eq!(bodies(&broker, &queue), "x");

        let force = if removal.contains("delete") {
            "--force"
        } else {
            ""
        };
        undo(&broker, &run(&broker, &format!("{removal} {force}")));
        run(&broker, &format!("send topic://{topic} y"));
        assert_eq!(bodies(&broker, &queue), "x y", "{removal}");
    }
}

#[test]
fn removals_through_rabbitmqs_api_can_be_undone_until_their_virtual_host_is_deleted() {
    let (_dir, broker) = start();
    run(&broker, "vhost create shop");
    run(&broker, "queue create vhost:shop.q --retain 1h");
    run(&broker, "send vhost:shop.q x --message-id x");
    for path in ["/api/queues/shop/q/contents", "/api/queues/shop/q"] {
        assert_eq!(call(&broker, &[], "DELETE", path, "").0, 204);
        has(
            &run(&broker, "queue restore vhost:shop.q"),
            "1 message restored",
        );
    }

    run(&broker, "queue delete vhost:shop.q --force");
    run(&broker, "vhost delete shop --force");
    run(&broker, "vhost create shop");
    exits(1, &broker, "message trace x");
    exits(1, &broker, "queue restore vhost:shop.q");
}

#[test]
fn each_command_needs_its_rights_and_a_new_owner_sees_nothing_of_the_old() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_admin(dir.path());
    let admin = |line: &str| online(&broker, "admin", line).unwrap();
    let ann = |line: &str| online(&broker, "ann", line);
    admin("user add ann --password-stdin");
    admin("queue create q --retain 1h");
    admin("queue create target");
    admin("send q secret --message-id m");
    admin("receive q --count 1");

    admin("permission grant ann q manage");
    has(&ann("message trace m").unwrap_err(), "found no message");
    for line in [
        "queue browse q --retained",
        "message show q 1 --retained",
        "message explain q m",
        "message trace m --queue q",
        "queue erase q --search secret",
    ] {
        has(&ann(line).expect_err(line), "browse");
    }
    has(&ann("queue replay q --to target").unwrap_err(), "send");
    admin("permission grant ann target send");
    has(&ann("queue replay q --to target").unwrap(), "1 message");

    admin("permission revoke ann q");
    admin("permission grant ann q browse,send");
    has(&ann("message trace m").unwrap(), "user \"admin\"");
    for line in ["queue replay q", "queue erase q --all", "queue restore q"] {
        has(&ann(line).expect_err(line), "manage");
    }

    admin("send q secret --message-id m");
    admin("queue delete q --force");
    admin("permission grant ann q all");
    ann("queue create q --retain 1h").unwrap();
    for line in [
        "message trace m",
        "message explain q m",
        "queue restore q",
        "queue restore q --to q",
    ] {
        ann(line).expect_err(line);
    }
    let _ = ann("queue replay q");
    for line in ["queue browse q", "queue browse q --retained"] {
        assert_eq!(ann(line).unwrap(), "no messages\n");
    }
}
