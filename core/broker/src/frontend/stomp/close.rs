//! The end of a connection: first its links, then the remaining receipts, then any `ERROR`.

use super::Connection;
use super::connection::Phase;
use super::input::Wait;
use crate::error::Error;
use crate::frontend::Closing;
use crate::io::{Effect, Level};
use crate::links::Broker;
use crate::mail::CloseReason;
use packhorse_stomp::Command;

/// The content of the `ERROR` frame.
pub(super) struct Failure {
    text: String,
    receipt: Option<String>,
}

impl Connection {
    pub(crate) fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>) {
        match why {
            Closing::Shutdown => self.expel(broker, CloseReason::Shutdown, "the broker is shutting down"),
            Closing::Lost(how) => {
                broker.log(
                    Level::Debug,
                    self.origin.connection,
                    format!("connection from {} ended: {how}", self.peer.address),
                );
                (self.is_lost, self.download) = (true, None);
                self.wait.take_if(|wait| *wait == Wait::Download);
                if self.phase == Phase::Connecting && !self.input.has_unread() {
                    self.begin_close(broker, CloseReason::Lost);
                }
                self.receive(broker, &[]);
            }
        }
    }

    /// Ends the connection because the frame with this number has failed.
    #[cold]
    pub(super) fn fail_frame(&mut self, broker: &mut Broker<'_>, number: u64, error: &Error) {
        let receipt = if number == self.frame_number { self.frame.get("receipt") } else { self.receipts.id(number) };
        let failure = Failure { text: error.text.clone(), receipt: receipt.map(String::from) };
        self.receipts.cancel_from(number);
        self.fail(broker, CloseReason::Failed, failure);
    }

    /// Ends the connection for a reason that no frame has caused.
    pub(super) fn expel(&mut self, broker: &mut Broker<'_>, reason: CloseReason, text: &str) {
        if self.phase != Phase::Closing {
            self.fail(broker, reason, Failure { text: text.into(), receipt: None });
        }
    }

    fn fail(&mut self, broker: &mut Broker<'_>, reason: CloseReason, failure: Failure) {
        if self.failure.is_none() {
            let level = if reason == CloseReason::Shutdown { Level::Debug } else { Level::Warn };
            let text = format!("STOMP connection from {} closed: {}", self.peer.address, failure.text);
            broker.log(level, self.origin.connection, text);
            self.failure = Some(Box::new(failure));
        }
        self.begin_close(broker, reason);
    }

    /// Closes all links and rolls back open transactions.
    pub(super) fn begin_close(&mut self, broker: &mut Broker<'_>, reason: CloseReason) {
        if std::mem::replace(&mut self.phase, Phase::Closing) == Phase::Closing {
            return;
        }
        if let Some(Wait::Open(link)) = self.wait.take() {
            broker.cancel_open(link);
        }
        while let Some(&generation) = self.subscribers.keys().next() {
            self.close_subscriber(broker, generation, reason);
        }
        for producer in
            self.sender.take().map(|sender| sender.producer).into_iter().chain(self.temporaries.take_owners())
        {
            let kept = broker.close_producer(producer, &mut self.txns, CloseReason::Lost);
            assert!(kept.is_none(), "the link layer takes over a lost producer's backlog");
        }
        broker.may_buffer_input(self.origin.connection, 0);
        broker.close_connection(&mut self.txns, self.origin.connection);
        if let Some(client_id) = self.peer.claimed_id.take() {
            broker.release_client_id(self.origin.connection, client_id);
        }
    }

    pub(super) fn finish_close(&mut self, broker: &mut Broker<'_>) {
        // Nothing may follow an incomplete message: the client would take it for the rest of the body.
        if !self.is_mid_frame() && !self.is_lost {
            while self.write_receipt() {}
            if let Some(failure) = self.failure.take() {
                let versions = (!self.is_authenticated()).then_some("1.0,1.1,1.2");
                self.output
                    .frame(Command::Error)
                    .header("message", &failure.text)
                    .optional("receipt-id", failure.receipt)
                    .optional("version", versions)
                    // Without the charset, stompit 1.0 throws an exception that the application cannot catch.
                    .header("content-type", "text/plain;charset=utf-8")
                    .header("content-length", failure.text.len())
                    .finish(failure.text.as_bytes());
            }
        }
        if !self.is_lost {
            broker.effect(Effect::Output { connection: self.origin.connection });
            broker.effect(Effect::Close { connection: self.origin.connection });
        }
    }
}
