//! The payloads of the browsing service, as `docs/formats/destinations.md` describes them.

use bytes::Bytes;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, Head, Overlay, QueueId, QueueName};

wire_struct! {
    /// Identifies a browser within one run of its node.
    pub(super) struct CursorId {
        pub(super) shard: u16,
        pub(super) number: u64,
        pub(super) queue: QueueName,
    }
}

wire_enum! {
    /// Every request can be repeated.
    pub(super) enum Request {
        /// Creates the cursor, or renews its lease.
        1 => Open { cursor: CursorId, selector: Option<String> },
        /// Asks for the stream from `offset` on, and releases what precedes that.
        2 => Read { cursor: CursorId, offset: u64 },
        3 => Close(cursor: CursorId),
        4 => Chunk { file: u64, offset: u64, length: u32 },
        /// To the browser's node: a cursor that had reached its end has more.
        5 => Wake(cursor: CursorId),
        /// As `Open`, for a cursor that skips the messages which consumers hold.
        6 => OpenUnacquired { cursor: CursorId, selector: Option<String> },
    }
}

wire_enum! {
    pub(super) enum Response {
        1 => Done,
        2 => Page(page: Page),
        /// `None` if the file is gone or unreadable.
        3 => Chunk(bytes: Option<Bytes>),
        4 => NoQueue,
        5 => NoCursor,
        6 => Refused(reason: String),
    }
}

wire_struct! {
    pub(super) struct Page {
        pub(super) queue: QueueId,
        /// The node's clocks when it answered.
        pub(super) broker_ms: u64,
        pub(super) wall_ms: u64,
        /// This page ends the stream for now: the queue ran out of messages while serving the
        /// request.
        pub(super) is_last: bool,
        /// Each [`Shown`] is preceded by its length, and may continue in the next page.
        pub(super) stream: Bytes,
    }
}

wire_struct! {
    /// One browsed message in a cursor's stream.
    pub(super) struct Shown {
        /// The queue that the message was published to or lent by, and its number there.
        pub(super) origin: ((BrokerId, QueueId), u64),
        pub(super) sequence: u64,
        pub(super) level: u8,
        pub(super) head: Head,
        pub(super) deliveries: u32,
        pub(super) overlay: Option<Box<Overlay>>,
        /// The id and the length of a large message's file.
        pub(super) file: Option<(u64, u64)>,
        pub(super) content: Bytes,
    }
}
