//! Creating and deleting destinations, and the advisories by which clients learn of them.

use super::links::Owner;
use super::members::{self, Member};
use super::negotiation::broker_id;
use super::output::Output;
use super::{Connection, Key};
use crate::content::openwire::temporary_name;
use crate::error::{Error, ErrorKind};
use crate::frontend::clip;
use crate::links::{Broker, DirectoryEvent, LinkSpec, Operation, Producer, Watch};
use crate::mail::LinkRef;
use packhorse_model::{QueueName, SortedMap, Temporary};
use packhorse_openwire::{
    Destination, DestinationInfo, DestinationKind, DestinationOperation, Message, MessageId, ProducerId,
};
use std::sync::Arc;

/// Advisories ignore credit, so a connection that leaves this much of them unread is closed.
const UNREAD_ADVISORY_BYTES: usize = 64 << 20;
const ORDINARY: [DestinationKind; 2] = [DestinationKind::Queue, DestinationKind::Topic];
const TEMPORARY: [DestinationKind; 2] = [DestinationKind::TempQueue, DestinationKind::TempTopic];

#[derive(Debug, Default)]
pub(super) struct Temporaries {
    /// The connection's own, each with the link whose end deletes it.
    owned: SortedMap<Arc<str>, Box<Producer>>,
    /// The consumers of advisories, and the kinds of destination that each hears of.
    advised: SortedMap<Key, Vec<DestinationKind>>,
}

impl Temporaries {
    pub(super) fn attach(&mut self, alias: Arc<str>, link: Box<Producer>) {
        self.owned.insert(alias, link);
    }

    pub(super) fn advises(&self, consumer: Key) -> bool {
        self.advised.contains_key(&consumer)
    }

    pub(super) fn stop_advising(&mut self, consumer: Key) {
        self.advised.remove(&consumer);
    }
}

fn advisory_topic(about: DestinationKind) -> Destination<'static> {
    let name = match about {
        DestinationKind::Queue => "ActiveMQ.Advisory.Queue",
        DestinationKind::Topic => "ActiveMQ.Advisory.Topic",
        DestinationKind::TempQueue => "ActiveMQ.Advisory.TempQueue",
        DestinationKind::TempTopic => "ActiveMQ.Advisory.TempTopic",
    };
    Destination { kind: DestinationKind::Topic, name: name.into() }
}

fn advise(broker: &Broker<'_>, output: &mut Output, consumer: Key, kinds: &[DestinationKind], event: &DirectoryEvent) {
    let (kind, name, exists) = match event {
        DirectoryEvent::Ordinary { name, is_topic, exists } => {
            (ORDINARY[usize::from(*is_topic)], name.as_str(), *exists)
        }
        DirectoryEvent::Temporary { about, exists } => (TEMPORARY[usize::from(about.is_topic)], &*about.alias, *exists),
    };
    // A client parses these characters as options or a list, and can lose its connection over them.
    if !kinds.contains(&kind) || name.contains(['?', ',']) {
        return;
    }
    let change = DestinationInfo {
        destination: Destination { kind, name: name.into() },
        operation: if exists { DestinationOperation::Add } else { DestinationOperation::Remove },
        ..DestinationInfo::default()
    };
    // The client's duplicate detection needs producer sequence numbers below 2^31.
    let (sender, high, low) = (broker_id(broker), output.sequence >> 30, output.sequence % (1 << 30));
    let producer_id = ProducerId { connection_id: sender.as_str().into(), session_id: -1, value: high };
    let message = Message {
        producer_id,
        message_id: MessageId { producer_id, producer_sequence_id: low + 1, ..MessageId::default() },
        destination: advisory_topic(kind),
        jms_type: Some("Advisory".into()),
        data_structure: Some(change),
        ..Message::default()
    };
    output.dispatch(consumer, Some(message));
}

/// Returns the broker's name for a reply-to, if that is a temporary destination in any of its forms.
pub(super) fn temporary_reply_to(broker: &Broker<'_>, reply_to: Destination<'_>) -> Option<QueueName> {
    if reply_to.name.as_bytes().starts_with(b"$temp.") {
        return QueueName::new(&reply_to.name.to_str()).ok().filter(QueueName::is_temporary);
    }
    temporary_name(reply_to, broker.env().id)
}

