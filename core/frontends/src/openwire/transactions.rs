//! Maps the client's transaction ids to the link layer's handles, and its commands to requests.

use super::delayed_commits::DelayedCommits;
use super::failover::{Replay, ReplayedTransaction};
use super::links::check_count;
use super::replies::Expects;
use super::{Connection, Key};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{LinkRef, TxnAnswer, TxnHandle};
use packhorse_model::{SortedMap, Xid};
use packhorse_openwire::{
    Array, Command, DataArrayResponse, Frame, IntegerResponse, TransactionId, TransactionInfo,
    TransactionOperation as Operation, XaTransactionId,
};
use packhorse_session::cluster::ClusterXa;
use packhorse_session::links::{Asker, Broker, TxnMark, TxnRequest, TxnResponse};
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code, NoWork, Reply};
use std::fmt::Arguments;
use std::ops::RangeInclusive;

/// The most xids that one response can carry.
const RECOVER_MAX: u32 = i16::MAX as u32;
/// How long after opening a producer a client is expected to begin a branch for it.
const BEGIN_WAIT_MS: u64 = 500;

/// What a client does in a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkKind {
    Send,
    Ack,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Local(i64),
    Branch(Xid),
}

impl Name {
    fn of(id: &TransactionId<'_>) -> Result<Name, Error> {
        match id {
            TransactionId::Local(id) => Ok(Name::Local(id.value)),
            TransactionId::Xa(id) => {
                Xid::new(id.format_id, id.global_transaction_id, id.branch_qualifier)
                    .map(Name::Branch)
                    .map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))
            }
        }
    }
}

fn wire_xid(xid: &Xid) -> XaTransactionId<'_> {
    XaTransactionId {
        format_id: xid.format_id(),
        global_transaction_id: xid.global(),
        branch_qualifier: xid.qualifier(),
    }
}

#[derive(Debug)]
enum State {
    Active(TxnHandle),
    /// After a failover, the client replays a branch whose work has ended already. The replayed
    /// work is discarded.
    Replayed,
    /// The begin has failed with this response. The client does not wait for a begin, so the
    /// failure is reported when it ends the transaction.
    Failed(Box<TxnResponse>),
}

/// A transaction that the connection works in.
#[derive(Debug)]
struct Association {
    state: State,
    control: LinkRef,
    /// Sessions that have begun the branch and not ended it.
    sessions: u32,
    has_acks: bool,
    replayed: Option<ReplayedTransaction>,
    /// The session of a local transaction, if a send or an ack has revealed it after a reconnect.
    session: Option<i64>,
}

impl Association {
    /// Returns the keys of the consumers that may take part in the transaction.
    fn consumer_keys(&self) -> RangeInclusive<Key> {
        self.session.map_or(Key::MIN..=Key::MAX, Key::all_in)
    }
}

/// The transaction around a send to a composite destination.
#[derive(Debug)]
enum AtomicSend {
    Begun(Result<TxnHandle, Error>),
    /// Waits for the producer's backlog.
    Sent {
        handle: TxnHandle,
        fail: bool,
        tag: u64,
    },
    /// Later messages wait for the outcome, so that they stay in order.
    Ending(TxnHandle),
}

/// A request to the transaction layer that awaits its response, with what is needed to answer the
/// client.
#[derive(Debug)]
enum PendingRequest {
    Begin(Name, Expects),
    End {
        xid: Xid,
        expects: Expects,
        has_acks: bool,
    },
    /// The end of work that was dropped because its begin got `failure`.
    EndDropped {
        xid: Xid,
        expects: Expects,
        has_acks: bool,
        failure: Box<TxnResponse>,
    },
    Decide(Xid, Verb, Expects),
    Recover(Expects),
    /// The commit or rollback of a local transaction, with the reply tag of its command.
    Discharge(u64),
    BeginAtomicSend,
    EndAtomicSend(u64),
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: SortedMap<Name, Association>,
    /// The name in the latest send or ack, so that a branch's name is not allocated for each.
    latest: Option<Name>,
    pending_requests: slab::Slab<PendingRequest>,
    is_beginning: bool,
    /// The latest branch that cannot commit because this connection has dropped its work.
    dropped: Option<Xid>,
    atomic_send: Option<AtomicSend>,
    replay: Replay,
    pub(super) delayed_commits: DelayedCommits,
}

