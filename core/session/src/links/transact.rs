//! Beginning and ending transactions and XA branches on behalf of a connection's control links.

use super::txn_work::TransactedDelivery;
use super::{Broker, TxnWork, XaMode};
use crate::cluster::forward::take_fallback;
use crate::cluster::xa::{ClusterXa, spans_nodes};
use packhorse_access::Role;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::{Effect, Forward, Level};
use packhorse_engine::mail::{
    DecidedBy, LinkRef, TxnAnswer, TxnHandle, XaMail, XaQuery, XaRequest,
};
use packhorse_model::{ClientSession, ConnectionId, Token, TxnId, Xid};
use packhorse_txn::state::Verb;
use packhorse_txn::{
    Cause, Code, Input, NoWork, Reply, ReplyTo, Scan, SessionInput, Start, TxStatus,
};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// XA's codes from `XA_RBBASE` to `XA_RBEND`.
const ROLLBACK_CODES: RangeInclusive<i32> = 100..=107;
/// How long after the end or prepare of a branch its decision is expected on the same connection.
const DECISION_WAIT_MS: u64 = 2_000;

/// The control link that made a request, and the front end's tag for the request.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The control link.
    pub link: LinkRef,
    /// Identifies the request on its link.
    pub tag: u64,
}

/// What a client asks of the transaction coordinator.
#[derive(Debug)]
pub enum TxnRequest {
    /// Begins a local transaction.
    Declare {
        /// The client's name, as operators see it.
        client: Arc<str>,
    },
    /// Commits, or with `fail` rolls back. `token` lets the client ask for the outcome later.
    Discharge {
        /// The transaction to end.
        handle: TxnHandle,
        /// Rolls back instead of committing.
        fail: bool,
        /// The token under which the client can ask for the outcome later.
        token: Option<Token>,
    },
    /// Starts, joins or resumes a branch.
    Start {
        /// The branch.
        xid: Xid,
        /// The XA operation.
        verb: Verb,
        /// The branch's timeout.
        timeout_ms: u64,
        /// The client's name, as operators see it.
        client: Arc<str>,
    },
    /// Ends, suspends or fails the work in a branch, or prepares, commits, rolls back or forgets
    /// the branch.
    Branch {
        /// The branch.
        xid: Xid,
        /// The XA operation.
        verb: Verb,
    },
    /// Lists a page of the branches that are in doubt.
    Recover {
        /// The last branch of the previous page.
        after: Option<Xid>,
        /// The maximum number of branches.
        max: u32,
    },
    /// Asks for the outcome of a commit.
    Status(Token),
    /// As [`TxnWork::report_dropped_work`], with a response when the branch can no longer commit.
    WorkDropped(Xid),
}

impl TxnRequest {
    /// Returns the association whose work this request ends, and whether that work is abandoned.
    pub(crate) fn ends(&self, txns: &TxnWork, control: LinkRef) -> Option<(TxnHandle, bool)> {
        match self {
            TxnRequest::Discharge { handle, fail, .. } => Some((*handle, *fail)),
            TxnRequest::Branch {
                xid,
                verb: verb @ (Verb::End | Verb::Suspend | Verb::Fail),
            } => {
                let handle = txns
                    .begun_by(control.control())
                    .find(|handle| txns.xid(*handle) == Some(xid))?;
                Some((handle, *verb == Verb::Fail))
            }
            _ => None,
        }
    }
}

/// The answer to a [`TxnRequest`].
#[derive(Debug)]
pub enum TxnResponse {
    /// A transaction has begun.
    Begun(TxnId, TxnHandle),
    /// A local transaction has ended as requested.
    Discharged,
    /// A declare or discharge failed, or a request was not permitted.
    Failed(Error),
    /// The result of an XA operation.
    Xa(Reply),
    /// The outcome of an earlier commit.
    Status(TxStatus),
}

