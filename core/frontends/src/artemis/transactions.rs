//! A channel's local transaction or XA branch.
//!
//! Consumers hold their acknowledgements until the work ends, so a session that only acknowledges
//! needs no transaction.

use super::consumers::Consumers;
use super::destinations::Destinations;
use super::replies::{Replies, Reply};
use super::shared::{Shared, Wait, refusal};
use super::{Stop, refuse};
use packhorse_artemis::{self as wire, NewSession, Packet, UNCORRELATED};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::TxnHandle;
use packhorse_model::{Outcome, ReturnCause, TxnId, Xid};
use packhorse_session::cluster::ClusterXa;
use packhorse_session::links::{Asker, Broker, TxnMark, TxnRequest, TxnResponse};
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code};

/// The most xids in the response to a recovery.
const RECOVER_MAX: u32 = 1 << 16;
/// The tag of the request that begins a local transaction. The client gets no response to it.
const DECLARE: u64 = 0;
/// The tag of requests whose results are ignored.
const UNANSWERED: u64 = 1;

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Local(TxnHandle),
    Starting(Xid),
    Branch(Xid, TxnHandle),
    /// The client still works in a branch that has ended with its previous connection. None of that
    /// work may take effect.
    Interrupted,
}

/// The transaction state of a channel.
#[derive(Default)]
pub(super) struct Work {
    state: State,
    pub(super) transacts_sends: bool,
    pub(super) transacts_acks: bool,
    /// Why the local transaction cannot commit.
    failure: Option<Error>,
    /// A commit that runs as a rollback because part of its work has failed: its tag, and the error
    /// to report to the client.
    failed_commit: Option<(u64, Error)>,
    /// The tag of the XA rollback in progress. The consumers give their messages back only when it
    /// has completed, because the branch's messages are older and must return first.
    rollback: Option<u64>,
    /// The latest branch, if a full queue has refused a send during its work.
    refused_branch: Option<(Xid, TxnId)>,
    /// The tag of the latest recovery.
    recovery: Option<u64>,
    /// The timeout for new branches. 0 stands for the broker's default.
    pub(super) timeout_ms: u64,
}

impl Work {
    /// Creates the state of a new session. An XA session is transacted only while it is in a
    /// branch.
    pub(super) fn new(new: &NewSession) -> Work {
        Work {
            transacts_sends: !new.xa && !new.auto_commit_sends,
            transacts_acks: !new.xa && !new.auto_commit_acks,
            ..Work::default()
        }
    }

    /// Returns whether a commit will report a send that has failed.
    pub(super) fn holds_sends(&self) -> bool {
        self.transacts_sends || !matches!(self.state, State::Idle | State::Local(_))
    }

    pub(super) fn holds_acks(&self) -> bool {
        self.transacts_acks || matches!(self.state, State::Branch(..) | State::Interrupted)
    }

    /// Records that a send or an ack has failed, so that the transaction cannot commit without it.
    pub(super) fn fail(&mut self, broker: &mut Broker<'_>, shared: &Shared, error: &Error) {
        match self.state {
            State::Branch(_, handle) => shared
                .session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed)),
            _ if self.transacts_sends && self.failure.is_none() => {
                self.failure = Some(match error.kind {
                    // Applications catch this exception to learn that an earlier commit has
                    // succeeded.
                    ErrorKind::Duplicate => error.clone(),
                    _ => Error::new(
                        ErrorKind::RolledBack,
                        format!("the transaction was rolled back: {}", error.text),
                    ),
                });
            }
            _ => {}
        }
    }
}

/// The parts of a channel that the end of a transaction involves.
pub(super) struct Transactor<'a, 'b> {
    pub(super) broker: &'a mut Broker<'b>,
    pub(super) shared: &'a mut Shared,
    pub(super) names: &'a Destinations,
    pub(super) work: &'a mut Work,
    pub(super) consumers: &'a mut Consumers,
    pub(super) replies: &'a mut Replies,
}

fn xa_result(code: Code) -> Packet<'static> {
    let is_error = !matches!(code, Code::Ok | Code::ReadOnly);
    Packet::XaResult {
        is_error,
        code: code.wire(),
        text: None,
        correlation: UNCORRELATED,
    }
}

/// Returns whether an XA code reports that the broker has rolled the branch back.
fn is_rollback(code: Code) -> bool {
    let rollback_codes = Code::RolledBack.wire()..=Code::RolledBackTransient.wire();
    code == Code::HeuristicRolledBack || rollback_codes.contains(&code.wire())
}

