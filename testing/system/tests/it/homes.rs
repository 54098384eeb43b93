//! With default settings, a queue of a healthy cluster behaves like that of one broker.
//!
//! `database/homes.rs` runs the same checks on PostgreSQL.

use crate::cluster_view::{cluster, has};
use crate::common::{Broker, get_text};
use packhorse_amqp091::{Method, Table, Value};
use packhorse_amqp091_client::{Client, Login, Publish};
use packhorse_client::AckMode;
use packhorse_test_support::{HANG_TIMEOUT, pause, until};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

const MESSAGES: usize = 100;
/// The messages that a consumer takes before it reconnects. It has prefetched more.
const BATCH: usize = 10;
const LIMIT: usize = 5;

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn receive(node: &Broker, count: usize) -> Vec<String> {
    let bodies = node.done_line(&format!("receive orders --count {count} --timeout 2min"));
    bodies.lines().map(String::from).collect()
}

fn connect_amqp091(node: &Broker) -> Client {
    let socket = TcpStream::connect(node.amqp()).unwrap();
    socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    Client::log_in(socket, &Login::guest()).unwrap()
}

/// Returns the node for each connection of a consumer, beginning with one that has no producer.
fn consumer_route(nodes: &[Broker; 3]) -> impl Iterator<Item = &Broker> {
    nodes.iter().cycle().skip(1).take(MESSAGES / BATCH)
}

pub(crate) async fn check_order_over_amqp10(nodes: &[Broker; 3]) -> packhorse_client::Result<()> {
    let connect = |node: &Broker| packhorse_client::connect(format!("amqp://{}", node.amqp()));

    let connection = connect(&nodes[0]).await?;
    let session = connection.session().await?;
    let producer = session.producer("orders").await?;
    producer.send_all(numbers(MESSAGES)).await?;

    let mut received = Vec::new();
    for node in consumer_route(nodes) {
        let connection = connect(node).await?;
        let session = connection.session_with(AckMode::Individual).await?;
        let consumer = session.consumer("orders").await?;
        for _ in 0..BATCH {
            let delivery = consumer.receive().await?;
            received.push(delivery.text()?.to_string());
            delivery.ack()?;
        }
        connection.close().await?;
    }

    assert_eq!(received, numbers(MESSAGES));
    Ok(())
}

pub(crate) fn check_order_over_amqp091(nodes: &[Broker; 3]) {
    const PREFETCH: u16 = 40;
    let mut producer = connect_amqp091(&nodes[0]);
    producer.declare_durable("orders").unwrap();
    producer.select_confirms().unwrap();
    for body in numbers(MESSAGES) {
        producer.publish(&Publish::persistent("", "orders", body.as_bytes()));
    }
    producer.wait_for_confirms().unwrap();

    let mut received = Vec::new();
    for node in consumer_route(nodes) {
        let mut consumer = connect_amqp091(node);
        consumer.consume("orders", PREFETCH).unwrap();
        for _ in 0..BATCH {
            received.push(String::from_utf8(consumer.receive().unwrap()).unwrap());
        }

        let close = Method::ChannelClose {
            code: 200,
            text: "",
            class: 0,
            method: 0,
        };
        let is_closed = |reply: &Method<'_>| matches!(reply, Method::ChannelCloseOk);
        consumer.call(close, is_closed).unwrap();
    }

    assert_eq!(received, numbers(MESSAGES));
}

pub(crate) fn check_duplicate_id(nodes: &[Broker; 3]) {
    for (index, node) in nodes.iter().enumerate() {
        node.done_line(&format!("send orders {index} --property _AMQ_DUPL_ID=x"));
    }
    nodes[0].done_line("send orders end");

    assert_eq!(receive(&nodes[1], 2), ["0", "end"]);
}

pub(crate) fn check_limit_that_rejects(nodes: &[Broker; 3]) {
    let [a, ..] = nodes;
    a.done_line(&format!(
        "queue create orders --max-messages {LIMIT} --full reject"
    ));

    for (number, node) in nodes.iter().cycle().take(3 * LIMIT).enumerate() {
        let output = node.run_line(&format!("send orders {number}"));
        assert_eq!(output.status.success(), number < LIMIT, "{output:?}");
    }
    assert_eq!(receive(a, LIMIT), numbers(LIMIT));

    // No node has kept a message that it refused.
    until("an empty queue", || {
        a.queue("orders")["cluster"]["depth"] == 0
    });
    a.done_line("send orders end");
    assert_eq!(receive(a, 1), ["end"]);
}

