//! How a service changes the catalog, and waits for changes. All of it is for the registry, unless
//! a method says otherwise.

use super::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{ClusterMail, Due, REGISTRY, Service, ServiceEvent};
use packhorse_catalog::{
    Command, Condition, Decision, Key, Kind, LogId, LogPhase, Mode, RequestId, Unavailable,
};
use packhorse_model::SortedMap;

type Continuation = Box<dyn FnOnce(&mut Context, Decision) + Send + Sync>;

/// What to do when each request to the catalog is decided.
#[derive(Default)]
pub(super) struct Continuations(SortedMap<RequestId, Continuation>);

impl From<Unavailable> for Error {
    fn from(why: Unavailable) -> Error {
        Error::new(ErrorKind::NotJoined, why.to_string())
    }
}

impl Context {
    /// Proposes a client's command, and calls `then` exactly once with the decision. That typically
    /// delivers the client's request again, or fails it with the error.
    ///
    /// On a single broker the decision directly follows the command's [`ServiceEvent::Defined`],
    /// before the change is durable. So a reply must still pass [`Context::when_defined`].
    pub fn propose_then(
        &mut self,
        command: Command,
        then: impl FnOnce(&mut Context, Decision) + Send + Sync + 'static,
    ) {
        let id = match self.mode() {
            Mode::Single => self.decide_at_once(&command),
            _ => self.log.propose(command, self.now.mono_ms()),
        };
        self.await_decision(id, Box::new(then));
    }

    /// Like [`Context::propose_then`], and reports the decision as [`ServiceEvent::Decided`].
    pub fn propose(&mut self, service: Service, token: u64, command: Command) {
        self.propose_then(command, move |cx, result| {
            cx.outbox
                .post(service.event(ServiceEvent::Decided { token, result }))
        });
    }

    /// Like [`Context::propose_then`], for a command of the broker itself. It waits through any
    /// outage, so it is never unavailable. It must be safe to apply twice.
    pub fn register_then(
        &mut self,
        command: Command,
        then: impl FnOnce(&mut Context, Decision) + Send + Sync + 'static,
    ) {
        let id = match self.mode() {
            Mode::Single => self.decide_at_once(&command),
            _ => self.log.register(command),
        };
        self.await_decision(id, Box::new(then));
    }

    /// Like [`Context::register_then`], and reports the decision as [`ServiceEvent::Decided`].
    pub fn register(&mut self, service: Service, token: u64, command: Command) {
        self.register_then(command, move |cx, result| {
            cx.outbox
                .post(service.event(ServiceEvent::Decided { token, result }))
        });
    }

    /// Applies a command to this node's catalog in this turn's batch, on a broker that follows no
    /// log. Returns the changed keys or the failed condition. No service is told.
    pub fn apply_locally(&mut self, command: &Command) -> Result<Vec<Key>, Condition> {
        assert_eq!(self.shard(), REGISTRY, "only the registry has the catalog");
        assert_ne!(
            self.log.phase(),
            LogPhase::Running,
            "only the log changes a catalog that follows it"
        );
        self.catalog.apply_locally(self.storage.batch(), command)
    }

    /// Adds a local definition to a catalog that follows no log, unless the name has a record.
    pub fn seed(&mut self, kind: Kind, name: &str, value: Vec<u8>) {
        let command = Command::new().put_if_absent(kind, name, value);
        for key in self.apply_locally(&command).unwrap_or_default() {
            self.catalog.reapply(key.kind, &key.name);
        }
    }

    fn decide_at_once(&mut self, command: &Command) -> RequestId {
        let decision = match self.apply_locally(command) {
            Ok(keys) => {
                for Key { kind, name } in keys {
                    self.outbox
                        .post(Service::of(kind).event(ServiceEvent::Defined(kind, name)));
                }
                Decision::Acknowledged { behind: Vec::new() }
            }
            Err(condition) => Decision::Rejected(condition),
        };

        let id = self.log.reserve_id();
        self.outbox.post(ClusterMail::Decided(id, decision).into());
        id
    }

    fn await_decision(&mut self, id: RequestId, then: Continuation) {
        self.continuations.0.insert(id, then);
        self.wake_log();
    }

    /// Continues a request that has been decided.
    pub fn on_decided(&mut self, id: RequestId, decision: Decision) {
        let then = self
            .continuations
            .0
            .remove(&id)
            .expect("a request is decided once");
        then(self, decision);
    }

