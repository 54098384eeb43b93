//! The tables that make retries safe, bounded by [`Remember`]: `producer`, `duplicate`, `session` and `completed`.

use crate::codec::Hex;
use crate::error::Error;
use crate::store::block::Block;
use crate::store::ranges::Ranges;
use crate::store::reader::Reader;
use crate::store::table::{Row, Table};
use packhorse_model::{ClientSession, DuplicateId, ProducerId, QueueId, Token, Xid};
use packhorse_store::{Recovered, RecoveredProducer, RecoveredSession, Remember};
use serde::{Deserialize, Serialize};

type Id = [u8; 16];

#[derive(Serialize, Deserialize)]
struct Producer {
    queue: u64,
    id: Hex<Id>,
    floor: u64,
    numbers: Ranges,
    used_ms: u64,
}

impl Row for Producer {
    const TABLE: &'static str = "producer";
    type Key = (u64, Id);

    fn key(&self) -> (u64, Id) {
        (self.queue, self.id.0)
    }

    fn age(&self) -> Option<(u64, u64)> {
        Some((self.used_ms, 0))
    }
}

#[derive(Serialize, Deserialize)]
struct Duplicate {
    queue: u64,
    id: Hex<Id>,
    at_ms: u64,
}

impl Row for Duplicate {
    const TABLE: &'static str = "duplicate";
    type Key = (u64, Id);

    fn key(&self) -> (u64, Id) {
        (self.queue, self.id.0)
    }

    fn age(&self) -> Option<(u64, u64)> {
        Some((self.at_ms, 0))
    }
}

#[derive(Serialize, Deserialize)]
struct Session {
    id: Hex<Id>,
    floor: u64,
    numbers: Ranges,
    used_ms: u64,
}

impl Row for Session {
    const TABLE: &'static str = "session";
    type Key = Id;

    fn key(&self) -> Id {
        self.id.0
    }

    fn age(&self) -> Option<(u64, u64)> {
        Some((self.used_ms, 0))
    }
}

#[derive(Serialize, Deserialize)]
struct Completed {
    xid: Hex<Xid>,
    committed: bool,
    at_ms: u64,
    ordinal: u64,
}

impl Row for Completed {
    const TABLE: &'static str = "completed";
    type Key = Xid;

    fn key(&self) -> Xid {
        self.xid.0.clone()
    }

    fn age(&self) -> Option<(u64, u64)> {
        Some((self.at_ms, self.ordinal))
    }
}

pub(super) struct History {
    bounds: Remember,
    producers: Table<Producer>,
    duplicates: Table<Duplicate>,
    sessions: Table<Session>,
    completed: Table<Completed>,
    last_ordinal: u64,
}

impl History {
    pub(super) async fn read(
        reader: &mut Reader,
        bounds: Remember,
        now_ms: u64,
    ) -> Result<History, Error> {
        let completed: Table<Completed> = Table::read(reader).await?;
        let last_ordinal = completed
            .range(..)
            .map(|row| row.ordinal)
            .max()
            .unwrap_or(0);
        let mut history = History {
            bounds,
            producers: Table::read(reader).await?,
            duplicates: Table::read(reader).await?,
            sessions: Table::read(reader).await?,
            completed,
            last_ordinal,
        };
        history.producers.expire(now_ms, bounds.producers_ms);
        history.duplicates.expire(now_ms, bounds.ids_ms);
        history.expire_outcomes(now_ms);
        history.completed.truncate(bounds.branches_max);
        Ok(history)
    }

    pub(super) fn write(&mut self, block: &mut Block) {
        self.producers.write(block);
        self.duplicates.write(block);
        self.sessions.write(block);
        self.completed.write(block);
    }

    pub(super) fn record_number(
        &mut self,
        queue: QueueId,
        id: Id,
        floor: u64,
        stored: Option<u64>,
        at_ms: u64,
    ) {
        self.producers.expire(at_ms, self.bounds.producers_ms);
        let new = || Producer {
            queue: queue.0,
            id: Hex(id),
            floor,
            numbers: Ranges::default(),
            used_ms: at_ms,
        };
        // One number of a forgotten producer says nothing about its other numbers.
        let known = self
            .producers
            .remove(&(queue.0, id))
            .or_else(|| stored.is_none().then(new));
        let Some(mut producer) = known else { return };
        if let Some(number) = stored {
            producer.numbers.insert(number, number);
        }
        let floor = floor.max(producer.floor);
        producer.numbers.remove_below(floor);
        producer.floor = floor.max(producer.numbers.limit_gaps(self.bounds.gaps_max));
        producer.used_ms = producer.used_ms.max(at_ms);
        self.producers.insert(producer);
        self.producers.truncate(self.bounds.producers_max);
    }

