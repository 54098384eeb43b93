//! Slow links, slow disks and pauses close no client and end no queue.

use super::{A, B, C, Cluster, Site};
use crate::definitions::backlog::Backlog;
use crate::definitions::clients::Channel;
use packhorse_amqp091::{Method, Table};
use packhorse_test_support::{Conditions, Signal, Wait, pause};
use std::time::Duration;

const MESSAGES: usize = 50;
const HANG: Duration = Duration::from_secs(12);

on_both_stores!(
    a_queue_and_its_consumer_outlast_a_backlog_on_a_slow_link,
    a_queue_and_its_consumer_outlast_a_pause
);

/// Prepares for [`Cluster::slow_down`], and starts the nodes.
fn start(cluster: &mut Cluster) {
    let dir = cluster.nodes[A].dir.clone();
    cluster.install_slow_disk(&dir);
    cluster.start();
}

/// Returns a consumer on B of an auto-delete queue, whose messages are on A.
fn consume_auto_delete_queue(cluster: &Cluster) -> Channel {
    let declare = Method::QueueDeclare {
        queue: "jobs",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: true,
        no_wait: false,
        arguments: Table(&[]),
    };
    let mut consumer = cluster.channel(B);
    let is_declared = |reply: &Method<'_>| matches!(reply, Method::QueueDeclareOk { .. });
    consumer.call(declare, is_declared).unwrap();

    // The first use makes A the home.
    let bodies = (0..MESSAGES).map(|number| number.to_string());
    cluster.channel(A).publish_all("", "jobs", bodies).unwrap();
    consumer.consume("jobs", 1).unwrap();
    consumer
}

#[track_caller]
fn assert_receives_all(cluster: &Cluster, consumer: &mut Channel) {
    for number in 0..MESSAGES {
        let body = consumer.receive();
        assert_no_refusal(cluster);
        assert_eq!(body, Some(number.to_string()));
    }
}

#[track_caller]
fn assert_no_refusal(cluster: &Cluster) {
    for ports in cluster.ports.iter() {
        assert_eq!(ports.refusals.take(), []);
    }
}

/// Forgets the requests that the nodes have refused while they were starting.
fn forget_refusals(cluster: &Cluster) {
    for ports in cluster.ports.iter() {
        ports.refusals.take();
    }
}

fn a_queue_and_its_consumer_outlast_a_backlog_on_a_slow_link(cluster: &mut Cluster) {
    start(cluster);
    forget_refusals(cluster);
    let mut consumer = consume_auto_delete_queue(cluster);
    let mut owner = cluster.channel(B);
    owner.declare_exclusive("worker").unwrap();
    let backlog = Backlog::publish(&cluster.ports[A], "backlog", 80_000_000).unwrap();

    cluster.slow_down(Conditions {
        megabits_per_second: 20,
        delay: Duration::ZERO,
        flush: Duration::ZERO,
    });
    backlog.consume(&cluster.ports, B);
    let has_arrived = Wait::up_to(Duration::from_secs(180)).until(|| {
        cluster.publish(B, "unbound");
        pause(Duration::from_secs(1));
        backlog.missing() == 0
    });

    assert!(has_arrived, "{} messages are missing", backlog.missing());
    assert!(owner.declare_exclusive("worker").is_some());
    assert_receives_all(cluster, &mut consumer);
}

fn a_queue_and_its_consumer_outlast_a_pause(cluster: &mut Cluster) {
    cluster.start();
    forget_refusals(cluster);
    let mut consumer = consume_auto_delete_queue(cluster);

    cluster.nodes[B].broker().signal(Signal::STOP);
    pause(Duration::from_secs(15));
    cluster.nodes[B].broker().signal(Signal::CONT);

    assert_receives_all(cluster, &mut consumer);
}

#[test]
#[ignore = "needs faketime"]
fn exclusive_owners_outlast_a_flush_that_hangs() {
    let cluster = &mut Site::on_journals().cluster;
    start(cluster);
    forget_refusals(cluster);
    cluster.create_bound(A, "orders");
    // The queue gets its home now, so that the later message needs only one flush.
    cluster.publish(A, "orders");

    let mut owners = [A, B, C].map(|node| cluster.channel(node));
    for (node, owner) in owners.iter_mut().enumerate() {
        owner.declare_exclusive(&format!("worker-{node}")).unwrap();
    }
    // The nodes first finish what these changes have made them write.
    pause(Duration::from_secs(3));

    cluster.slow_down(Conditions {
        megabits_per_second: 1_000,
        delay: Duration::ZERO,
        flush: HANG,
    });
    cluster.publish(A, "orders");
    assert!(cluster.delayed_flushes() > 0);

    for (node, owner) in owners.iter_mut().enumerate() {
        owner.declare_exclusive(&format!("worker-{node}"));
    }
    assert_no_refusal(cluster);
}
