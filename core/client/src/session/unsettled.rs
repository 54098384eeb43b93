//! The deliveries of one consumer that have reached the application and are not settled.

use super::context::{Context, RequestId};
use super::{Error, Reply};
use crate::Verdict;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use packhorse_amqp10::codec::{DeliveryState, TransactionalState};
use packhorse_amqp10::engine::LinkId;

/// What becomes of a received message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The broker removes it.
    Accept,
    /// It returns to its queue as if it had not been delivered.
    Release,
    /// It returns to its queue.
    Modify {
        /// It is flagged as redelivered, and the attempt counts toward the delivery limit.
        failed: bool,
        /// This consumer does not get it again.
        undeliverable_here: bool,
    },
    /// The broker dead-letters it with this reason.
    Reject(String),
}

impl Outcome {
    /// Returns the message to its queue as a failed attempt.
    pub const RETRY: Outcome = Outcome::Modify {
        failed: true,
        undeliverable_here: false,
    };

    fn state(&self) -> DeliveryState<'_> {
        let verdict = match *self {
            Outcome::Accept => Verdict::Accept,
            Outcome::Release => Verdict::Release,
            Outcome::Modify {
                failed,
                undeliverable_here,
            } => Verdict::Modify {
                failed,
                undeliverable_here,
            },
            Outcome::Reject(ref description) => Verdict::Reject {
                condition: "amqp:precondition-failed",
                description,
            },
        };
        verdict.state()
    }
}

struct Seen {
    serial: u64,
    id: u32,
    /// An outcome that waits for a commit, or for the last frame of a streamed body.
    outcome: Option<Outcome>,
}

#[derive(Default)]
pub(super) struct Unsettled {
    /// In the order of delivery.
    seen: VecDeque<Seen>,
    /// Settlements that the broker is to confirm, by delivery-id.
    confirms: BTreeMap<u32, RequestId>,
}

impl Unsettled {
    pub(super) fn len(&self) -> usize {
        self.seen.len()
    }

    pub(super) fn awaits_confirms(&self) -> bool {
        !self.confirms.is_empty()
    }

    /// Returns whether the newest delivery has an outcome that is not sent.
    pub(super) fn has_deferred_outcome(&self) -> bool {
        self.seen.back().is_some_and(|seen| seen.outcome.is_some())
    }

    pub(super) fn awaits(&self, request: RequestId) -> bool {
        self.confirms.values().any(|awaited| *awaited == request)
    }

    pub(super) fn push(&mut self, serial: u64, id: u32) {
        self.seen.push_back(Seen {
            serial,
            id,
            outcome: None,
        });
    }

    pub(super) fn find(&self, serial: u64) -> Option<usize> {
        match self.seen.front() {
            Some(oldest) if oldest.serial == serial => Some(0),
            _ => self
                .seen
                .binary_search_by_key(&serial, |seen| seen.serial)
                .ok(),
        }
    }

    /// Records the outcome of a delivery. Returns false if it already has one.
    pub(super) fn decide(
        &mut self,
        serial: u64,
        outcome: Outcome,
        confirm: Option<RequestId>,
    ) -> bool {
        let Some(index) = self.find(serial) else {
            return false;
        };
        let seen = &mut self.seen[index];
        if seen.outcome.is_some() {
            return false;
        }

        seen.outcome = Some(outcome);
        if let Some(request) = confirm {
            self.confirms.insert(seen.id, request);
        }
        true
    }

    /// Sends the outcome of the delivery at `index`, if it has one.
    pub(super) fn send(&mut self, cx: &mut Context, link: LinkId, index: usize) {
        let Seen {
            id,
            outcome: Some(outcome),
            ..
        } = &self.seen[index]
        else {
            return;
        };

        // A delivery stays unsettled if the broker is to confirm its outcome.
        let id = *id;
        let settled = !self.confirms.contains_key(&id);
        let result = cx
            .engine()
            .settle_incoming(link, id, Some(&outcome.state()), settled);
        if result != Ok(true) {
            cx.finish_all(self.confirms.remove(&id), &Err(Error::stale()));
        }
        self.seen.remove(index);
    }

    /// Gives `outcome` to all deliveries that have none, and sends all but the one that is still
    /// `arriving`.
    pub(super) fn send_all(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        outcome: &Outcome,
        arriving: Option<u64>,
    ) {
        while let Some(seen) = self.seen.front_mut() {
            seen.outcome.get_or_insert_with(|| outcome.clone());
            if arriving == Some(seen.serial) {
                break;
            }
            self.send(cx, link, 0);
        }
    }

    /// Settles the oldest `count` deliveries in a transaction.
    pub(super) fn enlist(&mut self, cx: &mut Context, link: LinkId, txn_id: &[u8], count: usize) {
        for Seen { id, outcome, .. } in self.seen.drain(..count) {
            let outcome = outcome.unwrap_or(Outcome::Accept);
            let outcome = outcome.state().outcome();
            let state = DeliveryState::Transactional(TransactionalState { txn_id, outcome });
            let _ = cx.engine().settle_incoming(link, id, Some(&state), true);
        }
    }

    /// Forgets the outcomes that were chosen in a transaction which will not commit.
    pub(super) fn forget_outcomes(&mut self) {
        for seen in &mut self.seen {
            seen.outcome = None;
        }
    }

    pub(super) fn on_confirmed(&mut self, cx: &mut Context, id: u32) {
        cx.finish_all(self.confirms.remove(&id), &Ok(Reply::Done));
    }

    /// Forgets all deliveries, which the broker has taken back.
    pub(super) fn clear(&mut self, cx: &mut Context, cause: &Error) {
        self.seen.clear();
        cx.finish_all(
            core::mem::take(&mut self.confirms).into_values(),
            &Err(cause.in_doubt("acknowledgement")),
        );
    }
}
