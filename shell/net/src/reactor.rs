//! The readiness loop of one shard: poll, read within a budget, one turn of the machine, one
//! vectored write per connection.
//!
//! The reactor owns the connections, chooses the order in which they are served, and closes them.
//! What a peer can cost is bounded: the input per turn, the output (by the machine), and the
//! duration of a close.

mod eviction;
mod placement;
mod relayed;
mod suspension;

use crate::accept::{Acceptor, Incoming};
use crate::admission::Distributor;
use crate::connection::{Closing, Connection, Socket};
use crate::dial::{self, Dialed};
use crate::mailbox::{Accepted, Mailbox, Post, ShardPoll};
use crate::read_size::MAX_READ_BYTES;
use crate::transport::{Transport, is_transient};
use crate::{Handshaker, Host, Layers, Machine};
use mio::event::Event;
use mio::{Events, Poll, Token};
use packhorse_broker::{Effect, Endpoint, Input, Lost};
use packhorse_model::{ConnectionId, IdMap, Now, ShardId};
use packhorse_wait::BusyPoll;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The limits of a reactor.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum open connections, over all shards.
    pub connections: usize,
    /// Time allowed for a graceful close: to write the last output and see the peer's end of
    /// stream.
    pub linger: Duration,
}

/// Maximum input per turn, over all connections.
const TURN_BYTES: usize = 256 << 10;
/// Reading ends after this time in a turn.
const TURN_TIME: Duration = Duration::from_millis(1);
/// Reads that take longer than this were interrupted, for example by a pause of the process.
const PAUSE_US: u64 = 50_000;
/// Slices in one vectored write.
const SLICES: usize = 64;
/// Most writes have fewer slices than this, and need not initialize all [`SLICES`].
const FEW_SLICES: usize = 4;
/// Maximum output that a closing connection keeps. Any more is discarded.
const REST_BYTES: usize = 4 << 20;
/// Maximum input that a closing connection discards before it is dropped, except in a shutdown.
const DROP_BYTES: usize = 4 << 20;
/// In a shutdown, a peer that is still sending gets up to this many times [`Limits::linger`].
const SHUTDOWN_LINGERS: u64 = 5;
/// Events taken from one poll.
const EVENTS: usize = 1024;

pub(crate) const WAKER: Token = Token(usize::MAX);

pub(crate) fn listener_token(n: usize) -> Token {
    Token(usize::MAX - 1 - n)
}

/// Tokens above this are not connections.
pub(crate) const CONNECTION_TOKENS: usize = usize::MAX - 1024;

/// A connection that is closed at the end of the turn.
#[derive(Clone, Copy, PartialEq)]
struct Ending {
    id: u64,
    /// Whether to drop the socket without writing the remaining output.
    abort: bool,
}

/// A connection in its graceful close.
struct Lingering {
    id: u64,
    /// When the socket is dropped at the latest, in monotonic µs.
    deadline_us: u64,
    /// The input that the connection had discarded when the deadline was set.
    dropped: usize,
}

/// The loop of one shard.
pub struct Reactor<M, H> {
    shard: ShardId,
    poll: Poll,
    busy_poll: Option<BusyPoll>,
    mailboxes: Arc<[Arc<Mailbox>]>,
    machine: M,
    host: Arc<H>,
    limits: Limits,
    acceptor: Acceptor,
    /// Serves the listeners in place of `acceptor`, once the broker is in a cluster.
    handshaker: Option<Handshaker>,
    distributor: Distributor,
    connections: IdMap<u64, Connection>,
    /// Connections with input, which are read in round-robin order.
    ready: VecDeque<u64>,
    /// Connections with new output, which are written at the end of the turn.
    dirty: Vec<u64>,
    /// Connections that were blocked and have become writable.
    unblocked: Vec<u64>,
    ending: Vec<Ending>,
    /// Ordered by deadline.
    lingering: VecDeque<Lingering>,
    pending_logins: eviction::PendingLogins,
    outages: suspension::Outages,
    effects: Vec<Effect>,
    posts: Vec<Post>,
    /// The mail of this turn, by destination shard.
    outgoing: Vec<Vec<Post>>,
    buffer: Vec<u8>,
    /// End the loop when nothing is left to write, or at this time, monotonic µs.
    exit_at_us: Option<u64>,
    /// [`Post::Stop`] has arrived.
    is_stopping: bool,
}

