//! Shards with a memory store, virtual time and test front ends.
//!
//! Transaction work goes directly to the owners, so that tests can cause races that the link layer
//! would prevent.

use crate::frontend::AnyFrontend;
use crate::frontend::test::{self, Got, head};
use crate::shard::owners::Owners;
use crate::{Command, Config, Effect, Input, Level, Mail, QueuePatch, Reply, Shard};
use packhorse_engine::io::Lost;
use packhorse_engine::mail::{Completion, LinkRef, Message, Pacing, Payload, Request, TxnAnswer};
use packhorse_model::{ConnectionId, Now, Outcome, QueueId, Seed, ShardId, TxnId, Xid};
use packhorse_queue::DeliveryKey;
use packhorse_store::{Memory, MemoryStore, Store, TxnPart};
use packhorse_txn::state::Verb;
use packhorse_txn::{Code, Control, NoWork, Part, ReplyTo, SessionInput, Start, TxStatus};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) struct Rig {
    pub(super) memory: Memory,
    pub(super) shards: Vec<Shard<MemoryStore>>,
    pub(super) now: Now,
    config: Config,
    mail: Vec<VecDeque<Box<Mail>>>,
    commands: u64,
    questions: u32,
    last_connection: u64,
    /// The shard of each open connection.
    connections: BTreeMap<ConnectionId, usize>,
    pub(super) admin: BTreeMap<u64, Reply>,
    pub(super) replies: BTreeMap<u32, packhorse_txn::Reply>,
    pub(super) statuses: BTreeMap<u32, TxStatus>,
    pub(super) refused: Vec<(Control, TxnId, NoWork)>,
    pub(super) logs: Vec<(Level, String)>,
    /// Grows with every answer and every delivered byte.
    heard: usize,
    /// Mail from the one shard to the other is late.
    slow: Option<(usize, usize)>,
    late: VecDeque<Box<Mail>>,
}

impl Rig {
    pub(super) fn new(shards: u16) -> Rig {
        Rig::with(Config {
            shards,
            ..Config::default()
        })
    }

    pub(super) fn with(config: Config) -> Rig {
        let memory = Memory::new(config.shards, true);
        Rig::over(
            config,
            memory,
            Now {
                mono_us: 1_000_000,
                wall_ms: 1_700_000_000_000,
            },
        )
    }

    fn over(config: Config, memory: Memory, now: Now) -> Rig {
        let shared = Arc::new(config.clone());
        let shards = (0..config.shards).map(|index| {
            let mut shard = Shard::new(
                shared.clone(),
                ShardId(index),
                Seed::fixed(3),
                memory.handle(ShardId(index)),
            );
            while !shard.recover_step(now, None).done {}
            shard
        });
        Rig {
            shards: shards.collect(),
            memory,
            now,
            mail: (0..config.shards).map(|_| VecDeque::new()).collect(),
            config,
            commands: 0,
            questions: 0,
            last_connection: 0,
            connections: BTreeMap::new(),
            admin: BTreeMap::new(),
            replies: BTreeMap::new(),
            statuses: BTreeMap::new(),
            refused: Vec::new(),
            logs: Vec::new(),

            heard: 0,
            slow: None,
            late: VecDeque::new(),
        }
    }

    /// The process dies; each shard keeps what is durable and some prefix of the rest. Started
    /// again, with a free store.
    pub(super) fn crash(&mut self, seed: u64) {
        self.stamp();
        self.replace(self.memory.crash(self.config.shards, seed));
    }

    pub(super) fn restart(&mut self) {
        self.stamp();
        self.replace(self.memory.restart(self.config.shards));
    }

    fn stamp(&self) {
        let started_at_ms = self.memory.handle(ShardId(0)).started_at_ms();
        self.memory
            .set_broker_time_ms(started_at_ms + self.now.mono_ms());
    }

    fn replace(&mut self, memory: Memory) {
        memory.set_auto(true);
        let commands = self.commands;
        let questions = self.questions;
        *self = Rig::over(
            self.config.clone(),
            memory,
            Now {
                mono_us: 0,
                ..self.now
            },
        );
        self.commands = commands;
        self.questions = questions;
        self.run();
    }

    // ---- turns ----

    fn owners(&mut self, shard: ShardId) -> &mut Owners {
        let owners = &mut self.shards[usize::from(shard.0)].owners;
        owners.cx.now = self.now;
        owners
    }

