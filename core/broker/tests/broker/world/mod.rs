//! A world in memory: shards, the store, pipes, clients, time. Nothing happens in it but by
//! [`World::run`].
//!
//! Must not judge: tests do.

mod audit;
mod client;
mod connections;
mod log;
mod mesh;
mod message;
mod operators;
mod outbox;
mod peer;
mod placement;
mod stomp;
mod store;
mod turns;
mod users;

pub(crate) use client::{C, Client, Got, ReceiverTerms, SenderTerms};
pub(crate) use mesh::{Mesh, address, mesh, meshes};
pub(crate) use message::{Msg, body, number, number_of};
pub(crate) use peer::{P, Peer};
pub(crate) use stomp::{Received, Stomp};

use packhorse_broker::{
    Command, Config, Endpoint, HostPort, Input, Level, LoginCheck, Lost, Mail, Node, Reply,
    Security, Shard,
};
use packhorse_model::{ConnectionId, Now, Seed, ShardId};
use packhorse_store::{Memory, Store};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use store::{SharedStore, WorldStore};

/// A pipe between the broker and one peer.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub(crate) id: ConnectionId,
    pub(crate) shard: usize,
    pub(crate) to_broker: Vec<u8>,
    /// Bytes at the front of `to_broker` that have been carried over.
    carried: usize,
    pub(crate) from_broker: Vec<u8>,
    /// The broker has closed it.
    pub(crate) closed: bool,
    /// The peer has gone.
    pub(crate) gone: bool,
    /// The broker does not read.
    pub(crate) paused: bool,
    /// The peer does not read: at most so many more bytes leave the broker.
    pub(crate) room: usize,
}

/// An input that waits for the shard's next turn.
enum Feed {
    Accepted(ConnectionId, Endpoint),
    Connected(u64, ConnectionId, Endpoint),
    ConnectFailed(u64),
    Bytes(ConnectionId, Vec<u8>),
    Lost(ConnectionId, Lost),
    Admin(u64, Command),
    Established(ConnectionId, Endpoint, Security),
    Mail(Option<Box<Mail>>),
    Stop,
}

impl Feed {
    fn input(&mut self) -> Input<'_> {
        match self {
            Feed::Accepted(connection, endpoint) => Input::Accepted {
                connection: *connection,
                endpoint: endpoint.clone(),
            },
            Feed::Connected(token, connection, endpoint) => Input::Connected {
                token: *token,
                connection: *connection,
                endpoint: endpoint.clone(),
            },
            Feed::ConnectFailed(token) => Input::ConnectFailed {
                token: *token,
                error: "connection refused".into(),
            },
            Feed::Bytes(connection, bytes) => Input::Received {
                connection: *connection,
                bytes,
            },
            Feed::Lost(connection, how) => Input::Lost {
                connection: *connection,
                how: how.clone(),
            },
            Feed::Admin(id, command) => Input::Admin {
                id: *id,
                command: command.clone(),
            },
            Feed::Established(connection, endpoint, security) => Input::Established {
                connection: *connection,
                endpoint: endpoint.clone(),
                security: security.clone(),
            },
            Feed::Mail(mail) => Input::Mail(mail.take().expect("mail is delivered once")),
            Feed::Stop => Input::Stop,
        }
    }
}

/// Who moves the shards.
enum Driver {
    /// All in one: mail is handed over at once.
    Node(Node<WorldStore>),
    /// One by one: mail waits for the receiver's next turn, as between threads.
    Shards(Vec<Shard<WorldStore>>),
}

impl Driver {
    fn shard(&mut self, index: usize) -> &mut Shard<WorldStore> {
        match self {
            Driver::Node(node) => node.shard_mut(ShardId(index as u16)),
            Driver::Shards(shards) => &mut shards[index],
        }
    }
}

/// How a world differs from others: tests run in all of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kind {
    pub(crate) shards: u16,
    /// The shard of the first connection; the others follow in turn.
    first: usize,
    /// Driven by `Node`.
    node: bool,
    /// Bytes reach the broker in pieces.
    cut: bool,
    /// Queues keep only a few entries in memory.
    pub(crate) paged: bool,
}

