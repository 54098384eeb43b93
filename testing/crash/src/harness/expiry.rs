//! Consumes the expiry queue throughout a run, so that the history shows when each message expired.

use super::history::HistoryWriter;
use super::message::Seen;
use super::topics::Stop;
use super::{client::RETRY, dead_letters};
use crate::{Broken, client};
use packhorse_client::{Connection, ConsumerOptions};
use packhorse_history::Event;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Interval at which the consumer checks whether to stop.
const POLL: Duration = Duration::from_millis(100);

pub(super) struct ExpiryWatch {
    stop: Stop,
    thread: JoinHandle<Result<(), String>>,
}

impl ExpiryWatch {
    pub(super) fn start(to: SocketAddr, run: u64, mut writer: HistoryWriter) -> ExpiryWatch {
        let stop = Stop::default();
        let is_stopped = stop.0.clone();
        let watch = async move {
            while !is_stopped.load(Ordering::Relaxed) {
                if let Ok(connection) = client::options(to, "expiry").connect().await
                    && let Err(Broken::Refused(why)) =
                        consume(&connection, run, &mut writer, &is_stopped).await
                {
                    return Err(format!("{}: {why}", dead_letters::EXPIRY));
                }
                sleep(RETRY).await;
            }
            writer.record(&Event::End)
        };
        ExpiryWatch {
            stop,
            thread: std::thread::spawn(|| client::block_on(watch)),
        }
    }

    pub(super) fn finish(self) -> Result<(), String> {
        drop(self.stop);
        self.thread
            .join()
            .map_err(|_| "the consumer of the expiry queue panicked")?
    }
}

async fn consume(
    connection: &Connection,
    run: u64,
    writer: &mut HistoryWriter,
    is_stopped: &AtomicBool,
) -> Result<(), Broken> {
    // Any error of the library means that the broker has gone.
    let lost = |error: packhorse_client::Error| Broken::Lost(error.to_string());
    let consumer = client::consumer(connection, dead_letters::EXPIRY, ConsumerOptions::new())
        .await
        .map_err(lost)?;

    while !is_stopped.load(Ordering::Relaxed) {
        let Ok(delivery) = timeout(POLL, consumer.receive()).await else {
            continue;
        };
        let delivery = delivery.map_err(lost)?;
        let Seen { message, whole, .. } = Seen::of(run, delivery.encoded());
        if !whole {
            return Err(Broken::Refused(format!("message {message} is damaged")));
        }
        writer
            .record(&Event::Expired { message })
            .map_err(Broken::Refused)?;
        delivery.ack().map_err(lost)?;
    }
    connection.close().await.map_err(lost)
}
