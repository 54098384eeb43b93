//! The steps of a client that declares, inspects or reads an existing queue.
//!
//! In a cluster, one node may decide that a queue is unused while a client of another begins to use
//! it. So that client touches the queue's declaration, which gives it a new revision, and the
//! deletion is conditional on the old one. Whichever command is first in the log wins.

use super::broadcast::Call;
use super::records::{self, authorize_route, compare};
use super::request::Request;
use super::step::{Purpose, Step, Wait, call, count_whole, propose};
use super::{adoption, is_clustered, waits};
use crate::links::Broker;
use crate::services::leases::Leases;
use packhorse_catalog::{Command, ConsumerState, Kind, Mode};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{QueueAction, Requester};
use packhorse_engine::topology::with_declarer;

pub(super) struct Usage<'a> {
    pub(super) request: &'a Request,
    /// The purpose of the task's latest command, unless that was rejected.
    pub(super) proposed: Option<Purpose>,
}

impl Usage<'_> {
    /// Returns the first step.
    pub(super) fn begin(
        &self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
    ) -> Result<Step, Error> {
        let name = self.request.name.as_str();
        if let QueueAction::Declare(new, _) = &self.request.action {
            if self.request.declared(broker).is_none() && adoption::is_plain_quorum(new) {
                return adoption::begin(self.request, broker);
            }

            compare(name, new, self.request.declared(broker).cloned())?;
            if is_clustered(broker)
                && (self.proposed == Some(Purpose::Create) || self.request.is_server_named)
            {
                leases.renew(broker, &self.request.name);
                return Ok(Step::Done);
            }
        }

        if let Some(step) = self.record(broker, leases) {
            return Ok(step);
        }

        let reports_existence = matches!(
            self.request.action,
            QueueAction::Declare(..) | QueueAction::Inspect
        );
        if reports_existence
            && broker.cx.catalog.get(Kind::Queue, name).is_some()
            && !broker.cx.is_acknowledged(Kind::Queue, name)
        {
            return Ok(Step::Wait(Wait::Acknowledgement));
        }

        // An operator's command gets no counts.
        if reports_existence && matches!(self.request.client, Some(Requester::Link(_))) {
            return Ok(count_whole(broker));
        }
        Ok(call(Call::Count))
    }

    /// Records the use of the queue. Returns a step if that needs the log.
    pub(super) fn record(&self, broker: &mut Broker<'_>, leases: &mut Leases) -> Option<Step> {
        if let Some(command) = self.touch(broker, leases) {
            if !is_clustered(broker) {
                broker.topology.change_routes(broker.cx, &command);
            } else if !broker.cx.log.is_outage(broker.mono_ms()) {
                return Some(propose(Purpose::Touch, command));
            }
        }

        leases.renew(broker, &self.request.name);
        None
    }

    /// Returns the command that records this use of the queue, if another node could delete the
    /// queue as unused, if the user becomes one of its declarers, or if it gets its first consumer.
    fn touch(&self, broker: &Broker<'_>, leases: &Leases) -> Option<Command> {
        if matches!(self.proposed, Some(Purpose::Touch | Purpose::Claim))
            || self.request.is_own(broker)
        {
            return None;
        }
        let name = self.request.name.as_str();
        let declared = self.request.declared(broker)?;
        let record = broker.cx.catalog.get(Kind::DeclaredQueue, name)?;

        let is_declaration = matches!(self.request.action, QueueAction::Declare(..));
        if is_declaration
            && authorize_route(broker, &self.request.user, name, declared).is_ok()
            && let Some(value) =
                with_declarer(&broker.cx.access, &self.request.user, name, &record.value)
        {
            return Some(records::touch(name, record, Some(value)));
        }

        let state = waits::state_of(broker, &self.request.name);
        if matches!(self.request.action, QueueAction::Consume(_))
            && state.is_some_and(|state| state != ConsumerState::Active)
            && broker.cx.mode() != Mode::Upgrading
        {
            let value = ConsumerState::Active.write_into(&record.value);
            return Some(records::touch(name, record, value));
        }

        // Only its own node collects an exclusive queue, and a recent use here prevents an expiry.
        let may_be_collected = declared.auto_delete
            && declared.owner.is_none()
            && (is_declaration || matches!(self.request.action, QueueAction::Consume(_)));
        let expires_ms = broker
            .topology
            .expires_ms(&broker.cx.config, &self.request.name);
        let may_expire = expires_ms.is_some() && !leases.is_recent(broker, &self.request.name);
        if broker.cx.mode() == Mode::Log && (may_be_collected || may_expire) {
            return Some(records::touch(name, record, None));
        }
        None
    }
}
