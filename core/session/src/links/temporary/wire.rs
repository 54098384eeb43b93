//! The payloads of the service for temporary destinations, as `docs/formats/destinations.md`
//! describes them.

use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::QueueName;

wire_enum! {
    pub(super) enum Request {
        /// The response is empty, and shows that every shard has the changes.
        1 => Update(update: Update),
        /// The response says whether the node has the destination or a namesake.
        2 => Find(name: QueueName),
    }
}

wire_struct! {
    pub(super) struct Update {
        /// The node begins to list all of its destinations.
        pub(super) is_first: bool,
        /// The node has no further changes.
        pub(super) is_last: bool,
        /// Without details, the destination has ended.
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
