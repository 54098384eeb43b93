//! The exchanges, the bindings and the queue declarations, and the search for a message's queues.

pub(super) mod consistent_hash;

use super::dead_letter_routes::{Declarers, read_declarers};
use crate::shared::{Bindings, SharedMap};
use packhorse_catalog::{DeclaredQueue, Exchange, ExchangeBinding, ExchangeKind, Kind};
use packhorse_content::amqp091::Mark;
use packhorse_content::table::{Properties, Table, Value};
use packhorse_lane::wire::Wire;
use packhorse_model::Seed;
use packhorse_routing::{KeySearch, SharedSet};
use std::sync::Arc;

pub(super) const PREDEFINED: [(&str, ExchangeKind); 5] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
];

/// The exchanges, bindings and queue declarations of AMQP 0-9-1.
///
/// The records of one change apply one at a time, so the source or the destination of a binding may
/// not exist. Clones share their memory.
#[derive(Clone, Debug)]
pub struct Exchanges {
    by_name: SharedMap<Arc<str>, Exchange>,
    /// The alternate exchanges that policies give, by the name of the exchange.
    alternates: SharedMap<String, String>,
    queues: SharedMap<String, DeclaredQueue>,
    /// The users who have declared each queue that has a dead-letter exchange.
    declarers: SharedMap<String, Declarers>,
    /// The exclusive queues, as pairs of the owning connection's number and the queue's name. The
    /// connection may be on any node.
    exclusive: Arc<SharedSet<(u64, Arc<str>)>>,
    bindings: Arc<Bindings>,
}

/// Scratch buffers for routing a message, which are reused to avoid allocations.
#[derive(Debug, Default)]
pub struct Search {
    keys: KeySearch,
    /// The exchanges that the message has reached from others, in order of arrival.
    reached: Vec<Arc<str>>,
    /// The same exchanges ordered by name, to detect one that is reached again.
    sorted: Vec<Arc<str>>,
}

packhorse_lane::wire_struct! {
    /// The routing information that is stored with a message while a delayed exchange holds it.
    pub struct DelayedRoute {
        /// The generation of the message's virtual host, which keeps the message out of a later
        /// host with the same name.
        pub host_generation: u64,
        /// The delay that the sender has asked for.
        pub delay_ms: u64,
        /// The full names of the delayed exchanges that the message has reached.
        pub exchanges: Vec<String>,
        /// The message's routing key, and the keys in its `CC` and `BCC` headers.
        pub keys: Vec<String>,
    }
}

impl DelayedRoute {
    /// Reads the route from the start of a waiting message.
    pub fn read(start: &[u8]) -> Option<DelayedRoute> {
        DelayedRoute::decode(Mark::DelayedRoute.read(start)?).ok()
    }
}

/// Parses `/exchange/NAME/KEY` or `/exchanges/NAME/KEY`, RabbitMQ's addresses for STOMP and AMQP
/// 1.0, into the exchange and the routing key.
pub fn exchange_address(text: &str) -> Option<(String, String)> {
    let rest = text.strip_prefix("/exchange")?;
    let rest = rest.strip_prefix('s').unwrap_or(rest).strip_prefix('/')?;
    let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));

    let decode = |text| {
        let decoded = packhorse_model::unescape(text).ok()?.into_owned();
        if decoded.len() <= 255 {
            Some(decoded)
        } else {
            None
        }
    };
    decode(exchange).zip(decode(key))
}

