//! The frames that carry topics.

use super::Advert;
use crate::{wire_enum, wire_struct};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{BrokerId, QueueName};

wire_enum! {
    /// A frame about topics.
    pub enum TopicFrame {
        /// All that the sender wants over this session. It replaces the previous list.
        1 => Interests(interests: Vec<Interest>),
        /// For the forwarder of the named topic and this subscriber set.
        2 => Advert { subscriber_set: SubscriberSet, advert: Advert },
        /// Between nodes of a cluster: the durable subscription whose definition has this hash was
        /// removed.
        3 => Unsubscribed { key: u64 },
        /// From a draining node: the definition of a durable subscription that must outlast it.
        4 => Handover(definition: Bytes),
        /// Between nodes of a cluster: the sender's durable and shared subscriptions. It replaces
        /// the previous list.
        5 => Named(subscriptions: Vec<NamedSubscription>),
        /// Between nodes of a cluster. The first one follows the sender's first lists.
        6 => Standing(standing: Standing),
        /// Between nodes of a cluster: the durable interests that the sender knows of a third node.
        7 => Gossip { node: BrokerId, interests: Vec<Interest> },
        /// Between nodes of a cluster: the sender's queues of virtual topics.
        8 => VirtualQueues(names: Vec<QueueName>),
        /// Between nodes of a cluster: asks for `Synced` once the earlier frames are applied and
        /// stored. With `relay`, the receiver's other peers must have stored what it passes on to
        /// them.
        9 => Sync { relay: bool },
        /// Answers the `Sync` with the same flag.
        10 => Synced { relay: bool },
        /// Between nodes of a cluster: the broker that a bridge leads to. It precedes that broker's
        /// interests. `address` is empty unless a configuration file defines the bridge.
        11 => BridgePeer { bridge: QueueName, address: String, peer: BrokerId },
    }
}

wire_enum! {
    /// How much a node knows about the subscriptions of its cluster.
    #[derive(Copy, Default)]
    pub enum Standing {
        /// The node waits for other nodes.
        1 => Searching,
        /// All of the node's seeds have answered, but none of them has joined.
        2 => SeedsAnswered,
        /// The node knows the subscriptions, and routes topic messages.
        #[default]
        3 => Joined,
    }
}

wire_struct! {
    /// A durable or shared subscription on a node of a cluster.
    pub struct NamedSubscription {
        /// The hash of its name and client id.
        pub key: u64,
        /// The hash of its name, its client id, its topic and its filters.
        pub definition: u64,
        /// The name of its topic, or a pattern.
        pub topic: QueueName,
        /// The hash of the client id whose messages it leaves out.
        pub no_local: Option<u64>,
        /// Whether it has a consumer on that node.
        pub active: bool,
    }
}

wire_enum! {
    /// The subscriptions that one copy of a message travels to. A broker is named by the value of
    /// its [`crate::Tag`].
    #[derive(Copy, PartialOrd, Ord)]
    pub enum SubscriberSet {
        /// All subscriptions of a broker.
        1 => Broker(broker: u64),
        /// The subscriptions of a cluster node that are neither durable nor shared.
        2 => Node(broker: u64),
        /// A durable or shared subscription, on any node that has it, by the hashes of the
        /// cluster's name and its definition.
        3 => Subscription { cluster: u64, key: u64 },
    }
}

wire_struct! {
    /// What a subscriber set subscribes to, and the way to it.
    #[derive(PartialOrd, Ord)]
    pub struct Interest {
        /// The name of a topic, or a pattern.
        pub topic: QueueName,
        /// Who subscribes.
        pub subscriber_set: SubscriberSet,
        /// The selector, if any.
        pub selector: Option<String>,
        /// Whether messages must be kept for as long as the subscriber set is unreachable.
        pub durable: bool,
        /// Whether a connection on the way is down.
        pub interrupted: bool,
        /// The brokers from the subscriber's to the sender.
        pub path: Vec<u64>,
        /// The number of bridges on the way.
        pub hops: u8,
        /// The lowest hop limit of those bridges.
        pub max_hops: u8,
    }
}
