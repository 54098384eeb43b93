//! A cluster of real processes behind a load balancer, with the clients of the simulator's cluster worlds.

mod campaign;
mod clients;
mod cluster;
mod patroni;

pub use campaign::{Plan, run};
pub use patroni::patroni;
