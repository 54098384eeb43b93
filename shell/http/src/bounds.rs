//! What a removal must leave, beyond what its request says.

use packhorse_broker::RemovalLimits;

/// Set by [`nodes`](crate::nodes) for requests that involve another node. No client can set them.
#[derive(Clone, Default)]
pub(crate) struct Bounds {
    pub(crate) limits: RemovalLimits,
    /// An erasure leaves the messages that were retained after this time, in milliseconds since 1970.
    pub(crate) until_ms: Option<i64>,
}
