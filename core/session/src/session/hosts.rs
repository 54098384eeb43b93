//! The addresses of clients that have entered a virtual host over AMQP 1.0 or STOMP.
//!
//! Such a client uses the names within its host. Each of its addresses is rewritten to one with a
//! full name, so the link layer needs no host.

use super::Peer;
use crate::links::Broker;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::topology::{ServiceName, check_not_service, exchange_address, missing};
use packhorse_model::{Address, Host, QueueId, host_prefix, split_options};
use std::borrow::Cow;

/// Rewrites the addresses of a connection's messages, most of which repeat the previous one.
#[derive(Default)]
pub struct MessageAddresses(Option<Box<Latest>>);

struct Latest {
    host_prefix: Box<str>,
    bare_is_topic: bool,
    address: String,
    qualified: String,
    /// The [`Broker::names_version`] at which `qualified` was checked.
    names_version: Option<u64>,
}

impl MessageAddresses {
    /// Returns the rewriter for the virtual host with this prefix.
    pub(super) fn new(host_prefix: &str) -> MessageAddresses {
        if host_prefix.is_empty() {
            return MessageAddresses(None);
        }
        MessageAddresses(Some(Box::new(Latest {
            host_prefix: host_prefix.into(),
            bare_is_topic: false,
            address: String::new(),
            qualified: String::new(),
            names_version: None,
        })))
    }

    /// Returns whether the connection is in a virtual host other than `/`.
    #[inline]
    pub fn is_in_host(&self) -> bool {
        self.0.is_some()
    }

    /// As [`Peer::qualify`], but a repeated address needs no allocation and no lookup.
    #[inline]
    pub fn qualify<'a>(
        &'a mut self,
        broker: &Broker<'_>,
        address: &'a str,
        bare_is_topic: bool,
    ) -> Result<&'a str, Error> {
        match &mut self.0 {
            Some(latest) => latest.qualify(broker, address, bare_is_topic),
            None => Ok(address),
        }
    }
}

impl Latest {
    #[inline(never)]
    fn qualify(
        &mut self,
        broker: &Broker<'_>,
        address: &str,
        bare_is_topic: bool,
    ) -> Result<&str, Error> {
        let is_repeated = self.names_version == Some(broker.names_version())
            && self.address == address
            && self.bare_is_topic == bare_is_topic;
        if !is_repeated {
            let host = Host::of(&self.host_prefix);
            self.qualified = qualify(broker, host, address, bare_is_topic)?;
            self.names_version = Some(broker.names_version());
            self.bare_is_topic = bare_is_topic;
            address.clone_into(&mut self.address);
        }

        Ok(&self.qualified)
    }
}

impl Peer {
    /// Returns the address with a full name for one that this peer has sent. Outside `/`, the
    /// result is in the peer's virtual host, or is a temporary destination.
    pub fn qualify<'a>(
        &self,
        broker: &Broker<'_>,
        address: &'a str,
        bare_is_topic: bool,
    ) -> Result<Cow<'a, str>, Error> {
        if self.host_prefix.is_empty() {
            return Ok(address.into());
        }

        let qualified = qualify(broker, Host::of(&self.host_prefix), address, bare_is_topic)?;
        Ok(qualified.into())
    }
}

impl Broker<'_> {
    /// Returns whether there is a virtual host with this name.
    pub fn has_host(&self, name: &str) -> bool {
        let hosts = self.topology.hosts().by_prefix();
        hosts.contains_key(&host_prefix(name))
    }

    /// Returns whether a name belongs to a service of this broker or of another kind of broker.
    pub fn is_service_name(name: &str) -> bool {
        ServiceName::parse(name).is_some() || check_not_service(name).is_err()
    }

    /// Returns the id of the queue with this full name.
    pub fn queue_id(&self, name: &str) -> Option<QueueId> {
        Some(self.topology.directory().by_name(name)?.id)
    }

    /// Returns a number that changes whenever a queue, a topic or a forwarding rule comes or goes.
    #[inline]
    pub fn names_version(&self) -> u64 {
        self.topology.directory().version() + self.topology.forwarding().version()
    }

    /// Returns whether a queue still exists.
    pub fn has_queue(&self, queue: QueueId) -> bool {
        self.topology.route(queue).is_some()
    }
}