/// A change to a connection's transactions that has no response.
#[derive(Clone, Copy, Debug)]
pub enum TxnMark {
    /// Makes a transaction rollback-only, because one of its operations failed.
    Failed(TxnHandle, Cause),
    /// Makes all active transactions rollback-only. This is for dropped work whose transaction is
    /// not known.
    AllFailed(Cause),
    /// Asks to be sent `TxnAnswer::Decided` when the transaction ends, whoever ends it. That answer
    /// is sent before the reply to the commit or rollback.
    Watched(TxnHandle),
}

/// The deliveries of a transaction that has ended. Each must be passed to
/// [`super::Consumer::complete_transacted`].
#[derive(Debug, Default)]
pub struct Ended {
    pub(crate) deliveries: Vec<TransactedDelivery>,
    pub(crate) end: TxnEnd,
}

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TxnEnd {
    Committed,
    /// The client has asked for the rollback.
    RolledBack,
    /// It was rolled back without the client's request.
    #[default]
    Aborted,
}

/// A request that waits for its answer.
#[derive(Debug)]
pub(crate) struct Question {
    asker: Asker,
    kind: QuestionKind,
    pub(crate) fallback: Option<Box<Forward>>,
}

#[derive(Debug)]
enum QuestionKind {
    Begin(Option<Xid>),
    /// Joins or resumes a branch.
    Rejoin(Xid),
    Discharge {
        handle: TxnHandle,
        fail: bool,
    },
    Other,
}

impl TxnWork {
    /// Sends a request to the transaction's coordinator. The response comes as
    /// `Event::Transaction`.
    ///
    /// Before a request that ends the work in a transaction, all its messages must have left the
    /// producers' backlogs, and its consumers must have stopped acquiring.
    pub fn transact(&mut self, broker: &mut Broker<'_>, asker: Asker, request: TxnRequest) {
        let to = self.record_question(broker, asker, &request);
        let ends = request.ends(self, asker.link);

        // A read-only user may still end work that it began under an earlier role.
        let role = broker.cx.access.role(&self.user);
        if ends.is_none()
            && let Some(role) = role
            && role.is_read_only()
        {
            let user = self.user.name();
            let text =
                format!("user {user:?} cannot use transactions; the role {role} is read-only");
            let error = Error::new(ErrorKind::Unauthorized, text);
            return broker.cx.outbox.answer_txn(TxnAnswer::Denied { to, error });
        }

        let input = match request {
            TxnRequest::Declare { client } => Input::Declare {
                to,
                client: self.client_name(&client),
            },
            TxnRequest::Discharge {
                handle,
                fail,
                token,
            } => {
                let Some((txn, control)) = self.get(handle) else {
                    return broker.cx.outbox.answer_txn(TxnAnswer::Reply {
                        to,
                        reply: Reply::Unknown,
                    });
                };
                if fail {
                    self.excuse_rollback(broker, handle);
                    self.doubt_rollback(broker, handle);
                }

                self.deactivate(handle);
                let token = token.map(|token| Token {
                    session: self.scoped(token.session),
                    ..token
                });
                // The coordinator knows the transaction under the control link that began it.
                Input::Discharge {
                    to: ReplyTo { control, ..to },
                    txn,
                    fail,
                    token,
                }
            }
            TxnRequest::Start {
                xid,
                verb,
                timeout_ms,
                client,
            } => {
                let client = self.client_name(&client);
                let start = Start {
                    timeout_ms,
                    local_work: self.has_local_work(to.control),
                    client,
                };
                Input::Xa {
                    to,
                    xid,
                    verb,
                    start: Some(start),
                }
            }
            TxnRequest::Branch { xid, verb } => {
                self.xa_expected_until_ms = match verb {
                    Verb::End | Verb::Suspend | Verb::Prepare => {
                        broker.cx.now.mono_ms() + DECISION_WAIT_MS
                    }
                    _ => 0,
                };

                match ends {
                    // Deliveries wait for the branch's outcome. Another connection, an operator or
                    // a timeout may decide that, so ask the coordinator to report it.
                    Some((handle, _)) if self.deactivate(handle) => {
                        self.mark_txn(broker, TxnMark::Watched(handle))
                    }
                    Some((handle, _)) => drop(self.remove(handle)),
                    None => {}
                }
                Input::Xa {
                    to,
                    xid,
                    verb,
                    start: None,
                }
            }
            TxnRequest::WorkDropped(xid) => {
                return self.search_nodes(broker, to, XaQuery::WorkDropped(xid));
            }
            TxnRequest::Recover { after, max } if spans_nodes(broker.cx) => {
                let query = XaQuery::Recover {
                    after,
                    max: max.max(1),
                };
                return self.search_nodes(broker, to, query);
            }
            TxnRequest::Recover { after, max } => Input::Recover {
                to,
                scan: Scan::After(after),
                max,
            },
            TxnRequest::Status(token) => {
                let token = Token {
                    session: self.scoped(token.session),
                    ..token
                };
                if broker.cx.members.others.contains_key(&token.broker) {
                    return self.search_nodes(broker, to, XaQuery::Status(token));
                }
                return broker
                    .transactions
                    .tell_sessions(broker.cx, SessionInput::Status { to, token });
            }
        };

        // A single broker must remember such a start too.
        let is_implicit_start =
            self.xa_mode != XaMode::Explicit && matches!(input, Input::Xa { start: Some(_), .. });

        // The end of a connection's own work needs neither other nodes nor a check of rights.
        if ends.is_none()
            && (is_implicit_start || spans_nodes(broker.cx))
            && let Input::Xa {
                xid, verb, start, ..
            } = input
        {
            return self.search_nodes(broker, to, XaQuery::Branch { xid, verb, start });
        }

        let needs_inference = matches!(
            input,
            Input::Xa {
                verb: Verb::Prepare,
                ..
            }
        );
        if self.xa_mode != XaMode::Explicit && needs_inference {
            return self.submit_implicit(broker, asker.link.connection, input);
        }

        if role != Some(Role::Admin)
            && ends.is_none()
            && matches!(input, Input::Xa { .. } | Input::Recover { .. })
        {
            return broker.branches().submit_restricted(
                asker.link.connection,
                self.user.clone(),
                input,
            );
        }

        broker.transactions.submit(broker.cx, broker.queues, input);
    }

