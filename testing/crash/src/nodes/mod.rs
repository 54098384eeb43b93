//! Several broker processes that are connected by bridges or form a cluster.

mod campaign;
mod clients;
mod node;
pub mod partitions;

pub use campaign::{Plan, Topology, run};
pub use clients::{Running, judge, judge_unordered};
pub use node::{Node, SECRET};
