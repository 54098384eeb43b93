//! The frames that set up a *session* between two brokers, and pair their queues by name.

use super::{ClusterFrame, LaneRefusal, Patterns};
use crate::{Lineage, Tag, wire_enum, wire_struct};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{BrokerId, Host, QueueId, QueueName};

wire_enum! {
    /// A frame for the broker as a whole.
    pub enum Control {
        /// The first frame of each side.
        1 => Hello(hello: Box<Hello>),
        /// Accepts the peer's `Hello`. The token stays the same until the sender abandons the peer,
        /// so a new one means that all earlier lanes are forgotten.
        2 => Welcome { token: u64 },
        /// The nodes that the sender is connected to.
        3 => Members(members: Vec<Member>),
        /// Asks for a `Pong`.
        4 => Ping,
        /// Answers a `Ping`.
        5 => Pong,
        /// Between nodes of a cluster: a hash for each static bridge that the sender pushes over.
        6 => Bridges(hashes: Vec<u64>),
        /// Between nodes of a cluster.
        7 => Cluster(frame: Box<ClusterFrame>),
        /// Follows the `Hello` of a joining broker of version 6. It must decode, or that broker could
        /// be refused for a malformed frame instead of its version.
        8 => Compare { after: u64 },
        /// Between nodes of a cluster: which log the sender has, or a step of its admission.
        /// `docs/formats/node-life-cycle.md` describes the payload.
        11 => Joining(payload: Bytes),
        /// Between nodes of a cluster, in place of `Hello`: this connection carries the log's
        /// messages for the session with the same dialer and [`Hello::serial`].
        12 => Attach { incarnation: u64, serial: u64 },
    }
}

wire_struct! {
    /// Who a broker is.
    pub struct Hello {
        /// The highest version that it speaks. Both sides use the lower one.
        pub version: u16,
        /// The identity of its store.
        pub broker: BrokerId,
        /// Its incarnations.
        pub lineage: Lineage,
        /// Its name, for operators.
        pub node: String,
        /// Ascends over the connections of one run, so that both sides agree on which is the
        /// newest.
        pub serial: u64,
        /// In a cluster, its host and port. An empty host means the one that it connects from.
        pub address: Option<(String, u16)>,
        /// What the session carries. Only the side that dials a bridge states it.
        pub terms: Option<Terms>,
    }
}

wire_struct! {
    /// What a session carries, seen from one side.
    pub struct Terms {
        /// The bridge's name, or `None` in a cluster.
        pub bridge: Option<QueueName>,
        /// Whether this side sends messages.
        pub sends: bool,
        /// Whether this side receives messages.
        pub receives: bool,
        /// Whether credit follows consumers instead of capacity.
        pub on_demand: bool,
        /// Whether a source leaves its own consumers time to take a message.
        pub prefer_local: bool,
        /// How far from its origin a message may be taken.
        pub max_hops: u8,
        /// Maximum unconfirmed messages per lane.
        pub window: u32,
        /// The queues that are carried.
        pub include: Patterns,
        /// Exceptions to `include`.
        pub exclude: Patterns,
    }
}

impl Terms {
    /// Returns whether the named queue is carried. In a cluster, `#` includes all virtual hosts.
    pub fn covers(&self, queue: &QueueName) -> bool {
        let name = queue.as_str();
        let is_cluster = self.bridge.is_none();

        // A pattern matches only within its own virtual host, so `#` needs a check of its own. It
        // is recognized by matching the empty name.
        let includes_everything = || self.include.matches("");
        let is_included = self.include.matches(name)
            || (is_cluster && !Host::of(name).is_default() && includes_everything());
        if !is_included || self.exclude.matches(name) {
            return false;
        }

        is_cluster || !packhorse_model::is_system_queue(name)
    }

    /// Returns the same terms, seen from the other side.
    #[must_use]
    pub fn reversed(self) -> Terms {
        Terms {
            sends: self.receives,
            receives: self.sends,
            ..self
        }
    }
}

wire_struct! {
    /// A node of a cluster.
    pub struct Member {
        /// The identity of its store.
        pub broker: BrokerId,
        /// Its host and port.
        pub address: (String, u16),
    }
}

wire_struct! {
    /// The whole state of a queue, for the peer's queue of the same name. It replaces the previous
    /// advert.
    pub struct Advert {
        /// 0 for a queue. 1 for a topic, 2 for a temporary queue or topic.
        pub kind: u8,
        /// The queue's name.
        pub name: QueueName,
        /// Its id, or 0 if there is no such queue. A higher id replaces a lower one.
        pub queue: QueueId,
        /// Rises when the sender wants an advert in return.
        pub question: u64,
        /// The highest question that the sender has seen.
        pub answer: u64,
        /// Its supply and demand.
        pub state: QueueState,
    }
}

wire_struct! {
    /// The supply and demand of a queue.
    #[derive(Default)]
    pub struct QueueState {
        /// Messages that the queue would send, or has sent without a confirm. Apart from zero, this
        /// is an estimate.
        pub supply: u64,
        /// The queue's node is being emptied, and the peer should take the messages even without
        /// demand.
        pub evacuates: bool,
        /// The queue sends nothing because the bridge's user lacks a permission.
        pub withholds: bool,
        /// Why the queue takes no messages.
        pub refusal: Option<LaneRefusal>,
        /// The brokers from the nearest consumer's to the sender. Empty if there is no consumer.
        pub demand: Vec<Tag>,
        /// The selectors of the consumers, sorted, each with its credit. An empty list or selector
        /// means every message.
        pub selectors: Vec<(String, u64)>,
    }
}