    /// Remembers a request until it is answered, and returns the address for the answer.
    fn record_question(
        &mut self,
        broker: &Broker<'_>,
        asker: Asker,
        request: &TxnRequest,
    ) -> ReplyTo {
        let to = self.next_reply_address(asker.link);
        let kind = match request {
            TxnRequest::Declare { .. } => QuestionKind::Begin(None),
            TxnRequest::Start {
                xid,
                verb: Verb::Join | Verb::Resume,
                ..
            } => QuestionKind::Rejoin(xid.clone()),
            TxnRequest::Start { xid, .. } => QuestionKind::Begin(Some(xid.clone())),
            &TxnRequest::Discharge { handle, fail, .. } => QuestionKind::Discharge { handle, fail },
            _ => QuestionKind::Other,
        };

        let fallback = self.fallback(broker, to, request);
        let question = Question {
            asker,
            kind,
            fallback,
        };
        self.questions.insert(to.question, question);
        to
    }

    /// Keeps a branch from committing on any node, because this connection drops work that was
    /// meant for it.
    pub fn report_dropped_work(&mut self, broker: &mut Broker<'_>, link: LinkRef, xid: Xid) {
        let to = self.next_reply_address(link);
        self.search_nodes(broker, to, XaQuery::WorkDropped(xid));
    }

    fn next_reply_address(&mut self, link: LinkRef) -> ReplyTo {
        self.last_question = self.last_question.wrapping_add(1);
        ReplyTo {
            control: link.control(),
            question: self.last_question,
        }
    }

