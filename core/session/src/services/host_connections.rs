//! The connections that this node has in each virtual host.

use crate::links::Broker;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, LinkRef, Principal};
use packhorse_model::{Host, SortedMap, SortedSet};

/// The connections, by the prefix of their virtual host.
#[derive(Default)]
pub(super) struct HostConnections(SortedMap<String, SortedSet<LinkRef>>);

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

        let limits = broker.topology.hosts().limits_for(broker.cx, &prefix)?;
        if let Some(limit) = limits.connections
            && self.0.get(&prefix).map_or(0, SortedSet::len) >= limit as usize
        {
            let text = format!(
                "access to vhost '{}' refused: connection limit ({limit}) is reached",
                Host::of(&prefix).name()
            );
            return Err(Error::new(ErrorKind::Limit, text));
        }

        self.0.entry(prefix).or_default().insert(link);
        Ok(())
    }

    pub(super) fn leave(&mut self, link: LinkRef, prefix: &str) {
        if let Some(connections) = self.0.get_mut(prefix)
            && connections.remove(&link)
            && connections.is_empty()
        {
            self.0.remove(prefix);
        }
    }

    /// Closes the connections of a deleted virtual host.
    pub(super) fn expel(&mut self, broker: &mut Broker<'_>, prefix: &str) {
        let text = format!("vhost '{}' is deleted", Host::of(prefix).name());
        let error = Error::new(ErrorKind::Deleted, text);
        for link in self.0.remove(prefix).into_iter().flatten() {
            broker.cx.outbox.answer(link, Answer::Ended(error.clone()));
        }
    }
}