impl Transactor<'_, '_> {
    fn ask_as(&mut self, tag: u64, request: TxnRequest) {
        let link = self.replies.receipt().link;
        self.shared
            .session
            .txns
            .transact(self.broker, Asker { link, tag }, request);
    }

    fn ask(&mut self, request: TxnRequest) -> Reply {
        self.ask_as(self.replies.receipt().tag, request);
        Reply::After(1)
    }

    /// Returns the local transaction. If there is none yet, begins one and makes the packet run
    /// again.
    fn local(&mut self) -> Result<TxnHandle, Stop> {
        if let State::Local(handle) = self.work.state {
            return Ok(handle);
        }
        let request = TxnRequest::Declare {
            client: self.shared.session.peer.client_id.clone(),
        };
        self.ask_as(DECLARE, request);
        self.shared.retry_after(Wait::Transaction)
    }

    /// Returns the transaction that a send belongs to, if any.
    pub(super) fn for_send(&mut self) -> Result<Option<TxnHandle>, Stop> {
        match self.work.state {
            State::Branch(_, handle) => Ok(Some(handle)),
            State::Interrupted => refuse(
                ErrorKind::RolledBack,
                "the branch was rolled back when its connection was lost",
            ),
            State::Starting(_) => refuse(ErrorKind::Locked, "the branch has not started yet"),
            _ if self.work.transacts_sends => Ok(Some(self.local()?)),
            _ => Ok(None),
        }
    }

    /// Passes on the acknowledgements of all consumers, or of one.
    fn pass_acks(&mut self, of: Option<i64>) {
        let (txn, outcome) = match self.work.state {
            State::Local(handle) | State::Branch(_, handle) => (Some(handle), None),
            State::Interrupted => (None, Some(Outcome::returned(ReturnCause::Lost))),
            State::Idle | State::Starting(_) => (None, None),
        };

        for (_, subscriber) in self
            .consumers
            .all
            .iter_mut()
            .filter(|(id, _)| of.is_none_or(|of| of == **id))
        {
            subscriber.release(self.broker, self.shared, txn, outcome.as_ref());
        }
    }

    /// Fails, and has the connection closed, if the acknowledgements would break the order of a group.
    ///
    /// The client keeps its buffers when a commit fails. Only the application's rollback or a new
    /// connection empties them.
    fn check_order(&mut self) -> Result<(), Stop> {
        const WHY: &str = "its buffered messages would overtake those of a failed commit; \
                           roll back or close the consumer when a commit fails";

        let mut subscribers = self.consumers.all.values_mut();
        if subscribers.any(|subscriber| subscriber.take_overtaking()) {
            self.shared.close_reason = Some(WHY);
            return refuse(
                ErrorKind::RolledBack,
                format!("the transaction was rolled back: {WHY}"),
            );
        }
        Ok(())
    }

    /// Notes which messages the consumers have lost to a transaction that has failed.
    fn watch_order(&mut self, response: &TxnResponse) {
        let has_failed = match response {
            TxnResponse::Failed(_) => true,
            TxnResponse::Xa(reply) => is_rollback(reply.code()),
            TxnResponse::Begun(..) => false,
            TxnResponse::Discharged | TxnResponse::Status(_) => return,
        };

        for subscriber in self.consumers.all.values_mut() {
            if has_failed {
                subscriber.on_transaction_failed();
            } else if let TxnResponse::Begun(..) = response {
                subscriber.pump.consumer.take_oldest_staged();
            }
        }
    }

    /// Moves the acks of a closing consumer into the transaction, because its session can still
    /// commit them.
    pub(super) fn keep_acks(&mut self, consumer: i64) -> Result<(), Stop> {
        if self.work.transacts_acks {
            self.local()?;
        }
        self.check_order()?;
        self.pass_acks(Some(consumer));
        Ok(())
    }

