//! Rebuilds a snapshot in an empty store, using only the operations that every store has.

use crate::Error;
use crate::export::Item;
use crate::session::Session;
use crate::snapshot::Snapshot;
use bytes::Bytes;
use packhorse_model::{
    Content, EntryKey, LaneId, LaneRole, QueueId, QueueName, QueueSettings, ShardId, Token, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Batch, Body, Commit, Decide, Event, Figures, Heuristic, HeuristicOutcome, LaneOp, LargeOp, LostPart, Op,
    OriginRun, Prepare, Recovered, RecoveredBranch, RecoveredEntry, RecoveredEpoch, RecoveredLane, RecoveredProducer,
    RecoveredWork, Stored, Ticket, TxOps, TxnOp, TxnPart,
};
use std::collections::{BTreeMap, HashMap};

const BATCH_BYTES: usize = 2 << 20;
const BATCH_OPS: usize = 16_384;
/// Exists during the import. It is transient, so it uses up no id.
const SCRATCH_QUEUE: QueueId = QueueId(1 << 62);

pub(crate) struct Importer {
    target: Session,
    batch: Batch,
    /// The contents in `batch`, so that equal ones are stored once.
    bodies: HashMap<Bytes, Body>,
    /// The batch that the store is writing while the next one is built.
    in_flight: Option<Ticket>,
    ahead: BTreeMap<(TxnId, QueueId), Ahead>,
    transactions: u64,
}

impl Importer {
    /// Creates the queues.
    pub(crate) fn begin(target: Session, snapshot: &Snapshot) -> Result<Importer, Error> {
        let (batch, bodies, ahead) = Default::default();
        let mut importer = Importer { target, batch, bodies, in_flight: None, ahead, transactions: 0 };
        let mut by_serial = BTreeMap::new();
        for fact in &snapshot.facts {
            match *fact {
                Recovered::Queue { id, ref name, ref settings, next, .. } => {
                    let create = Op::QueueCreate { id, name: name.clone(), settings: settings.clone(), reserved: next };
                    by_serial.insert(id.serial(), vec![create]);
                }
                // The id of a deleted queue must stay used.
                Recovered::NextQueueId(QueueId(next @ 1..)) => {
                    let id = QueueId(next - 1);
                    by_serial.entry(id.0).or_insert_with(|| vec![create_placeholder(id), Op::QueueDelete { id }]);
                }
                _ => {}
            }
        }
        importer.extend(by_serial.into_values().flatten().chain([create_placeholder(SCRATCH_QUEUE)]))?;
        Ok(importer)
    }

    pub(crate) fn add(&mut self, item: Item<'_>) -> Result<(), Error> {
        match item {
            Item::Large(op) => self.add_large(op),
            Item::Entry(entry, bytes) => self.add_entry(entry.clone(), bytes),
            Item::Work(txn, queue, work, bytes) => self.add_work(txn, queue, work.clone(), bytes),
        }
    }

    /// Adds everything that is not a message, and closes the store.
    pub(crate) fn finish(mut self, mut snapshot: Snapshot) -> Result<(), Error> {
        // A completed xid may have been prepared again.
        snapshot.facts.sort_by_key(|fact| matches!(fact, Recovered::Branch(_)));
        snapshot.facts.into_iter().try_for_each(|fact| self.add_fact(fact))?;
        self.batch.push(Op::QueueDelete { id: SCRATCH_QUEUE });
        self.submit()?;
        self.wait_durable()?;
        self.target.close()
    }

