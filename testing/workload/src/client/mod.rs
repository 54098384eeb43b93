//! Workload clients. Each uses one connection at a time, across broker restarts, and records its actions and
//! observations as specified in `docs/formats/history.md`.
//!
//! This module handles connecting, disconnecting, input and ticks. The submodules implement the roles.

mod browser;
mod consumer;
mod controller;
mod desk;
mod helper;
mod hostile;
mod intake;
mod manager;
mod outlet;
mod producer;
mod publisher;
mod replier;
mod requester;
mod scripted;
mod subscriber;
mod transactor;
mod visitor;
mod work;

use crate::Protocol;
use crate::books::{Books, queue_name};
use crate::connection::{Amqp, Amqp091, Connection, Core, Event, FailoverState, OpenWire, Stomp};
use crate::draw::Draw;
use crate::message::Press;
pub use browser::Browser;
pub use consumer::{Consumer, Use};
pub use controller::Tx;
pub use controller::{Branch, Said};
pub use desk::{Desk, Question, Subject, Verb};
pub use helper::{Board, Helper};
pub use hostile::Hostile;
pub use intake::{In, Manner};
pub use manager::Manager;
pub use outlet::Out;
use packhorse_client_core::{Login, Options};
pub use producer::Producer;
pub use publisher::Publisher;
pub use replier::Replier;
pub use requester::Rpc;
pub use scripted::Got;
pub use scripted::{Order, Scripted};
pub use subscriber::Subscriber;
pub use transactor::Transactor;
pub use visitor::Visitor;
pub(crate) use visitor::{Grouping, Routine};
pub use work::Work;

/// The default idle timeout of both clients and brokers.
pub const IDLE_MS: u32 = 3_000;

/// The interval between tick events in a history.
const TICK_US: u64 = 200_000;

/// A description of why a connection is no longer usable.
pub type Lost = String;

/// The names of a queue at the broker and in the history.
#[derive(Clone, Debug)]
pub struct Queue {
    /// The address.
    pub name: String,
    /// The name in the history.
    pub full: String,
}

impl Queue {
    /// Returns the queue of one of several brokers.
    pub fn new(host: usize, name: &str) -> Queue {
        Queue {
            name: name.to_owned(),
            full: queue_name(host, name),
        }
    }
}

/// The behavior of a client.
pub enum Role {
    /// Sends messages.
    Produce(Producer),
    /// Receives messages.
    Consume(Consumer),
    /// Violates AMQP.
    Annoy(Hostile),
    /// Browses a queue.
    Browse(Browser),
    /// Exchanges messages between temporary destinations, over AMQP.
    Reply(Replier),
    /// Sends or answers requests for a script, over AMQP.
    Rpc(Rpc),
    /// Works in local transactions.
    Transact(Box<Transactor>),
    /// Manages XA branches.
    Manage(Box<Manager>),
    /// Joins the branches of a manager, over AMQP.
    Help(Box<Helper>),
    /// Publishes to the topic.
    Publish(Box<Publisher>),
    /// Consumes from a subscription.
    Subscribe(Subscriber),
    /// Stays on a node of a cluster for a short time.
    Visit(Visitor),
    /// Follows the orders of a script.
    Script(Scripted),
}

