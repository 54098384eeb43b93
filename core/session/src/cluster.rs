//! What a connection needs from the other nodes of a cluster: XA branches, client ids and the
//! messages that a browser sees.

pub(crate) mod browsing;
pub(crate) mod client_ids;
pub(crate) mod forward;
mod other_nodes;
pub(crate) mod xa;

pub(crate) use browsing::Holder;
pub use browsing::{Browsing, CURSORS};
pub use forward::OTHER_NODES;
pub use xa::{CALLING_NODES, ClusterXa, fuzz_xa_starts};
