//! Rebuilds what a store has recovered in an empty store, using only the operations that every
//! store has.

use crate::{
    Ahead, Batch, Body, Commit, Decide, Heuristic, HeuristicOutcome, LaneOp, Op, OriginRun,
    PartTotals, Prepare, Recovered, RecoveredBranch, RecoveredEntry, RecoveredEpoch, RecoveredLane,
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
/// An import replays every remembered commit, and a long-lived client has millions. Clients query
/// only their latest commits, so only this many are copied.
const COMMITS_PER_SESSION: u64 = 1024;
/// A queue that exists only during the import, for the non-persistent totals of branches. It is
/// transient, so it uses up no id.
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
    /// Begins an import by creating the queues among `facts`, in the order of their ids.
    pub fn begin(target: T, facts: &[Recovered]) -> Result<Importer<T>, T::Error> {
        let mut importer = Importer {
            target,
            batch: Batch::default(),
            bodies: BTreeMap::new(),
            ahead: BTreeMap::new(),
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
                // If the newest queue was deleted, create and delete a placeholder with its id, so
                // that the target never reuses that id.
                Recovered::NextQueueId(QueueId(next @ 1..)) => {
                    let id = QueueId(next - 1);
                    by_serial
                        .entry(id.0)
                        .or_insert_with(|| vec![create_placeholder(id), Op::QueueDelete { id }]);
                }
                _ => {}
            }
        }

        importer.extend(by_serial.into_values().flatten())?;
        importer.extend([create_placeholder(SCRATCH_QUEUE)])?;
        Ok(importer)
    }

    /// Returns the target, to which a large message's content must be written before its entry is
    /// added.
    pub fn target(&mut self) -> &mut T {
        &mut self.target
    }

    /// Adds everything that is not a message, and writes the last batch.
    pub fn finish(mut self, mut facts: Vec<Recovered>) -> Result<T, T::Error> {
        // Branches come last, because the xid of a completed branch may have been prepared again.
        sort_by_key(&mut facts, |fact| matches!(fact, Recovered::Branch(_)));
        for fact in facts {
            self.add_fact(fact)?;
        }

        self.batch.push(Op::QueueDelete { id: SCRATCH_QUEUE });
        self.submit()?;
        Ok(self.target)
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

    /// Copies a body into the batch, unless an equal one is there already.
    fn store_content(&mut self, content: Content, bytes: Bytes) -> Stored {
        if let Content::Large { id, length } = content {
            return Stored::Large { id, length };
        }
        if let Some(&body) = self.bodies.get(&bytes) {
            return Stored::Body(body);
        }

        let body = self.batch.copy_body(&bytes);
        // The key is a copy, because `bytes` would keep its whole buffer in memory.
        self.bodies.insert(Bytes::copy_from_slice(&bytes), body);
        Stored::Body(body)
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
            content: self.store_content(content, bytes),
            volatile: false,
        };
        self.extend([enqueue])?;

        if deliveries > 0 || attempts > 0 || overlay.is_some() {
            self.extend([Op::Redeliver {
                entry,
                deliveries,
                attempts,
                overlay,
            }])?;
        }
        Ok(())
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
                content: self.store_content(content, bytes),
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
        ahead.records += 1;
        ahead.ops += u64::from(op.counts());
        ahead.bytes += length;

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

                // The first operation has no number, which registers the producer.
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
            Recovered::Session(session) => self.add_session(*session),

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

    /// Rebuilds a session with one empty commit for each remembered number.
    fn add_session(&mut self, session: RecoveredSession) -> Result<(), T::Error> {
        for counter in numbers(session.runs) {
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
            self.extend([Op::Commit(Box::new(commit))])?;
        }
        Ok(())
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

    /// Rebuilds a remembered outcome by preparing and deciding an empty branch.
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
            mut parts,
            lost,
            volatile,
            decided,
        } = branch;

        // A store derives the non-persistent count from the difference between a part's totals and
        // its operations.
        if volatile > 0 {
            let totals = PartTotals {
                adds: volatile,
                ..PartTotals::default()
            };
            parts.push((SCRATCH_QUEUE, totals));
        }
        let parts = parts.into_iter().map(|(queue, totals)| {
            let part = TxnPart {
                ahead: self.ahead.remove(&(txn, queue)).unwrap_or_default(),
                ..TxnPart::default()
            };
            (queue, part, totals)
        });

        let prepare = Prepare {
            txn,
            xid: xid.clone(),
            client,
            parts: parts.collect(),
            wall_ms,
            at_ms,
        };
        self.extend([Op::Prepare(Box::new(prepare))])?;

        for part in lost {
            let rollback = Heuristic {
                xid: xid.clone(),
                outcome: HeuristicOutcome::PartRolledBack(part.queue),
                commit: false,
                numbers: Vec::new(),
                who: part.who,
                reason: part.reason,
                wall_ms: part.wall_ms,
                at_ms,
            };
            self.extend([Op::Heuristic(Box::new(rollback))])?;
        }
        self.extend(decided.map(Op::Heuristic))
    }

    /// Restores the origins of entries. Only a lane can record origins, and the one that brought
    /// them may be gone, so this opens a temporary lane.
    fn add_origins(&mut self, queue: QueueId, run: OriginRun) -> Result<(), T::Error> {
        let lane = LaneId {
            role: LaneRole::Target,
            ..LaneId::first_of(queue)
        };
        let open = LaneOp::Open {
            epoch: 1,
            label: Bytes::new(),
        };
        let arrive = LaneOp::Arrive {
            epoch: 1,
            floor: 0,
            origins: vec![run],
        };
        self.extend([open, arrive, LaneOp::Forget].map(|op| Op::lane(lane, op)))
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
        // Create the lane even if none of its epochs is open.
        let mut ops = vec![
            LaneOp::Open {
                epoch: current,
                label: label.clone(),
            },
            LaneOp::Close { up_to: current },
        ];

        // The epoch that is opened last becomes the current one.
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
    /// Keeps only the latest commits by raising the session's floor, below which the broker answers
    /// that the outcome is unknown. Returns `None` if no commit remains.
    pub fn latest_commits(mut self: Box<Self>) -> Option<Box<RecoveredSession>> {
        let &(_, latest) = self.runs.last()?;
        let floor = self
            .floor
            .max(latest.saturating_sub(COMMITS_PER_SESSION - 1));

        self.runs.retain(|&(_, last)| last >= floor);
        let (first, _) = self.runs.first_mut()?;
        *first = floor.max(*first);
        self.floor = *first;
        Some(self)
    }
}

impl Remember {
    /// The limits for copying a store, during which nothing may expire. The broker applies its own
    /// limits when it starts.
    pub fn unexpiring() -> Remember {
        Remember {
            branches_ms: u64::MAX,
            sessions_ms: u64::MAX,
            producers_ms: u64::MAX,
            ids_ms: u64::MAX,
            branches_max: u32::MAX,
            ..Remember::default()
        }
    }
}
