//! The frames that two brokers exchange. All lanes of a connection share one byte stream in each
//! direction.

mod cluster;
mod codec;
mod lane;
mod message;
mod order_status;
mod patterns;
mod session;
mod topics;

pub use cluster::{
    ClusterFrame, Definition, Envelope, Extension, LeaseFrame, Neighbor, Progress, Segment,
};
pub use codec::{Malformed, Trailing, Wire};
pub use lane::{
    Conflict, Credit, LaneRefusal, MessageRefusal, Request, Response, Shortage, ToSource, ToTarget,
};
pub use message::Transfer;
pub use order_status::{OrderReport, Usage};
pub use patterns::Patterns;
pub use session::{Advert, Control, Hello, Member, QueueState, Terms};
pub use topics::{Interest, NamedSubscription, Standing, SubscriberSet, TopicFrame};

use crate::wire_enum;
use alloc::vec::Vec;
use packhorse_model::QueueId;

/// The version in [`Hello`].
pub const VERSION: u16 = 10;
/// The oldest version that another node of the cluster may have.
pub const MIN_NODE_VERSION: u16 = 10;
/// The oldest version that a bridge's peer may have. The handshake refuses any below it.
pub const MIN_VERSION: u16 = 9;
/// The first release that speaks [`MIN_VERSION`].
pub const MIN_RELEASE: &str = "0.3.0";

/// The largest frame, without its length. It has room for a `Hello` with the most patterns.
pub const MAX_FRAME_BYTES: usize = 8 << 20;
/// The size of the length that precedes each frame.
const LENGTH_BYTES: usize = size_of::<u32>();

wire_enum! {
    /// One frame of the stream.
    pub enum Frame<'a> {
        /// For the broker as a whole.
        1 => Control(control: Control),
        /// The sender has accepted the handshake. Frames for queues follow once both sides have
        /// said so.
        2 => Ready,
        /// Asks the peer to repeat its adverts for queues that did not exist here.
        3 => Refresh,
        /// For the queue of the same name.
        4 => Advert(advert: Advert),
        /// For the receiving end of the lane between these queues.
        5 => ToTarget { source: QueueId, target: QueueId, body: ToTarget<'a> },
        /// For the sending end of the lane between these queues.
        6 => ToSource { source: QueueId, target: QueueId, body: ToSource },
        /// For the topics of the broker.
        7 => Topic(frame: TopicFrame),
        /// From a queue to the one of the same name on another node.
        8 => OrderStatus { source: QueueId, target: QueueId, report: OrderReport },
        /// From a queue's former home to the present one: duplicate ids with their ages in
        /// milliseconds, the oldest first.
        9 => DuplicateIds { target: QueueId, ids: Vec<([u8; 16], u64)> },
        /// From a queue to the one of the same name on another node: how many consumers want
        /// turns, and their priority in two's complement.
        10 => Consumers { source: QueueId, target: QueueId, count: u32, priority: u32 },
        /// Asks for an `Echo` with the same fields at once.
        11 => Probe { shard: u16, offset: u64 },
        /// The sender has received this many bytes from one of the receiver's shards.
        12 => Echo { shard: u16, offset: u64 },
        /// From a queue with limits to the one of the same name on another node.
        13 => Usage { target: QueueId, usage: Usage },
        /// To a queue's home: the ascending ranges of its sequence numbers that the sender still has.
        14 => Borrowed { target: QueueId, ranges: Vec<(u64, u64)> },
    }
}

impl<'a> Frame<'a> {
    /// Appends the frame and its length to a stream.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_stamped(None, out);
    }

    /// Like [`Frame::write`], with the sender's monotonic time in milliseconds after the last
    /// field. Only `Ready` and `Transfer` may have such a stamp. An `Advert` between nodes has its
    /// queue's generation in the stamp's place.
    pub fn write_stamped(&self, stamp_ms: Option<u64>, out: &mut Vec<u8>) {
        // Reserve space for the length, which is known only after encoding.
        let start = out.len();
        0u32.put(out);
        self.put(out);
        if let Some(stamp_ms) = stamp_ms {
            stamp_ms.put(out);
        }

        let length = (out.len() - start - LENGTH_BYTES) as u32;
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    }

    /// Takes the next frame off a stream, and returns it with its bytes. `None` means that it is
    /// incomplete.
    pub fn read(stream: &mut &'a [u8]) -> Result<Option<(Frame<'a>, &'a [u8])>, Malformed> {
        let Ok(length) = u32::decode(stream) else {
            return Ok(None);
        };
        if length as usize > MAX_FRAME_BYTES {
            return Err(Malformed("frame length"));
        }

        let Some(bytes) = stream.split_off(..LENGTH_BYTES + length as usize) else {
            return Ok(None);
        };
        let frame = Frame::decode(&bytes[LENGTH_BYTES..])?;
        Ok(Some((frame, bytes)))
    }

    /// Moves bytes from `stream` to the `start` of a frame, until that is complete or `stream` is empty.
    pub fn complete(start: &mut Vec<u8>, stream: &mut &[u8]) {
        // The first pass may complete only the length.
        for _ in 0..2 {
            let length = u32::decode(start).map_or(0, |length| length as usize);
            let missing = (LENGTH_BYTES + length).saturating_sub(start.len());
            let (piece, rest) = stream.split_at(missing.min(stream.len()));
            start.extend_from_slice(piece);
            *stream = rest;
        }
    }

    /// Returns the stamp in the bytes that [`Frame::read`] returned for a frame.
    pub fn stamp_ms(bytes: &[u8]) -> Option<u64> {
        let mut rest = bytes.get(LENGTH_BYTES..)?;
        // The stamp follows the frame's last field, so decode the frame to skip it.
        let _frame = Frame::get(&mut rest).ok()?;
        u64::get(&mut rest).ok()
    }
}

/// Fuzz target: every frame that decodes must survive a round trip, and must not panic either end
/// of a lane.
pub fn fuzz(mut stream: &[u8]) {
    let mut source = crate::Source::recover(1, 1, 0..9);
    source.attach(&mut Vec::new());
    let mut target = crate::Target::default();

    while let Ok(Some((frame, _))) = Frame::read(&mut stream) {
        assert_eq!(Frame::decode(&frame.encode()).as_ref(), Ok(&frame));

        match frame {
            Frame::ToSource {
                body: ToSource::Response(response),
                ..
            } => source.handle(response, &mut Vec::new()),
            Frame::ToTarget {
                body: ToTarget::Request(request),
                ..
            } => target.handle(request, &mut Vec::new()),
            Frame::ToTarget {
                body: ToTarget::Transfer(transfer) | ToTarget::Send { transfer, .. },
                ..
            } if crate::Route::decode(transfer.route).is_ok()
                && target.expects(transfer.epoch, transfer.number) =>
            {
                target.arrive()
            }
            _ if source.phase() == crate::Phase::Active => drop(source.leave(1)),
            _ => {}
        }
    }
}
