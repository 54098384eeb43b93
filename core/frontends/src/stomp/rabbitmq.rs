//! The headers and destinations of RabbitMQ's STOMP plugin.

use super::channel::Durable;
use packhorse_content::amqp091::Incoming;
use packhorse_content::view::Target;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::SubscriptionKey;
use packhorse_model::{DuplicateId, Host, QueueName, Temporary};
use packhorse_session::links::{Broker, exchange_address};
use packhorse_session::session::Peer;
use packhorse_stomp::Frame;

pub(super) const TOPIC_EXCHANGE: &str = "amq.topic";
const QUEUE_NAME: &str = "x-queue-name";

/// The headers of `SUBSCRIBE` that decide which messages RabbitMQ keeps.
const RETENTION_HEADERS: [&str; 9] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-expires",
    "x-max-age",
    "x-max-length",
    "x-max-length-bytes",
    "x-message-ttl",
    "x-overflow",
    "x-stream-offset",
];

/// Returns whether `/topic/` stands for [`TOPIC_EXCHANGE`]. It always does in a virtual host, which
/// has no other topics.
pub(super) fn maps_topics(broker: &Broker<'_>, peer: &Peer) -> bool {
    broker.env().stomp_rabbitmq_topics || !peer.host_prefix.is_empty()
}

/// Returns the address of the exchange and routing key that `/topic/NAME` stands for.
pub(super) fn topic_address(name: &str) -> String {
    // RabbitMQ decodes no escape but that of a slash.
    let key = name.replace("%2F", "/").replace('%', "%25");
    format!("/exchange/{TOPIC_EXCHANGE}/{key}")
}

/// Returns the time to live in the header `expiration` of a `SEND`.
pub(super) fn ttl_ms(frame: &Frame) -> Result<Option<u64>, Error> {
    // The broker puts these headers on every `MESSAGE`, so a `SEND` with one of them forwards a
    // received message. Its `expiration` is then a copied property, and not a request for a TTL.
    if frame.get("expires").is_some() || frame.get("message-id").is_some() {
        return Ok(None);
    }

    Ok(
        match frame.value("expiration", "a number of milliseconds")? {
            Some(0) => Some(Incoming::IMMEDIATE_MS),
            ttl_ms => ttl_ms,
        },
    )
}

pub(super) fn has_durable_header(frame: &Frame) -> bool {
    frame.flag("durable") == Some(true) || frame.flag("persistent") == Some(true)
}

/// Returns the queue or subscription that keeps the messages, if a `SUBSCRIBE` asks for durability
/// with RabbitMQ's headers. All clients that give the same destination and id share it.
pub(super) fn durable(
    frame: &Frame,
    id: &str,
    target: Target<'_>,
    address: &str,
) -> Result<Option<Durable>, Error> {
    if !has_durable_header(frame) || frame.flag("auto-delete") != Some(false) {
        return Ok(None);
    }

    if let Some((exchange, key)) = exchange_address(address) {
        let prefix = Host::of(&exchange).prefix();
        let name = match frame.get(QUEUE_NAME) {
            Some(name) => format!("{prefix}{name}"),
            None => {
                let hash = DuplicateId::of(format!("{exchange}\0{key}\0{id}").as_bytes());
                format!(
                    "{prefix}stomp-subscription.{:032x}",
                    u128::from_be_bytes(hash.0)
                )
            }
        };
        return Ok(Some(Durable::Queue(QueueName::new(&name)?)));
    }

    if !target.is_topic || Temporary::parse(target.name).is_some() {
        return Ok(None);
    }
    Ok(Some(Durable::Subscription(SubscriptionKey {
        client_id: None,
        name: format!("{id}@{}", target.name),
        durable: true,
    })))
}

/// Refuses the queue arguments in a `SUBSCRIBE`, unless its queue has them already.
pub(super) fn check_queue_arguments(
    broker: &Broker<'_>,
    host: Host<'_>,
    frame: &Frame,
    target: Target<'_>,
    durable: Option<&Durable>,
) -> Result<(), Error> {
    let is_queue = !target.is_topic && exchange_address(target.name).is_none();
    let queue = target
        .name
        .strip_prefix("/amq/queue/")
        .unwrap_or(target.name);

    for (header, value) in frame.headers() {
        let is_supported = match header {
            QUEUE_NAME => is_queue || matches!(durable, Some(Durable::Queue(_))),
            "x-queue-type" => value != "stream",
            _ if RETENTION_HEADERS.contains(&header) => {
                is_queue && broker.queue_argument(&host.qualify(queue), header) == Some(value)
            }
            _ => true,
        };
        if !is_supported {
            let text = format!(
                "{header} is not supported in this SUBSCRIBE; declare such a queue first, and subscribe to that"
            );
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }
    }
    Ok(())
}
