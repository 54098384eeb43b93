//! Runs this shard's transaction coordinator
//! (`docs/decisions/0012-transaction-coordinator.md`). The coordinator of a local transaction is on
//! the shard where it began, and the coordinator of an XA branch is on the registry shard.
//!
//! `packhorse_txn` makes the decisions. This module routes its inputs and effects between
//! connections, coordinators and queues, which may all be on different shards.

mod records;
mod sessions;

use crate::context::Context;
use crate::mail::{
    AdminMail, Body, CoordinatorInput, DecidedBy, Due, REGISTRY, Request, TransactionsMail,
    TxnAnswer, TxnHandle,
};
use crate::queues::QueueSet;
use packhorse_model::{ConnectionId, QueueId, ShardId, SortedMap, SortedSet, TxnId};
use packhorse_store::{Recovered, RecoveredSession, Ticket, TxnPart};
use packhorse_txn::{
    Control, Coordinator, Decision, Effect, Input, NoWork, Part, Resolution, SessionInput, Turn,
    Work,
};
use sessions::ClientSessions;

/// The sender address of operators' requests to the coordinator. No real connection has this id, so
/// the replies to operators can be told from those to clients.
pub const OPERATORS: Control = Control {
    connection: ConnectionId(u64::MAX),
    number: 0,
    shard: REGISTRY,
};

/// The transactions whose coordinator is this shard, and the work for other coordinators.
#[derive(Debug)]
pub struct Transactions {
    coordinator: Coordinator<TxnPart>,
    sessions: ClientSessions,
    /// The ticket of the coordinator's latest record, until that is durable.
    unflushed: Option<Ticket>,
    /// Operations of transactions whose coordinator is on another shard. They are collected to save
    /// mail, and are sent before any other input for such a coordinator.
    remote_work: Vec<Work>,
    /// The connections of this shard that have used transactions. When one closes, the coordinators
    /// must be told, so that they roll back its open work.
    involved: SortedSet<ConnectionId>,
    /// For each XA branch, the connections to notify of its outcome. They keep the deliveries that
    /// they consumed in the branch until then.
    watchers: SortedMap<TxnId, Vec<(Control, TxnHandle)>>,
    /// Reused buffer for the coordinator's effects.
    effects: Vec<Effect<TxnPart>>,
}

impl Transactions {
    /// Creates a shard's coordinator for this run of the broker.
    pub fn new(cx: &Context, run: u64) -> Transactions {
        let broker = cx.storage.broker_id();
        Transactions {
            coordinator: Coordinator::new(cx.config.transactions.home(cx.shard(), run, broker)),
            sessions: ClientSessions::new(broker),
            unflushed: None,
            remote_work: Vec::new(),
            involved: SortedSet::new(),
            watchers: SortedMap::new(),
            effects: Vec::new(),
        }
    }

    /// Returns the coordinator of this shard's transactions.
    pub fn coordinator(&self) -> &Coordinator<TxnPart> {
        &self.coordinator
    }

    /// Restores an XA branch, a remembered outcome or a client session from the store at startup.
    pub fn recover(&mut self, cx: &mut Context, queues: &mut QueueSet, recovered: Recovered) {
        let branch = match recovered {
            Recovered::Branch(branch) => {
                packhorse_txn::Recovered::Branch(records::recovered_branch(*branch))
            }
            Recovered::Completed {
                xid,
                committed,
                at_ms,
            } => {
                let decision = if committed {
                    Decision::Commit
                } else {
                    Decision::Rollback
                };
                packhorse_txn::Recovered::Completed {
                    xid,
                    decision,
                    at_ms,
                }
            }
            Recovered::Session(session) => {
                let RecoveredSession {
                    session,
                    floor,
                    runs,
                    used_ms,
                } = *session;
                return self.sessions.handle(
                    cx,
                    SessionInput::Recovered {
                        session,
                        floor,
                        runs,
                        used_ms,
                    },
                );
            }
            _ => return,
        };

        self.submit(cx, queues, Input::Recovered(Box::new(branch)));
    }

