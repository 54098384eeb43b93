//! Decides the requests that wait only for changes to be in force, here and on the other nodes.

use super::others::OtherLeases;
use super::requests::{Decision, Purpose, Wait};
use crate::Catalog;
use packhorse_model::BrokerId;

pub(super) struct Acknowledger<'a> {
    pub(super) node: BrokerId,
    pub(super) catalog: &'a Catalog,
    pub(super) others: &'a OtherLeases,
    pub(super) has_no_log: bool,
    pub(super) is_outage: bool,
    /// The node can rely on what its accepted commands have claimed.
    pub(super) may_grant: bool,
}

impl Acknowledger<'_> {
    /// Returns `None` if the request must go on waiting.
    pub(super) fn decide(&self, wait: &Wait) -> Option<Decision> {
        if self.catalog.version_in_force() < wait.version {
            return None;
        }

        // A wait that began under another log may name a position beyond this one.
        let position = wait.position.min(self.catalog.state().last_change());
        let is_acknowledged = self.has_no_log || position <= self.catalog.stored.flags.acknowledged;
        let is_done = match &wait.purpose {
            Purpose::Rejected(condition) => return Some(Decision::Rejected(condition.clone())),
            Purpose::Accepted => is_acknowledged && self.may_grant,
            Purpose::Read => is_acknowledged,
            Purpose::Barrier => is_acknowledged || self.is_outage,
        };

        is_done.then(|| Decision::Acknowledged {
            behind: self.members_behind(position),
        })
    }

    fn members_behind(&self, position: u64) -> Vec<String> {
        self.catalog
            .state()
            .members()
            .filter(|(node, _)| *node != self.node && self.others.reported(*node) < position)
            .map(|(_, name)| name.to_owned())
            .collect()
    }
}
