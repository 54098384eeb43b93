//! The unsettled deliveries of a session, and what the peer's dispositions do to them.
//!
//! The cost of a disposition depends on the number of unsettled deliveries, never on the width of
//! its range.

use alloc::format;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::LinkId;
use super::deliveries::Deliveries;
use super::event::{Decision, DeliveryOutcome, Fault};
use super::link::Links;
use super::serial::Serial;
use super::tags::{self, HighestTags, Tag, Tags};
use crate::codec::{DeliveryState, Role, Source};

/// An unsettled delivery that we sent.
#[derive(Debug)]
struct OutDelivery {
    link: LinkId,
    link_token: u64,
    token: u64,
    /// The first terminal state that the peer gave it, which is final.
    decided: Option<Decision>,
}

/// An unsettled delivery that we received.
#[derive(Debug)]
struct InDelivery {
    link: LinkId,
    link_token: u64,
    token: u64,
    tag: Tag,
    /// Valid while the tags are indexed.
    tag_hash: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Unsettled {
    outgoing: Deliveries<OutDelivery>,
    incoming: Deliveries<InDelivery>,
    /// The tags of all of `incoming`, or of none. The index is built when a tag has to be looked
    /// up, and maintained until all deliveries are settled.
    tags: Tags,
}

impl Unsettled {
    /// Returns the number of deliveries for which we have this role.
    pub(crate) fn len(&self, role: Role) -> usize {
        match role {
            Role::Sender => self.outgoing.len(),
            Role::Receiver => self.incoming.len(),
        }
    }

    #[inline]
    pub(crate) fn add_outgoing(&mut self, id: Serial, link: LinkId, link_token: u64, token: u64) {
        self.outgoing.insert(
            id,
            OutDelivery {
                link,
                link_token,
                token,
                decided: None,
            },
        );
    }

    /// Removes a delivery that we sent, and returns its link.
    pub(crate) fn remove_outgoing(&mut self, id: Serial) -> Option<LinkId> {
        self.outgoing.remove(id).map(|delivery| delivery.link)
    }

    /// Removes a delivery that we sent, and returns its token.
    pub(crate) fn forget_outgoing(&mut self, id: Serial) -> Option<u64> {
        self.outgoing.remove(id).map(|delivery| delivery.token)
    }

    /// Returns the ids of the deliveries that we sent on a link, oldest first.
    pub(crate) fn outgoing_ids(&mut self, link: LinkId) -> Vec<u32> {
        let mut ids = Vec::new();
        self.outgoing.retain(|id, delivery| {
            if delivery.link == link {
                ids.push(id.0);
            }
            true
        });

        // Ids wrap, so they are ordered by their signed distance from any one of them.
        if let Some(&origin) = ids.first() {
            ids.sort_unstable_by_key(|id| id.wrapping_sub(origin).cast_signed());
        }
        ids
    }

    /// Checks that no unsettled delivery has this id, or this tag on the same link. `highest`
    /// belongs to the link. Returns the hash of the tag if the tags are indexed.
    #[inline(always)]
    pub(crate) fn check_unique(
        &mut self,
        id: Serial,
        link: LinkId,
        tag: Tag,
        highest: &mut HighestTags,
        seed: u64,
    ) -> Result<Option<u32>, Fault> {
        if self.incoming.get(id).is_some() {
            return Err(Fault::invalid(format!("delivery-id {} is in use", id.0)));
        }

        let is_highest = highest.record(&tag);
        if !self.is_indexed() {
            if is_highest || self.incoming.len() == 0 {
                return Ok(None);
            }
            self.index_tags(seed);
        }
        self.check_in_index(link, tag, seed).map(Some)
    }

    fn is_indexed(&self) -> bool {
        self.tags.len() > 0
    }

    /// Builds the index of tags. This happens at most once in the life of a delivery.
    #[inline(never)]
    fn index_tags(&mut self, seed: u64) {
        self.incoming.retain(|id, delivery| {
            delivery.tag_hash = tags::hash(seed, delivery.link.index, delivery.tag.bytes());
            self.tags.insert(delivery.tag_hash, id);
            true
        });
    }

