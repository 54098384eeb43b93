//! Injects network faults between the clients and the broker, one at a time, in addition to the kills and pauses.
//!
//! This module owns the proxy and the history `network.jsonl`. A fault counts as a hit only if its client had work in
//! flight when it began, and the proxy reports that it affected the connection.

use super::flow::Board;
use super::history::HistoryWriter;
use crate::Random;
use crate::proxy::{Fault, Kind, Proxy};
use packhorse_history::Event;
use packhorse_test_support::pause;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum number of polls for a client with work in flight.
const MAX_POLLS: usize = 50;
/// Maximum number of attempts at one kind of fault before the next kind has its turn.
const MAX_ATTEMPTS: usize = 3;
/// Time that the proxy may take in addition to a fault's own duration.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The number of faults injected and the number that hit, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hits {
    made: [u64; Kind::ALL.len()],
    hit: [u64; Kind::ALL.len()],
}

impl Hits {
    /// Returns the name and hit count of each kind.
    pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Kind::ALL.iter().map(|kind| kind.name()).zip(self.hit)
    }

    /// Returns the total number of hits.
    pub fn sum(&self) -> u64 {
        self.hit.iter().sum()
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Hits) {
        for (sum, made) in self.made.iter_mut().zip(other.made) {
            *sum += made;
        }
        for (sum, hit) in self.hit.iter_mut().zip(other.hit) {
            *sum += hit;
        }
    }
}

impl fmt::Display for Hits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<String> = self
            .each()
            .zip(self.made)
            .map(|((name, hit), made)| format!("{name} {hit} of {made}"))
            .collect();
        write!(f, "{}", kinds.join(", "))
    }
}

/// The proxy of a run, and the thread that injects faults through it.
#[derive(Debug)]
pub(super) struct Network {
    proxy: Arc<Proxy>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<Hits, String>>>,
    hits: Hits,
}

impl Network {
    /// Starts the proxy with one port per client, each forwarding to that client's listener. Injects no faults yet.
    pub(super) fn open(listeners: &[SocketAddr]) -> Result<Network, String> {
        let proxy = Proxy::start_each(listeners).map_err(|error| format!("no proxy: {error}"))?;
        Ok(Network {
            proxy: Arc::new(proxy),
            stop: Arc::default(),
            thread: None,
            hits: Hits::default(),
        })
    }

    /// Returns the proxy address to which a client must connect.
    pub(super) fn door(&self, client: usize) -> SocketAddr {
        self.proxy.door(client)
    }

    /// Starts injecting faults. `names` are the clients' names, and `flow` is the file with their progress counters.
    pub(super) fn disturb(
        &mut self,
        dir: &Path,
        run: u64,
        seed: u64,
        names: Vec<String>,
        flow: &Path,
    ) -> Result<(), String> {
        let writer = HistoryWriter::begin(&dir.join("network.jsonl"), "network", run)?;
        let board = Board::open(flow, names.len())
            .map_err(|error| format!("{}: {error}", flow.display()))?;
        let proxy = Arc::clone(&self.proxy);
        let stop = Arc::clone(&self.stop);
        let injector = Injector {
            proxy,
            stop,
            writer,
            board,
            names,
            random: Random::new(seed),
            hits: Hits::default(),
        };
        self.thread = Some(std::thread::spawn(move || injector.work()));
        Ok(())
    }

    /// Stops injecting faults, resets leftover connections, and returns the counts. Healthy connections stay open.
    pub(super) fn calm(&mut self) -> Result<Hits, String> {
        self.stop.store(true, Ordering::Relaxed);
        // End the fault in progress, which the thread is waiting for.
        self.proxy.calm();
        if let Some(thread) = self.thread.take() {
            self.hits = thread
                .join()
                .unwrap_or_else(|_| Err("what disturbs the network panicked".into()))?;
            // Also end a fault that the thread started in the meantime.
            self.proxy.calm();
        }
        Ok(self.hits)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // There is no caller to report an error to.
        let _ = self.calm();
    }
}

/// The state of the thread that injects faults.
struct Injector {
    proxy: Arc<Proxy>,
    stop: Arc<AtomicBool>,
    writer: HistoryWriter,
    board: Board,
    names: Vec<String>,
    random: Random,
    hits: Hits,
}

impl Injector {
    /// Injects all kinds in random order and then pauses, so that a stuck broker becomes visible. Repeats until
    /// stopped.
    fn work(mut self) -> Result<Hits, String> {
        while !self.stopped() {
            let mut kinds: Vec<usize> = (0..Kind::ALL.len()).collect();
            while !kinds.is_empty() && !self.stopped() {
                let kind = kinds.swap_remove(self.random.below(kinds.len()));
                for _ in 0..MAX_ATTEMPTS {
                    self.rest(2, 40);
                    if self.stopped() || self.inject(kind)? {
                        break;
                    }
                }
            }
            self.rest(1_200, 2_000);
        }

        self.writer.record(&Event::End)?;
        Ok(self.hits)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn rest(&mut self, from_ms: u64, to_ms: u64) {
        const STEP: Duration = Duration::from_millis(20);
        let until = Instant::now() + Duration::from_millis(self.between(from_ms, to_ms));
        while !self.stopped() && Instant::now() < until {
            pause(STEP.min(until.saturating_duration_since(Instant::now())));
        }
    }

    fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.random.number() % (to - from)
    }

    /// Injects one fault and waits for its end. Returns whether it hit.
    fn inject(&mut self, which: usize) -> Result<bool, String> {
        let fault = Fault::draw(Kind::ALL[which], &mut self.random);
        let Some(client) = self.busy_client()? else {
            return Ok(false);
        };

        let target = self.names[client].clone();
        let event = |start| Event::Fault {
            kind: fault.kind.name(),
            target: &target,
            start,
        };
        self.writer.record(&event(true))?;

        let felt = self
            .proxy
            .begin(client, fault)
            .recv_timeout(fault.time + fault.late + TIMEOUT);
        self.writer.record(&event(false))?;

        let felt = felt.map_err(|_| format!("{} of {target} has no end", fault.kind.name()))?;
        self.hits.made[which] += 1;
        self.hits.hit[which] += u64::from(felt.done);
        Ok(felt.done)
    }

    /// Returns a random client that has work in flight, if one appears soon.
    fn busy_client(&mut self) -> Result<Option<usize>, String> {
        for _ in 0..MAX_POLLS {
            let progress = self
                .board
                .read()
                .map_err(|error| format!("cannot read the clients' figures: {error}"))?;
            let working: Vec<usize> = (0..progress.len())
                .filter(|client| progress[*client].open > 0)
                .collect();
            if !working.is_empty() {
                return Ok(Some(*self.random.pick(&working)));
            }
            self.rest(1, 10);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hits_are_summed_by_kind() {
        let mut sum = Hits::default();
        let mut one = Hits::default();
        one.made[2] = 5;
        one.hit[2] = 4;
        one.made[9] = 1;
        sum.add(&one);
        sum.add(&one);
        assert_eq!(sum.sum(), 8);
        assert_eq!(sum.each().nth(2), Some(("reset", 8)));

        let text = sum.to_string();
        assert!(
            text.contains("reset 8 of 10") && text.contains("cut in a frame to client 0 of 2"),
            "{text}"
        );
    }
}