impl Transactions {
    pub(super) fn stalls_input(&self) -> bool {
        self.is_beginning
            || matches!(
                self.atomic_send,
                Some(AtomicSend::Sent { .. } | AtomicSend::Ending(_))
            )
    }

    pub(super) fn any_open(&self) -> bool {
        !self.open.is_empty() || self.has_pending_requests()
    }

    pub(super) fn has_open_branch(&self) -> bool {
        self.open.keys().any(|name| matches!(name, Name::Branch(_)))
    }

    /// Follows the commands of a client that has reconnected.
    pub(super) fn observe_replay(&mut self, frame: &Frame<'_>) {
        self.replay.observe(frame);

        let (id, session) = match &frame.command {
            Command::Message(message) => (message.transaction_id, message.producer_id.session_id),
            Command::MessageAck(ack) => (ack.transaction_id, ack.consumer_id.session_id),
            _ => return,
        };
        if let Some(TransactionId::Local(id)) = id
            && let Some(association) = self.open.get_mut(&Name::Local(id.value))
        {
            association.session = Some(session);
        }
    }

    pub(super) fn has_pending_requests(&self) -> bool {
        !self.pending_requests.is_empty()
    }

    /// Forgets the open transactions, which the link layer rolls back. Pending requests are kept,
    /// because their responses still arrive.
    pub(super) fn abandon(&mut self) {
        *self = Transactions {
            pending_requests: std::mem::take(&mut self.pending_requests),
            ..Transactions::default()
        };
    }

    /// Returns the handle for a send or an ack, or `None` if the work is to be discarded.
    pub(super) fn work_in(
        &mut self,
        id: &TransactionId<'_>,
        kind: WorkKind,
    ) -> Result<Option<TxnHandle>, Error> {
        let is_latest = match (&self.latest, id) {
            (Some(Name::Branch(xid)), TransactionId::Xa(id)) => wire_xid(xid) == *id,
            _ => false,
        };
        if !is_latest {
            self.latest = Some(Name::of(id)?);
        }

        let association = self
            .latest
            .as_ref()
            .and_then(|name| self.open.get_mut(name))
            .ok_or(NoWork::Unknown)?;
        association.has_acks |= kind == WorkKind::Ack;
        match association.state {
            State::Active(handle) => Ok(Some(handle)),
            State::Replayed | State::Failed(_) => Ok(None),
        }
    }
}

fn into_result(response: TxnResponse) -> Result<(), Error> {
    if let TxnResponse::Failed(error) = response {
        Err(error)
    } else {
        Ok(())
    }
}

/// Returns whether a branch may still be able to commit after a begin has got this failure.
fn leaves_branch_open(failure: &TxnResponse) -> bool {
    matches!(
        failure,
        TxnResponse::Xa(Reply::Refused(_) | Reply::Code(Code::Protocol | Code::ResourceFailure))
    )
}

impl Connection {
    pub(super) fn on_transaction_info(
        &mut self,
        broker: &mut Broker<'_>,
        info: &TransactionInfo<'_>,
    ) -> Result<(), Error> {
        if info.operation == Operation::Recover {
            let pending = PendingRequest::Recover(self.replies.take_over());
            let request = TxnRequest::Recover {
                after: None,
                max: RECOVER_MAX,
            };
            self.ask(broker, self.session.peer.origin, pending, request);
            return Ok(());
        }

        let id = info.transaction_id.ok_or(NoWork::Unknown)?;
        match (Name::of(&id), info.operation) {
            (Err(_), Operation::Begin) if self.replies.current == Expects::Nothing => {}
            (Err(error), _) => self.output.xa_error(
                self.replies.take_over().command(),
                Code::Invalid,
                &error.text,
            ),
            (Ok(name), Operation::Begin) => self.begin(broker, name)?,
            (Ok(Name::Branch(xid)), Operation::Prepare) => self.decide(broker, xid, Verb::Prepare),
            (Ok(Name::Branch(xid)), Operation::CommitOnePhase) => {
                self.decide(broker, xid, Verb::CommitOnePhase)
            }
            (Ok(Name::Branch(xid)), Operation::CommitTwoPhase) => {
                self.decide(broker, xid, Verb::Commit)
            }
            (Ok(Name::Branch(xid)), Operation::Rollback) => {
                self.decide(broker, xid, Verb::Rollback)
            }
            (Ok(Name::Branch(xid)), Operation::Forget) => self.decide(broker, xid, Verb::Forget),
            (Ok(Name::Branch(xid)), Operation::End) => self.end_branch(broker, xid),
            (Ok(local), Operation::CommitOnePhase) => self.discharge(broker, &local, false)?,
            (Ok(local), Operation::Rollback) => self.discharge(broker, &local, true)?,
            (Ok(_), other) => {
                let text = format!("{other:?} needs an XA transaction");
                return Err(Error::new(ErrorKind::Invalid, text));
            }
        }
        Ok(())
    }

