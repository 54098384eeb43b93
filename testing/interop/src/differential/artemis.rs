//! The suite that compares Packhorse with Artemis, through the JMS API of its Core client.

pub(super) mod import;
mod intended;

use super::jms::generator;
use super::jms::profile::Profile;
use super::{CONFIRMATIONS, Reference, Suite};
use crate::install;

/// Adds the address settings that `artemis create` writes. The compiler flag shortens the many restarts.
const PEER_OPTIONS: &str = "-XX:TieredStopAtLevel=1 \
    -Dbrokerconfig.addressSettings.#.defaultAddressRoutingType=MULTICAST \
    -Dbrokerconfig.addressSettings.#.defaultQueueRoutingType=MULTICAST \
    -Dbrokerconfig.addressSettings.#.autoDeleteQueues=false \
    -Dbrokerconfig.addressSettings.#.autoDeleteAddresses=false \
    -Dbrokerconfig.addressSettings.#.maxDeliveryAttempts=3 \
    -Dbrokerconfig.addressSettings.#.deadLetterAddress=DLQ \
    -Dbrokerconfig.addressConfigurations.DLQ.routingTypes=ANYCAST \
    -Dbrokerconfig.addressConfigurations.DLQ.queueConfigs.DLQ.routingType=ANYCAST";

pub(super) const SUITE: Suite = Suite {
    name: "artemis",
    reference: Reference::Peer("artemis-embedded"),
    listener: "amqp",
    peer_environment: &[("JDK_JAVA_OPTIONS", PEER_OPTIONS)],
    broker_environment: &[("PACKHORSE_QUEUES__DELIVERY_LIMIT", "3")],
    install_client: install::differential_core,
    generate: |seed| generator::generate(seed, Profile::for_core),
    confirmations: CONFIRMATIONS,
    importer: None,
    intended: intended::DIFFERENCES,
};
