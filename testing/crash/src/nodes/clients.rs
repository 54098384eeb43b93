//! Producers and consumers that reconnect to a node until they are done, and the check of what they observed.

use super::Node;
use crate::{Books, Broken, Consumer, Producer, Receipt};
use packhorse_test_support::pause;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// A client on a thread of its own.
pub struct Running<C> {
    thread: JoinHandle<C>,
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
}

impl<C> Running<C> {
    /// Returns the number of messages that were confirmed or received since this start.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether the client has ended.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Closes the connection cleanly and returns the client.
    pub fn stop(self) -> C {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

type Run<C> = fn(&mut C, SocketAddr, &AtomicBool, &AtomicU64) -> Result<(), Broken>;

impl Node {
    /// Runs a producer until it has sent [`Producer::most`] messages.
    pub fn produce(&self, producer: Producer) -> Running<Producer> {
        self.spawn(producer, Producer::run)
    }

    /// Runs a consumer until it is stopped.
    pub fn consume(&self, consumer: Consumer) -> Running<Consumer> {
        self.spawn(consumer, Consumer::run)
    }

    /// Sends `count` numbered messages and waits for their confirms.
    pub fn fill(&self, queue: &'static str, count: usize) -> Producer {
        let producer = self.produce(Producer {
            most: count,
            ..Producer::new(1, queue, 500, 200)
        });

        // The time limit applies to a lack of progress, so that a large count passes on a busy machine.
        while !producer.is_finished() {
            let before = producer.count();
            self.until("more confirms", || {
                producer.is_finished() || producer.count() > before
            });
        }
        producer.stop()
    }

    /// Consumes until `count` messages have arrived and no other is ready here.
    #[track_caller]
    pub fn take(&self, queue: &'static str, count: u64) -> Vec<Receipt> {
        let consumer = self.consume(Consumer::new(queue, 100));
        self.until(&format!("{count} messages"), || {
            consumer.count() >= count && self.count(queue, "ready") == 0
        });
        consumer.stop().received
    }

    fn spawn<C: Send + 'static>(&self, mut client: C, run: Run<C>) -> Running<C> {
        let stop = Arc::<AtomicBool>::default();
        let count = Arc::default();
        let address = Arc::downgrade(&self.clients);
        let stopped = Arc::clone(&stop);
        let counter = Arc::clone(&count);
        let thread = std::thread::spawn(move || {
            while let Some(address) = address
                .upgrade()
                .filter(|_| !stopped.load(Ordering::Relaxed))
            {
                let address = *address.lock().expect("no panic under this lock");
                match address.map(|address| run(&mut client, address, &stopped, &counter)) {
                    Some(Ok(())) => break,
                    Some(Err(Broken::Refused(why))) => panic!("a client failed: {why}"),
                    _ => pause(Duration::from_millis(5)),
                }
            }
            client
        });

        Running {
            thread,
            stop,
            count,
        }
    }
}

/// Returns every loss, duplicate and change of order, for a queue with one consumer at a time.
pub fn judge<'p>(
    producers: impl IntoIterator<Item = &'p Producer>,
    received: Vec<Receipt>,
) -> Vec<String> {
    let sent = producers
        .into_iter()
        .map(|producer| (producer.id, producer.sent.clone()))
        .collect();
    Books {
        sent,
        received,
        orderly: Vec::new(),
    }
    .judge()
}

/// Like [`judge`], for consumers on several nodes. Delivery counts give the order of a message's deliveries.
pub fn judge_unordered<'p>(
    producers: impl IntoIterator<Item = &'p Producer>,
    mut received: Vec<Receipt>,
) -> Vec<String> {
    received.sort_unstable_by_key(|receipt| {
        (
            receipt.producer,
            receipt.number,
            receipt.deliveries,
            receipt.acknowledged,
        )
    });
    judge(producers, received)
}
