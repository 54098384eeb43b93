//! The readiness loop of one shard: poll, read within a budget, one turn of the machine, one vectored write per connection.
//!
//! Owns the connections, the order in which they are served, and their end. Everything that a
//! peer does to it is bounded: bytes read a turn, output (by the machine), the time to take last bytes.

mod eviction;
mod suspension;

use crate::accept::{Acceptor, Incoming};
use crate::admission::Dealer;
use crate::connection::{Closing, Connection, Socket};
use crate::dial::{self, Dialed};
use crate::mailbox::{Accepted, Door, Mailbox, Post};
use crate::read_size::MAX_READ_BYTES;
use crate::transport::{Transport, is_transient};
use crate::{Host, Machine};
use mio::event::Event;
use mio::{Events, Poll, Token};
use packhorse_broker::{Effect, Endpoint, Input, Lost};
use packhorse_model::{ConnectionId, Now, ShardId};
use packhorse_wait::BusyPoll;
use std::collections::{HashMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Bounds of a loop.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Connections at a time, all shards together.
    pub connections: usize,
    /// Time that the end of a connection may take: our last bytes and the peer's answer to them.
    pub linger: Duration,
}

/// All reads of a turn, bytes.
const TURN_BYTES: usize = 256 << 10;
/// Reading ends after this time in a turn.
const TURN_TIME: Duration = Duration::from_millis(1);
/// Slices in one vectored write.
const SLICES: usize = 64;
/// A connection that ends with more unwritten than this is cut.
const REST_BYTES: usize = 4 << 20;
/// Bytes dropped of a peer that goes on sending to a connection that has ended.
const DROP_BYTES: usize = 4 << 20;
/// Events taken from one poll.
const EVENTS: usize = 1024;

pub(crate) const WAKER: Token = Token(usize::MAX);

pub(crate) fn listener_token(n: usize) -> Token {
    Token(usize::MAX - 1 - n)
}

/// Tokens above this are not connections.
pub(crate) const CONNECTION_TOKENS: usize = usize::MAX - 1024;

/// The loop of one shard.
pub struct Reactor<M, H> {
    shard: ShardId,
    poll: Poll,
    busy_poll: BusyPoll,
    mailboxes: Arc<[Arc<Mailbox>]>,
    machine: M,
    host: Arc<H>,
    limits: Limits,
    acceptor: Acceptor,
    dealer: Dealer,
    connections: HashMap<u64, Connection>,
    /// To read, in turn.
    ready: VecDeque<u64>,
    /// To write at the end of this turn.
    dirty: Vec<u64>,
    /// Writable again after having been blocked.
    unblocked: Vec<u64>,
    /// Ended in this turn: their last output is taken when it is over.
    ending: Vec<(u64, bool)>,
    /// Deadlines of connections that end, ascending, monotonic µs.
    lingering: VecDeque<(u64, u64)>,
    newcomers: eviction::Newcomers,
    effects: Vec<Effect>,
    posts: Vec<Post>,
    outgoing: Vec<Vec<Post>>,
    buffer: Vec<u8>,
    /// End the loop when nothing is left to write, or at this time, monotonic µs.
    exit_at_us: Option<u64>,
}

impl<M: Machine, H: Host> Reactor<M, H> {
    /// A loop around `machine`, waiting at `door`.
    pub fn new(door: Door, machine: M, host: Arc<H>, limits: Limits) -> Reactor<M, H> {
        let shards = door.admission.mailboxes.len();
        Reactor {
            shard: door.shard,
            poll: door.poll,
            busy_poll: BusyPoll::default(),
            mailboxes: Arc::clone(&door.admission.mailboxes),
            machine,
            host,
            limits,
            acceptor: Acceptor::default(),
            dealer: Dealer::new(door.admission, limits.connections),
            connections: HashMap::new(),
            ready: VecDeque::new(),
            dirty: Vec::new(),
            unblocked: Vec::new(),
            ending: Vec::new(),
            lingering: VecDeque::new(),
            newcomers: eviction::Newcomers::default(),
            effects: Vec::new(),
            posts: Vec::new(),
            outgoing: (0..shards).map(|_| Vec::new()).collect(),
            buffer: vec![0; MAX_READ_BYTES],
            exit_at_us: None,
        }
    }