    fn search_nodes(&self, broker: &mut Broker<'_>, to: ReplyTo, query: XaQuery) {
        broker
            .transactions
            .prepare_request(broker.cx, broker.queues, to.control.connection);
        let request = XaRequest {
            to,
            user: self.user.clone(),
            mode: self.xa_mode,
            query,
        };
        ClusterXa::of(broker).on_mail(XaMail::Request(request));
    }

    /// Cancels the XA starts that may still wait for other nodes: those of `link`, or with `None`
    /// those of the whole connection.
    fn cancel_starts(&mut self, broker: &mut Broker<'_>, link: Option<LinkRef>) {
        let is_implicit = self.xa_mode != XaMode::Explicit;
        if !is_implicit && !broker.cx.has_catalog() {
            return;
        }

        let mut canceled = Vec::new();
        for (&question, Question { asker, kind, .. }) in self.questions.iter() {
            if let QuestionKind::Begin(Some(xid)) | QuestionKind::Rejoin(xid) = kind
                && link.is_none_or(|link| link == asker.link)
            {
                ClusterXa::of(broker).on_mail(XaMail::CancelStart(ReplyTo {
                    control: asker.link.control(),
                    question,
                }));
                canceled.push((asker.link, xid.clone()));
            }
        }

        // The client has not waited for these starts, and may have sent work after them.
        if is_implicit {
            for (link, xid) in canceled {
                self.report_dropped_work(broker, link, xid);
            }
        }
    }

    /// Handles `Event::Transaction`. Complete the deliveries first, then send the response.
    pub fn on_txn_answer(
        &mut self,
        broker: &mut Broker<'_>,
        mut answer: TxnAnswer,
    ) -> (Ended, Option<(Asker, TxnResponse)>) {
        let mut ended = Ended::default();
        if let Some(forward) = take_fallback(self, &answer) {
            broker.effect(Effect::Forward(forward));
            return (ended, None);
        }

        if let Some(handle) = committed_locally(self, &answer) {
            let Some(due) = self.withhold_commit(broker, handle, answer) else {
                return (ended, None);
            };
            answer = due;
        }

        if reports_unrequested_rollback(&answer) {
            self.recovery.begin(broker);
        }

        let response = match answer {
            TxnAnswer::Reply { to, reply } => match self.questions.remove(&to.question) {
                Some(question) => {
                    let asker = question.asker;
                    let response = respond(self, question, reply, &mut ended);
                    if let Some(TxnResponse::Begun(_, handle)) = &response {
                        broker.note_groups(self, *handle);
                    }
                    response.map(|response| (asker, response))
                }
                None => None,
            },
            TxnAnswer::Status { to, status } => self
                .questions
                .remove(&to.question)
                .map(|question| (question.asker, TxnResponse::Status(status))),
            TxnAnswer::Denied { to, error } => self
                .questions
                .remove(&to.question)
                .map(|question| (question.asker, TxnResponse::Failed(error))),
            TxnAnswer::Decided {
                handle,
                committed,
                by,
                ..
            } => {
                let end = if committed {
                    TxnEnd::Committed
                } else if matches!(by, DecidedBy::Client) {
                    TxnEnd::RolledBack
                } else {
                    TxnEnd::Aborted
                };
                ended = Ended {
                    deliveries: self.remove(handle),
                    end,
                };
                None
            }
            TxnAnswer::Refused { control, txn, why } => {
                let text = format!(
                    "work in transaction {txn} was refused: {}",
                    Error::from(why).text
                );
                broker.log(Level::Info, control.connection, text);
                None
            }
        };
        (ended, response)
    }

    /// Keeps the coming rollback from using attempts, if a full queue may have caused it. The refused
    /// send need not have been part of the transaction.
    fn excuse_rollback(&self, broker: &mut Broker<'_>, handle: TxnHandle) {
        if self.has_met_refusal(handle) {
            self.fail_txn(broker, handle, Cause::Full);
        }
    }

