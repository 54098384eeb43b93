//! Blocking access to an open store with one shard.

use crate::{Error, ErrorKind};
use bytes::Bytes;
use packhorse_disk::DiskStore;
use packhorse_model::TxnId;
use packhorse_sql::SqlStore;
use packhorse_store::{Event, Failure, Load, LoadLarge, Loaded, Predecessor, Store};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// An open store and the handle of its only shard.
pub(crate) enum Backend {
    Journal(DiskStore, packhorse_disk::ShardStore),
    Postgres(SqlStore, packhorse_sql::ShardStore),
}

pub(crate) struct Session {
    backend: Backend,
    wakeups: Receiver<()>,
    /// Monotonic time 0 of the store.
    origin: Instant,
}

type Wake = Arc<dyn Fn(packhorse_model::ShardId) + Send + Sync>;

fn failed(failure: Failure) -> Error {
    ErrorKind::Failed.error(failure.what)
}

impl Session {
    pub(crate) fn open(
        open: impl FnOnce(Instant, Wake) -> Result<Backend, Error>,
    ) -> Result<Session, Error> {
        let (sender, wakeups) = channel();
        let origin = Instant::now();
        let wake: Wake = Arc::new(move |_shard| {
            let _ = sender.send(());
        });

        let backend = open(origin, wake)?;
        Ok(Session {
            backend,
            wakeups,
            origin,
        })
    }

    pub(crate) fn store(&mut self) -> &mut dyn Store {
        match &mut self.backend {
            Backend::Journal(_, shard) => shard,
            Backend::Postgres(_, shard) => shard,
        }
    }

    /// Returns what another store needs in order to continue this one.
    pub(crate) fn predecessor(&mut self) -> Predecessor {
        let mono_us = self.origin.elapsed().as_micros() as u64;
        let store = self.store();
        Predecessor {
            broker: store.broker(),
            run: store.run(),
            broker_ms: store.clock().broker_ms(mono_us),
        }
    }

    /// Waits for an event for which `is_wanted` holds, and drops all others.
    pub(crate) fn wait_until(&mut self, is_wanted: impl Fn(Event) -> bool) -> Result<(), Error> {
        self.wait_for(|event| if is_wanted(event) { Some(()) } else { None })
    }

    /// Waits for the first event that `select` accepts, and drops all others.
    fn wait_for<T>(&mut self, select: impl Fn(Event) -> Option<T>) -> Result<T, Error> {
        let mut events = Vec::new();
        let mut selected = None;
        loop {
            self.store().poll(&mut events);
            for event in events.drain(..) {
                match event {
                    Event::Failed(failure) => return Err(failed(failure)),
                    Event::Space { full: true } | Event::Displaced(_) => {
                        return Err(ErrorKind::Full
                            .error("the disk is full; free some space and migrate again"));
                    }
                    event => selected = selected.or(select(event)),
                }
            }
            if let Some(selected) = selected {
                return Ok(selected);
            }

            // A lost lease stops the store without an event.
            if let Backend::Postgres(store, _) = &self.backend {
                store.check()?;
            }
            self.wakeups.recv().expect("the store keeps its waker");
        }
    }

    pub(crate) fn export(&mut self, load: Load, txn: Option<TxnId>) -> Result<Loaded, Error> {
        match &mut self.backend {
            Backend::Journal(_, shard) => shard.export(load, txn),
            Backend::Postgres(_, shard) => shard.export(load, txn),
        }

        self.wait_for(|event| match event {
            Event::Loaded(loaded) => Some(*loaded),
            _ => None,
        })
    }

    pub(crate) fn load_large(&mut self, load: LoadLarge) -> Result<Option<Bytes>, Error> {
        self.store().load_large(load);
        self.wait_for(|event| match event {
            Event::LargeLoaded { bytes, .. } => Some(bytes),
            _ => None,
        })
    }

    pub(crate) fn close(self) -> Result<(), Error> {
        match self.backend {
            Backend::Journal(store, _) => store.shutdown().map_err(failed),
            Backend::Postgres(store, _) => store.settle(),
        }
    }
}
