//! Backups, exports, rates and explanations cover the whole cluster.

use super::*;
use packhorse_client::{AckMode, ConnectOptions, Connection, Consumer, ConsumerOptions};

/// Returns what a successful command has written to standard output and to standard error.
fn outputs(node: &Broker, arguments: &[&str]) -> [String; 2] {
    let output = node.command(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");

    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

async fn worker(node: &Broker, id: &str) -> (Connection, Consumer) {
    let options = ConnectOptions::new(format!("amqp://{}", node.amqp())).unwrap();
    let connection = options.client_id(id).connect().await.unwrap();
    let session = connection.session_with(AckMode::Individual).await.unwrap();
    let consumer = session
        .consumer_with("jobs", ConsumerOptions::new().prefetch(0))
        .await
        .unwrap();

    (connection, consumer)
}

#[test]
fn an_export_covers_all_nodes_or_fails() {
    let (dir, [a, b]) = spread_cluster();
    run(&b, "send orders saddle --count 1300");
    await_queue(&a, "orders");

    run(&a, "send orders bridle --count 2");
    let [lines, warning] = outputs(&a, &["queue", "export", "orders"]);
    assert_eq!(lines.lines().count(), 1302);
    assert!(!warning.contains("warning"), "{warning}");

    let [lines, _] = outputs(&a, &["queue", "export", "orders", "--node", "b"]);
    assert_eq!(lines.lines().count(), 1300);

    let file = dir.path().join("orders.jsonl");
    let export = format!("queue export orders {}", file.display());
    std::fs::write(&file, "outdated").unwrap();
    run(&a, &export);

    b.kill();
    has(&fail(&a, &export), "node b");
    assert_eq!(std::fs::read_to_string(file).unwrap().lines().count(), 1302);
}

#[test]
fn a_backup_covers_all_nodes_or_fails() {
    let (dir, [a, b]) = cluster();
    let path = |name: &str| dir.path().join(name).display().to_string();
    run(&b, "send orders saddle --count 1300");

    outputs(&a, &["backup", &path("one"), "--node", "b"]);
    assert!(!dir.path().join("one/b").exists());

    let [report, _] = outputs(&a, &["backup", &path("all")]);
    has(&report, "node a: backed up");
    has(report.split_once("node b: backed up").unwrap().1, "1300");

    let restored = tempfile::tempdir().unwrap();
    std::fs::rename(path("all"), restored.path().join("data")).unwrap();
    let (_, said) = crate::common::refused(crate::common::serve(restored.path(), &[]));
    has(&said, "has no store, but contains backups");

    b.kill();
    has(
        &fail(&a, &format!("backup {}", path("partial"))),
        "the backup lacks node b",
    );
}

/// Returns the bodies of the queue `jobs` on the nodes that `scope` selects.
fn exported_jobs(node: &Broker, scope: &[&str]) -> Vec<String> {
    let [lines, _] = outputs(node, &[&["queue", "export", "jobs"], scope].concat());
    let body = |line| serde_json::from_str::<Value>(line).unwrap()["body"].to_string();
    lines.lines().map(body).collect()
}

#[tokio::test]
async fn a_backup_and_an_export_have_each_moving_message_once() {
    const JOBS: usize = 1000;
    let assert_complete = |mut bodies: Vec<String>, copy: &str| {
        let lines = bodies.len();
        bodies.sort();
        bodies.dedup();
        assert_eq!(
            [lines, bodies.len()],
            [JOBS; 2],
            "all and distinct in the {copy}"
        );
    };

    let (dir, [a, b]) = cluster();
    let file = dir.path().join("jobs.jsonl");
    let line = |job: usize| json!({ "body": job.to_string() }).to_string() + "\n";
    std::fs::write(&file, String::from_iter((0..JOBS).map(line))).unwrap();
    run(&a, &format!("queue import jobs {}", file.display()));

    // The worker draws the jobs to b one by one, and acknowledges none.
    let (_connection, consumer) = worker(&b, "hoarder").await;
    let mut deliveries = vec![consumer.receive().await.unwrap()];
    let drawing = tokio::spawn(async move {
        while deliveries.len() < JOBS {
            deliveries.push(consumer.receive().await.unwrap());
        }
        (consumer, deliveries)
    });

    let backup = dir.path().join("backup");
    let back_up = format!("backup {} --cluster", backup.display());
    let copying = tokio::task::spawn_blocking(move || {
        run(&a, &back_up);
        for node in [&b, &a] {
            assert_complete(exported_jobs(node, &["--cluster"]), "export");
        }
        [a, b]
    });
    let [a, b] = copying.await.unwrap();
    drawing.abort();
    a.kill();
    b.kill();

    let mut bodies = Vec::new();
    for node in ["a", "b"] {
        let restored = tempfile::tempdir_in(dir.path()).unwrap();
        std::fs::rename(backup.join(node), restored.path().join("data")).unwrap();
        bodies.extend(exported_jobs(&Broker::start(restored.path(), &[]), &[]));
    }
    assert_complete(bodies, "backup");
}

#[test]
fn a_message_that_changes_nodes_is_enqueued_once() {
    let (_dir, [a, b]) = cluster();
    run(&a, "send orders saddle --count 20");
    await_queue(&b, "orders");

    run(&b, "receive orders --count 20 --timeout 60s");

    for node in [&a, &b] {
        let queue = || api(node, "queues/orders")["cluster"].take();
        until("the acknowledgements", || {
            queue()["acknowledged_total"] == 20
        });
        assert_eq!(queue()["enqueued_total"], 20);
        assert_eq!(
            api(node, "status")["cluster"]["totals"]["enqueued_total"],
            20
        );
    }
}

#[tokio::test]
async fn every_view_names_a_slow_worker_on_another_node() {
    let (_dir, [a, b]) = cluster();
    run(&b, "send jobs long");
    let (_connection, snail) = worker(&b, "snail").await;
    let _held = snail.receive().await.unwrap();

    run(&a, "send jobs short --count 50");
    let (_connection, hare) = worker(&a, "hare").await;
    for _ in 0..50 {
        hare.receive().await.unwrap().ack().unwrap();
    }

    hare.drain().await.unwrap();
    until("the explanation", || {
        run(&a, "queue explain jobs").contains("on node b is slow")
    });

    for view in [
        run(&a, "queue explain jobs"),
        run(&a, "status"),
        page(&a, "/console/queue?name=jobs"),
    ] {
        has(&view, "snail");
        has(&view, "on node b is slow");
        assert!(!view.contains("no action is needed"), "{view}");
    }
}
