//! What nodes tell each other about client ids (`docs/formats/xa-and-client-ids.md`).

use packhorse_lane::{wire_enum, wire_struct};

wire_struct! {
    /// A node's use of an id, from its first connection with that id to its last.
    pub(super) struct Tenure {
        pub(super) id: String,
        pub(super) stamp: u64,
        pub(super) user: Option<String>,
        pub(super) is_exclusive: bool,
        pub(super) closes_old: bool,
    }
}

wire_enum! {
    pub(super) enum Request {
        /// The caller wants to grant an id.
        1 => Claim(tenure: Tenure),
        /// The caller has granted these exclusive ids.
        2 => Hold(tenures: Vec<Tenure>),
        3 => Release(id: String),
        /// Voids the caller's earlier requests. `Hold` follows for all its ids.
        4 => Reset,
        /// Extends the caller's lease. The caller keeps its exclusive ids only while enough nodes
        /// answer this.
        5 => Renew,
    }
}

wire_enum! {
    pub(super) enum Response {
        1 => Agreed,
        2 => InUse,
        /// The holder is being closed, or an earlier claim is undecided.
        3 => Busy,
        /// The caller must close the holders of these ids, if they still have these stamps.
        4 => Overruled(tenures: Vec<(String, u64)>),
    }
}
