//! The OpenWire front end. A test named `artemis_N` covers the fault that was reported there as ARTEMIS-N.

mod addressing;
mod advisories;
pub(crate) mod client;
mod cluster;
mod connections;
mod consuming;
mod destinations;
mod exceptions;
mod failover;
mod joining;
mod losses;
mod privacy;
mod producing;
mod refusals;
mod stops;
mod subscriptions;
mod transactions;
