//! The sessions and links of a connection, for operators.

use super::Connection;
use packhorse_engine::command::ClientKind;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::CloseReason;
use packhorse_session::frontend::{Frontend, Inspect, Report};
use packhorse_session::links::Broker;
use packhorse_session::session::{LinkEnd, LinkPart, Part, clip};

impl Inspect for Connection {
    fn protocol_name(&self) -> &'static str {
        "core"
    }

    fn report(&self) -> Report {
        Report {
            sessions: self.channels.len(),
            links: self.shared.open_links,
            transactions: 0,
        }
    }

    fn parts(&self, kind: ClientKind) -> Vec<Part<'_>> {
        if kind == ClientKind::Connection {
            if self.is_closing() {
                return Vec::new();
            }
            return vec![Part {
                number: 0,
                links: self.shared.open_links,
                link: None,
            }];
        }

        let mut parts = Vec::new();
        for channel in self.channels.values().filter(|channel| !channel.is_closed) {
            let session = channel.link.generation;
            let relay = channel.sender.relay.iter().map(|relay| {
                (
                    relay.producer_state().link,
                    LinkPart {
                        end: LinkEnd::Producer(relay, 0),
                        session,
                        name: String::new(),
                        credit: 0,
                    },
                )
            });
            let links = relay.chain(channel.consumers.all.values().map(|consumer| {
                let end = LinkEnd::Consumer(&consumer.pump);
                let name = clip(&consumer.source.name).into();
                (
                    consumer.pump.consumer.state().link,
                    LinkPart {
                        end,
                        session,
                        name,
                        credit: consumer.allowed(),
                    },
                )
            }));

            if kind == ClientKind::Link {
                parts.extend(links.map(|(link, part)| Part {
                    number: link.generation,
                    links: 0,
                    link: Some(part),
                }));
            } else {
                parts.push(Part {
                    number: session,
                    links: links.count(),
                    link: None,
                });
            }
        }
        parts
    }

    /// Closes the consumer with this `number`. For a session or a producer it closes the
    /// connection, because the protocol cannot end those alone.
    fn dismiss(&mut self, broker: &mut Broker<'_>, _: ClientKind, number: u32, reason: &str) {
        let found = self
            .channels
            .values_mut()
            .find_map(|channel| Some((channel.consumers.id_of(number)?, channel)));
        let Some((id, channel)) = found else {
            return self.fail(broker, CloseReason::Stolen, reason);
        };
        channel.end_consumer(
            broker,
            &mut self.shared,
            &mut self.names,
            id,
            &Error::new(ErrorKind::Stolen, reason),
        );
        self.receive(broker, &[]);
    }
}
