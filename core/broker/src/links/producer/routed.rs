//! Messages for exchanges.
//!
//! As in RabbitMQ, each queue stores its copy by itself, and the confirm waits for all of them. A message that needs more
//! than that, such as a large one, takes the path of a composite destination.

use super::{Producer, Publish, Published};
use crate::content::amqp091::{Buffers, Envelope, describe, queue_of, readdress};
use crate::content::is_standard;
use crate::content::stomp::Outgoing;
use crate::error::{Error, ErrorKind};
use crate::links::relay::{Addressee, Recipient, Relay};
use crate::links::{Addresses, Broker, LARGE_FROM_BYTES, TxnWork};
use crate::mail::{LinkRef, Pacing, Payload, Principal};
use crate::topology::{Route, Search, exchange_address, located, missing};
use packhorse_access::Right;
use packhorse_amqp091::{Table, Value};
use packhorse_model::{Address, Identity, QueueKind, QueueName, Temporary, is_system_queue, split_host};

/// The most that the copies of one message add to a batch outside a transaction.
const MAX_FAN_OUT_BYTES: u64 = 64 << 20;
/// Maximum routing keys of a message, with those in `CC` and `BCC`.
const MAX_KEYS: usize = 1024;

/// What the exchanges have decided about a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Routing {
    pub(crate) copies: usize,
    pub(crate) delay_ms: u64,
}

/// Returns the full name for a name in the virtual host with this prefix.
fn qualify<'a>(prefix: &str, name: &'a str, buffer: &'a mut String) -> &'a str {
    if prefix.is_empty() {
        return name;
    }
    prefix.clone_into(buffer);
    buffer.push_str(name);
    buffer
}

impl Addresses<'_> {
    /// Returns the exchange that an address names, unless a queue has that name.
    #[inline]
    pub(in crate::links) fn find_exchange_address(
        &self,
        user: &Principal,
        text: &str,
    ) -> Result<Option<Addressee>, Error> {
        let Some(to) = exchange_address(text).filter(|_| self.topology.directory().by_name(text).is_none()) else {
            return Ok(None);
        };
        self.check_exchange(user, &to.0).map(|()| Some(Addressee::Exchange(to.into())))
    }

    /// The default exchange needs a right on each queue instead.
    fn check_exchange(&self, user: &Principal, name: &str) -> Result<(), Error> {
        if split_host(name).1.is_empty() || *user == Principal::System {
            return Ok(());
        }
        self.cx.access.authorize(user, Right::Send, name)?;
        if self.topology.exchanges().all().get(name).ok_or_else(|| missing("exchange", name))?.internal {
            return Err(Error::new(
                ErrorKind::Unauthorized,
                format!("cannot publish to internal exchange {}", located(name)),
            ));
        }
        Ok(())
    }

    pub(in crate::links) fn check_not_exclusive(&self, link: LinkRef, queue: &str) -> Result<(), Error> {
        let asker = (self.cx.storage.broker_id(), (self.cx.incarnation, link.connection.0));
        if self.topology.exchanges().queues().get(queue).and_then(|it| it.owner).is_some_and(|owner| owner != asker) {
            return Err(Error::new(
                ErrorKind::Locked,
                format!("cannot obtain exclusive access to locked queue {}", located(queue)),
            ));
        }
        Ok(())
    }

    fn route_to(&self, queue: &str) -> Option<Route> {
        let id = self.topology.directory().by_name(queue)?.id;
        self.topology.route(id).filter(|_| id.kind() == QueueKind::Queue && !is_system_queue(queue))
    }

    /// Returns the queues that a message can reach, whatever its headers are.
    pub(super) fn possible_queues(&self, exchange: &str, key: &str) -> Vec<Address> {
        let mut names = Vec::from_iter(
            QueueName::new(&[exchange, key].concat()).ok().filter(|_| split_host(exchange).1.is_empty()),
        );
        self.topology
            .exchanges()
            .route(exchange, &[key], None, &mut Search::default(), |name| names.extend(QueueName::new(name)));
        names.into_iter().map(Address::Queue).collect()
    }
}

