//! A blocking client on a connection of `packhorse-workload`, for tests that choose the order of each step. It starts,
//! uses, prepares and decides branches, and commits local transactions.
//!
//! It does not check replies; the tests do. A branch is identified by its global id, because the format id and
//! qualifier are constant.

use crate::books;
use crate::wire::Broken;
use packhorse_client_core::codec::{Discharge, Outcome};
use packhorse_client_core::transaction::{
    Request, TxCommit, TxOutcome, TxStatus, XaRecover, XaXid,
};
use packhorse_client_core::{Commits, Decision, Options, Verdict};
use packhorse_history::MessageId;
use packhorse_workload::client::{Said, Verb};
use packhorse_workload::connection::{Amqp, Connection, Event, OpenWire, Receiver};
use packhorse_workload::message::{Outgoing, Shape};
use rustix::net::sockopt::set_socket_linger;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Timeout for a reply.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for input in one turn.
const TURN: Duration = Duration::from_millis(20);
const BUFFER_BYTES: usize = 256 << 10;
const FORMAT: i32 = 1;
const QUALIFIER: &[u8] = b"b";
/// The producer id in the bodies that a [`Manager`] sends.
const PRODUCER: u32 = 7;
/// The default size of those bodies.
const SIZE: usize = 100;

/// A reply from the coordinator, or the outcome of a send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The id of the transaction that was declared or started.
    Declared(Vec<u8>),
    /// The request or message was accepted.
    Accepted,
    /// The request or message was rejected with this condition.
    Rejected(String),
    /// The message was accepted into a transaction.
    Staged,
    /// An XA return code.
    Code(i32),
    /// The outcome of an earlier commit.
    Status(TxOutcome),
}

/// A received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Got {
    /// The link on which it arrived.
    pub link: u64,
    /// The delivery id.
    pub delivery: u32,
    /// The message number from its body.
    pub number: u64,
    /// The number of earlier deliveries, from the message header.
    pub deliveries: u32,
}

/// The replies and messages that have arrived and have not been taken yet.
#[derive(Debug, Default)]
struct Inbox {
    /// `Some` once the connection is open, with the broker's id if the protocol has one.
    broker: Option<[u8; 16]>,
    /// The tokens of the unanswered requests on each link to the coordinator, oldest first.
    asked: BTreeMap<u64, VecDeque<u64>>,
    answers: BTreeMap<u64, Answer>,
    /// The global ids on the last page of `recover`.
    page: Vec<String>,
    more: bool,
    messages: Vec<Got>,
    /// Links whose drain has completed.
    drained: BTreeSet<u64>,
    settled: BTreeSet<u32>,
}

impl Inbox {
    fn take(&mut self, event: Event) -> Result<(), Broken> {
        match event {
            Event::Opened { broker } => self.broker = Some(broker.unwrap_or_default()),
            Event::Outcome {
                sequence,
                decision,
                reason,
                ..
            } => {
                let answer = match decision {
                    Decision::Accepted => Answer::Accepted,
                    Decision::Transactional => Answer::Staged,
                    _ => Answer::Rejected(reason),
                };
                self.answers.insert(sequence, answer);
            }
            Event::Answer { link, said } => {
                let token = self.asked.entry(link).or_default().pop_front();
                let answer = self.read(said);
                if let Some(token) = token {
                    self.answers.insert(token, answer);
                }
            }
            Event::Delivered(delivery) => {
                let (_, number) = books::read_body(delivery.body()).map_err(Broken::Refused)?;
                self.messages.push(Got {
                    link: delivery.link,
                    delivery: delivery.number,
                    number,
                    deliveries: delivery.count,
                });
            }
            Event::Drained { link } => {
                self.drained.insert(link);
            }
            Event::Confirmed { delivery, .. } => {
                self.settled.insert(delivery);
            }
            Event::LinkEnded { link, error } => {
                return Err(Broken::Refused(format!("link {link}: {error:?}")));
            }
            Event::SessionEnded { error } => {
                return Err(Broken::Refused(format!("session: {error:?}")));
            }
            Event::Closed { error } => {
                return Err(Broken::Closed {
                    condition: None,
                    why: error.unwrap_or_default(),
                });
            }
            Event::Attached { .. }
            | Event::Arriving { .. }
            | Event::Retained(_)
            | Event::Poisoned(_) => {}
        }
        Ok(())
    }