    fn ask(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        pending: PendingRequest,
        request: TxnRequest,
    ) {
        let tag = self.transactions.pending_requests.insert(pending) as u64;
        self.session
            .txns
            .transact(broker, Asker { link, tag }, request);
    }

    /// Keeps a shutdown from closing the connection just as the client begins a branch. The client
    /// waits for neither the begin nor its sends, so the application would see no error.
    pub(super) fn expect_begin(&mut self, broker: &Broker<'_>) {
        self.session
            .txns
            .expect_xa_until(broker.env().mono_ms + BEGIN_WAIT_MS);
    }

    fn begin(&mut self, broker: &mut Broker<'_>, name: Name) -> Result<(), Error> {
        if let Some(association) = self.transactions.open.get_mut(&name) {
            association.sessions = association.sessions.saturating_add(1);
            return Ok(());
        }

        // The transaction layer limits only the transactions that have begun. This table also keeps
        // the refused ones, so it needs a limit of its own.
        let limit = broker
            .env()
            .config
            .transactions
            .max_open_per_connection
            .saturating_mul(2);
        if let Err(error) = check_count(
            self.transactions.open.len(),
            limit,
            "open or refused transactions",
        ) {
            if self.replies.current == Expects::Nothing {
                self.report_dropped_work(broker, &name);
            }
            return Err(error);
        }

        if let Name::Branch(xid) = &name {
            self.transactions
                .dropped
                .take_if(|dropped| *dropped == *xid);
            ClusterXa::of(broker).note_use();
        }

        let client = self.session.peer.client_id.clone();
        let (control, request) = match &name {
            Name::Local(_) => (self.session.peer.origin, TxnRequest::Declare { client }),
            Name::Branch(xid) => (
                self.links.next_link(),
                TxnRequest::Start {
                    xid: xid.clone(),
                    verb: Verb::Start,
                    timeout_ms: 0,
                    client,
                },
            ),
        };

        self.transactions.is_beginning = true;
        let pending = PendingRequest::Begin(name, self.replies.take_over());
        self.ask(broker, control, pending, request);
        Ok(())
    }

    /// Keeps a branch whose begin has failed from committing. The client does not wait for that
    /// answer, and sends its work anyway.
    fn report_dropped_work(&mut self, broker: &mut Broker<'_>, name: &Name) {
        if let Name::Branch(xid) = name {
            self.session
                .txns
                .report_dropped_work(broker, self.session.peer.origin, xid.clone());
        }
    }

    /// Returns the result of a send for which [`Transactions::work_in`] has just returned `None`.
    ///
    /// A client that waits for it learns that the branch lacks the message. Unlike a failed end,
    /// this error reaches the application.
    pub(super) fn discard_send(&self) -> Result<(), Error> {
        if let Expects::Response(_) = self.replies.current
            && let Some(name @ Name::Branch(xid)) = &self.transactions.latest
            && let Some(association) = self.transactions.open.get(name)
            && let State::Failed(_) = association.state
        {
            let text = format!(
                "the message was not sent, because the start of branch {xid} failed; roll the transaction back"
            );
            return Err(Error::new(ErrorKind::RolledBack, text));
        }
        Ok(())
    }

    /// Fails a transaction whose work is ending, if a failover may have lost one of its acks.
    fn check_replay(&mut self, broker: &mut Broker<'_>, name: &Name) {
        if self.client.has_reconnected
            && let Some(association) = self.transactions.open.get(name)
            && let State::Active(handle) = association.state
            && let Some(replayed) = &association.replayed
            && self.transactions.replay.has_gap_in(replayed)
        {
            let has_consumer = self
                .consumers
                .keys(association.consumer_keys())
                .any(|key| !self.listeners.contains(key));
            if has_consumer {
                self.session
                    .txns
                    .mark_txn(broker, TxnMark::Failed(handle, Cause::Disconnected));
            }
        }
    }

