//! The connections and links of a shard, as advisories and statistics describe them.

use super::{Broker, ConsumerSpec};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Advisory, AdvisoryKind, AgentMail, ConsumerKey, LinkName, LinkRef, LinkRole, Principal,
    REGISTRY, Watcher,
};
use packhorse_model::{Address, ConnectionId, Pattern, SortedMap};
use packhorse_selector::Selector;
use std::sync::Arc;

#[derive(Debug, Default)]
struct Connection {
    id: Option<Arc<str>>,
    /// Who the client is, once the connection is admitted.
    client: Option<Client>,
    /// The connection's own address, while it wants advisories.
    watches: Option<LinkRef>,
}

#[derive(Debug)]
struct Client {
    client_id: Arc<str>,
    /// The network address.
    peer: Arc<str>,
    user: Principal,
}

#[derive(Debug)]
struct Link {
    id: ConsumerKey,
    name: Arc<LinkName>,
    address: Address,
    selector: Option<Arc<Selector>>,
    subscription: Option<Box<str>>,
}

#[derive(Debug, Default)]
pub(crate) struct Presence {
    connections: SortedMap<ConnectionId, Connection>,
    links: SortedMap<(ConnectionId, u32), Link>,
    /// The ids that advisories will show for links that are still opening.
    ids: SortedMap<LinkRef, ConsumerKey>,
}

/// The records of a connection that is between two shards.
#[derive(Debug)]
pub(super) struct MovedPresence {
    connection: Option<Connection>,
    link_id: Option<ConsumerKey>,
}

impl Connection {
    fn describe(&self, id: ConnectionId) -> Option<Advisory> {
        let Client {
            client_id,
            peer,
            user,
        } = self.client.as_ref()?;
        Some(Advisory {
            key: connection_key(id),
            connection_id: self.id.as_deref().map(String::from),
            client_id: client_id.to_string(),
            user: user.user().map(Arc::to_string),
            peer: peer.to_string(),
            ..Advisory::default()
        })
    }
}

impl Presence {
    pub(super) fn len(&self) -> usize {
        self.connections.len() + self.links.len() + self.ids.len()
    }

    pub(super) fn name_connection(&mut self, origin: LinkRef, id: Arc<str>) {
        self.connections.entry(origin.connection).or_default().id = Some(id);
    }

    pub(super) fn name_link(&mut self, link: LinkRef, id: ConsumerKey) {
        self.ids.insert(link, id);
    }