const KINDS: [Kind; 6] = [
    Kind {
        shards: 1,
        first: 0,
        node: false,
        cut: false,
        paged: false,
    },
    Kind {
        shards: 1,
        first: 0,
        node: true,
        cut: true,
        paged: false,
    },
    Kind {
        shards: 2,
        first: 0,
        node: true,
        cut: false,
        paged: false,
    },
    Kind {
        shards: 2,
        first: 0,
        node: false,
        cut: true,
        paged: false,
    },
    Kind {
        shards: 2,
        first: 1,
        node: false,
        cut: false,
        paged: false,
    },
    Kind {
        shards: 2,
        first: 0,
        node: false,
        cut: false,
        paged: true,
    },
];

/// Returns whether tests repeat in every kind of world, which needs an optimized build.
#[expect(clippy::disallowed_methods, reason = "`cargo xtask test` sets it")]
pub(crate) fn is_thorough() -> bool {
    std::env::var("PACKHORSE_THOROUGH").is_ok()
}

/// Runs a test in one kind of world, or in a thorough run in each, and audits the world afterwards.
pub(crate) fn each(test: impl Fn(&mut World)) {
    each_with(|_| {}, test);
}

/// The same with other settings.
pub(crate) fn each_with(settings: impl Fn(&mut Config), test: impl Fn(&mut World)) {
    if is_thorough() {
        in_all(settings, test);
    } else {
        in_one(settings, test);
    }
}

/// Runs a test in every kind of world, for a test that compares their results.
pub(crate) fn in_all(settings: impl Fn(&mut Config), test: impl Fn(&mut World)) {
    for kind in KINDS {
        run_in(kind, &settings, &test);
    }
}

/// Runs a test that is long in one kind of world only.
pub(crate) fn in_one(settings: impl Fn(&mut Config), test: impl Fn(&mut World)) {
    run_in(KINDS[4], &settings, &test);
}

/// Runs a test in the paged kind of world only.
pub(crate) fn paged(settings: impl Fn(&mut Config), test: impl Fn(&mut World)) {
    run_in(KINDS[5], &settings, &test);
}

/// Runs a test on four shards, whose mail waits for the receiver's next turn.
pub(crate) fn four_shards(test: impl Fn(&mut World)) {
    with_shards(4, test);
}

/// Runs a test on this many shards, whose mail waits for the receiver's next turn.
pub(crate) fn with_shards(shards: u16, test: impl Fn(&mut World)) {
    run_in(Kind { shards, ..KINDS[4] }, &|_| {}, &test);
}

fn with_small_window(mut options: packhorse_broker::Options) -> packhorse_broker::Options {
    options.window = options
        .window
        .or(Some(packhorse_broker::Window::new(2, 16)));
    options
}

fn run_in(kind: Kind, settings: &dyn Fn(&mut Config), test: &dyn Fn(&mut World)) {
    eprintln!("in {kind:?}");
    let mut config = Config {
        broker_name: "broker".into(),
        shards: kind.shards,
        ..Config::default()
    };
    settings(&mut config);
    let mut world = World::new(kind, config);
    test(&mut world);
    world.finish();
}

/// An in-memory test environment of shards, store, pipes, clients and clock, advanced by
/// [`World::run`].
pub(crate) struct World {
    pub(crate) kind: Kind,
    pub(crate) config: Config,
    seed: Seed,
    /// Requests to dial, by token.
    dials: Vec<(u64, HostPort)>,
    driver: Driver,
    access: Arc<packhorse_access::Access>,
    /// If set, logins wait here with their shard instead of being checked.
    pub(crate) held_logins: Option<Vec<(usize, LoginCheck)>>,
    pub(crate) memory: Memory,
    store: SharedStore,
    log: log::WorldLog,
    pub(crate) now: Now,
    pub(crate) pipes: Vec<Pipe>,
    clients: Vec<Client>,
    peers: Vec<Peer>,
    feeds: Vec<VecDeque<Feed>>,
    replies: BTreeMap<u64, Reply>,
    next_command: u64,
    connections: usize,
    random: u64,
    /// What is submitted is durable at once.
    auto: bool,
    /// The last turn has given clients or the store something to react to.
    has_output: bool,
    pub(crate) logs: Vec<(Level, String)>,
    /// Shards that have stopped.
    pub(crate) stopped: Vec<usize>,
    /// How often a shard has asked the process to go on waiting for its shutdown.
    pub(crate) shutdown_reports: usize,
    pub(crate) failed: Option<String>,
    /// The test expects a log line of level error.
    pub(crate) errors_expected: bool,
}

impl World {
    fn new(kind: Kind, config: Config) -> World {
        let memory = Memory::new(config.shards, true);
        World::over(
            kind,
            config,
            memory,
            SharedStore::default(),
            Now {
                mono_us: 5_000_000,
                wall_ms: 1_700_000_000_000,
            },
            Seed::fixed(7),
        )
    }