    fn read(&mut self, said: Said) -> Answer {
        match said {
            Said::Declared(id) => Answer::Declared(id),
            Said::Done => Answer::Accepted,
            Said::Refused(condition) => Answer::Rejected(condition),
            Said::Code(code, branches, more) => {
                self.more = more;
                self.page.extend(
                    branches
                        .iter()
                        .map(|branch| String::from_utf8_lossy(&branch.global).into_owned()),
                );
                Answer::Code(code)
            }
            Said::Became(outcome) => Answer::Status(outcome),
        }
    }
}

/// A connection that acts as both application and transaction manager.
pub struct Manager {
    wire: Box<dyn Connection>,
    socket: TcpStream,
    start: Instant,
    control: u64,
    commits: Option<Commits>,
    inbox: Inbox,
    next: u64,
    senders: BTreeMap<String, u64>,
}

fn lost(error: io::Error) -> Broken {
    Broken::Lost(error.to_string())
}

impl Manager {
    /// Connects over AMQP, and attaches a link to the coordinator.
    pub fn open(to: SocketAddr, name: &str) -> Result<Manager, Broken> {
        Manager::open_as(to, name, None)
    }

    /// Like [`Manager::open`], with a session id under which commits are numbered.
    pub fn open_as(
        to: SocketAddr,
        name: &str,
        commits: Option<Commits>,
    ) -> Result<Manager, Broken> {
        let options = Options {
            container_id: name.into(),
            commits,
            ..Options::default()
        };
        Manager::connect(to, Box::new(Amqp::new(options, 0)), commits)
    }

    /// Connects over OpenWire, which has no XA flags, branch timeouts, named commits or drain.
    pub fn open_openwire(to: SocketAddr) -> Result<Manager, Broken> {
        let id = format!("ID:manager-{}", crate::harness::now_ns());
        Manager::connect(
            to,
            Box::new(OpenWire::new(id, None, None, TIMEOUT.as_millis() as u32, 0)),
            None,
        )
    }

    fn connect(
        to: SocketAddr,
        wire: Box<dyn Connection>,
        commits: Option<Commits>,
    ) -> Result<Manager, Broken> {
        let socket = TcpStream::connect(to).map_err(lost)?;
        // A full broker stops reading, so writes need a timeout too.
        socket
            .set_nodelay(true)
            .and(socket.set_write_timeout(Some(TIMEOUT)))
            .map_err(lost)?;

        let start = Instant::now();
        let inbox = Inbox::default();
        let senders = BTreeMap::new();
        let mut manager = Manager {
            wire,
            socket,
            start,
            control: 0,
            commits,
            inbox,
            next: 1,
            senders,
        };

        manager.until("the login", |manager| manager.inbox.broker.is_some())?;
        manager
            .wire
            .open_coordinator(0, true)
            .map_err(Broken::Refused)?;
        Ok(manager)
    }

    /// Attaches another link to the coordinator, which is a separate XA thread of control, and sends later requests on
    /// it. Returns the previous link.
    pub fn another_control(&mut self) -> Result<u64, Broken> {
        let link = self.token();
        self.wire
            .open_coordinator(link, true)
            .map_err(Broken::Refused)?;
        Ok(std::mem::replace(&mut self.control, link))
    }

    /// Sends later requests on this link to the coordinator. Returns the previous link.
    pub fn control(&mut self, link: u64) -> u64 {
        std::mem::replace(&mut self.control, link)
    }

