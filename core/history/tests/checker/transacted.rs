//! Runs transactional clients against the transactional reference broker: local transactions over
//! several queues, an XA transaction manager with its own log that may die at any step and recover,
//! and non-transactional clients. Connections break, and clients and the broker are killed.
//!
//! The checker must accept the correct broker, and report each planted fault under the right
//! invariant.

mod broker;
mod clients;
mod ending;

use super::transacted_reference::{Answer, Broker, QUEUES};
use packhorse_history::{
    Event, Header, Invariant, JsonlWriter, MessageId, Options, Report, XaVerb, check_files,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const NAMES: [&str; QUEUES] = ["left", "right"];
const TRANSACTORS: usize = 2;
/// The process that acts as the XA transaction manager.
const MANAGER: usize = TRANSACTORS;
const CLIENTS: usize = TRANSACTORS + 3;
/// The process that kills the broker and drains the queues.
const HARNESS: usize = CLIENTS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A commit loses one of its messages.
    Half,
    /// A prepared branch is forgotten.
    Forget,
    /// A message that a prepared branch acknowledged becomes ready again.
    ReleaseRemove,
    /// A message that a prepared branch sent becomes visible before the commit.
    ShowStaged,
}

enum ToBroker {
    Begin(u64, bool),
    Send(Option<u64>, usize, MessageId, bool),
    Ack(Option<u64>, MessageId),
    Prepare(u64),
    Decide(u64, bool),
    Recover,
}

enum ToClient {
    Answer(Answer),
    Delivery(MessageId, u32),
    NotThere(u64, XaVerb),
    List(Vec<u64>),
}

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Nothing,
    Commit,
    Rollback,
    Prepare,
    List,
}

struct Client {
    writer: JsonlWriter<Vec<u8>>,
    incarnation: u32,
    /// The number of the connection and of its producer and consumer links, or 0 while
    /// disconnected.
    connection: u32,
    queue: usize,
    to_broker: VecDeque<ToBroker>,
    to_client: VecDeque<ToClient>,
    granted: u32,
    credit: u32,
    holds: Vec<MessageId>,
    /// The current transaction, or 0.
    tx: u64,
    wait: Wait,
}

struct World {
    random: u64,
    now_us: u64,
    fault: Fault,
    exercised: bool,
    broker: Broker,
    clients: Vec<Client>,
    finished: Vec<(String, Vec<u8>)>,
    next_connection: u32,
    next_sequence: u64,
    next_tx: u64,
    xids: BTreeMap<u64, String>,
    /// The transaction manager's log of decisions, which survives its restarts.
    log: BTreeMap<u64, bool>,
    /// Branches that a file records as prepared, and for which no decision has been requested.
    in_doubt: BTreeSet<u64>,
    /// Local transactions whose commit was not answered, each with its client.
    unknown: Vec<(usize, u64)>,
}

impl World {
    fn run(seed: u64, steps: usize, fault: Fault) -> (Vec<(String, Vec<u8>)>, bool) {
        let mut world = World {
            random: seed ^ 0x9e37_79b9_7f4a_7c15,
            now_us: 1_000,
            fault,
            exercised: false,
            broker: Broker::default(),
            clients: Vec::new(),
            finished: Vec::new(),
            next_connection: 1,
            next_sequence: 0,
            next_tx: 1,
            xids: BTreeMap::new(),
            log: BTreeMap::new(),
            in_doubt: BTreeSet::new(),
            unknown: Vec::new(),
        };
        world.broker.lose_half_of_commit = (fault == Fault::Half).then_some(false);
        for client in 0..=HARNESS {
            let client = world.client(client, 0);
            world.clients.push(client);
        }

        for _ in 0..steps {
            world.step();
        }
        world.quiesce();

        for (index, client) in std::mem::take(&mut world.clients).into_iter().enumerate() {
            let name = format!("client-{index}-{}", client.incarnation);
            world.finished.push((
                name,
                client
                    .writer
                    .into_inner()
                    .expect("a vector takes everything"),
            ));
        }
        let exercised = world.exercised || world.broker.lose_half_of_commit == Some(true);
        (world.finished, exercised)
    }

