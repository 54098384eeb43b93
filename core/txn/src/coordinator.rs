//! The transactions of one shard: their state, and the dispatch of inputs.

mod branch;
mod local;
mod planted;
mod steps;
mod view;
mod watch;

pub use view::{Page, Stats, View};

use crate::memory::{Durability, OutcomeCache};
use crate::state::{State, Verb};
use crate::{
    Audit, Cause, Config, Control, Effect, Heuristic, Input, Limit, LostPart, NoWork, Part,
    Recovered, RecoveredBranch, Refusal, Reply, ReplyTo, Resolution, Start, Turn, Work,
};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{
    BrokerId, ConnectionId, QueueId, Recent, ShardId, SortedMap, SortedSet, Token, TxnId, Xid,
};
use packhorse_store::Ticket;

/// A transaction's parts, sorted by queue id.
type Parts = SortedMap<QueueId, Part>;

/// Holds the transactions whose coordinator is this shard. `P` is one queue's part of a record: its
/// operations with their bodies.
#[derive(Debug)]
pub struct Coordinator<P> {
    config: Config,
    /// The number of the most recently created transaction.
    last_number: u64,
    txns: Recent<TxnId, Txn<P>>,
    /// The transaction id of each branch.
    branch_ids: SortedMap<Xid, TxnId>,
    /// The unprepared transactions that each connection takes or took part in.
    owners: SortedSet<(ConnectionId, TxnId)>,
    /// Connections with a start, join or resume that waits for a branch in a transitional state.
    waiting_joins: SortedSet<(ConnectionId, TxnId)>,
    /// The branch that each control is actively associated with.
    active: SortedMap<Control, TxnId>,
    /// Timeouts, by monotonic time in µs.
    deadlines: SortedSet<(u64, TxnId)>,
    /// Transactions whose record is written but not yet durable, in ticket order.
    flushing: VecDeque<(Ticket, TxnId)>,
    /// The outcomes of recently completed branches.
    outcomes: OutcomeCache,
    /// The cursor of each control's open `recover` scan: the last xid returned.
    scans: SortedMap<Control, Option<Xid>>,
    /// Whether the disk is full.
    is_disk_full: bool,
    /// Whether the store has failed.
    has_store_failed: bool,
    /// Number of heuristic decisions by operators since startup.
    heuristics: u64,
    watches: watch::Watches,
}

/// The state of one local transaction or XA branch.
#[derive(Debug)]
struct Txn<P> {
    /// `None` for a local transaction, which uses only the states `Associated` (open),
    /// `RollbackOnly` and `Committing`.
    xid: Option<Xid>,
    client: Arc<str>,
    state: State,
    /// Why the transaction cannot commit.
    cause: Option<Cause>,
    parts: Parts,
    /// Total bytes of all parts. Maintained only while the transaction accepts work.
    staged_bytes: u64,
    /// The associated controls. For a local transaction, the control that declared it.
    controls: Vec<Association>,
    /// Connections that take or took part in the transaction. Cleared when it is prepared.
    connections: Vec<ConnectionId>,
    /// Monotonic time of the timeout, in µs.
    deadline: Option<u64>,
    /// Wall-clock time of the start or, once prepared, of the prepare. `at_ms` is the same instant
    /// in broker time.
    wall_ms: i64,
    at_ms: u64,
    /// The operation in progress while the state is transitional.
    completion: Option<Box<Completion<P>>>,
    /// Requests that wait for the end of a transitional state.
    waiting: VecDeque<BranchRequest>,
    /// Parts that were rolled back by force.
    lost: Vec<LostPart>,
    /// Number of non-persistent messages. Known once the branch is prepared.
    volatile: u64,
    /// Whether the branch was recovered at startup, which means that its non-persistent operations
    /// are lost.
    recovered: bool,
    /// The latest operator decision.
    decided: Option<Box<Audit>>,
}

/// A control's association with a transaction, which is active or suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Association {
    control: Control,
    is_active: bool,
}

impl Association {
    fn active(control: Control) -> Association {
        Association {
            control,
            is_active: true,
        }
    }

    fn suspended(control: Control) -> Association {
        Association {
            control,
            is_active: false,
        }
    }
}

/// The operation that a transaction in a transitional state is completing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Start,
    Prepare,
    Commit,
    DecideCommit,
    DecideRollback,
    Force(QueueId),
    Forget,
}

