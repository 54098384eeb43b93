//! The rounds that this shard has begun, from their first copy to their release.
//!
//! The copies of topics and the routed messages of one turn form separate rounds, because their
//! records are in different batches.

use super::draft::{Draft, OfferOrder, Offered};
use super::record::{Placeholders, write_routed};
use super::refusing::RefusingTargets;
use super::{SharedBody, is_recorded};
use crate::context::Context;
use crate::mail::{Body, CopySource, Due, Payload, RoundId, RoutedSend, Vote};
use packhorse_model::{DuplicateId, Head, Overlay, QueueId, ShardId, SortedMap, SortedSet};
use std::collections::VecDeque;

/// Memory of the topics' unanswered rounds above which no further message fans out.
const TOPIC_WINDOW_BYTES: u64 = 8 << 20;

/// The latest round that has a message of some producer. The default is no round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastRound(u64);

/// One copy of a topic's message, for a queue of another shard.
pub(crate) struct TopicCopy<'a> {
    pub(crate) to: QueueId,
    /// Identifies the message, so that consecutive copies of it share one body in the round.
    pub(crate) serial: u64,
    /// The head of the message, before the target's settings apply.
    pub(crate) head: Head,
    pub(crate) payload: &'a Payload<'a>,
    /// Whether the target's default delay and time to live apply.
    pub(crate) applies_defaults: bool,
    pub(crate) overlay: Option<&'a Overlay>,
}

#[derive(Debug)]
struct TopicDraft {
    draft: Draft,
    placeholders: Placeholders,
    /// The serial number of the latest message.
    last_serial: Option<u64>,
}

#[derive(Debug)]
struct TopicRound {
    offered: Offered,
    placeholders: Placeholders,
}

#[derive(Debug)]
struct RoutedRound {
    offered: Offered,
    order: OfferOrder,
    votes: Vec<Vote>,
}

/// The publishing shard's side of all rounds.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The number of rounds so far.
    count: u64,

    topic_draft: Option<TopicDraft>,
    /// The topics' rounds that lack votes, and their memory.
    topic_rounds: SortedMap<RoundId, TopicRound>,
    topic_bytes: u64,

    routed_draft: Option<Draft>,
    /// The routed rounds that are not written yet, oldest first. They are written in this order, so
    /// that a crash leaves no gap among a producer's messages.
    voting: VecDeque<RoutedRound>,
    /// The routed rounds whose record is not durable yet, oldest first.
    written: VecDeque<Offered>,
    /// The memory of `voting` and `written`.
    routed_bytes: u64,
    /// The duplicate ids in all unfinished routed rounds.
    routed_ids: SortedSet<DuplicateId>,
    refusing: RefusingTargets,
    /// The numbers of the latest routed round that has begun, and of the latest that has finished.
    last_begun: u64,
    last_finished: u64,
    /// Mail that waits for the routed round with this number to finish.
    waiters: VecDeque<(u64, Due)>,
}

impl Rounds {
    /// Returns whether a topic may fan out another message now.
    #[inline]
    pub(crate) fn accepts_topic_copies(&self) -> bool {
        let open = self.topic_draft.as_ref();
        self.topic_bytes + open.map_or(0, |open| open.draft.bytes()) < TOPIC_WINDOW_BYTES
    }

    pub(crate) fn add_topic_copy(
        &mut self,
        cx: &mut Context,
        copy: &TopicCopy<'_>,
        body: &mut SharedBody,
    ) {
        let TopicDraft {
            draft,
            placeholders,
            last_serial,
        } = self.open_topic_draft(cx);

        if *last_serial != Some(copy.serial) {
            *last_serial = Some(copy.serial);
            let source = CopySource::Topic {
                applies_defaults: copy.applies_defaults,
                overlay: None,
            };
            draft.add_message(copy.head, copy.payload, source);
        }
        draft.add_copy(cx.outbox.owner(copy.to), copy.to, copy.overlay);

        let head = copy.head.for_queue(copy.to);
        if is_recorded(&head, copy.payload) {
            let (_, stored) = body.keep(&mut cx.storage, copy.payload, true);
            let content = stored.expect("the body is in the batch");
            placeholders.add(cx, draft.id(), copy.to, head, content, copy.overlay);
        }
    }