/// Returns a header's value in the form in which bindings compare it: integers have one width, and
/// a byte array equals the string with the same bytes.
fn comparable(value: Value<'_>) -> Value<'_> {
    match value {
        Value::Bytes(bytes) => Value::String(bytes),
        _ => value.as_integer().map_or(value, Value::I64),
    }
}

/// Returns whether a message's headers match a binding of a headers exchange. An argument without a
/// value requires only that the header is present.
fn matches_headers(binding: &ExchangeBinding, headers: Table<'_>) -> bool {
    let arguments = Table(&binding.arguments);
    let mode = arguments
        .get("x-match")
        .and_then(Value::as_text)
        .unwrap_or("all");
    let mut wanted = arguments.iter().filter(|(name, _)| {
        *name != "x-match" && (mode.ends_with("-with-x") || !name.starts_with("x-"))
    });

    let is_met = |(name, wanted): (&str, Value<'_>)| {
        headers
            .get(name)
            .is_some_and(|found| wanted == Value::Void || comparable(found) == comparable(wanted))
    };

    if mode.starts_with("any") {
        wanted.any(is_met)
    } else {
        wanted.all(is_met)
    }
}

impl Exchanges {
    pub(super) fn new(seed: Seed) -> Exchanges {
        let mut exchanges = Exchanges {
            by_name: SharedMap::default(),
            alternates: SharedMap::default(),
            queues: SharedMap::default(),
            declarers: SharedMap::default(),
            exclusive: Arc::default(),
            bindings: Arc::new(Bindings::new(seed)),
        };
        let default_host = "";
        let exists = true;
        exchanges.predefine(default_host, exists);
        exchanges
    }

    /// Adds or removes the exchanges that every virtual host has.
    pub(super) fn predefine(&mut self, prefix: &str, exists: bool) {
        for (name, kind) in PREDEFINED {
            let name = Arc::<str>::from([prefix, name].concat());
            self.by_name.remove(&name);
            if exists {
                let exchange = Exchange {
                    kind,
                    durable: true,
                    ..Exchange::default()
                };
                self.by_name.insert(name, exchange);
            }
        }
    }

    pub fn all(&self) -> &SharedMap<Arc<str>, Exchange> {
        &self.by_name
    }

    /// Returns whether the alternate has changed.
    pub(super) fn set_alternate_of_policy(
        &mut self,
        name: &str,
        alternate: Option<String>,
    ) -> bool {
        if self.alternates.get(name) == alternate.as_ref() {
            return false;
        }

        self.alternates.remove(name);
        if let Some(alternate) = alternate {
            self.alternates.insert(name.into(), alternate);
        }
        true
    }

    /// Returns an exchange's own alternate, or else that of its policy.
    pub(super) fn alternate_of<'a>(
        &'a self,
        name: &str,
        exchange: &'a Exchange,
    ) -> Option<&'a str> {
        let own = exchange.alternate.as_ref();
        own.or_else(|| self.alternates.get(name))
            .map(String::as_str)
    }

    pub fn queues(&self) -> &SharedMap<String, DeclaredQueue> {
        &self.queues
    }

    pub fn is_exclusive(&self, queue: &str) -> bool {
        self.queues
            .get(queue)
            .is_some_and(|declared| declared.owner.is_some())
    }

    pub(super) fn declarers(&self) -> &SharedMap<String, Declarers> {
        &self.declarers
    }

    pub fn owned_by(&self, connection: u64) -> impl Iterator<Item = &str> {
        self.exclusive
            .iter_from(|(owner, _)| *owner < connection)
            .take_while(move |(owner, _)| *owner == connection)
            .map(|(_, name)| &**name)
    }

    pub(super) fn binding_bytes(&self) -> usize {
        self.bindings.bytes()
    }

    pub fn bindings_from<'a, 'n>(
        &'a self,
        exchange: &'n str,
    ) -> impl Iterator<Item = &'a Arc<ExchangeBinding>> + use<'a, 'n> {
        self.bindings.with_source(exchange)
    }

    pub fn bindings_to<'a, 'n>(
        &'a self,
        name: &'n str,
        is_exchange: bool,
    ) -> impl Iterator<Item = &'a Arc<ExchangeBinding>> + use<'a, 'n> {
        self.bindings
            .with_destination(name)
            .filter(move |binding| binding.to_exchange == is_exchange)
    }

    /// Applies the catalog's record of an exchange, a queue declaration or a binding. `None`
    /// removes it.
    pub(super) fn apply(&mut self, kind: Kind, name: &str, value: Option<&[u8]>) {
        // A removed record is read as empty. That fails to decode, so nothing is inserted.
        let value = &mut value.unwrap_or_default();
        match kind {
            Kind::Exchange => {
                self.by_name.remove(name);
                if let Ok(exchange) = Exchange::get(value) {
                    self.by_name.insert(name.into(), exchange);
                }
            }
            Kind::DeclaredQueue => self.set_queue(name, value),
            _ => self.set_binding(name, ExchangeBinding::get(value).ok()),
        }
    }

    /// Replaces the declaration of a queue by the one in `record`, or removes it if `record` is
    /// empty.
    fn set_queue(&mut self, name: &str, mut record: &[u8]) {
        let exclusive_key = |queue: &DeclaredQueue| {
            queue
                .owner
                .map(|(_, (_, connection))| (connection, Arc::<str>::from(name)))
        };

        self.declarers.remove(name);
        if let Some(key) = self.queues.remove(name).as_ref().and_then(exclusive_key) {
            Arc::make_mut(&mut self.exclusive).remove_by(|other| other.cmp(&key));
        }

        let Ok(queue) = DeclaredQueue::get(&mut record) else {
            return;
        };
        if queue.dead_letter_route().is_some() {
            self.declarers
                .insert(name.into(), read_declarers(&queue, record));
        }
        if let Some(key) = exclusive_key(&queue) {
            Arc::make_mut(&mut self.exclusive).insert(key);
        }
        self.queues.insert(name.into(), queue);
    }

    fn set_binding(&mut self, name: &str, new: Option<ExchangeBinding>) {
        let bindings = Arc::make_mut(&mut self.bindings);
        bindings.remove(name);
        if let Some(new) = new {
            bindings.insert(name, new);
        }
    }

    /// Routes a message from the exchange `first`, and calls `visit` with the name of each queue
    /// that it reaches. A queue may be visited more than once. Each exchange routes the message
    /// only once, so cycles of bindings are harmless.
    ///
    /// The last of `keys` is the message's own routing key. If `message` is `None`, visits every
    /// queue that a message with any properties could reach.
    pub fn route(
        &self,
        first: &str,
        keys: &[&str],
        message: Option<&Properties<'_>>,
        search: &mut Search,
        visit: impl FnMut(&str),
    ) {
        self.route_until(first, keys, message, search, visit, |_| false);
    }

    /// As [`Exchanges::route`], but the message stays at each delayed exchange for which `holds`
    /// returns true.
    pub fn route_until(
        &self,
        first: &str,
        keys: &[&str],
        message: Option<&Properties<'_>>,
        search: &mut Search,
        mut visit: impl FnMut(&str),
        mut holds: impl FnMut(&str) -> bool,
    ) {
        let Search {
            keys: states,
            reached,
            sorted,
        } = search;

        let headers = message.map(|message| message.headers.unwrap_or_default());
        let mut next = self.by_name.get_key_value(first);
        let mut done = 0;

        // Search breadth-first. `reached` is the work list, and `done` is the position in it.
        while let Some((name, exchange)) = next {
            // Adds an exchange to the work list, unless it is missing or was reached before.
            let mut reach = |name: &str| {
                if name != first
                    && let Some((name, _)) = self.by_name.get_key_value(name)
                    && let Err(at) = sorted.binary_search(name)
                {
                    sorted.insert(at, name.clone());
                    reached.push(name.clone());
                }
            };

            let mut is_routed = false;
            let mut follow = |binding: &Arc<ExchangeBinding>| {
                // With unknown headers, the alternate exchange counts as reachable too.
                is_routed = headers.is_some();
                if binding.to_exchange {
                    reach(&binding.destination)
                } else {
                    visit(&binding.destination)
                }
            };

            let is_held = exchange.delays && holds(name);
            match &exchange.kind {
                _ if is_held => {}
                ExchangeKind::Direct => keys
                    .iter()
                    .flat_map(|key| self.bindings.keys().exact(name, key))
                    .for_each(follow),
                ExchangeKind::Topic => {
                    for key in keys {
                        self.bindings
                            .keys()
                            .matching(name, key, states, &mut follow);
                    }
                }
                ExchangeKind::Headers if let Some(headers) = headers => self
                    .bindings_from(name)
                    .filter(|binding| matches_headers(binding, headers))
                    .for_each(follow),
                ExchangeKind::ConsistentHash(input) if let Some(message) = message => {
                    let key = keys.last().copied().unwrap_or_default();
                    let bindings = self.bindings_from(name);
                    if let Some(binding) = consistent_hash::choose(bindings, input, key, message) {
                        follow(binding);
                    }
                }
                ExchangeKind::Fanout | ExchangeKind::Headers | ExchangeKind::ConsistentHash(_) => {
                    self.bindings_from(name).for_each(follow)
                }
            }

            if !is_routed
                && !is_held
                && let Some(alternate) = self.alternate_of(name, exchange)
            {
                reach(alternate);
            }

            next = reached
                .get(done)
                .and_then(|name| self.by_name.get_key_value(name));
            done += 1;
        }

        reached.clear();
        sorted.clear();
    }
}