impl<M: Machine, H: Host> Reactor<M, H> {
    /// Creates the reactor for `machine`, with the poll and mailbox of `shard_poll`.
    pub fn new(shard_poll: ShardPoll, machine: M, host: Arc<H>, limits: Limits) -> Reactor<M, H> {
        let shards = shard_poll.admission.mailboxes.len();
        Reactor {
            shard: shard_poll.shard,
            poll: shard_poll.poll,
            busy_poll: None,
            mailboxes: Arc::clone(&shard_poll.admission.mailboxes),
            machine,
            host,
            limits,
            acceptor: Acceptor::default(),
            handshaker: None,
            distributor: Distributor::new(shard_poll.admission, limits.connections),
            connections: IdMap::default(),
            ready: VecDeque::new(),
            dirty: Vec::new(),
            unblocked: Vec::new(),
            ending: Vec::new(),
            lingering: VecDeque::new(),
            pending_logins: eviction::PendingLogins::default(),
            outages: suspension::Outages::default(),
            effects: Vec::new(),
            posts: Vec::new(),
            outgoing: (0..shards).map(|_| Vec::new()).collect(),
            buffer: vec![0; MAX_READ_BYTES],
            exit_at_us: None,
            is_stopping: false,
        }
    }

    /// Makes the loop poll for up to `limit` before it sleeps, while events follow each other that
    /// closely.
    #[must_use]
    pub fn with_busy_poll(self, limit: Duration) -> Reactor<M, H> {
        Reactor {
            busy_poll: (!limit.is_zero()).then(|| BusyPoll::new(limit)),
            ..self
        }
    }