    /// Passes an input from this shard to the coordinator of its transaction, directly or by mail.
    pub fn submit(&mut self, cx: &mut Context, queues: &mut QueueSet, input: CoordinatorInput) {
        if let Input::Declare { to, .. } | Input::Xa { to, .. } | Input::Recover { to, .. } = &input
        {
            self.involved.insert(to.control.connection);
        }

        // Inputs that are already in the outbox must reach their coordinators first.
        self.run(cx, queues);

        // A connection can have local transactions here and XA branches on the registry, so both
        // coordinators must learn that it is lost.
        let is_loss = matches!(
            input,
            Input::ConnectionLost { .. }
                | Input::ControlLost { .. }
                | Input::ConnectionInterrupted { .. }
        );
        if is_loss && cx.shard() != REGISTRY {
            self.mail_coordinator(cx, REGISTRY, input.clone());
        }

        self.route(cx, queues, input);
        self.run(cx, queues);
    }

    /// Begins a local transaction for the broker's own use. Its coordinator is on this shard, so
    /// the reply is returned at once instead of being sent.
    pub fn begin_own(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        to: packhorse_txn::ReplyTo,
        client: &str,
    ) -> packhorse_txn::Reply {
        self.run(cx, queues);

        let declare = Input::Declare {
            to,
            client: client.into(),
        };
        self.coordinator
            .handle(declare, &turn(cx), &mut self.effects);

        // Take the reply out of the effects, so that it is not sent to a connection.
        let is_own_reply = |effect: &mut Effect<TxnPart>| matches!(effect, Effect::Reply { to: recipient, .. } if *recipient == to);
        let answer = self.effects.extract_if(.., is_own_reply).next();
        self.run_effects(cx, queues);

        let Some(Effect::Reply { reply, .. }) = answer else {
            unreachable!("a coordinator answers a declare at once")
        };
        reply
    }

    /// Sends all pending inputs and work to their coordinators. Call this before mailing a request
    /// of `connection` without [`Transactions::submit`], so that the request does not overtake
    /// them.
    pub fn prepare_request(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        connection: ConnectionId,
    ) {
        self.involved.insert(connection);
        self.run(cx, queues);
        self.flush_remote_work(cx);
    }

    /// Handles the inputs that queues and the table of client sessions have left in the outbox.
    pub fn run(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        while let Some(input) = cx.outbox.next_coordinator_input() {
            self.route(cx, queues, input);
        }
    }

    /// Gives an input to this shard's coordinator, or mails it to the responsible shard's.
    fn route(&mut self, cx: &mut Context, queues: &mut QueueSet, input: CoordinatorInput) {
        let coordinator = match &input {
            Input::Discharge { txn, .. }
            | Input::Failed { txn, .. }
            | Input::Gathered { txn, .. }
            | Input::Admitted { txn, .. } => coordinator_of(cx, *txn),
            Input::Xa { .. } | Input::Recover { .. } | Input::Operate { .. } => REGISTRY,
            _ => cx.shard(),
        };

        if coordinator == cx.shard() {
            self.coordinator.handle(input, &turn(cx), &mut self.effects);
            self.run_effects(cx, queues);
        } else {
            self.mail_coordinator(cx, coordinator, input);
        }
    }

    fn mail_coordinator(
        &mut self,
        cx: &mut Context,
        coordinator: ShardId,
        input: CoordinatorInput,
    ) {
        // Send the collected work first. The input may be a queue's reply about that work, or a
        // request to end its transaction, and the coordinator must know of the work by then.
        self.flush_remote_work(cx);
        cx.outbox.send(
            coordinator,
            Body::Transactions(TransactionsMail::Coordinator(input)),
        );
    }

    /// Handles mail for the transactions.
    pub fn on_mail(&mut self, cx: &mut Context, queues: &mut QueueSet, mail: TransactionsMail) {
        match mail {
            TransactionsMail::Coordinator(input) => self.route(cx, queues, input),
            TransactionsMail::AfterHomeNodes(answer) => cx.outbox.answer_txn(*answer),
            TransactionsMail::Session(input) => self.sessions.handle(cx, input),
            TransactionsMail::OthersClosed { but } => self.sessions.on_others_closed(cx, but),
            TransactionsMail::Watch {
                txn,
                control,
                handle,
            } => self.watch(cx, txn, control, handle),
        }
    }

    /// Takes an input to the registry's table of client sessions.
    pub fn tell_sessions(&mut self, cx: &mut Context, input: SessionInput) {
        self.sessions.handle(cx, input);
    }