    /// Commits a local transaction, or with `fail` rolls it back.
    fn discharge(&mut self, broker: &mut Broker<'_>, name: &Name, fail: bool) -> Result<(), Error> {
        if !fail {
            self.check_replay(broker, name);
        }

        let association = self.transactions.open.remove(name);
        let mut delays_for = None;
        if self.client.has_reconnected
            && let Some(association) = &association
        {
            let rolled_back = self
                .consumers
                .on_transaction_end(association.consumer_keys(), fail);
            if !fail && !association.has_acks {
                delays_for = rolled_back;
            }
        }

        match association.map(|association| association.state) {
            Some(State::Active(handle)) => {
                let tag = self.replies.tag();
                if let Some(consumer) = delays_for {
                    let now_ms = broker.env().mono_ms;
                    self.transactions
                        .delayed_commits
                        .add(handle, tag, consumer, now_ms);
                } else {
                    self.request_discharge(broker, handle, tag, fail);
                }
                Ok(())
            }
            _ if fail => Ok(()),
            Some(State::Failed(ref failure)) if let TxnResponse::Failed(error) = &**failure => {
                let text = format!("the transaction could not begin: {}", error.text);
                Err(Error::new(ErrorKind::RolledBack, text))
            }
            _ => Err(NoWork::Unknown.into()),
        }
    }

    fn request_discharge(
        &mut self,
        broker: &mut Broker<'_>,
        handle: TxnHandle,
        tag: u64,
        fail: bool,
    ) {
        let pending = PendingRequest::Discharge(tag);
        let request = TxnRequest::Discharge {
            handle,
            fail,
            token: None,
        };
        self.ask(broker, self.session.peer.origin, pending, request);
    }

    pub(super) fn run_due_commits(&mut self, broker: &mut Broker<'_>) {
        let now_ms = broker.env().mono_ms;
        while let Some(commit) = self.transactions.delayed_commits.pop_due(now_ms) {
            let fail = false;
            self.request_discharge(broker, commit.handle, commit.tag, fail);
        }
    }

