//! A session's coordinator link, and the requests that the session makes without being asked.
//!
//! * It *declares* the next transaction right behind the end of the last one, so that this costs no
//!   round trip.
//! * It *registers* by committing an empty transaction. A broker remembers a client session across
//!   a crash only by its commits, so without this a crash during the first commit would leave that
//!   commit in doubt.
//! * After a reconnect it *fences*: a status query closes the old connection at the broker, which
//!   returns the messages of the old transaction before any consumer attaches.

use super::context::Context;
use super::link::{Link, LinkState};
use super::state::{Mode, Session};
use super::terminus::unsupported;
use super::{AckMode, Error, ErrorKind};
use crate::ControllerOptions;
use crate::transactions::encode_commit;
use alloc::vec::Vec;
use packhorse_amqp10::codec::{Attach, DeliveryState};
use packhorse_amqp10::engine::{LinkId, Piece, SessionId};
use packhorse_amqp10::transaction::{
    Request, Response, STATUS_CAPABILITY, TxCommit, TxOutcome, TxStatus, XA_CAPABILITY,
};

/// How long a registration is relied on: half the time for which a broker remembers a client
/// session.
const REGISTRATION_MS: u64 = 300_000;

/// Why a request was sent. At most one request of each purpose is unanswered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Declare,
    Register,
    Fence,
    Operation,
}

/// A commit by which a broker knows the client session.
#[derive(Clone, Copy)]
struct Registration {
    broker: [u8; 16],
    at_ms: u64,
}

pub(super) struct Coordinator {
    pub(super) link: Link,
    /// The token to ask for after a reconnect.
    pub(super) fence: Option<TxStatus>,
    unanswered: Vec<Purpose>,
    uses_tokens: bool,
    /// False once the broker has refused a `declare`, perhaps because the ending transaction
    /// counted toward a limit.
    declares_early: bool,
    /// The last commit with a token.
    registration: Option<Registration>,
}

impl Coordinator {
    pub(super) fn new(link: Link) -> Coordinator {
        Coordinator {
            link,
            fence: None,
            unanswered: Vec::new(),
            uses_tokens: false,
            declares_early: true,
            registration: None,
        }
    }

    /// Sends a request behind all earlier settlements. Returns false if it must be tried again
    /// later.
    pub(super) fn send(
        &mut self,
        cx: &mut Context,
        purpose: Purpose,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let Some(id) = self.link.attached() else {
            return false;
        };
        if self.unanswered.contains(&purpose) {
            return false;
        }

        let mut message = Vec::new();
        encode(&mut message);
        cx.engine().settle_now();
        let is_sent = cx
            .client
            .send(id, purpose as u64, false, &[Piece::Copy(&message)])
            .is_ok();
        if is_sent {
            self.unanswered.push(purpose);
        }
        is_sent
    }

    pub(super) fn next_token(&self, cx: &mut Context) -> Option<TxStatus> {
        if self.uses_tokens {
            cx.next_token()
        } else {
            None
        }
    }

    pub(super) fn commit(
        &mut self,
        cx: &mut Context,
        purpose: Purpose,
        txn_id: &[u8],
        token: Option<TxStatus>,
    ) -> bool {
        self.send(cx, purpose, |out| match token {
            Some(TxStatus {
                broker,
                session,
                counter,
            }) => Request::TxCommit(TxCommit {
                txn_id,
                broker,
                session,
                counter,
            })
            .encode(out),
            None => encode_commit(out, txn_id),
        })
    }

    pub(super) fn on_committed(&mut self, cx: &Context) {
        self.registration = cx.broker.id.map(|broker| Registration {
            broker,
            at_ms: cx.now_ms,
        });
    }

    fn needs_registration(&self, cx: &Context) -> bool {
        let is_current = |Registration { broker, at_ms }| {
            Some(broker) == cx.broker.id && cx.now_ms < at_ms + REGISTRATION_MS
        };
        self.uses_tokens && !self.registration.is_some_and(is_current)
    }

    pub(super) fn on_disconnect(&mut self) {
        self.link.state = LinkState::Detached;
        self.unanswered.clear();
    }
}

impl Session {
    pub(super) fn attach_coordinator(
        &mut self,
        cx: &mut Context,
        session: SessionId,
    ) -> Result<(), Error> {
        let link = &mut self.coordinator.link;
        if !link.needs_attach() {
            return Ok(());
        }
        // Without transactions, only the rollback extension needs a coordinator.
        if !self.mode.is_transactional()
            && !self
                .consumers
                .values()
                .any(|consumer| consumer.is_enrolled())
        {
            return Ok(());
        }

        let options = ControllerOptions {
            name: &link.name,
            xa: self.mode == Mode::Xa,
            token: link.key.token(),
        };
        link.on_attach_sent(cx.client.controller(session, &options))
    }

