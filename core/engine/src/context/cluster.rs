//! What a service of the cluster can ask for: calls to other nodes, changes of the catalog, timers and alarms.

use super::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Call, Caller, ClusterMail, Due, MAX_CALL_BYTES, REGISTRY, Service};
use packhorse_catalog::{Change, Kind, time_ms};
use packhorse_model::BrokerId;

impl Context {
    /// Sends a request to a service of any node, by way of a third one if necessary. It waits for no flush. The calls
    /// of one shard over one path keep their order.
    pub fn call(
        &mut self,
        to: BrokerId,
        service: Service,
        token: u64,
        timeout_ms: u64,
        payload: Vec<u8>,
    ) {
        assert!(
            payload.len() <= MAX_CALL_BYTES,
            "a service limits its requests"
        );
        let call = Call {
            to,
            service,
            shard: self.shard(),
            token,
            timeout_ms,
            payload: payload.into(),
        };
        self.outbox.send(REGISTRY, ClusterMail::Call(call).into());
    }

    /// Answers a request, without waiting for a flush.
    pub fn respond(&mut self, to: Caller, payload: Vec<u8>) {
        assert!(
            payload.len() <= MAX_CALL_BYTES,
            "a service limits its responses"
        );
        self.outbox
            .send(REGISTRY, ClusterMail::Respond(to, payload.into()).into());
    }

    /// Sets, moves or cancels a timer of this shard. The time is in monotonic milliseconds.
    pub fn set_timer(&mut self, service: Service, token: u64, at_ms: Option<u64>) {
        self.outbox
            .post(ClusterMail::Timer(service, token, at_ms).into());
    }

    /// Raises or clears an alarm of the node.
    pub fn set_alarm(&mut self, code: &'static str, text: Option<String>) {
        self.outbox
            .send(REGISTRY, ClusterMail::Alarm(code, text).into());
    }

    /// Returns whether definitions must be recorded. A former node continues that, in case it joins again.
    pub fn has_catalog(&self) -> bool {
        self.network.cluster.is_some() || self.catalog.is_stored()
    }

    /// Registry only: records a change that the caller puts in force itself. `None` leaves a tombstone.
    pub fn define(&mut self, kind: Kind, name: &str, value: Option<Vec<u8>>, change: Change) {
        assert_eq!(self.shard(), REGISTRY, "only the registry has the catalog");
        let wall_ms = self.wall_ms();
        // The cluster may require a login, so the guests of a node that has not caught up must displace nothing.
        let is_unverified = self.access.is_open()
            && self.network.cluster.is_some()
            && !self.network.shares_database
            && !self.members.is_complete
            && Service::of(kind) == Service::Definitions
            && self
                .catalog
                .get(kind, name)
                .is_none_or(|old| time_ms(old) == 0);
        let change = if is_unverified && change == Change::Explicit {
            Change::Implicit
        } else {
            change
        };
        let definition = self
            .catalog
            .draft(wall_ms, kind, name, value.map(Into::into), change);
        self.catalog
            .merge(self.storage.batch(), wall_ms, definition, None);
    }

    /// Sends `due` from the registry, once the catalog is durable and in force here and on every reachable node.
    pub fn when_replicated(&mut self, due: Due) {
        self.outbox
            .send(REGISTRY, ClusterMail::WhenReplicated(due).into());
    }

    /// Sends `due` when this shard's changes of definitions are durable, and in a cluster also replicated.
    pub fn when_defined(&mut self, due: Due) {
        // By way of this shard, it follows what the shard tells the registry once those changes are durable.
        let is_shared = self.network.cluster.is_some();
        self.when_durable(if is_shared {
            Due::mail(self.shard(), ClusterMail::WhenReplicated(due).into())
        } else {
            due
        });
    }

    /// Returns the name of another node whose state this one does not know, if there is any.
    pub fn unreachable_node(&self) -> Option<&str> {
        let member = self
            .members
            .others
            .values()
            .find(|member| member.path.is_none() || member.is_synchronizing)?;
        Some(&member.name)
    }

    /// Makes the error for a missing definition retryable if a node that cannot be asked may have the definition.
    pub fn not_found(&self, text: String) -> Error {
        let cause = match self.unreachable_node() {
            Some(node) => format!("node \"{node}\" is unreachable and may have it"),
            None if self.network.cluster.is_none() || self.members.is_complete => {
                return Error::new(ErrorKind::NotFound, text);
            }
            None => "it has not caught up with its cluster".into(),
        };
        Error::new(
            ErrorKind::NotJoined,
            format!("as far as this node knows, {text}, but {cause}; try again later"),
        )
    }

    /// Returns the milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.now.wall_ms.try_into().unwrap_or(0)
    }
}
