//! Makes a non-persistent entry persistent as it moves. That is needed when it is moved or
//! dead-lettered to a quorum queue, and when a message that was sent as persistent leaves a
//! transient queue.
//!
//! The store cannot move such an entry, because recovery skips its record. So the target gets a new
//! record with the content.

use crate::context::Context;
use crate::topology::Topology;
use bytes::Bytes;
use packhorse_content::amqp091::stored_routing_keys;
use packhorse_content::is_standard;
use packhorse_model::{
    Content, EntryKey, FullName, Head, HeadFlags, LargeId, QueueId, REROUTING_QUEUE,
};
use packhorse_queue::Relocation;
use packhorse_store::{Loaded, Op, Stored};

/// How far a relocation has come in getting the content for the new record.
#[derive(Debug, Default)]
pub(super) enum Promotion {
    /// The entry keeps its durability.
    #[default]
    None,
    /// The store is reading a body that was spilled.
    Loading,
    /// The body could not be read. The entry moves as it is, and the target queue will find it
    /// damaged.
    Unreadable,
    Body(Bytes),
    Large {
        id: LargeId,
        length: u64,
    },
}

pub(in crate::queues) fn persistent(head: Head) -> Head {
    Head {
        flags: head.flags.with(HeadFlags::PERSISTENT),
        ..head
    }
}

/// Returns whether an entry was sent as persistent, and is non-persistent only because its queue is
/// transient.
///
/// Returns `false` on a full disk, so that the entry moves without becoming persistent. If it
/// waited for space, it could be lost with its transient queue.
pub(super) fn was_sent_persistent(cx: &Context, source: QueueId, relocation: &Relocation) -> bool {
    let has_space = match relocation.content {
        Content::Body(place) => cx.storage.can_store(place.length.into()),
        Content::Large { .. } => true,
    };
    source.is_transient() && relocation.head.says_durable() && has_space
}

/// Returns whether an entry that moves from the queue `source` to `target` must be persistent
/// there.
///
/// If `target` is the internal queue in which dead letters wait for their exchange, the answer
/// depends on whether that exchange can route to a quorum queue. The letter must become persistent
/// now, because a shutdown does not wait for the routing.
pub(super) fn is_needed(
    cx: &mut Context,
    topology: &Topology,
    source: &str,
    target: QueueId,
    relocation: &Relocation,
) -> bool {
    let rerouting = topology.directory().by_name(REROUTING_QUEUE);
    if rerouting.is_none_or(|queue| queue.id != target) {
        return topology.is_quorum_queue(target);
    }

    cx.storage.seal_volatile();
    let cache = cx.storage.cache();
    // Returns the letter's own routing keys, or `None` if its content is not in memory.
    let routing_keys = || {
        let queue = FullName::parse(source).local();
        match relocation.content {
            _ if !is_standard(&relocation.head) => Some(vec![queue]),
            Content::Body(place) => Some(stored_routing_keys(cache.look(place)?, queue)),
            Content::Large { .. } => None,
        }
    };
    topology.may_dead_letter_to_quorum_queue(source, routing_keys)
}

impl Promotion {
    /// Gets the entry's content for the new record, or asks the store for it if it is not cached.
    pub(super) fn begin(cx: &mut Context, from: EntryKey, relocation: &Relocation) -> Promotion {
        let place = match relocation.content {
            Content::Large { id, length } => return Promotion::Large { id, length },
            Content::Body(place) => place,
        };

        cx.storage.seal_volatile();
        if let Some(bytes) = cx.storage.cache().get(place) {
            return Promotion::Body(bytes);
        }
        cx.storage.peek_for_promotion(from, relocation.key.level);
        Promotion::Loading
    }

    /// Returns the state after [`Promotion::Loading`], given the store's reply.
    pub(super) fn from_loaded(loaded: &Loaded) -> Promotion {
        let body = loaded.bodies.first();
        let body = body.filter(|body| body.sequence == loaded.load.from);

        match body.and_then(|body| body.range) {
            Some((offset, length)) => {
                let start = offset as usize;
                Promotion::Body(loaded.buffer.slice(start..start + length as usize))
            }
            None => Promotion::Unreadable,
        }
    }

    pub(super) fn has_content(&self) -> bool {
        matches!(self, Promotion::Body(_) | Promotion::Large { .. })
    }

    /// Writes the persistent record in the target queue, if the entry is promoted. Call this before
    /// removing the old entry, because that removal may delete a large message's file.
    pub(super) fn write(self, cx: &mut Context, to: EntryKey, relocation: &Relocation) {
        let batch = cx.storage.batch();
        let content = match self {
            Promotion::Body(bytes) => Stored::Body(batch.copy_body(&bytes)),
            Promotion::Large { id, length } => Stored::Large { id, length },
            Promotion::None | Promotion::Loading | Promotion::Unreadable => return,
        };

        batch.push(Op::Enqueue {
            queue: to.queue,
            sequence: to.sequence,
            head: persistent(relocation.head),
            content,
            volatile: false,
        });
        batch.push(Op::Redeliver {
            entry: to,
            deliveries: relocation.deliveries,
            attempts: 0,
            overlay: Some(relocation.overlay.clone()),
        });
    }
}
