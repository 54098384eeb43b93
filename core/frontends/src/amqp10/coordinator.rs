//! Links to the transaction coordinator: passes their requests on in order, and answers them.

use super::consumer::window;
use super::dropped_prefetch::Trigger;
use super::errors::Refused;
use super::failed_commits::Discharge;
use super::link::{Kind, Link, LinkTable, token_of};
use super::requests::{self, BadRequest};
use super::terminus::Termini;
use super::{Connection, txn_id};
use packhorse_amqp10::codec::{self, Attach, Declared, DeliveryState, Symbols};
use packhorse_amqp10::engine::{self, LinkReply, TransferEvent};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp10::rollback::Rollback;
use packhorse_amqp10::{Limits, transaction};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{LinkRef, TxnHandle};
use packhorse_model::SortedSet;
use packhorse_session::links::{Asker, Broker, Settling, TxnRequest, TxnResponse};
use packhorse_session::session::{
    Concluded, ConsumerEnd, TxnCommand, TxnEvent, TxnLinks, Unfinished,
};
use packhorse_txn::Code;
use std::collections::VecDeque;

//= amqp10 4.5.7
const CAPABILITIES: [&str; 4] = [
    "amqp:local-transactions",
    "amqp:distributed-transactions",
    "amqp:multi-txns-per-ssn",
    "amqp:multi-ssns-per-txn",
];
/// Maximum unanswered requests per link.
const CREDIT: u32 = 256;
/// Maximum size of a request. The largest meaningful one has about 300 bytes.
const REQUEST_BYTES: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// The frames so far of the request in progress.
    partial: Vec<u8>,
    /// The delivery id and bytes of each request that is yet to be submitted. Requests run in
    /// order, so all wait if the first must wait for a producer's backlog.
    pub(super) requests: VecDeque<(u64, Vec<u8>)>,
}

/// The result of trying to submit a valid request.
pub(super) enum Submission {
    Taken,
    /// The request must be tried again when a producer's backlog has been published.
    AwaitsBacklog,
}

/// What the coordinator links of a connection share.
#[derive(Default)]
pub(super) struct Coordinators {
    /// Links with a request that waits for a producer's backlog.
    stalled: SortedSet<u64>,
    /// The newest transaction that has had a delivery of several frames. A newer transaction cannot
    /// have an incomplete delivery, so its end needs no search through the links.
    newest_fragmented_txn: Option<TxnHandle>,
}

impl Coordinators {
    pub(super) fn note_partial_delivery(&mut self, txn: Option<TxnHandle>) {
        self.newest_fragmented_txn = self.newest_fragmented_txn.max(txn);
    }

    /// Lends the links to the session layer for the end of a transaction.
    fn lend<'a>(
        &self,
        links: &'a mut LinkTable,
        engine: &'a mut engine::Connection,
    ) -> impl TxnLinks + use<'a> {
        LentLinks {
            links,
            engine,
            newest_fragmented_txn: self.newest_fragmented_txn,
        }
    }
}

struct LentLinks<'a> {
    links: &'a mut LinkTable,
    engine: &'a mut engine::Connection,
    newest_fragmented_txn: Option<TxnHandle>,
}

impl TxnLinks for LentLinks<'_> {
    fn consumer_end(&mut self, link: LinkRef) -> Option<ConsumerEnd<'_>> {
        let (wire, outbound) = self.links.outbound(token_of(link))?;
        Some(ConsumerEnd {
            is_sending: outbound.is_sending(),
            pump: &mut outbound.pump,
            window: window(self.engine, wire.id),
        })
    }

    fn has_partial_delivery(&self, txn: TxnHandle) -> bool {
        let is_partial = |link: &Link| matches!(&link.kind, Kind::Producer(inbound) if inbound.partial_txn() == Some(txn));
        let may_have_one = self
            .newest_fragmented_txn
            .is_some_and(|newest| txn <= newest);
        may_have_one && self.links.iter().any(is_partial)
    }

    fn on_completed(&mut self, link: LinkRef, settling: Settling) {
        if let Some(link) = self.links.get(token_of(link)) {
            link.wire.after_settlement(self.engine, settling);
        }
    }
}

