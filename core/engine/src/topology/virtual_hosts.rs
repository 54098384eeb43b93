//! The virtual hosts and their limits.
//!
//! A host that is deleted and created again has another *generation*. A message that waits outside
//! the host's queues carries the generation, so that it never reaches the later host.

use super::route_changes::if_same_generation;
use crate::command::HostMetadata;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::HostLimits;
use crate::shared::{HostPermit, HostUsage, SharedMap};
use packhorse_catalog::{Command, Kind};
use packhorse_lane::wire::Wire;
use packhorse_model::{FullName, Host, QueueKind, QueueName, host_prefix};

/// The limits and the generation of each virtual host, by its prefix.
#[derive(Clone, Debug)]
pub struct VirtualHosts {
    limits: SharedMap<String, HostLimits>,
    records: SharedMap<String, HostRecord>,
    usage: SharedMap<String, HostUsage>,
}

impl Default for VirtualHosts {
    fn default() -> VirtualHosts {
        let mut hosts = VirtualHosts {
            limits: SharedMap::default(),
            records: SharedMap::default(),
            usage: SharedMap::default(),
        };

        // The default host always exists. Its prefix is empty.
        hosts.limits.insert(String::new(), HostLimits::default());
        hosts.usage.insert(String::new(), HostUsage::default());
        hosts
    }
}

/// The catalog's value for a virtual host.
#[derive(Clone, Debug, Default)]
struct HostRecord {
    limits: HostLimits,
    /// A random number. Unlike the generation of the catalog's record, it survives a change of log.
    generation: u64,
    defaults_to_quorum: bool,
    /// The generations that the host had on brokers that have joined the cluster.
    merged_generations: Vec<u64>,
    metadata: HostMetadata,
}

