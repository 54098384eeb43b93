//! What nodes ask each other about client ids (`docs/formats/xa-and-client-ids.md`).

use packhorse_lane::{wire_enum, wire_struct};

wire_struct! {
    /// A node's use of an id, which may conflict with the receiver's.
    pub(super) struct Contest {
        pub(super) id: String,
        pub(super) user: Option<String>,
        pub(super) is_exclusive: bool,
        pub(super) closes_old: bool,
        pub(super) stage: Stage,
    }
}

wire_enum! {
    /// Whether the caller's connections have the id.
    #[derive(Copy)]
    pub(super) enum Stage {
        1 => Waiting,
        2 => Granted,
        /// They got it while the node with the claim was unreachable.
        3 => FailedOver,
    }
}

wire_enum! {
    /// The codes 1 to 5 are retired.
    pub(super) enum Request {
        6 => Contest(contest: Contest),
    }
}

wire_enum! {
    /// If nodes answer differently, the variant listed last wins.
    #[derive(Copy, PartialOrd, Ord)]
    pub(super) enum Response {
        1 => Free,
        /// The holder is being closed, or its claim is undecided.
        3 => Busy,
        2 => InUse,
    }
}