    pub(super) fn on_coordinator_attached(
        &mut self,
        cx: &mut Context,
        id: LinkId,
        reply: &Attach<'_>,
    ) {
        if self.mode == Mode::Xa && !reply.offered_capabilities.contains(XA_CAPABILITY) {
            return self.fail(cx, &unsupported("XA over AMQP"));
        }
        self.coordinator.uses_tokens =
            cx.config.reconnects && reply.offered_capabilities.contains(STATUS_CAPABILITY);
        self.coordinator.link.on_attached(cx, id);
    }

    /// Fails the session if it is transactional or awaits an answer. Any other session continues,
    /// and recovers without the rollback extension.
    pub(super) fn on_coordinator_lost(&mut self, cx: &mut Context, error: &Error) {
        self.coordinator.link.fail(cx, error);
        if self.mode.is_transactional() || !self.coordinator.unanswered.is_empty() {
            self.fail(cx, error);
        }
    }

    /// Sends the request that the next transaction needs: a pending fence, else a `declare`, else a
    /// registration. The module's documentation explains each.
    pub(super) fn prepare_transaction(&mut self, cx: &mut Context) {
        let coordinator = &mut self.coordinator;
        if let Some(token) = coordinator.fence {
            // Another Packhorse broker may share a database with the token's, and then forwards the
            // question.
            if cx.is_packhorse() {
                coordinator.send(cx, Purpose::Fence, |out| {
                    Request::TxStatus(token).encode(out)
                });
            } else {
                self.on_fenced(cx, TxOutcome::NotMine);
            }
            return;
        }
        if self.mode != Mode::Local(AckMode::Transacted)
            || coordinator.unanswered.contains(&Purpose::Register)
        {
            return;
        }

        match &self.work.id {
            None if coordinator.declares_early || !self.stage.is_at_broker() => {
                coordinator.send(cx, Purpose::Declare, |out| Request::Declare.encode(out));
            }
            Some(id) if !self.work.is_staged && coordinator.needs_registration(cx) => {
                let token = coordinator.next_token(cx);
                if coordinator.commit(cx, Purpose::Register, id, token) {
                    self.work.id = None;
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_coordinator_answer(
        &mut self,
        cx: &mut Context,
        token: u64,
        state: Option<&DeliveryState<'_>>,
    ) {
        let unanswered = &mut self.coordinator.unanswered;
        let Some(index) = unanswered
            .iter()
            .position(|purpose| *purpose as u64 == token)
        else {
            return;
        };

        match (unanswered.swap_remove(index), crate::response(state)) {
            (Purpose::Operation, _) => self.on_operation_answer(cx, state),
            (Purpose::Declare, Response::Declared(id)) => self.work.id = Some(id.into()),
            (Purpose::Declare, _) if self.coordinator.declares_early => {
                self.coordinator.declares_early = false
            }
            // A failed registration is not repeated at once. At worst, a later commit is reported
            // as in doubt.
            (Purpose::Register, _) => self.coordinator.on_committed(cx),
            (Purpose::Fence, Response::Status(outcome)) => self.on_fenced(cx, outcome),
            (_, response) => self.fail(cx, &refusal(&response)),
        }
    }

    /// Takes the answer to the status query after a reconnect, and reports it as the result of the
    /// interrupted commit, if there is one.
    fn on_fenced(&mut self, cx: &mut Context, outcome: TxOutcome) {
        self.coordinator.fence = None;

        let lost = |text| Error::new(ErrorKind::ConnectionLost, text);
        let result = match outcome {
            TxOutcome::Committed => Ok(()),
            TxOutcome::RolledBack => {
                Err(lost("the connection was lost during the commit").rolled_back())
            }
            TxOutcome::NotMine => {
                Err(lost("the connection failed over to another broker").in_doubt("commit"))
            }
            TxOutcome::Expired => Err(lost(
                "the broker no longer has the state of this client session",
            )
            .in_doubt("commit")),
        };
        self.on_commit_resolved(cx, result);
    }
}

/// Returns the error for an answer other than the expected one.
pub(super) fn refusal(response: &Response<'_>) -> Error {
    match response {
        Response::Rejected(error) => Error::rejected(*error),
        _ => Error::protocol("unexpected response from the transaction coordinator"),
    }
}
