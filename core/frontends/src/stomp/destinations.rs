//! From the client's destinations to addresses. `/temp-queue/NAME` and `/temp-topic/NAME` are
//! private to a connection.

use super::channel::{Command, Temporaries};
use super::rabbitmq;
use packhorse_content::view::Target;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::MAX_MEMBERS;
use packhorse_model::{Temporary, split_options};
use packhorse_session::links::Broker;
use packhorse_session::session::Peer;
use packhorse_stomp::{Frame, is_composite};

pub(super) const TEMP_QUEUE: &str = "/temp-queue/";
const TEMP_TOPIC: &str = "/temp-topic/";
const REMOTE: &str = "/remote-temp-";

/// Returns the part of a header that could be the client's name for a temporary destination.
pub(super) fn alias_in(text: &str) -> &str {
    split_options(text.trim()).0
}

pub(super) fn resolve<'a>(
    temporaries: &'a Temporaries,
    text: &'a str,
    bare_is_topic: bool,
) -> Target<'a> {
    match temporaries.name_of(alias_in(text)) {
        Some(name) => Target {
            name: name.as_str(),
            is_topic: text.trim().starts_with(TEMP_TOPIC),
        },
        None => Target::parse(text.trim(), bare_is_topic),
    }
}

/// Returns whether the frame names another connection's temporary destination.
pub(super) fn is_remote(frame: &Frame) -> bool {
    let text = frame.get("destination").unwrap_or_default().trim();
    let bare_is_topic = false;
    text.starts_with(REMOTE) || Temporary::parse(Target::parse(text, bare_is_topic).name).is_some()
}

/// If the frame names a temporary destination that does not exist yet, returns the command that
/// creates it.
pub(super) fn new_temporary(
    temporaries: &Temporaries,
    frame: &Frame,
) -> Result<Option<Command<'static>>, Error> {
    let is_new = |text: &&str| {
        (text.starts_with(TEMP_QUEUE) || text.starts_with(TEMP_TOPIC))
            && temporaries.name_of(text).is_none()
    };
    // The members with a temporary prefix are the same for all clients.
    let is_rabbitmq = false;
    let named = frame
        .identifier("destination")?
        .into_iter()
        .flat_map(|text| split(text, is_rabbitmq))
        .chain(frame.identifier("reply-to")?);
    let alias = named.map(alias_in).find(is_new);
    Ok(alias.map(|alias| Command::OpenTemporary {
        alias: alias.into(),
        is_topic: alias.starts_with(TEMP_TOPIC),
    }))
}

/// Returns whether a destination lists several. In RabbitMQ, a comma is part of a name such as
/// `/queue/a,b`, so there a further member needs a prefix of its own.
pub(super) fn is_list(text: &str, is_rabbitmq: bool) -> bool {
    let (plain, _) = split_options(text.trim());
    if is_rabbitmq && plain.starts_with('/') && !plain.starts_with("/temp-") {
        let mut later_parts = plain.split(',').skip(1);
        return later_parts.any(|part| part.trim_start().starts_with('/') || part.contains("://"));
    }
    is_composite(plain)
}

/// Splits a composite destination into its members. Any other destination yields just itself.
fn split(text: &str, is_rabbitmq: bool) -> impl Iterator<Item = &str> + Clone {
    let is_list = is_list(text, is_rabbitmq);
    text.split(move |character| is_list && character == ',')
        .map(str::trim)
}

/// Returns the destinations that a frame names.
pub(super) fn members(
    frame: &Frame,
    is_rabbitmq: bool,
) -> Result<impl Iterator<Item = &str> + Clone, Error> {
    let members = split(frame.required("destination")?, is_rabbitmq);
    match members.clone().count() {
        ..=MAX_MEMBERS => Ok(members),
        count => Err(super::invalid(format!(
            "a composite destination must have 1 to {MAX_MEMBERS} members, got {count}"
        ))),
    }
}

/// Decides whether names without a prefix mean topics. Most frames repeat the previous name.
#[derive(Default)]
pub(super) struct BareNames {
    latest: String,
    is_topic: bool,
    /// The [`Broker::names_version`] at which `latest` was looked up.
    names_version: u64,
}

impl BareNames {
    fn is_topic(
        &mut self,
        broker: &Broker<'_>,
        peer: &Peer,
        frame: &Frame,
        name: &str,
    ) -> Result<bool, Error> {
        let follows_directory = broker.env().stomp_bare_topics
            && peer.host_prefix.is_empty()
            && Target::parse(name, false).name == name
            && frame.get("destination-type").is_none()
            && frame.get("subscription-type").is_none();
        if !follows_directory {
            return Ok(frame.is_multicast()?);
        }

        if self.latest != name || self.names_version != broker.names_version() {
            let addresses = broker.addresses();
            self.is_topic =
                addresses.is_only_topic(name) && addresses.anycast_queues(name).is_empty();
            self.names_version = broker.names_version();
            name.clone_into(&mut self.latest);
        }
        Ok(self.is_topic)
    }
}

/// Resolves `text`, which is one destination of a `SEND` or `SUBSCRIBE`. Returns the destination
/// without its options, and overwrites `address` with the link layer's address, including options.
/// That address still has the name within the peer's virtual host.
pub(super) fn destination<'a>(
    broker: &Broker<'_>,
    peer: &Peer,
    temporaries: &'a Temporaries,
    frame: &'a Frame,
    text: &'a str,
    bare_names: &mut BareNames,
    address: &mut String,
) -> Result<Target<'a>, Error> {
    if rabbitmq::maps_topics(broker, peer)
        && let Some(name) = text.strip_prefix("/topic/")
    {
        *address = rabbitmq::topic_address(name);
        return Ok(Target {
            name,
            is_topic: true,
        });
    }

    let (plain, options) = split_options(text);
    let bare_is_topic = bare_names.is_topic(broker, peer, frame, plain.trim())?;
    let target = resolve(temporaries, plain, bare_is_topic);
    if plain.starts_with(REMOTE) && Temporary::parse(target.name).is_none() {
        let text = format!("the temporary destination \"{plain:.200}\" does not exist");
        return Err(Error::new(ErrorKind::NotFound, text));
    }

    let prefix = match target {
        Target { is_topic: true, .. } => "topic://",
        // A name without a prefix stays bare, so that the link layer can refuse those that mean
        // something else on other brokers.
        Target { name, .. } if name == plain => "",
        _ => "queue://",
    };
    let name = if rabbitmq::maps_topics(broker, peer) && plain.starts_with("/queue/") {
        rabbitmq::unescape_slashes(target.name)
    } else {
        target.name.into()
    };
    address.clear();
    address.extend([prefix, &*name, options]);

    // If the broker does not read the suffix as options, it is part of the name.
    let is_literal = !options.is_empty() && {
        let qualified = peer.qualify(broker, address, false)?;
        broker.options_in(&qualified).is_empty()
    };
    Ok(if is_literal {
        Target::parse(text, target.is_topic)
    } else {
        target
    })
}
