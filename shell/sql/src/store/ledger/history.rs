//! The tables that make retries safe, bounded by [`Remember`]: `producer`, `duplicate`, `session`
//! and `completed`.

use crate::codec::Hex;
use crate::error::Error;
use crate::store::block::Block;
use crate::store::ranges::Ranges;
use crate::store::reader::Reader;
use crate::store::table::{Age, Row, Table};
use packhorse_model::{ClientSession, DuplicateId, ProducerId, QueueId, Token, Xid};
use packhorse_store::{Recovered, RecoveredProducer, RecoveredSession, Remember};
use serde::{Deserialize, Serialize};

type Id = [u8; 16];

/// The numbers that a queue has stored of one producer.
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

    fn age(&self) -> Option<Age> {
        Some(Age::at(self.used_ms))
    }
}

/// A duplicate id that a queue has seen.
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

    fn age(&self) -> Option<Age> {
        Some(Age::at(self.at_ms))
    }
}

/// The numbers of the transactions that a client session has committed.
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

    fn age(&self) -> Option<Age> {
        Some(Age::at(self.used_ms))
    }
}

/// The outcome of a branch that has ended.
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

    fn age(&self) -> Option<Age> {
        Some(Age {
            at_ms: self.at_ms,
            ordinal: self.ordinal,
        })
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

    /// Raises a producer's floor in a queue, and records the number of a message that was `stored`.
    /// Without a number, it also registers a producer that is not known.
    pub(super) fn record_number(
        &mut self,
        queue: QueueId,
        id: Id,
        floor: u64,
        stored: Option<u64>,
        at_ms: u64,
    ) {
        self.producers.expire(at_ms, self.bounds.producers_ms);

        let mut producer = match self.producers.remove(&(queue.0, id)) {
            Some(producer) => producer,
            // One number of a forgotten producer says nothing about its other numbers.
            None if stored.is_some() => return,
            None => Producer {
                queue: queue.0,
                id: Hex(id),
                floor,
                numbers: Ranges::default(),
                used_ms: at_ms,
            },
        };

        if let Some(number) = stored {
            producer.numbers.insert(number, number);
        }
        let floor = floor.max(producer.floor);
        producer.numbers.remove_below(floor);
        let forgotten_below = producer.numbers.limit_gaps(self.bounds.gaps_max);
        producer.floor = floor.max(forgotten_below);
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

    /// Remembers that a client session has committed the transaction `token`, so that a retry is
    /// recognized.
    pub(super) fn record_commit(&mut self, token: Token, at_ms: u64) {
        self.expire_outcomes(at_ms);

        let ClientSession(id) = token.session;
        let counter = token.counter;
        let new = Session {
            id: Hex(id),
            floor: counter,
            numbers: Ranges::default(),
            used_ms: at_ms,
        };
        let mut session = self.sessions.remove(&id).unwrap_or(new);

        session.numbers.insert(counter, counter);
        let forgotten_below = session.numbers.limit_gaps(self.bounds.gaps_max);
        session.floor = session.floor.max(forgotten_below);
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

    /// Returns the recovered producers, followed by the duplicate ids.
    pub(super) fn recover_identities(&self) -> impl Iterator<Item = Recovered> {
        let producers = self.producers.range(..).map(|row| {
            Recovered::Producer(Box::new(RecoveredProducer {
                queue: QueueId(row.queue),
                producer: ProducerId(row.id.0),
                floor: row.floor,
                runs: row.numbers.as_slice().to_vec(),
                used_ms: row.used_ms,
            }))
        });
        let duplicates = self.duplicates.range(..).map(|row| Recovered::DuplicateId {
            queue: QueueId(row.queue),
            id: DuplicateId(row.id.0),
            at_ms: row.at_ms,
        });

        producers.chain(duplicates)
    }

    /// Returns the recovered outcomes of branches, followed by the client sessions.
    pub(super) fn recover_outcomes(&self) -> impl Iterator<Item = Recovered> {
        let completed = self
            .completed
            .oldest_first()
            .map(|row| Recovered::Completed {
                xid: row.key(),
                committed: row.committed,
                at_ms: row.at_ms,
            });
        let sessions = self.sessions.range(..).map(|row| {
            Recovered::Session(Box::new(RecoveredSession {
                session: ClientSession(row.id.0),
                floor: row.floor,
                runs: row.numbers.as_slice().to_vec(),
                used_ms: row.used_ms,
            }))
        });

        completed.chain(sessions)
    }
}
