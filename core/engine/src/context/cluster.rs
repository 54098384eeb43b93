//! What a service of the cluster can ask for: calls to other nodes, changes of the catalog, timers
//! and alarms.

use super::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Call, Caller, ClusterMail, Due, MAX_CALL_BYTES, REGISTRY, Service};
use packhorse_catalog::{Change, Kind, time_ms};
use packhorse_model::BrokerId;

impl Context {
    /// Sends a request to `service` on the node `to`, relayed by a third node if necessary. The
    /// response carries `token`.
    ///
    /// The request does not wait for this shard's writes to be durable. Requests from one shard
    /// arrive in order as long as the path to the node stays the same.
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

    /// Raises the node's alarm `code` with this text, or clears it if `text` is `None`.
    pub fn set_alarm(&mut self, code: &'static str, text: Option<String>) {
        self.outbox
            .send(REGISTRY, ClusterMail::Alarm(code, text).into());
    }

    /// Returns whether changes of definitions must be recorded in the catalog. A broker that has
    /// left its cluster keeps recording them, in case it joins again.
    pub fn has_catalog(&self) -> bool {
        self.network.cluster.is_some() || self.catalog.is_stored()
    }

    /// Records a changed definition in the catalog, or its deletion if `value` is `None`. The
    /// caller must apply the change to this node itself. Must be called on the registry shard.
    pub fn define(&mut self, kind: Kind, name: &str, value: Option<Vec<u8>>, change: Change) {
        assert_eq!(self.shard(), REGISTRY, "only the registry has the catalog");
        let wall_ms = self.wall_ms();

        // A node that has not caught up with its cluster may admit clients without a login only
        // because it does not know the cluster's users yet. Such a client must not overwrite the
        // cluster's definitions. So its change is recorded as implicit, which loses against an
        // explicit change from another node.
        let is_unverified = self.access.is_open()
            && self.may_lack_cluster_users()
            && Service::of(kind) == Service::Definitions
            && !self.was_changed_explicitly(kind, name);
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

    /// Returns whether this node learns the users from other nodes, and has not caught up yet.
    fn may_lack_cluster_users(&self) -> bool {
        self.network.cluster.is_some() && !self.network.shares_database && !self.members.is_complete
    }

    fn was_changed_explicitly(&self, kind: Kind, name: &str) -> bool {
        // A record's time is that of its last explicit change, and 0 if it has had none.
        let record = self.catalog.get(kind, name);
        record.is_some_and(|record| time_ms(record) != 0)
    }

    /// Sends `due` once the current catalog is durable and applied, both on this node and on every
    /// reachable one.
    pub fn when_replicated(&mut self, due: Due) {
        self.outbox
            .send(REGISTRY, ClusterMail::WhenReplicated(due).into());
    }

    /// Sends `due` when this shard's changes of definitions are durable, and in a cluster also
    /// replicated.
    pub fn when_defined(&mut self, due: Due) {
        if self.network.cluster.is_none() {
            return self.when_durable(due);
        }

        // Once its changes are durable, this shard reports them to the registry. The request to
        // wait for replication is first mailed to this shard, so that it reaches the registry after
        // those reports.
        self.send_when_durable(self.shard(), ClusterMail::WhenReplicated(due).into());
    }

    /// Returns the name of a node that is unreachable or is still exchanging definitions with this
    /// one, if there is any.
    pub fn unreachable_node(&self) -> Option<&str> {
        let member = self
            .members
            .others
            .values()
            .find(|member| member.path.is_none() || member.is_synchronizing)?;
        Some(&member.name)
    }

    /// Returns the error for a definition that this node does not have. If another node may have
    /// the definition, the error tells the client to retry instead of reporting "not found".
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
