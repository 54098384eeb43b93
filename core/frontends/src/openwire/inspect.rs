//! A connection, its sessions, producers and consumers as operators see and close them.

use super::links::Owner;
use super::{Connection, Key};
use packhorse_engine::command::{ClientId, ClientKind};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_session::frontend::{Inspect, Report};
use packhorse_session::links::Broker;
use packhorse_session::session::{LinkEnd, LinkPart, Part, clip};

impl Connection {
    /// Returns the producer or consumer of each link.
    fn link_keys(&self) -> impl Iterator<Item = Key> {
        self.links.open.values().filter_map(|owner| match owner {
            Owner::Producer(key) | Owner::Consumer(key) => Some(*key),
            Owner::Temporary(_) => None,
        })
    }

    fn link_part(&self, number: u32, owner: &Owner) -> Option<LinkPart<'_>> {
        let (key, end, credit) = match *owner {
            Owner::Producer(key) => (key, LinkEnd::Producer(self.producers.attached(key)?, 0), 0),
            Owner::Consumer(key) => {
                let subscriber = self.consumers.get(key)?;
                (
                    key,
                    LinkEnd::Consumer(&subscriber.sources.get(&number)?.pump),
                    subscriber.credit(),
                )
            }
            Owner::Temporary(_) => return None,
        };

        let name = format!(
            "{}:{}:{}",
            clip(&self.output.connection_id),
            key.session,
            key.value
        );
        Some(LinkPart {
            end,
            session: self.links.sessions.get(&key.session).copied().unwrap_or(0),
            name,
            credit,
        })
    }
}

impl Inspect for Connection {
    fn protocol_name(&self) -> &'static str {
        "openwire"
    }

    fn report(&self) -> Report {
        let transactions = self.consumers.enlisted.len();
        Report {
            sessions: self.links.sessions.len(),
            links: self.link_keys().count(),
            transactions,
        }
    }

    fn parts(&self, kind: ClientKind) -> Vec<Part<'_>> {
        let part = |number, session: Option<i64>| {
            let links = self
                .link_keys()
                .filter(|key| session.is_none_or(|id| id == key.session))
                .count();
            Part {
                number,
                links,
                link: None,
            }
        };
        let link = |(&number, owner)| {
            Some(Part {
                number,
                links: 0,
                link: Some(self.link_part(number, owner)?),
            })
        };

        match kind {
            _ if self.is_closing() => Vec::new(),
            ClientKind::Connection => vec![part(0, None)],
            ClientKind::Session => self
                .links
                .sessions
                .iter()
                .map(|(id, number)| part(*number, Some(*id)))
                .collect(),
            ClientKind::Link => self.links.open.iter().filter_map(link).collect(),
        }
    }

    /// Closes the consumer with this `number`. For a session or a producer it closes the
    /// connection, because the protocol cannot end those alone.
    fn dismiss(&mut self, broker: &mut Broker<'_>, kind: ClientKind, number: u32, reason: &str) {
        let error = Error::new(ErrorKind::Stolen, reason);
        let (ClientKind::Link, Some(&Owner::Consumer(key))) = (kind, self.links.open.get(&number))
        else {
            return self.fail(broker, &error);
        };

        let id = ClientId {
            connection: self.id.0,
            number,
        };
        let text = format!("link {id} from {} {reason}", self.session.peer.address);
        broker.log(Level::Info, self.id, text);
        self.revoke_consumer(broker, key, &error);

        // The input may have been waiting for this consumer.
        let was_stalled = true;
        self.resume(broker, was_stalled);
    }
}
