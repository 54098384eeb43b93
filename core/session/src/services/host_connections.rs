//! The connections of this node that have entered a virtual host.

use crate::links::Broker;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, LinkRef, Principal};
use packhorse_engine::shared::HostPermit;
use packhorse_model::{Host, SortedMap};

/// The connections, by the prefix of their virtual host.
#[derive(Default)]
pub(super) struct HostConnections(SortedMap<String, SortedMap<LinkRef, HostPermit>>);

impl HostConnections {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn enter(
        &mut self,
        broker: &Broker<'_>,
        link: LinkRef,
        user: &Principal,
        prefix: String,
    ) -> Result<(), Error> {
        broker
            .cx
            .access
            .authorize_host(user, &prefix)
            .map_err(|denial| broker.cx.denied(denial))?;

        let permit = broker
            .topology
            .hosts()
            .admit_connection(broker.cx, &prefix)?;
        self.0.entry(prefix).or_default().insert(link, permit);
        Ok(())
    }

    pub(super) fn leave(&mut self, link: LinkRef, prefix: &str) {
        if let Some(connections) = self.0.get_mut(prefix)
            && connections.remove(&link).is_some()
            && connections.is_empty()
        {
            self.0.remove(prefix);
        }
    }

    /// Closes the connections of a deleted virtual host.
    pub(super) fn expel(&mut self, broker: &mut Broker<'_>, prefix: &str) {
        let text = format!("vhost '{}' is deleted", Host::of(prefix).name());
        let error = Error::new(ErrorKind::Deleted, text);
        for (link, _) in self.0.remove(prefix).into_iter().flatten() {
            broker.cx.outbox.answer(link, Answer::Ended(error.clone()));
        }
    }
}
