//! The definitions that are in memory once, however many shards there are.
//!
//! Only the registry changes them. It then mails a snapshot to the other shards, which shares all
//! unchanged memory with the previous one. So a shard reads them without a lock.

mod bindings;
mod host_usage;
mod map;

pub(crate) use bindings::Bindings;
pub use host_usage::HostPermit;
pub(crate) use host_usage::HostUsage;
pub use map::SharedMap;

use std::any::Any;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// A snapshot of the definitions that the shards of a node share. It is cheap to clone.
// The content's type is private to the topology, on which mail must not depend.
#[derive(Clone)]
pub struct SharedDefinitions(pub(crate) Arc<dyn Any + Send + Sync + RefUnwindSafe>);

impl fmt::Debug for SharedDefinitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedDefinitions")
    }
}
