//! What shards exchange in order to store the copies of a message in one record.

use super::{
    Answer, Body, ClientKey, Completion, LinkRef, Message, OnDuplicate, Pacing, Payload, QueuesMail,
};
use crate::error::Error;
use bytes::Bytes;
use packhorse_model::{
    Content, DuplicateId, Head, HeadFlags, Identity, Overlay, QueueId, QueueKind, Sequence, ShardId,
};
use std::sync::Arc;

/// The steps of a round, in their order.
#[derive(Debug)]
pub enum RoundMail {
    /// To the sequencing shard, for some rounds only: pass these offers on to their target shards.
    Sequence(Vec<(ShardId, Offer)>),
    /// To a target shard: its share of the round.
    Offer(Box<Offer>),
    /// To the publishing shard: what the queues of the shard `from` have done with the offer.
    Votes {
        round: RoundId,
        from: ShardId,
        votes: Vec<Vote>,
    },
    /// To a target shard: the record is durable.
    Release {
        round: RoundId,
        /// The indexes of the messages that the record omits, in ascending order.
        abandoned: Vec<u32>,
    },
    /// From the publishing shard to itself: its oldest round of routed messages is released.
    Finished,
}

impl From<RoundMail> for Body {
    fn from(mail: RoundMail) -> Body {
        Body::Queues(QueuesMail::Round(mail))
    }
}

/// Identifies a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundId {
    /// The shard that writes the record.
    pub(crate) publisher: ShardId,
    /// Counts the rounds of that shard from 1.
    pub(crate) number: u64,
}

/// The copies of a round that are for the queues of one shard, in order.
#[derive(Debug)]
pub struct Offer {
    pub(crate) round: RoundId,
    pub(crate) contents: Arc<RoundContents>,
    pub(crate) copies: Vec<RoundCopy>,
}

/// The messages of a round, which all of its shards share.
#[derive(Debug)]
pub(crate) struct RoundContents {
    pub(crate) bodies: Bytes,
    pub(crate) messages: Vec<RoundMessage>,
}

impl RoundContents {
    pub(crate) fn payload(&self, message: &RoundMessage) -> Payload<'_> {
        match message.content {
            Content::Large { id, length } => Payload::Large { id, length },
            Content::Body(place) => {
                Payload::Slice(&self.bodies[place.offset as usize..][..place.length as usize])
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct RoundMessage {
    /// The head before a target's settings apply.
    pub(crate) head: Head,
    /// A range of [`RoundContents::bodies`], or a file.
    pub(crate) content: Content,
    pub(crate) source: CopySource,
}

/// Where the copies of a message come from.
#[derive(Debug)]
pub(crate) enum CopySource {
    /// A topic has accepted the message, so no target may refuse it.
    Topic {
        /// Whether a target's default delay and time to live apply.
        applies_defaults: bool,
        /// The topic's name for wildcard subscriptions, or the history of a dead letter.
        overlay: Option<Box<Overlay>>,
    },
    /// The message comes straight from its producer, so each target checks it.
    Producer(RoutedSend),
}

#[derive(Debug)]
pub(crate) struct RoundCopy {
    pub(crate) to: QueueId,
    /// An index into [`RoundContents::messages`].
    pub(crate) message: u32,
    /// The copy gets the overlay of its [`CopySource::Topic`].
    pub(crate) is_annotated: bool,
}

/// How a producer has sent a message that an exchange, a rule or a composite destination routes.
#[derive(Clone, Copy, Debug)]
pub struct RoutedSend {
    /// The producer, which is on the publishing shard.
    pub link: LinkRef,
    /// The producer's client, for no-local subscriptions.
    pub client: ClientKey,
    /// The tag of the answer, if the producer wants one.
    pub confirm: Option<u64>,
    /// Whether a target may delay the confirm, as it does while it is full.
    pub may_delay_confirm: bool,
    /// The id by which each target recognizes a resend.
    pub duplicate_id: Option<DuplicateId>,
    /// Set if `duplicate_id` is not the id that the message's content states.
    pub unchecked_id: Option<UncheckedId>,
    /// Never [`Pacing::Credit`], because a link's credit does not follow the targets.
    pub pacing: Pacing,
    /// What the other targets do if one refuses.
    pub on_refusal: OnRefusal,
    /// Set if the delay in the head is only for the copy in this queue.
    pub delay_queue: Option<QueueId>,
}

impl RoutedSend {
    /// Returns the message as one of its targets sees it. `now_ms` is the broker time.
    #[inline]
    pub(crate) fn copy_for<'a>(
        &self,
        queue: QueueId,
        head: Head,
        payload: Payload<'a>,
        now_ms: u64,
    ) -> Message<'a> {
        Message {
            head: head_of_copy(head, queue, self.delay_queue, now_ms).for_queue(queue),
            payload,
            identity: self.duplicate_id.map(Identity::Id),
            on_duplicate: OnDuplicate::Skip,
            completion: Completion::Enqueue {
                from: self.link,
                confirm: self.confirm,
            },
            publisher: self.client,
            pacing: self.pacing,
        }
    }

    /// Returns the tag under which targets answer, if they may delay the confirm.
    pub(crate) fn delayable_tag(&self) -> Option<u64> {
        if self.may_delay_confirm {
            self.confirm
        } else {
            None
        }
    }

    pub(crate) fn refusal(&self, error: Error) -> Answer {
        match self.confirm {
            Some(tag) => Answer::Rejected { tag, error },
            None => Answer::Discarded(error),
        }
    }
}

/// Says that a message is not checked under the duplicate id in its content. The home nodes of its
/// targets must then ignore that id, or they could take the message for another one.
#[derive(Clone, Copy, Debug)]
pub struct UncheckedId {
    /// The queue that the sender has addressed. There, equal stated ids do mean equal messages.
    pub source: Option<QueueId>,
}

impl UncheckedId {
    /// Returns whether this target must record that it has such a message.
    pub fn concerns(self, target: QueueId) -> bool {
        let can_have_home = target.kind() == QueueKind::Queue && !target.is_transient();
        can_have_home && Some(target) != self.source
    }
}

/// Returns the head of a message's copy in `queue`. If an exchange has delayed the message, only
/// the copy in `delay_queue` keeps that delay.
#[inline]
pub fn head_of_copy(head: Head, queue: QueueId, delay_queue: Option<QueueId>, now_ms: u64) -> Head {
    if delay_queue.is_none() || delay_queue == Some(queue) {
        return head;
    }
    Head {
        arrived_ms: now_ms,
        flags: head.flags.without(HeadFlags::DELAYED),
        ..head
    }
}

/// What happens to the other copies of a message if one target refuses it. The producer gets the
/// refusal in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRefusal {
    /// No target stores the message.
    StoreNone,
    /// The other targets keep their copies, as behind an exchange of RabbitMQ.
    StoreOthers,
}

