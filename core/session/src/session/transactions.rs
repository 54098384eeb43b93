//! Ends a transaction's work in the right order, for protocols whose deliveries wait for the
//! outcome.
//!
//! 1. The transaction's messages have all reached their queues.
//! 2. Consumers whose credit is for the transaction stop acquiring.
//! 3. The request goes to the transaction's coordinator.
//! 4. The coordinator's answer completes the deliveries. Only then may the front end respond.

use super::{Pump, Session};
use crate::links::{Asker, Broker, Ended, Settling, TxnRequest, TxnResponse, Window};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{LinkRef, TxnAnswer, TxnHandle};

/// The front end's links, as far as the end of a transaction affects them.
pub trait TxnLinks {
    /// Returns a link's consumer, or `None` if the link is closed.
    fn consumer_end(&mut self, link: LinkRef) -> Option<ConsumerEnd<'_>>;

    /// Returns whether a message in the transaction has begun to arrive, but is not complete.
    fn has_partial_delivery(&self, txn: TxnHandle) -> bool;

    /// Reports that the transaction of one of the link's deliveries has ended. `settling` says what
    /// to send to the peer.
    fn on_completed(&mut self, link: LinkRef, settling: Settling);
}

/// A consumer, as the end of a transaction needs it.
pub struct ConsumerEnd<'a> {
    /// The consumer's deliveries.
    pub pump: &'a mut Pump,
    /// How much the link may send.
    pub window: Window,
    /// A delivery is partly sent.
    pub is_sending: bool,
}

/// What a front end asks of its connection's transactions.
pub enum TxnCommand {
    /// A client's request.
    Request(Asker, TxnRequest),
    /// Makes a transaction take no more work, ahead of [`TxnCommand::RollBackStopped`].
    Stop(TxnHandle),
    /// Rolls back a transaction that was stopped. This command never fails.
    RollBackStopped(Asker, TxnHandle),
}

/// Why a transaction's work cannot end.
#[derive(Clone, Copy, Debug)]
pub enum Unfinished {
    /// A message waits in a producer's backlog. Repeat the command after [`Session::on_signal`].
    Backlog,
    /// A message is only partly transferred.
    PartialDelivery,
}

/// Something that may conclude a request or a transaction.
pub enum TxnEvent {
    /// An answer from the transaction's coordinator.
    Answer(TxnAnswer),
    /// A control link has closed, which rolls back its active transactions.
    ControlClosed(LinkRef),
}

/// What the front end must do after a [`TxnEvent`], in the order of the fields.
#[derive(Default)]
pub struct Concluded {
    /// Consumer links to close.
    pub failed: Vec<(LinkRef, Error)>,
    /// The response for the client, and who has asked.
    pub response: Option<(Asker, TxnResponse)>,
    /// The number of requests of a closed control link that will get no response.
    pub abandoned: usize,
}

impl Session {
    /// Runs a command. The response to a request comes from [`Session::conclude_txn`].
    pub fn command_txn(
        &mut self,
        broker: &mut Broker<'_>,
        command: TxnCommand,
        links: &mut impl TxnLinks,
    ) -> Result<(), Unfinished> {
        let ends = match &command {
            TxnCommand::Request(asker, request) => request.ends(&self.txns, asker.link),
            TxnCommand::Stop(handle) => {
                let fails = true;
                Some((*handle, fails))
            }
            TxnCommand::RollBackStopped(..) => None,
        };
        if let Some((handle, fails)) = ends {
            if !fails && links.has_partial_delivery(handle) {
                return Err(Unfinished::PartialDelivery);
            }
            if self.txns.has_backlog(handle) {
                return Err(Unfinished::Backlog);
            }
            self.stop_acquirers(broker, handle, links);
        }

        match command {
            TxnCommand::Request(asker, request) => self.txns.transact(broker, asker, request),
            TxnCommand::Stop(handle) => _ = self.txns.deactivate(handle),
            TxnCommand::RollBackStopped(asker, handle) => self.txns.transact(
                broker,
                asker,
                TxnRequest::Discharge {
                    handle,
                    fail: true,
                    token: None,
                },
            ),
        }
        Ok(())
    }

    fn stop_acquirers(
        &mut self,
        broker: &mut Broker<'_>,
        handle: TxnHandle,
        links: &mut impl TxnLinks,
    ) {
        for link in self.txns.take_acquirers(handle) {
            if let Some(end) = links.consumer_end(link) {
                end.pump
                    .consumer
                    .stop_acquiring(broker, &mut self.txns, end.window);
            }
        }
    }

    /// Handles an event, and completes the deliveries of the transactions that it ends.
    pub fn conclude_txn(
        &mut self,
        broker: &mut Broker<'_>,
        event: TxnEvent,
        links: &mut impl TxnLinks,
    ) -> Concluded {
        let mut concluded = Concluded::default();
        let Ended {
            deliveries,
            end: txn_end,
        } = match event {
            TxnEvent::Answer(answer) => {
                let (ended, response) = self.txns.on_txn_answer(broker, answer);
                concluded.response = response;
                ended
            }
            TxnEvent::ControlClosed(link) => {
                for handle in self.txns.begun_by(link.control()).collect::<Vec<_>>() {
                    self.stop_acquirers(broker, handle, links);
                }
                let (ended, abandoned) = self.txns.close_control(broker, link);
                concluded.abandoned = abandoned;
                ended
            }
        };

        for delivery in deliveries {
            let link = delivery.link;
            let has_failed = concluded.failed.iter().any(|(failed, _)| *failed == link);
            if has_failed {
                continue;
            }
            let Some(end) = links.consumer_end(link) else {
                continue;
            };

            match end
                .pump
                .consumer
                .complete_transacted(broker, delivery, txn_end, end.is_sending)
            {
                Ok(settling) => links.on_completed(link, settling),
                Err(error) => concluded.failed.push((link, error)),
            }
        }
        concluded
    }
}