impl Role {
    /// Returns the protocols that the role supports.
    pub fn protocols(&self) -> &'static [Protocol] {
        match self {
            Role::Consume(consumer) if consumer.takes_ordinary_messages() => &Protocol::ALL,
            Role::Produce(_)
            | Role::Browse(_)
            | Role::Transact(_)
            | Role::Publish(_)
            | Role::Subscribe(_) => &Protocol::ALL,
            Role::Manage(_) => Protocol::XA,
            // The AMQP client shares its container id, and a `failover:` client would hide redeliveries.
            Role::Visit(visitor) if visitor.routine.client_id.is_some() => {
                &[Protocol::OpenWire { failover: false }, Protocol::Stomp]
            }
            Role::Visit(_) => &[
                Protocol::Amqp,
                Protocol::OpenWire { failover: false },
                Protocol::Stomp,
            ],
            // An OpenWire join is indistinguishable from a start, so a late helper would begin a second branch.
            Role::Help(_)
            | Role::Consume(_)
            | Role::Annoy(_)
            | Role::Reply(_)
            | Role::Rpc(_)
            | Role::Script(_) => &[Protocol::Amqp],
        }
    }

    /// Returns whether the role also supports [`Protocol::Core`].
    pub fn speaks_core(&self) -> bool {
        self.protocols() == Protocol::ALL
    }

    /// Returns whether the role also supports [`Protocol::Amqp091`], which has no selectors or groups. The clients of
    /// the topic must all use it, or none.
    pub fn speaks_amqp091(&self) -> bool {
        self.speaks_core() && !matches!(self, Role::Browse(_))
    }

    /// Returns whether the role is a client of the topic.
    pub fn uses_topic(&self) -> bool {
        matches!(self, Role::Publish(_) | Role::Subscribe(_))
    }

    /// Returns the configured credit and unsettled deliveries of a consumer or a transactional client on `queue`.
    pub fn capacity(&self, queue: &str) -> u64 {
        let receivers = match self {
            Role::Consume(consumer) => &consumer.receivers,
            Role::Transact(transactor) => &transactor.work.receivers,
            Role::Manage(manager) => &manager.work.receivers,
            Role::Help(helper) => &helper.work.receivers,
            _ => return 0,
        };
        let links = receivers.iter().filter(|link| link.queue.name == queue);
        links
            .map(|link| u64::from(link.settings.credit) + link.settings.hold as u64)
            .sum()
    }

    /// Stops the role from starting new messages or transactions.
    pub fn wind_down(&mut self) {
        match self {
            Role::Produce(producer) => producer.wind_down(),
            Role::Transact(transactor) => transactor.wind_down(),
            Role::Manage(manager) => manager.wind_down(),
            Role::Publish(publisher) => publisher.wind_down(),
            _ => {}
        }
    }
}

/// The lifecycle stage of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The client is performing its role.
    Working,
    /// The client is shutting down gracefully.
    Leaving,
    /// The client is disconnected and does not reconnect.
    Gone,
}

/// The context of one step of a client.
pub struct Around<'a> {
    /// The monotonic time.
    pub now_us: u64,
    /// The histories.
    pub books: &'a mut Books,
    /// The index of the client's own history.
    pub book: usize,
    /// Builds messages.
    pub press: &'a mut Press,
    /// Unexpected errors, any of which must stop the run.
    pub wrong: &'a mut Vec<String>,
}

impl Around<'_> {
    fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// Records an event in the client's history at the current time.
    fn put(&mut self, event: &packhorse_history::Event<'_>) {
        self.books.put(self.book, event);
    }

    /// Records an event with an earlier timestamp from `Books::stamp`.
    fn put_at(&mut self, at_ns: u64, event: &packhorse_history::Event<'_>) {
        self.books.put_at(at_ns, self.book, event);
    }
}

/// A client's current connection.
struct ClientConnection {
    wire: Box<dyn Connection>,
    protocol: Protocol,
    /// One side has begun to close it.
    closing: bool,
    has_output: bool,
}

impl ClientConnection {
    /// Closes the connection gracefully.
    fn close(&mut self, around: &Around<'_>) -> Result<(), Lost> {
        self.closing = true;
        self.wire.close(around.now_ms())
    }

    /// Returns the AMQP connection. Panics if the client uses another protocol.
    fn amqp(&mut self) -> &mut Amqp {
        self.wire.amqp().expect("the client speaks AMQP")
    }
}