    /// Returns the position at which a record became what it is. For an absent one, that may have
    /// been any change.
    fn position_of(&self, kind: Kind, name: &str) -> u64 {
        match self.catalog.get(kind, name) {
            Some(record) => record.position,
            None => self.catalog.state().last_change(),
        }
    }

    /// Returns whether every current node has this revision of a record in force, or its absence,
    /// and no command that has timed out can still change it.
    pub fn is_acknowledged(&self, kind: Kind, name: &str) -> bool {
        self.log
            .is_acknowledged(&self.catalog, self.position_of(kind, name))
            && self
                .log
                .is_settled(&self.catalog, kind, name, self.now.mono_ms())
    }

    /// Calls `then` once [`Context::is_acknowledged`] holds for the record as it is now and the
    /// record is durable, or the time is up. If a late command has changed the record, the decision
    /// is a rejection, and the request must be checked again.
    pub fn when_acknowledged(
        &mut self,
        kind: Kind,
        name: &str,
        then: impl FnOnce(&mut Context, Decision) + Send + Sync + 'static,
    ) {
        let id = if self.mode() == Mode::Single {
            let id = self.log.reserve_id();
            let decision = Decision::Acknowledged { behind: Vec::new() };
            self.send_when_durable(REGISTRY, ClusterMail::Decided(id, decision).into());
            id
        } else {
            let position = self.position_of(kind, name);
            self.log.await_record(
                &self.catalog,
                Key::new(kind, name),
                position,
                self.now.mono_ms(),
            )
        };
        self.await_decision(id, Box::new(then));
    }

    /// On any shard: sends `due` once the catalog is durable and acknowledged, including the
    /// registrations and own records so far. In an outage of the log, or after the timeout of a
    /// request, it waits only for this node.
    ///
    /// So this cannot promise that other nodes have a record. An answer that does must pass
    /// [`Context::when_acknowledged`], which can fail.
    pub fn when_replicated(&mut self, due: Due) {
        if self.mode() == Mode::Single {
            return self.when_durable(due);
        }
        self.outbox
            .send(REGISTRY, ClusterMail::WhenReplicated(due).into());
    }

    /// Carries out [`Context::when_replicated`].
    pub fn await_replication(&mut self, due: Due) {
        let id = self.log.await_all(&self.catalog, self.now.mono_ms());
        self.await_decision(id, Box::new(|cx, _| cx.when_durable(due)));
    }

    /// On any shard: like [`Context::when_replicated`], after this shard's writes are durable.
    pub fn when_defined(&mut self, due: Due) {
        if self.mode() == Mode::Single {
            return self.when_durable(due);
        }

        // Once its changes are durable, this shard reports them to the registry. The request to
        // wait for replication is first mailed to this shard, so that it reaches the registry after
        // those reports.
        self.send_when_durable(self.shard(), ClusterMail::WhenReplicated(due).into());
    }

    /// Changes how the catalog of a node with a cluster's settings changes.
    pub fn set_mode(&mut self, mode: Mode) {
        self.log.set_mode(&self.catalog, mode, self.now.mono_ms());
        self.wake_log();
    }

    /// Opens the log unless it is open, and ends [`Mode::Alone`]. The node enters whichever log it
    /// finds. An upgrading node only reads it, until [`Context::follow_log`].
    pub fn open_log(&mut self, is_restored: bool) {
        self.log
            .open(&self.catalog, is_restored, self.now.mono_ms());
        if self.mode() == Mode::Alone {
            self.set_mode(Mode::Log);
        }
        self.wake_log();
    }

    /// Founds a new log from this node's state, changed by `command`.
    pub fn found_log(&mut self, command: Command) {
        let log_id = self.random().max(1);
        self.log
            .found(&self.catalog, log_id, command, self.now.mono_ms());
        self.wake_log();
    }

    /// Enters another node's log. Its state replaces this node's once it shows this node's first
    /// proposal.
    pub fn follow_log(&mut self, log_id: LogId) {
        self.log.follow(&self.catalog, log_id, self.now.mono_ms());
        self.wake_log();
    }

    /// Leaves the log at a graceful shutdown. The phase ends as [`LogPhase::Closed`].
    pub fn stop_log(&mut self) {
        self.log.stop();
        self.wake_log();
    }

    fn wake_log(&mut self) {
        assert_eq!(self.shard(), REGISTRY, "only the registry has the catalog");
        self.share_read_lease();
        self.outbox.post(ClusterMail::Wake.into());
    }
}