impl HostRecord {
    /// Decodes a value. Earlier releases stored only its leading fields.
    fn decode(mut value: &[u8]) -> Option<HostRecord> {
        Some(HostRecord {
            limits: Wire::get(&mut value).ok()?,
            generation: Wire::get(&mut value).unwrap_or(0),
            defaults_to_quorum: Wire::get(&mut value).unwrap_or(false),
            merged_generations: Wire::get(&mut value).unwrap_or_default(),
            metadata: HostMetadata {
                description: Wire::get(&mut value).unwrap_or_default(),
                tags: Wire::get(&mut value).unwrap_or_default(),
            },
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = self.limits.encode();
        self.generation.put(&mut value);
        self.defaults_to_quorum.put(&mut value);
        self.merged_generations.put(&mut value);
        if self.metadata != HostMetadata::default() {
            self.metadata.description.put(&mut value);
            self.metadata.tags.put(&mut value);
        }
        value
    }

    fn has_generation(&self, generation: u64) -> bool {
        self.generation == generation || self.merged_generations.contains(&generation)
    }
}

/// Returns whether two values of a virtual host differ at most in their generations and metadata.
pub fn have_same_host_settings(one: &[u8], other: &[u8]) -> bool {
    let settings =
        |value| HostRecord::decode(value).map(|host| (host.limits, host.defaults_to_quorum));
    settings(one) == settings(other)
}

/// Returns the value of a virtual host that both a cluster and a joining broker have. It has the
/// settings of `winner` and the generations of both, so that each side keeps its waiting messages.
pub fn merge_host_records(winner: &[u8], other: &[u8]) -> Vec<u8> {
    let mut merged = HostRecord::decode(winner).unwrap_or_default();
    let other = HostRecord::decode(other).unwrap_or_default();
    if merged.metadata == HostMetadata::default() {
        merged.metadata = other.metadata;
    }

    for generation in other
        .merged_generations
        .into_iter()
        .chain([other.generation])
    {
        if !merged.has_generation(generation) {
            merged.merged_generations.push(generation);
        }
    }
    merged.encode()
}

/// Registry only: begins a command that is rejected if the virtual host of `name` is deleted first.
pub fn command_in_host(cx: &Context, name: &str) -> Command {
    if_same_generation(
        Command::new(),
        cx,
        Kind::VirtualHost,
        &Host::of(name).name(),
    )
}

/// Like [`command_in_host`], for an own record. That may be registered in a later log, whose
/// generations differ.
pub fn prerequisites_in_host(name: &str) -> Command {
    let host = Host::of(name);
    if host.is_default() {
        return Command::new();
    }
    Command::new().if_exists(Kind::VirtualHost, &host.name())
}

/// Registry only: returns the command that creates a virtual host, or replaces its settings.
pub fn define_host(
    cx: &mut Context,
    name: &str,
    limits: HostLimits,
    defaults_to_quorum: bool,
    metadata: HostMetadata,
) -> Command {
    let stored = cx.catalog.value(Kind::VirtualHost, name);
    let old = match stored.and_then(|value| HostRecord::decode(value)) {
        Some(old) => old,
        // The default host has existed without a record.
        None if name == "/" => HostRecord::default(),
        None => HostRecord {
            generation: cx.random(),
            ..HostRecord::default()
        },
    };

    let new = HostRecord {
        limits,
        defaults_to_quorum,
        metadata,
        ..old
    };
    Command::new()
        .require(cx.catalog.unchanged(Kind::VirtualHost, name))
        .put(Kind::VirtualHost, name, new.encode())
}

impl VirtualHosts {
    /// Applies the catalog's record of a host. `None` removes the host, except that the default
    /// host only loses its settings.
    pub(super) fn apply(&mut self, host: &str, value: Option<&[u8]>) {
        let prefix = host_prefix(host);
        self.limits.remove(&prefix);
        self.records.remove(&prefix);

        if let Some(record) = value.and_then(HostRecord::decode) {
            if !self.usage.contains_key(&prefix) {
                self.usage.insert(prefix.clone(), HostUsage::default());
            }
            self.limits.insert(prefix.clone(), record.limits);
            self.records.insert(prefix, record);
        } else if host == "/" {
            self.limits.insert(prefix, HostLimits::default());
        } else {
            self.usage.remove(&prefix);
        }
    }

    /// Counts a connection in the host with this prefix. Fails at the host's limit.
    pub fn admit_connection(&self, cx: &Context, prefix: &str) -> Result<HostPermit, Error> {
        let limit = self.limits_for(cx, prefix)?.connections.unwrap_or(u32::MAX);

        self.usage_of(prefix)
            .connections
            .acquire(limit)
            .ok_or_else(|| {
                let host = Host::of(prefix).name();
                let text = format!(
                    "access to vhost '{host}' refused: connection limit ({limit}) is reached"
                );
                Error::new(ErrorKind::Limit, text)
            })
    }

    /// Returns whether a connection's permit is for the host with this prefix, and not for an
    /// earlier one of the same name.
    pub fn has_admitted(&self, prefix: &str, permit: &HostPermit) -> bool {
        self.usage
            .get(prefix)
            .is_some_and(|usage| usage.connections.has_issued(permit))
    }

    /// Counts a temporary destination in a host that has `queues` other queues. Fails at the host's
    /// limit.
    pub fn admit_temporary(
        &self,
        cx: &Context,
        prefix: &str,
        queues: usize,
    ) -> Result<HostPermit, Error> {
        let limit = self.limits_for(cx, prefix)?.queues.unwrap_or(u32::MAX);
        let remaining = limit.saturating_sub(queues as u32);

        self.usage_of(prefix)
            .temporaries
            .acquire(remaining)
            .ok_or_else(|| {
                let host = Host::of(prefix).name();
                let text = format!(
                    "cannot create a temporary destination: \
                     queue limit in vhost '{host}' ({limit}) is reached"
                );
                Error::new(ErrorKind::Limit, text)
            })
    }

    /// Returns the number of temporary destinations that count in the host with this prefix.
    pub(super) fn count_temporaries(&self, prefix: &str) -> usize {
        self.usage_of(prefix).temporaries.get()
    }

    fn usage_of(&self, prefix: &str) -> HostUsage {
        self.usage.get(prefix).cloned().unwrap_or_default()
    }

    pub fn by_prefix(&self) -> &SharedMap<String, HostLimits> {
        &self.limits
    }

    /// Returns whether quorum is the default queue type in the host with this prefix.
    pub fn defaults_to_quorum(&self, prefix: &str) -> bool {
        self.records
            .get(prefix)
            .is_some_and(|host| host.defaults_to_quorum)
    }

    pub(super) fn metadata(&self, prefix: &str) -> HostMetadata {
        let record = self.records.get(prefix);
        record.map(|host| host.metadata.clone()).unwrap_or_default()
    }

    pub(super) fn find_generation(&self, prefix: &str) -> Option<u64> {
        self.records.get(prefix).map(|host| host.generation)
    }

    pub(super) fn has_generation(&self, prefix: &str, generation: u64) -> bool {
        self.records
            .get(prefix)
            .is_some_and(|host| host.has_generation(generation))
    }

    /// Returns the generation of the virtual host that the queue or exchange `name` is in.
    pub fn generation(&self, name: &str) -> u64 {
        self.find_generation(Host::of(name).prefix()).unwrap_or(0)
    }

    /// Returns whether the given `generation` of the virtual host that `name` is in has been
    /// deleted.
    pub fn has_ended(&self, cx: &Context, name: &str, generation: u64) -> bool {
        let host = Host::of(name);
        match self.limits_for(cx, name) {
            Ok(_) => !host.is_default() && !self.has_generation(host.prefix(), generation),
            // A node that is not current may just not have learned of the host yet.
            Err(missing) => missing.kind == ErrorKind::NotFound,
        }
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
            && count() + self.count_temporaries(Host::of(name.as_str()).prefix()) >= limit as usize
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
    fn metadata_follows_the_other_fields_and_survives_a_merge() {
        let plain = HostRecord::default().encode();
        let described = [&plain[..], b"\0\0\0\x01d\0\0\0\x01\0\0\0\x02eu"].concat();

        let record = HostRecord::decode(&described).unwrap();
        assert_eq!(record.metadata.description, "d");
        assert_eq!(record.metadata.tags, ["eu"]);
        assert_eq!(merge_host_records(&plain, &described), described);
    }

    #[test]
    fn a_record_without_a_generation_has_the_first() {
        let mut hosts = VirtualHosts::default();
        hosts.apply("a", Some(b"\0\x01\0\0\0\x07"));
        assert_eq!(hosts.by_prefix()["vhost:a."].queues, Some(7));
        assert_eq!(hosts.find_generation("vhost:a."), Some(0));
    }
}
