//! XA and client ids at any node of a cluster.

mod client_ids;
pub(crate) mod xa;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