    /// Checks that the index does not have this tag on this link. Returns the hash of the tag.
    #[inline(never)]
    fn check_in_index(&self, link: LinkId, tag: Tag, seed: u64) -> Result<u32, Fault> {
        let hash = tags::hash(seed, link.index, tag.bytes());
        let same = |id| {
            self.incoming
                .get(id)
                .is_some_and(|other| other.link == link && other.tag.bytes() == tag.bytes())
        };
        if self.tags.find(hash, same).is_some() {
            return Err(Fault::not_allowed(
                "delivery-tag is already in use by an unsettled delivery",
            ));
        }
        Ok(hash)
    }

    /// Adds a delivery that has passed [`Self::check_unique`].
    #[inline(always)]
    pub(crate) fn add_incoming(
        &mut self,
        id: Serial,
        link: LinkId,
        link_token: u64,
        tag: Tag,
        tag_hash: Option<u32>,
    ) {
        debug_assert_eq!(tag_hash.is_some(), self.is_indexed());
        if let Some(hash) = tag_hash {
            debug_assert_eq!(
                self.tags.len(),
                self.incoming.len(),
                "a tag for each delivery"
            );
            self.tags.insert(hash, id);
        }

        self.incoming.insert(
            id,
            InDelivery {
                link,
                link_token,
                token: 0,
                tag,
                tag_hash: tag_hash.unwrap_or(0),
            },
        );
    }

    #[inline]
    pub(crate) fn has_incoming(&self, link: LinkId, id: Serial) -> bool {
        self.incoming
            .get(id)
            .is_some_and(|delivery| delivery.link == link)
    }

    pub(crate) fn set_incoming_token(&mut self, link: LinkId, id: Serial, token: u64) {
        if let Some(delivery) = self
            .incoming
            .get_mut(id)
            .filter(|delivery| delivery.link == link)
        {
            delivery.token = token;
        }
    }

    #[inline]
    pub(crate) fn remove_incoming(&mut self, id: Serial) {
        if let Some(delivery) = self.incoming.remove(id)
            && self.is_indexed()
        {
            self.tags.remove(delivery.tag_hash, id);
        }
    }

    /// Removes all deliveries of a link.
    pub(crate) fn remove_link(&mut self, link: LinkId) {
        self.outgoing.retain(|_, delivery| delivery.link != link);
        self.incoming.retain(|id, delivery| {
            if delivery.link == link {
                self.tags.remove(delivery.tag_hash, id);
            }
            delivery.link != link
        });
    }

    /// Applies the receiver's disposition to deliveries that we sent, and appends their outcomes.
    ///
    /// `inner` is `decision`, or the outcome inside a transactional state. Returns a link whose
    /// source forbids it.
    pub(crate) fn on_outcome(
        &mut self,
        ids: RangeInclusive<Serial>,
        settled: bool,
        decision: Decision,
        inner: Decision,
        links: &Links,
        outcomes: &mut Vec<DeliveryOutcome>,
    ) -> Option<LinkId> {
        let (first, last) = ids.into_inner();
        let mut forbidden = None;
        // The closure returns whether the delivery stays unsettled.
        self.outgoing.visit(first, last, |delivery_id, delivery| {
            let terms = links
                .get(delivery.link)
                .map(|link| link.outcomes())
                .unwrap_or_default();
            if !terms.allow(inner) {
                // Only one link is reported per disposition. A later disposition reports the next.
                forbidden = forbidden.or(Some(delivery.link));
                return true;
            }

            let outcome = |state, repeated| DeliveryOutcome {
                link: delivery.link,
                link_token: delivery.link_token,
                token: delivery.token,
                delivery_id: delivery_id.0,
                state,
                settled,
                repeated,
            };
            if settled {
                //= amqp10 3.5.3 (settled without an outcome: the default outcome)
                outcomes.push(match (delivery.decided, decision) {
                    (Some(decided), _) => outcome(decided, true),
                    (None, Decision::None | Decision::Received) => outcome(terms.default, false),
                    (None, state) => outcome(state, false),
                });
                return false;
            }

            match decision {
                // Provisional until the transaction ends.
                Decision::Transactional => outcomes.push(outcome(decision, false)),
                state if delivery.decided.is_none() => {
                    outcomes.push(outcome(state, false));
                    delivery.decided = Some(state);
                }
                // A terminal state is final.
                _ => {}
            }
            true
        });
        forbidden
    }