    /// Keeps the coming rollback of a [refused branch](TxnWork::refused_branch) from using attempts.
    pub fn excuse_branch(&self, broker: &mut Broker<'_>, txn: TxnId) {
        let cause = Cause::Full;
        broker
            .transactions
            .submit(broker.cx, broker.queues, Input::Failed { txn, cause });
    }

    /// Makes the coming rollback count as a loss, if the client's recovery may have caused it.
    fn doubt_rollback(&mut self, broker: &mut Broker<'_>, handle: TxnHandle) {
        let first_message = self.first_message(handle);
        if self.recovery.explains_rollback(broker, first_message) {
            self.fail_txn(broker, handle, Cause::Lost);
        }
    }

    /// Applies a mark, such as a failure, to the connection's transactions.
    pub fn mark_txn(&self, broker: &mut Broker<'_>, mark: TxnMark) {
        match mark {
            TxnMark::Failed(handle, cause) => self.fail_txn(broker, handle, cause),
            TxnMark::AllFailed(cause) => {
                for handle in self.active() {
                    self.fail_txn(broker, handle, cause);
                }
            }
            TxnMark::Watched(handle) if let Some((txn, control)) = self.get(handle) => {
                broker.transactions.watch(broker.cx, txn, control, handle)
            }
            TxnMark::Watched(_) => {}
        }
    }

    /// Marks a transaction rollback-only, because one of its operations failed.
    pub(crate) fn fail_txn(&self, broker: &mut Broker<'_>, handle: TxnHandle, cause: Cause) {
        if let Some((txn, _)) = self.get(handle) {
            broker
                .transactions
                .submit(broker.cx, broker.queues, Input::Failed { txn, cause });
        }
    }

    /// Rolls back the active transactions of a control link. Their consumers must have stopped
    /// acquiring.
    ///
    /// Returns their deliveries, and the number of the link's declares and starts that will now get
    /// no response.
    pub fn close_control(&mut self, broker: &mut Broker<'_>, link: LinkRef) -> (Ended, usize) {
        for handle in self.begun_by(link.control()) {
            self.excuse_rollback(broker, handle);
        }

        self.cancel_starts(broker, Some(link));
        let input = Input::ControlLost {
            control: link.control(),
        };
        broker.transactions.submit(broker.cx, broker.queues, input);

        let begins = |question: &Question| {
            question.asker.link == link
                && matches!(
                    question.kind,
                    QuestionKind::Begin(_) | QuestionKind::Rejoin(_)
                )
        };
        let abandoned = self
            .questions
            .extract_if(.., |_, question| begins(question))
            .count();

        let handles: Vec<_> = self.begun_by(link.control()).collect();
        let deliveries = handles
            .into_iter()
            .flat_map(|handle| self.remove(handle))
            .collect();
        (
            Ended {
                deliveries,
                end: TxnEnd::Aborted,
            },
            abandoned,
        )
    }

    /// Joins a connection to a client session whose next commit will have the number `next`.
    pub(crate) fn join_session(
        &mut self,
        broker: &mut Broker<'_>,
        connection: ConnectionId,
        session: ClientSession,
        next: u64,
    ) {
        let session = self.scoped(session);
        self.client_session = Some(session);
        broker.links.client_sessions.insert((session, connection));
        broker
            .transactions
            .tell_sessions(broker.cx, SessionInput::Open { session, next });
    }

    /// Rolls back all unprepared work of a connection, after its links were closed.
    pub(crate) fn close_connection(&mut self, broker: &mut Broker<'_>, connection: ConnectionId) {
        for handle in self.active() {
            self.excuse_rollback(broker, handle);
        }

        self.permit = None;
        self.cancel_starts(broker, None);
        broker.links.hosts.remove(&connection);
        broker.links.directory.forget(connection);
        broker
            .links
            .presence
            .close_connection(broker.cx, connection);
        self.end_pacing(broker, connection);

        if let Some(session) = self.client_session.take() {
            broker.links.client_sessions.remove(&(session, connection));
        }
        broker
            .transactions
            .on_connection_closed(broker.cx, broker.queues, connection);
    }
}