/// The progress of a transaction towards its [`Goal`].
#[derive(Debug)]
struct Completion<P> {
    goal: Goal,
    /// Where to send the reply.
    to: Option<ReplyTo>,
    /// The audit entry, if an operator made the decision.
    audit: Option<Box<Audit>>,
    /// Queues that have not yet returned their parts.
    pending: SortedSet<QueueId>,
    /// Whether the reply from the client session table is outstanding.
    awaits_admission: bool,
    token: Option<Token>,
    /// The parts that the queues have returned.
    parts: Vec<(QueueId, P)>,
    /// Whether any returned part must survive a crash.
    persistent: bool,
    /// Number of non-persistent messages in the returned parts.
    volatile: u64,
    /// Whether the record was written or is not needed. The operation can then no longer be
    /// aborted.
    written: bool,
}

/// A request or event for a branch. It waits while the branch is in a transitional state.
#[derive(Clone, Debug)]
enum BranchRequest {
    Xa {
        to: Option<ReplyTo>,
        control: Control,
        verb: Verb,
        start: Option<Start>,
    },
    Operate {
        to: ReplyTo,
        audit: Box<Audit>,
    },
    Lose(Lost),
    Timeout,
}

/// A connection or control that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    Connection(ConnectionId),
    Control(Control),
}

impl Lost {
    /// Returns whether `control` has ended with this loss.
    fn covers(self, control: &Control) -> bool {
        match self {
            Lost::Connection(connection) => control.connection == connection,
            Lost::Control(lost) => *control == lost,
        }
    }

    fn connection(self) -> ConnectionId {
        match self {
            Lost::Connection(connection) => connection,
            Lost::Control(control) => control.connection,
        }
    }
}

impl<P> Coordinator<P> {
    /// Creates a coordinator without transactions.
    #[must_use]
    pub fn new(config: Config) -> Coordinator<P> {
        Coordinator {
            config,
            last_number: 0,
            txns: Recent::new(),
            branch_ids: SortedMap::new(),
            owners: SortedSet::new(),
            waiting_joins: SortedSet::new(),
            active: SortedMap::new(),
            deadlines: SortedSet::new(),
            flushing: VecDeque::new(),
            outcomes: OutcomeCache::new(config.memory_ms, config.memory_max),
            scans: SortedMap::new(),
            is_disk_full: false,
            has_store_failed: false,
            heuristics: 0,
            watches: watch::Watches::default(),
        }
    }

    /// Implements XA's `isSameRM`: returns whether `broker` is this broker.
    #[must_use]
    pub fn is_same(&self, broker: BrokerId) -> bool {
        self.config.broker == broker
    }

    /// Returns the monotonic time in µs by which [`Coordinator::handle`] must be called again. Read
    /// it after every call to `handle`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Handles one input and appends the resulting effects to `out`.
    pub fn handle(&mut self, input: Input<P>, turn: &Turn, out: &mut Vec<Effect<P>>) {
        if self.has_store_failed {
            refuse_all(&input, out);
            return;
        }

        self.outcomes.expire(turn.broker_ms);
        self.time_out(turn, out);

        match input {
            Input::Declare { to, client } => self.declare(to, client, turn, out),
            Input::Discharge {
                to,
                txn,
                fail,
                token,
            } => self.discharge(to, txn, fail, token, turn, out),
            Input::Xa {
                to,
                xid,
                verb,
                start,
            } => self.on_xa_verb(to, xid, verb, start, turn, out),
            Input::Recover { to, scan, max } => self.recover(to, scan, max, out),
            Input::Work(work) => {
                self.start_local_timeout(work.txn, turn);
                self.work(work, out);
            }
            Input::Failed { txn, cause } => self.record_failure(txn, cause),
            Input::WorkDropped { xid } => self.record_dropped_work(xid, turn),
            Input::Gathered { txn, queue, answer } => self.gathered(txn, queue, answer, turn, out),
            Input::Admitted { txn, granted } => self.admitted(txn, granted, turn, out),
            Input::Durable { up_to } => {
                while let Some((_, txn)) =
                    self.flushing.pop_front_if(|(ticket, _)| *ticket <= up_to)
                {
                    self.finish(txn, turn, out);
                }
            }
            Input::StoreFailed => self.fail(out),
            Input::Space { full } => self.is_disk_full = full,
            Input::ControlLost { control } => self.on_lost(Lost::Control(control), turn, out),
            Input::ConnectionLost { connection } => {
                self.on_lost(Lost::Connection(connection), turn, out);
                self.plant_loss(out);
            }
            Input::ConnectionInterrupted { connection } => self.interrupt_branches(connection),
            Input::Operate {
                to,
                xid,
                act,
                who,
                reason,
            } => {
                if who.trim().is_empty() || reason.trim().is_empty() {
                    answer(to, crate::Code::Invalid, out);
                    return;
                }

                let audit = Box::new(Audit {
                    xid: xid.clone(),
                    act,
                    who,
                    reason,
                    wall_ms: turn.now.wall_ms,
                });
                self.run_request(xid, BranchRequest::Operate { to, audit }, turn, out);
            }
            Input::Recovered(recovered) => self.recovered(*recovered),
            Input::Tick => {}
        }
    }

