//! Each shard's copy of the virtual hosts and their limits.

use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::HostLimits;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueKind, QueueName, SortedMap, host_of, host_prefix, split_host};

#[derive(Debug)]
pub(crate) struct VirtualHosts(SortedMap<String, HostLimits>);

impl Default for VirtualHosts {
    fn default() -> VirtualHosts {
        VirtualHosts([Default::default()].into_iter().collect())
    }
}

impl VirtualHosts {
    pub(super) fn apply(&mut self, host: &str, value: Option<&[u8]>) {
        self.0.remove(&host_prefix(host));
        let limits = value.and_then(|mut value| HostLimits::get(&mut value).ok());
        self.0.extend(limits.or((host == "/").then(HostLimits::default)).map(|it| (host_prefix(host), it)));
    }

    pub(crate) fn by_prefix(&self) -> &SortedMap<String, HostLimits> {
        &self.0
    }

    /// Fails unless the host of a full name exists.
    pub(crate) fn limits_for(&self, cx: &Context, name: &str) -> Result<HostLimits, Error> {
        let missing = || cx.not_found(format!("vhost {} not found", host_of(name).escape_debug()));
        self.0.get(split_host(name).0).copied().ok_or_else(missing)
    }

    /// `count` returns how many queues the host has.
    pub(super) fn check_creation(
        &self,
        cx: &Context,
        kind: QueueKind,
        name: &QueueName,
        count: impl Fn() -> usize,
    ) -> Result<(), Error> {
        let (host, is_queue) = (host_of(name.as_str()), kind == QueueKind::Queue);
        match self.limits_for(cx, name.as_str())?.queues {
            // The wildcards of subscriptions know no hosts.
            _ if !is_queue && host != "/" => Err(Error::new(
                ErrorKind::Invalid,
                format!("cannot create {kind} \"{name}\": only the virtual host / has topics"),
            )),
            Some(limit) if is_queue && !name.is_temporary() && count() >= limit as usize => {
                let local = split_host(name.as_str()).1;
                let text =
                    format!("cannot declare queue '{local}': queue limit in vhost '{host}' ({limit}) is reached");
                Err(Error::new(ErrorKind::Limit, text))
            }
            _ => Ok(()),
        }
    }
}
