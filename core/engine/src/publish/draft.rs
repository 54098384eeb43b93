//! Collects the messages of a round during a turn, and offers them to the target shards.

use crate::mail::{
    CopySource, Offer, OnRefusal, Payload, RoundContents, RoundCopy, RoundId, RoundMail,
    RoundMessage,
};
use crate::outbox::Outbox;
use packhorse_model::{Content, Head, Overlay, QueueId, Resident, ShardId, SortedMap};
use std::sync::Arc;

/// Estimated memory of a copy, with its vote and its operation in the record.
const COPY_BYTES: u64 = 64;

/// The shard that passes on the offers with [`OfferOrder::Total`].
const SEQUENCER: ShardId = ShardId(0);

/// The order in which target shards see the offers of different rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OfferOrder {
    /// The offers go straight to the targets, so only those of one publishing shard keep their
    /// order.
    PerPublisher,
    /// The offers pass through one shard, so all targets see such rounds in the same order.
    Total,
}

/// A round that has not been offered yet.
#[derive(Debug)]
pub(super) struct Draft {
    id: RoundId,
    bodies: Vec<u8>,
    messages: Vec<RoundMessage>,
    by_shard: SortedMap<ShardId, Vec<RoundCopy>>,
    copies: u64,
}

/// A round whose offers are on their way.
#[derive(Debug)]
pub(super) struct Offered {
    pub(super) id: RoundId,
    pub(super) contents: Arc<RoundContents>,
    pub(super) shards: Vec<ShardId>,
    /// The number of shards that have not voted yet.
    pub(super) silent_shards: usize,
    pub(super) copies: u64,
    /// The round's estimated memory.
    pub(super) bytes: u64,
}

impl Draft {
    pub(super) fn new(id: RoundId) -> Draft {
        Draft {
            id,
            bodies: Vec::new(),
            messages: Vec::new(),
            by_shard: SortedMap::new(),
            copies: 0,
        }
    }

    pub(super) fn id(&self) -> RoundId {
        self.id
    }

    pub(super) fn copies(&self) -> u64 {
        self.copies
    }

    /// Estimates the round's memory.
    pub(super) fn bytes(&self) -> u64 {
        let messages = self.bodies.len() + self.messages.len() * size_of::<RoundMessage>();
        messages as u64 + self.copies * COPY_BYTES
    }

    pub(super) fn add_message(&mut self, head: Head, payload: &Payload<'_>, source: CopySource) {
        let content = match *payload {
            Payload::Large { id, length } => Content::Large { id, length },
            Payload::Slice(_) | Payload::Shared(_) => Content::Body(Resident {
                buffer: 0,
                offset: self.bodies.len() as u32,
                length: payload.length() as u32,
            }),
        };

        self.bodies
            .extend_from_slice(payload.bytes().unwrap_or_default());
        self.messages.push(RoundMessage {
            head,
            content,
            source,
        });
    }

    /// Adds a copy of the latest message. All annotated copies of a message must have the same
    /// overlay.
    #[inline]
    pub(super) fn add_copy(&mut self, shard: ShardId, to: QueueId, overlay: Option<&Overlay>) {
        let index = self.messages.len() - 1;
        if let Some(overlay) = overlay
            && let CopySource::Topic {
                overlay: shared, ..
            } = &mut self.messages[index].source
        {
            shared.get_or_insert_with(|| Box::new(overlay.clone()));
        }

        self.copies += 1;
        self.by_shard.entry(shard).or_default().push(RoundCopy {
            to,
            message: index as u32,
            is_annotated: overlay.is_some(),
        });
    }

    /// Makes a shard vote even if it gets no copy.
    pub(super) fn add_shard(&mut self, shard: ShardId) {
        self.by_shard.entry(shard).or_default();
    }

    /// Returns whether a message needs its duplicate id to be free in several queues at once.
    ///
    /// Such a round needs [`OfferOrder::Total`]. Otherwise two shards that publish the same id
    /// could each claim it in some of the queues, and both messages would be abandoned.
    pub(super) fn claims_ids_atomically(&self) -> bool {
        self.messages.iter().any(|message| match &message.source {
            CopySource::Producer(send) => {
                send.duplicate_id.is_some() && send.on_refusal == OnRefusal::StoreNone
            }
            CopySource::Topic { .. } => false,
        })
    }

    /// Mails each shard its copies.
    pub(super) fn offer(self, outbox: &mut Outbox, order: OfferOrder) -> Offered {
        let bytes = self.bytes();
        let contents = Arc::new(RoundContents {
            bodies: self.bodies.into_boxed_slice().into(),
            messages: self.messages,
        });

        let shards = Vec::from_iter(self.by_shard.keys().copied());
        let offers = self.by_shard.into_iter().map(|(shard, copies)| {
            let offer = Offer {
                round: self.id,
                contents: contents.clone(),
                copies,
            };
            (shard, offer)
        });
        match order {
            OfferOrder::PerPublisher => send_to_targets(outbox, offers),
            OfferOrder::Total => {
                outbox.send(SEQUENCER, RoundMail::Sequence(offers.collect()).into())
            }
        }

        Offered {
            id: self.id,
            contents,
            silent_shards: shards.len(),
            shards,
            copies: self.copies,
            bytes,
        }
    }
}

/// Mails each offer of one round to its target shard.
pub(crate) fn send_to_targets(
    outbox: &mut Outbox,
    offers: impl IntoIterator<Item = (ShardId, Offer)>,
) {
    for (shard, offer) in offers {
        outbox.send(shard, RoundMail::Offer(Box::new(offer)).into());
    }
}
