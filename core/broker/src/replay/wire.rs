//! The calls between a job and the nodes that have its messages (`docs/formats/replay.md`).

use bytes::Bytes;
use packhorse_content::amqp091::Mark;
use packhorse_engine::mail::{
    DeletedList, DeletedQueue, EarlierReplay, FreeCapacity, JobFilter, JobMessage, JobRecord,
    JobSubject, ListId, NewReplay, SourceList, UndoRecord,
};
use packhorse_engine::queues::TransitRecord;
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, Overlay, QueueId, QueueName, Sequence};

/// The size of one read from a large message's file.
pub(super) const CHUNK_BYTES: u32 = 512 << 10;
/// How long one [`ListRequest::Hold`] lasts.
pub(super) const HOLD_MS: u64 = 3_000;

wire_enum! {
    pub(super) enum Request {
        /// Answered by `Lists` or `HandingOver`.
        1 => Open { subject: JobSubject, replay: Trailing<Option<NewReplay>> },
        2 => List { queue: QueueId, request: ListRequest, narrowing: Trailing<Narrowing> },
        /// To the home of a job's target.
        3 => Capacity(queue: QueueName),
        /// From a draining node.
        4 => Standing,
        /// From a draining node, until the answer is `Ended`: runs the handover with this id.
        5 => Take { id: u64, offer: Box<Offer> },
    }
}

wire_enum! {
    /// A request about one retained list. Repeating it is harmless.
    pub(super) enum ListRequest {
        1 => Count(selection: Selection),
        2 => Read { selection: Selection, left_on: BrokerId },
        3 => Chunk { file: u64, offset: u64, length: u32 },
        4 => Erase(sequences: Vec<Sequence>),
        /// Keeps the messages from expiring for [`HOLD_MS`]. Answered by `Busy`.
        5 => Hold,
    }
}

wire_struct! {
    /// The messages that a job wants from a range of a list.
    pub(super) struct Selection {
        pub(super) from: Sequence,
        pub(super) below: Sequence,
        /// See [`SourceList::horizon_ms`].
        pub(super) horizon_ms: u64,
        pub(super) filter: JobFilter,
        pub(super) is_undo_only: bool,
        pub(super) replay: Option<ReplayScope>,
    }
}

wire_struct! {
    /// Further conditions of a [`Selection`].
    #[derive(Default)]
    pub(super) struct Narrowing {
        /// Only these messages, unless it is empty. In ascending order.
        pub(super) sequences: Vec<Sequence>,
        /// None of the messages that these replays have copied.
        pub(super) earlier: Vec<EarlierReplay>,
    }
}

wire_struct! {
    /// What a node must know of a replay to tell its originals from copies of them.
    pub(super) struct ReplayScope {
        pub(super) id: u64,
        pub(super) started_ms: u64,
        /// The copies go to the queue that the lists belong to.
        pub(super) fills_own_queue: bool,
        pub(super) lists: Vec<SourceList>,
    }
}

wire_enum! {
    pub(super) enum Response {
        /// The caller should ask again later.
        0 => Busy,
        1 => Lists { lists: Vec<SourceList>, earlier: Trailing<Vec<EarlierReplay>> },
        2 => HandingOver,
        3 => Counted { counts: Vec<Count>, next: Option<Sequence>, skipped: Trailing<u64> },
        4 => Page { messages: Vec<JobMessage>, next: Option<Sequence> },
        /// `None` if the file is unreadable.
        5 => Chunk(bytes: Option<Bytes>),
        6 => Erased,
        7 => Capacity(free: FreeCapacity),
        /// `is_reading` says that a replay needs the caller's lists to stay where they are.
        8 => Standing { is_reading: bool, can_take: bool },
        /// The handover does not run, and will not run without another request.
        9 => Ended,
    }
}

