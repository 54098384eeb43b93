//! Each shard's copy of the virtual hosts and their limits.
//!
//! A host that is deleted and created again has a higher *generation*. A message that waits outside
//! the host's queues carries the generation, so that it never reaches the later host.

use super::Topology;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::HostLimits;
use packhorse_catalog::Kind;
use packhorse_lane::wire::Wire;
use packhorse_model::{FullName, Host, QueueKind, QueueName, SortedMap, SortedSet, host_prefix};

/// The limits and the generation of each virtual host, by its prefix.
#[derive(Debug)]
pub struct VirtualHosts {
    limits: SortedMap<String, HostLimits>,
    generations: SortedMap<String, u64>,
    /// The hosts whose default queue type is quorum.
    quorum_hosts: SortedSet<String>,
}

impl Default for VirtualHosts {
    fn default() -> VirtualHosts {
        VirtualHosts {
            // The default host always exists. Its prefix is empty.
            limits: [(String::new(), HostLimits::default())]
                .into_iter()
                .collect(),
            generations: SortedMap::new(),
            quorum_hosts: SortedSet::new(),
        }
    }
}

impl Topology {
    /// Registry only: creates a virtual host, or replaces its settings.
    pub fn define_host(
        &mut self,
        cx: &mut Context,
        name: &str,
        limits: HostLimits,
        defaults_to_quorum: bool,
    ) {
        // A recreated host takes the catalog version of its predecessor's deletion as its
        // generation. Nodes that recreate the host at the same time thus choose the same one.
        let next_generation = || {
            cx.catalog
                .get(Kind::VirtualHost, name)
                .map_or(0, |tombstone| tombstone.version)
        };
        let generation = self
            .hosts
            .find_generation(&host_prefix(name))
            .unwrap_or_else(next_generation);

        // Brokers that join a cluster compare records byte by byte. The flag is omitted when it is
        // false, so that the record equals one from a release without that flag.
        let mut record = (limits, generation).encode();
        if defaults_to_quorum {
            defaults_to_quorum.put(&mut record);
        }
        self.define_route(cx, Kind::VirtualHost, name, Some(record));
    }
}

impl VirtualHosts {
    /// Applies the catalog's record of a host. `None` removes the host, except that the default
    /// host only loses its settings.
    pub(super) fn apply(&mut self, host: &str, value: Option<&[u8]>) {
        let prefix = host_prefix(host);
        self.limits.remove(&prefix);
        self.generations.remove(&prefix);
        self.quorum_hosts.remove(&prefix);

        let mut value = value.unwrap_or_default();
        if let Ok(limits) = HostLimits::get(&mut value) {
            // Earlier releases stored no generation.
            self.generations
                .insert(prefix.clone(), u64::get(&mut value).unwrap_or(0));
            let defaults_to_quorum = bool::get(&mut value).unwrap_or(false);
            if defaults_to_quorum {
                self.quorum_hosts.insert(prefix.clone());
            }
            self.limits.insert(prefix, limits);
        } else if host == "/" {
            self.limits.insert(prefix, HostLimits::default());
        }
    }

    pub fn by_prefix(&self) -> &SortedMap<String, HostLimits> {
        &self.limits
    }

    /// Returns whether quorum is the default queue type in the host with this prefix.
    pub fn defaults_to_quorum(&self, prefix: &str) -> bool {
        self.quorum_hosts.contains(prefix)
    }

    pub(super) fn find_generation(&self, prefix: &str) -> Option<u64> {
        self.generations.get(prefix).copied()
    }

    /// Returns the generation of the virtual host that the queue or exchange `name` is in.
    pub fn generation(&self, name: &str) -> u64 {
        self.find_generation(Host::of(name).prefix()).unwrap_or(0)
    }

    /// Registry only: returns whether the given `generation` of the virtual host that `name` is in
    /// has been deleted.
    pub fn has_ended(&self, cx: &Context, name: &str, generation: u64) -> bool {
        let Err(missing) = self.limits_for(cx, name) else {
            // The host exists, but it may have been deleted and created again.
            return generation < self.generation(name);
        };

        let is_certainly_missing = missing.kind == ErrorKind::NotFound;
        if is_certainly_missing {
            return true;
        }

        // This node is behind or cut off, and may just not have learned of the host yet. But if the
        // catalog has a record of the missing host, that is taken to be the record of its deletion.
        let tombstone = cx.catalog.get(Kind::VirtualHost, &Host::of(name).name());
        tombstone.is_some()
    }

    /// Returns the limits of the virtual host that `name` is in. Fails if that host does not exist.
    pub fn limits_for(&self, cx: &Context, name: &str) -> Result<HostLimits, Error> {
        let missing = || {
            cx.not_found(format!(
                "vhost {} not found",
                Host::of(name).name().escape_debug()
            ))
        };
        self.limits
            .get(Host::of(name).prefix())
            .copied()
            .ok_or_else(missing)
    }

    /// Fails if a virtual host cannot take a new destination. `count` returns how many queues the
    /// host has.
    pub(super) fn check_creation(
        &self,
        cx: &Context,
        kind: QueueKind,
        name: &QueueName,
        count: impl Fn() -> usize,
    ) -> Result<(), Error> {
        let host = Host::of(name.as_str()).name();
        let is_queue = kind == QueueKind::Queue;
        let limits = self.limits_for(cx, name.as_str())?;

        // Only the default host has topics, because wildcards would match across hosts.
        if !is_queue && host != "/" {
            let text =
                format!("cannot create {kind} \"{name}\": only the virtual host / has topics");
            return Err(Error::new(ErrorKind::Invalid, text));
        }

        if let Some(limit) = limits.queues
            && is_queue
            && !name.is_temporary()
            && count() >= limit as usize
        {
            let local = FullName::parse(name.as_str()).local();
            let text = format!(
                "cannot declare queue '{local}': queue limit in vhost '{host}' ({limit}) is reached"
            );
            return Err(Error::new(ErrorKind::Limit, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_without_a_generation_has_the_first() {
        let mut hosts = VirtualHosts::default();
        hosts.apply("a", Some(b"\0\x01\0\0\0\x07"));
        assert_eq!(hosts.by_prefix()["vhost:a."].queues, Some(7));
        assert_eq!(hosts.find_generation("vhost:a."), Some(0));
    }
}