    fn describe_link(
        &self,
        (connection, generation): (ConnectionId, u32),
        link: &Link,
    ) -> Advisory {
        Advisory {
            kind: if link.name.role == LinkRole::Producer {
                AdvisoryKind::Producer
            } else {
                AdvisoryKind::Consumer
            },
            key: (connection.0, generation.into()),
            destination: link.address.name().to_string(),
            is_topic: matches!(link.address, Address::Topic(_)),
            connection_id: self
                .connections
                .get(&connection)
                .and_then(|owner| owner.id.as_deref())
                .map(String::from),
            link_id: link.id,
            client_id: link.name.container.to_string(),
            user: link.name.user.user().map(Arc::to_string),
            selector: link
                .selector
                .as_ref()
                .map(|selector| selector.written_text().into()),
            subscription: link.subscription.as_deref().map(String::from),
            ..Advisory::default()
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Advisory> {
        let connections = self
            .connections
            .iter()
            .filter_map(|(id, connection)| connection.describe(*id));
        connections.chain(
            self.links
                .iter()
                .map(|(key, link)| self.describe_link(*key, link)),
        )
    }

    /// Records an open link, and announces it if advisories are wanted. A producer has no `spec`.
    pub(super) fn open_link(
        &mut self,
        cx: &mut Context,
        at: LinkRef,
        name: Arc<LinkName>,
        address: Address,
        spec: Option<&ConsumerSpec>,
    ) {
        let key = (at.connection, at.generation);
        let id = self.ids.remove(&at).unwrap_or((0, at.generation.into()));
        let selector = spec.and_then(|spec| spec.options.selector.clone());
        let subscription = spec
            .and_then(|spec| spec.topic.key.as_ref())
            .map(|key| key.name.as_str().into());
        let link = Link {
            id,
            name,
            address,
            selector,
            subscription,
        };

        if is_watched(cx) {
            cx.advise(self.describe_link(key, &link));
        }
        self.links.insert(key, link);
    }

    pub(super) fn close_link(&mut self, cx: &mut Context, at: LinkRef) {
        self.ids.remove(&at);
        if self.links.remove(&(at.connection, at.generation)).is_some() {
            advise_end(cx, (at.connection.0, at.generation.into()));
        }
    }

    /// Removes a connection and its opening link without announcing their end.
    pub(super) fn depart(&mut self, link: LinkRef) -> MovedPresence {
        MovedPresence {
            connection: self.connections.remove(&link.connection),
            link_id: self.ids.remove(&link),
        }
    }

    pub(super) fn arrive(&mut self, cx: &mut Context, link: LinkRef, moved: MovedPresence) {
        if let Some(id) = moved.link_id {
            self.ids.insert(link, id);
        }
        let Some(connection) = moved.connection else {
            return;
        };

        // The snapshots of both shards may have missed the connection. The agent ignores a repeat.
        if is_watched(cx)
            && let Some(advisory) = connection.describe(link.connection)
        {
            cx.advise(advisory);
        }
        self.connections.insert(link.connection, connection);
    }

    pub(super) fn close_connection(&mut self, cx: &mut Context, id: ConnectionId) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };

        if let Some(origin) = connection.watches {
            // Watching no topics removes the watcher.
            let nothing = Watcher {
                user: Principal::Guest(None),
                topics: Vec::new(),
            };
            cx.outbox
                .send(REGISTRY, AgentMail::Watch(origin, nothing, None).into());
        }
        advise_end(cx, connection_key(id));
    }
}

/// Returns whether any connection, on any node, wants advisories.
fn is_watched(cx: &Context) -> bool {
    cx.advisory_interest().kinds != 0
}

/// Returns the key of a connection's own advisory. Those of its links have the link's generation as
/// their second part.
fn connection_key(id: ConnectionId) -> (u64, u64) {
    (id.0, u64::MAX)
}

fn advise_end(cx: &mut Context, key: (u64, u64)) {
    if is_watched(cx) {
        cx.advise(Advisory {
            key,
            has_ended: true,
            ..Advisory::default()
        });
    }
}

impl Broker<'_> {
    /// Notes that a client has logged in.
    pub(crate) fn add_client(
        &mut self,
        id: ConnectionId,
        client_id: Arc<str>,
        peer: Arc<str>,
        user: Principal,
    ) {
        let connection = self.links.presence.connections.entry(id).or_default();
        let is_new = connection.client.is_none();
        connection.client = Some(Client {
            client_id,
            peer,
            user,
        });

        if is_new
            && is_watched(self.cx)
            && let Some(advisory) = connection.describe(id)
        {
            self.cx.advise(advisory);
        }
    }

    /// Gives a connection the id that advisories show.
    pub fn name_connection(&mut self, origin: LinkRef, id: Arc<str>) {
        self.links.presence.name_connection(origin, id);
    }

    /// Gives a link that is about to open the id that advisories show.
    pub fn name_link(&mut self, link: LinkRef, id: ConsumerKey) {
        self.links.presence.name_link(link, id);
    }

    /// Subscribes a connection to the advisories on `topics`, replacing its earlier topics. They
    /// arrive as `Event::Advisory`.
    ///
    /// `new` names a consumer that has just opened, and its topics. It also gets an advisory for
    /// each existing connection and link.
    pub fn watch_advisories(
        &mut self,
        origin: LinkRef,
        user: &Principal,
        topics: Vec<Pattern>,
        new: Option<(ConsumerKey, Vec<Pattern>)>,
    ) {
        self.links.placement.pin(origin.connection);
        if let Some(connection) = self.links.presence.connections.get_mut(&origin.connection) {
            connection.watches = (!topics.is_empty()).then_some(origin);
            let watcher = Watcher {
                user: user.clone(),
                topics,
            };
            let mail = AgentMail::Watch(origin, watcher, new);
            self.cx.outbox.send(REGISTRY, mail.into());
        }
    }
}
