//! The memory of what is never paged: the keys of a last-value queue, and the queues themselves.

use super::broker::{Broker, expect, numbered};
use super::crowd::concurrently;
use super::{Options, Part, Result, Results};
use crate::report::rounded;
use crate::stats::print_target;
use crate::system::{System, text};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::TcpStream;
use std::process::Command;

const QUEUE: &str = "backlog";

pub(super) async fn run(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let mut check = |count: u32, measure: &str, value: f64, limit: f64| {
        let measure = format!("{} {measure}", rounded(count.into()));
        results.add(Part::Keys, &measure, value);
        print_target(&format!("at most {limit}"), value <= limit);
    };

    let keys = options.messages.unwrap_or(3_000_000);
    let (filling_mib, draining_mib) =
        last_values(options, Broker::start(options, system)?, keys).await?;
    check(
        keys,
        "last values: peak RSS while filling and updating, MiB",
        filling_mib,
        384.0,
    );
    check(
        keys,
        "last values: peak RSS while starting and draining, MiB",
        draining_mib,
        384.0,
    );

    let each_kib = recovered_queue(Broker::start(options, system)?, options.queues).await?;
    check(
        options.queues,
        "empty queues after a restart: RSS of each, KiB",
        each_kib,
        1.0,
    );

    let queues = 10 * options.queues;
    let (filling_mib, starting_mib) = short_backlogs(options, queues).await?;
    check(
        queues,
        "queues of 30 messages: peak RSS while filling, MiB",
        filling_mib,
        384.0,
    );
    check(
        queues,
        "queues of 30 messages: peak RSS while starting, MiB",
        starting_mib,
        384.0,
    );
    Ok(())
}

/// Sends each key once and the first tenth again. Exactly the newer values must arrive after a restart.
async fn last_values(options: &Options, broker: Broker, keys: u32) -> Result<(f64, f64)> {
    let url = broker
        .running
        .http()
        .ok_or("only Packhorse takes commands")?;
    text(Command::new(&options.broker).args([
        "queue",
        "create",
        QUEUE,
        "--last-value-key",
        "key",
        "--url",
        url,
    ]))?;

    let size = options.size.unwrap_or(256);
    let updates = keys / 10;
    let messages = (0..keys + updates)
        .map(|number| numbered(number, size).with_property("key", i64::from(number % keys)));
    broker
        .session()
        .await?
        .producer(QUEUE)
        .await?
        .send_all(messages)
        .await?;
    broker.idle_rss_kib().await?;

    let filling_mib = broker.peak_rss_mib()?;
    let (broker, _) = broker.restart(QUEUE).await?;
    let consumer = broker.session().await?.consumer(QUEUE).await?;
    for number in updates..keys + updates {
        expect(&consumer, number).await?;
    }
    Ok((filling_mib, broker.peak_rss_mib()?))
}

async fn recovered_queue(broker: Broker, count: u32) -> Result<f64> {
    broker.fill(QUEUE, 0..1, 4).await?;
    let (broker, _) = broker.restart(QUEUE).await?;
    let before_kib = broker.idle_rss_kib().await?;
    let session = broker.session().await?;
    let creations = broker.declare("empty", count)?.into_iter().map(|address| {
        let session = session.clone();
        async move { Ok(session.producer(address.as_str()).await?.close().await?) }
    });
    concurrently(creations).await?;
    let (broker, _) = broker.restart(QUEUE).await?;
    Ok((broker.idle_rss_kib().await? - before_kib) / f64::from(count))
}

/// Sends `depth` messages to each queue. Waits for a receipt now and then, and after the last message.
fn fill_over_stomp(socket: &TcpStream, queues: u32, depth: u32, size: u32) -> Result<()> {
    let mut frames = BufWriter::new(socket);
    // The first reply is CONNECTED.
    let mut replies = BufReader::new(socket).split(0).skip(1);
    frames.write_all(b"CONNECT\naccept-version:1.2\n\n\0")?;

    for number in 0..depth {
        let body = numbered(number, size).body().to_vec();
        for queue in (0..queues).rev() {
            let wants_receipt = queue % 2000 == 0;
            let receipt = if wants_receipt { "receipt:1\n" } else { "" };
            write!(
                frames,
                "SEND\ndestination:q{queue}\ncontent-length:{}\n{receipt}\n",
                body.len()
            )?;
            frames.write_all(&body)?;
            frames.write_all(b"\0")?;

            if wants_receipt {
                frames.flush()?;
                let reply = replies.next().ok_or("the broker closed the connection")??;
                let reply = String::from_utf8(reply)?;
                if !reply.trim_start().starts_with("RECEIPT") {
                    return Err(reply.into());
                }
            }
        }
    }
    Ok(())
}

/// Sends to all queues in turn, over STOMP, which needs no link for each. Reads every hundredth after a restart.
async fn short_backlogs(options: &Options, queues: u32) -> Result<(f64, f64)> {
    const DEPTH: u32 = 30;
    let broker = Broker::start(options, &options.ours(&["--stomp", "127.0.0.1:0"]))?;

    let socket = TcpStream::connect(broker.listener("stomp")?)?;
    fill_over_stomp(&socket, queues, DEPTH, options.size.unwrap_or(256))?;
    broker.idle_rss_kib().await?;
    let filling_mib = broker.peak_rss_mib()?;

    let (broker, _) = broker.restart("q0").await?;
    let session = broker.session().await?;

    for queue in (0..queues).step_by(100) {
        let consumer = session.consumer(format!("q{queue}").as_str()).await?;
        for number in 0..DEPTH {
            expect(&consumer, number).await?;
        }
        consumer.close().await?;
    }
    Ok((filling_mib, broker.peak_rss_mib()?))
}