    /// Holds this turn's batch, which must not be empty, until `shard` has stored what earlier mail
    /// makes it write.
    pub(crate) fn write_after(&mut self, cx: &mut Context, shard: ShardId) {
        let open = self.open_topic_draft(cx);
        open.draft.add_shard(shard);
        open.placeholders.await_shard(cx, open.draft.id(), shard);
    }

    fn open_topic_draft(&mut self, cx: &Context) -> &mut TopicDraft {
        self.topic_draft.get_or_insert_with(|| TopicDraft {
            draft: next_draft(&mut self.count, cx),
            placeholders: Placeholders::default(),
            last_serial: None,
        })
    }

    /// Returns whether a routed message may be published now. If not, try again after
    /// [`Rounds::send_when_stored`].
    #[inline]
    pub fn accepts_routed(&self, cx: &Context, duplicate_id: Option<DuplicateId>) -> bool {
        if cx.storage.is_batch_full() {
            return false;
        }
        if !self.has_routed() {
            return true;
        }

        // Whether a resend is a duplicate depends on the outcome of its original.
        if duplicate_id.is_some_and(|id| self.routed_ids.contains(&id)) {
            return false;
        }

        // All unfinished rounds may end up in one batch.
        let bytes = self.routed_bytes + self.routed_draft.as_ref().map_or(0, Draft::bytes);
        bytes < cx.storage.full_batch_bytes() && cx.storage.can_store(bytes)
    }

    /// Returns whether a queue was full when this shard last offered it a copy.
    pub fn is_refusing(&self, target: QueueId) -> bool {
        self.refusing.contains(target)
    }

    /// Adds a routed message, which must have at least one target.
    pub(crate) fn add_routed(
        &mut self,
        cx: &Context,
        send: &RoutedSend,
        head: Head,
        payload: &Payload<'_>,
        targets: impl Iterator<Item = QueueId>,
    ) -> LastRound {
        let draft = self
            .routed_draft
            .get_or_insert_with(|| next_draft(&mut self.count, cx));
        draft.add_message(head, payload, CopySource::Producer(*send));
        for queue in targets {
            draft.add_copy(cx.outbox.owner(queue), queue, None);
        }

        if let Some(id) = send.duplicate_id {
            self.routed_ids.insert(id);
        }
        self.last_begun = draft.id().number;
        LastRound(self.last_begun)
    }

    /// Returns whether a message that bypassed the rounds could overtake one in `round`.
    #[inline]
    pub fn is_unfinished(&self, round: LastRound) -> bool {
        round.0 > self.last_finished
    }

    /// Returns whether any round of routed messages is unfinished.
    #[inline]
    pub fn has_routed(&self) -> bool {
        self.last_begun > self.last_finished
    }

    /// Returns whether there are routed messages whose offers may not have been mailed to their
    /// targets yet.
    #[inline]
    pub(crate) fn has_unoffered(&self) -> bool {
        self.routed_draft.is_some() || self.awaits_sequencer()
    }

    /// Returns whether the latest offers may still be at the sequencing shard, so that offers that
    /// went straight to the targets could overtake them.
    #[inline]
    fn awaits_sequencer(&self) -> bool {
        self.voting
            .back()
            .is_some_and(|round| round.order == OfferOrder::Total)
    }

    /// Sends mail to all shards, behind the releases of all routed messages so far.
    pub fn broadcast_behind(&mut self, cx: &mut Context, body: impl Fn() -> Body) {
        if !self.has_routed() {
            return cx.outbox.send_to_all(body);
        }
        for shard in (0..cx.config.shards).map(ShardId) {
            self.waiters
                .push_back((self.last_begun, Due::mail(shard, body())));
        }
    }

