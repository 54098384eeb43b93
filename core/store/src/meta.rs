//! Keyed values that the store keeps for the broker without interpreting them, such as bridges and
//! cluster members.

use crate::Op;
use alloc::boxed::Box;
use bytes::Bytes;
use core::fmt;

/// Declares [`MetaKind`] and its decoder from one list.
macro_rules! meta_kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The namespaces of keyed values. The numbers are stored, so they must never change or be
        /// reused.
        ///
        /// A store keeps values of every kind, including kinds that are not listed here. Keys and
        /// values are specified in `docs/formats`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum MetaKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl MetaKind {
            /// Returns the kind with this number, or `None` if this version does not know it.
            pub fn from_number(number: u8) -> Option<MetaKind> {
                match number {
                    $($number => Some(MetaKind::$name),)*
                    _ => None,
                }
            }
        }
    };
}

meta_kinds! {
    /// The user who created a queue.
    Creator = 1,
    /// This broker's incarnations.
    Lineage = 16,
    /// A broker that has completed a handshake.
    Peer = 17,
    /// The definition of a bridge, including its password.
    Bridge = 18,
    /// Whether an operator has enabled or disabled a bridge.
    BridgeSwitch = 19,
    /// The name of the cluster, and whether this node has joined it.
    JoinedCluster = 20,
    /// A record of a catalog without a log. The key is its position.
    Catalog = 21,
    /// How much of another node's catalog this node has.
    CatalogCursor = 22,
    /// What the users file held when it was last compared with the catalog.
    UsersFile = 23,
    /// A binding, declaration or exchange that another node has deleted with a queue which may stay
    /// in the cluster.
    KeptRoute = 24,
    /// A fact about this node's place in its cluster. The key is its name.
    NodeFlag = 29,
    /// Another node may hold messages that a queue has lent it. The key is the queue id and the
    /// broker id.
    Loan = 28,
    /// The definition of a durable subscription.
    Subscription = 32,
    /// The publisher of a range of a topic's messages.
    Publisher = 33,
    /// The topics that a neighbor is interested in.
    Interests = 34,
    /// The subscriber set of a queue that forwards topic messages to a peer.
    Forwarder = 35,
    /// The time before which a topic has forgotten its duplicate ids.
    ForgottenIds = 36,
    /// Marks a queue whose home node must not check the duplicate ids of this node's messages.
    UncheckedIds = 37,
    /// A queue's own settings.
    QueueSettings = 40,
    /// The time at which an entry's redelivery delay ends.
    Backoff = 41,
    /// Only ever deleted, to force a write after the system clock jumps.
    ClockJump = 42,
    /// An OpenWire failover session that acknowledges in order.
    OrderedSession = 43,
    /// The time of a commit, from which the time to live of its messages counts.
    CommitTime = 47,
    /// The user who has created temporary destinations under an id that a client chose.
    ReservedId = 50,
    /// Marks a paused queue. The key is the queue id, and the value is the byte 1.
    Paused = 52,
    /// Only ever deleted, to remove a row from the store's outbox.
    OutboxRow = 56,
    /// A record of the catalog. The key is its revision.
    CatalogRecord = 60,
    /// The catalog's log, position and table of nodes.
    CatalogHeader = 61,
    /// What becomes of the messages of a definition whose deletion may not be in force yet.
    CatalogDisposal = 62,
    /// The generation of a queue's record in the catalog.
    Generation = 63,
    /// Which messages a queue had when its node stopped being current.
    LapseMark = 64,
    /// Marks a deleted queue that still has messages or prepared work.
    Terminating = 65,
    /// The progress of an upgrade from a catalog without a log.
    Upgrade = 66,
    /// This node has begun to give up being a queue's home.
    HomeRelease = 67,
    /// The progress of a replay, a restore or a handover.
    ReplayJob = 72,
    /// What is needed to restore a deleted queue. The key is its id.
    DeletedQueue = 73,
    /// Another node is taking a retained list from this one.
    Handover = 74,
    /// The messages that were on their way to another node when their queue was deleted.
    InTransit = 75,
    /// The settings and the index of a queue's retained messages.
    RetainedList = 68,
    /// The consumers whose deliveries a prepared branch settles, in a queue with retention.
    BranchActors = 69,
    /// A page of the XA branches that a node has begun. Writing it forces no flush.
    BranchStarts = 76,
    /// The user and connection behind the key that a message's head has for its producer.
    ProducerRecord = 84,
    /// The generation of a virtual host that this node's queues belong to. The key is its name.
    HostGeneration = 78,
    /// The duplicate ids of messages that have yet to reach their home. Deleting it forces no flush.
    ForwardedIds = 79,
}

/// Sets or deletes one value. All changes of one key must come from the same shard, because only
/// its batches are ordered.
#[derive(Clone, PartialEq, Eq)]
pub struct Meta {
    /// The namespace of the key: the number of a [`MetaKind`], or one that a later version defines.
    pub kind: u8,
    /// The key.
    pub key: Bytes,
    /// The new value. `None` deletes the key, and is never recovered.
    pub value: Option<Bytes>,
}

impl Op {
    /// Returns the operation that sets a keyed value, or deletes it if `value` is `None`.
    pub fn meta(kind: MetaKind, key: Bytes, value: Option<Bytes>) -> Op {
        Op::Meta(Box::new(Meta {
            kind: kind as u8,
            key,
            value,
        }))
    }
}

/// Omits the value, which may contain a password.
impl fmt::Debug for Meta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = self.value.as_ref().map(Bytes::len);
        f.debug_struct("Meta")
            .field("kind", &self.kind)
            .field("key", &self.key)
            .field("value_bytes", &length)
            .finish()
    }
}
