//! A channel: it passes each method to its publisher, its consumers or its declarations, and runs
//! its transactions.

use super::consumers::Consumers;
use super::declare::Declarer;
use super::publisher::Publisher;
use super::shared::{Shared, Wait};
use super::{CHANNEL_ERROR, NOT_IMPLEMENTED, PRECONDITION_FAILED, Stop, refuse};
use packhorse_amqp091::{Frame, Method};
use packhorse_engine::mail::{Answer, CloseReason, LinkRef, TxnHandle};
use packhorse_model::{Outcome, ReturnCause};
use packhorse_session::links::{Asker, Broker, TxnRequest, TxnResponse};
use packhorse_session::session::{LinkEnd, LinkPart, Part, Permit};

/// The tags of requests about a transaction.
const BEGIN: u64 = 0;
const COMMIT: u64 = 1;
const ROLLBACK: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// The channel's links are closed, but `channel.close-ok` has not been exchanged yet.
    Closing,
    Closed,
}

pub(super) struct Channel {
    id: u16,
    /// The control link of the channel's transactions.
    pub(super) link: LinkRef,
    pub(super) state: State,
    pub(super) publisher: Publisher,
    pub(super) consumers: Consumers,
    declarer: Declarer,
    is_transacted: bool,
    txn: Option<TxnHandle>,
    /// Counts the channel against its user's limit.
    _permit: Permit,
}

/// Returns the outcome that a `basic.nack` or `basic.reject` asks for.
fn nack_outcome(requeue: bool, cause: ReturnCause) -> Outcome {
    if requeue {
        Outcome::returned(cause)
    } else {
        Outcome::Reject {
            detail: String::new(),
        }
    }
}

impl Channel {
    pub(super) fn new(id: u16, link: LinkRef, permit: Permit) -> Channel {
        Channel {
            id,
            link,
            state: State::Open,
            publisher: Publisher::new(id),
            consumers: Consumers::new(id),
            declarer: Declarer::default(),
            is_transacted: false,
            txn: None,
            _permit: permit,
        }
    }

