//! Rebuilds what a store has recovered in an empty store, using only the operations that every store has.

use crate::{
    Ahead, Batch, Body, Commit, Decide, Figures, Heuristic, HeuristicOutcome, LaneOp, LostPart, Op,
    OriginRun, Prepare, Recovered, RecoveredBranch, RecoveredEntry, RecoveredEpoch, RecoveredLane,
    RecoveredProducer, RecoveredSession, RecoveredWork, Remember, Stored, TxOps, TxnOp, TxnPart,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    BrokerId, Content, EntryKey, LaneId, LaneRole, QueueId, QueueName, QueueSettings, ShardId,
    Token, TxnId, Xid, sort_by_key,
};

const BATCH_BYTES: usize = 2 << 20;
const BATCH_OPS: usize = 16_384;
/// An import replays every remembered commit, and a long-lived client has millions. Clients query only their latest
/// commits, so only this many are copied.
const COMMITS_PER_SESSION: u64 = 1024;
/// Exists during the import. It is transient, so it uses up no id.
const SCRATCH_QUEUE: QueueId = QueueId(1 << 62);

/// The empty store that an [`Importer`] fills.
pub trait ImportTarget {
    /// Why a write failed.
    type Error;

    /// Returns the store's identity.
    fn broker(&mut self) -> BrokerId;

    /// Submits a batch. It may block to limit the batches in flight.
    fn write(&mut self, batch: Batch) -> Result<(), Self::Error>;
}

/// Turns recovered state back into batches.
pub struct Importer<T> {
    target: T,
    batch: Batch,
    /// The contents in `batch`, so that equal ones are stored once.
    bodies: BTreeMap<Bytes, Body>,
    ahead: BTreeMap<(TxnId, QueueId), Ahead>,
    transactions: u64,
}

impl<T: ImportTarget> Importer<T> {
    /// Creates the queues.
    pub fn begin(target: T, facts: &[Recovered]) -> Result<Importer<T>, T::Error> {
        let (batch, bodies, ahead) = Default::default();
        let mut importer = Importer {
            target,
            batch,
            bodies,
            ahead,
            transactions: 0,
        };
        let mut by_serial = BTreeMap::new();
        for fact in facts {
            match *fact {
                Recovered::Queue {
                    id,
                    ref name,
                    ref settings,
                    next,
                    ..
                } => {
                    let create = Op::QueueCreate {
                        id,
                        name: name.clone(),
                        settings: settings.clone(),
                        reserved: next,
                    };
                    by_serial.insert(id.serial(), vec![create]);
                }
                // The id of a deleted queue must stay used.
                Recovered::NextQueueId(QueueId(next @ 1..)) => {
                    let id = QueueId(next - 1);
                    by_serial
                        .entry(id.0)
                        .or_insert_with(|| vec![create_placeholder(id), Op::QueueDelete { id }]);
                }
                _ => {}
            }
        }
        importer.extend(
            by_serial
                .into_values()
                .flatten()
                .chain([create_placeholder(SCRATCH_QUEUE)]),
        )?;
        Ok(importer)
    }

    /// Returns the target, to which a large message's content must be written before its entry is added.
    pub fn target(&mut self) -> &mut T {
        &mut self.target
    }

    /// Adds everything that is not a message, and writes the last batch.
    pub fn finish(mut self, mut facts: Vec<Recovered>) -> Result<T, T::Error> {
        // A completed xid may have been prepared again.
        sort_by_key(&mut facts, |fact| matches!(fact, Recovered::Branch(_)));
        facts.into_iter().try_for_each(|fact| self.add_fact(fact))?;
        self.batch.push(Op::QueueDelete { id: SCRATCH_QUEUE });
        self.submit().map(|()| self.target)
    }