impl Link {
    /// Tops up a coordinator link's credit once half is used. Unanswered requests count against it.
    fn renew_request_credit(&self, engine: &mut engine::Connection) {
        let credit = CREDIT.saturating_sub(self.wire.owed);
        if matches!(self.kind, Kind::Coordinator(_)) && engine.credit(self.wire.id) <= credit / 2 {
            let _ = engine.grant(self.wire.id, credit);
        }
    }

    fn respond(&mut self, engine: &mut engine::Connection, tag: u64, state: &DeliveryState<'_>) {
        self.settle_incoming(engine, tag, state, 0);
        self.wire.answered(1);
        self.renew_request_credit(engine);
    }

    pub(super) fn respond_encoded(
        &mut self,
        engine: &mut engine::Connection,
        tag: u64,
        bytes: &[u8],
    ) {
        match transaction::as_state(bytes, &Limits::default()) {
            Ok(state) => self.respond(engine, tag, &state),
            Err(error) => debug_assert!(false, "an encoded response is a valid value: {error}"),
        }
    }
}

impl Connection {
    /// Accepts a link to the coordinator at once. Transactions belong to their connection, so there
    /// is no address to resolve and no link name to take over.
    pub(super) fn accept_coordinator(
        &mut self,
        broker: &Broker<'_>,
        token: u64,
        attach: &Attach<'_>,
    ) {
        let Some(link) = self.links.get(token) else {
            return;
        };
        link.kind = Kind::Coordinator(Box::default());

        let termini = Termini::for_producer(attach, None, self.engine.peer_max_frame_size());
        let reply = LinkReply {
            target: Some(
                codec::Coordinator {
                    capabilities: Symbols::from_slice(&CAPABILITIES),
                }
                .into(),
            ),
            max_message_size: REQUEST_BYTES,
            offered_capabilities: Symbols::from_slice(&[
                transaction::XA_CAPABILITY,
                transaction::STATUS_CAPABILITY,
            ]),
            ..termini.reply(&self.limits)
        };
        let _ = self.engine.accept_link(link.wire.id, &reply);
        link.renew_request_credit(&mut self.engine);

        let session = link.wire.session;
        self.suspect_prefetch(broker, session, Trigger::LateCoordinator);
    }

    /// Collects the frames of a request to the coordinator, and submits it when it is complete.
    pub(super) fn on_request_frame(&mut self, broker: &mut Broker<'_>, frame: &TransferEvent<'_>) {
        let Some((wire, coordinator)) = self.links.coordinator(frame.token) else {
            return;
        };
        if frame.aborted {
            coordinator.partial.clear();
        } else if frame.settled {
            //= amqp10 4.2 (^ what was sent settled can get no answer)
            let why = "a request to a coordinator must be sent unsettled, because its outcome carries the response";
            return self.fail_link(broker, frame.token, &Refused::new("amqp:not-allowed", why));
        } else {
            coordinator.partial.extend_from_slice(frame.payload);
            if !frame.last {
                return;
            }

            wire.owed += 1;
            coordinator.requests.push_back((
                frame.delivery_id.into(),
                std::mem::take(&mut coordinator.partial),
            ));
            self.submit_requests(broker, frame.token);
        }

        if let Some(link) = self.links.get(frame.token) {
            link.renew_request_credit(&mut self.engine);
        }
    }

    /// Retries the requests that wait for a producer's backlog.
    pub(super) fn resume_requests(&mut self, broker: &mut Broker<'_>) {
        for token in std::mem::take(&mut self.coordinators.stalled) {
            self.submit_requests(broker, token);
        }
    }

    /// Submits a link's requests in order, until one must wait.
    fn submit_requests(&mut self, broker: &mut Broker<'_>, token: u64) {
        while let Some((tag, message)) = self
            .links
            .coordinator(token)
            .and_then(|(_, link)| link.requests.pop_front())
        {
            match self.try_submit(broker, token, tag, &message) {
                Ok(Submission::Taken) => {}
                Ok(Submission::AwaitsBacklog) => {
                    if let Some((_, coordinator)) = self.links.coordinator(token) {
                        coordinator.requests.push_front((tag, message));
                        self.coordinators.stalled.insert(token);
                    }
                    return;
                }

                Err(BadRequest::Refused(why)) => self.refuse_request(broker, token, tag, &why),
                Err(BadRequest::InvalidXa(why)) => {
                    if let Some(link) = self.links.get(token) {
                        link.respond_encoded(
                            &mut self.engine,
                            tag,
                            &requests::encode_code(Code::Invalid, Some(&why)),
                        );
                    }
                }
            }
        }
    }