    fn client(&self, index: usize, incarnation: u32) -> Client {
        let header = Header {
            run: 1,
            process: format!("client-{index}"),
            pid: 1,
            incarnation,
            clock: "one".to_owned(),
            mono_ns: self.now_us * 1_000,
            wall_ns: 1,
        };
        Client {
            writer: JsonlWriter::new(Vec::new(), &header).expect("a vector takes everything"),
            incarnation,
            connection: 0,
            queue: 0,
            to_broker: VecDeque::new(),
            to_client: VecDeque::new(),
            granted: 0,
            credit: 0,
            holds: Vec::new(),
            tx: 0,
            wait: Wait::Nothing,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        (self.random >> 33) as usize % end.max(1)
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn put(&mut self, client: usize, at_us: u64, event: Event<'_>) {
        self.clients[client]
            .writer
            .put(at_us * 1_000, &event)
            .expect("a vector takes everything");
    }

    /// Records an observation, with a timestamp that may be slightly early. It is lost if the
    /// process is killed before its next action.
    fn observe(&mut self, client: usize, event: Event<'_>) {
        let early_us = self.below(1_000) as u64;
        self.put(client, self.now_us - early_us, event);
    }

    /// Records an action and flushes it before it is performed.
    fn act(&mut self, client: usize, event: Event<'_>) {
        self.put(client, self.now_us, event);
        self.clients[client]
            .writer
            .flush()
            .expect("a vector takes everything");
    }

    fn xa(&mut self, client: usize, verb: XaVerb, tx: u64, code: Option<i32>) {
        let xid = self.xids[&tx].clone();
        let event = Event::Xa {
            verb,
            xid: &xid,
            code,
        };
        if code.is_some() {
            self.observe(client, event)
        } else {
            self.act(client, event)
        }
    }

    fn step(&mut self) {
        self.now_us += 50 + self.below(3_000) as u64;

        match self.below(250) {
            0 => self.kill_broker(),
            1 => {
                let client = self.below(CLIENTS);
                self.kill(client);
            }
            2 | 3 => {
                let client = self.below(CLIENTS);
                self.cut(client);
            }
            4 => self.kill(MANAGER),
            5..=60 => {
                let client = self.below(CLIENTS);
                self.broker_reads(client, 1);
            }
            61..=100 => {
                let client = self.below(CLIENTS);
                self.deliver(client);
            }
            101..=125 => self.flush(),
            126..=130 => self.plant(),
            _ => {
                let client = self.below(CLIENTS);
                self.work(client);
            }
        }
    }

    // --- faults

    fn plant(&mut self) {
        if self.exercised {
            return;
        }
        let Some(tx) = self.in_doubt.first().copied() else {
            return;
        };
        if self.fault == Fault::Forget && self.broker.prepared().contains(&tx) {
            self.broker.forget(tx);
            self.exercised = true;
        }
    }

    fn plant_at_the_end(&mut self) {
        for tx in self.in_doubt.clone() {
            let known = self.broker.prepared().contains(&tx) && !self.exercised;
            match self.fault {
                Fault::ReleaseRemove if known => self.exercised = self.broker.expose(tx, false),
                Fault::ShowStaged if known => self.exercised = self.broker.expose(tx, true),
                _ => {}
            }
        }
    }
}

fn check(seed: u64, steps: usize, fault: Fault) -> (Report, bool) {
    let (files, exercised) = World::run(seed, steps, fault);
    let sources = files
        .iter()
        .map(|(name, bytes)| (name.clone(), bytes.as_slice()));
    let report = check_files(sources, &Options::default())
        .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    (report, exercised)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "needs an optimized build"]
    fn a_correct_broker_causes_no_violations(seed in any::<u64>(), steps in 1usize..4_000) {
        let (report, _) = check(seed, steps, Fault::None);
        prop_assert!(report.is_clean(), "{report}");
        prop_assert_eq!(report.totals.not_judged_for_loss, 0, "everything was drained: {}", report);
    }
}

#[test]
fn the_simulation_covers_every_transaction_outcome() {
    let mut totals = (0, 0, 0, 0, 0);
    for seed in 0..20 {
        let (report, _) = check(seed, 3_000, Fault::None);
        totals.0 += report.totals.transactions_committed;
        totals.1 += report.totals.transactions_unknown;
        totals.2 += report.totals.transactions
            - report.totals.transactions_committed
            - report.totals.transactions_unknown;
        totals.3 += report.judged(Invariant::Atomicity);
        totals.4 += report.judged(Invariant::Prepared);
    }
    let (committed, unknown, rolled_back, judged, prepared) = totals;
    let all = [committed, unknown, rolled_back, judged, prepared];
    assert!(all.iter().all(|count| *count >= 100), "{all:?}");
}

/// Runs seeds until the fault has occurred `wanted` times, and asserts that each occurrence
/// violates `invariant` and no others except `also`.
fn caught(fault: Fault, invariant: Invariant, also: &[Invariant], wanted: u32) {
    let mut exercised = 0;
    for seed in 0..400 {
        let (report, happened) = check(seed, 1_500, fault);
        if !happened {
            assert!(report.is_clean(), "seed {seed}: {report}");
            continue;
        }
        exercised += 1;
        assert!(
            report.count(invariant) > 0,
            "seed {seed}: {fault:?} was not found\n{report}"
        );
        let others = report
            .violations()
            .iter()
            .filter(|one| one.invariant != invariant && !also.contains(&one.invariant));
        assert_eq!(others.count(), 0, "seed {seed}: {fault:?}\n{report}");
        if exercised == wanted {
            return;
        }
    }
    panic!("{fault:?} happened {exercised} times in 400 runs");
}

#[test]
fn half_a_commit_is_found() {
    caught(Fault::Half, Invariant::Atomicity, &[], 20);
}

#[test]
fn a_forgotten_branch_is_found() {
    // The branch's acknowledged messages are redelivered, although its manager may still decide to
    // commit it.
    caught(Fault::Forget, Invariant::Prepared, &[], 20);
}

#[test]
fn redelivery_of_a_message_acknowledged_in_doubt_is_found() {
    caught(
        Fault::ReleaseRemove,
        Invariant::Prepared,
        &[Invariant::Duplicate, Invariant::Lost, Invariant::Atomicity],
        20,
    );
}

#[test]
fn early_delivery_of_a_message_sent_in_doubt_is_found() {
    caught(
        Fault::ShowStaged,
        Invariant::Prepared,
        &[
            Invariant::Atomicity,
            Invariant::Phantom,
            Invariant::SilentDuplicate,
            Invariant::Duplicate,
        ],
        20,
    );
}
