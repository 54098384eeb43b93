//! The [`Store`] on PostgreSQL; see `docs/formats/postgres.md`.
//!
//! One thread runs three tasks, each with its own connection: the writer commits blocks, the loader
//! reads bodies, and the maintenance task polls.

mod block;
mod ledger;
mod loader;
mod maintenance;
mod message;
mod outbox;
mod overlap;
mod pages;
mod ranges;
mod reader;
mod recovered;
mod replicas;
mod shared;
mod space;
mod summary;
mod table;
mod uploads;
mod writer;

pub use maintenance::Alarms;

use crate::connection::runtime;
use crate::fence::Restores;
use crate::{Error, ErrorKind, Lease};
use loader::Read;
use packhorse_model::{BrokerClock, BrokerId, ShardId, TxnId};
use packhorse_store::{
    Batch, Capacity, Event, Failure, LargeOp, Load, LoadEntries, LoadLarge, OutboxRequest,
    Recovered, Remember, Store, StoreStatus, Ticket, UncleanExit,
};
use reader::Reader;
use recovered::{RecoveredStore, ShardRecovery};
use shared::{Shared, Wake};
use space::Space;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use writer::{Submitted, Write, Writer};

/// The stack of the store's thread. Without optimization, its futures overflow the default size.
const STACK_BYTES: usize = 16 << 20;

/// How to open a store.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The number of shards, at least one.
    pub shards: u16,
    /// How much is remembered of completed work.
    pub remember: Remember,
    /// How the previous run ended, if it did not release its lease.
    pub exit: UncleanExit,
    /// How long something may hold back vacuum before that raises an alarm.
    pub vacuum_alarm_after: Duration,
    /// Makes the store [paged](Store::is_paged), with so many sequence numbers per page.
    pub page_entries: Option<u64>,
    /// The space that the messages of all nodes may take. Without it, producers are never paused.
    pub max_bytes: Option<u64>,
    /// The instant from which the shards count monotonic time. By default, the start of recovery.
    pub origin: Option<std::time::Instant>,
}

impl OpenOptions {
    /// Returns the defaults.
    pub fn new(shards: u16) -> OpenOptions {
        OpenOptions {
            shards,
            remember: Remember::default(),
            exit: UncleanExit::Kill,
            vacuum_alarm_after: Duration::from_secs(300),
            page_entries: None,
            max_bytes: None,
            origin: None,
        }
    }
}

/// An open store. Dropping it stops its thread at once, as if the process were killed.
pub struct SqlStore {
    shared: Arc<Shared>,
    alarms: Alarms,
    thread: Option<StoreThread>,
}

struct StoreThread {
    /// The thread runs until this is dropped.
    running: oneshot::Sender<()>,
    handle: JoinHandle<()>,
}

impl SqlStore {
    /// Recovers the leased node. Returns the store, a handle per shard and the number of messages.
    ///
    /// `wake` is called from the store's thread when [`Store::poll`] has something for a shard.
    ///
    /// # Errors
    /// The lease was lost or the data is damaged. An unreachable database is waited for.
    pub fn open(
        lease: &Lease,
        options: OpenOptions,
        wake: Wake,
    ) -> Result<(SqlStore, Vec<ShardStore>, u64), Error> {
        let shared = Arc::new(Shared::new(options.shards, wake));
        let alarms = Alarms::default();
        let restores = Restores::default();
        let (writes, write_queue) = unbounded_channel();
        let (reads, read_queue) = unbounded_channel();
        let (outbox, outbox_queue) = unbounded_channel();
        let is_paged = options.page_entries.is_some();
        let space = options
            .max_bytes
            .map(|max_bytes| Arc::new(Space::new(max_bytes, Arc::clone(&shared))));
        let tasks = Tasks {
            lease: lease.clone(),
            options,
            shared: Arc::clone(&shared),
            alarms: alarms.clone(),
            restores: restores.clone(),
            space: space.clone(),
            writes: writes.clone(),
        };

        let (opened, opening) = mpsc::channel();
        let (running, stopped) = oneshot::channel();
        let runtime = runtime()?;
        let thread = std::thread::Builder::new()
            .name("store".into())
            .stack_size(STACK_BYTES);
        let handle = thread.spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    Err(error) = tasks.run(write_queue, read_queue, outbox_queue, &opened) => tasks.fail(error),
                    _ = stopped => {}
                }
            });
        })?;
        let store = SqlStore {
            shared: Arc::clone(&shared),
            alarms,
            thread: Some(StoreThread { running, handle }),
        };

        // The thread closes the channel without an answer if recovery fails.
        let Ok((RecoveredStore { shards, messages }, clock)) = opening.recv() else {
            shared.check()?;
            return Err(ErrorKind::Failed.error("recovery has stopped"));
        };

        let handles = shards
            .into_iter()
            .zip(0..)
            .map(|(recovery, shard)| ShardStore {
                shared: Arc::clone(&shared),
                writes: writes.clone(),
                reads: reads.clone(),
                outbox: outbox.clone(),
                restores: restores.clone(),
                space: space.clone(),
                shard: ShardId(shard),
                next_ticket: Ticket(1),
                recovery,
                is_paged,
                broker: lease.broker(),
                run: lease.run(),
                clock,
            });
        Ok((store, handles.collect(), messages))
    }

    /// Returns a live view of the store's alarms.
    pub fn alarms(&self) -> Alarms {
        self.alarms.clone()
    }

    /// Returns the error that has stopped the store, if any. Shards are woken when that happens.
    pub fn check(&self) -> Result<(), Error> {
        self.shared.check()
    }

    /// Waits until everything submitted is durable and every load is answered.
    ///
    /// # Errors
    /// The store has failed or lost its lease.
    pub fn settle(&self) -> Result<(), Error> {
        self.shared.settle()
    }

    /// Makes everything submitted durable and stops. The caller then releases the lease.
    ///
    /// # Errors
    /// The store has failed or lost its lease.
    pub fn shutdown(self) -> Result<(), Failure> {
        self.settle().map_err(|error| Failure { what: error.text })
    }
}

