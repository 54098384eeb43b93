//! Producers without an address, whose messages each name their destination.
//!
//! The credit of such a link depends on no queue. A message for a full queue waits at that queue,
//! so others pass it. A message for a missing queue waits in the link's backlog while the queue is
//! created.

mod authorized;

use super::{AddressOptions, Addresses, Broker, TemporaryService};
use authorized::AuthorizedNames;
use packhorse_access::Right;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{LinkRef, Principal, Request};
use packhorse_engine::topology::{DelayedRoute, Route, ServiceName, check_not_service};
use packhorse_model::{Address, ConnectionId, QueueId, QueueKind, QueueName, SortedSet};
use std::sync::Arc;
use std::task::Poll;

/// Where one message goes.
#[derive(Clone, Debug)]
pub(crate) enum Recipient {
    Found(Route),
    Missing(Address),
    Creating(Address),
    Refused(Box<Error>),
}

impl Recipient {
    /// Handles the end of the destination's creation. After a success it is `Missing` again, so
    /// that the next poll looks up its route.
    pub(super) fn on_created(&mut self, error: Option<Box<Error>>) {
        if let Recipient::Creating(address) = self {
            *self = match error {
                Some(error) => Recipient::Refused(error),
                None => Recipient::Missing(address.clone()),
            };
        }
    }
}

/// What a sender has addressed.
#[derive(Clone, Debug)]
pub(crate) enum Addressee {
    One(Recipient),
    /// One of the anycast queues of an address, named as `ADDRESS::QUEUE`. No rule applies to it.
    Qualified(Route),
    /// The members of a composite destination.
    Several(Vec<Address>),
    /// An address with a [`ServiceName`].
    Service(Address),
    /// An exchange and a routing key. Routing waits until the message's headers are known.
    Exchange(Arc<(String, String)>),
    /// The queues that an exchange has chosen, which may be none.
    Routed(Vec<Route>),
    /// The message has reached a delayed exchange.
    Delayed(Arc<Delayed>),
}

impl Addressee {
    #[inline]
    pub(super) fn of_route(route: Route, is_qualified: bool) -> Addressee {
        if is_qualified {
            Addressee::Qualified(route)
        } else {
            Addressee::One(Recipient::Found(route))
        }
    }
}

/// What the exchanges have decided about a message that one of them delays.
#[derive(Debug)]
pub(crate) struct Delayed {
    pub(super) route: DelayedRoute,
    /// The queues that it reaches without passing a delayed exchange.
    pub(super) undelayed: Vec<Route>,
}

#[derive(Debug, Default)]
pub(crate) struct Relay {
    /// The addressee of the message that is arriving.
    pub(crate) next: Option<Addressee>,
    /// The addressee of all messages, if the link has an address that is no queue or topic.
    pub(super) fixed: Option<Addressee>,
    latest: LatestAddress,
    /// The queues that the user may send to through the default exchange.
    pub(super) authorized_queues: AuthorizedNames,
    /// The exchanges that the user may publish to.
    pub(super) authorized_exchanges: AuthorizedNames,
    /// Memory for routing through exchanges.
    pub(super) search: packhorse_engine::topology::Search,
    pub(super) routes: Vec<Route>,
    pub(super) full_name: String,
    /// A message without a route at a named exchange is dropped instead of refused.
    pub(super) allows_unroutable: bool,
    /// The queues with limits that know this link.
    limited: SortedSet<QueueId>,
}

/// The address of the previous message, which most messages repeat.
#[derive(Debug, Default)]
struct LatestAddress {
    text: String,
    bare_is_topic: bool,
    queue: Option<(QueueId, QueueName)>,
    authorized: AuthorizedNames,
    is_qualified: bool,
}

impl Relay {
    /// As [`Addresses::find_addressee`]. A repeated address is not parsed again.
    /// A new one makes the connection count in its virtual host.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        broker: &mut Broker<'_>,
        connection: ConnectionId,
        user: &Principal,
        to: &str,
        bare_is_topic: bool,
    ) -> Result<Addressee, Error> {
        let addresses = broker.addresses();
        let latest = &mut self.latest;
        if let Some((queue, name)) = &latest.queue
            && latest.text == to
            && latest.bare_is_topic == bare_is_topic
            && let Some(route) = addresses.topology.route(*queue)
        {
            let rules_version = addresses.topology.forwarding().version();
            let authorize = || match addresses.authorize(user, Right::Send, name) {
                // The name alone does not tell a declared queue from a pattern.
                Err(_) if queue.kind() == QueueKind::Queue => {
                    addresses.authorize_address(user, Right::Send, &Address::Queue(name.clone()))
                }
                result => result,
            };
            latest.authorized.check(
                &addresses.cx.access,
                rules_version,
                user,
                name.as_str(),
                authorize,
            )?;
            return Ok(Addressee::of_route(route, latest.is_qualified));
        }

        let found = addresses.find_addressee(user, to, bare_is_topic)?;
        broker.use_host_of_addressee(connection, user, &found)?;

        let addresses = broker.addresses();
        if let Addressee::One(Recipient::Found(route)) | Addressee::Qualified(route) = found {
            let queue = route.queue;
            latest.is_qualified = matches!(found, Addressee::Qualified(_));
            latest.queue = match addresses.topology.directory().by_id(queue) {
                // Do not cache a temporary destination, because it can move to another node.
                Some(defined) if !defined.name.is_temporary() => {
                    // The rights on a subscription are those on its topic.
                    let name = match addresses.topology.subscriptions().by_id(queue) {
                        Some(binding) => binding.topic.as_name(),
                        None => &defined.name,
                    };
                    Some((queue, name.clone()))
                }
                _ => None,
            };
            latest.bare_is_topic = bare_is_topic;
            to.clone_into(&mut latest.text);
        }
        Ok(found)
    }
}