    /// Decodes a request and submits it.
    fn try_submit(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        tag: u64,
        message: &[u8],
    ) -> Result<Submission, BadRequest> {
        let message = MessageView::parse(message, &self.limits).map_err(Refused::from)?;
        if let Some(rollback) =
            Rollback::read(&message).map_err(|why| Refused::new("amqp:decode-error", why))?
        {
            return Ok(self.begin_rollback(broker, token, tag, &rollback)?);
        }

        let max_frame = self.engine.peer_max_frame_size();
        let request = requests::decode(
            &message,
            &self.limits,
            &self.session,
            broker.env().id,
            max_frame,
        )?;
        match request {
            TxnRequest::Declare { .. } => self.check_prefetch_on_declare(token),
            TxnRequest::Discharge { handle, fail, .. } => {
                self.check_prefetch_on_discharge(broker, token, handle, fail)
            }
            _ => {}
        }

        let asker = Asker {
            link: self.links.link_ref(token),
            tag,
        };
        match self.command(broker, TxnCommand::Request(asker, request)) {
            Ok(()) => {}
            Err(Unfinished::Backlog) => return Ok(Submission::AwaitsBacklog),
            Err(Unfinished::PartialDelivery) => {
                //= amqp10 4.4.1
                let why = "a delivery in the transaction is not complete; send its last frame before ending the work";
                self.fail_link(
                    broker,
                    token,
                    &Refused::new("amqp:transaction:rollback", why),
                );
                self.links.answered(token, 1);
            }
        }
        Ok(Submission::Taken)
    }

    pub(super) fn command(
        &mut self,
        broker: &mut Broker<'_>,
        command: TxnCommand,
    ) -> Result<(), Unfinished> {
        self.session.command_txn(
            broker,
            command,
            &mut self.coordinators.lend(&mut self.links, &mut self.engine),
        )
    }

    /// Passes a transaction's event to the session layer, and sends the peer any response.
    pub(super) fn on_txn_event(&mut self, broker: &mut Broker<'_>, event: TxnEvent) {
        let closed = if let TxnEvent::ControlClosed(link) = event {
            Some(token_of(link))
        } else {
            None
        };
        let Concluded {
            failed,
            response,
            abandoned,
        } = self.session.conclude_txn(
            broker,
            event,
            &mut self.coordinators.lend(&mut self.links, &mut self.engine),
        );

        if let Some(token) = closed {
            self.links.answered(token, abandoned as u32);
        }
        for (link, error) in failed {
            self.fail_link(broker, token_of(link), &error.into());
        }

        let Some((Asker { link, tag }, response)) = response else {
            return;
        };
        let token = token_of(link);
        match response {
            TxnResponse::Failed(_) => self.check_order_on_end(broker, token, Discharge::Failed),
            TxnResponse::Discharged => self.check_order_on_end(broker, token, Discharge::Done),
            _ => {}
        }

        let engine = &mut self.engine;
        match (response, self.links.get(token)) {
            _ if self.rollbacks.awaits_discharge(token, tag) => self.finish_rollback(broker, token),
            (TxnResponse::Failed(error), _) => {
                let why = self.request_error(error);
                self.refuse_request(broker, token, tag, &why)
            }
            (_, None) => {}
            (TxnResponse::Begun(txn, handle), Some(link)) => link.respond(
                engine,
                tag,
                &DeliveryState::Declared(Declared {
                    txn_id: &txn_id::encode(txn, handle),
                }),
            ),
            (TxnResponse::Discharged, Some(link)) => {
                link.respond(engine, tag, &DeliveryState::Accepted)
            }
            (TxnResponse::Xa(reply), Some(link)) => {
                link.respond_encoded(engine, tag, &requests::encode_reply(&reply))
            }
            (TxnResponse::Status(status), Some(link)) => {
                link.respond_encoded(engine, tag, &requests::encode_status(status))
            }
        }
    }

    fn refuse_request(&mut self, broker: &mut Broker<'_>, token: u64, tag: u64, why: &Refused) {
        let text = format!("a request for a transaction was refused: {why}");
        broker.log(Level::Info, self.id, text);
        self.reject(broker, token, Some(tag), None, why);
        if let Some(link) = self.links.get(token) {
            link.wire.answered(1);
            link.renew_request_credit(&mut self.engine);
        }
    }
}
