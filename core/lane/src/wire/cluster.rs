//! The frames that make a cluster one broker: calls, the catalog and circuits.

use crate::{wire_enum, wire_struct};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::BrokerId;

wire_enum! {
    /// A frame between two nodes of a cluster. The codes 7 and 8 are retired.
    pub enum ClusterFrame {
        /// The nodes that the sender can relay calls to. It replaces the previous list.
        1 => Neighbors(nodes: Vec<Neighbor>),
        /// A request, for the receiver or one of its neighbors.
        2 => Call(call: Envelope),
        /// The response to a `Call`.
        3 => Response(response: Envelope),
        /// Asks for the receiver's catalog of version 0.2.0, and for all later changes of it.
        /// `after` is always 0.
        4 => Subscribe { after: u64 },
        /// The definitions up to a position. The next page follows the receiver's `Stored`.
        5 => Page { definitions: Vec<Definition>, through: u64, is_last: bool },
        /// The last `Page` is durable and in force.
        6 => Stored,
        /// Asks the receiver to pass a segment on over its connection with this number.
        9 => Forward { connection: u64, circuit: u64, segment: Segment },
        /// A segment that the sender has got over its connection with this number.
        10 => Forwarded { connection: u64, circuit: u64, segment: Segment },
        /// A message between the logs of two nodes.
        11 => Log(message: Bytes),
        /// How far the sender has got in its log.
        12 => Progress(progress: Progress),
        /// Extends a lease without the log.
        13 => Lease(frame: LeaseFrame),
    }
}

impl ClusterFrame {
    /// Returns whether the frame may use the control connection.
    pub fn is_control(&self) -> bool {
        matches!(self, ClusterFrame::Log(_) | ClusterFrame::Lease(_))
    }
}

wire_enum! {
    /// A step in the extension of a lease.
    #[derive(Copy)]
    pub enum LeaseFrame {
        /// Asks the receiver to count the sender's lease anew.
        1 => Extend(extension: Extension),
        /// The sender has done so. If it has no proposal in flight, it gives the sequence number of
        /// its last one.
        2 => Granted { run: u64, number: u64, idle_after: Option<u64> },
    }
}

wire_struct! {
    /// The lease that a node wants to extend.
    #[derive(Copy)]
    pub struct Extension {
        /// The log that has the lease.
        pub log_id: u64,
        /// The node's incarnation.
        pub run: u64,
        /// Counts the attempts of that run.
        pub number: u64,
        /// For how long the lease keeps the node current.
        pub current_ms: u64,
        /// For how long it keeps the node's claims.
        pub claims_ms: u64,
    }
}

wire_struct! {
    /// How far a node has got in its log.
    #[derive(Copy)]
    pub struct Progress {
        /// The log of the node's catalog, or 0 if it has none.
        pub log_id: u64,
        /// The position of the last change that the node has applied.
        pub applied: u64,
        /// The position of the last change that is durable and in force there.
        pub in_force: u64,
        /// The node has a lease, with all earlier changes in force.
        pub is_current: bool,
    }
}

wire_enum! {
    /// A part of a session that runs through a third node.
    pub enum Segment {
        /// Begins the session.
        1 => Open,
        /// The next bytes of its stream of frames.
        2 => Data(bytes: Bytes),
        /// Ends the session, with a stall code and an explanation.
        3 => Close { code: String, text: String },
    }
}

wire_struct! {
    /// A node that is connected to the sender.
    pub struct Neighbor {
        /// The identity of its store.
        pub broker: BrokerId,
        /// Its current run.
        pub incarnation: u64,
        /// The number of the sender's connection to this node. It changes when that connection is
        /// replaced.
        pub connection: u64,
    }
}

wire_struct! {
    /// A request or a response with its addresses.
    pub struct Envelope {
        /// The node that wrote it.
        pub from: BrokerId,
        /// The node that it is for.
        pub to: BrokerId,
        /// The run of the calling node.
        pub incarnation: u64,
        /// The number of the call within that run.
        pub number: u64,
        /// The service that defines the payload.
        pub service: u8,
        /// The request or response.
        pub payload: Bytes,
    }
}

wire_struct! {
    /// One record of a catalog without a log.
    pub struct Definition {
        /// The namespace of the name.
        pub kind: u8,
        /// What is defined.
        pub name: String,
        /// A higher version replaces a lower one.
        pub version: u64,
        /// The node that made the change and its value, which is `None` for a deletion. A
        /// definition that is older than the catalog has one value for each node that had it, in
        /// the order of their ids.
        pub values: Vec<(BrokerId, Option<Bytes>)>,
    }
}