    /// Runs a client's XA verb. Refuses a start without parameters, and the verbs that only
    /// operators or the broker may use.
    #[inline]
    fn on_xa_verb(
        &mut self,
        to: ReplyTo,
        xid: Xid,
        verb: Verb,
        start: Option<Start>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        match verb {
            Verb::Start | Verb::Join | Verb::Resume if start.is_none() => {
                answer(to, crate::Code::Invalid, out)
            }

            // Only an operator or the broker itself may use these verbs.
            Verb::OperatorCommit
            | Verb::OperatorRollback
            | Verb::OperatorForget
            | Verb::Force
            | Verb::Lose
            | Verb::Timeout => answer(to, crate::Code::Invalid, out),

            _ => {
                let request = BranchRequest::Xa {
                    to: Some(to),
                    control: to.control,
                    verb,
                    start,
                };
                self.run_request(xid, request, turn, out);
            }
        }
    }

    /// Times out the transactions whose deadline has passed.
    fn time_out(&mut self, turn: &Turn, out: &mut Vec<Effect<P>>) {
        self.plant_timeout(turn, out);

        while let Some(&(at, id)) = self.deadlines.first()
            && at <= turn.now.mono_us
        {
            self.deadlines.remove(&(at, id));
            let Some(txn) = self.txns.get_mut(&id) else {
                continue;
            };
            txn.deadline = None;
            match txn.xid.clone() {
                Some(xid) => self.run_request(xid, BranchRequest::Timeout, turn, out),
                None => self.mark_rollback_only(id, Cause::Timeout, out),
            }
        }
    }

    /// Gives a new transaction its id, associates `control` with it, and sets its timeout. A
    /// `timeout_ms` of 0 means none.
    fn open(&mut self, mut txn: Txn<P>, control: Control, timeout_ms: u64, turn: &Turn) -> TxnId {
        self.last_number += 1;
        let id = TxnId {
            run: self.config.run,
            number: self.last_number,
            home: self.config.shard,
        };

        txn.controls.push(Association::active(control));
        txn.connections.push(control.connection);

        if timeout_ms > 0 {
            let at = turn
                .now
                .mono_us
                .saturating_add(timeout_ms.saturating_mul(1000));
            txn.deadline = Some(at);
            // A starting branch gets its timer once its record is durable.
            if txn.state != State::Starting {
                self.deadlines.insert((at, id));
            }
        }

        self.owners.insert((control.connection, id));
        self.txns.insert(id, txn);
        id
    }

    /// Checks that `connection` may open one more transaction.
    fn check_open_limit(&self, connection: ConnectionId) -> Result<(), Reply> {
        let open = of_connection(&self.owners, connection).count();
        check_limit(
            Limit::OpenPerConnection,
            self.config.open_per_connection_max,
            open,
            None,
        )
    }

    /// Fast path for the common case of work that causes no effects. If it returns false, nothing
    /// has changed and the caller must pass the work to [`Coordinator::handle`].
    #[inline]
    #[must_use]
    pub fn takes(&mut self, work: &Work, mono_us: u64) -> bool {
        let has_due_timeout = self.deadlines.first().is_some_and(|(at, _)| *at <= mono_us);
        if has_due_timeout || self.has_store_failed || self.lacks_local_timeout(work.txn) {
            return false;
        }
        self.try_count_work(work)
    }

    /// Adds work to its transaction's part. Returns false, and changes nothing, if the work must be
    /// refused.
    #[inline]
    fn try_count_work(&mut self, work: &Work) -> bool {
        let Some(txn) = self.txns.get_mut(&work.txn) else {
            return false;
        };
        let wanted = txn.staged_bytes.saturating_add(work.part.bytes);
        let accepts_work = txn.state == State::Associated
            && txn.controls.contains(&Association::active(work.control));
        if !accepts_work || wanted > self.config.staged_bytes_max {
            return false;
        }

        match txn.parts.get_mut(&work.queue) {
            Some(part) => *part += work.part,
            None => {
                txn.parts.insert(work.queue, work.part);
            }
        }
        txn.staged_bytes = wanted;
        true
    }

