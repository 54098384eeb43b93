//! The report on a cluster's catalog.

/// The definitions that the nodes of a cluster share, as one node has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogReport {
    /// The number of definitions, without deleted ones.
    pub definitions: u64,
    /// A hash of the definitions, which is the same on nodes that have caught up with each other.
    pub digest: u64,
    /// Proposals sent to the log since the start.
    pub sent_total: u64,
    /// Entries and snapshots received from the log since the start.
    pub received_total: u64,
    /// Definitions that nodes had before they shared a catalog, and that differ between them. At
    /// most 1,000 are listed.
    pub conflicts: Vec<CatalogConflict>,
    /// The health of the cluster's log.
    pub log: LogReport,
}

/// The health of a cluster's log, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// The log's identity, or 0 if the node has never been in one.
    pub id: u64,
    /// The position that this node has applied.
    pub position: u64,
    /// The name of the leader. With PostgreSQL there is none.
    pub leader: Option<String>,
    /// This node reaches a majority of the voters, or its database.
    pub has_majority: bool,
    /// Every acknowledged change is in force on this node.
    pub is_current: bool,
    /// There is no log yet, because the nodes are merging their catalogs of version 0.2.0.
    pub is_upgrading: bool,
    /// The members, including this node.
    pub members: Vec<LogMember>,
}

/// A member of a cluster's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogMember {
    /// The node's name.
    pub name: String,
    /// Its broker id in hexadecimal.
    pub broker: String,
    /// It counts towards the majority.
    pub is_voter: bool,
    /// Its lease runs, and it has not reported a lapse.
    pub is_current: bool,
    /// It has shut down gracefully.
    pub is_stopped: bool,
    /// The number of log entries between the last change that is in force on the node and the
    /// latest change.
    pub lag: u64,
}

/// A definition of which each node keeps its own version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogConflict {
    /// What it defines, such as `queue` or `user`.
    pub kind: &'static str,
    /// The definition's name.
    pub name: String,
    /// The names of the nodes, grouped by the version that they have.
    pub nodes: Vec<Vec<String>>,
    /// How another version could remove messages of the nodes that give way to it.
    pub hazard: Option<Hazard>,
}

packhorse_lane::wire_struct! {
    /// A setting that can remove waiting messages when it comes into force.
    pub struct Hazard {
        /// The setting with its value, for operators.
        pub setting: String,
        /// It is a limit, and harmless unless the queue drops its oldest messages already.
        pub needs_drop_oldest: bool,
    }
}