/// A client, whose state persists across its connections.
pub struct Person {
    /// The index of the client's history in [`Books`].
    pub book: usize,
    /// The broker that it connects to.
    pub host: usize,
    /// The client's behavior.
    pub role: Role,
    /// See [`Connection::missing_queues`]. The host creates them.
    pub missing_queues: Vec<String>,
    /// One of [`Role::protocols`]. It must not change after the first connection.
    pub protocol: Protocol,
    /// The idle timeout that it asks for.
    pub idle_ms: u32,
    /// The lifecycle stage.
    pub stage: Stage,
    conn: Option<ClientConnection>,
    /// The host's number for the current connection.
    pub stream: Option<usize>,
    /// The time of the next connection attempt.
    pub connects_at: Option<u64>,
    /// The client reads no input before this time.
    pub asleep_until: u64,
    /// The time of the next scheduled wakeup, maintained by the host.
    pub alarm_at: Option<u64>,
    draw: Draw,
    name: String,
    failover: Option<FailoverState>,
    ticked_at: u64,
}

impl Person {
    /// Returns a client that speaks AMQP. `number` must be unique in the run.
    pub fn new(
        seed: u64,
        number: usize,
        book: usize,
        host: usize,
        role: Role,
        connects_at: u64,
    ) -> Person {
        Person {
            book,
            host,
            role,
            missing_queues: Vec::new(),
            protocol: Protocol::Amqp,
            idle_ms: IDLE_MS,
            stage: Stage::Working,
            conn: None,
            stream: None,
            connects_at: Some(connects_at),
            asleep_until: 0,
            alarm_at: None,
            draw: Draw::new(seed, 100 + number as u64),
            name: format!("client-{number}"),
            failover: None,
            ticked_at: 0,
        }
    }

    /// Starts the protocol on a new connection. `stream` must differ from that of each earlier one.
    pub fn connect(&mut self, now_us: u64, stream: usize) {
        self.connects_at = None;
        self.stream = Some(stream);
        let now_ms = now_us / 1000;
        let idle_ms = self.idle_ms;
        let client_id = match &self.role {
            Role::Subscribe(subscriber) => Some(subscriber.name()),
            Role::Visit(visitor) => visitor.routine.client_id.map(String::from),
            _ => None,
        };

        let wire: Box<dyn Connection> = match self.protocol {
            Protocol::Amqp091 => Box::new(Amqp091::new(idle_ms, now_ms)),
            Protocol::Amqp => Box::new(Amqp::new(self.amqp_options(), now_ms)),
            Protocol::OpenWire { failover } => {
                let id = format!("ID:{}-{}", self.name, if failover { 0 } else { stream });
                Box::new(OpenWire::new(
                    id,
                    client_id.as_deref(),
                    failover.then(|| self.failover.take().unwrap_or_default()),
                    idle_ms,
                    now_ms,
                ))
            }
            Protocol::Core => Box::new(Core::new(
                format!("{}-{stream}", self.name),
                client_id,
                idle_ms,
                now_ms,
            )),
            Protocol::Stomp => Box::new(Stomp::new(client_id.as_deref(), idle_ms, now_ms)),
        };

        self.conn = Some(ClientConnection {
            wire,
            protocol: self.protocol,
            closing: false,
            has_output: true,
        });
    }

    fn amqp_options(&mut self) -> Options {
        Options {
            container_id: self.name.clone(),
            login: match self.draw.range(0, 4) {
                0 => Login::Bare,
                1 | 2 => Login::Anonymous,
                _ => Login::Plain {
                    user: "guest".into(),
                    password: "guest".into(),
                },
            },
            idle_timeout_ms: self.idle_ms,
            incoming_window: match self.draw.range(0, 9) {
                0 => 2,
                1 | 2 => 32,
                _ => 2048,
            },
            seed: self.draw.number(),
            commits: match &self.role {
                Role::Transact(transactor) => Some(transactor.commits()),
                Role::Script(scripted) => scripted.commits,
                _ => None,
            },
            ..Options::default()
        }
    }

    /// Returns whether the client has a connection.
    pub fn is_connected(&self) -> bool {
        self.conn.is_some()
    }