    /// Arranges for `control` to get [`TxnAnswer::Decided`] when the XA branch `txn` commits or
    /// rolls back. Call this before ending the work in the branch: a branch that can no longer be
    /// watched is reported as rolled back.
    pub fn watch(&mut self, cx: &mut Context, txn: TxnId, control: Control, handle: TxnHandle) {
        if cx.shard() != coordinator_of(cx, txn) {
            cx.outbox.send(
                txn.home,
                Body::Transactions(TransactionsMail::Watch {
                    txn,
                    control,
                    handle,
                }),
            );
        } else if self.coordinator.watch(txn) {
            self.watchers
                .entry(txn)
                .or_default()
                .push((control, handle));
        } else {
            let by = match self.coordinator.rollback_of(txn) {
                Resolution::Interrupted => DecidedBy::Interruption,
                Resolution::Lost => DecidedBy::EarlierLoss,
                _ => DecidedBy::Earlier,
            };
            cx.outbox.answer_txn(TxnAnswer::Decided {
                control,
                handle,
                committed: false,
                by,
            });
        }
    }

    /// Keeps the rollback of a closing connection's ended and suspended branches from using delivery
    /// attempts.
    pub fn interrupt_branches(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        connection: ConnectionId,
    ) {
        if self.involved.contains(&connection) {
            self.submit(cx, queues, Input::ConnectionInterrupted { connection });
        }
    }

    /// Rolls back the unprepared work of a closed connection.
    pub fn on_connection_closed(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        connection: ConnectionId,
    ) {
        if self.involved.remove(&connection) {
            self.submit(cx, queues, Input::ConnectionLost { connection });
        }
    }

    /// Tells the coordinator of `txn` that the operations counted in `part` are about to be staged
    /// in `queue`. On success the caller must stage exactly these operations.
    ///
    /// If the coordinator is on another shard, this always succeeds, and a refusal arrives later as
    /// [`TxnAnswer::Refused`].
    #[inline]
    pub fn add_work(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        txn: TxnId,
        control: Control,
        queue: QueueId,
        part: Part,
    ) -> Result<(), NoWork> {
        let is_remote = coordinator_of(cx, txn) != cx.shard();
        let work = Work {
            txn,
            control,
            queue,
            part,
            sent: is_remote,
        };

        if is_remote {
            // Consecutive operations on the same queue share one mail.
            match self.remote_work.last_mut() {
                Some(last) if (last.txn, last.control, last.queue) == (txn, control, queue) => {
                    last.part += part
                }
                _ => self.remote_work.push(work),
            }
        } else if !self.coordinator.takes(&work, cx.now.mono_us) {
            return self.add_work_with_effects(cx, queues, work);
        }
        Ok(())
    }

    /// The slow path of [`Transactions::add_work`], for work that the local coordinator may refuse.
    #[cold]
    fn add_work_with_effects(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        work: Work,
    ) -> Result<(), NoWork> {
        self.coordinator
            .handle(Input::Work(work), &turn(cx), &mut self.effects);
        let refusal = self
            .effects
            .extract_if(.., |effect| matches!(effect, Effect::Refused { .. }))
            .next();

        self.run_effects(cx, queues);
        match refusal {
            Some(Effect::Refused { why, .. }) => Err(why),
            _ => Ok(()),
        }
    }

    /// Sends the collected work to its coordinators on other shards.
    pub fn flush_remote_work(&mut self, cx: &mut Context) {
        for work in self.remote_work.drain(..) {
            cx.outbox.send(
                work.txn.home,
                Body::Transactions(TransactionsMail::Coordinator(Input::Work(work))),
            );
        }
    }

    /// Tells the coordinator that all tickets through `up_to` are durable.
    pub fn on_durable(&mut self, cx: &mut Context, queues: &mut QueueSet, up_to: Ticket) {
        let Some(latest_record) = self.unflushed else {
            return;
        };
        if latest_record <= up_to {
            self.unflushed = None;
        }

        // Earlier records may be durable even if the latest is not.
        self.submit(cx, queues, Input::Durable { up_to });
    }

    /// Rolls back transactions that have timed out.
    pub fn tick(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        if self
            .coordinator
            .next_deadline()
            .is_some_and(|at| at <= cx.now.mono_us)
        {
            self.submit(cx, queues, Input::Tick);
        }
    }

