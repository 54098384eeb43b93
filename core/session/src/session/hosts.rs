//! The addresses of clients that have entered a virtual host over AMQP 1.0 or STOMP.
//!
//! Such a client uses the names within its host. Each of its addresses is rewritten to one with a
//! full name, so the link layer needs no host.

use super::Peer;
use crate::links::Broker;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::topology::{check_not_service, exchange_address};
use packhorse_model::{Address, Host, host_prefix, split_options};
use std::borrow::Cow;

/// Rewrites the addresses of a connection's messages, most of which repeat the previous one.
#[derive(Default)]
pub struct MessageAddresses(Option<Box<Latest>>);

struct Latest {
    host_prefix: Box<str>,
    bare_is_topic: bool,
    address: String,
    qualified: String,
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
        })))
    }

    /// As [`Peer::qualify`], but does not allocate for a repeated address.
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
        let is_repeated = !self.qualified.is_empty()
            && self.address == address
            && self.bare_is_topic == bare_is_topic;
        if !is_repeated {
            let host = Host::of(&self.host_prefix);
            self.qualified = qualify(broker, host, address, bare_is_topic)?;
            self.bare_is_topic = bare_is_topic;
            address.clone_into(&mut self.address);
        }

        check_not_captured(broker, &self.qualified)?;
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
        check_not_captured(broker, &qualified)?;
        Ok(qualified.into())
    }
}

impl Broker<'_> {
    /// Returns whether there is a virtual host with this name.
    pub fn has_host(&self, name: &str) -> bool {
        let hosts = self.topology.hosts().by_prefix();
        hosts.contains_key(&host_prefix(name))
    }
}

fn qualify(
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
