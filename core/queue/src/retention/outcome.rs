//! How a retained message left its queue, and who made it leave (`docs/formats/retention.md`).

use crate::discard::DiscardReason;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use bytes::Bytes;
use packhorse_model::{Overlay, Reason};

/// How a message has left its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutcomeKind {
    /// A consumer acknowledged it.
    Acknowledged,
    /// It went to a dead-letter queue, an expiry queue or a dead-letter exchange.
    DeadLettered(Reason),
    /// An operator moved it to another queue.
    Moved,
    /// A bridge passed it to another broker.
    Forwarded,
    /// It was removed without going anywhere.
    Discarded(DiscardReason),
}

impl OutcomeKind {
    /// Returns the stable code for the API.
    pub fn as_str(self) -> &'static str {
        match self {
            OutcomeKind::Acknowledged => "acknowledged",
            OutcomeKind::DeadLettered(_) => "dead-lettered",
            OutcomeKind::Moved => "moved",
            OutcomeKind::Forwarded => "forwarded",
            OutcomeKind::Discarded(reason) => reason.as_str(),
        }
    }

    /// Returns the stored number.
    fn number(self) -> u8 {
        match self {
            OutcomeKind::Acknowledged => 1,
            OutcomeKind::Moved => 2,
            OutcomeKind::Forwarded => 3,
            OutcomeKind::DeadLettered(reason) => 32 + reason as u8,
            OutcomeKind::Discarded(reason) => 64 + reason as u8,
        }
    }

    fn from_number(number: u8) -> Option<OutcomeKind> {
        [
            OutcomeKind::Acknowledged,
            OutcomeKind::Moved,
            OutcomeKind::Forwarded,
        ]
        .into_iter()
        .chain(Reason::ALL.iter().copied().map(OutcomeKind::DeadLettered))
        .chain(DiscardReason::ALL.map(OutcomeKind::Discarded))
        .find(|kind| kind.number() == number)
    }
}

/// What is recorded with a retained message. A text that does not apply is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedOutcome {
    /// How the message left.
    pub kind: OutcomeKind,
    /// The user of the consumer, or the operator.
    pub user: String,
    /// The consumer or the bridge.
    pub consumer: String,
    /// The queue that the message went to.
    pub target: String,
}

impl RetainedOutcome {
    /// Returns the stored form, in which each text is cut to 255 bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![self.kind.number()];
        for text in [&self.user, &self.consumer, &self.target] {
            let length = text.floor_char_boundary(u8::MAX.into());
            out.push(length as u8);
            out.extend_from_slice(&text.as_bytes()[..length]);
        }
        out.into()
    }

    /// Decodes the outcome at the start of `bytes`, and returns it with its length.
    pub fn decode(bytes: &[u8]) -> Option<(RetainedOutcome, usize)> {
        let (&number, mut rest) = bytes.split_first()?;
        let mut text = || {
            let length = usize::from(*rest.split_off_first()?);
            core::str::from_utf8(rest.split_off(..length)?)
                .ok()
                .map(String::from)
        };

        let outcome = RetainedOutcome {
            kind: OutcomeKind::from_number(number)?,
            user: text()?,
            consumer: text()?,
            target: text()?,
        };
        Some((outcome, bytes.len() - rest.len()))
    }

    /// Returns the overlay of a retained copy: the message's own, with the encoded `outcome` before
    /// its annotations.
    pub fn attach(outcome: Bytes, own: Option<&Overlay>) -> Overlay {
        let mut overlay = own.cloned().unwrap_or_default();
        overlay.dead_letter.take_if(|letter| letter.leaving);
        overlay.annotations = if overlay.annotations.is_empty() {
            outcome
        } else {
            [outcome, overlay.annotations].concat().into()
        };
        overlay
    }

    /// Reverses [`RetainedOutcome::attach`]. If a repair has lost the outcome, the message counts
    /// as [`DiscardReason::Missing`].
    pub fn detach(overlay: &mut Overlay) -> RetainedOutcome {
        let Some((outcome, length)) = RetainedOutcome::decode(&overlay.annotations) else {
            overlay.annotations.clear();
            return Actor::NOBODY.outcome(OutcomeKind::Discarded(DiscardReason::Missing));
        };

        overlay.annotations = overlay.annotations.slice(length..);
        outcome
    }
}

/// A consumer, a bridge or an operator, as outcomes name them. The default is nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actor(Option<Arc<Acknowledgement>>);

/// The outcome of the messages that an actor acknowledges, encoded once for all of them.
#[derive(Debug, PartialEq, Eq)]
struct Acknowledgement {
    outcome: RetainedOutcome,
    encoded: Bytes,
}

impl Actor {
    pub(crate) const NOBODY: Actor = Actor(None);

    /// Returns a consumer, or with an empty `consumer` an operator.
    pub fn new(user: &str, consumer: &str) -> Actor {
        Actor::with_kind(OutcomeKind::Acknowledged, user, consumer)
    }

    /// Returns a bridge. What it acknowledges counts as forwarded.
    pub fn bridge(user: &str, name: &str) -> Actor {
        Actor::with_kind(OutcomeKind::Forwarded, user, name)
    }

    pub(crate) fn with_kind(kind: OutcomeKind, user: &str, consumer: &str) -> Actor {
        let outcome = RetainedOutcome {
            kind,
            user: user.into(),
            consumer: consumer.into(),
            target: String::new(),
        };
        let encoded = outcome.encode();
        Actor(Some(Arc::new(Acknowledgement { outcome, encoded })))
    }

    /// Returns the user's name, which may be empty.
    pub fn user(&self) -> &str {
        self.0.as_ref().map_or("", |actor| &actor.outcome.user)
    }

    /// Returns the name of the consumer or bridge, which may be empty.
    pub fn consumer(&self) -> &str {
        self.0.as_ref().map_or("", |actor| &actor.outcome.consumer)
    }

    /// Returns an outcome that this actor has caused, without a target.
    pub fn outcome(&self, kind: OutcomeKind) -> RetainedOutcome {
        RetainedOutcome {
            kind,
            user: self.user().into(),
            consumer: self.consumer().into(),
            target: String::new(),
        }
    }

    /// Returns the encoded outcome of a message that this actor acknowledges.
    pub(crate) fn acknowledgement(&self) -> Bytes {
        match &self.0 {
            Some(actor) => actor.encoded.clone(),
            None => self.outcome(OutcomeKind::Acknowledged).encode(),
        }
    }
}