    pub(super) fn commit(&mut self, responds: bool) -> Result<Reply, Stop> {
        if !matches!(self.work.state, State::Idle | State::Local(_)) {
            return refuse(ErrorKind::Locked, "the session works in an XA branch");
        }

        self.consumers
            .finish_streams(self.broker, self.shared, self.names)?;
        if self.work.transacts_sends
            && (self.consumers.has_held_acks() || self.work.failure.is_some())
        {
            self.local()?;
        }
        self.check_order()?;
        self.pass_acks(None);

        match std::mem::take(&mut self.work.state) {
            State::Local(handle) => {
                let fail = self.work.failure.is_some();
                if let Some(error) = self.work.failure.take() {
                    self.work.failed_commit = Some((self.replies.receipt().tag, error));
                    self.shared.wait = Some(Wait::Transaction);
                }
                Ok(self.ask(TxnRequest::Discharge {
                    handle,
                    fail,
                    token: None,
                }))
            }
            _ if responds && !self.work.transacts_sends => {
                Ok(self.replies.when_durable(self.broker))
            }
            _ => Ok(Reply::DONE),
        }
    }

    /// Rolls the session's work back. The client also gives up a branch this way, instead of ending
    /// it.
    pub(super) fn roll_back(&mut self, has_seen_next: bool) -> Result<Reply, Stop> {
        self.consumers
            .halt(self.broker, self.shared, self.replies.receipt().link)?;
        if has_seen_next {
            self.consumers.mark_next_seen(self.broker, self.shared);
        }

        self.work.failure = None;
        let reply = match std::mem::take(&mut self.work.state) {
            State::Local(handle) => self.ask(TxnRequest::Discharge {
                handle,
                fail: true,
                token: None,
            }),
            State::Branch(xid, _) => {
                let request = TxnRequest::Branch {
                    xid,
                    verb: Verb::Fail,
                };
                self.ask_as(UNANSWERED, request);
                Reply::DONE
            }
            starting @ State::Starting(_) => {
                self.work.state = starting;
                Reply::DONE
            }
            State::Idle | State::Interrupted => Reply::DONE,
        };

        self.consumers
            .take_back_all(self.broker, self.shared, self.names);
        Ok(reply)
    }

    pub(super) fn interrupt(&mut self) {
        if matches!(self.work.state, State::Idle) && !self.work.transacts_acks {
            self.work.state = State::Interrupted;
        }
    }

    pub(super) fn list_prepared(&mut self) -> Reply {
        self.work.recovery = Some(self.replies.receipt().tag);
        self.ask(TxnRequest::Recover {
            after: None,
            max: RECOVER_MAX,
        })
    }

    /// Runs an XA verb. Only a suspension has no xid, and means the current branch.
    pub(super) fn run_xa(
        &mut self,
        xid: Option<&wire::Xid<'_>>,
        verb: Verb,
    ) -> Result<Reply, Stop> {
        let current = if let State::Branch(xid, _) = &self.work.state {
            Some(xid.clone())
        } else {
            None
        };
        let named = match xid {
            Some(xid) => Xid::new(xid.format, xid.global, xid.qualifier).map_err(|_| Code::Invalid),
            None => current.clone().ok_or(Code::Protocol),
        };

        let ends_association = matches!(verb, Verb::End | Verb::Fail | Verb::Suspend);
        let is_interrupted = matches!(self.work.state, State::Interrupted);
        if verb == Verb::Rollback {
            self.consumers
                .halt(self.broker, self.shared, self.replies.receipt().link)?;
        }

        let code = match named {
            _ if ends_association && is_interrupted => {
                self.leave_branch()?;
                Code::RolledBackCommunication
            }
            Err(code) => code,
            Ok(xid) if !matches!(verb, Verb::Start | Verb::Join | Verb::Resume) => {
                if ends_association && current.as_ref() == Some(&xid) {
                    self.leave_branch()?;
                } else if verb == Verb::Rollback {
                    self.work.rollback = Some(self.replies.receipt().tag);
                }
                if matches!(verb, Verb::Fail | Verb::Rollback)
                    && let Some((_, txn)) = self
                        .work
                        .refused_branch
                        .take_if(|(refused, _)| *refused == xid)
                {
                    self.shared.session.txns.excuse_branch(self.broker, txn);
                }
                return Ok(self.ask(TxnRequest::Branch { xid, verb }));
            }
            Ok(_) if self.work.transacts_sends || self.work.transacts_acks => Code::Outside,
            Ok(_) if matches!(self.work.state, State::Starting(_)) => Code::Protocol,
            // A start within a branch is an error, except after a reconnect. The client then
            // repeats an interrupted start, but reports it as failed and never ends that branch.
            // The next arm fails such a leftover branch.
            Ok(xid) if current.is_some() && !self.shared.has_reconnected => {
                if current == Some(xid) && verb == Verb::Start {
                    Code::Duplicate
                } else {
                    Code::Protocol
                }
            }
            Ok(xid) => {
                self.leave_branch()?;
                if let Some(xid) = current {
                    let request = TxnRequest::Branch {
                        xid,
                        verb: Verb::Fail,
                    };
                    self.ask_as(UNANSWERED, request)
                }

                ClusterXa::of(self.broker).note_use();
                self.work.state = State::Starting(xid.clone());
                let client = self.shared.session.peer.client_id.clone();
                return Ok(self.ask(TxnRequest::Start {
                    xid,
                    verb,
                    timeout_ms: self.work.timeout_ms,
                    client,
                }));
            }
        };

        if verb == Verb::Rollback {
            self.end_rollback();
        }
        Ok(self.replies.give(self.shared, &xa_result(code)))
    }