    /// One turn of each shard, with the mail that it has.
    pub(super) fn turn(&mut self) {
        for shard in 0..self.shards.len() {
            let mut effects = Vec::new();
            for mail in std::mem::take(&mut self.mail[shard]) {
                self.shards[shard].handle(Input::Mail(mail), self.now, &mut effects);
            }
            self.shards[shard].end_turn(self.now, &mut effects);
            self.take_in(shard, effects);
        }
        let mut received = 0;
        for connection in self.connections.keys().copied().collect::<Vec<_>>() {
            let frontend = self.frontend(connection);
            received += frontend.got.iter().map(|got| got.text.len()).sum::<usize>();
            for answer in std::mem::take(&mut frontend.foreign_answers) {
                self.hear(answer);
            }
        }
        self.heard = received + self.replies.len() + self.statuses.len() + self.refused.len();
        for shard in &self.shards {
            shard.audit().unwrap_or_else(|why| panic!("{why}"));
        }
    }

    fn take_in(&mut self, from: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Mail { to, mail } if self.slow == Some((from, usize::from(to.0))) => {
                    self.late.push_back(mail)
                }
                Effect::Mail { to, mail } => self.mail[usize::from(to.0)].push_back(mail),
                Effect::AdminReply { id, reply } => {
                    let before = self.admin.insert(id, *reply);
                    assert!(before.is_none(), "a command is answered once");
                }
                Effect::Log { level, text, .. } => self.logs.push((level, text)),
                _ => {}
            }
        }
    }

    /// From now on mail from the one shard to the other is late; what was late before arrives.
    pub(super) fn slow(&mut self, pair: Option<(usize, usize)>) {
        if let Some((_, to)) = std::mem::replace(&mut self.slow, pair) {
            self.mail[to].extend(self.late.drain(..));
        }
    }

    fn hear(&mut self, answer: TxnAnswer) {
        match answer {
            TxnAnswer::Reply { to, reply } => {
                let before = self.replies.insert(to.question, reply);
                assert!(before.is_none(), "a question is answered once");
            }
            TxnAnswer::Refused { control, txn, why } => self.refused.push((control, txn, why)),
            TxnAnswer::Status { to, status } => drop(self.statuses.insert(to.question, status)),
            TxnAnswer::Denied { error, .. } => panic!("there are no users: {error:?}"),
            TxnAnswer::Decided { .. } => panic!("no branch is watched"),
        }
    }

    fn busy(&self) -> bool {
        self.mail.iter().any(|mail| !mail.is_empty())
            || self.shards.iter().any(|s| s.next_deadline() == Some(0))
    }

    /// Turns until nothing happens any more.
    pub(super) fn run(&mut self) {
        let mut quiet = 0;
        for _ in 0..10_000 {
            let before = self.heard;
            self.turn();
            // The store's word comes without a call; a transaction over two shards takes a few of
            // them.
            quiet = if self.busy() || self.heard != before {
                0
            } else {
                quiet + 1
            };
            if quiet == 4 {
                return;
            }
        }
        panic!("it never ends");
    }

    pub(super) fn later(&mut self, ms: u64) {
        self.now.mono_us += ms * 1000;
        self.now.wall_ms += ms as i64;
        self.run();
    }

    // ---- operators ----

    pub(super) fn command(&mut self, shard: usize, command: Command) -> u64 {
        self.commands += 1;
        let mut effects = Vec::new();
        let id = self.commands;
        self.shards[shard].handle(Input::Admin { id, command }, self.now, &mut effects);
        self.take_in(shard, effects);
        id
    }

    pub(super) fn ask(&mut self, command: Command) -> Reply {
        let id = self.command(0, command);
        self.run();
        self.admin.remove(&id).expect("the command is answered")
    }

    pub(super) fn declare(&mut self, name: &str) -> QueueId {
        self.declare_with(name, QueuePatch::default())
    }

    pub(super) fn declare_with(&mut self, name: &str, patch: QueuePatch) -> QueueId {
        match self.ask(Command::QueuePut {
            name: name.into(),
            patch,
        }) {
            Reply::Created { queue, .. } => queue.id,
            other => panic!("{other:?}"),
        }
    }

    // ---- links ----

    pub(super) fn connect(&mut self, shard: usize) -> ConnectionId {
        self.last_connection += 1;
        let id = ConnectionId(self.last_connection);
        let Shard {
            owners,
            connections,
            ..
        } = &mut self.shards[shard];
        let broker = owners.broker();
        connections.insert(id, |origin, _| {
            AnyFrontend::Test(Box::new(test::Connection::new(&broker, origin)))
        });
        self.connections.insert(id, shard);
        id
    }

    pub(super) fn frontend(&mut self, id: ConnectionId) -> &mut test::Connection {
        let AnyFrontend::Test(frontend) =
            self.shards[self.connections[&id]].connections.inspect(id)
        else {
            panic!("not a test connection")
        };
        frontend
    }

    fn input(&mut self, shard: usize, input: Input<'_>) {
        let mut effects = Vec::new();
        self.shards[shard].handle(input, self.now, &mut effects);
        self.take_in(shard, effects);
        self.run();
    }

    /// Sends commands to a test front end, and returns the lines that it has answered since the
    /// last call.
    pub(super) fn say(&mut self, connection: ConnectionId, commands: &str) -> Vec<String> {
        let shard = self.connections[&connection];
        self.input(
            shard,
            Input::Received {
                connection,
                bytes: commands.as_bytes(),
            },
        );
        let output = self.shards[shard]
            .output(connection)
            .collect::<Vec<_>>()
            .concat();
        self.shards[shard].written(connection, output.len());
        String::from_utf8(output)
            .unwrap()
            .lines()
            .map(String::from)
            .collect()
    }

    fn open(&mut self, verb: &str, queue: QueueId) -> ConnectionId {
        let name = self
            .owners(ShardId(0))
            .topology
            .directory()
            .by_id(queue)
            .unwrap()
            .name
            .clone();
        let connection = self.connect(0);
        self.say(connection, &format!("{verb} {name}"));
        connection
    }

    pub(super) fn send(&mut self, queue: QueueId, text: &str) {
        let producer = self.open("produce", queue);
        assert_eq!(self.say(producer, &format!("send {text}")), ["confirmed 1"]);
        self.leave(producer);
    }

    pub(super) fn consumer(&mut self, queue: QueueId) -> ConnectionId {
        self.open("consume", queue)
    }

    pub(super) fn leave(&mut self, connection: ConnectionId) {
        let shard = self.connections.remove(&connection).unwrap();
        self.input(
            shard,
            Input::Lost {
                connection,
                how: Lost::Eof,
            },
        );
    }

    pub(super) fn acknowledge(&mut self, queue: QueueId, key: DeliveryKey) {
        let Owners { cx, queues, .. } = self.owners(ShardId(0));
        queues.request(
            cx,
            queue,
            Request::Settle {
                key,
                outcome: Outcome::Acknowledge,
                receipt: None,
            },
        );
        self.run();
    }

    /// Returns what the consumer has received since the last call.
    pub(super) fn got(&mut self, consumer: ConnectionId) -> Vec<Got> {
        std::mem::take(&mut self.frontend(consumer).got)
    }

    /// What the queue holds that is ready, oldest first, with the numbers of earlier deliveries.
    pub(super) fn ready(&mut self, queue: QueueId) -> Vec<(String, u32)> {
        let consumer = self.consumer(queue);
        let got = self.got(consumer);
        self.leave(consumer);
        got.into_iter()
            .map(|got| (got.text, got.deliveries))
            .collect()
    }

    pub(super) fn texts(&mut self, queue: QueueId) -> Vec<String> {
        self.ready(queue)
            .into_iter()
            .map(|(text, _)| text)
            .collect()
    }

    // ---- transactions ----

    /// A control on a connection of its own, of this shard.
    pub(super) fn control(&mut self, shard: usize) -> Control {
        Control {
            connection: self.connect(shard % self.shards.len()),
            number: 1,
            shard: ShardId(shard as u16),
        }
    }

    pub(super) fn question(&mut self, control: Control) -> ReplyTo {
        self.questions += 1;
        ReplyTo {
            control,
            question: self.questions,
        }
    }

    pub(super) fn transact(
        &mut self,
        control: Control,
        input: impl FnOnce(ReplyTo) -> packhorse_txn::Input<TxnPart>,
    ) -> u32 {
        let to = self.question(control);
        let Owners {
            cx,
            queues,
            transactions,
            ..
        } = self.owners(control.shard);
        transactions.submit(cx, queues, input(to));
        to.question
    }

    pub(super) fn begin(&mut self, control: Control) -> TxnId {
        let question = self.transact(control, |to| packhorse_txn::Input::Declare {
            to,
            client: "c".into(),
        });
        self.run();
        match self.replies.remove(&question) {
            Some(packhorse_txn::Reply::Declared(txn)) => txn,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn xa(&mut self, control: Control, xid: &Xid, verb: Verb) -> u32 {
        let starts = matches!(verb, Verb::Start | Verb::Join | Verb::Resume);
        let start = starts.then(|| Start {
            timeout_ms: 0,
            local_work: false,
            client: "c".into(),
        });
        self.transact(control, |to| packhorse_txn::Input::Xa {
            to,
            xid: xid.clone(),
            verb,
            start,
        })
    }

    pub(super) fn start(&mut self, control: Control, xid: &Xid) -> TxnId {
        let question = self.xa(control, xid, Verb::Start);
        self.run();
        match self.replies.remove(&question) {
            Some(packhorse_txn::Reply::Started(txn)) => txn,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn code(&mut self, control: Control, xid: &Xid, verb: Verb) -> Code {
        let question = self.xa(control, xid, verb);
        self.run();
        self.replies
            .remove(&question)
            .expect("a verb is answered")
            .code()
    }

    /// Ends the work in the branch and prepares it.
    pub(super) fn prepare(&mut self, control: Control, xid: &Xid) {
        assert_eq!(
            [
                self.code(control, xid, Verb::End),
                self.code(control, xid, Verb::Prepare)
            ],
            [Code::Ok; 2]
        );
    }

    pub(super) fn discharge(&mut self, control: Control, txn: TxnId, fail: bool) -> u32 {
        self.transact(control, |to| packhorse_txn::Input::Discharge {
            to,
            txn,
            fail,
            token: None,
        })
    }

    pub(super) fn commit(&mut self, control: Control, txn: TxnId) -> packhorse_txn::Reply {
        let question = self.discharge(control, txn, false);
        self.run();
        self.replies
            .remove(&question)
            .expect("a discharge is answered")
    }

    pub(super) fn add(&mut self, control: Control, txn: TxnId, queue: QueueId, text: &str) {
        self.add_as(control, txn, queue, text, true)
            .expect("the work is taken");
    }

    pub(super) fn add_as(
        &mut self,
        control: Control,
        txn: TxnId,
        queue: QueueId,
        text: &str,
        persistent: bool,
    ) -> Result<(), NoWork> {
        self.stage(
            control,
            txn,
            queue,
            Payload::Slice(text.as_bytes()),
            persistent,
        )
    }

    fn stage(
        &mut self,
        control: Control,
        txn: TxnId,
        queue: QueueId,
        payload: Payload<'_>,
        persistent: bool,
    ) -> Result<(), NoWork> {
        let Owners {
            cx,
            queues,
            transactions,
            ..
        } = self.owners(control.shard);
        transactions.add_work(
            cx,
            queues,
            txn,
            control,
            queue,
            Part {
                adds: 1,
                bytes: payload.length(),
                ..Part::default()
            },
        )?;
        queues.publish(
            cx,
            queue,
            Message {
                head: head(persistent),
                payload,
                identity: None,
                on_duplicate: packhorse_engine::mail::OnDuplicate::Skip,
                completion: Completion::Stage(txn),
                publisher: Default::default(),
                pacing: Pacing::Credit,
            },
        );
        Ok(())
    }

    /// Adds a message whose content is in a file.
    pub(super) fn add_large(
        &mut self,
        control: Control,
        txn: TxnId,
        queue: QueueId,
        persistent: bool,
    ) {
        let files = self.owners(control.shard).cx.storage.large();
        let id = files.create(LinkRef {
            shard: control.shard,
            slot: 0,
            connection: control.connection,
            link: 0,
            generation: 0,
        });
        let bytes = bytes::Bytes::from_static(b"a large message");
        let length = bytes.len() as u64;
        files.append(id, bytes);
        files.finish(id);
        self.run();
        self.stage(
            control,
            txn,
            queue,
            Payload::Large { id, length },
            persistent,
        )
        .expect("the work is taken");
    }

    pub(super) fn remove(
        &mut self,
        control: Control,
        txn: TxnId,
        queue: QueueId,
        key: DeliveryKey,
    ) {
        let Owners {
            cx,
            queues,
            transactions,
            ..
        } = self.owners(control.shard);
        transactions
            .add_work(
                cx,
                queues,
                txn,
                control,
                queue,
                Part {
                    removes: 1,
                    ..Part::default()
                },
            )
            .expect("the work is taken");
        queues.request(
            cx,
            queue,
            Request::StageSettle {
                txn,
                key,
                outcome: Outcome::Acknowledge,
            },
        );
    }

    pub(super) fn lose(&mut self, control: Control) {
        let Owners {
            cx,
            queues,
            transactions,
            ..
        } = self.owners(control.shard);
        transactions.on_connection_closed(cx, queues, control.connection);
        self.run();
    }

    pub(super) fn tell_sessions(&mut self, shard: usize, input: SessionInput) {
        let Owners {
            cx, transactions, ..
        } = self.owners(ShardId(shard as u16));
        transactions.tell_sessions(cx, input);
    }

    /// Memory of bodies, all shards.
    pub(super) fn pinned(&self) -> u64 {
        self.shards
            .iter()
            .map(|shard| shard.owners.cx.storage.cache().pinned())
            .sum()
    }
}

pub(super) fn xid(name: &str) -> Xid {
    Xid::new(1, name.as_bytes(), b"b").expect("a short name")
}