/// Returns the form in which a consumer can reply to the temporary destination `name`.
///
/// A client refuses to send to a temporary destination that no advisory has announced. That of another user is
/// therefore an ordinary queue or topic, which works on every connection of the service.
pub(super) fn present_reply_to<'a>(
    broker: &'a Broker<'_>,
    consumer: LinkRef,
    reply_to: Destination<'a>,
    name: &'a QueueName,
) -> Destination<'a> {
    let is_topic = Temporary::parse(name.as_str()).is_some_and(|temporary| temporary.is_topic);
    let (kind, name) = match (broker.own_temporary(consumer, name), is_topic) {
        (Some(own), true) => (DestinationKind::TempTopic, &*own.alias),
        (Some(own), false) => (DestinationKind::TempQueue, &*own.alias),
        (None, _) if !broker.env().has_users => return reply_to,
        (None, true) => (DestinationKind::Topic, name.as_str()),
        (None, false) => (DestinationKind::Queue, name.as_str()),
    };
    Destination { kind, name: name.into() }
}

impl Connection {
    pub(super) fn on_destination_info(
        &mut self,
        broker: &mut Broker<'_>,
        info: &DestinationInfo<'_>,
    ) -> Result<(), Error> {
        let members = members::split(info.destination)?;
        for member in members.into_iter().filter(|member| !member.is_advisory()) {
            if member.is_temporary() {
                self.change_temporary(broker, member, info)?;
                continue;
            }
            let address = member.target(broker)?;
            let operation = match info.operation {
                DestinationOperation::Add => Operation::Create(&address),
                DestinationOperation::Remove => Operation::Delete(&address),
            };
            if let Err(error) = self.replies.operate(broker, &self.session.peer, operation) {
                let tag = self.replies.tag();
                self.replies.complete(broker, &mut self.output, tag, Err(error));
            }
        }
        Ok(())
    }

    /// The name contains the connection id, which no other connection has. That makes it unique and shows its owner.
    fn change_temporary(
        &mut self,
        broker: &mut Broker<'_>,
        member: Member<'static>,
        info: &DestinationInfo<'_>,
    ) -> Result<(), Error> {
        let is_own = |(owner, suffix): (&str, &str)| *owner == *self.output.connection_id && suffix.len() <= 64;
        if members::is_composite(info.destination) || !member.name.rsplit_once(':').is_some_and(is_own) {
            let text = format!(
                "the temporary destination {:?} does not belong to this connection; its name must be the connection id, \
                 a colon and a number",
                clip(&member.name)
            );
            return Err(Error::new(ErrorKind::Unauthorized, text));
        }
        match info.operation {
            DestinationOperation::Add if self.temporaries.owned.contains_key(&*member.name) => {}
            DestinationOperation::Add => {
                let owner = Owner::Temporary(Arc::from(&*member.name));
                self.open_link(broker, owner, Some(member), LinkSpec::PRODUCER, true)?;
            }
            DestinationOperation::Remove => {
                self.delete_temporary(broker, &member.name);
                self.replies.respond_when_durable(broker, &self.session.peer)?;
            }
        }
        Ok(())
    }

    pub(super) fn delete_temporary(&mut self, broker: &mut Broker<'_>, alias: &str) {
        if let Some(link) = self.temporaries.owned.remove(alias) {
            self.close_producer_link(broker, link);
        }
    }

    /// Tells a new consumer of advisory `topics` about the destinations that exist.
    pub(super) fn subscribe_to_advisories(
        &mut self,
        broker: &mut Broker<'_>,
        consumer: Key,
        topics: &[Member<'_>],
    ) -> Result<(), Error> {
        for (watch, kinds) in [(Watch::Ordinary, ORDINARY), (Watch::Temporaries, TEMPORARY)] {
            for kind in kinds {
                if topics.iter().any(|topic| topic.covers(&Member::only(advisory_topic(kind)))) {
                    self.temporaries.advised.entry(consumer).or_default().push(kind);
                    for event in broker.watch_directory(self.id, &self.session.peer.user, watch)? {
                        advise(broker, &mut self.output, consumer, &[kind], &event);
                    }
                }
            }
        }
        self.check_unread_advisories(broker);
        Ok(())
    }

    pub(super) fn advise_all(&mut self, broker: &mut Broker<'_>, event: &DirectoryEvent) {
        for (consumer, kinds) in self.temporaries.advised.iter() {
            advise(broker, &mut self.output, *consumer, kinds, event);
        }
        self.check_unread_advisories(broker);
    }

    fn check_unread_advisories(&mut self, broker: &mut Broker<'_>) {
        if self.output.excess() > UNREAD_ADVISORY_BYTES {
            let text = format!("the client has left more than {UNREAD_ADVISORY_BYTES} bytes of advisories unread");
            self.fail(broker, &Error::new(ErrorKind::Limit, text));
        }
    }
}