impl Producer {
    /// Sets the destinations of a relay's next message, except for the queues in `avoided`. Counts it if it has none.
    /// All names are those within the virtual host with `prefix`.
    pub(crate) fn address_exchange(
        &mut self,
        broker: &mut Broker<'_>,
        (prefix, to): (&str, Envelope<'_>),
        headers: Table<'_>,
        avoided: &[&str],
    ) -> Result<Routing, Error> {
        let (addresses, Relay { next, search, routes, full_name, .. }) =
            (broker.addresses(), &mut **self.relay.as_mut().expect("the producer is a relay"));
        let exchange = qualify(prefix, to.exchange, full_name);
        addresses.check_exchange(&self.user, exchange)?;
        let lists = headers.iter().filter(|(name, _)| matches!(*name, "CC" | "BCC"));
        let mut all = Vec::from_iter(lists.flat_map(|(_, list)| list.items()).filter_map(Value::as_text));
        if all.len() >= MAX_KEYS {
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("CC and BCC must have fewer than {MAX_KEYS} routing keys, got {}", all.len()),
            ));
        }
        all.extend((!all.is_empty()).then_some(to.key));
        let (keys, mut delays) = (if all.is_empty() { &[to.key] } else { &all[..] }, false);
        routes.clear();
        let mut add = |queue: &str| {
            let (own, local) = split_host(queue);
            routes.extend(addresses.route_to(queue).filter(|_| own == prefix && !avoided.contains(&local)));
        };
        if !to.exchange.is_empty() {
            delays = addresses.topology.exchanges().route(exchange, keys, Some(headers), search, add);
        } else if Temporary::parse(queue_of(to.key)).is_some() {
            match addresses.find_addressee(&self.user, queue_of(to.key), false) {
                Err(Error { kind: ErrorKind::NotFound, .. }) => {}
                found => return found.map(|found| *next = Some(found)).map(|()| Routing { copies: 1, delay_ms: 0 }),
            }
        } else {
            for key in keys {
                let queue = qualify(prefix, key, full_name);
                addresses.cx.access.authorize(&self.user, Right::Send, queue).map(|()| add(queue))?;
            }
        }
        routes.sort_unstable_by_key(|route| route.queue);
        routes.dedup_by_key(|route| route.queue);
        let copies = routes.len();
        if copies == 0 {
            // The agent keeps a dead letter that has no route.
            if self.link.connection != crate::mail::AGENT || self.user != Principal::System {
                broker.cx.record_unrouted(qualify(prefix, to.exchange, full_name), "no queue matches at the exchange");
            }
            // A node that cannot be asked may know a queue or a binding for it.
            if broker.cx.network.cluster.is_some()
                && let error @ Error { kind: ErrorKind::NotJoined, .. } =
                    broker.cx.not_found("there is no route for the message".into())
            {
                return Err(error);
            }
        }
        *next = Some(if copies == 1 {
            Addressee::One(Recipient::Found(routes[0]))
        } else {
            Addressee::Routed(std::mem::take(routes))
        });
        let delay = delays.then(|| headers.get("x-delay")).flatten();
        let delay_ms = match delay {
            Some(Value::F64(ms)) => ms as i64,
            Some(Value::F32(ms)) => ms as i64,
            other => other.and_then(|it| it.as_integer().or_else(|| it.as_text()?.parse().ok())).unwrap_or(0),
        };
        Ok(Routing { copies, delay_ms: delay_ms.max(0).cast_unsigned() })
    }

    /// Routes a message of another protocol, if its address is an exchange. It has no way to return, so it must be routable.
    pub(super) fn resolve_exchange(
        &mut self,
        broker: &mut Broker<'_>,
        to: Addressee,
        message: &mut Publish<'_>,
    ) -> Result<Addressee, Error> {
        let Addressee::Exchange(to) = to else { return Ok(to) };
        let (prefix, exchange) = split_host(&to.0);
        let (to, mut buffers) = (Envelope { exchange, key: &to.1 }, Buffers::default());
        let headers = describe(&Outgoing::fields(&message.head, self.fields_of(message)), "", &mut buffers)
            .1
            .headers
            .unwrap_or_default()
            .0
            .to_vec();
        let Routing { copies, delay_ms } = self.address_exchange(broker, (prefix, to), Table(&headers), &[])?;
        let routed = self.relay.as_mut().and_then(|relay| relay.next.take()).filter(|_| copies > 0);
        message.head.delay_by(delay_ms);
        let content =
            message.payload.bytes().filter(|_| is_standard(&message.head)).map(|content| readdress(content, to));
        if let Some(content) = content.filter(|content| content.len() <= LARGE_FROM_BYTES) {
            message.payload = Payload::Shared(content.into());
        }
        if let (Some(Identity::Number(_)), Ok(name)) =
            (message.identity, QueueName::new(&format!("/{:.60}", to.exchange)))
        {
            message.identity = self.identify_copies(broker, &Address::Queue(name), message);
        }
        if message.pacing == Pacing::Credit {
            message.pacing = Pacing::Refusable;
        }
        routed.ok_or_else(|| {
            Error::new(
                ErrorKind::NotFound,
                format!("exchange {:?} has no queue for the routing key {:?}", to.exchange, to.key),
            )
        })
    }

    pub(super) fn may_fan_out(&self, broker: &Broker<'_>, routes: &[Route], message: &Publish<'_>) -> bool {
        routes.iter().all(|route| broker.topology.route(route.queue).is_none())
            || !routes.iter().any(|route| broker.topology.is_forwarded(route.queue))
                && broker.may_publish_now(self, message)
                && message.payload.length() * routes.len() as u64 <= MAX_FAN_OUT_BYTES
    }

    pub(super) fn fan_out(
        &mut self,
        broker: &mut Broker<'_>,
        mut routes: Vec<Route>,
        txns: &mut TxnWork,
        message: &Publish<'_>,
    ) -> Published {
        let mut result = Published::Pending;
        routes.retain(|route| broker.topology.route(route.queue).is_some());
        if routes.is_empty() {
            broker.abort_large(self);
            broker.cx.storage.discard(&message.payload);
            result = broker.complete(self.link, txns, message);
        } else if let (Some(tag), None) = (message.confirm, message.txn) {
            broker.links.tallies.expect(self.link, tag, routes.len());
        }
        for route in &routes {
            result = broker.publish_now(self, *route, txns, Publish { payload: message.payload.clone(), ..*message });
            if let Published::Refused(_) = result {
                broker.discard(txns, message);
                break;
            }
        }
        self.relay.as_mut().expect("the producer is a relay").routes = routes;
        result
    }
}
