//! The OpenWire front end. A test that cites ARTEMIS-N covers the fault that was reported against
//! Artemis under that number.

mod addressing;
mod advisories;
mod audit;
pub(crate) mod client;
mod closing;
mod cluster;
mod connections;
mod consuming;
mod destinations;
mod exceptions;
mod failover;
mod joining;
mod losses;
mod placement;
mod privacy;
mod producing;
mod refusals;
mod reordering;
mod replay;
mod stops;
mod subscriptions;
mod transactions;
