//! A worker process: either the feeder, which sends all origins in transactions, or a transformer, which forwards
//! messages. Its commits are numbered. If a commit's reply is lost, the worker or its next incarnation queries the
//! outcome before it does anything else.
//!
//! It writes its own coordinator requests, because the commit tokens of `packhorse-client` do not outlive the process.

use super::super::clock::now_ns;
use super::super::history::HistoryWriter;
use super::super::message::{Encoder, Kind, Seen};
use super::super::orders::{self, Order, Orders};
use super::book::Book;
use super::{IN, OUT};
use crate::Random;
use crate::wire::{Broken, Wire, misuse};
use packhorse_client_core::codec::Discharge;
use packhorse_client_core::transaction::{Request, Response, TxCommit, TxOutcome, TxStatus};
use packhorse_client_core::{
    Client, Commits, ControllerOptions, Decision, Event as ClientEvent, Joiner, LinkId, Options,
    Piece, ReceiverOptions, SenderOptions, SenderSettleMode, SessionId, Verdict, broker_id,
    response,
};
use packhorse_history::{Event, MessageId};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Pause between two attempts to connect.
const RETRY: Duration = Duration::from_millis(3);
/// Maximum wait for input in one turn, and the timeout for a reply.
const TURN: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of messages that a transformer forwards in one transaction.
const MAX_BATCH: usize = 24;
const CREDIT: u32 = 100;
/// One transaction in this many is rolled back on purpose.
const ROLLBACK_ONE_IN: usize = 12;
/// Minimum interval between two ticks in the history.
const TICK_NS: u64 = 50_000_000;
/// Maximum number of incarnations of a worker, and of transactions in each.
const MAX_INCARNATIONS: u32 = 400;
const TRANSACTIONS_PER_INCARNATION: u64 = 1_000_000;

/// The job of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Sends all origins.
    Feeder,
    /// Consumes messages and forwards them.
    Transformer,
}

/// The command line of a worker.
#[derive(Clone, Debug, clap::Args)]
pub struct WorkerOptions {
    /// The worker's job
    #[arg(long)]
    pub role: Role,
    /// The worker's index
    #[arg(long)]
    pub number: u32,
    /// The number of earlier incarnations of this worker
    #[arg(long)]
    pub life: u32,
    /// The broker's address
    #[arg(long)]
    pub to: SocketAddr,
    /// The run's id, as used in bodies and histories
    #[arg(long)]
    pub run: u64,
    /// The seed for the worker's random choices
    #[arg(long)]
    pub seed: u64,
    /// The history file to write
    #[arg(long)]
    pub history: PathBuf,
    /// The commit log, shared by all incarnations of this worker
    #[arg(long)]
    pub book: PathBuf,
    /// The total number of origins
    #[arg(long)]
    pub origins: u64,
}

/// Why the work on a connection ended early.
enum End {
    /// The connection was lost, and the worker will reconnect.
    Lost,
    /// The worker cannot continue, for this reason.
    Failed(String),
}

impl From<Broken> for End {
    fn from(broken: Broken) -> End {
        match broken {
            Broken::Lost(_) | Broken::Closed { .. } => End::Lost,
            Broken::Refused(why) => End::Failed(why),
        }
    }
}

impl From<String> for End {
    fn from(why: String) -> End {
        End::Failed(why)
    }
}

/// A received message that is not yet part of a transaction.
#[derive(Clone, Copy, Debug)]
struct Got {
    delivery: u32,
    message: MessageId,
    origin: u64,
}

/// The messages and replies received in earlier turns.
#[derive(Default)]
struct Inbox {
    got: VecDeque<Got>,
    joiner: Joiner,
    /// The token of the request whose reply is awaited. The next field holds that reply.
    waits: u64,
    answer: Option<Reply>,
    consumer: u32,
    run: u64,
}

/// A reply from the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Declared(Vec<u8>),
    Accepted,
    Rejected(String),
    Status(TxOutcome),
    Other,
}

