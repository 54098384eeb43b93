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
        let ((wake, wakeups), origin) = (channel(), Instant::now());
        Ok(Session {
            backend: open(origin, Arc::new(move |_| _ = wake.send(())))?,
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

    pub(crate) fn predecessor(&mut self) -> Predecessor {
        let (mono_us, store) = (self.origin.elapsed().as_micros() as u64, self.store());
        Predecessor {
            broker: store.broker(),
            run: store.run(),
            broker_ms: store.clock().broker_ms(mono_us),
        }
    }

    /// Waits for the first event that `select` accepts, and drops all others.
    pub(crate) fn wait_for<T>(&mut self, select: impl Fn(Event) -> Option<T>) -> Result<T, Error> {
        let (mut events, mut selected) = (Vec::new(), None);
        loop {
            self.store().poll(&mut events);
            for event in events.drain(..) {
                match event {
                    Event::Failed(failure) => return Err(failed(failure)),
                    Event::Space { full: true } => {
                        return Err(ErrorKind::Full
                            .error("the disk is full; free some space and migrate again"));
                    }
                    event => selected = selected.or(select(event)),
                }
            }
            if let Some(selected) = selected {
                return Ok(selected);
            }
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
        self.wait_for(|event| {
            if let Event::Loaded(loaded) = event {
                Some(*loaded)
            } else {
                None
            }
        })
    }

    pub(crate) fn load_large(&mut self, load: LoadLarge) -> Result<Option<Bytes>, Error> {
        self.store().load_large(load);
        self.wait_for(|event| {
            if let Event::LargeLoaded { bytes, .. } = event {
                Some(bytes)
            } else {
                None
            }
        })
    }

    pub(crate) fn close(self) -> Result<(), Error> {
        match self.backend {
            Backend::Journal(store, _) => store.shutdown().map_err(failed),
            Backend::Postgres(store, _) => store.settle(),
        }
    }
}