    /// Tells the connections that watch a branch about its outcome.
    #[inline]
    fn notify_watchers(&mut self, cx: &mut Context) {
        for (txn, resolution) in self.coordinator.take_outcomes() {
            let committed = resolution == Resolution::Commit;
            let by = if self.coordinator.was_overruled(txn) {
                DecidedBy::Broker
            } else if resolution == Resolution::Interrupted {
                DecidedBy::Interruption
            } else {
                DecidedBy::Client
            };
            for (control, handle) in self.watchers.remove(&txn).unwrap_or_default() {
                cx.outbox.answer_txn(TxnAnswer::Decided {
                    control,
                    handle,
                    committed,
                    by,
                });
            }
        }
    }

    /// Carries out the effects that the coordinator has produced.
    fn run_effects(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        // Notify the watchers first, so that a client's deliveries are settled before it gets the
        // reply to its commit or rollback.
        self.notify_watchers(cx);

        // The reply to a commit waits for the queues that forward their messages to another node.
        // The coordinator emits a transaction's `Apply` effects before its `Reply`, so this list is
        // complete when the reply comes up.
        let mut forwarding = Vec::new();
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Reply { to, reply } if to.control == OPERATORS => {
                    cx.outbox.post(Body::Admin(AdminMail::Decided {
                        question: to.question,
                        code: reply.code(),
                    }));
                }
                Effect::Reply { to, reply } if !forwarding.is_empty() => {
                    let answer = Box::new(TxnAnswer::Reply { to, reply });
                    let mail = Body::Transactions(TransactionsMail::AfterHomeNodes(answer));
                    let reply = Due::mail(cx.shard(), mail);
                    let is_commit = true;
                    queues
                        .remote_homes_mut()
                        .hold_for_all(cx, &forwarding, is_commit, vec![reply]);
                    forwarding.clear();
                }
                Effect::Reply { to, reply } => cx.outbox.answer_txn(TxnAnswer::Reply { to, reply }),
                Effect::Refused { control, txn, why } => {
                    cx.outbox
                        .answer_txn(TxnAnswer::Refused { control, txn, why })
                }
                Effect::Gather {
                    txn,
                    queue,
                    operations,
                    purpose,
                } => queues.request(
                    cx,
                    queue,
                    Request::Gather {
                        txn,
                        operations,
                        purpose,
                    },
                ),
                Effect::Apply {
                    txn,
                    queue,
                    operations,
                    resolution,
                } => {
                    if queues.remote_homes().may_concern(queue) && resolution == Resolution::Commit
                    {
                        forwarding.push(queue);
                    }
                    queues.request(
                        cx,
                        queue,
                        Request::Apply {
                            txn,
                            operations,
                            resolution,
                        },
                    )
                }
                Effect::Drop {
                    txn,
                    queue,
                    operations,
                } => queues.request(cx, queue, Request::DropRefused { txn, operations }),
                Effect::Admit {
                    txn,
                    session,
                    counter,
                } => self.sessions.handle(
                    cx,
                    SessionInput::Admit {
                        txn,
                        session,
                        counter,
                    },
                ),
                Effect::Ended {
                    session,
                    counter,
                    committed,
                } => self.sessions.handle(
                    cx,
                    SessionInput::Ended {
                        session,
                        counter,
                        committed,
                    },
                ),
                Effect::Write(record) => {
                    self.unflushed = Some(cx.storage.ticket());
                    let op = records::operation(*record, cx.storage.batch());
                    cx.storage.batch().push(op);
                }
                Effect::Audit(audit) => cx.outbox.post(Body::Admin(AdminMail::Audit(audit))),
                Effect::VolatileLost { xid, count } => {
                    let text = format!(
                        "transaction {xid} is committed without {count} of its operations: their messages were not \
                         persistent, and the broker restarted after the prepare"
                    );
                    cx.outbox.warn(text);
                }
            }
        }
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("transacting connections", self.involved.len()),
            ("watched branches", self.watchers.len()),
            ("commit status queries", self.sessions.open_queries()),
        ]
    }
}

/// Returns the shard that is the coordinator of `txn`. If the id names a shard that does not exist,
/// this shard is returned, whose coordinator then treats the transaction as unknown.
fn coordinator_of(cx: &Context, txn: TxnId) -> ShardId {
    if txn.home.0 < cx.config.shards {
        txn.home
    } else {
        cx.shard()
    }
}

fn turn(cx: &Context) -> Turn {
    Turn {
        now: cx.now,
        broker_ms: cx.broker_ms(),
        ticket: cx.storage.ticket(),
    }
}
