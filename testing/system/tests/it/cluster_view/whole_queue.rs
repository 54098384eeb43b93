//! Commands on a queue with a home act on all of it, from any node, or fail.

use super::*;

/// Returns a cluster in which `orders` has 10 messages at its home, node a.
fn cluster_with_orders() -> (TempDir, [Broker; 3]) {
    let (dir, nodes) = cluster();
    let [a, b, _] = &nodes;
    run(a, "queue create orders --home a");
    run(a, "send orders x --count 6");
    run(b, "send orders x --count 4");
    (dir, nodes)
}

#[test]
fn any_node_exports_moves_deletes_and_purges_at_the_home() {
    let (_dir, [a, b, c]) = cluster_with_orders();
    // The commands need no node but the home.
    c.kill();

    assert_eq!(b.done_line("queue export orders").lines().count(), 10);
    assert_eq!(
        b.done_line("queue export orders --limit 3").lines().count(),
        3
    );

    has(&run(&b, "queue move orders old --limit 3"), "3 messages");
    assert_eq!(a.queue("orders")["depth"], 7);

    let listed = api(&b, "queues/orders/messages");
    let sequence = |index: usize| {
        listed["cluster"]["messages"][index]["sequence"]
            .as_str()
            .unwrap()
    };
    run(
        &b,
        &format!("message delete orders {} {}", sequence(0), sequence(1)),
    );
    assert_eq!(a.queue("orders")["depth"], 5);

    assert_eq!(
        run(&b, "queue purge orders")
            .matches("5 messages of queue orders removed")
            .count(),
        1
    );
    assert_eq!(a.queue("orders")["depth"], 0);
}

#[test]
fn a_command_that_needs_a_missing_home_fails_and_changes_nothing() {
    let (dir, [a, b, _c]) = cluster_with_orders();
    a.kill();

    for line in [
        "queue purge orders",
        "queue move orders old",
        "message delete orders --all",
        "queue export orders",
        "queue delete orders",
    ] {
        has(&fail(&b, line), "carried out on no node; node a");
    }

    let a = start(dir.path(), "a", Some(&b));
    until("the messages", || api(&a, "queues/orders")["depth"] == 10);
}

#[test]
fn a_forced_deletion_needs_no_home() {
    let (_dir, [a, b, _c]) = cluster_with_orders();
    a.kill();

    has(
        &run(&b, "queue delete orders --force"),
        "queue orders deleted",
    );
    assert_eq!(api(&b, "queues/orders?cluster=false")["status"], 404);
}

#[test]
fn a_deletion_for_one_node_says_that_the_queue_stays() {
    let (_dir, [a, b, _c]) = cluster_with_orders();

    let printed = run(&a, "queue delete orders --force --node b");
    has(
        &printed,
        "queue orders not deleted; 0 messages purged on node b only",
    );
    has(
        &run(&a, "queue delete orders --force --node b --json"),
        r#""kept":true"#,
    );
    assert_eq!(b.queue("orders")["cluster"]["depth"], 10);
}

#[test]
fn a_node_that_was_down_follows_a_pause_and_a_resume() {
    let (dir, [a, b, mut c]) = cluster_with_orders();
    let is_paused = |node: &Broker| api(node, "queues/orders?cluster=false")["paused"].clone();

    for (verb, paused) in [("pause", true), ("resume", false)] {
        c.kill();
        run(&b, &format!("queue {verb} orders"));
        assert_eq!([is_paused(&a), is_paused(&b)], [paused; 2], "{verb}");

        c = start(dir.path(), "c", Some(&b));
        until("node c to catch up", || is_paused(&c) == paused);
    }
}

#[test]
fn a_pause_ends_with_its_queue() {
    let (_dir, [a, b]) = cluster();
    run(&a, "queue create orders");
    run(&a, "queue pause orders");
    run(&a, "queue delete orders");

    run(&a, "queue create orders");
    run(&a, "send orders saddle");
    has(&run(&b, "receive orders --count 1 --timeout 60s"), "saddle");
}
