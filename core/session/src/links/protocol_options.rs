//! The options that choose between the behaviors of other brokers.

use packhorse_engine::options::Options;

/// The part of [`Options`] that only front ends and links read. The fields are described there.
#[derive(Debug, Default)]
pub(crate) struct ProtocolOptions {
    pub(crate) javax_exceptions: bool,
    pub(crate) populates_user_id: bool,
    pub(crate) stomp_rabbitmq_topics: bool,
    pub(crate) stomp_bare_topics: bool,
    pub(crate) amqp_rabbitmq_outcomes: bool,
    pub(crate) is_unoptimized: bool,
    pub(crate) classic_cron: bool,
}

impl From<&Options> for ProtocolOptions {
    fn from(options: &Options) -> ProtocolOptions {
        ProtocolOptions {
            javax_exceptions: options.javax_exceptions,
            populates_user_id: options.populates_user_id,
            stomp_rabbitmq_topics: options.stomp_rabbitmq_topics,
            stomp_bare_topics: options.stomp_bare_topics,
            amqp_rabbitmq_outcomes: options.amqp_rabbitmq_outcomes,
            is_unoptimized: options.is_unoptimized,
            classic_cron: options.classic_cron,
        }
    }
}