    fn leave_branch(&mut self) -> Result<(), Stop> {
        self.consumers
            .finish_streams(self.broker, self.shared, self.names)?;
        self.check_order()?;
        self.pass_acks(None);

        if let State::Branch(xid, handle) = &self.work.state {
            let txn = self.shared.session.txns.refused_branch(*handle);
            self.work.refused_branch = txn.map(|txn| (xid.clone(), txn));
        }
        self.work.state = State::Idle;
        Ok(())
    }

    /// Returns all deliveries to their queues after an XA rollback. The client empties its
    /// consumers' buffers when it rolls back any branch, even if the rollback fails.
    fn end_rollback(&mut self) {
        if let State::Branch(..) | State::Interrupted = self.work.state {
            self.pass_acks(None);
        }
        self.consumers
            .take_back_all(self.broker, self.shared, self.names);
    }

    pub(super) fn on_response(&mut self, tag: u64, mut response: TxnResponse) {
        if self.work.rollback == Some(tag) {
            self.work.rollback = None;
            self.end_rollback();
        }
        if let Some((_, error)) = self
            .work
            .failed_commit
            .take_if(|(commit, _)| *commit == tag)
        {
            response = TxnResponse::Failed(error);
            self.shared.wait = None;
        }
        self.watch_order(&response);

        if tag != UNANSWERED
            && let State::Starting(xid) = &self.work.state
        {
            self.work.state = if let TxnResponse::Begun(_, handle) = response {
                State::Branch(xid.clone(), handle)
            } else {
                State::Idle
            };
        }

        let replies = &mut *self.replies;
        let shared = &mut *self.shared;
        match response {
            TxnResponse::Begun(_, handle) if tag == DECLARE => {
                self.work.state = State::Local(handle);
                shared.wait = None;
            }
            TxnResponse::Failed(error) if tag == DECLARE => {
                shared.failure = Some(error.into());
                shared.wait = None;
            }
            TxnResponse::Begun(..) => replies.answer_with(shared, tag, |_| xa_result(Code::Ok)),
            TxnResponse::Failed(error) => {
                shared.warn(self.broker, &error);
                replies.answer_with(shared, tag, refusal(&error));
            }
            TxnResponse::Xa(packhorse_txn::Reply::Xids(page)) => {
                let xids = page.xids.iter().map(|xid| wire::Xid {
                    format: xid.format_id(),
                    qualifier: xid.qualifier(),
                    global: xid.global(),
                });
                replies.answer_with(shared, tag, |_| Packet::XaRecovered {
                    xids: xids.collect(),
                });
            }
            // The response to a recovery has no field for an error, so a failure is sent as an
            // exception. The client turns that into an XA code that asks for a retry.
            TxnResponse::Xa(reply) if self.work.recovery == Some(tag) => {
                let text = format!("the recovery failed: {}", reply.code());
                let error = Error::new(ErrorKind::NotJoined, text);
                replies.answer_with(shared, tag, refusal(&error));
            }
            TxnResponse::Xa(packhorse_txn::Reply::Refused(limit)) => {
                shared.warn(
                    self.broker,
                    &Error::new(ErrorKind::Limit, limit.to_string()),
                );
                replies.answer_with(shared, tag, |_| xa_result(Code::ResourceError));
            }
            TxnResponse::Xa(reply) => replies.answer_with(shared, tag, |_| xa_result(reply.code())),
            TxnResponse::Discharged | TxnResponse::Status(_) => replies.answer(shared, tag),
        }
    }
}