    /// Removes received deliveries that their sender has settled, and appends their outcomes.
    pub(crate) fn on_sender_settled(
        &mut self,
        ids: RangeInclusive<Serial>,
        state: Decision,
        outcomes: &mut Vec<DeliveryOutcome>,
    ) {
        let (first, last) = ids.into_inner();
        self.incoming.visit(first, last, |id, delivery| {
            outcomes.push(DeliveryOutcome {
                link: delivery.link,
                link_token: delivery.link_token,
                token: delivery.token,
                delivery_id: id.0,
                state,
                settled: true,
                repeated: false,
            });
            self.tags.remove(delivery.tag_hash, id);
            false
        });
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        if self.outgoing.len() == 0 {
            self.outgoing = Deliveries::default();
        }
        if self.incoming.len() == 0 {
            self.incoming = Deliveries::default();
            self.tags = Tags::default();
        }
    }
}

/// The default and allowed outcomes of a sending link's source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcomes {
    /// The outcome of deliveries that are settled without a state.
    default: Decision,
    /// One bit for each allowed outcome. 0 allows all.
    allowed: u8,
}

impl Default for Outcomes {
    fn default() -> Self {
        Self {
            default: Decision::Released,
            allowed: 0,
        }
    }
}

impl Outcomes {
    pub(crate) fn of(source: &Source<'_>) -> Self {
        let default = source
            .default_outcome
            .map_or(Decision::Released, |outcome| {
                decision_of(Some(&outcome.into()))
            });

        let mut allowed = 0;
        for symbol in source.outcomes.iter() {
            allowed |= match symbol {
                "amqp:accepted:list" => bit(Decision::Accepted),
                "amqp:rejected:list" => bit(Decision::Rejected),
                "amqp:released:list" => bit(Decision::Released),
                "amqp:modified:list" => bit(MODIFIED),
                "amqp:declared:list" => bit(Decision::Declared),
                // A list with only unknown outcomes must still forbid the known ones.
                _ => 1 << 7,
            };
        }
        Self { default, allowed }
    }

    fn allow(self, decision: Decision) -> bool {
        let bit = bit(decision);
        let allows_all = self.allowed == 0;
        let is_exempt = bit == 0;
        allows_all || is_exempt || self.allowed & bit != 0
    }
}

const MODIFIED: Decision = Decision::Modified {
    delivery_failed: false,
    undeliverable_here: false,
};

/// Returns a decision's bit in [`Outcomes::allowed`], or 0 if a source cannot forbid it.
fn bit(decision: Decision) -> u8 {
    match decision {
        Decision::Accepted => 1,
        Decision::Rejected => 2,
        Decision::Released => 4,
        Decision::Modified { .. } => 8,
        Decision::Declared => 16,
        Decision::None | Decision::Received | Decision::Transactional | Decision::Other => 0,
    }
}

/// Returns the kind of a delivery state, without its fields.
pub(crate) fn decision_of(state: Option<&DeliveryState<'_>>) -> Decision {
    match state {
        None => Decision::None,
        Some(DeliveryState::Received(_)) => Decision::Received,
        Some(DeliveryState::Accepted) => Decision::Accepted,
        Some(DeliveryState::Rejected(_)) => Decision::Rejected,
        Some(DeliveryState::Released) => Decision::Released,
        Some(DeliveryState::Modified(modified)) => Decision::Modified {
            delivery_failed: modified.delivery_failed,
            undeliverable_here: modified.undeliverable_here,
        },
        Some(DeliveryState::Declared(_)) => Decision::Declared,
        Some(DeliveryState::Transactional(_)) => Decision::Transactional,
        Some(DeliveryState::Other(_)) => Decision::Other,
    }
}
