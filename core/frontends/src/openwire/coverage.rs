//! Finds the deliveries that an ack covers.
//!
//! An ack names the first and the last message that the application has received, and their count.
//! Usually that is a range in dispatch order. But two options, which the protocol does not reveal,
//! reorder messages in the client:
//!
//! - With `messagePrioritySupported`, a message can overtake those of a lower priority.
//! - With `nonBlockingRedelivery`, any message can overtake one that was rolled back.
//!
//! So an ack covers only the deliveries that it includes in every such order. Those that it may
//! include are *candidates*. They stay with the consumer until the counts or a later ack decide.

use super::deliveries::{self, Deliveries, Delivery, Position, State};
use packhorse_openwire::{AckKind, MessageAck};
use std::ops::RangeInclusive;

/// Old copies are first within their priority, so the application soon gets past them. Without a
/// limit, a consumer with a steady backlog would collect candidates for ever.
const MAX_DISTRUSTED_ACKS: u8 = 100;

/// An ack in terms of the consumer's deliveries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    kind: AckKind,
    /// `None` if the ack names no first message, or one that the consumer does not hold.
    pub(super) first: Option<Position>,
    pub(super) last: Position,
    count: usize,
}

impl Span {
    /// Returns `None` if the consumer does not hold the ack's last message.
    #[inline]
    pub(super) fn of(deliveries: &Deliveries, ack: &MessageAck<'_>) -> Option<Span> {
        let last = deliveries.find(ack.last_message_id.as_ref()?)?;
        let mut span = Span {
            kind: ack.kind,
            first: Some(last),
            last,
            count: 1,
        };

        let is_single = match (ack.kind, ack.first_message_id) {
            (AckKind::Individual, _) => true,
            (AckKind::Expired | AckKind::Poison, None) => ack.message_count <= 1,
            (_, None) => ack.message_count == 1,
            (_, first) => first == ack.last_message_id,
        };
        if is_single {
            return Some(span);
        }

        span.first = ack.first_message_id.and_then(|id| deliveries.find(&id));
        span.count = match ack.message_count {
            ..=0 => deliveries.iter(span.range()).len(),
            count => count as usize,
        };
        Some(span)
    }

    /// Returns the sequence numbers between the two ends.
    #[inline]
    pub(super) fn range(&self) -> RangeInclusive<i64> {
        let first = self.first.map_or(i64::MIN, |first| first.sequence);
        let last = self.last.sequence;
        first.min(last)..=first.max(last)
    }

    #[inline]
    fn is_single(&self) -> bool {
        self.first == Some(self.last)
    }

    fn is_reversed(&self) -> bool {
        *self.range().end() != self.last.sequence
    }

    fn names(&self, delivery: &Delivery) -> bool {
        delivery.position() == self.last || Some(delivery.position()) == self.first
    }

    /// Returns whether a transaction may acknowledge the whole range. A client that reorders
    /// messages acknowledges them individually in transactions, so anything else is an error.
    ///
    /// The count can include messages that the consumer does not hold. After a suspended branch
    /// they are committed already, but after a failover they are copies from the old socket.
    #[inline]
    pub(super) fn can_commit(&self, deliveries: &Deliveries, has_reconnected: bool) -> bool {
        if self.is_single() {
            return true;
        }

        let held = deliveries.iter(self.range()).len();
        let counts_others = self.first.is_none() || held < self.count;
        if has_reconnected && counts_others {
            return false;
        }
        !self.is_reversed() && held <= self.count
    }
}

/// The deliveries that an ack certainly covers.
#[derive(Debug)]
pub(super) enum Covered {
    Range(RangeInclusive<i64>),
    /// Sequence numbers in ascending order.
    Listed(Vec<i64>),
}

impl Covered {
    fn all_that(deliveries: &Deliveries, is_covered: impl Fn(&Delivery) -> bool) -> Covered {
        let all = deliveries.iter(deliveries::ALL);
        let covered = all.filter(|delivery| is_covered(delivery));
        Covered::Listed(covered.map(|delivery| delivery.sequence).collect())
    }

    /// As [`Deliveries::update`], for the covered deliveries.
    #[inline]
    pub(super) fn update(
        &self,
        deliveries: &mut Deliveries,
        mut next: impl FnMut(Delivery) -> Option<State>,
    ) {
        let range = match self {
            Covered::Range(range) => range.clone(),
            Covered::Listed(_) => deliveries::ALL,
        };
        deliveries.update(range, |delivery| {
            if let Covered::Listed(list) = self
                && list.binary_search(&delivery.sequence).is_err()
            {
                return Some(delivery.state);
            }
            next(delivery)
        });
    }
}

/// What the order of deliveries says about one of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Membership {
    Included,
    Candidate,
    Excluded,
}

/// What a consumer's earlier acks have left open or revealed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Coverage {
    /// The application has acknowledged this many of the deliveries with `may_be_acked`.
    unidentified: usize,
    /// The client does not redeliver rolled-back messages in dispatch order.
    reorders_redeliveries: bool,
    /// For this many further acks, copies from the client's old socket may inflate a count.
    distrusted_acks: u8,
}

impl Coverage {
    pub(super) fn on_reconnected(&mut self) {
        self.distrusted_acks = MAX_DISTRUSTED_ACKS;
    }

    pub(super) fn unidentified(&self) -> usize {
        self.unidentified
    }