fn qualify(
    broker: &Broker<'_>,
    host: Host<'_>,
    address: &str,
    bare_is_topic: bool,
) -> Result<String, Error> {
    let qualified = rewrite(broker, host, address, bare_is_topic)?;
    check_not_captured(broker, &qualified)?;
    check_queue_exists(broker, address, &qualified)?;
    Ok(qualified)
}

fn rewrite(
    broker: &Broker<'_>,
    host: Host<'_>,
    address: &str,
    bare_is_topic: bool,
) -> Result<String, Error> {
    let exists = |name: &str| {
        let directory = broker.topology.directory();
        directory.by_name(&host.qualify(name)).is_some()
    };
    let queue = |name: &str| format!("queue://{}{name}", host.prefix());

    // As in the host `/`, the exact name of a queue means that queue.
    if !bare_is_topic && !address.starts_with("queue://") && exists(address) {
        return Ok(queue(address));
    }
    if let Some((exchange, key)) = exchange_address(address) {
        let exchange = escape(&host.qualify(&exchange));
        return Ok(format!("/exchanges/{exchange}/{}", escape(&key)));
    }

    if address == "/queue" {
        let text = "the address \"/queue\", with the queue's name in the subject, is not supported; use /queues/NAME";
        return Err(Error::new(ErrorKind::NotImplemented, text));
    }

    let (plain, options) = split_options(address);
    let parsed = Address::parse(plain)?;
    let name = parsed.name().as_str();
    // A temporary destination belongs to no host. Only those who were told its name know it.
    if parsed.name().is_temporary() {
        return Ok(address.into());
    }

    let unsupported = |what: &str| {
        let text = format!(
            "\"{address:.255}\" names {what}, and the virtual host '{}' has none; use an exchange, such as amq.topic",
            host.name()
        );
        Err(Error::new(ErrorKind::NotImplemented, text))
    };
    if matches!(parsed, Address::Topic(_)) || (bare_is_topic && name == plain) {
        return unsupported("a topic");
    }
    if !exists(name) {
        check_not_service(name)?;
        if name.contains("::") {
            return unsupported("a queue on another address");
        }
    }
    Ok(queue(name) + options)
}

/// Fails if the queue is missing, and `address` has a form with which RabbitMQ creates none.
fn check_queue_exists(broker: &Broker<'_>, address: &str, qualified: &str) -> Result<(), Error> {
    if !address.starts_with("/queues/") && !address.starts_with("/amq/queue/") {
        return Ok(());
    }

    let (plain, _) = split_options(qualified);
    match plain.strip_prefix("queue://") {
        Some(name) if broker.queue_id(name).is_none() => {
            Err(broker.cx.not_found(missing("queue", name).text))
        }
        _ => Ok(()),
    }
}

/// Escapes a part of an exchange's address, so that [`exchange_address`] reads it back.
fn escape(part: &str) -> String {
    part.replace('%', "%25").replace('/', "%2F")
}

/// Fails if a queue of the host `/` has a rewritten address as its name. The link layer would take
/// the address for that queue.
fn check_not_captured(broker: &Broker<'_>, qualified: &str) -> Result<(), Error> {
    let (plain, options) = split_options(qualified);
    let is_taken = |name: &str| {
        let queue = broker.topology.directory().by_name(name);
        queue.is_some_and(|queue| !queue.name.is_temporary())
    };
    if is_taken(qualified) || (!options.is_empty() && is_taken(plain)) {
        let text =
            format!("\"{qualified:.255}\" is also the name of a queue in the virtual host /");
        return Err(Error::new(ErrorKind::Invalid, text));
    }
    Ok(())
}
