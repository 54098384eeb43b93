//! The frames of one lane.

use super::{Trailing, Transfer};
use crate::{wire_enum, wire_struct};
use alloc::vec::Vec;

wire_enum! {
    /// From the source to the target.
    pub enum ToTarget<'a> {
        /// A step of the exactly-once protocol.
        1 => Request(request: Request),
        /// A message.
        2 => Transfer(transfer: Transfer<'a>),
        /// The next bytes of a large message.
        3 => Chunk { epoch: u64, number: u64, bytes: &'a [u8] },
        /// The source's queue is deleted, so the lane will never be used again.
        4 => Forget,
        /// Between nodes: a client's message on its way to the queue's home, which checks it under
        /// `id`, and refuses it at a limit if it `is_refusable`.
        5 => Send { id: Option<[u8; 16]>, is_refusable: bool, transfer: Transfer<'a> },
    }
}

wire_enum! {
    /// From the target to the source.
    pub enum ToSource {
        /// A step of the exactly-once protocol.
        1 => Response(response: Response),
        /// Flow control for messages.
        2 => Credit(credit: Credit),
        /// Flow control for a large message: the target has written `bytes` of it.
        3 => Written { epoch: u64, number: u64, bytes: u64 },
        /// Asks the source to close the lane, whose latest epoch is `epoch`.
        4 => Release { epoch: u64, reason: LaneRefusal },
    }
}

wire_enum! {
    /// A step of the protocol that a [`crate::Source`] sends.
    #[derive(Copy, Hash, PartialOrd, Ord)]
    pub enum Request {
        /// Begins `epoch`. The latest epoch with messages was `used`, and `issued` is the count of
        /// its numbers.
        1 => Propose { epoch: u64, used: u64, issued: u64 },
        /// The numbers `from..to` are reclaimed, and the floor may pass them.
        2 => Void { epoch: u64, from: u64, to: u64 },
        /// The source will not ask about `epoch` or an earlier one again.
        3 => Close { epoch: u64 },
    }
}

wire_enum! {
    /// A step of the protocol that a [`crate::Target`] sends.
    #[derive(Copy, Hash, PartialOrd, Ord)]
    pub enum Response {
        /// Accepts `epoch`. `floor` is the final one of the epoch that the proposal named as used.
        1 => Answer { epoch: u64, floor: u64 },
        /// Refuses `epoch`.
        2 => Conflict { epoch: u64, conflict: Conflict },
        /// All numbers below `floor` are stored or void.
        3 => Confirm { epoch: u64, floor: u64 },
        /// Confirms the numbers below `number`, and refuses all others until they are voided.
        4 => Refuse { epoch: u64, number: u64, reason: MessageRefusal },
    }
}

impl Response {
    /// Returns the epoch that the frame belongs to.
    pub fn epoch(self) -> u64 {
        let (Response::Answer { epoch, .. }
        | Response::Conflict { epoch, .. }
        | Response::Confirm { epoch, .. }
        | Response::Refuse { epoch, .. }) = self;
        epoch
    }
}

wire_enum! {
    /// Which end has lost part of its log, for example by being restored from a backup.
    #[derive(Copy, Hash, PartialOrd, Ord)]
    pub enum Conflict {
        /// The target knows an epoch or number that the source never issued.
        1 => SourceOlder,
        /// The target does not know an epoch that it has answered.
        2 => TargetOlder,
    }
}

wire_enum! {
    /// Why a message is not stored.
    #[derive(Copy, Hash, PartialOrd, Ord)]
    pub enum MessageRefusal {
        /// There is no capacity now.
        1 => Busy,
        /// It exceeds [`Credit::max_message_bytes`].
        2 => TooLarge,
        /// It names a sender that the bridge's user may not speak for.
        3 => Sender,
        /// The queue's home has as many messages as it may, and rejects others.
        4 => TooManyMessages,
        /// The queue's home rejects a message of this size.
        5 => TooManyBytes,
    }
}

wire_enum! {
    /// Why a queue takes no messages from a peer.
    #[derive(Copy)]
    pub enum LaneRefusal {
        /// The bridge's user lacks a permission.
        1 => Unauthorized,
        /// The queue does not exist and cannot be created.
        2 => NotFound,
        /// The queue was deleted.
        3 => Gone,
        /// The node is being emptied.
        4 => Draining,
        /// The connection is about to close, or does not carry this queue.
        5 => Closing,
    }
}

wire_enum! {
    /// Why a target grants no credit.
    #[derive(Copy)]
    pub enum Shortage {
        /// The queue has reached a limit.
        1 => Full,
        /// The disk is full.
        2 => Disk,
        /// No consumer has credit.
        3 => NoDemand,
    }
}

wire_struct! {
    /// How much the source may send. It replaces the previous credit, and may be lower.
    #[derive(Copy, Default)]
    pub struct Credit {
        /// The epoch that it is for.
        pub epoch: u64,
        /// The first number that must not be issued.
        pub limit: u64,
        /// The largest message that the queue takes.
        pub max_message_bytes: u64,
        /// Why the limit does not rise.
        pub shortage: Option<Shortage>,
        /// The first number that the target's consumers do not wait for, or 0 if they wait for
        /// none. It exceeds `limit` while they have credit that the lane cannot use yet.
        pub awaited_limit: Trailing<u64>,
    }
}