    fn token(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Writes all pending output.
    pub fn write(&mut self) -> Result<(), Broken> {
        self.wire.flush(self.now_ms()).map_err(Broken::Lost)?;
        let mut bytes = Vec::new();
        let mut has_more = true;
        while has_more {
            bytes.clear();
            has_more = self.wire.take_output(&mut bytes, BUFFER_BYTES);
            match self.socket.write_all(&bytes) {
                // The broker's last frames can still be read, so this is not an error yet.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
                result => result.map_err(lost)?,
            }
        }
        Ok(())
    }

    /// Resets the TCP connection without sending a close.
    pub fn reset(self) {
        // If this fails, the socket is closed in the usual way.
        let _ = set_socket_linger(&self.socket, Some(Duration::ZERO));
    }

    /// Writes, and reads for at most `timeout`. The end of a link, the session or the connection is an error.
    pub fn turn(&mut self, timeout: Duration) -> Result<(), Broken> {
        self.write()?;
        self.socket
            .set_read_timeout(Some(timeout.max(Duration::from_millis(1))))
            .map_err(lost)?;

        let mut buffer = vec![0; BUFFER_BYTES];
        match self.socket.read(&mut buffer) {
            Ok(0) => Err(Broken::Lost("the broker closed the socket".into())),
            Ok(length) => self.take_events(&buffer[..length]),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock
                        | io::ErrorKind::TimedOut
                        | io::ErrorKind::Interrupted
                ) =>
            {
                Ok(())
            }
            Err(error) => Err(lost(error)),
        }
    }

    fn take_events(&mut self, mut input: &[u8]) -> Result<(), Broken> {
        let now_ms = self.now_ms();
        let mut result = Ok(());
        while let Some(event) = self
            .wire
            .next(&mut input, now_ms)
            .map_err(Broken::Refused)?
        {
            // Prefer the error of a closed connection to those of the links that ended with it.
            result = match self.inbox.take(event) {
                closed @ Err(Broken::Closed { .. }) => closed,
                other => result.and(other),
            };
        }
        result
    }

