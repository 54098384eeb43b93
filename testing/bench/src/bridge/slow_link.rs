//! Consumers on one of three nodes fetch a backlog from another over a slow link, beside RabbitMQ.

use super::client::connect;
use super::cluster::{Cluster, NAMES};
use super::{Options, print_target, report};
use packhorse_amqp091_client::Publish;
use packhorse_test_support::Link;
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Instant;

const MEGABITS_PER_SECOND: u32 = 20;
const MESSAGES: usize = 370;
const MESSAGE_BYTES: usize = 100_000;
const CONSUMERS: usize = 4;
const PREFETCH: u16 = 100;
const QUEUE: &str = "backlog";
const MAX_RATIO: f64 = 1.2;

pub(super) fn run(options: &Options) -> Result<(), String> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..options.rounds {
        if options.with.iter().any(|name| name == "rabbitmq") {
            let link = Link::default();
            let cluster = Cluster::rabbitmq(options, Some(&link))?;
            theirs.push(measure(&cluster, 0, &link).map_err(|error| format!("RabbitMQ: {error}"))?);
        }

        let link = Link::default();
        let cluster = Cluster::packhorse(options, Some(&link))?;
        let seconds = measure(&cluster, cluster.leader()?, &link);
        ours.push(seconds.map_err(|error| format!("Packhorse: {error}"))?);
    }

    let megabytes = MESSAGES * MESSAGE_BYTES / 1_000_000;
    let label = |name| format!("{name}: {megabytes} MB at {MEGABITS_PER_SECOND} Mbit/s, s");
    report(&label("Packhorse"), ours.iter().copied());
    if !theirs.is_empty() {
        report(&label("RabbitMQ"), theirs.iter().copied());
        let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs);
        let ratio = report("Packhorse's time over RabbitMQ's", ratios);
        let target = format!("at most {MAX_RATIO} times RabbitMQ's time");
        print_target(&target, ratio <= MAX_RATIO);
    }
    Ok(())
}

/// Stores the backlog on the node `source`, and returns the seconds in which the next node's
/// consumers receive it. A client that is refused or closed is an error.
fn measure(cluster: &Cluster, source: usize, link: &Link) -> io::Result<f64> {
    let mut producer = connect(&cluster.nodes[source].amqp)?;
    producer.declare_durable(QUEUE)?;
    producer.select_confirms()?;
    let body = vec![0; MESSAGE_BYTES];
    for _ in 0..MESSAGES {
        producer.publish(&Publish::persistent("", QUEUE, &body));
        producer.wait_for_confirms()?;
    }

    link.set_rate(MEGABITS_PER_SECOND);
    let bytes_before = link.bytes();
    let start = Instant::now();

    // The consumers end with the cluster.
    let (sender, deliveries) = channel();
    for _ in 0..CONSUMERS {
        let address = cluster.nodes[(source + 1) % NAMES.len()].amqp.clone();
        let sender = sender.clone();
        thread::spawn(move || sender.send(consume(&address, &sender)));
    }
    deliveries
        .iter()
        .take(MESSAGES)
        .collect::<io::Result<()>>()?;
    let seconds = start.elapsed().as_secs_f64();

    let bytes = link.bytes() - bytes_before;
    if bytes < (MESSAGES * MESSAGE_BYTES) as u64 {
        return Err(io::Error::other(format!(
            "only {bytes} bytes have crossed the link"
        )));
    }
    Ok(seconds)
}

/// Reports each delivery, for as long as anybody listens.
fn consume(address: &str, deliveries: &Sender<io::Result<()>>) -> io::Result<()> {
    let mut client = connect(address)?;
    client.consume(QUEUE, PREFETCH)?;
    loop {
        client.receive()?;
        if deliveries.send(Ok(())).is_err() {
            return Ok(());
        }
    }
}