impl Drop for SqlStore {
    fn drop(&mut self) {
        if let Some(StoreThread { running, handle }) = self.thread.take() {
            drop(running);
            // A panic of the thread has been reported already.
            let _ = handle.join();
        }
    }
}

/// What the store's thread owns.
struct Tasks {
    lease: Lease,
    options: OpenOptions,
    shared: Arc<Shared>,
    alarms: Alarms,
    restores: Restores,
    space: Option<Arc<Space>>,
    writes: UnboundedSender<Write>,
}

impl Tasks {
    /// Sends the recovered state and the clock to `opened`, then serves until an error.
    async fn run(
        &self,
        writes: UnboundedReceiver<Write>,
        reads: UnboundedReceiver<(ShardId, Read)>,
        outbox: UnboundedReceiver<(Arc<str>, OutboxRequest)>,
        opened: &mpsc::Sender<(RecoveredStore, BrokerClock)>,
    ) -> Result<(), Error> {
        let mut reader = Reader::new(&self.lease);
        let mut recovery = RecoveredStore::new(self.options.shards);
        let writer = Writer::start(self, &mut reader, &mut recovery).await?;
        space::check_at_start(self, &mut reader).await?;
        let _ = opened.send((recovery, writer.clock));

        tokio::try_join!(
            writer.run(writes),
            loader::run(reader, reads, &self.shared),
            maintenance::run(self, outbox)
        )?;
        Ok(())
    }

    fn fail(&self, error: Error) {
        self.lease.fail(error.clone());
        self.shared.fail(error);
    }
}

/// One shard's handle. Requests to a store that has stopped are never answered.
pub struct ShardStore {
    shared: Arc<Shared>,
    writes: UnboundedSender<Write>,
    reads: UnboundedSender<(ShardId, Read)>,
    outbox: UnboundedSender<(Arc<str>, OutboxRequest)>,
    restores: Restores,
    space: Option<Arc<Space>>,
    shard: ShardId,
    next_ticket: Ticket,
    recovery: ShardRecovery,
    is_paged: bool,
    broker: BrokerId,
    run: u64,
    clock: BrokerClock,
}

impl ShardStore {
    /// Like [`Store::load`], for all priority levels and including messages that a branch holds.
    /// With `txn`, it loads the messages that this prepared branch adds to the queue, numbered by
    /// their index.
    pub fn export(&mut self, load: Load, txn: Option<TxnId>) {
        self.read(Read::Export(load, txn));
    }

    fn read(&self, read: Read) {
        self.shared.begin_request(0);
        let _ = self.reads.send((self.shard, read));
    }
}

impl Store for ShardStore {
    fn next_ticket(&self) -> Ticket {
        self.next_ticket
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket = ticket.next();
        let submitted = Submitted {
            shard: self.shard,
            ticket,
            restores: self.restores.begin_batch(batch.ops()),
            batch,
        };

        self.shared.begin_request(submitted.bytes());
        let _ = self.writes.send(Write::Batch(submitted));
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        self.shared.begin_request(0);
        let _ = self.writes.send(Write::Large(self.shard, op));
    }

    fn load(&mut self, load: Load) {
        self.read(Read::Bodies(load));
    }

    fn is_paged(&self) -> bool {
        self.is_paged
    }

    fn load_entries(&mut self, load: LoadEntries) {
        self.read(Read::Entries(load));
    }

    fn load_large(&mut self, load: LoadLarge) {
        self.read(Read::Large(load));
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        self.shared.poll(self.shard, out);
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        let end = out.len().saturating_add(limit);
        out.extend(self.recovery.by_ref().take(limit));

        let may_have_more = out.len() == end;
        if !may_have_more {
            // This frees the memory of the emptied lists.
            self.recovery = ShardRecovery::default();
        }
        may_have_more
    }

    fn broker(&self) -> BrokerId {
        self.broker
    }

    fn run(&self) -> u64 {
        self.run
    }

    fn started_at_ms(&self) -> u64 {
        self.clock.started_at_ms()
    }

    fn clock(&self) -> BrokerClock {
        self.clock
    }

    fn unflushed_bytes(&self) -> u64 {
        self.shared.unflushed_bytes()
    }

    fn capacity(&self) -> Capacity {
        self.space
            .as_deref()
            .map_or(Capacity::UNLIMITED, Space::capacity)
    }

    fn outbox(&mut self, address: Arc<str>, request: OutboxRequest) {
        let _ = self.outbox.send((address, request));
    }

    fn status(&self) -> StoreStatus {
        self.shared.status()
    }
}
