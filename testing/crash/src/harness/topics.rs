//! The topic workload of a run: a thread that publishes and consumes across all restarts of the broker.

use super::client::RETRY;
use super::clock::now_ns;
use super::history::HistoryWriter;
use crate::client;
use packhorse_client::{
    AckMode, Connection, Consumer, Error, Message, Producer, Session, Subscription,
};
use packhorse_history::{Event, FanOut, MessageId};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The address of each durable subscription, and whether it has a selector. The last one lags behind.
const SUBSCRIPTIONS: [(&str, bool); 3] = [
    ("prices.eu", false),
    ("prices.eu", true),
    ("prices.*", false),
];

const TOPIC: &str = "prices.eu";

const BURST: u64 = 5;

/// Maximum lifetime of one connection, which bounds the wait for a stuck broker.
const CONNECTION_TIME: Duration = Duration::from_secs(300);

/// Ends the workload when it is dropped.
#[derive(Default)]
pub(super) struct Stop(pub(super) Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) struct TopicLoad {
    stop: Stop,
    thread: JoinHandle<Result<FanOut, String>>,
}

impl TopicLoad {
    /// Without a `round_pause`, the workload runs as fast as it can.
    pub(super) fn start(
        to: SocketAddr,
        writer: HistoryWriter,
        round_pause: Option<Duration>,
    ) -> TopicLoad {
        let stop = Stop::default();
        let worker = Worker {
            to,
            round_pause,
            stop: stop.0.clone(),
            oracle: FanOut::default(),
            links: 0,
            writer,
            history_error: None,
        };
        TopicLoad {
            stop,
            thread: std::thread::spawn(|| client::block_on(worker.run())),
        }
    }

    /// Drains the subscriptions of a running broker. Returns any violations as an error.
    pub(super) fn finish(self) -> Result<(), String> {
        drop(self.stop);
        let oracle = self
            .thread
            .join()
            .map_err(|_| "the topic workload panicked")??;
        match &oracle.violations()[..] {
            [] => Ok(()),
            violations => Err(format!("topic: {}", violations.join("; "))),
        }
    }
}

struct Worker {
    to: SocketAddr,
    round_pause: Option<Duration>,
    stop: Arc<AtomicBool>,
    oracle: FanOut,
    links: u32,
    writer: HistoryWriter,
    history_error: Option<String>,
}

impl Worker {
    async fn run(mut self) -> Result<FanOut, String> {
        for (_, is_selective) in SUBSCRIPTIONS {
            self.oracle.subscribe(is_selective);
        }

        loop {
            let is_last = self.stop.load(Ordering::Relaxed);
            match timeout(CONNECTION_TIME, self.connect()).await {
                Ok(Ok(())) => {
                    for index in 0..SUBSCRIPTIONS.len() {
                        self.record(&Event::Drained {
                            queue: &name(index),
                        })
                    }
                    self.writer.record(&Event::End)?;
                    return self.history_error.map_or(Ok(self.oracle), Err);
                }
                failure if is_last => {
                    return Err(format!("the subscriptions cannot be drained: {failure:?}"));
                }
                _ => sleep(RETRY).await,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), Error> {
        let connection = client::options(self.to, "topics").connect().await?;
        self.work(&connection)
            .await
            .inspect_err(|_| connection.abort())?;
        connection.close().await
    }

    async fn work(&mut self, connection: &Connection) -> Result<(), Error> {
        let mut consumers = Vec::new();
        for (index, (address, is_selective)) in SUBSCRIPTIONS.into_iter().enumerate() {
            let options = client::exact_credit().subscription(Subscription::durable(name(index)));
            let options = if is_selective {
                options.selector(FanOut::SELECTOR)
            } else {
                options
            };
            consumers.push(client::consumer(connection, address, options).await?);

            let priority = if is_selective {
                FanOut::SELECTED_PRIORITY
            } else {
                0
            };
            self.record(&Event::Subscribed {
                queue: &name(index),
                topic: TOPIC,
                priority,
            });
        }

        let plain = connection.session().await?;
        let transacted = connection.session_with(AckMode::Transacted).await?;
        let direct = plain.producer("topic://prices.eu").await?;
        let staged = transacted.producer("topic://prices.eu").await?;
        self.links += 1;

        for round in 0u64.. {
            let is_last = self.stop.load(Ordering::Relaxed);
            self.transact(&transacted, &staged, round % 5 < 4).await?;
            // Once these are confirmed, the copies of the transaction are durable too.
            self.publish(&direct).await?;

            let lagging = usize::from(!is_last && round % 20 > 0);
            for (index, consumer) in consumers[..consumers.len() - lagging].iter().enumerate() {
                while self.consume(index, consumer).await? > 0 && is_last {}
            }

            if is_last {
                break;
            }
            if let Some(round_pause) = self.round_pause {
                sleep(round_pause).await;
            }
        }
        Ok(())
    }

    async fn publish(&mut self, producer: &Producer) -> Result<(), Error> {
        let numbers: Vec<_> = (0..BURST).map(|_| self.send(1).start).collect();
        producer
            .send_all(numbers.iter().copied().map(message))
            .await?;
        for number in numbers {
            self.answer(number..number + 1, true);
        }
        Ok(())
    }

    async fn transact(
        &mut self,
        session: &Session,
        producer: &Producer,
        commits: bool,
    ) -> Result<(), Error> {
        let numbers = self.send(BURST);
        producer.send_all(numbers.clone().map(message)).await?;
        if commits {
            session.commit().await?
        } else {
            session.rollback().await?
        }
        self.answer(numbers, commits);
        Ok(())
    }

    async fn consume(&mut self, index: usize, consumer: &Consumer) -> Result<usize, Error> {
        let deliveries = client::fetch(consumer, 1_000).await?;
        for delivery in &deliveries {
            self.oracle
                .receive(index, delivery.body(), delivery.is_redelivered());
            self.record(&Event::Copy {
                message: id(FanOut::number(delivery.body())),
                queue: &name(index),
            });
            delivery.ack()?;
        }
        Ok(deliveries.len())
    }

    /// Records that a group of messages is about to be sent, and returns their numbers.
    fn send(&mut self, count: u64) -> Range<u64> {
        let numbers = self.oracle.send(self.links, count);
        for number in numbers.clone() {
            self.record(&Event::Publish {
                message: id(number),
                topic: TOPIC,
                priority: FanOut::priority(number),
            });
        }
        numbers
    }

    fn answer(&mut self, numbers: Range<u64>, is_stored: bool) {
        self.oracle.answer(numbers.start, is_stored);
        numbers.filter(|_| is_stored).for_each(|number| {
            self.record(&Event::Published {
                message: id(number),
            })
        });
    }

    /// This thread is never killed, so its events need no flush.
    fn record(&mut self, event: &Event<'_>) {
        if let Err(error) = self.writer.put(now_ns(), event) {
            self.history_error.get_or_insert(error);
        }
    }
}

fn name(subscription: usize) -> String {
    format!("s{subscription}")
}

/// Returns the history id of a published message. No link uses its producer number.
fn id(number: u64) -> MessageId {
    MessageId::new(u32::MAX - 1, number)
}

fn message(number: u64) -> Message {
    Message::new(FanOut::body(number)).with_priority(FanOut::priority(number))
}
