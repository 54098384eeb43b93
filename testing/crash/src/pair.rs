//! A well-behaved producer and consumer that keep working while a test does something else to the broker.

use crate::books::Books;
use crate::load::{Consumer, Producer};
use crate::wire::Broken;
use packhorse_test_support::pause;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time without progress after which the pair fails. It is generous, to allow for busy machines.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A producer thread and a consumer thread on the queue `well-behaved`.
pub struct Pair {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicBool>,
    confirmed: Arc<AtomicU64>,
    received: Arc<AtomicU64>,
    producer: JoinHandle<(Producer, Result<(), Broken>)>,
    consumer: JoinHandle<(Consumer, Result<(), Broken>)>,
}

impl Pair {
    /// Starts both threads.
    pub fn start(to: SocketAddr) -> Pair {
        let [stop, done] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let [confirmed, received] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
        let producer = {
            let stop = Arc::clone(&stop);
            let confirmed = Arc::clone(&confirmed);
            std::thread::spawn(move || {
                let mut producer = Producer::new(1, "well-behaved", 16, 200);
                // The pair only has to show progress, and must not saturate the machine.
                producer.pace = Some(Duration::from_millis(2));
                let end = producer.run(to, &stop, &confirmed);
                (producer, end)
            })
        };

        let consumer = {
            let done = Arc::clone(&done);
            let received = Arc::clone(&received);
            std::thread::spawn(move || {
                let mut consumer = Consumer::new("well-behaved", 32);
                let end = consumer.run(to, &done, &received);
                (consumer, end)
            })
        };
        Pair {
            stop,
            done,
            confirmed,
            received,
            producer,
            consumer,
        }
    }

    /// Waits until both have made progress. Fails if one has exited or is stuck.
    pub fn goes_on(&self) -> Result<(), String> {
        let confirmed_before = self.confirmed.load(Ordering::Relaxed);
        let received_before = self.received.load(Ordering::Relaxed);
        let until = Instant::now() + STALL_TIMEOUT;

        loop {
            let confirmed = self.confirmed.load(Ordering::Relaxed);
            let received = self.received.load(Ordering::Relaxed);
            if confirmed > confirmed_before && received > received_before {
                return Ok(());
            }
            if self.producer.is_finished() || self.consumer.is_finished() {
                return Err(format!(
                    "the well-behaved pair has ended after ({confirmed}, {received}) messages"
                ));
            }
            if Instant::now() > until {
                return Err(format!(
                    "the well-behaved pair stands still at ({confirmed}, {received}) messages"
                ));
            }
            pause(Duration::from_millis(1));
        }
    }

    /// Returns the number of messages confirmed so far.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Stops both gracefully. Returns their records, or the error with which one of them ended early.
    pub fn finish(self) -> Result<Books, String> {
        self.stop.store(true, Ordering::Relaxed);
        let (producer, end) = self.producer.join().map_err(|_| "the producer panicked")?;
        end.map_err(|broken| format!("producer: {broken:?}"))?;
        let until = Instant::now() + STALL_TIMEOUT;

        while self.received.load(Ordering::Relaxed) < producer.sent.len() as u64
            && !self.consumer.is_finished()
            && Instant::now() < until
        {
            pause(Duration::from_millis(1));
        }

        self.done.store(true, Ordering::Relaxed);
        let (consumer, end) = self.consumer.join().map_err(|_| "the consumer panicked")?;
        end.map_err(|broken| format!("consumer: {broken:?}"))?;
        Ok(Books {
            sent: [(producer.id, producer.sent)].into(),
            received: consumer.received,
            orderly: Vec::new(),
        })
    }
}
