//! The scripts of JMS applications, which the suites for Artemis and ActiveMQ Classic share.

pub(super) mod generator;
pub(super) mod profile;

/// The deliveries after which a script expects a failing message to be dead-lettered.
pub(super) const DELIVERY_LIMIT: u32 = 3;