    /// Returns what an ack outside a transaction covers, and marks its remaining candidates.
    #[inline]
    pub(super) fn resolve(&mut self, deliveries: &mut Deliveries, span: &Span) -> Covered {
        if span.kind == AckKind::Redelivered {
            self.note_order(deliveries, span);
        }

        self.distrusted_acks = self.distrusted_acks.saturating_sub(1);

        let decides_earlier_acks = span.kind == AckKind::Standard && self.unidentified > 0;
        let is_exact = span.is_single() || self.is_whole_range(deliveries, span);
        if is_exact && !decides_earlier_acks {
            // An application that has caught up is past any old copies.
            if self.distrusted_acks > 0 && deliveries.iter(deliveries::ALL).len() == span.count {
                self.distrusted_acks = 0;
            }
            return Covered::Range(span.range());
        }
        self.resolve_reordered(deliveries, span)
    }

    fn is_whole_range(&self, deliveries: &Deliveries, span: &Span) -> bool {
        let mut range = deliveries.iter(span.range());
        range.len() == span.count
            && range.all(|delivery| {
                delivery.position().precedes(span.last) && self.keeps_order(delivery)
            })
    }

    fn keeps_order(&self, delivery: &Delivery) -> bool {
        !(self.reorders_redeliveries && delivery.may_be_rolled_back)
    }

    /// Notes whether the ack's first message has overtaken a redelivery.
    fn note_order(&mut self, deliveries: &Deliveries, span: &Span) {
        let Some(first) = span.first else {
            return;
        };

        let mut earlier = deliveries.iter(i64::MIN..=first.sequence - 1);
        self.reorders_redeliveries |= earlier.any(|delivery| {
            delivery.state.is_redelivered()
                && !delivery.may_be_acked
                && delivery.position().precedes(first)
        });
    }

    #[cold]
    fn resolve_reordered(&mut self, deliveries: &mut Deliveries, span: &Span) -> Covered {
        // A transaction that has just rolled back has named its deliveries.
        let is_standard = span.kind == AckKind::Standard;
        let is_rolled_back = |delivery: &Delivery| delivery.state.is_rolled_back();
        if !is_standard && deliveries.count_that(is_rolled_back) == span.count {
            return Covered::all_that(deliveries, is_rolled_back);
        }

        self.note_order(deliveries, span);
        if self.has_skipped(deliveries, span) {
            self.reorders_redeliveries = true;
        }

        let membership = self.membership(deliveries, span);
        if self.has_skipped(deliveries, span) {
            // No order explains the count. For example, a dups-ok topic listener has thrown.
            Covered::all_that(deliveries, |delivery| {
                membership(delivery) == Membership::Included
            })
            .update(deliveries, |delivery| Some(delivery.state.possibly_seen()));
            return Covered::all_that(deliveries, |delivery| span.names(delivery));
        }

        let included =
            deliveries.count_that(|delivery| membership(delivery) == Membership::Included);
        let candidates =
            deliveries.count_that(|delivery| membership(delivery) == Membership::Candidate);
        let mut expected = span.count;
        if is_standard {
            expected += std::mem::take(&mut self.unidentified);
        }
        let missing = expected.saturating_sub(included);

        // Otherwise the count includes messages that the consumer does not hold.
        let trusts_count = span.first.is_some() && missing <= candidates;
        if trusts_count && missing == candidates && self.distrusted_acks == 0 {
            return Covered::all_that(deliveries, |delivery| {
                membership(delivery) != Membership::Excluded
            });
        }

        let covered = Covered::all_that(deliveries, |delivery| {
            membership(delivery) == Membership::Included
        });
        for delivery in deliveries.iter_mut() {
            let is_open = missing > 0 && membership(delivery) == Membership::Candidate;
            if is_standard {
                delivery.may_be_acked = is_open;
            } else {
                delivery.may_be_rolled_back |= is_open;
            }
        }

        match span.kind {
            AckKind::Standard if trusts_count => self.unidentified = missing,
            // The client has dropped some candidates, so later messages overtake them.
            AckKind::Poison if missing > 0 => self.reorders_redeliveries = true,
            _ => {}
        }
        covered
    }

    /// Returns whether the order includes more deliveries than the ack counts.
    fn has_skipped(&self, deliveries: &Deliveries, span: &Span) -> bool {
        let membership = self.membership(deliveries, span);
        let is_newly_included = |delivery: &Delivery| {
            membership(delivery) == Membership::Included && !delivery.may_be_acked
        };
        deliveries.count_that(is_newly_included) > span.count
    }

    /// Returns a function that tells whether a delivery belongs to the ack, or to an earlier
    /// standard ack if this is one too.
    fn membership(
        self,
        deliveries: &Deliveries,
        span: &Span,
    ) -> impl Fn(&Delivery) -> Membership + use<> {
        let span = *span;
        let last_keeps_order = deliveries
            .get(span.last.sequence)
            .is_some_and(|last| self.keeps_order(last));

        move |delivery| {
            let position = delivery.position();
            let precedes_first = span.first.is_some_and(|first| position.precedes(first));
            let may_belong_to_other_kind = delivery.may_be_acked && span.kind != AckKind::Standard;

            if span.names(delivery) {
                Membership::Included
            } else if let State::Enlisted(_) = delivery.state {
                Membership::Excluded
            } else if !self.keeps_order(delivery) || may_belong_to_other_kind {
                Membership::Candidate
            } else if precedes_first && !delivery.may_be_acked {
                Membership::Excluded
            } else if precedes_first || position.precedes(span.last) {
                Membership::Included
            } else if last_keeps_order && span.last.precedes(position) {
                Membership::Excluded
            } else {
                Membership::Candidate
            }
        }
    }
}
