//! Joining, using and leaving a cluster.

use super::NONE;
use packhorse_crash::Consumer;
use packhorse_crash::nodes::{Node, SECRET, judge};
use tempfile::TempDir;

fn cluster() -> (TempDir, Node, Node) {
    let dir = tempfile::tempdir().unwrap();
    let a = Node::new(dir.path(), "a")
        .member(None)
        .with(&["--shards", "2"])
        .started();
    let b = Node::new(dir.path(), "b").member(Some(&a)).started();
    a.await_output("cluster status", " up ");
    b.await_ready();
    (dir, a, b)
}

#[test]
fn nodes_find_each_other_through_a_seed_and_outlive_it() {
    let (dir, mut a, mut b) = cluster();
    let c = Node::new(dir.path(), "c").member(Some(&a)).started();
    [&a, &b, &c].into_iter().for_each(Node::await_ready);
    let sent = b.fill("q", 500);
    assert_eq!(judge([&sent], c.take("q", 500)), NONE);
    a.kill();
    b.kill();
    b.start();
    let sent = c.fill("back", 500);
    assert_eq!(judge([&sent], b.take("back", 500)), NONE);
}

#[test]
fn a_wrong_secret_is_reported_and_moves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let a = Node::new(dir.path(), "a")
        .member(None)
        .with(&["--log-level", "debug"])
        .started();
    let mut b = Node::new(dir.path(), "b")
        .member(Some(&a))
        .with(&["--set=cluster.secret=mistyped-secret-for-tests"])
        .started();
    let sent = a.fill("q", 20);
    b.await_output("cluster status --json", "wrong-secret");
    b.await_output("status", "ALARM");
    assert_eq!(&*b.cli("receive q"), "");
    assert_eq!(a.count("q", "ready"), 20);

    for node in [&a, &b] {
        let shown = format!(
            "{}{}{}",
            node.get("config"),
            node.cli("config show"),
            node.broker().log()
        );
        assert!(
            !shown.contains(SECRET) && !shown.contains("mistyped"),
            "{shown}"
        );
    }

    b.kill();
    b.flags.pop();
    b.start();
    assert_eq!(judge([&sent], b.take("q", 20)), NONE);
}

#[test]
fn a_drained_node_can_be_removed() {
    let (_dir, mut a, b) = cluster();
    a.cli("queue create small --home none");
    let [sent, small] = [("q", 500), ("small", 8)].map(|(queue, count)| a.fill(queue, count));
    b.cli("queue update small --max-messages 5");
    assert_eq!(
        a.try_cli("cluster drain --timeout 100ms").status.code(),
        Some(1)
    );
    assert_eq!(judge([&small], b.take("small", 8)), NONE);
    assert!(
        a.cli("cluster drain --timeout 90s")
            .contains("is drained and holds 0 messages")
    );
    assert_eq!(
        b.try_cli("cluster abandon-peer a").status.code(),
        Some(1),
        "the peer is connected"
    );

    a.kill();
    assert_eq!(judge([&sent], b.take("q", 500)), NONE);
}

#[test]
fn leaving_the_cluster_by_reload_ends_a_drain() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.toml");
    std::fs::write(
        &file,
        format!("[cluster]\nname = 'test'\nsecret = '{SECRET}'"),
    )
    .unwrap();

    let a = Node::new(dir.path(), "a")
        .with(&["--config", file.to_str().unwrap()])
        .started();
    assert!(
        a.cli("cluster drain --no-wait --json")
            .contains(r#""draining":true"#)
    );

    std::fs::write(&file, "").unwrap();
    a.cli("config reload");
    a.await_output("cluster status --json", r#""draining":false"#);
}

/// Fault scenario FS-19.
#[test]
fn a_million_messages_move_in_order_from_a_node_with_memory_for_50_000() {
    const COUNT: usize = 1_000_000;
    // The bodies alone are 190 MiB.
    const MAX_RESIDENT_KIB: u64 = 160 << 10;
    let dir = tempfile::tempdir().unwrap();
    let small = ["--set", "limits.memory_bytes=16MiB"];
    let a = Node::new(dir.path(), "a")
        .member(None)
        .with(&small)
        .started();
    let b = Node::new(dir.path(), "b")
        .member(Some(&a))
        .with(&small)
        .started();
    let sent = a.fill("q", COUNT);
    let consumer = b.consume(Consumer::new("q", 5_000));

    for share in 1..=100 {
        b.until("another hundredth of the messages", || {
            consumer.count() >= (COUNT / 100 * share) as u64
        });
    }

    assert_eq!(judge([&sent], consumer.stop().received), NONE);
    for node in [&a, &b] {
        let peak = node.broker().peak_resident_kib();
        assert!(peak < MAX_RESIDENT_KIB, "{peak} KiB");
    }
}

/// Fault scenario FS-100.
#[test]
fn returned_messages_keep_their_position_over_a_restart() {
    let (_dir, mut a, b) = cluster();
    for number in 0..10 {
        a.cli(&format!("send q {number}"));
    }

    assert_eq!(
        b.cli("receive q --count 5 --no-ack --timeout 90s"),
        "0\n1\n2\n3\n4\n"
    );
    assert_eq!(b.cli("receive q --count 2 --timeout 90s"), "0\n1\n");

    a.cli("receive q --count 8 --no-ack --timeout 90s");
    b.await_depth("q", 0);
    for _ in 0..2 {
        assert_eq!(
            a.cli("receive q --count 8 --no-ack --timeout 90s"),
            "2\n3\n4\n5\n6\n7\n8\n9\n"
        );
        a.kill();
        a.start();
    }
}