    /// Sends mail to this shard when the unfinished routed rounds have finished. If there are none,
    /// it waits for the turn's batch instead.
    pub fn send_when_stored(&mut self, cx: &mut Context, body: Body) {
        let due = Due::mail(cx.shard(), body);
        if self.has_routed() {
            self.waiters.push_back((self.last_begun, due));
        } else {
            cx.when_durable(due);
        }
    }

    /// Returns whether [`Rounds::send_offers`] has work.
    pub(crate) fn has_draft(&self) -> bool {
        self.topic_draft.is_some() || self.routed_draft.is_some()
    }

    /// Offers this turn's rounds.
    pub(crate) fn send_offers(&mut self, cx: &mut Context) {
        if let Some(open) = self.topic_draft.take() {
            let round = TopicRound {
                offered: open.draft.offer(&mut cx.outbox, OfferOrder::PerPublisher),
                placeholders: open.placeholders,
            };
            self.topic_bytes += round.offered.bytes;
            self.topic_rounds.insert(round.offered.id, round);
        }

        if let Some(draft) = self.routed_draft.take() {
            let order = if self.awaits_sequencer() || draft.claims_ids_atomically() {
                OfferOrder::Total
            } else {
                OfferOrder::PerPublisher
            };
            let round = RoutedRound {
                offered: draft.offer(&mut cx.outbox, order),
                order,
                votes: Vec::new(),
            };
            self.routed_bytes += round.offered.bytes;
            self.voting.push_back(round);
        }
    }

    /// Takes in the votes of one shard, and completes the records that have waited for them.
    pub(crate) fn on_votes(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        from: ShardId,
        mut votes: Vec<Vote>,
    ) {
        if let Some(round) = self.topic_rounds.get_mut(&id) {
            round.placeholders.complete(cx, from, &votes);
            round.offered.silent_shards -= 1;
            if round.offered.silent_shards == 0 {
                self.topic_bytes -= round.offered.bytes;
                self.topic_rounds.remove(&id);
            }
            return;
        }

        for vote in &votes {
            self.refusing.observe(vote);
        }

        let index = self
            .voting
            .binary_search_by_key(&id, |round| round.offered.id)
            .expect("votes answer an offer");
        let round = &mut self.voting[index];
        round.votes.append(&mut votes);
        round.offered.silent_shards -= 1;

        while let Some(round) = self
            .voting
            .pop_front_if(|round| round.offered.silent_shards == 0)
        {
            write_routed(cx, &round.offered, round.votes);
            self.written.push_back(round.offered);
        }
    }

    /// Forgets the oldest routed round, whose releases have been sent.
    pub(crate) fn on_finished(&mut self, cx: &mut Context) {
        let round = self.written.pop_front().expect("a round was written");
        self.last_finished = round.id.number;
        self.routed_bytes -= round.bytes;

        for message in &round.contents.messages {
            if let CopySource::Producer(send) = &message.source
                && let Some(id) = send.duplicate_id
            {
                self.routed_ids.remove(&id);
            }
        }

        while let Some((_, due)) = self
            .waiters
            .pop_front_if(|(awaited, _)| *awaited <= round.id.number)
        {
            due.send(&mut cx.outbox);
        }
    }

    /// Counts the copies that may not have reached their queues yet.
    pub fn copies_in_transit(&self) -> u64 {
        let mut copies = self.routed_draft.as_ref().map_or(0, Draft::copies);
        if let Some(open) = &self.topic_draft {
            copies += open.draft.copies();
        }
        for round in self.topic_rounds.values() {
            copies += round.offered.copies;
        }
        for round in &self.voting {
            copies += round.offered.copies;
        }
        copies
    }

    /// Counts the entries of all tables, for leak checks.
    pub(crate) fn table_size(&self) -> usize {
        let rounds = self.topic_rounds.len() + self.voting.len() + self.written.len();
        rounds + usize::from(self.has_draft()) + self.routed_ids.len() + self.waiters.len()
    }
}

fn next_draft(count: &mut u64, cx: &Context) -> Draft {
    *count += 1;
    Draft::new(RoundId {
        publisher: cx.shard(),
        number: *count,
    })
}
