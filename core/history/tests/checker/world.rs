//! Simulates clients of the reference broker. Processes send, consume, and are paused and killed,
//! and connections break with data in flight. Each process writes its history as
//! `docs/formats/history.md` requires. The seed determines the whole run.
//!
//! This module must not know how the checker evaluates a history.

mod broker;
mod clients;
mod ending;
mod faults;

use super::reference::{Answer, Broker, Fault, Outcome};
use packhorse_history::{Event, Header, JsonlWriter, MessageId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const QUEUES: [&str; 2] = ["left", "right"];
const PRODUCERS: usize = 2;
const CONSUMERS: usize = 3;
/// The process that kills the broker, drains and reads counters.
const HARNESS: usize = PRODUCERS + CONSUMERS;

/// The result of a run.
pub(crate) struct Run {
    pub(crate) files: Vec<(String, Vec<u8>)>,
    /// Whether the planted fault occurred in a way that the history reveals.
    pub(crate) exercised: bool,
}

enum ToBroker {
    Transfer {
        queue: usize,
        id: MessageId,
        priority: u8,
        persistent: bool,
    },
    Settle(MessageId, Outcome),
    Credit(u32),
    Close,
}

enum ToClient {
    Answer(Answer),
    Refused(MessageId),
    Delivery {
        id: MessageId,
        count: u32,
        intact: bool,
    },
}

struct Link {
    number: u32,
    process: usize,
    queue: usize,
    consumes: bool,
    /// Whether the link is connected, from the broker's point of view.
    connected: bool,
    credit: u32,
    to_broker: VecDeque<ToBroker>,
    to_client: VecDeque<ToClient>,
    /// The client's view: its unused credit, followed by its unsettled deliveries and unanswered
    /// sends.
    granted: u32,
    holds: Vec<MessageId>,
    unanswered: BTreeSet<MessageId>,
    closing: bool,
}

/// A client observation, tracked so that faults are planted only where the history reveals them.
enum Note {
    Confirmed(MessageId),
    Acknowledged(usize, MessageId),
    Count(MessageId, u32),
}

struct Process {
    writer: JsonlWriter<Vec<u8>>,
    /// The process's observations since its file was last flushed.
    notes: Vec<Note>,
    incarnation: u32,
    stopped: bool,
    links: Vec<Link>,
}

pub(crate) struct World {
    random: u64,
    now_us: u64,
    served_us: u64,
    fault: Fault,
    exercised: bool,
    broker: Broker,
    processes: Vec<Process>,
    finished: Vec<(String, Vec<u8>)>,
    next_link: u32,
    next_sequence: BTreeMap<u32, u64>,
    /// The confirms that clients have flushed to their files. Like the next two fields, this
    /// selects messages for which a fault is detectable.
    confirmed: BTreeSet<MessageId>,
    acknowledged: Vec<(usize, MessageId)>,
    counts: BTreeMap<MessageId, Vec<u32>>,
    /// The messages that were released at least once.
    given_back: BTreeSet<MessageId>,
}

impl World {
    /// Runs `steps` random steps with `fault` planted, then completes all requests in flight,
    /// drains the queues and closes the files.
    pub(crate) fn run(seed: u64, steps: usize, fault: Fault) -> Run {
        let mut world = World {
            random: seed ^ 0x9e37_79b9_7f4a_7c15,
            now_us: 1_000,
            served_us: 1_000,
            fault,
            exercised: false,
            broker: Broker::new(QUEUES.len()),
            processes: Vec::new(),
            finished: Vec::new(),
            next_link: 1,
            next_sequence: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            acknowledged: Vec::new(),
            counts: BTreeMap::new(),
            given_back: BTreeSet::new(),
        };
        for process in 0..=HARNESS {
            let process = world.process(process, 0);
            world.processes.push(process);
        }

        for _ in 0..steps {
            world.step();
        }
        world.quiesce();
        world.drain();

        for index in 0..world.processes.len() {
            world.act(index, Event::End);
        }
        for (index, process) in std::mem::take(&mut world.processes).into_iter().enumerate() {
            let name = format!("process-{index}-{}", process.incarnation);
            world.finished.push((
                name,
                process
                    .writer
                    .into_inner()
                    .expect("a vector takes everything"),
            ));
        }

        Run {
            files: world.finished,
            exercised: world.exercised,
        }
    }

    fn process(&mut self, process: usize, incarnation: u32) -> Process {
        let header = Header {
            run: 1,
            process: format!("process-{process}"),
            pid: 1,
            incarnation,
            clock: "one".to_owned(),
            mono_ns: self.now_us * 1_000,
            wall_ns: 1,
        };
        let writer = JsonlWriter::new(Vec::new(), &header).expect("a vector takes everything");
        Process {
            writer,
            notes: Vec::new(),
            incarnation,
            stopped: false,
            links: Vec::new(),
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        (self.random >> 33) % end.max(1)
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Records an observation, with a timestamp that may be slightly early. It is lost if the
    /// process is killed before its next action.
    fn observe(&mut self, process: usize, event: Event<'_>) {
        let early_us = self.below(1_000);
        self.put(process, self.now_us.saturating_sub(early_us), event);
    }

    /// Records an action and flushes it before it is performed.
    fn act(&mut self, process: usize, event: Event<'_>) {
        self.put(process, self.now_us, event);
        self.flush_file(process);
    }

    fn put(&mut self, process: usize, at_us: u64, event: Event<'_>) {
        self.processes[process]
            .writer
            .put(at_us * 1_000, &event)
            .expect("a vector takes everything");
    }

    fn step(&mut self) {
        self.now_us += 50 + self.below(4_000);
        if self.now_us > self.served_us + 200_000 {
            self.serve();
        }

        match self.below(200) {
            0 => self.kill_broker(),
            1 => self.kill_client(),
            2 | 3 => self.cut(),
            4 => {
                let process = self.below(HARNESS as u64) as usize;
                self.processes[process].stopped ^= true;
            }
            5 => self.now_us += self.below(300_000),
            6..=50 => self.broker_reads(),
            51..=95 => self.broker_sends(),
            96..=110 => self.flush(),
            111..=120 => self.plant(),
            _ => {
                let process = self.below(HARNESS as u64) as usize;
                if !self.processes[process].stopped {
                    self.client(process);
                }
            }
        }
    }
}