    /// Makes the loop poll for up to `limit` before it sleeps, while events follow each other that closely.
    #[must_use]
    pub fn with_busy_poll(self, limit: Duration) -> Reactor<M, H> {
        Reactor {
            busy_poll: BusyPoll::new(limit),
            ..self
        }
    }

    /// Runs until [`Post::Exit`]. An error is the poll's: the process cannot go on.
    pub fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        loop {
            match self.wait(&mut events) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            for event in &events {
                self.note(event);
            }
            let now = self.host.now();
            self.turn(now)?;
            if self
                .exit_at_us
                .is_some_and(|at| self.lingering.is_empty() || now.mono_us >= at)
            {
                return Ok(());
            }
        }
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let timeout = self.timeout(self.host.now());
        if timeout == Some(Duration::ZERO) {
            return self.poll.poll(events, timeout);
        }
        let began = Instant::now();
        let mut result = Ok(());
        let is_over = self.busy_poll.begin(began)
            && self.busy_poll.poll(|| {
                result = self.poll.poll(events, Some(Duration::ZERO));
                result.is_err()
                    || !events.is_empty()
                    || timeout.is_some_and(|timeout| began.elapsed() >= timeout)
            });
        if !is_over {
            result = self.poll.poll(
                events,
                timeout.map(|timeout| timeout.saturating_sub(began.elapsed())),
            );
        }
        self.busy_poll.end(Instant::now());
        result
    }

    /// How long the poll may wait.
    fn timeout(&self, now: Now) -> Option<Duration> {
        if !self.ready.is_empty() {
            return Some(Duration::ZERO);
        }
        let accept = self.acceptor.next_deadline();
        let linger = self.lingering.front().map(|(at, _)| *at);
        let due = [
            self.machine.next_deadline(),
            accept,
            linger,
            self.newcomers.next_deadline(),
            self.exit_at_us,
        ]
        .into_iter()
        .flatten()
        .min()?;
        Some(Duration::from_micros(due.saturating_sub(now.mono_us)))
    }

    /// Remembers what the poll says. Edge-triggered: it says so once.
    fn note(&mut self, event: &Event) {
        let Token(id) = event.token();
        if event.token() == WAKER {
            return;
        }
        if id > CONNECTION_TOKENS {
            self.acceptor.ready = true;
            return;
        }
        let id = id as u64;
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        if event.is_error() && connection.paused && connection.is_open() {
            // A reset: what it sent is lost in the system anyhow, and nobody will ask to read it.
            self.ending.push((id, true));
            return;
        }
        let was_blocked = !connection.transport.is_writable();
        connection.transport.on_event(event);
        enqueue(&mut self.ready, id, connection);
        if was_blocked && connection.transport.is_writable() {
            self.unblocked.push(id);
        }
    }

    fn turn(&mut self, now: Now) -> io::Result<()> {
        // A reset while paused was noted by the poll: tell the machine first.
        for at in 0..self.ending.len() {
            let how = Lost::Error("connection reset by peer".into());
            self.machine
                .handle(lost(self.ending[at].0, how), now, &mut self.effects);
        }
        self.take_mail(now)?;
        self.acceptor
            .follow_host(now, &*self.host, self.poll.registry());
        self.close_all_if_suspended(now);
        self.evict_newcomers(now);
        // Before dispatch, which has room again only by this.
        let mut unblocked = std::mem::take(&mut self.unblocked);
        for id in unblocked.drain(..) {
            self.write(id);
        }
        self.unblocked = unblocked;
        self.acceptor.accept(
            now,
            &*self.host,
            self.dealer.is_crowded(),
            |Incoming {
                 tcp,
                 peer,
                 endpoint,
                 ..
             }| {
                if let Some(slot) = self.dealer.admit(peer, &*self.host) {
                    self.dealer.deal(
                        Socket {
                            transport: Transport::Tcp(tcp),
                            endpoint,
                            slot,
                        },
                        None,
                    );
                }
                self.dealer.is_crowded()
            },
        );
        self.read(now);
        self.machine.end_turn(now, &mut self.effects);
        self.carry_out();
        self.close_all_if_suspended(now);
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.dirty = false;
                self.write(id);
            }
        }
        self.dirty = dirty;
        let mut ending = std::mem::take(&mut self.ending);
        for (id, cut) in ending.drain(..) {
            self.close(id, cut, now);
        }
        self.ending = ending;
        while let Some((_, id)) = self.lingering.pop_front_if(|(at, _)| *at <= now.mono_us) {
            self.connections.remove(&id);
        }
        // Deadlines of connections that have ended in time.
        while self
            .lingering
            .front()
            .is_some_and(|(_, id)| !self.connections.contains_key(id))
        {
            self.lingering.pop_front();
        }
        Ok(())
    }

    fn take_mail(&mut self, now: Now) -> io::Result<()> {
        let mut posts = std::mem::take(&mut self.posts);
        self.mailboxes[usize::from(self.shard.0)].take(&mut posts);
        for post in posts.drain(..) {
            match post {
                Post::Listen(listeners) => self.acceptor.serve(listeners, self.poll.registry())?,
                Post::Accepted(accepted) => self.on_accepted(*accepted, now),
                Post::Dialed(dialed) => self.on_dialed(*dialed, now),
                Post::Mail(mail) => self
                    .machine
                    .handle(Input::Mail(mail), now, &mut self.effects),
                Post::Admin { id, command } => {
                    self.machine
                        .handle(Input::Admin { id, command }, now, &mut self.effects);
                }
                Post::Stop => {
                    self.acceptor.close();
                    self.machine.handle(Input::Stop, now, &mut self.effects);
                }
                Post::Exit => self.exit_at_us = Some(now.mono_us + self.linger_us()),
            }
        }
        self.posts = posts;
        Ok(())
    }

    fn linger_us(&self) -> u64 {
        u64::try_from(self.limits.linger.as_micros()).unwrap_or(u64::MAX)
    }

    fn on_accepted(
        &mut self,
        Accepted {
            connection,
            socket,
            security,
        }: Accepted,
        now: Now,
    ) {
        if socket.slot.unauthenticated.is_some() {
            self.newcomers.push(connection, now);
        }
        let Ok(endpoint) = self.adopt(connection, socket) else {
            return;
        };
        let input = match security {
            Some(security) => Input::Established {
                connection,
                endpoint,
                security,
            },
            None => Input::Accepted {
                connection,
                endpoint,
            },
        };
        self.machine.handle(input, now, &mut self.effects);
    }

    fn on_dialed(&mut self, Dialed { token, result }: Dialed, now: Now) {
        let connection = self.dealer.next_id();
        let input = match result
            .and_then(|socket| self.adopt(connection, socket).map_err(|e| e.to_string()))
        {
            Ok(endpoint) => Input::Connected {
                token,
                connection,
                endpoint,
            },
            Err(error) => Input::ConnectFailed { token, error },
        };
        self.machine.handle(input, now, &mut self.effects);
    }

    /// Starts polling a socket. This fails, and closes the socket, when the system is out of memory.
    fn adopt(
        &mut self,
        ConnectionId(id): ConnectionId,
        mut socket: Socket,
    ) -> io::Result<Endpoint> {
        socket
            .transport
            .register(self.poll.registry(), Token(id as usize))?;
        let mut connection = Connection::new(socket.transport, socket.slot);
        // A handshake may have read beyond its own end.
        enqueue(&mut self.ready, id, &mut connection);
        self.connections.insert(id, connection);
        Ok(socket.endpoint)
    }

    /// Reads ready sockets in turn until the budget of the turn is used.
    fn read(&mut self, now: Now) {
        if self.ready.is_empty() {
            return;
        }
        let started = Instant::now();
        let mut budget = TURN_BYTES;
        while budget > 0 {
            let Some(id) = self.ready.pop_front() else {
                break;
            };
            budget -= self.read_one(id, budget, now);
            if started.elapsed() >= TURN_TIME {
                break;
            }
        }
    }

    /// One read of at most `budget` bytes; returns how many came.
    fn read_one(&mut self, id: u64, budget: usize, now: Now) -> usize {
        let Some(connection) = self.connections.get_mut(&id) else {
            return 0;
        };
        connection.queued = false;
        if !connection.transport.has_input() || (connection.paused && connection.is_open()) {
            return 0;
        }
        connection
            .transport
            .update_limits(|| self.machine.is_authenticated(ConnectionId(id)));
        let want = connection.read_size.bytes().min(budget);
        let got = connection.transport.read(&mut self.buffer[..want]);
        match got {
            Ok(n) if n > 0 => {
                match &mut connection.closing {
                    None => {
                        let input = Input::Received {
                            connection: ConnectionId(id),
                            bytes: &self.buffer[..n],
                        };
                        let started = Instant::now();
                        self.machine.handle(input, now, &mut self.effects);
                        connection.read_size.adapt(n, started.elapsed());
                    }
                    Some(closing) => {
                        closing.dropped += n;
                        if closing.dropped > DROP_BYTES {
                            self.connections.remove(&id);
                            return n;
                        }
                    }
                }
                enqueue(&mut self.ready, id, connection);
                return n;
            }
            Ok(_) => self.finished(id, None, now),
            Err(e) if is_transient(&e) && connection.transport.has_input() => {
                enqueue(&mut self.ready, id, connection)
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                if let Some(how) = connection.broken.take() {
                    self.finished(id, Some(how), now);
                }
            }
            Err(e) => self.finished(id, Some(packhorse_tls::explain(&e)), now),
        }
        0
    }

    /// The peer will send no more: by its end of stream, or by an error.
    fn finished(&mut self, id: u64, error: Option<String>, now: Now) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        connection.eof = true;
        let cut = error.is_some();
        match &mut connection.closing {
            None => {
                let how = error.map_or(Lost::Eof, Lost::Error);
                self.machine.handle(lost(id, how), now, &mut self.effects);
                self.ending.push((id, cut));
            }
            Some(closing) => {
                if cut || closing.shut {
                    self.connections.remove(&id);
                }
            }
        }
    }

    /// Does what the machine asked for.
    fn carry_out(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Output {
                    connection: ConnectionId(id),
                } => {
                    if let Some(connection) = self.connections.get_mut(&id)
                        && !connection.dirty
                    {
                        connection.dirty = true;
                        self.dirty.push(id);
                    }
                }
                Effect::Close {
                    connection: ConnectionId(id),
                } => self.ending.push((id, false)),
                Effect::Reading {
                    connection: ConnectionId(id),
                    paused,
                } => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.paused = paused;
                        if !paused {
                            enqueue(&mut self.ready, id, connection);
                        }
                    }
                }
                Effect::Connect {
                    token,
                    address,
                    tls,
                } => {
                    let mailbox = Arc::clone(&self.mailboxes[usize::from(self.shard.0)]);
                    dial::start(token, address, tls, self.dealer.slot(), mailbox);
                }
                Effect::AdminReply { id, reply } => self.host.reply(id, *reply),
                Effect::Mail { to, mail } => {
                    self.outgoing[usize::from(to.0)].push(Post::Mail(mail))
                }
                Effect::Log {
                    level,
                    connection,
                    text,
                } => self.host.log(self.shard, level, connection, &text),
                Effect::CheckLogin(check) => self
                    .host
                    .check_login(check, &self.mailboxes[usize::from(self.shard.0)]),
                Effect::Forward(forward) => self
                    .host
                    .forward(*forward, &self.mailboxes[usize::from(self.shard.0)]),
                Effect::Stopped => self.host.stopped(self.shard),
                Effect::StoreFailed { what } => self.host.store_failed(&what),
            }
        }
        self.effects = effects;
        for (to, posts) in self.outgoing.iter_mut().enumerate() {
            if !posts.is_empty() {
                self.mailboxes[to].post_all(posts);
            }
        }
    }

    /// Writes what a connection has until there is nothing more or the socket takes no more.
    fn write(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        if !connection.is_open() {
            self.write_rest(id);
            return;
        }
        while connection.transport.is_writable() && connection.broken.is_none() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = self.machine.output(ConnectionId(id), &mut slices);
            let slices = &slices[..count];
            if slices.iter().all(|slice| slice.is_empty())
                && !connection.transport.has_buffered_output()
            {
                return;
            }
            match connection.transport.write(slices) {
                Ok(0) => {}
                Ok(n) => self.machine.written(ConnectionId(id), n),
                Err(e) => {
                    // What the peer sent before still counts: read to the end, then it is lost.
                    connection.broken = Some(e.to_string());
                    connection.paused = false;
                    enqueue(&mut self.ready, id, connection);
                }
            }
        }
    }

    /// The connection is over for the machine: takes its last output into a buffer of its own, so that the machine can forget it.
    fn close(&mut self, id: u64, cut: bool, now: Now) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        if !connection.is_open() {
            return;
        }
        let mut rest = Vec::new();
        loop {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = self.machine.output(ConnectionId(id), &mut slices);
            let whole: usize = slices[..count].iter().map(|s| s.len()).sum();
            if whole == 0 || cut || rest.len() + whole > REST_BYTES {
                break;
            }
            for slice in &slices[..count] {
                rest.extend_from_slice(slice);
            }
            self.machine.written(ConnectionId(id), whole);
        }
        if cut || connection.broken.is_some() {
            self.connections.remove(&id);
            return;
        }
        connection.closing = Some(Closing {
            rest,
            written: 0,
            shut: false,
            dropped: 0,
        });
        enqueue(&mut self.ready, id, connection);
        self.lingering
            .push_back((now.mono_us + self.linger_us(), id));
        self.write_rest(id);
    }

    /// Goes on with the end of a connection: last bytes, shut our direction, wait for the peer's end. (Closing at once
    /// with the peer's bytes unread would reset the connection and may destroy what we sent last.)
    fn write_rest(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let Some(closing) = &mut connection.closing else {
            return;
        };
        while closing.written < closing.rest.len() || connection.transport.has_buffered_output() {
            if !connection.transport.is_writable() {
                return;
            }
            match connection
                .transport
                .write(&[IoSlice::new(&closing.rest[closing.written..])])
            {
                Ok(n) => closing.written += n,
                Err(_) => {
                    self.connections.remove(&id);
                    return;
                }
            }
        }
        if !closing.shut {
            match connection.transport.shutdown() {
                Err(e) if is_transient(&e) => {}
                Ok(()) if !connection.eof => closing.shut = true,
                _ => drop(self.connections.remove(&id)),
            }
        }
    }
}

fn lost(id: u64, how: Lost) -> Input<'static> {
    Input::Lost {
        connection: ConnectionId(id),
        how,
    }
}

/// Queues a connection for reading if it has input and is not queued yet.
fn enqueue(ready: &mut VecDeque<u64>, id: u64, connection: &mut Connection) {
    if connection.transport.has_input() && !connection.queued {
        connection.queued = true;
        ready.push_back(id);
    }
}