    /// Runs until [`Post::Exit`]. An error means that polling has failed, and the process cannot
    /// continue.
    pub fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        loop {
            match self.wait(&mut events) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            for event in &events {
                self.on_event(event);
            }

            // If this blocks, it should do so before the turn has its time.
            self.host.may_serve();

            // The clock is read second, so that no post carries a time later than the turn's.
            self.mailboxes[usize::from(self.shard.0)].take(&mut self.posts);
            let now = self.host.now();
            self.report_outage(now);
            self.turn(now)?;
            if self
                .exit_at_us
                .is_some_and(|at| self.lingering.is_empty() || now.mono_us >= at)
            {
                return Ok(());
            }
        }
    }

    /// Waits for events or the next deadline. While traffic is dense, it polls briefly before it
    /// sleeps.
    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let timeout = self.timeout();
        self.outages.expect_turn_after(timeout);
        let mailbox = &self.mailboxes[usize::from(self.shard.0)];
        if timeout == Some(Duration::ZERO) || !mailbox.try_sleep() {
            return self.poll.poll(events, Some(Duration::ZERO));
        }
        let Some(busy_poll) = &mut self.busy_poll else {
            return self.poll.poll(events, timeout);
        };

        let began = Instant::now();
        let mut result = Ok(());
        let is_over = busy_poll.begin(began)
            && busy_poll.poll(|| {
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
        busy_poll.end(Instant::now());
        result
    }

    /// Returns how long the poll may wait.
    fn timeout(&self) -> Option<Duration> {
        if !self.ready.is_empty() || !self.unblocked.is_empty() {
            return Some(Duration::ZERO);
        }
        let accept = self.acceptor.next_deadline();
        let linger = self.lingering.front().map(|first| first.deadline_us);
        let due = [
            self.machine.next_deadline(),
            accept,
            linger,
            self.pending_logins.next_deadline(),
            self.exit_at_us,
        ]
        .into_iter()
        .flatten()
        .min()?;
        if due == 0 {
            return Some(Duration::ZERO);
        }

        let now = self.host.now();
        Some(Duration::from_micros(due.saturating_sub(now.mono_us)))
    }

    /// Records a readiness event. Events are edge-triggered, so the poll does not repeat it.
    fn on_event(&mut self, event: &Event) {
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
            // No read would notice the reset of a paused connection. Its unread input is already
            // lost.
            self.ending.push(Ending { id, abort: true });
            return;
        }

        let was_blocked = !connection.transport.is_writable();
        connection.transport.on_event(event);
        enqueue(&mut self.ready, id, connection);
        if was_blocked && connection.transport.is_writable() {
            self.unblocked.push(id);
        }
    }

    /// Runs one turn: passes mail and input to the machine, and then carries out its effects.
    fn turn(&mut self, mut now: Now) -> io::Result<()> {
        self.report_resets(0, now);
        self.handle_posts(now)?;
        self.acceptor
            .follow_host(now, &*self.host, self.poll.registry());
        self.close_all_if_suspended(now);
        self.evict_pending_logins(now);

        // Writing comes first, because it frees the output capacity that dispatch needs.
        self.write_unblocked();
        self.pass_listeners_on()?;
        self.accept(now);

        let began_us = now.mono_us;
        self.read(&mut now);
        if now.mono_us - began_us > PAUSE_US {
            self.read_after_pause(&mut now)?;
        }

        self.machine.end_turn(now, &mut self.effects);
        for request in self.machine.take_log_requests() {
            self.host.request_from_log(request);
        }
        self.apply_effects();

        // The right to serve may have ended during the turn, and then no output may leave.
        self.close_all_if_suspended(now);
        self.write_dirty();
        self.close_ending(now);
        self.expire_lingering(now);
        Ok(())
    }

    /// Tells the machine which paused connections were reset. The last poll has added those to
    /// `ending`, from index `first` on.
    fn report_resets(&mut self, first: usize, now: Now) {
        for ending in &self.ending[first..] {
            if let Some(connection) = self.connections.get_mut(&ending.id) {
                let socket = connection.transport.descriptor();
                let unsent = socket.map_or(0, |socket| self.host.unsent_bytes(socket));
                self.machine.discarded(ConnectionId(ending.id), unsent);
            }

            let how = Lost::Error("connection reset by peer".into());
            self.machine
                .handle(lost(ending.id, how), now, &mut self.effects);
        }
    }

    fn write_unblocked(&mut self) {
        let mut unblocked = std::mem::take(&mut self.unblocked);
        for id in unblocked.drain(..) {
            self.write(id);
        }
        self.unblocked = unblocked;
    }

    /// Gives the listeners to a handshake thread if the broker is in a cluster. A reload can put it
    /// into one, so this is checked whenever connections wait.
    fn pass_listeners_on(&mut self) -> io::Result<()> {
        if self.acceptor.ready
            && self.acceptor.is_listening()
            && let Some(limits) = self.host.node_handshakes()
        {
            let listeners = self.acceptor.take_listeners(self.poll.registry())?;
            let listeners = listeners
                .into_iter()
                .map(|listener| (listener, Layers::default()));
            let admission = self.distributor.admission();
            let host = Arc::clone(&self.host);
            self.handshaker = Some(Handshaker::start(
                listeners.collect(),
                admission,
                limits,
                host,
            )?);
        }
        Ok(())
    }

    /// Accepts plain TCP connections, and distributes them over the shards.
    fn accept(&mut self, now: Now) {
        if !self.acceptor.ready {
            return;
        }

        let is_crowded = self.distributor.is_crowded();
        let admit = |incoming: Incoming| {
            if let Some(slot) = self.distributor.admit(incoming.peer, &*self.host) {
                let socket = Socket {
                    transport: Transport::Tcp(incoming.tcp),
                    endpoint: incoming.endpoint,
                    slot,
                };
                self.distributor.deal(socket, None);
            }
            self.distributor.is_crowded()
        };
        self.acceptor.accept(now, &*self.host, is_crowded, admit);
    }

    fn write_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.dirty = false;
                self.write(id);
            }
        }
        self.dirty = dirty;
    }

    fn close_ending(&mut self, now: Now) {
        let mut ending = std::mem::take(&mut self.ending);
        for Ending { id, abort } in ending.drain(..) {
            self.close(id, abort, now);
        }
        self.ending = ending;
    }

    /// Drops the connections whose graceful close has taken too long.
    fn expire_lingering(&mut self, now: Now) {
        while let Some(overdue) = self
            .lingering
            .pop_front_if(|first| first.deadline_us <= now.mono_us)
        {
            let connection = self.connections.get(&overdue.id);
            let closing = connection.and_then(|connection| connection.closing.as_ref());
            let dropped = closing.map_or(0, |closing| closing.dropped);

            // A producer may finish its writes before it reads its last confirms. If its socket
            // were closed meanwhile, the reset would fail it first.
            if self.is_stopping && dropped > overdue.dropped {
                self.lingering.push_back(Lingering {
                    id: overdue.id,
                    deadline_us: now.mono_us + self.linger_us(),
                    dropped,
                });
            } else {
                self.connections.remove(&overdue.id);
            }
        }

        // A connection that has closed in time must neither wake the loop nor delay its exit.
        while let Some(first) = self.lingering.front()
            && !self.connections.contains_key(&first.id)
        {
            self.lingering.pop_front();
        }
    }

    fn handle_posts(&mut self, now: Now) -> io::Result<()> {
        let mut posts = std::mem::take(&mut self.posts);
        for post in posts.drain(..) {
            match post {
                Post::Listen(listeners) => self.acceptor.serve(listeners, self.poll.registry())?,
                Post::Accepted(accepted) => self.on_accepted(*accepted, now),
                Post::Dialed(dialed) => self.on_dialed(*dialed, now),
                Post::Moved(moved) => self.on_moved(*moved, now),
                Post::Ready(id) => self.on_pipe_ready(id, now),
                Post::Relayed(_) => unreachable!("it is for the handshake thread"),

                Post::Mail(mail) => self
                    .machine
                    .handle(Input::Mail(mail), now, &mut self.effects),
                Post::Admin { id, command } => {
                    self.machine
                        .handle(Input::Admin { id, command }, now, &mut self.effects);
                }

                Post::Stop => {
                    self.is_stopping = true;
                    self.acceptor.close();
                    if let Some(handshaker) = self.handshaker.take() {
                        handshaker.stop();
                    }
                    self.machine.handle(Input::Stop, now, &mut self.effects);
                }
                Post::Exit => {
                    self.exit_at_us = Some(now.mono_us + SHUTDOWN_LINGERS * self.linger_us());
                }
            }
        }

        self.posts = posts;
        Ok(())
    }

    fn linger_us(&self) -> u64 {
        u64::try_from(self.limits.linger.as_micros()).unwrap_or(u64::MAX)
    }

    fn on_accepted(&mut self, accepted: Accepted, now: Now) {
        let Accepted {
            connection,
            socket,
            security,
        } = accepted;
        if socket.slot.unauthenticated.is_some() || socket.slot.is_for_nodes {
            self.pending_logins.push(connection, now);
        }
        let Ok(endpoint) = self.register(connection, socket) else {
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
        let connection = self.distributor.next_id();
        let endpoint = result.and_then(|socket| {
            self.register(connection, socket)
                .map_err(|error| error.to_string())
        });

        let input = match endpoint {
            Ok(endpoint) => Input::Connected {
                token,
                connection,
                endpoint,
            },
            Err(error) => Input::ConnectFailed { token, error },
        };
        self.machine.handle(input, now, &mut self.effects);
    }

    /// Starts polling a new socket.
    fn register(&mut self, ConnectionId(id): ConnectionId, socket: Socket) -> io::Result<Endpoint> {
        self.watch(id, Connection::new(socket.transport, socket.slot))?;
        Ok(socket.endpoint)
    }

    /// Adds a connection to the poll. This fails, and closes the socket, when the system is out of
    /// memory.
    fn watch(&mut self, id: u64, mut connection: Connection) -> io::Result<()> {
        let mailbox = &self.mailboxes[usize::from(self.shard.0)];
        connection
            .transport
            .register(self.poll.registry(), mailbox, Token(id as usize))?;

        // A handshake or another shard may have left input in the transport.
        enqueue(&mut self.ready, id, &mut connection);
        self.connections.insert(id, connection);
        Ok(())
    }

    /// Reads ready sockets in turn until the budget of the turn is used. Advances `now`.
    fn read(&mut self, now: &mut Now) {
        if self.ready.is_empty() {
            return;
        }

        let mut clock = Instant::now();
        let deadline = clock + TURN_TIME;
        let mut budget = TURN_BYTES;
        while budget > 0
            && clock < deadline
            && let Some(id) = self.ready.pop_front()
        {
            let length = self.read_one(id, budget, now);
            budget -= length;

            let started = std::mem::replace(&mut clock, Instant::now());
            if length > 0
                && let Some(connection) = self.connections.get_mut(&id)
            {
                connection.read_size.adapt(length, clock - started);
            }
        }
    }

    /// Takes the posts and the input that have arrived while the thread did not run, so that the
    /// machine's timers do not take their senders for silent.
    #[cold]
    fn read_after_pause(&mut self, now: &mut Now) -> io::Result<()> {
        let first_reset = self.ending.len();
        let mut events = Events::with_capacity(EVENTS);
        match self.poll.poll(&mut events, Some(Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => result?,
        }

        for event in &events {
            let Token(id) = event.token();
            let has_ended = self.ending.iter().any(|ending| ending.id == id as u64);
            if !has_ended {
                self.on_event(event);
            }
        }

        self.mailboxes[usize::from(self.shard.0)].take(&mut self.posts);
        *now = self.host.now();
        self.report_resets(first_reset, *now);
        self.handle_posts(*now)?;
        self.read(now);
        Ok(())
    }

    /// Reads once, at most `budget` bytes, and returns the number of bytes read.
    fn read_one(&mut self, id: u64, budget: usize, now: &mut Now) -> usize {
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

        let limit = connection.read_size.bytes().min(budget);
        let result = connection.transport.read(&mut self.buffer[..limit]);
        match result {
            Ok(length) if length > 0 => {
                match &mut connection.closing {
                    None => {
                        // The thread may have been paused since the last reading. A message must not
                        // be dated before it was sent, or it would come due or expire early.
                        *now = self.host.now();
                        let input = Input::Received {
                            connection: ConnectionId(id),
                            bytes: &self.buffer[..length],
                        };
                        self.machine.handle(input, *now, &mut self.effects);
                    }
                    Some(closing) => {
                        closing.dropped += length;
                        if closing.dropped > DROP_BYTES && !self.is_stopping {
                            self.connections.remove(&id);
                            return length;
                        }
                    }
                }
                enqueue(&mut self.ready, id, connection);
                return length;
            }
            // The end of the stream.
            Ok(_) => self.on_input_ended(id, None, *now),
            Err(error) if is_transient(&error) && connection.transport.has_input() => {
                enqueue(&mut self.ready, id, connection)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // All input has been read, so an earlier write error can now be reported.
                if let Some(how) = connection.broken.take() {
                    self.on_input_ended(id, Some(how), *now);
                }
            }
            Err(error) => self.on_input_ended(id, Some(packhorse_tls::explain(&error)), *now),
        }
        0
    }

    /// Handles the end of a connection's input, by its end of stream or by an error.
    fn on_input_ended(&mut self, id: u64, error: Option<String>, now: Now) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };

        connection.eof = true;
        let abort = error.is_some();
        match &mut connection.closing {
            None => {
                let socket = connection.transport.descriptor();
                let unsent = socket.map_or(0, |socket| self.host.unsent_bytes(socket));
                self.machine.discarded(ConnectionId(id), unsent);

                let how = connection.transport.relay_loss();
                let how = how.unwrap_or_else(|| error.map_or(Lost::Eof, Lost::Error));
                let abort = abort && how != Lost::RelayStopping;
                self.machine.handle(lost(id, how), now, &mut self.effects);
                self.ending.push(Ending { id, abort });
            }
            Some(closing) => {
                if abort || closing.shut {
                    self.connections.remove(&id);
                }
            }
        }
    }

    /// Carries out the effects that the machine has recorded in this turn.
    fn apply_effects(&mut self) {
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
                } => self.ending.push(Ending { id, abort: false }),
                Effect::Reading {
                    connection: ConnectionId(id),
                    paused,
                } => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.paused = paused;
                        if !paused {
                            enqueue(&mut self.ready, id, connection);
                        } else if connection.transport.relay_loss().is_some() {
                            self.mailboxes[usize::from(self.shard.0)].post(Post::Ready(id));
                        }
                    }
                }
                Effect::Connect {
                    token,
                    address,
                    tls,
                    encryption,
                } => {
                    let mailbox = Arc::clone(&self.mailboxes[usize::from(self.shard.0)]);
                    let slot = self.distributor.slot(&*self.host);
                    dial::start(token, address, tls, encryption, slot, mailbox);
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
                Effect::ShutdownProgress => self.host.shutdown_progressed(),
                Effect::Stopped => self.host.stopped(self.shard),
                Effect::StoreFailed { what } => self.host.store_failed(&what),
            }
        }
        self.effects = effects;

        for moved in self.machine.take_moves() {
            self.send_socket(moved);
        }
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
            let mut few = [IoSlice::new(&[]); FEW_SLICES];
            let mut many;
            let count = self.machine.output(ConnectionId(id), &mut few);
            let slices = if count < FEW_SLICES {
                &few[..count]
            } else {
                many = [IoSlice::new(&[]); SLICES];
                let count = self.machine.output(ConnectionId(id), &mut many);
                &many[..count]
            };
            if slices.iter().all(|slice| slice.is_empty())
                && !connection.transport.has_buffered_output()
            {
                return;
            }

            // The process may have been paused and replaced since the last write.
            if !self.host.may_serve() {
                self.close_all_if_suspended(self.host.now());
                // The connection is still there if the right to serve has returned meanwhile.
                return self.write(id);
            }

            match connection.transport.write(slices) {
                Ok(0) => {}
                Ok(n) => self.machine.written(ConnectionId(id), n),
                Err(error) => {
                    // The peer's earlier input is still valid, so read it before reporting the
                    // loss.
                    connection.broken = Some(error.to_string());
                    connection.paused = false;
                    enqueue(&mut self.ready, id, connection);
                }
            }
        }
    }

    /// Begins to close a connection. Its last output is copied, so that the machine can forget the
    /// connection.
    fn close(&mut self, id: u64, abort: bool, now: Now) {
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
            let length: usize = slices[..count].iter().map(|slice| slice.len()).sum();
            if length == 0 || abort || rest.len() + length > REST_BYTES {
                break;
            }
            for slice in &slices[..count] {
                rest.extend_from_slice(slice);
            }
            self.machine.written(ConnectionId(id), length);
        }

        if abort || connection.broken.is_some() {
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
        let deadline_us = now.mono_us + self.linger_us();
        self.lingering.push_back(Lingering {
            id,
            deadline_us,
            dropped: 0,
        });
        self.write_rest(id);
    }

    /// Continues a graceful close: writes the last output, shuts down the write side, and leaves
    /// the socket open until the peer's end of stream. Closing with unread input would send a
    /// reset, which can destroy the last output.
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
            if !self.host.may_serve() {
                self.connections.remove(&id);
                return;
            }
            let unwritten = &closing.rest[closing.written..];
            match connection.transport.write(&[IoSlice::new(unwritten)]) {
                Ok(n) => closing.written += n,
                Err(_) => {
                    self.connections.remove(&id);
                    return;
                }
            }
        }

        if !closing.shut {
            match connection.transport.shutdown() {
                Err(error) if is_transient(&error) => {}
                Ok(()) if !connection.eof => closing.shut = true,
                // Both directions have ended, or the socket has failed.
                _ => {
                    self.connections.remove(&id);
                }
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
#[inline]
fn enqueue(ready: &mut VecDeque<u64>, id: u64, connection: &mut Connection) {
    if connection.transport.has_input() && !connection.queued {
        connection.queued = true;
        ready.push_back(id);
    }
}
