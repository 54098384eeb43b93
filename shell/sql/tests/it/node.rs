//! An open store with its lease.

use packhorse_model::ShardId;
use packhorse_postgres::Postgres;
use packhorse_sql::{Database, Lease, OpenOptions, ShardStore, SqlStore};
use packhorse_store::contract::{FEW, StoreUnderTest};
use packhorse_store::{Batch, Event, Remember, Store, UncleanExit};
use std::sync::Arc;

pub(crate) struct Node {
    name: String,
    page_entries: Option<u64>,
    pub(crate) lease: Lease,
    pub(crate) store: SqlStore,
    pub(crate) shards: Vec<ShardStore>,
}

/// The Unix socket needs no password, whose hash would take most of a test's time.
pub(crate) fn database(server: &Postgres) -> Database {
    let url = format!(
        "postgres://packhorse@/packhorse?host={}&port={}&connect_timeout=60",
        server.dir().display(),
        server.port()
    );
    Database::parse(&url).unwrap()
}

impl Node {
    pub(crate) fn open(database: &Database, name: &str, shards: u16) -> Node {
        Node::open_paged(database, name, shards, None)
    }

    pub(crate) fn open_paged(
        database: &Database,
        name: &str,
        shards: u16,
        page_entries: Option<u64>,
    ) -> Node {
        let mut options = OpenOptions::new(shards);
        options.page_entries = page_entries;
        (options.remember, options.exit) = (FEW, UncleanExit::Crash);
        Node::open_with(database, name, options)
    }

    pub(crate) fn open_with(database: &Database, name: &str, options: OpenOptions) -> Node {
        let page_entries = options.page_entries;
        let lease = Lease::seize(database, name).unwrap();
        let (store, shards, _) = SqlStore::open(&lease, options, Arc::new(|_| {})).unwrap();
        Node {
            name: name.into(),
            page_entries,
            lease,
            store,
            shards,
        }
    }

    /// Makes a batch durable. Returns the events since the last call.
    pub(crate) fn commit(&mut self, batch: Batch) -> Vec<Event> {
        self.shards[0].submit(batch);
        self.events()
    }

    pub(crate) fn events(&mut self) -> Vec<Event> {
        self.settle();
        let mut events = Vec::new();
        self.shards[0].poll(&mut events);
        events
    }
}

impl StoreUnderTest for Node {
    fn handle(&mut self, shard: ShardId) -> &mut dyn Store {
        &mut self.shards[usize::from(shard.0)]
    }

    fn settle(&mut self) {
        self.store.settle().unwrap();
    }

    fn restart(self, shards: u16) -> Node {
        self.store.shutdown().unwrap();
        self.lease.release().unwrap();
        Node::open_paged(self.lease.database(), &self.name, shards, self.page_entries)
    }

    /// With an odd seed the old writer keeps running, and only the fence stops it.
    fn crash(self, shards: u16, seed: u64) -> Node {
        let _running = (seed % 2 == 1).then_some(self.store);
        Node::open_paged(self.lease.database(), &self.name, shards, self.page_entries)
    }

    fn remember(&self) -> Remember {
        FEW
    }
}
