//! Bridges into a replica set, and between two.

use super::fixture::{FOUNDERS, ReplicaSet, SPARE, await_some, await_that};
use crate::common::serve;
use serde_json::json;
use std::fs;

#[test]
fn a_bridge_with_all_addresses_delivers_once_across_take_overs() {
    let mut set = ReplicaSet::new();
    set.start_all();

    let ports = &set.ports[SPARE];
    let amqp = ports.amqp.address().to_string();
    let http = ports.http.address().to_string();
    let mut command = serve(&set.home(SPARE), &["--listen", &amqp, "--http", &http]);
    let _source = set.spawn_outsider(SPARE, &mut command);
    await_some("the source", || set.get(SPARE, "/readyz"));

    let addresses = FOUNDERS.map(|name| set.ports[name].amqp.address().to_string());
    let peer = format!("amqp://{}", addresses.join(","));
    set.done(
        SPARE,
        &format!("bridge add b --peer {peer} --include orders"),
    );
    assert!(set.done(SPARE, "bridge list").contains(&peer));

    let mut sent = Vec::new();
    for victim in FOUNDERS {
        set.hand_over_to(victim);
        for number in 0..10 {
            if number == 5 {
                set.kill(victim);
            }
            let body = format!("{victim}{number}");
            set.send(SPARE, &body);
            sent.push(body);
        }

        await_some("an empty source", || {
            let queue = set.get(SPARE, "/api/v1/queues/orders")?;
            (queue["depth"] == 0).then_some(())
        });
        set.start(victim);
    }

    let leader = set.await_healthy();
    set.assert_orders(leader, &Vec::from_iter(sent.iter().map(String::as_str)));
}

/// The messages of one phase of the test with two sets.
const BATCH: usize = 200;

#[test]
fn a_dynamic_bridge_between_two_sets_delivers_once_and_in_order_across_take_overs() {
    const SOURCE: usize = 0;
    const TARGET: usize = 1;
    let mut sets = [ReplicaSet::new(), ReplicaSet::new()];
    for set in &mut sets {
        set.start_all();
    }

    let addresses = FOUNDERS.map(|name| sets[TARGET].ports[name].amqp.address().to_string());
    let peer = format!("amqp://{}", addresses.join(","));
    sets[SOURCE].done(
        FOUNDERS[0],
        &format!("bridge add b --peer {peer} --include orders --mode dynamic --direction both"),
    );

    for (phase, victim) in [SOURCE, TARGET, SOURCE, TARGET].into_iter().enumerate() {
        let sent = Vec::from_iter((0..BATCH).map(|number| format!("{phase}-{number}")));
        import(&sets[SOURCE], &sent);

        // This consumer has acknowledged its messages before the kill, so none is redelivered.
        let mut received = receive(&sets[TARGET], BATCH / 4);

        // This one draws the rest over the bridge during the kill, and leaves it in the queue.
        let via = sets[TARGET].await_leader();
        let drawing = sets[TARGET].begin(via, "receive orders --follow --no-ack");
        await_that("a transfer", || {
            let queue = sets[TARGET].get(via, "/api/v1/queues/orders");
            queue.is_some_and(|queue| queue["depth"] != 0)
        });

        let leader = sets[victim].await_leader();
        sets[victim].kill(leader);
        sets[victim].await_leader();
        drop(drawing);

        received.extend(receive(&sets[TARGET], BATCH - BATCH / 4));
        assert_eq!(received, sent);

        sets[victim].start(leader);
        sets[victim].await_healthy();
    }

    for set in &sets {
        let leader = set.await_leader();
        await_that("an empty queue", || {
            let queue = set.get(leader, "/api/v1/queues/orders");
            queue.is_some_and(|queue| queue["depth"] == 0)
        });
    }
}

/// Sends the bodies to the queue `orders`, and waits for their confirms.
fn import(set: &ReplicaSet, bodies: &[String]) {
    let line = |body: &String| json!({ "body": body }).to_string() + "\n";
    let lines = String::from_iter(bodies.iter().map(line));
    fs::write(set.dir().join("orders.jsonl"), lines).unwrap();
    set.done(set.await_leader(), "queue import orders orders.jsonl");
}

fn receive(set: &ReplicaSet, count: usize) -> Vec<String> {
    let line = format!("receive orders --count {count} --timeout 2min");
    let bodies = set.done(set.await_leader(), &line);
    bodies.lines().map(String::from).collect()
}