    /// Answers the commits that have waited for this consumer's close with a rollback.
    pub(super) fn fail_delayed_commits(&mut self, broker: &mut Broker<'_>, consumer: Key) {
        while let Some(commit) = self.transactions.delayed_commits.pop_of(consumer) {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(commit.handle, Cause::Lost));

            // The client must get the error of a failed commit, and not the success of a rollback.
            let fail = false;
            self.request_discharge(broker, commit.handle, commit.tag, fail);
        }
    }

    fn decide(&mut self, broker: &mut Broker<'_>, xid: Xid, verb: Verb) {
        let pending = PendingRequest::Decide(xid.clone(), verb, self.replies.take_over());
        self.ask(
            broker,
            self.session.peer.origin,
            pending,
            TxnRequest::Branch { xid, verb },
        );
    }

    fn end_branch(&mut self, broker: &mut Broker<'_>, xid: Xid) {
        let name = Name::Branch(xid.clone());
        if let Some(association) = self.transactions.open.get_mut(&name)
            && association.sessions > 1
        {
            association.sessions -= 1;
            return;
        }

        self.check_replay(broker, &name);
        let (control, has_acks) = match self.transactions.open.remove(&name) {
            Some(association) => match association.state {
                State::Active(_) => (association.control, association.has_acks),
                State::Replayed => return,
                State::Failed(failure) => {
                    return self.end_dropped_work(broker, xid, association.has_acks, failure);
                }
            },
            None => (self.session.peer.origin, false),
        };

        let pending = PendingRequest::End {
            xid: xid.clone(),
            expects: self.replies.take_over(),
            has_acks,
        };
        let request = TxnRequest::Branch {
            xid,
            verb: Verb::End,
        };
        self.ask(broker, control, pending, request);
    }

    /// Ends a branch whose begin has failed, and whose work was therefore dropped.
    ///
    /// The branch is marked as failed before the client gets the error, because a transaction
    /// manager may ignore that error and commit the branch on another connection.
    fn end_dropped_work(
        &mut self,
        broker: &mut Broker<'_>,
        xid: Xid,
        has_acks: bool,
        failure: Box<TxnResponse>,
    ) {
        // A duplicate may be prepared or committed.
        if !matches!(*failure, TxnResponse::Xa(Reply::Code(Code::Duplicate))) {
            self.transactions.dropped = Some(xid.clone());
        }

        let expects = self.replies.take_over();
        if !leaves_branch_open(&failure) {
            return self.on_ended(broker, &xid, expects, has_acks, *failure);
        }

        let pending = PendingRequest::EndDropped {
            xid: xid.clone(),
            expects,
            has_acks,
            failure,
        };
        self.ask(
            broker,
            self.session.peer.origin,
            pending,
            TxnRequest::WorkDropped(xid),
        );
    }

    fn on_ended(
        &mut self,
        broker: &mut Broker<'_>,
        xid: &Xid,
        expects: Expects,
        has_acks: bool,
        response: TxnResponse,
    ) {
        let has_failed = !matches!(response, TxnResponse::Xa(Reply::Code(Code::Ok)));
        self.answer(
            broker,
            expects,
            format_args!("End of branch {xid}"),
            response,
        );
        if has_failed && has_acks {
            self.revoke_copies(broker);
        }
    }

    /// Sends the response to an XA command. `what` names the command in an error.
    fn answer(
        &mut self,
        broker: &mut Broker<'_>,
        expects: Expects,
        what: Arguments<'_>,
        response: TxnResponse,
    ) {
        match response {
            TxnResponse::Xa(Reply::Refused(limit)) => self.output.xa_error(
                expects.command(),
                Code::ResourceError,
                &format!("{what} failed: {limit}"),
            ),
            TxnResponse::Xa(reply) if reply.code() != Code::Ok => {
                self.output
                    .xa_error(expects.command(), reply.code(), &format!("{what} failed"))
            }
            response => {
                self.replies
                    .reply(broker, &mut self.output, expects, into_result(response))
            }
        }
    }

    pub(super) fn on_txn_answer(&mut self, broker: &mut Broker<'_>, answer: TxnAnswer) {
        if let TxnAnswer::Decided {
            handle,
            committed,
            by,
            ..
        } = answer
        {
            if matches!(self.transactions.atomic_send, Some(AtomicSend::Ending(own)) if own == handle)
            {
                self.transactions.atomic_send = None;
            }
            return self.on_decided(broker, handle, committed, by);
        }

        let (_, Some((Asker { link, tag }, response))) =
            self.session.txns.on_txn_answer(broker, answer)
        else {
            return;
        };
        match (
            self.transactions.pending_requests.remove(tag as usize),
            response,
        ) {
            (PendingRequest::Begin(name, expects), response) => {
                self.on_begun(broker, name, link, expects, response)
            }
            (
                PendingRequest::End {
                    xid,
                    expects,
                    has_acks,
                },
                response,
            ) => self.on_ended(broker, &xid, expects, has_acks, response),
            (
                PendingRequest::EndDropped {
                    xid,
                    expects,
                    has_acks,
                    failure,
                },
                _,
            ) => self.on_ended(broker, &xid, expects, has_acks, *failure),
            (
                PendingRequest::Decide(_, Verb::Prepare, Expects::Response(correlation_id)),
                TxnResponse::Xa(Reply::Code(vote @ (Code::Ok | Code::ReadOnly))),
            ) => self.output.send(IntegerResponse {
                correlation_id,
                result: vote.wire(),
            }),
            // The outcome is certain although the branch was not found. Atomikos hides any failure
            // of a one-phase commit from the application, except for a rollback.
            (
                PendingRequest::Decide(xid, Verb::CommitOnePhase, expects),
                TxnResponse::Xa(Reply::Code(Code::NotThere | Code::ResourceFailure)),
            ) if self.transactions.dropped.as_ref() == Some(&xid) => {
                let text = format!("branch {xid} was rolled back, because its start had failed");
                self.output
                    .xa_error(expects.command(), Cause::Lost.code(), &text);
            }
            (PendingRequest::Decide(xid, verb, expects), response) => self.answer(
                broker,
                expects,
                format_args!("{verb:?} of branch {xid}"),
                response,
            ),
            (
                PendingRequest::Recover(Expects::Response(correlation_id)),
                TxnResponse::Xa(Reply::Xids(page)),
            ) => {
                let mut buffer = Vec::new();
                let data = Array::new(&mut buffer, page.xids.iter().map(wire_xid));
                self.output.send(DataArrayResponse {
                    correlation_id,
                    data,
                });
            }
            (PendingRequest::Recover(expects), response) => {
                self.answer(broker, expects, format_args!("Recover"), response)
            }
            (PendingRequest::EndAtomicSend(tag), TxnResponse::Failed(error))
                if error == Cause::Full.into() =>
            {
                let text = "the message was not sent, because a member of its composite destination is full";
                self.replies.complete(
                    broker,
                    &mut self.output,
                    tag,
                    Err(Error::new(ErrorKind::Full, text)),
                );
            }
            (PendingRequest::Discharge(tag) | PendingRequest::EndAtomicSend(tag), response) => self
                .replies
                .complete(broker, &mut self.output, tag, into_result(response)),
            (PendingRequest::BeginAtomicSend, response) => {
                self.transactions.is_beginning = false;
                self.transactions.atomic_send = Some(AtomicSend::Begun(match response {
                    TxnResponse::Begun(_, handle) => Ok(handle),
                    TxnResponse::Failed(error) => Err(error),
                    _ => Err(NoWork::Unknown.into()),
                }));
            }
        }
    }

    /// Records the result of a begin. A failure that the client would not notice now is kept for
    /// the end.
    fn on_begun(
        &mut self,
        broker: &mut Broker<'_>,
        name: Name,
        link: LinkRef,
        expects: Expects,
        response: TxnResponse,
    ) {
        self.transactions.is_beginning = false;
        let state = match response {
            TxnResponse::Begun(_, handle) => State::Active(handle),
            TxnResponse::Xa(Reply::Code(Code::Duplicate)) if self.client.has_reconnected => {
                State::Replayed
            }
            // A client ignores the response to a replayed begin, so the end must report that the
            // work was dropped.
            failure @ TxnResponse::Xa(Reply::Code(Code::ResourceFailure | Code::Protocol))
                if self.client.has_reconnected =>
            {
                State::Failed(Box::new(failure))
            }
            failure if expects == Expects::Nothing => State::Failed(Box::new(failure)),
            failure => return self.answer(broker, expects, format_args!("begin"), failure),
        };

        if matches!(&state, State::Failed(failure) if leaves_branch_open(failure)) {
            self.report_dropped_work(broker, &name);
        }
        let association = Association {
            state,
            control: link,
            sessions: 1,
            has_acks: false,
            replayed: self.transactions.replay.on_begin(),
            session: None,
        };
        self.transactions.open.insert(name, association);
        self.replies
            .reply(broker, &mut self.output, expects, Ok(()));
    }

    /// Returns the transaction for a send to a composite destination. The first call requests it
    /// and returns `None`. The command then runs again when the transaction has begun.
    pub(super) fn begin_atomic_send(
        &mut self,
        broker: &mut Broker<'_>,
    ) -> Result<Option<TxnHandle>, Error> {
        if let Some(AtomicSend::Begun(result)) = self.transactions.atomic_send.take() {
            return result.map(Some);
        }

        self.transactions.is_beginning = true;
        let request = TxnRequest::Declare {
            client: self.session.peer.client_id.clone(),
        };
        self.ask(
            broker,
            self.session.peer.origin,
            PendingRequest::BeginAtomicSend,
            request,
        );
        self.repeat_command();
        Ok(None)
    }

    pub(super) fn end_atomic_send(
        &mut self,
        broker: &mut Broker<'_>,
        handle: TxnHandle,
        fail: bool,
    ) {
        self.transactions.atomic_send = Some(AtomicSend::Sent {
            handle,
            fail,
            tag: self.replies.tag(),
        });
        self.continue_atomic_send(broker);
    }

    /// Ends the transaction of a composite send, once all copies have left the producer's backlog.
    pub(super) fn continue_atomic_send(&mut self, broker: &mut Broker<'_>) {
        if let Some(AtomicSend::Sent { handle, fail, tag }) = self.transactions.atomic_send
            && !self.producers.is_backlogged()
        {
            // A full queue can delay the commit's response, and the input must not wait for that.
            // So watch for the transaction's outcome, which is reported regardless.
            self.session.txns.mark_txn(broker, TxnMark::Watched(handle));
            self.transactions.atomic_send = Some(AtomicSend::Ending(handle));
            let request = TxnRequest::Discharge {
                handle,
                fail,
                token: None,
            };
            self.ask(
                broker,
                self.session.peer.origin,
                PendingRequest::EndAtomicSend(tag),
                request,
            );
        }
    }
}
