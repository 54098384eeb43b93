//! Collects the state that a store recovers, and checks the invariants that must always hold for
//! it.
//!
//! This module must not depend on individual rules.

use super::StoreUnderTest;
use crate::{
    Meta, OriginRun, PartTotals, Recovered, RecoveredBranch, RecoveredEntry, RecoveredLane,
    RecoveredProducer, RecoveredSession, RecoveredWork,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use packhorse_model::{
    ClientSession, Content, DuplicateId, EntryKey, LaneId, ProducerId, QueueId, QueueName,
    QueueSettings, Resident, Sequence, ShardId, TxnId, Xid,
};

/// See [`Recovered::Queue`].
#[derive(Clone, Debug, PartialEq)]
pub(super) struct FoundQueue {
    pub(super) name: QueueName,
    pub(super) settings: QueueSettings,
    pub(super) next: Sequence,
    pub(super) reserved: Sequence,
}

/// The recovered state of all shards.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Found {
    pub(super) queues: BTreeMap<QueueId, FoundQueue>,
    pub(super) next_queue: u64,
    pub(super) entries: BTreeMap<EntryKey, RecoveredEntry>,
    pub(super) parts: BTreeMap<(TxnId, QueueId), Vec<RecoveredWork>>,
    pub(super) branches: BTreeMap<Xid, RecoveredBranch>,
    pub(super) completed: Vec<(Xid, bool, u64)>,
    pub(super) sessions: BTreeMap<ClientSession, RecoveredSession>,
    pub(super) producers: BTreeMap<(QueueId, ProducerId), RecoveredProducer>,
    pub(super) ids: BTreeMap<(QueueId, DuplicateId), u64>,
    pub(super) origins: Vec<(QueueId, OriginRun)>,
    pub(super) lanes: BTreeMap<LaneId, RecoveredLane>,
    pub(super) meta: Vec<Meta>,
}

impl Found {
    pub(super) fn entry(&self, queue: QueueId, sequence: Sequence) -> &RecoveredEntry {
        self.entries
            .get(&EntryKey { queue, sequence })
            .expect("the entry is recovered")
    }

    pub(super) fn sequences(&self, queue: QueueId) -> Vec<Sequence> {
        self.entries
            .keys()
            .filter(|key| key.queue == queue)
            .map(|key| key.sequence)
            .collect()
    }

    pub(super) fn add(&mut self, item: Recovered) {
        match item {
            Recovered::Queue {
                id,
                name,
                settings,
                next,
                reserved,
            } => {
                self.queues.insert(
                    id,
                    FoundQueue {
                        name,
                        settings,
                        next,
                        reserved,
                    },
                );
            }
            Recovered::NextQueueId(id) => self.next_queue = id.0,

            Recovered::Entry(entry) => {
                let previous = self.entries.insert(entry.key, *entry);
                assert!(previous.is_none(), "an entry comes once");
            }
            Recovered::Page(_) => unreachable!("a page is added as its entries"),

            Recovered::BranchOp(op) => self
                .parts
                .entry((op.txn, op.queue))
                .or_default()
                .push(op.op),
            Recovered::Branch(branch) => {
                let previous = self.branches.insert(branch.xid.clone(), *branch);
                assert!(previous.is_none(), "a branch comes once");
            }
            Recovered::Completed {
                xid,
                committed,
                at_ms,
            } => self.completed.push((xid, committed, at_ms)),

            Recovered::Producer(producer) => {
                let previous = self
                    .producers
                    .insert((producer.queue, producer.producer), *producer);
                assert!(previous.is_none(), "a producer comes once");
            }
            Recovered::DuplicateId { queue, id, at_ms } => {
                let previous = self.ids.insert((queue, id), at_ms);
                assert!(previous.is_none(), "an id comes once");
            }
            Recovered::Session(session) => {
                let previous = self.sessions.insert(session.session, *session);
                assert!(previous.is_none(), "a session comes once");
            }

            Recovered::Origins { queue, run } => self.origins.push((queue, run)),
            Recovered::Lane(lane) => {
                let previous = self.lanes.insert(lane.id, *lane);
                assert!(previous.is_none(), "a lane comes once");
            }
            Recovered::Meta(meta) => self.meta.push(*meta),
        }
    }