impl Addresses<'_> {
    pub(crate) fn find_recipient(
        &self,
        user: &Principal,
        to: &str,
        bare_is_topic: bool,
    ) -> Result<Recipient, Error> {
        match self.find_addressee(user, to, bare_is_topic)? {
            Addressee::One(recipient) => Ok(recipient),
            Addressee::Qualified(route) => Ok(Recipient::Found(route)),
            _ => Err(Error::new(
                ErrorKind::Invalid,
                format!("\"{to:.255}\" must name a queue or a topic here"),
            )),
        }
    }

    /// Parses the address of a message, and checks that `user` may send to it.
    #[inline]
    pub(super) fn find_addressee(
        &self,
        user: &Principal,
        to: &str,
        bare_is_topic: bool,
    ) -> Result<Addressee, Error> {
        if let Some(exchange) = self.find_exchange_address(user, to)? {
            return Ok(exchange);
        }

        let (to, options) = self.split_address(to, bare_is_topic);
        if !options.is_empty() {
            AddressOptions::from_query(options)?;
        }
        if let Some(named) = self.named_subscription(to, bare_is_topic) {
            self.authorize(user, Right::Send, &named.topic)?;
            let route = self.route_to_subscription(&named)?;
            return Ok(Addressee::One(Recipient::Found(route)));
        }

        let address = self.parse_address(to, bare_is_topic)?;
        if ServiceName::parse(address.name().as_str()).is_some() {
            self.authorize(user, Right::Send, address.name())?;
            return Ok(Addressee::Service(address));
        }

        check_not_service(address.name().as_str())?;
        self.authorize_address(user, Right::Send, &address)?;
        match self.topology.resolve(&address)? {
            Some(route) => Ok(Addressee::of_route(route, self.is_qualified(to))),
            None => {
                self.check_auto_create(user, &address)?;
                Ok(Addressee::One(Recipient::Missing(address)))
            }
        }
    }
}

impl Broker<'_> {
    /// Returns the route of a backlogged message. If that is pending,
    /// `ProducerSignal::DestinationCreated` follows.
    pub(super) fn poll_recipient(
        &mut self,
        link: LinkRef,
        user: &Principal,
        is_in_host: bool,
        to: &mut Recipient,
    ) -> Poll<Result<Route, Error>> {
        match to {
            Recipient::Found(route) => Poll::Ready(Ok(*route)),
            Recipient::Refused(error) => Poll::Ready(Err((**error).clone())),
            Recipient::Creating(_) => Poll::Pending,
            Recipient::Missing(address) => {
                if let Some(located) = self.addresses().temporary_address(address.name()) {
                    *address = located;
                }
                if let Some(route) = self.topology.resolve(address)? {
                    return Poll::Ready(Ok(route));
                }
                let is_relay = true;
                TemporaryService(self).require(user, address.clone(), link, is_relay, is_in_host);
                *to = Recipient::Creating(address.clone());
                Poll::Pending
            }
        }
    }

    /// Registers the link with a queue that has limits, before the link's first message to that
    /// queue.
    pub(super) fn join_limited(&mut self, link: LinkRef, relay: &mut Relay, queue: QueueId) {
        if relay.limited.insert(queue) {
            self.request(queue, Request::OpenRelay { from: link });
            // Forget deleted queues now and then, so that the set stays bounded.
            if relay.limited.len().is_power_of_two() {
                relay
                    .limited
                    .retain(|queue| self.topology.route(*queue).is_some());
            }
        }
    }

    /// Leaves the queues with limits, which then reject the link's waiting messages.
    pub(super) fn leave_limited(&mut self, link: LinkRef, relay: &mut Relay) {
        for queue in std::mem::take(&mut relay.limited) {
            self.request(queue, Request::CloseProducer { from: link });
        }
    }
}