    /// Adds work to its transaction, or refuses it.
    fn work(&mut self, work: Work, out: &mut Vec<Effect<P>>) {
        if self.try_count_work(&work) {
            return;
        }

        let Work {
            txn: id,
            control,
            queue,
            part,
            sent,
        } = work;

        let why = match self.txns.get_mut(&id) {
            Some(txn) if txn.controls.contains(&Association::active(control)) => match txn.state {
                // An open transaction refuses work only because of its size.
                State::Associated => {
                    let value = self.config.staged_bytes_max;
                    let wanted = txn.staged_bytes.saturating_add(part.bytes);
                    let limit = Limit::StagedBytes;
                    self.mark_rollback_only(id, Cause::Limit(limit), out);
                    NoWork::Limit(Box::new(Refusal {
                        limit,
                        value,
                        wanted,
                        txn: Some(id),
                    }))
                }
                State::RollbackOnly => {
                    NoWork::RolledBack(txn.cause.unwrap_or(Cause::OperationFailed))
                }
                _ => NoWork::Unknown,
            },
            _ => NoWork::Unknown,
        };

        if sent {
            self.refuse_sent(id, queue, part, out);
        }
        out.push(Effect::Refused {
            control,
            txn: id,
            why,
        });
    }

    /// Handles refused work that was already sent to its queue.
    ///
    /// A queue only counts operations and cannot tell refused ones from accepted ones. While the
    /// transaction is undecided, accepted operations may still be in transit or awaited by a
    /// gather. So the refused operations are added to the part, and the transaction must roll back.
    /// In all other cases the queue is told to drop them.
    fn refuse_sent(&mut self, id: TxnId, queue: QueueId, part: Part, out: &mut Vec<Effect<P>>) {
        match self.txns.get_mut(&id).filter(|txn| txn.is_undecided()) {
            Some(txn) => {
                *txn.parts.entry(queue).or_default() += part;
                let cause = *txn.cause.get_or_insert(Cause::OperationFailed);
                self.mark_rollback_only(id, cause, out);
            }
            None => out.push(Effect::Drop {
                txn: id,
                queue,
                operations: part.operations(),
            }),
        }
    }

    /// Records that an operation failed, so that the transaction cannot commit. Has no effect once
    /// its record is written.
    fn record_failure(&mut self, id: TxnId, cause: Cause) {
        if let Some(txn) = self.txns.get_mut(&id)
            && txn.is_undecided()
        {
            txn.cause.get_or_insert(cause);
        }
    }

    /// Prevents a branch from committing, because some of its work was dropped. An unknown xid is
    /// remembered as rolled back.
    fn record_dropped_work(&mut self, xid: Xid, turn: &Turn) {
        if let Some(&id) = self.branch_ids.get(&xid) {
            self.record_failure(id, Cause::Lost);
        } else if self.outcomes.get(&xid, turn.broker_ms).is_none()
            && !self.outcomes.is_durable(&xid)
        {
            let outcome = crate::Completed::RolledBack(Cause::Lost);
            self.outcomes
                .put(xid, outcome, turn.broker_ms, Durability::Volatile);
        }
    }

    /// Undoes an open transaction's work immediately and makes the transaction rollback-only.
    fn mark_rollback_only(&mut self, id: TxnId, cause: Cause, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        if !matches!(
            txn.state,
            State::Associated | State::Suspended | State::Idle
        ) {
            return;
        }

        txn.state = State::RollbackOnly;
        txn.cause = Some(cause);
        undo(id, txn, out);
        self.report_rollback(id);
        self.cancel_timeout(id);
    }

    fn cancel_timeout(&mut self, id: TxnId) {
        if let Some(at) = self.txns.get_mut(&id).and_then(|txn| txn.deadline.take()) {
            self.deadlines.remove(&(at, id));
        }
    }

    /// Removes a finished transaction and all references to it.
    fn remove_txn(&mut self, id: TxnId) -> Option<Txn<P>> {
        // A commit has reported its outcome by now, so a branch that is still watched was rolled
        // back.
        self.report_rollback(id);
        self.cancel_timeout(id);
        self.detach_participants(id);

        let txn = self.txns.remove(&id)?;
        if let Some(xid) = &txn.xid {
            self.branch_ids.remove(xid);
        }
        Some(txn)
    }