    /// Runs a frame of this channel. `failed` is set if the frame has been waiting for a request to
    /// the broker, and that request has failed.
    #[inline]
    pub(super) fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        frame: &Frame<'_>,
        failed: Option<Stop>,
    ) -> Result<(), Stop> {
        let consumers = &mut self.consumers;
        let defers = self.is_transacted;

        match *frame {
            Frame::Method(Method::ChannelClose { .. }) if shared.streaming.is_some() => {
                return shared.retry_after(Wait::Streaming);
            }
            Frame::Method(Method::ChannelClose { .. }) => {
                // The first wait lets outstanding confirms reach the client. The second lets the
                // queues see the closed links. After either, the frame runs again from here.
                if self.state == State::Open && self.publisher.owes_confirms() {
                    shared.synchronize(broker)?;
                }

                self.shut(broker, shared, CloseReason::Clean);
                shared.await_cancellations(broker)?;
                shared.write(self.id, Method::ChannelCloseOk);
                self.state = State::Closed;
            }
            Frame::Method(Method::ChannelCloseOk) if self.state == State::Closing => {
                self.state = State::Closed
            }

            _ if self.state != State::Open => {}
            _ if let Some(error) = failed => return Err(error),

            // A method is valid only between messages.
            Frame::Method(method) if self.publisher.is_idle() => match method {
                Method::Publish {
                    immediate: true, ..
                } => return refuse(NOT_IMPLEMENTED, "immediate=true"),
                Method::Publish {
                    exchange,
                    key,
                    mandatory,
                    ..
                } => {
                    self.ensure_transaction(broker, shared)?;
                    self.publisher
                        .begin(broker, shared, exchange, key, mandatory)?;
                }

                Method::Ack { tag, multiple } => {
                    let outcome = Outcome::Acknowledge;
                    consumers.acknowledge(broker, shared, tag, multiple, &outcome, defers)?
                }
                Method::Nack {
                    tag,
                    multiple,
                    requeue,
                } => {
                    let outcome = nack_outcome(requeue, ReturnCause::Requeued);
                    consumers.acknowledge(broker, shared, tag, multiple, &outcome, defers)?
                }
                Method::Reject { tag, requeue } => {
                    let outcome = nack_outcome(requeue, ReturnCause::Failed);
                    let multiple = false;
                    consumers.acknowledge(broker, shared, tag, multiple, &outcome, defers)?
                }

                _ if shared.streaming.is_some() => return shared.retry_after(Wait::Streaming),
                _ => self.request(broker, shared, method)?,
            },

            // Any other frame must continue the message that is being published.
            _ => self.publisher.on_content(
                broker,
                shared,
                frame,
                consumers.reply_queue(),
                self.txn,
            )?,
        }

        Ok(())
    }

    /// Runs a method that has a reply.
    fn request(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        method: Method<'_>,
    ) -> Result<(), Stop> {
        let consumers = &mut self.consumers;
        let reply = match method {
            Method::ChannelOpen => return refuse(CHANNEL_ERROR, "second 'channel.open' seen"),
            Method::ChannelFlow { active: true } => Some(Method::ChannelFlowOk { active: true }),
            Method::ChannelFlow { .. } => return refuse(NOT_IMPLEMENTED, "active=false"),
            Method::Qos {
                prefetch_size: 0,
                prefetch_count,
                global,
            } => {
                shared.write(self.id, Method::QosOk);
                consumers.set_prefetch(broker, shared, prefetch_count, global);
                None
            }
            Method::Qos { prefetch_size, .. } => {
                let text = format!("prefetch_size!=0 ({prefetch_size})");
                return refuse(NOT_IMPLEMENTED, text);
            }
            Method::Consume { queue, .. } => {
                return consumers.subscribe(
                    broker,
                    shared,
                    self.declarer.queue(shared, queue)?,
                    method,
                );
            }
            Method::Get { queue, no_ack } => {
                return consumers.fetch(
                    broker,
                    shared,
                    self.declarer.queue(shared, queue)?,
                    no_ack,
                );
            }
            Method::Cancel { consumer, no_wait } => {
                consumers.await_arrivals(broker, shared, consumer)?;
                consumers.cancel(broker, shared, consumer);
                shared.await_cancellations(broker)?;
                (!no_wait).then_some(Method::CancelOk { consumer })
            }
            Method::CancelOk { .. } => None,
            Method::Recover { requeue: true } | Method::RecoverAsync { requeue: true } => {
                consumers.requeue_all(broker, shared)?;
                matches!(method, Method::Recover { .. }).then_some(Method::RecoverOk)
            }
            Method::Recover { .. } | Method::RecoverAsync { .. } => {
                return refuse(NOT_IMPLEMENTED, "requeue=false");
            }
            Method::ConfirmSelect { .. } if self.is_transacted => {
                return refuse(PRECONDITION_FAILED, "cannot switch from tx to confirm mode");
            }
            Method::ConfirmSelect { no_wait } => {
                self.publisher.confirms = true;
                (!no_wait).then_some(Method::ConfirmSelectOk)
            }
            Method::TxSelect if self.publisher.confirms => {
                return refuse(PRECONDITION_FAILED, "cannot switch from confirm to tx mode");
            }
            Method::TxSelect => {
                self.is_transacted = true;
                Some(Method::TxSelectOk)
            }
            Method::TxCommit => return self.discharge(broker, shared, COMMIT),
            Method::TxRollback => return self.discharge(broker, shared, ROLLBACK),
            _ => self.declarer.run(broker, shared, self.id, method)?,
        };

        if let Some(reply) = reply {
            shared.write(self.id, reply);
        }
        Ok(())
    }

    /// Ends the transaction, with [`COMMIT`] or [`ROLLBACK`] as `tag`. The reply waits for the
    /// outcome.
    fn discharge(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        tag: u64,
    ) -> Result<(), Stop> {
        let Some(handle) = self.ensure_transaction(broker, shared)? else {
            return refuse(PRECONDITION_FAILED, "channel is not transactional");
        };

        let fail = tag == ROLLBACK;
        if fail {
            self.consumers.roll_back_deferred();
        } else {
            self.consumers.commit_deferred(broker, shared, handle);
        }

        let asker = Asker {
            link: self.link,
            tag,
        };
        let request = TxnRequest::Discharge {
            handle,
            fail,
            token: None,
        };
        shared.session.txns.transact(broker, asker, request);
        self.txn = None;
        shared.needs_barrier = true;
        Ok(())
    }

    /// Returns the channel's transaction, or `None` if the channel is not transacted. If no
    /// transaction is open yet, requests one and makes the frame run again.
    #[inline]
    fn ensure_transaction(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
    ) -> Result<Option<TxnHandle>, Stop> {
        if !self.is_transacted || self.txn.is_some() {
            return Ok(self.txn);
        }

        let request = TxnRequest::Declare {
            client: shared.session.peer.client_id.clone(),
        };
        let asker = Asker {
            link: self.link,
            tag: BEGIN,
        };
        shared.session.txns.transact(broker, asker, request);
        shared.retry_after(Wait::Transaction(self.id))
    }

    pub(super) fn on_txn_response(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        tag: u64,
        response: TxnResponse,
    ) -> Result<(), Stop> {
        if self.state != State::Open {
            return Ok(());
        }

        match response {
            TxnResponse::Begun(_, handle) => {
                self.txn = Some(handle);
                shared.wait = None;
            }
            _ if tag == ROLLBACK => shared.write(self.id, Method::TxRollbackOk),
            TxnResponse::Discharged => {
                shared.write(self.id, Method::TxCommitOk);
                self.consumers.on_committed(broker, shared);
            }
            TxnResponse::Failed(error) => return refuse(PRECONDITION_FAILED, error.text),
            TxnResponse::Xa(_) | TxnResponse::Status(_) => {}
        }
        Ok(())
    }

    #[inline]
    pub(super) fn handle(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        link: LinkRef,
        answer: Answer,
    ) -> Result<(), Stop> {
        if self.publisher.has_link(link) {
            return self.publisher.handle(broker, shared, answer);
        }
        self.consumers.handle(broker, shared, link, answer)
    }

    /// Gives the output to `link`, which has been waiting to write.
    pub(super) fn take_turn(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        link: LinkRef,
    ) {
        if self.publisher.has_link(link) {
            self.publisher.continue_return(broker, shared);
        } else {
            self.consumers.take_turn(broker, shared, link);
        }
    }

    /// Closes the channel's links and rolls back its transaction.
    pub(super) fn shut(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        reason: CloseReason,
    ) {
        let was_open = self.state == State::Open;
        self.state = State::Closing;
        if !was_open {
            return;
        }

        let own_waits = [
            Wait::Backlog(self.id),
            Wait::Transaction(self.id),
            Wait::Return(self.id),
        ];
        if let Some(wait) = shared.wait
            && own_waits.contains(&wait)
        {
            shared.wait = None;
        }

        self.publisher.shut(broker, shared);
        self.consumers.shut(broker, shared, reason);
        if self.is_transacted {
            shared.session.txns.close_control(broker, self.link);
        }
    }

    /// Describes the channel's links for operators.
    pub(super) fn links(&self) -> impl Iterator<Item = Part<'_>> {
        let session = self.link.generation;
        let relay = self.publisher.relay.iter().map(move |relay| Part {
            number: relay.producer_state().link.generation,
            links: 0,
            link: Some(LinkPart {
                end: LinkEnd::Producer(relay, 0),
                session,
                name: String::new(),
                credit: 0,
            }),
        });
        relay.chain(self.consumers.describe(session))
    }
}
