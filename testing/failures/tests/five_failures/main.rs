//! Five failures that other brokers have had, each with a scenario that tries to provoke it.
//!
//! The scenarios run the real broker and journal on a simulated disk, network and clock, so every
//! run is the same. A [`packhorse_sim::Script`] drives the clients and injects the faults. Each
//! producer numbers its messages from 0. At the end, `Script::finish` checks everything that the
//! clients saw for lost, duplicated and reordered messages.
//!
//! `docs/reference/fault-scenarios.md` lists the variations that other tests cover.

mod application;
mod blocked_bridge;
mod lost_delivery;
mod lost_prepared_transaction;
mod rollback_deadlock;
mod stranded_message;
mod support;