    fn until(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Manager) -> bool,
    ) -> Result<(), Broken> {
        let until = Instant::now() + TIMEOUT;
        while !done(self) {
            if Instant::now() > until {
                return Err(Broken::Lost(format!(
                    "{what}: not after {} s",
                    TIMEOUT.as_secs()
                )));
            }
            self.turn(TURN)?;
        }
        Ok(())
    }

    /// Sends a request without waiting for the reply, and returns its token.
    pub fn ask(&mut self, request: &Request<'_>) -> Result<u64, Broken> {
        let control = self.control;
        let token = self.token();
        self.until("credit of the coordinator", |manager| {
            manager.wire.can_send(control)
        })?;
        self.wire
            .request(control, request)
            .map_err(Broken::Refused)?;
        self.inbox
            .asked
            .entry(control)
            .or_default()
            .push_back(token);
        self.write()?;

        // The OpenWire client answers a start locally, so the reply may already be there.
        self.take_events(&[])?;
        Ok(token)
    }

    /// Waits for the reply with this token.
    pub fn answer(&mut self, token: u64) -> Result<Answer, Broken> {
        self.until("an answer", |manager| {
            manager.inbox.answers.contains_key(&token)
        })?;
        Ok(self.inbox.answers.remove(&token).expect("it is there"))
    }

    fn request(&mut self, request: &Request<'_>) -> Result<Answer, Broken> {
        let token = self.ask(request)?;
        self.answer(token)
    }

    fn code(&mut self, request: &Request<'_>) -> Result<i32, Broken> {
        match self.request(request)? {
            Answer::Code(code) => Ok(code),
            other => Err(Broken::Refused(format!("{other:?} to {request:?}"))),
        }
    }

    /// Starts, joins or resumes a branch. Returns the transaction id, or the XA error code.
    pub fn start(
        &mut self,
        branch: &str,
        flags: u32,
        timeout: u64,
    ) -> Result<Result<Vec<u8>, i32>, Broken> {
        match self.request(&request(
            branch,
            Verb::Start {
                flags,
                timeout_ms: timeout,
            },
        ))? {
            Answer::Declared(id) => Ok(Ok(id)),
            Answer::Code(code) => Ok(Err(code)),
            other => Err(Broken::Refused(format!("{other:?} to a start"))),
        }
    }

    /// Starts a new branch, and returns its transaction id.
    pub fn begin(&mut self, branch: &str) -> Result<Vec<u8>, Broken> {
        self.start(branch, 0, 0)?
            .map_err(|code| Broken::Refused(format!("{branch} does not start: {code}")))
    }

    /// Calls `xa_end`.
    pub fn end(&mut self, branch: &str, flags: u32) -> Result<i32, Broken> {
        self.code(&request(branch, Verb::End(flags)))
    }

    /// Calls `xa_prepare`.
    pub fn prepare(&mut self, branch: &str) -> Result<i32, Broken> {
        self.code(&request(branch, Verb::Prepare))
    }

    /// Calls `xa_commit`.
    pub fn commit(&mut self, branch: &str, one_phase: bool) -> Result<i32, Broken> {
        self.code(&request(branch, Verb::Commit { one_phase }))
    }

    /// Calls `xa_rollback`.
    pub fn rollback(&mut self, branch: &str) -> Result<i32, Broken> {
        self.code(&request(branch, Verb::Rollback))
    }

    /// Calls `xa_forget`.
    pub fn forget(&mut self, branch: &str) -> Result<i32, Broken> {
        self.code(&request(branch, Verb::Forget))
    }

    /// Calls `xa_recover` for all pages, and returns the global ids.
    pub fn recover(&mut self) -> Result<BTreeSet<String>, Broken> {
        let mut all: Vec<String> = Vec::new();
        loop {
            let after = all.last().cloned();
            let after = after.as_deref().map(xid);
            let code = self.code(&Request::Recover(XaRecover { after, max: 100 }))?;
            if code != 0 {
                return Err(Broken::Refused(format!("recover answers {code}")));
            }
            all.append(&mut self.inbox.page);
            if !self.inbox.more {
                return Ok(all.into_iter().collect());
            }
        }
    }

    /// Begins a local transaction.
    pub fn declare(&mut self) -> Result<Vec<u8>, Broken> {
        match self.request(&Request::Declare)? {
            Answer::Declared(id) => Ok(id),
            other => Err(Broken::Refused(format!("{other:?} to a declare"))),
        }
    }

    /// Commits the transaction with this id, or rolls it back if `fail` is set.
    pub fn discharge(&mut self, txn: &[u8], fail: bool) -> Result<Answer, Broken> {
        self.request(&Request::Discharge(Discharge { txn_id: txn, fail }))
    }

    /// Commits a local transaction under the number `counter` of this client's session.
    pub fn commit_as(&mut self, txn: &[u8], counter: u64) -> Result<Answer, Broken> {
        let token = self.ask_to_commit(txn, counter)?;
        self.answer(token)
    }

    /// Like [`Manager::commit_as`], but returns the request's token without waiting.
    pub fn ask_to_commit(&mut self, txn: &[u8], counter: u64) -> Result<u64, Broken> {
        let broker = self.broker();
        let session = self
            .commits
            .expect("opened with a name for its commits")
            .session;
        self.ask(&Request::TxCommit(TxCommit {
            txn_id: txn,
            broker,
            session,
            counter,
        }))
    }

    /// Queries the outcome of the commit that was numbered `counter`.
    pub fn status(&mut self, counter: u64) -> Result<TxOutcome, Broken> {
        let broker = self.broker();
        let session = self
            .commits
            .expect("opened with a name for its commits")
            .session;

        match self.request(&Request::TxStatus(TxStatus {
            broker,
            session,
            counter,
        }))? {
            Answer::Status(outcome) => Ok(outcome),
            other => Err(Broken::Refused(format!(
                "{other:?} to a question for a commit"
            ))),
        }
    }

    /// Returns the broker's id from its `open`.
    pub fn broker(&self) -> [u8; 16] {
        self.inbox.broker.unwrap_or_default()
    }

    /// Sends a numbered message, optionally in a transaction, and waits for its outcome.
    pub fn send(&mut self, txn: Option<&[u8]>, queue: &str, number: u64) -> Result<Answer, Broken> {
        self.send_as(txn, queue, number, true, SIZE)
    }

    /// Like [`Manager::send`], with the given durability and body size.
    pub fn send_as(
        &mut self,
        txn: Option<&[u8]>,
        queue: &str,
        number: u64,
        durable: bool,
        size: usize,
    ) -> Result<Answer, Broken> {
        let token = self.send_on(txn, queue, number, durable, size)?;
        match self.answer(token)? {
            // OpenWire has only one kind of response.
            Answer::Accepted if txn.is_some() && self.wire.amqp().is_none() => Ok(Answer::Staged),
            answer => Ok(answer),
        }
    }

    /// Like [`Manager::send_as`], but returns the send's token without waiting.
    pub fn send_on(
        &mut self,
        txn: Option<&[u8]>,
        queue: &str,
        number: u64,
        durable: bool,
        size: usize,
    ) -> Result<u64, Broken> {
        let link = self.sender(queue)?;
        let token = self.token();
        let body = books::body(PRODUCER, number, size);
        let shape = Shape {
            size,
            persistent: durable,
            ..Shape::default()
        };
        self.until("credit of a queue", |manager| manager.wire.can_send(link))?;

        let message = Outgoing::new(MessageId::new(PRODUCER, token), shape, &body).within(txn);
        self.wire.send(link, &message).map_err(Broken::Refused)?;
        while !self.wire.resume(link).map_err(Broken::Refused)? {
            self.turn(TURN)?;
        }
        Ok(token)
    }

    /// Returns the sending link for a queue, and attaches it on first use.
    fn sender(&mut self, queue: &str) -> Result<u64, Broken> {
        if let Some(link) = self.senders.get(queue) {
            return Ok(*link);
        }
        let link = self.token();
        self.wire
            .open_sender(link, queue, None)
            .map_err(Broken::Refused)?;
        self.senders.insert(queue.to_owned(), link);
        Ok(link)
    }

    /// Attaches a receiving link with initial credit. It asks the broker to confirm each settlement.
    pub fn receiver(&mut self, queue: &str, credit: u32) -> Result<u64, Broken> {
        self.open_receiver(&Receiver {
            address: queue,
            credit,
            confirms: true,
            ..Receiver::default()
        })
    }

    fn open_receiver(&mut self, receiver: &Receiver<'_>) -> Result<u64, Broken> {
        let link = self.token();
        self.wire
            .open_receiver(link, receiver)
            .map(|()| link)
            .map_err(Broken::Refused)
    }

    /// Grants credit to a link.
    pub fn grant(&mut self, link: u64, credit: u32) -> Result<(), Broken> {
        self.wire.grant(link, credit).map_err(Broken::Refused)
    }

    /// Waits until `count` untaken messages have arrived on a link, and takes them.
    pub fn receive(&mut self, link: u64, count: usize) -> Result<Vec<Got>, Broken> {
        let there = |manager: &mut Manager| {
            manager
                .inbox
                .messages
                .iter()
                .filter(|got| got.link == link)
                .count()
                >= count
        };
        self.until("messages", there)?;

        let mut left = count;
        let mut taken = |got: &mut Got| {
            let wanted = got.link == link && left > 0;
            left -= usize::from(wanted);
            wanted
        };
        Ok(self
            .inbox
            .messages
            .extract_if(.., |got| taken(got))
            .collect())
    }

    /// Drains a link, and takes all its messages that were not taken yet.
    pub fn drain(&mut self, link: u64) -> Result<Vec<Got>, Broken> {
        self.inbox.drained.remove(&link);
        self.wire.drain(link).map_err(Broken::Refused)?;
        self.until("the answer to a drain", |manager| {
            manager.inbox.drained.contains(&link)
        })?;
        Ok(self
            .inbox
            .messages
            .extract_if(.., |got| got.link == link)
            .collect())
    }

    /// Accepts a message, optionally in a transaction, without waiting.
    pub fn accept(&mut self, txn: Option<&[u8]>, got: &Got) -> Result<(), Broken> {
        self.settle(txn, got, Verdict::Accept)
    }

    /// Like [`Manager::accept`], with any outcome.
    pub fn settle(
        &mut self,
        txn: Option<&[u8]>,
        got: &Got,
        verdict: Verdict<'_>,
    ) -> Result<(), Broken> {
        self.wire
            .settle(got.link, got.delivery, verdict, txn)
            .map_err(Broken::Refused)
    }

    /// Accepts a delivery that is already settled, in another transaction.
    pub fn accept_again(&mut self, txn_id: &[u8], first: u32) -> Result<(), Broken> {
        self.wire.amqp().expect("only AMQP can do that").claim(
            first,
            Outcome::Accepted,
            Some(txn_id),
            true,
        );
        self.write()
    }

    /// Accepts messages, and waits until the broker confirms that as durable.
    pub fn accept_all(&mut self, got: &[Got]) -> Result<(), Broken> {
        for message in got {
            self.inbox.settled.remove(&message.delivery);
            self.accept(None, message)?;
        }
        let all = |manager: &mut Manager| {
            got.iter()
                .all(|message| manager.inbox.settled.contains(&message.delivery))
        };
        self.until("the answer to acknowledgements", all)
    }

    /// Browses a queue, and returns the message numbers.
    pub fn browse(&mut self, queue: &str) -> Result<Vec<u64>, Broken> {
        let link = self.open_receiver(&Receiver {
            address: queue,
            credit: 1000,
            browses: true,
            ..Receiver::default()
        })?;
        let got = self.drain(link)?;
        Ok(got.iter().map(|got| got.number).collect())
    }

    /// Consumes a whole queue. Returns each message's number and its count of earlier deliveries.
    pub fn take(&mut self, queue: &str) -> Result<Vec<(u64, u32)>, Broken> {
        let link = self.receiver(queue, 1000)?;
        let mut all = Vec::new();
        loop {
            let got = self.drain(link)?;
            if got.is_empty() {
                return Ok(all);
            }
            self.accept_all(&got)?;
            all.extend(got.iter().map(|got| (got.number, got.deliveries)));
            self.grant(link, 1000)?;
        }
    }

    /// Closes the connection gracefully, and waits for the broker's reply.
    pub fn close(mut self) -> Result<(), Broken> {
        self.wire.close(self.now_ms()).map_err(Broken::Refused)?;
        match self.until("the answer to a close", |_| false) {
            Err(Broken::Closed { why, .. }) if why.is_empty() => Ok(()),
            result => result,
        }
    }
}

/// Builds the request for an XA verb, to pass to [`Manager::ask`].
pub fn request(branch: &str, verb: Verb) -> Request<'_> {
    verb.request(parts(branch))
}

fn parts(branch: &str) -> (i32, &[u8], &[u8]) {
    (FORMAT, branch.as_bytes(), QUALIFIER)
}

/// Returns a branch's XID in the form that `recover` uses.
fn xid(branch: &str) -> XaXid<'_> {
    let (format_id, global_id, branch_qualifier) = parts(branch);
    XaXid {
        format_id,
        global_id,
        branch_qualifier,
    }
}

/// Formats a branch's XID as histories do: format id, global id and qualifier, in hexadecimal.
pub fn xid_in_history(branch: &str) -> String {
    let (format, global, qualifier) = parts(branch);
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    format!("{format:x}:{}:{}", hex(global), hex(qualifier))
}
