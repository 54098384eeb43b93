//! The suite that compares Packhorse with RabbitMQ over AMQP 0-9-1, through pika.

mod generator;
mod topology;

use super::Suite;
use super::intended::{Handling, Intended};
use crate::install;

pub(super) const SUITE: Suite = Suite {
    name: "rabbitmq",
    peer_script: "rabbitmq",
    peer_environment: &[("RABBITMQ_QUEUE", "classic")],
    broker_environment: &[],
    install_client: install::differential_pika,
    generate: generator::generate,
    intended: INTENDED,
};

const INTENDED: &[Intended] = &[avoided("A non-durable queue or exchange, after a restart")];

const fn avoided(name: &'static str) -> Intended {
    Intended { name, handling: Handling::Avoided }
}