    /// Detaches all connections and controls from the transaction.
    fn detach_participants(&mut self, id: TxnId) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };

        for connection in txn.connections.drain(..) {
            self.owners.remove(&(connection, id));
        }
        for Association { control, .. } in txn.controls.drain(..) {
            if self.active.get(&control) == Some(&id) {
                self.active.remove(&control);
            }
        }
    }

    /// Gives the ended and suspended branches of a connection a cause for their coming rollback.
    fn interrupt_branches(&mut self, connection: ConnectionId) {
        let ids: Vec<TxnId> = of_connection(&self.owners, connection).collect();
        for id in ids {
            let is_inactive = |txn: &Txn<P>| matches!(txn.state, State::Idle | State::Suspended);
            if self.txns.get(&id).is_some_and(is_inactive) {
                self.record_failure(id, Cause::Disconnected);
            }
        }
    }

    /// Ends the scans, waiting joins and unprepared transactions of a lost connection or control.
    fn on_lost(&mut self, lost: Lost, turn: &Turn, out: &mut Vec<Effect<P>>) {
        self.scans.retain(|control, _| !lost.covers(control));
        self.cancel_waiting_joins(lost);

        let ids: Vec<TxnId> = of_connection(&self.owners, lost.connection()).collect();
        for id in ids {
            let Some(txn) = self.txns.get(&id) else {
                continue;
            };
            let associated = txn
                .controls
                .iter()
                .any(|association| lost.covers(&association.control));

            if let Some(xid) = &txn.xid {
                // Losing a control whose association has ended leaves the branch intact. Losing its
                // connection does not.
                if associated || matches!(lost, Lost::Connection(_)) {
                    self.run_request(xid.clone(), BranchRequest::Lose(lost), turn, out);
                }
            } else if associated && txn.state != State::Committing {
                self.record_failure(id, Cause::Lost);
                self.drop_local(id, out);
            }
        }
    }

    /// Cancels the waiting starts, joins and resumes of a lost connection or control. A loss is
    /// reported only once, so an association made after it would never end.
    fn cancel_waiting_joins(&mut self, lost: Lost) {
        let connection = lost.connection();
        let ids: Vec<TxnId> = of_connection(&self.waiting_joins, connection).collect();
        for id in ids {
            let Some(txn) = self.txns.get_mut(&id) else {
                continue;
            };

            txn.waiting.retain(|request| {
                request
                    .joining_control()
                    .is_none_or(|control| !lost.covers(&control))
            });

            // Another control of the same connection may still be waiting.
            let mut joining = txn
                .waiting
                .iter()
                .filter_map(BranchRequest::joining_control);
            if !joining.any(|control| control.connection == connection) {
                self.waiting_joins.remove(&(connection, id));
            }
        }
    }

    /// Handles a store failure: answers every waiting request with `InDoubt` and refuses all later
    /// ones.
    fn fail(&mut self, out: &mut Vec<Effect<P>>) {
        self.has_store_failed = true;
        self.deadlines.clear();

        let all: Vec<TxnId> = self.txns.keys().copied().collect();
        for id in all {
            let Some(txn) = self.txns.get_mut(&id) else {
                continue;
            };

            if let Some(completion) = txn.completion.take() {
                send_reply(completion.to, Reply::InDoubt, out);
            }
            for request in txn.waiting.drain(..) {
                send_reply(request.to(), Reply::InDoubt, out);
            }
        }
    }

    fn recovered(&mut self, recovered: Recovered) {
        match recovered {
            Recovered::Completed {
                xid,
                decision,
                at_ms,
            } => self
                .outcomes
                .put(xid, decision.into(), at_ms, Durability::Durable),
            Recovered::Branch(branch) => self.restore_branch(branch),
        }
    }

    fn restore_branch(&mut self, branch: RecoveredBranch) {
        let RecoveredBranch {
            txn: id,
            xid,
            client,
            wall_ms,
            at_ms,
            parts,
            lost,
            volatile,
            decided,
        } = branch;
        let (outcome, decided) = decided.unzip();
        let state = match outcome {
            None | Some(Heuristic::PartRolledBack(_)) => State::Prepared,
            Some(Heuristic::Committed) => State::HeuristicCommitted,
            Some(Heuristic::RolledBack) => State::HeuristicRolledBack,
            Some(Heuristic::Mixed) => State::HeuristicMixed,
        };

        self.branch_ids.insert(xid.clone(), id);
        let mut txn = Txn {
            lost,
            volatile,
            recovered: true,
            decided,
            ..Txn::new(Some(xid), client, state, wall_ms, at_ms)
        };
        txn.parts.extend(parts);
        self.txns.insert(id, txn);
    }
}

