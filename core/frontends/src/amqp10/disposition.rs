//! Turns a consumer's `disposition` into settlements (`docs/protocols/amqp.md` has the table of
//! outcomes).

use super::errors::Refused;
use super::{Connection, txn_id};
use bytes::Bytes;
use packhorse_amqp10::codec::{self, DeliveryState, TransactionalState};
use packhorse_amqp10::engine::{Decision, DeliveryOutcome, SessionId};
use packhorse_engine::mail::TxnHandle;
use packhorse_model::{Outcome, ReturnCause};
use packhorse_session::links::{Broker, DeliveryId, Settlement, Settling, TxnMark, TxnWork};
use packhorse_txn::Cause;

/// Maximum bytes of a rejection's error that are stored with the dead letter.
const DETAIL_BYTES: usize = 1024;

impl Connection {
    pub(super) fn on_disposition(
        &mut self,
        broker: &mut Broker<'_>,
        session: SessionId,
        state: Option<&DeliveryState<'_>>,
    ) {
        // The range may also cover revoked deliveries, which the engine has forgotten.
        if self.teardown.has_revoked(session) {
            self.on_stale_disposition(broker, state);
        }

        let mut outcomes = std::mem::take(&mut self.outcomes);
        self.engine.take_outcomes(&mut outcomes);
        if self.stale_prefetch.is_some() && matches!(state, Some(DeliveryState::Released)) {
            outcomes.retain(|outcome| !self.intercept_release(broker, session, outcome));
        }

        let mut rest = &outcomes[..];
        while let Some(first) = rest.first() {
            // Acks in a transaction are handled in batches, and all else one at a time.
            let accepted = match state {
                Some(DeliveryState::Transactional(TransactionalState {
                    txn_id,
                    outcome: Some(codec::Outcome::Accepted),
                })) => self.accept_in_txn(broker, rest, txn_id),
                _ => 0,
            };
            if accepted == 0
                && let Err(why) = self.on_outcome(broker, first, state)
            {
                self.fail_link(broker, first.link_token, &why);
            }
            self.check_order_on_settlement(broker, first.link_token);
            rest = &rest[accepted.max(1)..];
        }

        outcomes.clear();
        self.outcomes = outcomes;
    }

    /// Acknowledges a batch of deliveries in the transaction `id`. The batch is the run at the
    /// start of `outcomes` that belongs to one link and is settled. Returns how many outcomes were
    /// handled.
    fn accept_in_txn(
        &mut self,
        broker: &mut Broker<'_>,
        outcomes: &[DeliveryOutcome],
        id: &[u8],
    ) -> usize {
        let token = outcomes[0].link_token;
        let Ok(handle) = txn_id::resolve(&self.session.txns, id) else {
            return 0;
        };
        if self.stale_prefetch.is_some() {
            self.check_prefetch_on_ack(broker, token, handle);
            self.check_suspects_on_ack(broker, &outcomes[0]);
            self.check_order_on_ack(broker, &outcomes[0], handle);
        }
        let Some((_, outbound)) = self.links.outbound(token) else {
            return 0;
        };

        let run = outcomes.iter().take_while(|next| {
            next.link_token == token
                && next.settled
                && !next.repeated
                && matches!(next.state, Decision::Transactional)
        });
        outbound.pump.consumer.accept_in(
            broker,
            &mut self.session.txns,
            handle,
            run.map(|next| DeliveryId(next.token as usize)),
        )
    }

    /// Settles one delivery as the peer has decided. The settlement joins the transaction that the
    /// frame names, or else the one that the delivery is enlisted in.
    #[inline]
    fn on_outcome(
        &mut self,
        broker: &mut Broker<'_>,
        given: &DeliveryOutcome,
        state: Option<&DeliveryState<'_>>,
    ) -> Result<(), Refused> {
        let token = given.link_token;
        let delivery = DeliveryId(given.token as usize);
        let confirm = (!given.settled).then_some(u64::from(given.delivery_id));
        let Some((wire, outbound)) = self.links.outbound(token) else {
            // The link is closed, and its queue has taken the delivery back.
            if let Some(link) = self.links.get(token)
                && let Some(tag) = confirm
            {
                link.wire
                    .after_settlement(&mut self.engine, Settling::Confirm(tag));
            }
            self.on_stale_disposition(broker, state);
            return Ok(());
        };

        if given.repeated {
            return Ok(());
        }

        let txns = &self.session.txns;
        let enlisted = outbound.pump.consumer.enlisted_in(delivery);
        // The engine takes a missing outcome for a release, unless the link has another default.
        let has_no_outcome = matches!(given.state, Decision::Released)
            && !matches!(state, Some(DeliveryState::Released));
        let (txn, mut outcome) = match (given.state, state, enlisted) {
            (Decision::Transactional, Some(DeliveryState::Transactional(state)), _) => {
                let handle = txn_id::resolve(txns, state.txn_id)?;
                let state = state.outcome.map(DeliveryState::from);
                (Some(handle), outcome_in_txn(broker, txns, handle, state)?)
            }
            (_, _, Some(handle)) => (
                Some(handle),
                outcome_in_txn(broker, txns, handle, state.copied())?,
            ),
            (Decision::Other | Decision::Declared, ..) => return Err(unknown_outcome()),
            _ if has_no_outcome => (None, None),
            (decision, ..) => (None, outcome(decision, state)),
        };

        if outcome.as_ref().is_some_and(is_undeliverable)
            && broker.rejects_undeliverable(
                &self.session.peer.host_prefix,
                outbound.pump.consumer.state().queue,
            )
        {
            let detail = "modified with undeliverable-here".into();
            outcome = Some(Outcome::Reject { detail });
        }

        // A delivery that is settled without an outcome gets the link's default.
        let needs_default = given.settled && (txn.is_some() || has_no_outcome);
        if outcome.is_some() || needs_default {
            let settlement = Settlement {
                delivery,
                outcome,
                confirm,
                txn,
            };
            let settling =
                outbound
                    .pump
                    .consumer
                    .settle(broker, &mut self.session.txns, settlement);
            wire.after_settlement(&mut self.engine, settling);
        }
        Ok(())
    }