    fn extend(&mut self, ops: impl IntoIterator<Item = Op>) -> Result<(), Error> {
        for op in ops {
            self.batch.push(op);
            if self.batch.copied_bytes() >= BATCH_BYTES || self.batch.ops().len() >= BATCH_OPS {
                self.submit()?;
            }
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<(), Error> {
        self.wait_durable()?;
        self.bodies.clear();
        self.in_flight = Some(self.target.store().submit(std::mem::take(&mut self.batch)));
        Ok(())
    }

    fn wait_durable(&mut self) -> Result<(), Error> {
        let Some(up_to) = self.in_flight.take() else { return Ok(()) };
        self.target.wait_for(|event| (event == Event::Durable { up_to }).then_some(()))
    }

    fn add_large(&mut self, op: LargeOp) -> Result<(), Error> {
        self.wait_durable()?;
        let is_answer: fn(Event) -> bool = match op {
            LargeOp::Chunk { .. } => |event| matches!(event, Event::LargeWritten { .. }),
            LargeOp::End { .. } => |event| matches!(event, Event::LargeSynced { .. }),
            LargeOp::Begin { .. } | LargeOp::Abort { .. } => {
                self.target.store().large(op);
                return Ok(());
            }
        };
        self.target.store().large(op);
        self.target.wait_for(|event| is_answer(event).then_some(()))
    }

    fn keep(&mut self, content: Content, bytes: Bytes) -> Stored {
        if let Content::Large { id, length } = content {
            return Stored::Large { id, length };
        }
        Stored::Body(self.bodies.get(&bytes).copied().unwrap_or_else(|| {
            let body = self.batch.copy_body(&bytes);
            // `bytes` would keep its whole page in memory.
            self.bodies.insert(Bytes::copy_from_slice(&bytes), body);
            body
        }))
    }

    fn add_entry(&mut self, entry: RecoveredEntry, bytes: Bytes) -> Result<(), Error> {
        let RecoveredEntry {
            key: entry @ EntryKey { queue, sequence },
            head,
            content,
            deliveries,
            attempts,
            overlay,
            ..
        } = entry;
        let enqueue = Op::Enqueue { queue, sequence, head, content: self.keep(content, bytes), volatile: false };
        let has_history = deliveries > 0 || attempts > 0 || overlay.is_some();
        self.extend([enqueue].into_iter().chain(has_history.then_some(Op::Redeliver {
            entry,
            deliveries,
            attempts,
            overlay,
        })))
    }

    fn add_work(&mut self, txn: TxnId, queue: QueueId, work: RecoveredWork, bytes: Bytes) -> Result<(), Error> {
        let length = bytes.len() as u64;
        let op = match work {
            RecoveredWork::Enqueue { index, head, content } => {
                TxnOp::Enqueue { index, head, content: self.keep(content, bytes) }
            }
            RecoveredWork::Acknowledge { sequence, deliveries, attempts, redelivery } => {
                TxnOp::Acknowledge { sequence, deliveries, attempts, redelivery }
            }
            RecoveredWork::Number { producer, number, floor } => TxnOp::Number { producer, number, floor },
            RecoveredWork::DuplicateId(id) => TxnOp::DuplicateId(id),
        };
        let ahead = self.ahead.entry((txn, queue)).or_default();
        let record = ahead.records;
        *ahead = Ahead { records: record + 1, ops: ahead.ops + u64::from(op.counts()), bytes: ahead.bytes + length };
        self.extend([Op::TxOps(Box::new(TxOps { txn, queue, record, ops: vec![op] }))])
    }

    fn add_fact(&mut self, fact: Recovered) -> Result<(), Error> {
        match fact {
            Recovered::Producer(producer) => {
                let RecoveredProducer { queue, producer, floor, runs, used_ms: at_ms } = *producer;
                let stored = [None].into_iter().chain(numbers(runs).map(Some));
                self.extend(stored.map(|stored| Op::Producer { queue, producer, floor, stored, at_ms }))
            }
            Recovered::DuplicateId { queue, id, at_ms } => self.extend([Op::DuplicateId { queue, id, at_ms }]),
            Recovered::Branch(branch) => self.add_branch(*branch),
            Recovered::Completed { xid, committed, at_ms } => self.add_outcome(xid, committed, at_ms),
            Recovered::Session(session) => numbers(session.runs).try_for_each(|counter| {
                let token = Some(Token { broker: self.target.store().broker(), session: session.session, counter });
                let commit =
                    Commit { txn: self.unused_txn(), parts: Vec::new(), token, xid: None, at_ms: session.used_ms };
                self.extend([Op::Commit(Box::new(commit))])
            }),
            Recovered::Origins { queue, run } => self.add_origins(queue, run),
            Recovered::Page(_) => unreachable!("a migration opens its stores unpaged"),
            Recovered::Lane(lane) => self.add_lane(*lane),
            Recovered::Meta(meta) => self.extend([Op::Meta(meta)]),
            Recovered::Queue { .. } | Recovered::NextQueueId(_) | Recovered::Entry(_) | Recovered::BranchOp(_) => {
                Ok(())
            }
        }
    }

    /// Real runs are counted from 1.
    fn unused_txn(&mut self) -> TxnId {
        self.transactions += 1;
        TxnId { run: 0, number: self.transactions, home: ShardId(0) }
    }

    fn add_outcome(&mut self, xid: Xid, commit: bool, at_ms: u64) -> Result<(), Error> {
        let txn = self.unused_txn();
        let prepare = Prepare { txn, xid: xid.clone(), client: "".into(), parts: Vec::new(), wall_ms: 0, at_ms };
        self.extend([
            Op::Prepare(Box::new(prepare)),
            Op::Decide(Box::new(Decide { xid, commit, numbers: Vec::new(), at_ms })),
        ])
    }

    fn add_branch(&mut self, branch: RecoveredBranch) -> Result<(), Error> {
        let RecoveredBranch { txn, xid, client, wall_ms, at_ms, parts, lost, volatile, decided } = branch;
        // A store counts as non-persistent whatever the figures name beyond the operations.
        let parts = parts
            .into_iter()
            .chain((volatile > 0).then(|| (SCRATCH_QUEUE, Figures { adds: volatile, ..Figures::default() })));
        let parts = parts.map(|(queue, figures)| {
            (
                queue,
                TxnPart { ahead: self.ahead.remove(&(txn, queue)).unwrap_or_default(), ..TxnPart::default() },
                figures,
            )
        });
        let prepare = Prepare { txn, xid: xid.clone(), client, parts: parts.collect(), wall_ms, at_ms };
        let lost = lost.into_iter().map(|LostPart { queue, who, reason, wall_ms }| {
            let (xid, outcome) = (xid.clone(), HeuristicOutcome::PartRolledBack(queue));
            Box::new(Heuristic { xid, outcome, commit: false, numbers: Vec::new(), who, reason, wall_ms, at_ms })
        });
        self.extend([Op::Prepare(Box::new(prepare))].into_iter().chain(lost.chain(decided).map(Op::Heuristic)))
    }

    /// Origins outlive the lane that brought them, so they arrive over a temporary one.
    fn add_origins(&mut self, queue: QueueId, run: OriginRun) -> Result<(), Error> {
        let lane = LaneId { role: LaneRole::Target, ..LaneId::first_of(queue) };
        let arrive = LaneOp::Arrive { epoch: 1, floor: 0, origins: vec![run] };
        self.extend(
            [LaneOp::Open { epoch: 1, label: Bytes::new() }, arrive, LaneOp::Forget].map(|op| Op::lane(lane, op)),
        )
    }

    fn add_lane(&mut self, RecoveredLane { id, epoch: current, label, mut open }: RecoveredLane) -> Result<(), Error> {
        let mut ops = vec![LaneOp::Open { epoch: current, label: label.clone() }, LaneOp::Close { up_to: current }];
        open.sort_by_key(|open| open.epoch == current);
        for RecoveredEpoch { epoch, floor, handovers } in open {
            ops.push(LaneOp::Open { epoch, label: label.clone() });
            ops.push(match id.role {
                LaneRole::Source => LaneOp::Leave { epoch, floor, handovers },
                LaneRole::Target => LaneOp::Arrive { epoch, floor, origins: Vec::new() },
            });
        }
        self.extend(ops.into_iter().map(|op| Op::lane(id, op)))
    }
}

fn numbers(runs: Vec<(u64, u64)>) -> impl Iterator<Item = u64> {
    runs.into_iter().flat_map(|(first, last)| first..=last)
}

fn create_placeholder(id: QueueId) -> Op {
    let name = QueueName::new("$migration").expect("the name is valid");
    Op::QueueCreate { id, name, settings: QueueSettings::default(), reserved: 0 }
}