impl Inbox {
    fn take(
        &mut self,
        client: &Client,
        event: ClientEvent<'_>,
        writer: &mut HistoryWriter,
    ) -> Result<(), Broken> {
        match event {
            ClientEvent::Message(transfer) => {
                let Some(bytes) = self.joiner.push(&transfer) else {
                    return Ok(());
                };

                let seen @ Seen {
                    message, origin, ..
                } = Seen::of(self.run, bytes);
                writer
                    .put(now_ns(), &seen.event(self.consumer, IN))
                    .map_err(Broken::Refused)?;

                let origin =
                    origin.ok_or_else(|| Broken::Refused(format!("{message} has no origin")))?;
                self.got.push_back(Got {
                    delivery: transfer.delivery_id,
                    message,
                    origin,
                });
            }
            ClientEvent::Outcomes { state } => {
                for outcome in client.outcomes() {
                    if outcome.token == self.waits && outcome.state != Decision::Transactional {
                        self.answer = Some(match response(state.as_ref()) {
                            Response::Declared(id) => Reply::Declared(id.to_vec()),
                            Response::Accepted => Reply::Accepted,
                            Response::Rejected(error) => Reply::Rejected(
                                error.map_or(String::new(), |error| error.condition.to_owned()),
                            ),
                            Response::Status(outcome) => Reply::Status(outcome),
                            Response::Result(_) | Response::Other => Reply::Other,
                        });
                    } else if outcome.state == Decision::Rejected {
                        return Err(Broken::Refused(format!(
                            "a message in a transaction is refused: {state:?}"
                        )));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

struct Worker<'a> {
    options: &'a WorkerOptions,
    random: Random,
    writer: HistoryWriter,
    book: Book,
    orders: Orders,
    encoder: Encoder,
    /// Combines the worker's index and incarnation. The ids of its links and transactions are derived from it.
    base: u32,
    links: u32,
    txs: u64,
    must_exit: bool,
    ticked_at: u64,
    /// The last transaction for which `CommitUnknown` was recorded.
    unknown: Option<u64>,
    /// The history id of the attached consuming link.
    consumer: Option<u32>,
}

/// An open connection and its links.
struct Open {
    wire: Wire,
    session: SessionId,
    control: LinkId,
    out: LinkId,
    producer: u32,
    sequence: u64,
    broker: [u8; 16],
    inbox: Inbox,
    tokens: u64,
}

/// Runs a worker until its work is done or it is told to exit. Returns an error if it cannot continue.
pub fn work(options: &WorkerOptions) -> Result<(), String> {
    if options.life >= MAX_INCARNATIONS {
        return Err(format!(
            "worker {} has no life {}",
            options.number, options.life
        ));
    }

    let name = format!("{:?}-{}-{}", options.role, options.number, options.life).to_lowercase();
    let mut worker = Worker {
        options,
        random: Random::new(options.seed),
        writer: HistoryWriter::begin(&options.history, &name, options.run)?,
        book: Book::open(&options.book)?,
        orders: Orders::default(),
        encoder: Encoder::default(),
        base: options.number * MAX_INCARNATIONS + options.life,
        links: 0,
        txs: 0,
        must_exit: false,
        ticked_at: 0,
        unknown: None,
        consumer: None,
    };

    loop {
        match worker.connection(&name) {
            Err(End::Lost) => {
                if let Some(consumer) = worker.consumer.take() {
                    let gone = Event::Detach {
                        consumer,
                        orderly: false,
                        confirmed: false,
                    };
                    worker.writer.record(&gone)?;
                }

                // Record the unknown outcome only once, however many attempts to connect fail.
                let open = worker.book.open.and_then(|asked| asked.tx);
                if let Some(tx) = open.filter(|_| worker.unknown != open) {
                    worker.unknown = open;
                    worker.writer.record(&Event::CommitUnknown { tx })?;
                }

                orders::wait(RETRY);
                worker.listen()?;
            }
            Ok(()) => return worker.writer.record(&Event::End),
            Err(End::Failed(why)) => return Err(why),
        }
    }
}

impl Worker<'_> {
    fn listen(&mut self) -> Result<(), String> {
        if let Some(order) = self.orders.next()? {
            self.must_exit |= order == Order::End;
        }
        Ok(())
    }

    fn link_number(&mut self) -> u32 {
        self.links += 1;
        // Allow only 1,000 links per incarnation, so that the id fits in a u32.
        self.base * 1_000 + self.links
    }

    fn tx_number(&mut self) -> u64 {
        self.txs += 1;
        u64::from(self.base) * TRANSACTIONS_PER_INCARNATION + self.txs
    }

    /// Returns the client's session id, which is the same for all incarnations.
    fn session(&self) -> [u8; 16] {
        let mut session = [0; 16];
        session[..8].copy_from_slice(&self.options.run.to_be_bytes());
        session[8..12].copy_from_slice(&self.options.number.to_be_bytes());
        session[15] = 1;
        session
    }

    fn connection(&mut self, name: &str) -> Result<(), End> {
        let commits = Some(Commits {
            session: self.session(),
            next: self.book.next,
        });
        let options = Options {
            container_id: name.into(),
            commits,
            ..Options::default()
        };

        let mut broker = None;
        let (mut wire, session) =
            Wire::open_with(self.options.to, options, |open| broker = broker_id(open))?;
        let broker =
            broker.ok_or_else(|| End::Failed("the broker does not say which one it is".into()))?;
        let control = wire.client.controller(
            session,
            &ControllerOptions {
                name: "control",
                xa: false,
                token: 0,
            },
        );

        let address = if self.options.role == Role::Feeder {
            IN
        } else {
            OUT
        };
        let sender = SenderOptions {
            name: "out",
            address: Some(address),
            settle: SenderSettleMode::Unsettled,
            token: 1,
        };

        let out = wire.client.sender(session, &sender).map_err(misuse)?;
        let producer = self.link_number();
        let control = control.map_err(misuse)?;
        let inbox = Inbox {
            run: self.options.run,
            ..Inbox::default()
        };
        let mut open = Open {
            wire,
            session,
            control,
            out,
            producer,
            sequence: 0,
            broker,
            inbox,
            tokens: 0,
        };

        self.resolve(&mut open)?;
        if self.book.committed.is_none() {
            // Register the session with an empty commit, before any real commit depends on it.
            self.transaction(&mut open, &[], None)?;
        }
        match self.options.role {
            Role::Feeder => self.feed(&mut open)?,
            Role::Transformer => self.transform(&mut open)?,
        }

        // An error in the close is irrelevant, because all replies have arrived.
        let _ = open.wire.close();
        Ok(())
    }

    /// Writes, and reads briefly. Flushes the history first, so that actions are recorded before their bytes are sent.
    fn turn(&mut self, open: &mut Open) -> Result<(), End> {
        self.writer.flush()?;
        let inbox = &mut open.inbox;
        let writer = &mut self.writer;
        open.wire
            .turn(TURN, |client, event| inbox.take(client, event, writer))?;
        Ok(())
    }

    fn ask(&mut self, open: &mut Open, request: &Request<'_>) -> Result<Reply, End> {
        let until = Instant::now() + TIMEOUT;
        while !open.wire.client.sendable(open.control) {
            self.turn(open)?;
            if Instant::now() > until {
                return Err(End::Failed(
                    "no credit from the coordinator for a minute".into(),
                ));
            }
        }

        open.tokens += 1;
        // Requests use even tokens, and messages use odd ones.
        open.inbox.waits = open.tokens * 2;
        open.inbox.answer = None;
        open.wire
            .client
            .request(open.control, open.inbox.waits, request)
            .map_err(misuse)?;

        loop {
            if let Some(reply) = open.inbox.answer.take() {
                return Ok(reply);
            }
            if Instant::now() > until {
                return Err(End::Failed(format!(
                    "no answer to {request:?} for a minute"
                )));
            }
            self.turn(open)?;
        }
    }

    /// Queries and logs the outcome of the commit whose reply was lost, if there is one.
    fn resolve(&mut self, open: &mut Open) -> Result<(), End> {
        let Some(asked) = self.book.open else {
            return Ok(());
        };

        let broker = open.broker;
        let session = self.session();
        let reply = self.ask(
            open,
            &Request::TxStatus(TxStatus {
                broker,
                session,
                counter: asked.counter,
            }),
        )?;

        let committed = match (reply, asked.tx) {
            (Reply::Status(TxOutcome::Committed), _) => true,
            (Reply::Status(TxOutcome::RolledBack), _) => false,
            // The broker does not know the session if its first, empty commit was lost.
            (Reply::Status(TxOutcome::Expired), None) => false,
            (reply, _) => return Err(End::Failed(format!("what became of {asked:?}: {reply:?}"))),
        };
        self.record_outcome(committed)?;
        Ok(())
    }

    fn record_outcome(&mut self, committed: bool) -> Result<(), String> {
        if let Some(tx) = self.book.open.and_then(|asked| asked.tx) {
            let event = if committed {
                Event::CommitOk { tx }
            } else {
                Event::RollbackOk { tx }
            };
            self.writer.record(&event)?;
        }
        self.book.learn(committed)
    }

    /// Runs one transaction that sends `origins` and acknowledges the messages in `took`, which arrived on the given
    /// link.
    fn transaction(
        &mut self,
        open: &mut Open,
        origins: &[u64],
        took: Option<(LinkId, &[Got])>,
    ) -> Result<(), End> {
        // An empty transaction is not recorded in the history, so it has no number.
        let mut tx = None;
        if !origins.is_empty() {
            let number = self.tx_number();
            let begin = Event::TxBegin {
                tx: number,
                xid: None,
                broker: None,
            };
            self.writer.put(now_ns(), &begin)?;
            tx = Some(number);
        }

        let txn = match self.ask(open, &Request::Declare)? {
            Reply::Declared(txn) => txn,
            reply => return Err(End::Failed(format!("{reply:?} to a declare"))),
        };

        if let Some((link, deliveries)) = took
            && let Some(consumer) = self.consumer
        {
            for got in deliveries {
                let ack = Event::Ack {
                    message: got.message,
                    consumer,
                    confirmed: false,
                    tx,
                };
                self.writer.put(now_ns(), &ack)?;
                let client = &mut open.wire.client;
                client
                    .settle_in(&txn, link, got.delivery, Verdict::Accept)
                    .map_err(misuse)?;
            }
        }
        for origin in origins {
            self.send(open, &txn, tx, *origin)?;
        }

        if let Some(tx) = tx
            && self.random.below(ROLLBACK_ONE_IN) == 0
        {
            return self.roll_back(open, &txn, tx);
        }
        let next_origin = origins.last().map_or(self.book.origins(), |last| last + 1);
        self.commit(open, &txn, tx, next_origin)
    }

    fn roll_back(&mut self, open: &mut Open, txn_id: &[u8], tx: u64) -> Result<(), End> {
        let request = Request::Discharge(Discharge { txn_id, fail: true });
        let reply = self.ask(open, &request)?;
        if reply != Reply::Accepted {
            return Err(End::Failed(format!("{reply:?} to a rollback")));
        }

        self.writer.put(now_ns(), &Event::RollbackOk { tx })?;
        Ok(())
    }

    /// Sends a named commit. Notes it in the book first, so that a later process can ask for its outcome.
    fn commit(
        &mut self,
        open: &mut Open,
        txn_id: &[u8],
        tx: Option<u64>,
        next_origin: u64,
    ) -> Result<(), End> {
        let counter = self.book.ask(tx, next_origin)?;
        if let Some(tx) = tx {
            self.writer.put(now_ns(), &Event::CommitSent { tx })?;
        }

        let request = Request::TxCommit(TxCommit {
            txn_id,
            broker: open.broker,
            session: self.session(),
            counter,
        });
        match self.ask(open, &request)? {
            Reply::Accepted => self.record_outcome(true)?,
            Reply::Rejected(why) if why.starts_with("amqp:transaction:") => {
                self.record_outcome(false)?
            }
            reply => return Err(End::Failed(format!("{reply:?} to a commit"))),
        }
        Ok(())
    }

    fn send(
        &mut self,
        open: &mut Open,
        txn: &[u8],
        tx: Option<u64>,
        origin: u64,
    ) -> Result<(), End> {
        let message = MessageId::new(open.producer, open.sequence);
        open.sequence += 1;
        let kind = Kind {
            size: 40 + self.random.below(400),
            persistent: true,
            priority: 4,
        };

        let queue = if self.options.role == Role::Feeder {
            IN
        } else {
            OUT
        };
        let (bytes, crc) = self
            .encoder
            .encode_about(self.options.run, message, kind, Some(origin));
        let bytes = bytes.to_vec();
        let until = Instant::now() + TIMEOUT;

        while !open.wire.client.sendable(open.out) || !open.wire.client.fits(open.out, bytes.len())
        {
            self.turn(open)?;
            if Instant::now() > until {
                return Err(End::Failed(format!("no credit from {queue} for a minute")));
            }
        }

        let event = Event::Send {
            message,
            queue,
            size_bytes: kind.size as u32,
            crc,
            persistent: true,
            ttl_ms: 0,
            delay_ms: 0,
            priority: kind.priority,
            tx,
        };

        self.writer.put(now_ns(), &event)?;
        let token = message.sequence * 2 + 1;
        open.wire
            .client
            .send_in(txn, open.out, token, false, &[Piece::Copy(&bytes)])
            .map_err(misuse)?;
        Ok(())
    }

    fn feed(&mut self, open: &mut Open) -> Result<(), End> {
        while self.book.origins() < self.options.origins {
            self.listen()?;
            let first = self.book.origins();
            let last =
                (first + 1 + self.random.below(4 * MAX_BATCH) as u64).min(self.options.origins);
            let origins: Vec<u64> = (first..last).collect();
            self.transaction(open, &origins, None)?;
        }
        Ok(())
    }

    fn transform(&mut self, open: &mut Open) -> Result<(), End> {
        let consumer = self.link_number();
        let at = now_ns();
        let attach = Event::Attach {
            consumer,
            queue: IN,
            presettled: false,
            filtered: false,
        };
        let credit = Event::Credit {
            consumer,
            credit: CREDIT,
        };
        self.writer.put(at, &attach)?;
        self.writer.put(at, &credit)?;

        let receiver = ReceiverOptions {
            name: "in",
            address: IN,
            presettled: false,
            credit: CREDIT,
            token: 2,
        };
        let client = &mut open.wire.client;
        let link = client.receiver(open.session, &receiver).map_err(misuse)?;
        self.consumer = Some(consumer);
        open.inbox.consumer = consumer;

        loop {
            self.listen()?;
            let now = now_ns();
            if now - self.ticked_at >= TICK_NS {
                self.ticked_at = now;
                self.writer.put(now, &Event::Tick)?;
            }

            if open.inbox.got.is_empty() {
                if self.must_exit {
                    self.writer.record(&Event::Detach {
                        consumer,
                        orderly: true,
                        confirmed: false,
                    })?;
                    self.consumer = None;
                    return Ok(());
                }
                self.turn(open)?;
            } else {
                let count = open.inbox.got.len().min(1 + self.random.below(MAX_BATCH));
                let took: Vec<Got> = open.inbox.got.drain(..count).collect();
                let origins: Vec<u64> = took.iter().map(|got| got.origin).collect();
                self.transaction(open, &origins, Some((link, &took)))?;
            }

            if open.wire.client.credit(link) <= CREDIT / 2 {
                self.writer.put(now_ns(), &credit)?;
                open.wire.client.grant(link, CREDIT).map_err(misuse)?;
            }
        }
    }
}