/// Checks that one more than `count` is within a limit.
fn check_limit(limit: Limit, max: u32, count: usize, txn: Option<TxnId>) -> Result<(), Reply> {
    let value = u64::from(max);
    let wanted = count as u64 + 1;
    if wanted > value {
        Err(Reply::Refused(Box::new(Refusal {
            limit,
            value,
            wanted,
            txn,
        })))
    } else {
        Ok(())
    }
}

/// Returns the transactions that `pairs` lists for `connection`.
fn of_connection(
    pairs: &SortedSet<(ConnectionId, TxnId)>,
    connection: ConnectionId,
) -> impl Iterator<Item = TxnId> + '_ {
    let first = TxnId {
        run: 0,
        number: 0,
        home: ShardId(0),
    };
    let last = TxnId {
        run: u64::MAX,
        number: u64::MAX,
        home: ShardId(u16::MAX),
    };
    pairs
        .range((connection, first)..=(connection, last))
        .map(|(_, id)| *id)
}

impl<P> Txn<P> {
    fn new(xid: Option<Xid>, client: Arc<str>, state: State, wall_ms: i64, at_ms: u64) -> Txn<P> {
        Txn {
            xid,
            client,
            state,
            cause: None,
            parts: Parts::new(),
            staged_bytes: 0,
            controls: Vec::new(),
            connections: Vec::new(),
            deadline: None,
            wall_ms,
            at_ms,
            completion: None,
            waiting: VecDeque::new(),
            lost: Vec::new(),
            volatile: 0,
            recovered: false,
            decided: None,
        }
    }

    /// Returns whether this is a local transaction rather than an XA branch.
    fn is_local(&self) -> bool {
        self.xid.is_none()
    }

    /// Returns whether the transaction can still either commit or roll back, and has no prepare or
    /// commit record yet.
    fn is_undecided(&self) -> bool {
        match self.state {
            State::Starting | State::Associated | State::Suspended | State::Idle => true,
            State::Preparing | State::Committing => self
                .completion
                .as_ref()
                .is_some_and(|completion| !completion.written),
            _ => false,
        }
    }
}

/// Returns how a transaction ends if it is rolled back for this cause.
fn rollback_for(cause: Option<Cause>) -> Resolution {
    match cause {
        Some(cause) if cause.is_interruption() => Resolution::Interrupted,
        Some(Cause::Lost | Cause::Timeout) => Resolution::Lost,
        _ => Resolution::Rollback,
    }
}

/// Tells every queue to roll back its part, and leaves the transaction without parts.
fn undo<P>(id: TxnId, txn: &mut Txn<P>, out: &mut Vec<Effect<P>>) {
    txn.staged_bytes = 0;
    let parts = core::mem::take(&mut txn.parts);
    apply(id, parts, rollback_for(txn.cause), out);
}

/// Tells every queue how its part is resolved.
fn apply<P>(txn: TxnId, parts: Parts, resolution: Resolution, out: &mut Vec<Effect<P>>) {
    for (queue, part) in parts {
        out.push(Effect::Apply {
            txn,
            queue,
            operations: part.operations(),
            resolution,
        });
    }
}

/// Sends a reply, unless the request needs none.
fn send_reply<P>(to: Option<ReplyTo>, reply: Reply, out: &mut Vec<Effect<P>>) {
    if let Some(to) = to {
        out.push(Effect::Reply { to, reply });
    }
}

/// Replies with an XA code.
fn answer<P>(to: ReplyTo, code: crate::Code, out: &mut Vec<Effect<P>>) {
    out.push(Effect::Reply {
        to,
        reply: Reply::Code(code),
    });
}

/// Answers a request with `InDoubt` after the store has failed. Other inputs are ignored.
fn refuse_all<P>(input: &Input<P>, out: &mut Vec<Effect<P>>) {
    match input {
        Input::Declare { to, .. }
        | Input::Discharge { to, .. }
        | Input::Xa { to, .. }
        | Input::Recover { to, .. }
        | Input::Operate { to, .. } => out.push(Effect::Reply {
            to: *to,
            reply: Reply::InDoubt,
        }),
        _ => {}
    }
}