    /// Asserts the invariants of any recovered state.
    pub(super) fn check(&self) {
        for (id, FoundQueue { next, reserved, .. }) in &self.queues {
            assert!(next < reserved, "queue {id} may draw numbers");
            assert!(
                self.sequences(*id).iter().all(|sequence| sequence < next),
                "queue {id} draws no number twice"
            );
        }

        assert!(
            self.ids
                .keys()
                .all(|(queue, _)| self.queues.contains_key(queue)),
            "an id is its queue's"
        );
        for ((queue, _), producer) in &self.producers {
            assert!(self.queues.contains_key(queue), "a producer is its queue's");
            let runs = producer.runs.iter();
            assert!(
                runs.clone()
                    .all(|(first, last)| producer.floor <= *first && first <= last)
            );
            assert!(
                runs.is_sorted_by(|before, run| before.1 < run.0 - 1),
                "runs are apart"
            );
        }

        let mut listed: Vec<(TxnId, QueueId)> = Vec::new();
        for branch in self.branches.values() {
            for (queue, totals) in &branch.parts {
                let part = self
                    .parts
                    .get(&(branch.txn, *queue))
                    .expect("a part that has figures is told");
                assert_eq!(
                    totals_of(part),
                    *totals,
                    "figures of {}'s part in queue {queue}",
                    branch.xid
                );
                listed.push((branch.txn, *queue));
            }
            assert!(
                branch.parts.is_sorted_by_key(|(queue, _)| *queue),
                "parts come in the order of queues"
            );
            assert!(
                branch.decided.is_none() || branch.parts.is_empty(),
                "what is decided has no contents"
            );
        }
        assert!(
            self.parts.keys().all(|part| listed.contains(part)),
            "what is told of a part is a branch's"
        );

        let mut held = BTreeMap::new();
        for ((txn, queue), part) in &self.parts {
            for work in part {
                if let RecoveredWork::Acknowledge { sequence, .. } = *work {
                    assert_eq!(
                        self.entry(*queue, sequence).suspect,
                        None,
                        "what is held is not a suspect"
                    );
                    assert_eq!(
                        held.insert((queue, sequence), txn),
                        None,
                        "an entry is in one branch"
                    );
                }
            }
        }

        assert!(
            self.completed.is_sorted_by_key(|(_, _, at_ms)| *at_ms),
            "completed ones come in the order of their times"
        );
    }
}

/// Returns content as recovery reports it, without the body in memory.
pub(super) fn not_in_memory(length: usize) -> Content {
    Content::Body(Resident {
        buffer: 0,
        offset: 0,
        length: length as u32,
    })
}

pub(super) fn totals_of(part: &[RecoveredWork]) -> PartTotals {
    let mut totals = PartTotals::default();
    for work in part {
        match work {
            RecoveredWork::Enqueue { content, .. } => {
                totals.adds += 1;
                totals.bytes += content.length();
            }
            RecoveredWork::Acknowledge { .. } => totals.removes += 1,
            RecoveredWork::Number { .. } | RecoveredWork::DuplicateId(_) => {}
        }
    }
    totals
}

/// Returns a recovered item's rank in the recovery order, and the queue that it belongs to.
pub(super) fn kind(item: &Recovered) -> (u8, Option<QueueId>) {
    match item {
        Recovered::Queue { .. } | Recovered::NextQueueId(_) => (0, None),
        Recovered::Entry(entry) => (1, Some(entry.key.queue)),
        Recovered::Page(page) => (1, Some(page.queue)),
        Recovered::BranchOp(op) => (2, Some(op.queue)),
        Recovered::Producer(producer) => (3, Some(producer.queue)),
        Recovered::DuplicateId { queue, .. } => (4, Some(*queue)),
        Recovered::Branch(_) => (5, None),
        Recovered::Completed { .. } => (6, None),
        Recovered::Session(_) => (7, None),
        Recovered::Origins { queue, .. } => (8, Some(*queue)),
        Recovered::Lane(lane) => (9, Some(lane.id.queue)),
        Recovered::Meta(_) => (10, None),
    }
}

/// Recovers all shards, and checks the order, the owners and the invariants of what they report.
pub(super) fn recover<S: StoreUnderTest>(store: &mut S, shards: u16) -> Found {
    let mut found = Found::default();
    for shard in 0..shards {
        let mut all = Vec::new();
        while store.handle(ShardId(shard)).recover(7, &mut all) {}
        assert!(
            all.iter().map(|item| kind(item).0).is_sorted(),
            "each kind comes in its turn"
        );

        let entries: Vec<EntryKey> = all
            .iter()
            .filter_map(|item| match item {
                Recovered::Entry(entry) => Some(entry.key),
                _ => None,
            })
            .collect();
        assert!(
            entries.is_sorted_by(|a, b| a < b),
            "a queue's entries come in ascending order"
        );

        let queues = found.queues.len();
        found.queues.clear();
        let meta = core::mem::take(&mut found.meta);
        for item in all {
            match kind(&item) {
                (_, Some(queue)) => assert_eq!(
                    queue.owner(shards),
                    ShardId(shard),
                    "a thing is its queue's owner's"
                ),
                (0 | 10, None) => {}
                (_, None) => assert_eq!(shard, 0, "what is of the whole store is told to shard 0"),
            }
            if let Recovered::Page(page) = &item {
                for entry in super::paging::entries_of(store, shard, page) {
                    found.add(Recovered::Entry(entry.into()));
                }
            } else {
                found.add(item);
            }
        }

        assert!(
            shard == 0 || found.queues.len() == queues,
            "every shard has each queue"
        );
        assert!(
            shard == 0 || found.meta == meta,
            "every shard has each keyed value"
        );
    }

    found.check();
    found
}
