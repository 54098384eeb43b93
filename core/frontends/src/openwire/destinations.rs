//! Creating and deleting destinations.

use super::Connection;
use super::links::{OpenedBy, Owner};
use super::members::{self, Member};
use packhorse_content::openwire::temporary_name;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::LinkRef;
use packhorse_model::{QueueName, SortedMap, Temporary};
use packhorse_openwire::{Destination, DestinationInfo, DestinationKind, DestinationOperation};
use packhorse_session::links::{Broker, LinkSpec, Producer};
use packhorse_session::session::clip;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Temporaries {
    /// The connection's own temporary destinations, each with the link whose end deletes it.
    owned: SortedMap<Arc<str>, Box<Producer>>,
}

impl Temporaries {
    pub(super) fn attach(&mut self, alias: Arc<str>, link: Box<Producer>) {
        self.owned.insert(alias, link);
    }
}

/// Returns the broker's name for a reply-to, if that is a temporary destination in any of its
/// forms.
pub(super) fn temporary_reply_to(
    broker: &Broker<'_>,
    reply_to: Destination<'_>,
) -> Option<QueueName> {
    if reply_to.name.as_bytes().starts_with(b"$temp.") {
        return QueueName::new(&reply_to.name.to_str())
            .ok()
            .filter(QueueName::is_temporary);
    }
    temporary_name(reply_to, broker.env().id)
}

/// Returns the form in which a consumer can reply to the temporary destination `name`.
///
/// A client refuses to send to a temporary destination that no advisory has announced to it. So
/// another user's temporary destination is presented as an ordinary queue or topic, under the
/// broker's name for it. The replying service can use that name on any of its connections.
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
    Destination {
        kind,
        name: name.into(),
    }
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
            let receipt = self.replies.receipt();
            let user = &self.session.peer.user;
            let begun = match info.operation {
                DestinationOperation::Add => broker.create_destination(receipt, user, &address),
                DestinationOperation::Remove => broker.delete_destination(receipt, user, &address),
            };

            let tag = self.replies.tag();
            if let Err(error) = begun {
                self.replies
                    .complete(broker, &mut self.output, tag, Err(error));
            }
        }
        Ok(())
    }

    /// Creates or deletes a temporary destination. Its name must contain the connection id, which
    /// makes it unique and shows its owner.
    fn change_temporary(
        &mut self,
        broker: &mut Broker<'_>,
        member: Member<'static>,
        info: &DestinationInfo<'_>,
    ) -> Result<(), Error> {
        let is_own = |(owner, suffix): (&str, &str)| {
            *owner == *self.output.connection_id && suffix.len() <= 64
        };
        if members::is_composite(info.destination)
            || !member.name.rsplit_once(':').is_some_and(is_own)
        {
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
                self.open_link(
                    broker,
                    owner,
                    Some(member),
                    LinkSpec::PRODUCER,
                    OpenedBy::Command,
                )?;
            }
            DestinationOperation::Remove => {
                self.delete_temporary(broker, &member.name);
                self.replies.respond_when_durable(broker);
            }
        }
        Ok(())
    }

    pub(super) fn delete_temporary(&mut self, broker: &mut Broker<'_>, alias: &str) {
        if let Some(link) = self.temporaries.owned.remove(alias) {
            self.close_producer_link(broker, link);
        }
    }
}
