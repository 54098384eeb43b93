//! Notices that a virtual host was deleted while this node had queues in it. Their messages must not
//! reach the users of a later host of the same name.

use packhorse_catalog::{Kind, LogId};
use packhorse_engine::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_model::SortedMap;
use packhorse_store::{Meta, MetaKind};

/// The generations of the virtual hosts that the local queues were created in. They are stored,
/// because the catalog can be durable before the queues of a deleted host have been marked.
#[derive(Debug, Default)]
pub(super) struct KnownHosts {
    /// The log that the generations are from, or 0.
    log_id: LogId,
    generations: SortedMap<String, u64>,
}

fn host_names(cx: &Context) -> Vec<String> {
    let hosts = cx.catalog.list(Kind::VirtualHost, "");
    hosts.map(|(name, _)| name.to_owned()).collect()
}

impl KnownHosts {
    pub(super) fn recover(&mut self, meta: &Meta) {
        let value = meta.value.as_deref().unwrap_or_default();
        if let Ok(host) = str::from_utf8(&meta.key)
            && let Ok((log_id, generation)) = <(LogId, u64)>::decode(value)
        {
            self.log_id = log_id;
            self.generations.insert(host.to_owned(), generation);
        }
    }

    /// Repeats the changes of hosts that a crash has interrupted.
    pub(super) fn resume(&mut self, cx: &mut Context) {
        self.follow_log(cx);
        for host in host_names(cx) {
            if !self.generations.contains_key(&host) {
                self.update(cx, &host);
            }
        }

        for host in Vec::from_iter(self.generations.keys().cloned()) {
            if self.has_ended(cx, &host) {
                cx.catalog.reapply(Kind::VirtualHost, &host);
            }
        }
    }

    /// Starts again if the catalog is that of another log, whose generations say nothing about
    /// deletions.
    pub(super) fn follow_log(&mut self, cx: &mut Context) {
        let log_id = if cx.catalog.has_local_changes() {
            0
        } else {
            cx.catalog.state().log_id()
        };
        if log_id == self.log_id {
            return;
        }

        self.log_id = log_id;
        let mut hosts = host_names(cx);
        hosts.extend(self.generations.keys().cloned());
        for host in hosts {
            self.update(cx, &host);
        }
    }

    /// Returns whether a host was deleted since [`KnownHosts::update`], even if it exists again.
    pub(super) fn has_ended(&mut self, cx: &mut Context, host: &str) -> bool {
        self.follow_log(cx);
        let Some(&known) = self.generations.get(host) else {
            return false;
        };

        let record = cx.catalog.get(Kind::VirtualHost, host);
        record.is_none_or(|record| record.generation != known)
    }

    pub(super) fn update(&mut self, cx: &mut Context, host: &str) {
        if self.log_id != 0
            && let Some(record) = cx.catalog.get(Kind::VirtualHost, host)
        {
            self.generations.insert(host.to_owned(), record.generation);
            let value = (self.log_id, record.generation).encode();
            cx.storage
                .set_meta(MetaKind::HostGeneration, host.into(), Some(value));
        } else if self.generations.remove(host).is_some() {
            cx.storage
                .set_meta(MetaKind::HostGeneration, host.into(), None);
        }
    }
}
