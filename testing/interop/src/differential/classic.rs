//! The suite that compares Packhorse with ActiveMQ Classic, over OpenWire with activemq-client.

mod intended;
mod lists;

use super::jms::generator;
use super::jms::profile::Profile;
use super::{CONFIRMATIONS, Reference, Suite};
use crate::install;

/// The property selects the destination policy in `Classic.java`. The other flags shorten the many restarts.
const PEER_OPTIONS: &str = "-Ddifferential=true -XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

pub(super) const SUITE: Suite = Suite {
    name: "classic",
    reference: Reference::Peer("classic"),
    listener: "openwire",
    peer_environment: &[
        ("CLASSIC_OPENWIRE", "true"),
        ("JDK_JAVA_OPTIONS", PEER_OPTIONS),
    ],
    broker_environment: &[
        ("PACKHORSE_OPENWIRE__LISTEN", "127.0.0.1:0"),
        // Classic has no limit of its own, and no script reaches this one.
        ("PACKHORSE_QUEUES__DELIVERY_LIMIT", "100"),
    ],
    install_client: install::differential_openwire,
    generate: |seed| generator::generate(seed, Profile::for_openwire),
    confirmations: CONFIRMATIONS,
    importer: None,
    intended: intended::DIFFERENCES,
};
