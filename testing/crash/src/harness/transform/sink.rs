//! Drains the output queue after all workers have stopped. Counts the messages by origin, and records them in the
//! history.

use super::super::history::HistoryWriter;
use super::super::message::Seen;
use super::OUT;
use crate::{Broken, client};
use packhorse_client::{Connection, Outcome};
use packhorse_history::Event;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const CREDIT: u32 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Consumes the `depth` messages of the queue. Returns how often each origin was received.
pub(super) fn take(
    to: SocketAddr,
    run: u64,
    consumer: u32,
    depth: u64,
    writer: &mut HistoryWriter,
) -> Result<HashMap<u64, u32>, String> {
    client::run(to, "sink", async |connection| {
        drain(connection, run, consumer, depth, writer).await
    })
    .map_err(|broken| format!("taking what is in {OUT}: {broken:?}"))
}

async fn drain(
    connection: &Connection,
    run: u64,
    consumer: u32,
    depth: u64,
    writer: &mut HistoryWriter,
) -> Result<HashMap<u64, u32>, Broken> {
    let mut record = |event: Event<'_>| writer.record(&event).map_err(Broken::Refused);
    record(Event::Attach {
        consumer,
        queue: OUT,
        presettled: false,
        filtered: false,
    })?;

    let link = client::consumer(connection, OUT, client::exact_credit()).await?;
    let mut origins = HashMap::new();
    let mut confirmed = 0;
    let mut last_progress = Instant::now();

    while confirmed < depth {
        if last_progress.elapsed() > TIMEOUT {
            return Err(Broken::Refused(format!(
                "{confirmed} of {depth} came, and no more for a minute"
            )));
        }

        record(Event::Credit {
            consumer,
            credit: CREDIT,
        })?;

        let mut confirms = Vec::new();
        for delivery in client::fetch(&link, CREDIT).await? {
            let seen @ Seen {
                message, origin, ..
            } = Seen::of(run, delivery.encoded());
            record(seen.event(consumer, OUT))?;

            let origin =
                origin.ok_or_else(|| Broken::Refused(format!("{message} has no origin")))?;
            *origins.entry(origin).or_default() += 1;
            record(Event::Ack {
                message,
                consumer,
                confirmed: false,
                tx: None,
            })?;
            confirms.push((message, delivery.settle_confirmed(Outcome::Accept)?));
        }

        for (message, confirm) in confirms {
            confirm.await?;
            record(Event::Ack {
                message,
                consumer,
                confirmed: true,
                tx: None,
            })?;
            confirmed += 1;
            last_progress = Instant::now();
        }
    }

    record(Event::Detach {
        consumer,
        orderly: true,
        confirmed: false,
    })?;
    connection.close().await?;
    Ok(origins)
}
