//! Messages that the harness sends itself, beside the load. They have their own queues, and are not
//! in the histories.

use super::set::ReplicaSet;
use crate::harness::topics::Stop;
use crate::{Broken, client};
use futures_util::future::try_join_all;
use packhorse_client::{Connection, Outcome};
use packhorse_test_support::Wait;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Lost connections must not move these messages to the dead-letter queue, which the checker reads.
pub(super) const ADDRESSES: &str = "
    { match = 'probe', max_deliveries = 0 },
    { match = 'backlog', max_deliveries = 0 },
";
const PROBE_QUEUE: &str = "probe";
const BACKLOG_QUEUE: &str = "backlog";

/// The size of a message that the journal stores in a segment.
pub(super) const MEDIUM_BYTES: usize = 512 << 10;
/// The size of a message that the journal stores in a file of its own.
pub(super) const LARGE_BYTES: usize = 2 << 20;
/// A backlog moves in batches of this size. Each has its own timeout, so that a slow machine does
/// not look like a stalled set.
const BATCH_BYTES: usize = 8 << 20;

const UPLOAD_BYTES: usize = 4 << 20;
const MAX_UPLOADS: usize = 16;
/// No message of a backlog has this number.
const UPLOAD_NUMBER: u16 = u16::MAX;

fn body(number: u16, bytes: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(bytes / 2)
}

/// Runs `work` on a new connection, and closes that. It replaces an earlier one of the same name.
async fn with_connection<T>(
    amqp: SocketAddr,
    name: &str,
    work: impl AsyncFnOnce(&Connection) -> Result<T, Broken>,
) -> Result<T, Broken> {
    let connection = client::options(amqp, name).connect().await?;
    let value = work(&connection).await?;
    connection.close().await?;
    Ok(value)
}

fn run_with_timeout(
    timeout: Duration,
    work: impl Future<Output = Result<(), Broken>>,
) -> Result<(), Broken> {
    client::block_on(async {
        let outcome = tokio::time::timeout(timeout, work).await;
        outcome.unwrap_or_else(|_| Err(Broken::Lost("no answer".into())))
    })
}

async fn send(connection: &Connection, queue: &str, body: Vec<u8>) -> Result<(), Broken> {
    let producer = connection.session().await?.producer(queue).await?;
    Ok(producer.send(body).await?)
}

/// Sends a message and acknowledges one, and waits for both confirms.
async fn probe(connection: &Connection) -> Result<(), Broken> {
    send(connection, PROBE_QUEUE, b"probe".to_vec()).await?;

    let consumer = client::consumer(connection, PROBE_QUEUE, client::exact_credit()).await?;
    consumer.set_credit(1)?;
    let delivery = consumer.receive().await?;
    Ok(delivery.settle_confirmed(Outcome::Accept)?.await?)
}

impl ReplicaSet {
    /// Waits until a new client of each running member can send and consume.
    pub(super) fn await_service(&mut self, when: &str) -> Result<(), String> {
        for member in self.running() {
            let member = &self.members[member];
            let what = format!("service through {} {when}", member.name);
            let amqp = member.setup.amqp;
            self.retry(&what, async || with_connection(amqp, "probe", probe).await)?;
        }
        Ok(())
    }

    /// Repeats `work` until it succeeds.
    fn retry(
        &mut self,
        what: &str,
        mut work: impl AsyncFnMut() -> Result<(), Broken>,
    ) -> Result<(), String> {
        let mut result = Ok(());
        let wait = Wait::up_to(self.timeout).every_ms(50);
        wait.try_until(|| -> Result<bool, String> {
            self.check_running()?;
            result = run_with_timeout(self.timeout, work());
            Ok(result.is_ok())
        })?;
        result.map_err(|error| format!("{}: {error:?}", self.describe_timeout(what)))
    }
}

/// Confirmed messages that wait in one queue. Each body begins with the message's number.
pub(super) struct Backlog {
    /// The listener through which the messages are sent and consumed.
    amqp: SocketAddr,
    message_bytes: usize,
    numbers: BTreeSet<u16>,
}

impl Backlog {
    /// Sends `bytes` in messages of `message_bytes`, and waits for all confirms.
    pub(super) fn store(
        set: &mut ReplicaSet,
        member: usize,
        bytes: usize,
        message_bytes: usize,
        what: &str,
    ) -> Result<Backlog, String> {
        let count = (bytes / message_bytes) as u16;
        let numbers = Vec::from_iter(0..count);
        let amqp = set.members[member].setup.amqp;

        // A connection stores only a part of a large message per flush, so each message has its own.
        let send_one = async |number: u16| {
            let body = body(number, message_bytes);
            let work = async |connection: &Connection| send(connection, BACKLOG_QUEUE, body).await;
            with_connection(amqp, &format!("backlog-{number}"), work).await
        };
        for batch in numbers.chunks(BATCH_BYTES / message_bytes) {
            set.retry(what, async || {
                try_join_all(batch.iter().copied().map(&send_one)).await?;
                Ok(())
            })?;
        }

        Ok(Backlog {
            amqp,
            message_bytes,
            numbers: BTreeSet::from_iter(numbers),
        })
    }

    /// Empties the queue, which may also hold repeated sends and uploads. Fails if a message of the
    /// backlog does not arrive, or if an acknowledgement is not confirmed.
    pub(super) fn consume(&mut self, set: &mut ReplicaSet, what: &str) -> Result<(), String> {
        let mut is_empty = false;
        while !is_empty {
            set.retry(what, async || {
                let amqp = self.amqp;
                let work = async |connection: &Connection| self.consume_batch(connection).await;
                is_empty = with_connection(amqp, "backlog", work).await? == 0;
                if is_empty && !self.numbers.is_empty() {
                    let missing = format!("the messages {:?} are missing", self.numbers);
                    return Err(Broken::Refused(missing));
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the number of messages that were consumed.
    async fn consume_batch(&mut self, connection: &Connection) -> Result<usize, Broken> {
        let consumer = client::consumer(connection, BACKLOG_QUEUE, client::exact_credit()).await?;
        let deliveries =
            client::fetch(&consumer, (BATCH_BYTES / self.message_bytes) as u32).await?;

        let mut confirms = Vec::new();
        for delivery in &deliveries {
            if let Some(number) = delivery.body().first_chunk() {
                self.numbers.remove(&u16::from_le_bytes(*number));
            }
            confirms.push(delivery.settle_confirmed(Outcome::Accept)?);
        }
        for confirm in confirms {
            confirm.await?;
        }
        Ok(deliveries.len())
    }
}

/// A thread that adds large messages to the queue of the backlog, one after the other.
pub(super) struct Uploads {
    stop: Stop,
    thread: JoinHandle<()>,
}

impl Uploads {
    pub(super) fn start(amqp: SocketAddr, timeout: Duration) -> Uploads {
        let stop = Stop::default();
        let is_stopped = Arc::clone(&stop.0);

        let upload = async move |connection: &Connection| {
            for _ in 0..MAX_UPLOADS {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                send(connection, BACKLOG_QUEUE, body(UPLOAD_NUMBER, UPLOAD_BYTES)).await?;
            }
            Ok(())
        };

        // A full set may refuse an upload or leave it waiting, so any result is correct.
        let thread = thread::spawn(move || {
            let _ = run_with_timeout(timeout, with_connection(amqp, "uploads", upload));
        });
        Uploads { stop, thread }
    }

    /// Lets the current upload be the last.
    pub(super) fn stop(&self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn join(self) -> Result<(), String> {
        drop(self.stop);
        self.thread.join().map_err(|_| "an upload panicked".into())
    }
}