    /// Handles a disposition for a delivery that no longer exists. If it names a transaction, that
    /// transaction fails, because its other work must not commit without the settlement.
    pub(super) fn on_stale_disposition(
        &mut self,
        broker: &mut Broker<'_>,
        state: Option<&DeliveryState<'_>>,
    ) {
        if let Some(DeliveryState::Transactional(state)) = state
            && let Ok(handle) = txn_id::resolve(&self.session.txns, state.txn_id)
        {
            let cause = match &self.stale_prefetch {
                Some(stale) if stale.has_taken_back => Cause::Disconnected,
                _ => Cause::Stale,
            };
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, cause));
        }
    }
}

/// Translates the state of a delivery in a transaction. An unknown outcome fails the transaction.
fn outcome_in_txn(
    broker: &mut Broker<'_>,
    txns: &TxnWork,
    handle: TxnHandle,
    state: Option<DeliveryState<'_>>,
) -> Result<Option<Outcome>, Refused> {
    let state = match state {
        None | Some(DeliveryState::Received(_)) => return Ok(None),
        Some(state) => state,
    };

    let Some(outcome) = outcome_of(&state) else {
        txns.mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
        return Err(unknown_outcome());
    };
    Ok(Some(outcome))
}

fn is_undeliverable(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Return {
            undeliverable_here: true,
            ..
        }
    )
}

fn unknown_outcome() -> Refused {
    Refused::new(
        "amqp:not-allowed",
        "the outcome must be accepted, rejected, released or modified",
    )
}

/// Translates the engine's decision, with details from `state`. Returns `None` if it is not
/// terminal.
#[inline]
fn outcome(decision: Decision, state: Option<&DeliveryState<'_>>) -> Option<Outcome> {
    match (decision, state) {
        (Decision::Accepted, _) => Some(Outcome::Acknowledge),
        (Decision::Released, _) => Some(Outcome::returned(ReturnCause::Released)),
        (Decision::Rejected, Some(state @ DeliveryState::Rejected(_)))
        | (Decision::Modified { .. }, Some(state @ DeliveryState::Modified(_))) => {
            outcome_of(state)
        }
        (Decision::Rejected, _) => Some(Outcome::Reject {
            detail: String::new(),
        }),
        (
            Decision::Modified {
                delivery_failed,
                undeliverable_here,
            },
            _,
        ) => Some(modified(delivery_failed, undeliverable_here, Bytes::new())),
        _ => None,
    }
}

/// Translates a delivery state. Returns `None` unless it is one of the four standard outcomes.
pub(super) fn outcome_of(state: &DeliveryState<'_>) -> Option<Outcome> {
    Some(match state {
        DeliveryState::Accepted => Outcome::Acknowledge,
        DeliveryState::Released => Outcome::returned(ReturnCause::Released),

        DeliveryState::Rejected(rejected) => {
            let mut detail =
                rejected
                    .error
                    .map_or(String::new(), |error| match error.description {
                        Some(description) => format!("{}: {description}", error.condition),
                        None => error.condition.into(),
                    });
            detail.truncate(detail.floor_char_boundary(DETAIL_BYTES));
            Outcome::Reject { detail }
        }

        DeliveryState::Modified(state) => {
            let mut annotations = Vec::new();
            if let Some(map) = state.message_annotations.filter(|map| !map.is_empty()) {
                codec::put_map(&mut annotations, &map);
            }
            modified(
                state.delivery_failed,
                state.undeliverable_here,
                annotations.into(),
            )
        }
        _ => return None,
    })
}

fn modified(delivery_failed: bool, undeliverable_here: bool, annotations: Bytes) -> Outcome {
    let annotations = packhorse_content::replay::without_marks(annotations);
    let cause = if delivery_failed {
        ReturnCause::Failed
    } else {
        ReturnCause::Interrupted
    };
    Outcome::Return {
        cause,
        undeliverable_here,
        annotations,
    }
}
