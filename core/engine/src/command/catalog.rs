//! The report on a cluster's catalog.

/// The definitions that the nodes of a cluster share, as one node has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatalogReport {
    /// The number of definitions, without deleted ones.
    pub definitions: u64,
    /// A hash of the definitions, which is the same on nodes that have caught up with each other.
    pub digest: u64,
    /// Records sent to other nodes since the start.
    pub sent_total: u64,
    /// Records received from other nodes since the start.
    pub received_total: u64,
    /// Definitions that nodes had before they shared a catalog, and that differ between them. At
    /// most 1,000 are listed.
    pub conflicts: Vec<CatalogConflict>,
}

/// A definition of which each node keeps its own version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatalogConflict {
    /// What it defines, such as `queue` or `user`.
    pub kind: &'static str,
    /// The definition's name.
    pub name: String,
    /// The names of the nodes, grouped by the version that they have.
    pub nodes: Vec<Vec<String>>,
}