    fn extend(&mut self, ops: impl IntoIterator<Item = Op>) -> Result<(), T::Error> {
        for op in ops {
            self.batch.push(op);
            if self.batch.copied_bytes() >= BATCH_BYTES || self.batch.ops().len() >= BATCH_OPS {
                self.submit()?;
            }
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<(), T::Error> {
        self.bodies.clear();
        self.target.write(core::mem::take(&mut self.batch))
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

    /// Adds an entry with its body, which is empty for a large message.
    pub fn add_entry(&mut self, entry: RecoveredEntry, bytes: Bytes) -> Result<(), T::Error> {
        let RecoveredEntry {
            key: entry @ EntryKey { queue, sequence },
            head,
            content,
            deliveries,
            attempts,
            overlay,
            ..
        } = entry;
        let enqueue = Op::Enqueue {
            queue,
            sequence,
            head,
            content: self.keep(content, bytes),
            volatile: false,
        };
        let has_history = deliveries > 0 || attempts > 0 || overlay.is_some();
        self.extend(
            [enqueue]
                .into_iter()
                .chain(has_history.then_some(Op::Redeliver {
                    entry,
                    deliveries,
                    attempts,
                    overlay,
                })),
        )
    }

    /// Adds an operation of a prepared branch, with the body that it adds, if any.
    pub fn add_work(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        work: RecoveredWork,
        bytes: Bytes,
    ) -> Result<(), T::Error> {
        let length = bytes.len() as u64;
        let op = match work {
            RecoveredWork::Enqueue {
                index,
                head,
                content,
            } => TxnOp::Enqueue {
                index,
                head,
                content: self.keep(content, bytes),
            },
            RecoveredWork::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => TxnOp::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            },
            RecoveredWork::Number {
                producer,
                number,
                floor,
            } => TxnOp::Number {
                producer,
                number,
                floor,
            },
            RecoveredWork::DuplicateId(id) => TxnOp::DuplicateId(id),
        };
        let ahead = self.ahead.entry((txn, queue)).or_default();
        let record = ahead.records;
        *ahead = Ahead {
            records: record + 1,
            ops: ahead.ops + u64::from(op.counts()),
            bytes: ahead.bytes + length,
        };
        self.extend([Op::TxOps(Box::new(TxOps {
            txn,
            queue,
            record,
            ops: vec![op],
        }))])
    }

    fn add_fact(&mut self, fact: Recovered) -> Result<(), T::Error> {
        match fact {
            Recovered::Producer(producer) => {
                let RecoveredProducer {
                    queue,
                    producer,
                    floor,
                    runs,
                    used_ms: at_ms,
                } = *producer;
                let stored = [None].into_iter().chain(numbers(runs).map(Some));
                self.extend(stored.map(|stored| Op::Producer {
                    queue,
                    producer,
                    floor,
                    stored,
                    at_ms,
                }))
            }
            Recovered::DuplicateId { queue, id, at_ms } => {
                self.extend([Op::DuplicateId { queue, id, at_ms }])
            }
            Recovered::Branch(branch) => self.add_branch(*branch),
            Recovered::Completed {
                xid,
                committed,
                at_ms,
            } => self.add_outcome(xid, committed, at_ms),
            Recovered::Session(session) => numbers(session.runs).try_for_each(|counter| {
                let token = Some(Token {
                    broker: self.target.broker(),
                    session: session.session,
                    counter,
                });
                let commit = Commit {
                    txn: self.unused_txn(),
                    parts: Vec::new(),
                    token,
                    xid: None,
                    at_ms: session.used_ms,
                };
                self.extend([Op::Commit(Box::new(commit))])
            }),
            Recovered::Origins { queue, run } => self.add_origins(queue, run),
            Recovered::Page(_) => unreachable!("a migration opens its stores unpaged"),
            Recovered::Lane(lane) => self.add_lane(*lane),
            Recovered::Meta(meta) => self.extend([Op::Meta(meta)]),
            Recovered::Queue { .. }
            | Recovered::NextQueueId(_)
            | Recovered::Entry(_)
            | Recovered::BranchOp(_) => Ok(()),
        }
    }

    /// Returns a transaction id with run 0, which cannot collide because real runs start at 1.
    fn unused_txn(&mut self) -> TxnId {
        self.transactions += 1;
        TxnId {
            run: 0,
            number: self.transactions,
            home: ShardId(0),
        }
    }

    fn add_outcome(&mut self, xid: Xid, commit: bool, at_ms: u64) -> Result<(), T::Error> {
        let txn = self.unused_txn();
        let prepare = Prepare {
            txn,
            xid: xid.clone(),
            client: "".into(),
            parts: Vec::new(),
            wall_ms: 0,
            at_ms,
        };
        self.extend([
            Op::Prepare(Box::new(prepare)),
            Op::Decide(Box::new(Decide {
                xid,
                commit,
                numbers: Vec::new(),
                at_ms,
            })),
        ])
    }

    fn add_branch(&mut self, branch: RecoveredBranch) -> Result<(), T::Error> {
        let RecoveredBranch {
            txn,
            xid,
            client,
            wall_ms,
            at_ms,
            parts,
            lost,
            volatile,
            decided,
        } = branch;
        // A store derives the non-persistent count from the difference between a part's totals and its operations.
        let parts = parts.into_iter().chain((volatile > 0).then(|| {
            (
                SCRATCH_QUEUE,
                Figures {
                    adds: volatile,
                    ..Figures::default()
                },
            )
        }));
        let parts = parts.map(|(queue, figures)| {
            (
                queue,
                TxnPart {
                    ahead: self.ahead.remove(&(txn, queue)).unwrap_or_default(),
                    ..TxnPart::default()
                },
                figures,
            )
        });
        let prepare = Prepare {
            txn,
            xid: xid.clone(),
            client,
            parts: parts.collect(),
            wall_ms,
            at_ms,
        };
        let lost = lost.into_iter().map(
            |LostPart {
                 queue,
                 who,
                 reason,
                 wall_ms,
             }| {
                let xid = xid.clone();
                let outcome = HeuristicOutcome::PartRolledBack(queue);
                Box::new(Heuristic {
                    xid,
                    outcome,
                    commit: false,
                    numbers: Vec::new(),
                    who,
                    reason,
                    wall_ms,
                    at_ms,
                })
            },
        );
        self.extend(
            [Op::Prepare(Box::new(prepare))]
                .into_iter()
                .chain(lost.chain(decided).map(Op::Heuristic)),
        )
    }

    /// Origins outlive the lane that brought them, so they arrive over a temporary one.
    fn add_origins(&mut self, queue: QueueId, run: OriginRun) -> Result<(), T::Error> {
        let lane = LaneId {
            role: LaneRole::Target,
            ..LaneId::first_of(queue)
        };
        let arrive = LaneOp::Arrive {
            epoch: 1,
            floor: 0,
            origins: vec![run],
        };
        self.extend(
            [
                LaneOp::Open {
                    epoch: 1,
                    label: Bytes::new(),
                },
                arrive,
                LaneOp::Forget,
            ]
            .map(|op| Op::lane(lane, op)),
        )
    }

    fn add_lane(
        &mut self,
        RecoveredLane {
            id,
            epoch: current,
            label,
            mut open,
        }: RecoveredLane,
    ) -> Result<(), T::Error> {
        let mut ops = vec![
            LaneOp::Open {
                epoch: current,
                label: label.clone(),
            },
            LaneOp::Close { up_to: current },
        ];
        sort_by_key(&mut open, |open| open.epoch == current);
        for RecoveredEpoch {
            epoch,
            floor,
            handovers,
        } in open
        {
            ops.push(LaneOp::Open {
                epoch,
                label: label.clone(),
            });
            ops.push(match id.role {
                LaneRole::Source => LaneOp::Leave {
                    epoch,
                    floor,
                    handovers,
                },
                LaneRole::Target => LaneOp::Arrive {
                    epoch,
                    floor,
                    origins: Vec::new(),
                },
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
    Op::QueueCreate {
        id,
        name,
        settings: QueueSettings::default(),
        reserved: 0,
    }
}

impl RecoveredSession {
    /// Raises a session's floor, below which the broker answers that the outcome is unknown.
    pub fn latest_commits(mut self: Box<Self>) -> Option<Box<RecoveredSession>> {
        let floor = self
            .floor
            .max(self.runs.last()?.1.saturating_sub(COMMITS_PER_SESSION - 1));
        self.runs.retain(|&(_, last)| last >= floor);
        let (first, _) = self.runs.first_mut()?;
        *first = floor.max(*first);
        self.floor = *first;
        Some(self)
    }
}

impl Remember {
    /// The limits for copying a store, during which nothing may expire. The broker applies its own limits when it starts.
    pub fn unexpiring() -> Remember {
        let [branches_ms, sessions_ms, producers_ms, ids_ms] = [u64::MAX; 4];
        Remember {
            branches_ms,
            sessions_ms,
            producers_ms,
            ids_ms,
            branches_max: u32::MAX,
            ..Remember::default()
        }
    }
}