    /// Moves at most `limit` bytes for the broker to `out`.
    pub fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) {
        if let Some(conn) = &mut self.conn {
            conn.has_output = conn.wire.take_output(out, limit);
        }
    }

    /// Returns whether output remained after the latest [`Person::take_output`].
    pub fn has_output(&self) -> bool {
        self.conn.as_ref().is_some_and(|conn| conn.has_output)
    }

    /// Returns whether the host is to close the socket now.
    pub fn wants_close(&self) -> bool {
        self.conn
            .as_ref()
            .is_some_and(|conn| !conn.has_output && conn.wire.is_finished())
    }

    /// Makes the client close its connection gracefully and not reconnect.
    pub fn dismiss(&mut self) {
        if self.stage == Stage::Working {
            self.stage = if self.is_connected() {
                Stage::Leaving
            } else {
                Stage::Gone
            };
        }
    }

    /// Handles the loss of the connection, and schedules a reconnect unless the client has finished.
    pub fn lost(&mut self, around: &mut Around<'_>) {
        let Some(mut conn) = self.conn.take() else {
            return;
        };

        self.failover = conn.wire.take_failover_state();
        self.missing_queues = conn.wire.missing_queues();
        self.stream = None;
        self.asleep_until = 0;

        match &mut self.role {
            Role::Produce(producer) => producer.lost(around),
            Role::Consume(consumer) => consumer.lost(around),
            Role::Annoy(hostile) => hostile.lost(),
            Role::Browse(browser) => browser.lost(around),
            Role::Reply(_) | Role::Rpc(_) => {}
            Role::Transact(transactor) => transactor.lost(around),
            Role::Manage(manager) => manager.lost(around),
            Role::Help(helper) => helper.lost(around),
            Role::Publish(publisher) => publisher.lost(),
            Role::Subscribe(subscriber) => subscriber.lost(),
            Role::Visit(visitor) => visitor.lost(around),
            Role::Script(scripted) => scripted.lost(around),
        }

        let done = match &self.role {
            Role::Consume(consumer) => consumer.surveyed,
            // A script reconnects explicitly, as a new client.
            Role::Script(_) => true,
            Role::Produce(_)
            | Role::Annoy(_)
            | Role::Browse(_)
            | Role::Reply(_)
            | Role::Rpc(_)
            | Role::Transact(_)
            | Role::Manage(_)
            | Role::Help(_)
            | Role::Publish(_)
            | Role::Subscribe(_)
            | Role::Visit(_) => false,
        };

        if self.stage == Stage::Leaving || done {
            // No work remains, whether or not the connection closed gracefully.
            self.stage = Stage::Gone;
        } else {
            let wait = if conn.closing {
                self.draw.range(500, 60_000)
            } else {
                self.draw.range(1_000, 120_000)
            };
            self.connects_at = Some(around.now_us + wait);
        }
    }

    /// Handles bytes from the broker. After an error, the host must close the socket and call [`Person::lost`].
    pub fn receive(&mut self, bytes: &[u8], around: &mut Around<'_>) -> Result<(), Lost> {
        self.handle_events(bytes, around).map(drop)
    }

    /// Returns whether there was an event.
    fn handle_events(&mut self, mut bytes: &[u8], around: &mut Around<'_>) -> Result<bool, Lost> {
        let Some(conn) = &mut self.conn else {
            return Ok(false);
        };

        let mut has_event = false;
        loop {
            let next = conn.wire.next(&mut bytes, around.now_ms());
            // A protocol error is expected only by the client that violates the protocol.
            if let Some(failure) = next
                .as_ref()
                .err()
                .filter(|_| !matches!(self.role, Role::Annoy(_)))
            {
                around.wrong.push(format!("{}: {failure}", self.name));
            }

            let Some(event) = next? else {
                return Ok(has_event);
            };

            has_event = true;
            conn.closing |= matches!(event, Event::Closed { .. });
            match &mut self.role {
                Role::Produce(producer) => producer.on_event(conn, event, around),
                Role::Consume(consumer) => consumer.on_event(conn, event, around),
                Role::Annoy(_) => Ok(()),
                Role::Browse(browser) => browser.on_event(conn, event, around),
                Role::Reply(replier) => replier.on_event(conn, event, around),
                Role::Rpc(rpc) => rpc.on_event(conn, event),
                Role::Transact(transactor) => transactor.on_event(conn, event, around),
                Role::Manage(manager) => manager.on_event(conn, event, around),
                Role::Help(helper) => helper.on_event(conn, event, around),
                Role::Publish(publisher) => publisher.on_event(event, around),
                Role::Subscribe(subscriber) => subscriber.on_event(conn, event, around),
                Role::Visit(visitor) => visitor.on_event(conn, event, around),
                Role::Script(scripted) => scripted.on_event(conn, event, around),
            }?;
        }
    }

    /// Does what is due, which can add output. After an error, the host must close the socket and call
    /// [`Person::lost`].
    pub fn act(&mut self, around: &mut Around<'_>) -> Result<(), Lost> {
        if self.asleep_until > around.now_us {
            return Ok(());
        }
        self.tick(around);
        // A library answers some requests without the broker.
        while self.act_once(around)? && self.handle_events(&[], around)? {}
        self.conn
            .as_mut()
            .map_or(Ok(()), |conn| conn.wire.flush(around.now_ms()))
    }

    /// Returns whether the role could act.
    fn act_once(&mut self, around: &mut Around<'_>) -> Result<bool, Lost> {
        let Some(conn) = self
            .conn
            .as_mut()
            .filter(|conn| !conn.closing && conn.wire.is_open())
        else {
            return Ok(false);
        };

        let leaving = self.stage == Stage::Leaving;
        match &mut self.role {
            Role::Produce(producer) => producer.act(conn, leaving, around),
            Role::Consume(consumer) => consumer
                .act(conn, leaving, around)
                .map(|until| self.asleep_until = self.asleep_until.max(until)),
            Role::Annoy(hostile) => hostile.act(conn, leaving, around),
            Role::Browse(browser) => browser.act(conn, leaving, around),
            Role::Reply(replier) => replier.act(conn, leaving, around),
            Role::Rpc(rpc) => rpc.act(conn, leaving, around),
            Role::Transact(transactor) => transactor.act(conn, leaving, around),
            Role::Manage(manager) => manager.act(conn, leaving, around),
            Role::Help(helper) => helper.act(conn, leaving, around),
            Role::Publish(publisher) => publisher.act(conn, leaving, around),
            Role::Subscribe(subscriber) => subscriber.act(conn, leaving, around),
            Role::Visit(visitor) => visitor.act(conn, leaving, around),
            Role::Script(scripted) => scripted.act(conn, leaving, around),
        }
        .map(|()| true)
    }

    /// Returns whether the client picks a broker for each connection.
    pub fn roams(&self) -> bool {
        matches!(&self.role, Role::Consume(consumer) if consumer.roams)
    }

    /// Returns whether the client records ticks, which show in the history that it is reading.
    fn ticks(&self) -> bool {
        match &self.role {
            Role::Consume(_) | Role::Transact(_) | Role::Manage(_) | Role::Help(_) => true,
            Role::Script(scripted) => scripted.consumes(),
            Role::Produce(_)
            | Role::Annoy(_)
            | Role::Browse(_)
            | Role::Reply(_)
            | Role::Rpc(_)
            | Role::Publish(_)
            | Role::Subscribe(_)
            | Role::Visit(_) => false,
        }
    }

    fn tick(&mut self, around: &mut Around<'_>) {
        if around.now_us >= self.ticked_at + TICK_US && self.stage != Stage::Gone {
            self.ticked_at = around.now_us;
            if self.ticks() {
                around.put(&packhorse_history::Event::Tick);
            }
        }
    }

    /// Returns when the client must next act if no input arrives.
    pub fn next_at(&self, now_us: u64) -> Option<u64> {
        if self.stage == Stage::Gone {
            return None;
        }
        let tick = self.ticks().then_some(self.ticked_at + TICK_US);
        let Some(conn) = &self.conn else {
            return [self.connects_at, tick].into_iter().flatten().min();
        };

        if self.asleep_until > now_us {
            return Some(self.asleep_until);
        }
        let timer = conn.wire.deadline_ms().map(|ms| ms * 1000);
        let own = match &self.role {
            _ if conn.closing || !conn.wire.is_open() => None,
            Role::Produce(producer) => producer.next_at(),
            Role::Consume(consumer) => consumer.next_at(),
            Role::Annoy(hostile) => hostile.next_at(),
            Role::Browse(browser) => browser.next_at(),
            Role::Reply(replier) => replier.next_at(),
            Role::Rpc(_) => None,
            Role::Transact(transactor) => transactor.next_at(),
            Role::Manage(manager) => manager.next_at(),
            Role::Help(helper) => helper.next_at(),
            Role::Publish(publisher) => publisher.next_at(),
            Role::Subscribe(_) => None,
            Role::Visit(visitor) => Some(visitor.next_at()),
            Role::Script(_) => None,
        };

        // Work that is already due has been done or is waiting for input.
        [timer, own, tick]
            .into_iter()
            .flatten()
            .filter(|at| *at > now_us)
            .min()
    }

    /// Returns a short description of the client's state.
    pub fn state(&self) -> String {
        let line = match &self.conn {
            None => format!("connects at {:?}", self.connects_at),
            Some(conn) => format!("open {}, closing {}", conn.wire.is_open(), conn.closing),
        };
        let what = match &self.role {
            Role::Produce(_) => "produces",
            Role::Consume(_) => "consumes",
            Role::Annoy(_) => "annoys",
            Role::Browse(_) => "browses",
            Role::Reply(_) | Role::Rpc(_) => "replies",
            Role::Transact(_) => "has transactions",
            Role::Manage(_) => "manages branches",
            Role::Help(_) => "helps in branches",
            Role::Publish(_) => "publishes",
            Role::Subscribe(_) => "subscribes",
            Role::Visit(_) => "visits",
            Role::Script(_) => "does as it is told",
        };

        format!(
            "{what} over {} at {}, {:?}, {line}, {} in flight",
            self.protocol.name(),
            self.host,
            self.stage,
            self.in_flight()
        )
    }

    /// Returns the number of outstanding sends, deliveries and transactions.
    pub fn in_flight(&self) -> u64 {
        match &self.role {
            Role::Produce(producer) => producer.unconfirmed(),
            Role::Consume(consumer) => consumer.in_flight(),
            Role::Annoy(_)
            | Role::Browse(_)
            | Role::Reply(_)
            | Role::Rpc(_)
            | Role::Publish(_)
            | Role::Subscribe(_) => 0,
            Role::Transact(transactor) => transactor.in_flight(),
            Role::Manage(manager) => manager.in_flight(),
            Role::Help(helper) => helper.in_flight(),
            Role::Visit(visitor) => visitor.in_flight(),
            Role::Script(scripted) => scripted.in_flight(),
        }
    }

    /// Returns whether the client has finished its work. Always true for open-ended roles, such as consumers.
    pub fn is_done(&self) -> bool {
        match &self.role {
            Role::Produce(producer) => producer.is_done(),
            Role::Consume(_) | Role::Annoy(_) | Role::Browse(_) | Role::Reply(_) | Role::Rpc(_) => {
                true
            }
            Role::Transact(transactor) => transactor.is_done(),
            Role::Manage(manager) => manager.is_done(),
            Role::Help(helper) => helper.is_done(),
            Role::Publish(publisher) => publisher.is_done(),
            Role::Subscribe(_) | Role::Visit(_) => true,
            Role::Script(scripted) => scripted.is_answered(),
        }
    }
}
