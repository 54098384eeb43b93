//! A channel's producers, and the temporary destinations that they keep alive.

use packhorse_engine::error::Error;
use packhorse_model::{QueueName, SortedMap};
use packhorse_session::links::{Broker, Producer};
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Producers {
    pub(super) relay: Option<Box<Producer>>,
    /// An idle link for each temporary destination.
    #[expect(
        clippy::vec_box,
        reason = "the link layer hands out and takes back boxes"
    )]
    pub(super) owners: Vec<Box<Producer>>,
    /// The client's name and the broker's name for the temporary destination that is being created.
    pub(super) creating: Option<(Arc<str>, QueueName)>,
}

impl Producers {
    /// Sets the destinations of the next message. Returns whether the message is persistent by
    /// default.
    pub(crate) fn address_next(
        &mut self,
        broker: &mut Broker<'_>,
        to: &str,
        mut others: Vec<String>,
    ) -> Result<bool, Error> {
        if !others.is_empty() {
            others.insert(0, to.into());
            return broker.address_composite(self.relay(), &others);
        }

        let bare_is_topic = Some(false);
        broker.check_message(self.relay(), Some((to, bare_is_topic)), || None)
    }

    pub(crate) fn relay(&mut self) -> &mut Producer {
        self.relay
            .as_mut()
            .expect("the relay opens before the first message")
    }

    pub(super) fn add(&mut self, producer: Box<Producer>, temporaries: &mut Temporaries) {
        if producer.producer_state().is_relay {
            self.relay = Some(producer);
            return;
        }
        let (alias, name) = self
            .creating
            .take()
            .expect("only a temporary destination has an owner");
        temporaries.aliases.insert(name.clone(), alias.clone());
        temporaries.names.insert(alias, name);
        self.owners.push(producer);
    }
}

/// Translates between the client's names for its temporary destinations and the broker's.
#[derive(Default)]
pub(crate) struct Temporaries {
    names: SortedMap<Arc<str>, QueueName>,
    aliases: SortedMap<QueueName, Arc<str>>,
}

impl Temporaries {
    pub(crate) fn name_of(&self, alias: &str) -> Option<&QueueName> {
        self.names.get(alias)
    }

    pub(crate) fn alias_of(&self, name: &str) -> Option<&str> {
        self.aliases.get(name).map(|alias| &**alias)
    }
}
