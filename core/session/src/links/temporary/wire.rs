//! The payloads of the service for temporary destinations, as `docs/formats/destinations.md`
//! describes them.

use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::QueueName;

wire_enum! {
    pub(super) enum Request {
        /// Reports creations and deletions. The empty response means that every shard has applied
        /// them.
        1 => Update(update: Update),
        /// The response says whether the node has the destination, or one whose name differs only
        /// in the node.
        2 => Find(name: QueueName),
    }
}

wire_struct! {
    pub(super) struct Update {
        /// The node begins to list all of its destinations.
        pub(super) is_first: bool,
        /// The node has no further changes.
        pub(super) is_last: bool,
        /// The changed names: with details for a creation, and `None` for a deletion.
        pub(super) changes: Vec<(QueueName, Option<Details>)>,
    }
}

wire_struct! {
    pub(super) struct Details {
        pub(super) alias: String,
        pub(super) creator: Option<String>,
        pub(super) created_ms: u64,
    }
}
