//! In-memory histories of all participants, which `core/history` checks after the run, and the allocation of link
//! numbers.
//!
//! Timestamps strictly increase, so the history has the events in the order in which they happened.

use crate::cluster::Cluster;
use crate::contents::Contents;
use crate::topics::Topics;
use packhorse_history::{BinaryWriter, Event, Header, Spread};

/// The run id of every simulation.
pub const RUN: u64 = 0x5eed;

/// A queue whose name begins with this spans all brokers.
pub const SHARED_PREFIX: &str = "net.";

/// One history per participant, with the checkers and counters that the participants share.
#[derive(Default)]
pub struct Books {
    files: Vec<(String, BinaryWriter<Vec<u8>>)>,
    now_us: u64,
    last_ns: u64,
    links: u32,
    txs: u64,
    /// The queues that span all brokers.
    pub shared: Vec<(String, Spread)>,
    /// The checker of message annotations and delivery counts.
    pub contents: Contents,
    /// The subscriptions and the messages that they must receive.
    pub topics: Topics,
    /// What the clients of a cluster share.
    pub cluster: Cluster,
    /// Total events recorded.
    pub events: u64,
    /// Messages sent.
    pub sent: u64,
    /// Sends confirmed.
    pub confirmed: u64,
    /// Deliveries seen.
    pub received: u64,
    /// Acknowledgements sent to a broker.
    pub acknowledged: u64,
    /// Dead letters seen.
    pub dead_letters: u64,
}

impl Books {
    /// Returns the histories for one of several processes. Its link and transaction numbers start after `first`.
    pub fn numbered_from(first: u32) -> Books {
        Books {
            links: first,
            txs: first.into(),
            ..Books::default()
        }
    }

    /// Adds a participant in virtual time, and returns its number.
    pub fn open(&mut self, process: String) -> usize {
        let clock = "virtual".into();
        self.open_with(&Header {
            run: RUN,
            process,
            pid: 0,
            incarnation: 0,
            clock,
            mono_ns: 0,
            wall_ns: 0,
        })
    }

    /// Adds a participant, and returns its number.
    pub fn open_with(&mut self, header: &Header) -> usize {
        let writer = BinaryWriter::new(Vec::new(), header).expect("a vector takes everything");
        self.files.push((header.process.clone(), writer));
        self.files.len() - 1
    }

    /// Removes and returns what a participant has recorded so far, to be appended to its file.
    pub fn take_bytes(&mut self, who: usize) -> Vec<u8> {
        let writer = &mut self.files[who].1;
        writer.flush().expect("a vector takes everything");
        std::mem::take(writer.get_mut())
    }

    /// Sets the time of the following events.
    pub fn set_now(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Allocates a unique link number.
    pub fn link(&mut self) -> u32 {
        self.links += 1;
        self.links
    }

    /// Allocates a unique transaction number.
    pub fn tx(&mut self) -> u64 {
        self.txs += 1;
        self.txs
    }

    /// Returns a timestamp in nanoseconds that is later than all previous ones.
    pub fn stamp(&mut self) -> u64 {
        self.last_ns = (self.last_ns + 1).max(self.now_us * 1000);
        self.last_ns
    }

    /// Adds an event that happens now.
    pub fn put(&mut self, who: usize, event: &Event<'_>) {
        let at = self.stamp();
        self.put_at(at, who, event);
    }

    /// Adds an event with a timestamp from [`Books::stamp`].
    pub fn put_at(&mut self, at_ns: u64, who: usize, event: &Event<'_>) {
        self.events += 1;
        match event {
            Event::Send { .. } => self.sent += 1,
            Event::SentOk { .. } => self.confirmed += 1,
            Event::Recv { .. } => self.received += 1,
            Event::Ack {
                confirmed: false, ..
            } => self.acknowledged += 1,
            Event::Dlq { .. } => self.dead_letters += 1,
            _ => {}
        }

        self.files[who]
            .1
            .put(at_ns, event)
            .expect("a vector takes everything");
    }

    /// Ends all histories, and returns each with its participant's name.
    pub fn into_files(self) -> Vec<(String, Vec<u8>)> {
        let close =
            |writer: BinaryWriter<Vec<u8>>| writer.into_inner().expect("a vector takes everything");
        self.files
            .into_iter()
            .map(|(name, writer)| (name, close(writer)))
            .collect()
    }
}

/// Returns the name of a broker's queue in the history.
pub fn queue_name(host: usize, queue: &str) -> String {
    if queue.starts_with(SHARED_PREFIX) {
        queue.to_owned()
    } else {
        format!("{}/{queue}", host_name(host))
    }
}

/// Returns the name of a broker in the history.
pub fn host_name(host: usize) -> String {
    format!("n{host}")
}
