//! What a service of the cluster can ask for: calls to other nodes, timers and alarms.

use super::Context;
use crate::command::{LogMember, LogReport};
use crate::error::{Error, ErrorKind};
use crate::mail::{Call, Caller, ClusterMail, MAX_CALL_BYTES, REGISTRY, Service};
use packhorse_catalog::{Mode, hex};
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

    /// Returns whether this broker is in a cluster, or has been in one.
    pub fn has_catalog(&self) -> bool {
        self.network.cluster.is_some() || self.catalog.is_stored()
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
            Some(node) if self.mode() == Mode::Upgrading => {
                format!("node \"{node}\" is unreachable and may have it")
            }
            _ if self.is_current() => return Error::new(ErrorKind::NotFound, text),
            _ => "it has not caught up with its cluster".into(),
        };
        Error::new(
            ErrorKind::NotJoined,
            format!("as far as this node knows, {text}, but {cause}; try again later"),
        )
    }

    /// Registry only: reports on the health of the cluster's log.
    pub fn log_report(&self) -> LogReport {
        let state = self.catalog.state();
        let status = self.log.status();
        let leader = state
            .members()
            .find(|(node, _)| Some(*node) == status.leader);

        LogReport {
            id: state.log_id(),
            position: state.position(),
            leader: leader.map(|(_, name)| name.to_owned()),
            has_majority: status.has_majority,
            is_current: self.is_current(),
            is_upgrading: self.mode() == Mode::Upgrading,
            members: state
                .members()
                .map(|(node, name)| self.log_member(node, name))
                .collect(),
        }
    }

    fn log_member(&self, node: BrokerId, name: &str) -> LogMember {
        let state = self.catalog.state();
        let mut is_current = self.is_current();
        let mut in_force = self.catalog.position_in_force();
        if node != self.storage.broker_id() {
            let has_lapsed = self
                .members
                .others
                .get(&node)
                .is_some_and(|member| member.has_lapsed);
            let has_lease =
                self.mode() == Mode::Upgrading || self.log.may_be_current(node, self.now.mono_ms());
            is_current = has_lease && !has_lapsed;
            in_force = self.log.reported_position(node);
        }

        LogMember {
            name: name.to_owned(),
            broker: hex(node),
            is_voter: self.log.status().voters.contains(&node),
            is_current,
            is_stopped: state.node(node).is_some_and(|node| node.is_stopped),
            lag: state.lag(in_force),
        }
    }

    /// Returns the milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.now.wall_ms.try_into().unwrap_or(0)
    }
}