pub(crate) fn check_limit_that_blocks(nodes: &[Broker; 3]) {
    let [a, _, c] = nodes;
    a.done_line(&format!(
        "queue create orders --max-messages {LIMIT} --full block"
    ));
    for (number, node) in nodes.iter().cycle().take(LIMIT).enumerate() {
        node.done_line(&format!("send orders {number}"));
    }

    let mut producers = nodes.each_ref().map(|node| {
        let mut send = node.command(&["send", "orders", "late"]);
        send.stdout(Stdio::null()).spawn().unwrap()
    });
    pause(Duration::from_secs(3));
    let early_exits = producers.each_mut().map(|send| send.try_wait().unwrap());
    let depth_at_home = a.queue("orders")["depth"].take();

    let received = receive(c, LIMIT + producers.len());
    for producer in &mut producers {
        assert!(producer.wait().unwrap().success());
    }

    assert_eq!(early_exits, [None; 3]);
    assert_eq!(depth_at_home, LIMIT);
    assert_eq!(received[..LIMIT], numbers(LIMIT));
    assert_eq!(received[LIMIT..], ["late"; 3]);
}

pub(crate) fn check_message_above_the_byte_limit(nodes: &[Broker; 3]) {
    let arguments = Table::encode([("x-max-length-bytes", Value::I64(1000))]);
    let declare = Method::QueueDeclare {
        queue: "orders",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: Table(&arguments),
    };
    let is_declared = |reply: &Method<'_>| matches!(reply, Method::QueueDeclareOk { .. });
    let mut consumer = connect_amqp091(&nodes[1]);
    consumer.call(declare, is_declared).unwrap();
    consumer.consume("orders", 10).unwrap();

    let body = vec![b'x'; 2000];
    let mut producer = connect_amqp091(&nodes[0]);
    producer.select_confirms().unwrap();
    for body in [&body[..], b"end"] {
        producer.publish(&Publish::persistent("", "orders", body));
        producer.wait_for_confirms().unwrap();
    }

    assert_eq!(consumer.receive().unwrap(), body);
    assert_eq!(consumer.receive().unwrap(), b"end");
}

#[tokio::test]
async fn an_amqp10_consumer_that_changes_nodes_gets_one_producers_messages_in_order() {
    let (_dir, nodes) = cluster();
    check_order_over_amqp10(&nodes).await.unwrap();
}

#[test]
fn an_amqp091_consumer_that_changes_nodes_gets_one_producers_messages_in_order() {
    let (_dir, nodes) = cluster();
    check_order_over_amqp091(&nodes);
}

#[test]
fn a_duplicate_id_that_is_sent_to_each_node_gives_one_message() {
    let (_dir, nodes) = cluster();
    check_duplicate_id(&nodes);
}

#[test]
fn a_full_queue_refuses_the_producers_of_all_nodes() {
    let (_dir, nodes) = cluster();
    check_limit_that_rejects(&nodes);
}

#[test]
fn a_full_queue_blocks_the_producers_of_all_nodes() {
    let (_dir, nodes) = cluster();
    check_limit_that_blocks(&nodes);
}

#[test]
fn a_message_above_the_byte_limit_reaches_a_waiting_consumer_on_another_node() {
    let (_dir, nodes) = cluster();
    check_message_above_the_byte_limit(&nodes);
}

#[test]
fn every_view_names_the_home_and_counts_the_transfers() {
    let (_dir, [a, b]) = cluster();
    a.done_line("send orders x --count 4");
    b.done_line("send orders x --count 3");
    until("the transfers", || {
        b.queue("orders")["cluster"]["transferred_total"] == 3
    });
    assert_eq!(b.queue("orders")["cluster"]["home_node"], "a");

    let printed = |line| Vec::from_iter(b.done_line(line).split_whitespace()).join(" ");
    has(&printed("queue list"), "HOME TRANSFERRED");
    has(&printed("queue list"), "7 0 a 3 b=0 a=7");
    has(&printed("queue show orders"), "home_node a");
    has(&printed("queue show orders"), "transferred_total 3");

    has(
        &get_text(&b.url(), "/metrics"),
        "packhorse_queue_detail_transferred_total{queue=\"orders\",role=\"work\"} 3\n",
    );
    let page = get_text(&b.url(), "/console/queue?name=orders");
    has(&page, "<dt>Home</dt><dd>a</dd>");
    has(&page, "<dt>Transfers between nodes</dt><dd>3</dd>");
}
