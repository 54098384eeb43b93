//! Names that clients and operators cannot give to a new queue or topic, because they mean
//! something else.

use crate::error::{Error, ErrorKind};
use packhorse_model::{QueueName, split_options};

/// The addresses at which other brokers answer requests, each with a description. A name that ends
/// in a dot is a prefix.
const SERVICES: [(&str, &str); 9] = [
    (
        packhorse_model::DELAY_QUEUE,
        "direct use of the broker's queue for delayed exchanges",
    ),
    (
        packhorse_model::REROUTING_QUEUE,
        "direct use of the broker's queue for dead-letter exchanges",
    ),
    ("ActiveMQ.Scheduler.", "a queue or topic of the scheduler"),
    (
        "ActiveMQ.Statistics.",
        "a queue or topic of the statistics service",
    ),
    ("ActiveMQ.Agent", "the command agent of ActiveMQ Classic"),
    ("activemq.management", "the management address of Artemis"),
    (
        "activemq.management.",
        "a reply address of Artemis management",
    ),
    (
        "activemq.notifications",
        "the management notifications of Artemis",
    ),
    ("hornetq.management", "the management address of HornetQ"),
];

/// Fails if `name` is reserved for a service, such as the management address of another broker. An
/// ordinary queue with that name would accept the clients' requests and never answer them.
pub fn check_not_service(name: &str) -> Result<(), Error> {
    // Clients of Artemis 1 put one of these prefixes before every name.
    let bare = name
        .strip_prefix("jms.queue.")
        .or(name.strip_prefix("jms.topic."))
        .unwrap_or(name);
    let is_named = |service: &str| {
        let start = if service.ends_with('.') {
            bare.get(..service.len())
        } else {
            Some(bare)
        };
        start.is_some_and(|start| start.eq_ignore_ascii_case(service))
    };

    let Some((_, meaning)) = SERVICES.iter().find(|(service, _)| is_named(service)) else {
        return Ok(());
    };
    let text = format!(
        "\"{name:.255}\" names {meaning}, which is not supported; use the HTTP API or the command line"
    );
    Err(Error::new(ErrorKind::NotImplemented, text))
}

/// Checks the name of a destination that does not exist yet.
pub fn check_new_name(name: &QueueName) -> Result<(), Error> {
    let (plain, options) = split_options(name.as_str());
    if !options.is_empty() {
        let text = format!(
            "\"{name}\" ends with address options, which cannot be part of a new name; use \"{plain}\""
        );
        return Err(Error::new(ErrorKind::Invalid, text));
    }
    check_not_service(plain)
}

/// An address at which the broker answers requests, as ActiveMQ Classic does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceName<'a> {
    /// Lists and removes scheduled messages.
    Scheduler,
    /// Reports on the broker.
    BrokerStatistics,
    /// Reports on destinations. The field is the rest of the address, which selects them.
    DestinationStatistics(&'a str),
    /// Reports on subscriptions.
    SubscriptionStatistics,
}

impl ServiceName<'_> {
    /// Returns the service that a destination's name stands for.
    #[inline]
    pub fn parse(name: &str) -> Option<ServiceName<'_>> {
        if name.eq_ignore_ascii_case("ActiveMQ.Scheduler.Management") {
            return Some(ServiceName::Scheduler);
        }
        match name.strip_prefix("ActiveMQ.Statistics.")? {
            "Broker" => Some(ServiceName::BrokerStatistics),
            "Subscription" => Some(ServiceName::SubscriptionStatistics),
            rest => Some(ServiceName::DestinationStatistics(
                rest.strip_prefix("Destination")?.trim_start_matches('.'),
            )),
        }
    }
}