fn reports_unrequested_rollback(answer: &TxnAnswer) -> bool {
    match answer {
        TxnAnswer::Reply {
            reply: Reply::RolledBack(cause),
            ..
        } => *cause != Cause::Asked,
        _ => false,
    }
}

/// Returns the local transaction whose commit `answer` confirms.
fn committed_locally(txns: &TxnWork, answer: &TxnAnswer) -> Option<TxnHandle> {
    let TxnAnswer::Reply { to, reply } = answer else {
        return None;
    };
    match txns.questions.get(&to.question)?.kind {
        QuestionKind::Discharge {
            handle,
            fail: false,
        } if reply.code() == Code::Ok => Some(handle),
        _ => None,
    }
}

/// Turns a coordinator's reply into the client's response, and begins or ends the association.
fn respond(
    txns: &mut TxnWork,
    question: Question,
    reply: Reply,
    ended: &mut Ended,
) -> Option<TxnResponse> {
    // A send that asks for no answer is refused only through its commit.
    let is_rollback = matches!(question.kind, QuestionKind::Discharge { fail: true, .. });
    if !is_rollback && matches!(reply, Reply::RolledBack(Cause::Full)) {
        txns.transmission.on_full_queue();
    }

    Some(match (question.kind, reply) {
        // The store has failed and the process is ending. Any answer would be mistaken for an
        // outcome.
        (QuestionKind::Begin(None) | QuestionKind::Discharge { .. }, Reply::InDoubt) => {
            return None;
        }

        (QuestionKind::Begin(xid), Reply::Declared(txn) | Reply::Started(txn)) => {
            TxnResponse::Begun(txn, txns.associate(txn, question.asker.link.control(), xid))
        }
        (QuestionKind::Rejoin(xid), Reply::Started(txn)) => {
            let handle = txns.associate(txn, question.asker.link.control(), Some(xid));
            // The branch may have consumed earlier or on another connection. Assume that it has, so
            // that `may_deadlock` errs on the safe side.
            txns.consume_in(handle, u64::MAX);
            TxnResponse::Begun(txn, handle)
        }
        (QuestionKind::Begin(None), reply) => TxnResponse::Failed(failure(reply)),

        (QuestionKind::Discharge { handle, fail }, reply) => {
            let succeeded = reply.code() == Code::Ok;
            let rolled_back = matches!(reply, Reply::RolledBack(_))
                || ROLLBACK_CODES.contains(&reply.code().wire());
            let end = if fail {
                TxnEnd::RolledBack
            } else if succeeded {
                TxnEnd::Committed
            } else {
                TxnEnd::Aborted
            };
            *ended = Ended {
                deliveries: txns.remove(handle),
                end,
            };

            if succeeded || (fail && rolled_back) {
                TxnResponse::Discharged
            } else {
                TxnResponse::Failed(failure(reply))
            }
        }

        (QuestionKind::Begin(Some(_)) | QuestionKind::Rejoin(_) | QuestionKind::Other, reply) => {
            TxnResponse::Xa(reply)
        }
    })
}

pub(super) fn failure(reply: Reply) -> Error {
    match reply {
        Reply::Refused(refusal) => NoWork::Limit(refusal).into(),
        Reply::Unknown => NoWork::Unknown.into(),
        Reply::RolledBack(cause) => cause.into(),
        Reply::Code(Code::RolledBackTimeout) => Cause::Timeout.into(),
        Reply::Code(Code::NotThere) => {
            Error::new(ErrorKind::UnknownTransaction, "there is no such branch")
        }
        reply => Error::new(
            ErrorKind::RolledBack,
            format!("the transaction was not committed: {}", reply.code()),
        ),
    }
}
