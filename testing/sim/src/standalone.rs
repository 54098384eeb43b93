//! One simulated broker whose connections and clock are the caller's, for running a client library in virtual time.

use crate::draw::Draw;
use crate::host::{Host, Setup};
use crate::seam::{Death, Kind, Point};
use packhorse_broker::{Command, Effect, Endpoint, Input, Lost, Reply};
use packhorse_journal::sim::CrashMode;
use packhorse_model::{ConnectionId, ShardId};
use std::collections::BTreeMap;

/// The broker's interest in a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// The broker accepts input.
    Reading,
    /// The broker has paused reading.
    Paused,
    /// The connection closes once its output is written.
    Closed,
}

/// A broker on a simulated disk, with delayed mail between its shards. Times are in microseconds.
pub struct Standalone {
    host: Host,
    draw: Draw,
    connections: BTreeMap<u64, (ShardId, Interest)>,
    last_connection: u64,
    /// The answer to [`Standalone::count_acquired`], until it is taken.
    acquired: Option<u64>,
}

impl Standalone {
    /// Creates a broker that is not running yet. `seed` decides its id, its buffer sizes and its timing.
    pub fn new(seed: u64, shards: u16, delivery_limit: u32) -> Standalone {
        let mut draw = Draw::new(seed, 0);
        let setup = Setup {
            delivery_limit,
            slow_mail: true,
            ..Setup::draw(&mut draw, shards)
        };
        Standalone {
            host: Host::new(0, seed, setup),
            draw,
            connections: BTreeMap::new(),
            last_connection: 0,
            acquired: None,
        }
    }

    /// Starts the process.
    pub fn start(&mut self, now_us: u64) {
        self.host.start(now_us).expect("the disk is intact");
    }

    /// Cuts the power, which loses all unsynced writes and all connections.
    pub fn kill(&mut self) {
        self.host
            .end(|disk| disk.crash(CrashMode::Lose, self.draw.number()));
        self.connections.clear();
    }

    /// Kills the process when the next batch of `kind` reaches `point`, which must not be `DuringSync`.
    pub fn kill_at(&mut self, kind: Kind, point: Point) {
        self.host
            .seam
            .arm(kind, point, 1, Death::Power(CrashMode::Lose));
    }

    /// Returns whether the process runs.
    pub fn is_running(&self) -> bool {
        self.host.is_up()
    }

    /// Accepts a connection on a random shard, and returns its number.
    pub fn accept(&mut self, now_us: u64) -> u64 {
        self.last_connection += 1;
        let number = self.last_connection;
        let shard = ShardId(self.draw.below(self.host.setup.shards.into()) as u16);
        if self.is_running() {
            let endpoint = Endpoint {
                peer: format!("client:{number}"),
                local: "broker:5672".into(),
                loopback: true,
                binding: None,
            };
            self.connections.insert(number, (shard, Interest::Reading));
            self.run(
                Some((
                    shard,
                    Input::Accepted {
                        connection: ConnectionId(number),
                        endpoint,
                    },
                )),
                now_us,
            );
        }
        number
    }

    /// Returns the broker's interest in a connection.
    pub fn interest(&self, number: u64) -> Interest {
        self.connections
            .get(&number)
            .map_or(Interest::Closed, |(_, interest)| *interest)
    }

    /// Passes a connection's input to the broker. No bytes mean the end of the stream.
    pub fn receive(&mut self, number: u64, bytes: &[u8], now_us: u64) {
        let (connection, Some(&(shard, _))) = (ConnectionId(number), self.connections.get(&number))
        else {
            return;
        };

        if bytes.is_empty() {
            self.connections.remove(&number);
        }
        let input = if bytes.is_empty() {
            Input::Lost {
                connection,
                how: Lost::Eof,
            }
        } else {
            Input::Received { connection, bytes }
        };
        self.run(Some((shard, input)), now_us);
    }

    /// Passes a connection's output to `write` until it returns 0 or no output is left. Call it after every turn.
    pub fn write(&mut self, number: u64, mut write: impl FnMut(&[u8]) -> usize) {
        let (Some(process), Some((shard, _))) =
            (&mut self.host.process, self.connections.get(&number))
        else {
            return;
        };

        let shard = process.node.shard_mut(*shard);
        loop {
            let Some(count @ 1..) = shard.output(ConnectionId(number)).next().map(&mut write)
            else {
                return;
            };
            shard.written(ConnectionId(number), count);
        }
    }

    /// Asks how many messages of a queue are delivered and not settled. [`Standalone::take_acquired`] gets the answer.
    pub fn count_acquired(&mut self, queue: &str, now_us: u64) {
        self.acquired = (!self.is_running()).then_some(0);
        self.run(
            Some((
                ShardId(0),
                Input::Admin {
                    id: 0,
                    command: Command::QueueGet { name: queue.into() },
                },
            )),
            now_us,
        );
    }

    /// Returns the answer to [`Standalone::count_acquired`] once it has arrived.
    pub fn take_acquired(&mut self) -> Option<u64> {
        self.acquired.take()
    }

    /// Runs a turn without input.
    pub fn turn(&mut self, now_us: u64) {
        self.run(None, now_us);
    }

    fn run(&mut self, input: Option<(ShardId, Input<'_>)>, now_us: u64) {
        self.host.advance(now_us, &mut Vec::new());
        let now = self.host.now(now_us);
        let mut effects = Vec::new();
        let Some(process) = &mut self.host.process else {
            return;
        };

        process.node.turn(input, now, &mut effects);
        for (_, effect) in effects {
            let (connection, interest) = match effect {
                Effect::Close { connection } => (connection, Interest::Closed),
                Effect::Reading {
                    connection,
                    paused: true,
                } => (connection, Interest::Paused),
                Effect::Reading {
                    connection,
                    paused: false,
                } => (connection, Interest::Reading),
                Effect::AdminReply { reply, .. } => {
                    self.acquired = Some(if let Reply::Queue(queue) = *reply {
                        queue.counters.acquired
                    } else {
                        0
                    });
                    continue;
                }
                Effect::StoreFailed { what } => panic!("the store failed: {what}"),
                _ => continue,
            };

            if let Some((_, current)) = self.connections.get_mut(&connection.0) {
                *current = interest;
            }
        }

        if self.host.seam.take_termination().is_some() {
            self.kill();
        }
    }

    /// Returns when the next turn is due.
    pub fn next_deadline(&self) -> Option<u64> {
        self.host
            .turn_next()
            .into_iter()
            .chain(self.host.disk_next())
            .min()
    }

    /// Checks the broker's invariants, and that it holds nothing for connections. Call it at rest.
    pub fn assert_idle(&self) {
        let Some(process) = &self.host.process else {
            return;
        };
        for shard in (0..self.host.setup.shards).map(|id| process.node.shard(ShardId(id))) {
            assert_eq!(shard.audit(), Ok(()));
            assert!(
                shard.table_sizes().iter().all(|(_, size)| *size == 0),
                "{:?}",
                shard.table_sizes()
            );
        }
    }
}