/// What one queue has done with an offered copy.
#[derive(Debug)]
pub struct Vote {
    /// An index into [`RoundContents::messages`].
    pub(crate) message: u32,
    pub(crate) queue: QueueId,
    pub(crate) verdict: CopyVerdict,
    /// Set if the record must have the copy.
    pub(crate) position: Option<Position>,
}

/// The result of a queue's checks on a copy.
#[derive(Clone, Debug)]
pub(crate) enum CopyVerdict {
    Accepted,
    /// The queue takes the copy beyond its limits, and withholds the confirm until it has shrunk.
    AcceptedAsExcess,
    /// The queue takes the copy, and withholds the confirm until its home node has the message.
    AcceptedForHome,
    /// The queue is full, and takes the copy as a dead letter. See [`Pacing::Rerouted`].
    AcceptedAsDeadLetter,
    /// The queue has the message already, and withholds the confirm until that is durable.
    Duplicate,
    Deleted,
    Refused(Box<Error>),
    /// The queue refuses the message because it is full, but stores the copy as a dead letter.
    DeadLettered(Box<Error>),
}

impl CopyVerdict {
    pub(crate) fn is_accepted(&self) -> bool {
        matches!(
            self,
            CopyVerdict::Accepted
                | CopyVerdict::AcceptedAsDeadLetter
                | CopyVerdict::AcceptedAsExcess
                | CopyVerdict::AcceptedForHome
        )
    }

    pub(crate) fn is_dead_lettered(&self) -> bool {
        matches!(
            self,
            CopyVerdict::DeadLettered(_) | CopyVerdict::AcceptedAsDeadLetter
        )
    }

    /// Returns whether the confirm must wait for an answer of the queue itself.
    pub(crate) fn delays_confirm(&self) -> bool {
        matches!(
            self,
            CopyVerdict::AcceptedAsExcess | CopyVerdict::AcceptedForHome | CopyVerdict::Duplicate
        )
    }
}

/// The entry that a copy has become.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) sequence: Sequence,
    pub(crate) head: Head,
}