wire_struct! {
    /// The selected messages of one slice that left the broker on one node.
    pub(super) struct Count {
        pub(super) left_on: BrokerId,
        pub(super) first: Sequence,
        pub(super) last: Sequence,
        pub(super) messages: u64,
        /// Some were crossing a bridge at their queue's deletion, and its target has not answered.
        pub(super) is_in_doubt: bool,
    }
}

wire_struct! {
    /// A retained list that a draining node wants to hand over.
    pub(super) struct Offer {
        pub(super) list: QueueId,
        pub(super) name: QueueName,
        /// The list's queue, or the heir of a deleted one.
        pub(super) queue: Option<JobSubject>,
        pub(super) deleted: Option<DeletedList>,
        pub(super) undo: Option<UndoRecord>,
    }
}

wire_struct! {
    /// The retained message that a replayed one is a copy of.
    pub(super) struct Original {
        pub(super) list: ListId,
        pub(super) left_ms: u64,
        /// That time as the list has it, in its node's broker time. The offset to the wall clock
        /// changes with each restart, so only this can be compared with [`SourceList::oldest_ms`].
        pub(super) retained_ms: u64,
        /// The copy was put into the original's own queue.
        pub(super) is_same_queue: bool,
        /// The words that select the original's outcome. Version 0.2 has recorded none.
        pub(super) outcomes: Trailing<Vec<String>>,
    }
}

wire_struct! {
    /// A message's position in the queue that it was published to.
    #[derive(Copy)]
    pub(super) struct Position {
        pub(super) list: ListId,
        pub(super) sequence: Sequence,
    }
}

wire_enum! {
    /// The value of [`Mark::Origin`].
    pub(super) enum OriginMark {
        /// The queue writes this. `offset` is added to the retained message's sequence number.
        1 => Relative { list: ListId, offset: u64 },
        /// A handover writes this, because it changes that sequence number.
        2 => Absolute(position: Position),
        /// As `Relative`, for a message that was fetched from `list` before its queue was deleted.
        3 => Fetched { list: ListId, offset: u64 },
    }
}

impl OriginMark {
    pub(super) fn of(overlay: &Overlay) -> Option<OriginMark> {
        OriginMark::decode(Mark::Origin.read_overlay(overlay)?).ok()
    }
}

impl Position {
    /// Returns the first position of a message that was read from `list`.
    pub(super) fn of(message: &JobMessage, list: ListId) -> Position {
        let sequence = message.sequence;
        match OriginMark::of(&message.overlay) {
            Some(OriginMark::Relative { list, offset } | OriginMark::Fetched { list, offset }) => {
                Position {
                    list,
                    sequence: sequence.wrapping_add(offset),
                }
            }
            Some(OriginMark::Absolute(position)) => position,
            None => Position { list, sequence },
        }
    }
}

/// Checks that whatever decodes as a call or a stored record of a replay survives a round trip.
pub fn fuzz(data: &[u8]) {
    fn check<T: for<'a> Wire<'a> + PartialEq + std::fmt::Debug>(data: &[u8]) {
        if let Ok(value) = T::decode(data) {
            assert_eq!(T::decode(&value.encode()), Ok(value));
        }
    }

    check::<Request>(data);
    check::<Response>(data);
    check::<JobRecord>(data);
    check::<OriginMark>(data);
    check::<Original>(data);
    check::<DeletedQueue>(data);
    check::<TransitRecord>(data);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_of_an_origin_keep_their_format() {
        let list = ListId {
            node: BrokerId(*b"the first broker"),
            queue: QueueId(7),
        };
        let fields: &[u8] = b"the first broker\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x05";
        let decode = |kind: u8| OriginMark::decode(&[&[kind], fields].concat());

        assert_eq!(decode(1), Ok(OriginMark::Relative { list, offset: 5 }));
        assert_eq!(decode(3), Ok(OriginMark::Fetched { list, offset: 5 }));
        assert_eq!(
            decode(2),
            Ok(OriginMark::Absolute(Position { list, sequence: 5 }))
        );
    }
}