    fn over(
        kind: Kind,
        config: Config,
        memory: Memory,
        store: SharedStore,
        now: Now,
        seed: Seed,
    ) -> World {
        if kind.paged {
            memory.set_paged(5);
        }

        let stores: Vec<_> = (0..config.shards)
            .map(|shard| store.handle(&memory, ShardId(shard)))
            .collect();
        let driver = if kind.node {
            Driver::Node(Node::new(config.clone(), seed, stores, now))
        } else {
            let config = Arc::new(config.clone());
            let mut shared = None;
            let shards = stores.into_iter().enumerate().map(|(index, store)| {
                let mut shard = Shard::new(config.clone(), ShardId(index as u16), seed, store);
                if kind.paged {
                    shard = shard.with_options(with_small_window(Default::default()));
                }

                if index == 0 {
                    while !shard.recover_step(now, None).done {}
                    shared = Some(shard.snapshot_shared());
                } else {
                    let definitions = || shared.clone().unwrap();
                    while !shard.recover_step(now, Some(&definitions)).done {}
                }
                shard
            });
            Driver::Shards(shards.collect())
        };

        World {
            kind,
            seed,
            dials: Vec::new(),
            driver,
            access: Arc::default(),
            held_logins: None,
            memory,
            store,
            log: log::WorldLog::default(),
            now,
            pipes: Vec::new(),
            clients: Vec::new(),
            peers: Vec::new(),
            feeds: (0..config.shards).map(|_| VecDeque::new()).collect(),
            replies: BTreeMap::new(),
            next_command: 0,
            connections: 0,
            random: 0x1234_5678,
            auto: true,
            has_output: false,
            logs: Vec::new(),
            stopped: Vec::new(),
            shutdown_reports: 0,
            failed: None,
            errors_expected: false,
            config,
        }
    }

    // ---- the store ----

    /// From now on nothing is durable but by [`World::flush`].
    pub(crate) fn hold_store(&mut self) {
        self.auto = false;
        self.memory.set_auto(false);
    }

    /// Everything submitted so far becomes durable, and the broker is told.
    pub(crate) fn flush(&mut self) {
        self.memory.flush_all();
        self.run();
    }

    /// From now on everything is durable at once.
    pub(crate) fn free_store(&mut self) {
        self.auto = true;
        self.memory.set_auto(true);
        self.flush();
    }

    /// The process dies; each shard keeps what is durable and some prefix of the rest. Started
    /// again. Clients are gone.
    pub(crate) fn crash(&mut self, seed: u64) {
        self.stamp();
        let memory = self.memory.crash(self.config.shards, seed);
        self.replace(memory);
    }

    /// The same in order: nothing is lost.
    pub(crate) fn restart(&mut self) {
        self.stamp();
        let memory = self.memory.restart(self.config.shards);
        self.replace(memory);
    }

    /// Tells the store what time it is.
    fn stamp(&self) {
        let started_at_ms = self.memory.handle(ShardId(0)).started_at_ms();
        self.memory
            .set_broker_time_ms(started_at_ms + self.now.mono_ms());
    }

    fn replace(&mut self, memory: Memory) {
        self.recover(memory);
        self.run();
    }

    /// Starts on another store without running a turn, so that options can be set first.
    fn recover(&mut self, memory: Memory) {
        memory.set_auto(self.auto);
        let mut world = World::over(
            self.kind,
            self.config.clone(),
            memory,
            self.store.next_run(),
            Now {
                mono_us: 0,
                ..self.now
            },
            self.seed,
        );
        std::mem::swap(self, &mut world);
        self.log = world.log;
        self.log.kill();
        self.logs = world.logs;
        self.next_command = world.next_command;
        self.connections = world.connections;
        self.random = world.random;
        self.errors_expected = world.errors_expected;
    }
}

impl Index<C> for World {
    type Output = Client;
    fn index(&self, c: C) -> &Client {
        &self.clients[c.0]
    }
}

impl IndexMut<C> for World {
    fn index_mut(&mut self, c: C) -> &mut Client {
        &mut self.clients[c.0]
    }
}

impl Index<P> for World {
    type Output = Peer;
    fn index(&self, p: P) -> &Peer {
        &self.peers[p.0]
    }
}

impl IndexMut<P> for World {
    fn index_mut(&mut self, p: P) -> &mut Peer {
        &mut self.peers[p.0]
    }
}
