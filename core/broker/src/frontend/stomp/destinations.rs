//! From the client's destinations to addresses. `/temp-queue/NAME` and `/temp-topic/NAME` are private to a connection.

use super::input::Wait;
use super::{Connection, name, required};
use crate::content::stomp::{Target, invalid_header};
use crate::error::{Error, ErrorKind};
use crate::links::{Broker, Producer, ProducerSpec};
use crate::mail::LinkRef;
use packhorse_model::{QueueName, Temporary, split_options};
use packhorse_stomp::Frame;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMP_QUEUE: &str = "/temp-queue/";
const TEMP_TOPIC: &str = "/temp-topic/";
const REMOTE: &str = "/remote-temp-";

/// A connection's temporary destinations.
#[derive(Default)]
pub(super) struct Temporaries {
    names: BTreeMap<Arc<str>, QueueName>,
    aliases: BTreeMap<QueueName, Arc<str>>,
    /// The client's name and the real one of the destination that is being created.
    pub(super) creating: Option<(Arc<str>, QueueName)>,
    /// Idle links that keep the destinations alive.
    owners: BTreeMap<LinkRef, Box<Producer>>,
}

impl Temporaries {
    pub(super) fn len(&self) -> usize {
        self.owners.len()
    }

    pub(super) fn add_owner(&mut self, producer: Box<Producer>) {
        let (alias, name) = self.creating.take().expect("only a temporary destination has an owner");
        self.aliases.insert(name.clone(), alias.clone());
        self.names.insert(alias, name);
        self.owners.insert(producer.link(), producer);
    }

    pub(super) fn take_owners(&mut self) -> impl Iterator<Item = Box<Producer>> + use<> {
        std::mem::take(self).owners.into_values()
    }

    /// Returns the client's name for a destination of its own.
    pub(super) fn alias(&self, target: Target<'_>) -> Option<&str> {
        self.aliases.get(target.name).map(|alias| &**alias)
    }

    pub(super) fn resolve<'a>(&'a self, text: &'a str, bare_is_topic: bool) -> Target<'a> {
        match self.names.get(alias_in(text)) {
            Some(name) => Target { name: name.as_str(), is_topic: text.trim().starts_with(TEMP_TOPIC) },
            None => Target::parse(text.trim(), bare_is_topic),
        }
    }

    /// Returns whether the frame names another connection's temporary destination.
    pub(super) fn is_remote(&self, frame: &Frame) -> bool {
        let text = frame.get("destination").unwrap_or_default().trim();
        text.starts_with(REMOTE) || Temporary::parse(Target::parse(text, false).name).is_some()
    }

    /// Returns the destination of a `SEND` or `SUBSCRIBE` without options, and replaces `address` with its form for
    /// the link layer, which keeps them.
    pub(super) fn destination<'a>(
        &'a self,
        broker: &Broker<'_>,
        frame: &'a Frame,
        address: &mut String,
    ) -> Result<Target<'a>, Error> {
        let text = required(frame, "destination")?.trim();
        let (plain, options) = split_options(text);
        if is_composite(plain) {
            let advice = "write a name with a comma as queue://NAME or topic://NAME";
            let text = format!("STOMP supports one destination per frame, got \"{text:.200}\"; {advice}");
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }
        let target =
            self.resolve(plain, is_multicast(frame, "destination-type")? || is_multicast(frame, "subscription-type")?);
        if plain.starts_with(REMOTE) && Temporary::parse(target.name).is_none() {
            return Err(Error::new(
                ErrorKind::NotFound,
                format!("the temporary destination \"{plain:.200}\" does not exist"),
            ));
        }
        let prefix = match target {
            Target { is_topic: true, .. } => "topic://",
            // The link layer refuses bare names that mean something else on other brokers.
            Target { name, .. } if name == plain => "",
            _ => "queue://",
        };
        address.clear();
        address.extend([prefix, target.name, options]);
        let is_literal = !options.is_empty() && broker.split_address(address, false).1.is_empty();
        Ok(if is_literal { Target::parse(text, target.is_topic) } else { target })
    }
}

/// Returns the part of a header that could be the client's name for a temporary destination.
fn alias_in(text: &str) -> &str {
    split_options(text.trim()).0
}

/// Returns whether the text lists several destinations in the notation of ActiveMQ Classic.
fn is_composite(text: &str) -> bool {
    let has_scheme = |part: &str| part.starts_with("queue://") || part.starts_with("topic://");
    let mut further = text.split(',').skip(1).map(str::trim_start);
    further.any(|part| !has_scheme(text) || has_scheme(part) || part.starts_with('/'))
}

fn is_multicast(frame: &Frame, header: &str) -> Result<bool, Error> {
    match frame.get(header).map(str::trim) {
        Some(kind) if kind.eq_ignore_ascii_case("MULTICAST") => Ok(true),
        Some(kind) if !kind.eq_ignore_ascii_case("ANYCAST") => {
            Err(invalid_header(header, "ANYCAST or MULTICAST", kind).into())
        }
        _ => Ok(false),
    }
}

impl Connection {
    /// Begins to create a temporary destination that the frame is the first to name. Returns whether there is one.
    pub(super) fn create_temporary(&mut self, broker: &mut Broker<'_>) -> Result<bool, Error> {
        let is_new = |text: &&str| {
            (text.starts_with(TEMP_QUEUE) || text.starts_with(TEMP_TOPIC))
                && !self.temporaries.names.contains_key(*text)
        };
        let named = [name(&self.frame, "destination")?, name(&self.frame, "reply-to")?];
        let Some(alias) = named.into_iter().flatten().map(alias_in).find(is_new).map(Arc::<str>::from) else {
            return Ok(false);
        };
        let link = self.next_link()?;
        let name = broker.name_temporary(link, alias.starts_with(TEMP_TOPIC));
        self.open_producer(broker, link, Some(name.as_str()))?;
        self.temporaries.creating = Some((alias, name));
        Ok(true)
    }

    pub(super) fn open_producer(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        address: Option<&str>,
    ) -> Result<(), Error> {
        self.wait = Some(Wait::Open(link));
        let to = self.describe_link(broker, link, address)?;
        broker.open_producer(link, &self.peer.user, to, ProducerSpec { numbering: None, bridges: false })
    }
}
