//! The definitions that are in memory once, however many shards there are.
//!
//! Only the registry changes them. It then mails a snapshot to the other shards, which shares all
//! unchanged memory with the previous one. So a shard reads them without a lock.

mod bindings;
mod host_usage;

pub(crate) use bindings::Bindings;
pub use host_usage::HostPermit;
pub(crate) use host_usage::HostUsage;

use packhorse_model::SortedMap;
use std::sync::Arc;

/// A snapshot of the definitions that the shards of a node share. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct SharedDefinitions {
    pub(crate) bindings: Arc<Bindings>,
    /// By the prefix of the virtual host.
    pub(crate) host_usage: Arc<SortedMap<String, HostUsage>>,
}