    pub(super) fn record_id(&mut self, queue: QueueId, id: Id, at_ms: u64) {
        self.duplicates.expire(at_ms, self.bounds.ids_ms);
        self.duplicates.insert(Duplicate {
            queue: queue.0,
            id: Hex(id),
            at_ms,
        });
        self.duplicates.truncate(self.bounds.ids_max);
    }

    pub(super) fn record_commit(
        &mut self,
        Token {
            session: ClientSession(id),
            counter,
            ..
        }: Token,
        at_ms: u64,
    ) {
        self.expire_outcomes(at_ms);
        let new = Session {
            id: Hex(id),
            floor: counter,
            numbers: Ranges::default(),
            used_ms: at_ms,
        };
        let mut session = self.sessions.remove(&id).unwrap_or(new);
        session.numbers.insert(counter, counter);
        session.floor = session
            .floor
            .max(session.numbers.limit_gaps(self.bounds.gaps_max));
        session.used_ms = session.used_ms.max(at_ms);
        self.sessions.insert(session);
        self.sessions.truncate(self.bounds.sessions_max);
    }

    pub(super) fn record_outcome(&mut self, xid: Xid, committed: bool, at_ms: u64) {
        self.last_ordinal += 1;
        self.completed.insert(Completed {
            xid: Hex(xid),
            committed,
            at_ms,
            ordinal: self.last_ordinal,
        });
        self.completed.truncate(self.bounds.branches_max);
        self.expire_outcomes(at_ms);
    }

    pub(super) fn forget(&mut self, xid: &Xid) {
        self.completed.remove(xid);
    }

    fn expire_outcomes(&mut self, now_ms: u64) {
        self.completed.expire(now_ms, self.bounds.branches_ms);
        self.sessions.expire(now_ms, self.bounds.sessions_ms);
    }

    pub(super) fn on_queue_deleted(&mut self, QueueId(queue): QueueId) {
        let keys = (queue, [0; 16])..=(queue, [u8::MAX; 16]);
        self.producers.remove_range(keys.clone());
        self.duplicates.remove_range(keys);
    }

    /// Producers, then duplicate ids.
    pub(super) fn recover_identities(&self) -> impl Iterator<Item = Recovered> {
        let producers = self.producers.range(..).map(
            |&Producer {
                 queue,
                 id,
                 floor,
                 ref numbers,
                 used_ms,
             }| {
                let (queue, producer, runs) = (
                    QueueId(queue),
                    ProducerId(id.0),
                    numbers.as_slice().to_vec(),
                );
                Recovered::Producer(Box::new(RecoveredProducer {
                    queue,
                    producer,
                    floor,
                    runs,
                    used_ms,
                }))
            },
        );
        producers.chain(
            self.duplicates
                .range(..)
                .map(|&Duplicate { queue, id, at_ms }| Recovered::DuplicateId {
                    queue: QueueId(queue),
                    id: DuplicateId(id.0),
                    at_ms,
                }),
        )
    }

    /// Completed branches, then client sessions.
    pub(super) fn recover_outcomes(&self) -> impl Iterator<Item = Recovered> {
        let completed = self.completed.oldest_first();
        let completed = completed.map(|row| Recovered::Completed {
            xid: row.key(),
            committed: row.committed,
            at_ms: row.at_ms,
        });
        completed.chain(self.sessions.range(..).map(
            |&Session {
                 id,
                 floor,
                 ref numbers,
                 used_ms,
             }| {
                let (session, runs) = (ClientSession(id.0), numbers.as_slice().to_vec());
                Recovered::Session(Box::new(RecoveredSession {
                    session,
                    floor,
                    runs,
                    used_ms,
                }))
            },
        ))
    }
}
