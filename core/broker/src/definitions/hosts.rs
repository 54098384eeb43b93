//! Notices that a virtual host was deleted while this node had queues in it. Their messages must not
//! reach the users of a later host of the same name.

use packhorse_catalog::{Catalog, Kind, LogId};
use packhorse_model::SortedMap;

/// The generations of the virtual hosts that the local queues were created in.
#[derive(Debug, Default)]
pub(super) struct KnownHosts {
    /// The log that the generations are from, or 0.
    log_id: LogId,
    generations: SortedMap<String, u64>,
}

impl KnownHosts {
    /// Starts again if the catalog is that of another log, whose generations say nothing about
    /// deletions.
    pub(super) fn follow_log(&mut self, catalog: &Catalog) {
        let log_id = if catalog.has_local_changes() {
            0
        } else {
            catalog.state().log_id()
        };
        if log_id == self.log_id {
            return;
        }

        self.log_id = log_id;
        let hosts = catalog.list(Kind::VirtualHost, "");
        self.generations = hosts
            .map(|(name, record)| (name.to_owned(), record.generation))
            .collect();
    }

    /// Returns whether a host was deleted since [`KnownHosts::update`], even if it exists again.
    pub(super) fn has_ended(&mut self, catalog: &Catalog, host: &str) -> bool {
        self.follow_log(catalog);
        let Some(&known) = self.generations.get(host) else {
            return false;
        };

        let record = catalog.get(Kind::VirtualHost, host);
        self.log_id != 0 && record.is_none_or(|record| record.generation != known)
    }

    pub(super) fn update(&mut self, catalog: &Catalog, host: &str) {
        if let Some(record) = catalog.get(Kind::VirtualHost, host) {
            self.generations.insert(host.to_owned(), record.generation);
        } else {
            self.generations.remove(host);
        }
    }
}
