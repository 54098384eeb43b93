//! Drains the dead-letter or expiry queue, as the last consumer of a run.

use super::clock::now_ns;
use super::history::HistoryWriter;
use super::message::Seen;
use super::process::Broker;
use crate::{Broken, client};
use packhorse_client::Connection;
use packhorse_history::Event;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Name of the dead-letter queue.
pub(super) const NAME: &str = "DLQ";
pub(super) const EXPIRY: &str = "Expiry";
const CREDIT: u32 = 500;

/// A dead letter's origin, if it has one, and the reason why it was dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeadLetter {
    pub(super) origin: Option<u64>,
    pub(super) reason: String,
}

/// Accepts and records all messages of the queue, until the broker reports it as empty.
pub(super) fn read(
    name: &str,
    to: SocketAddr,
    broker: &Broker,
    run: u64,
    writer: &mut HistoryWriter,
    timeout: Duration,
) -> Result<Vec<DeadLetter>, String> {
    let until = Instant::now() + timeout;
    let mut found = Vec::new();
    loop {
        // Take the time before the request, so that the `Drained` event is never later than the reading.
        let at = now_ns();
        let depth = broker
            .queue(name)?
            .map_or(Some(0), |queue| queue["depth"].as_u64());
        if depth == Some(0) {
            writer.put(at, &Event::Drained { queue: name })?;
            writer.flush()?;
            return Ok(found);
        }

        if Instant::now() > until {
            return Err(format!(
                "{name} still holds {depth:?} messages after {} s",
                timeout.as_secs()
            ));
        }

        let taken = client::run(to, "dead-letters", async |connection| {
            take_ready(connection, name, run, writer).await
        });
        found.extend(taken.map_err(|broken| format!("{name}: {broken:?}"))?);
    }
}

async fn take_ready(
    connection: &Connection,
    name: &str,
    run: u64,
    writer: &mut HistoryWriter,
) -> Result<Vec<DeadLetter>, Broken> {
    let consumer = client::consumer(connection, name, client::exact_credit()).await?;
    let mut found = Vec::new();
    while let batch @ [_, ..] = &client::fetch(&consumer, CREDIT).await?[..] {
        for delivery in batch {
            let Seen {
                message,
                whole,
                reason,
                origin,
                ..
            } = Seen::of(run, delivery.encoded());
            if !whole {
                return Err(Broken::Refused(format!(
                    "message {message} is not as it was sent"
                )));
            }

            let event = if reason == "expired" {
                Event::Expired { message }
            } else {
                Event::Dlq {
                    message,
                    reason: &reason,
                }
            };
            writer.record(&event).map_err(Broken::Refused)?;
            found.push(DeadLetter { origin, reason });
            delivery.ack()?;
        }
    }

    connection.close().await?;
    Ok(found)
}
