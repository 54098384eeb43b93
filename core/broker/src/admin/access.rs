//! The rights that commands need. They apply to the resolved name, so no spelling of an address
//! evades them.

use super::Executor;
use packhorse_access::{Right, Role};
use packhorse_engine::command::{Command, MessageCommand, NetworkCommand, Refusal};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Closure, Principal};
use packhorse_engine::topology::Scope;
use packhorse_model::{Host, QueueName, Temporary};

impl Executor<'_> {
    /// Fails if the node is closed to this command, or if `user` lacks a right that it needs.
    pub(super) fn authorize(&self, user: &Principal, command: &Command) -> Result<(), Refusal> {
        self.check_node_is_open(command)?;

        let access = &self.cx.access;
        if access.role(user) == Some(Role::Admin) {
            return Ok(());
        }

        let resolve = |address: &str| self.topology.queue_name(address);
        let need = |right, address: &str| self.need(user, right, address);
        let need_target = |address: &str| self.need_target(user, address);
        let checked = match command {
            // These check their rights once they have found the destination.
            Command::Topics(_) | Command::Routing(_) | Command::Publish { .. } => Ok(()),
            // These check their rights once they know what they act on.
            Command::ByOperator { .. } | Command::Retained(_) | Command::Replay { .. } => Ok(()),
            Command::QueueList { .. } | Command::DeadLetterQueues => Ok(()),
            Command::Messages { queue, command } => self.authorize_messages(user, queue, command),
            Command::QueueGet { name } if self.is_visible(user, resolve(name)?.as_str()) => Ok(()),
            Command::QueueGet { name } => need(Right::Browse, name),
            Command::QueuePut { name, patch } => {
                need(Right::Create, name)?;
                if let Some(target) = &patch.dead_letter {
                    // Choosing where a queue's messages end up is a way to read them.
                    self.need_letter_target(user, target)?;
                    need(Right::Manage, name).or(need(Right::Receive, name))?;
                }
                Ok(())
            }
            Command::Settings(command) => self.authorize_settings(user, command),
            Command::QueueDelete { name, by: None, .. } => need(Right::Delete, name),
            // A deletion with a reason may roll back the work of other users' branches.
            Command::QueueDelete {
                name, by: Some(_), ..
            } => need(Right::Delete, name).and(need(Right::Manage, name)),
            Command::QueuePurge { name, .. } | Command::QueueChange { name, .. } => {
                need(Right::Manage, name)
            }
            Command::QueueMove { from, to, .. } => need(Right::Manage, from).and(need_target(to)),
            Command::Network(NetworkCommand::Hold(hold)) if let Some(name) = &hold.queue => {
                // A lease keeps messages from consumers, as a pause does.
                if hold.lease_ms > 0 {
                    need(Right::Manage, name)?;
                }
                need(Right::Browse, name)
            }
            _ => Err(Error::new(
                ErrorKind::Unauthorized,
                "this command needs the role admin",
            )),
        };
        Ok(checked?)
    }

    fn check_node_is_open(&self, command: &Command) -> Result<(), Refusal> {
        // A node that is closed to clients refuses commands on messages. A leaving node refuses
        // only new messages, because an operator may have to move or delete those that it still
        // holds.
        if let Some(closure) = self.cx.cluster.closure() {
            let is_refused = match command {
                Command::Messages { command, .. } => {
                    closure != Closure::Leaving || matches!(command, MessageCommand::Insert(_))
                }
                Command::Retained(_) | Command::Replay { .. } => closure != Closure::Leaving,
                Command::Publish { .. } => true,
                _ => false,
            };
            if is_refused {
                return Err(closure.refusal());
            }
        }
        Ok(())
    }

    /// Checks that a user has a right on the queue at `address`.
    pub(super) fn need(&self, user: &Principal, right: Right, address: &str) -> Result<(), Error> {
        let name = self.topology.queue_name(address)?;
        self.need_on(user, right, self.topology.scope_by_name(name.as_str()))
    }

    /// Checks a right on a resolved name. Other users may only send to a temporary or exclusive
    /// queue.
    pub(super) fn need_on(
        &self,
        user: &Principal,
        right: Right,
        scope: Scope<'_>,
    ) -> Result<(), Error> {
        let name = scope.name;
        if right != Right::Send && self.may_see_temporary(user, name) == Some(false) {
            let text = format!(
                "\"{name}\" is a temporary destination; only its creator and administrators can see or manage it"
            );
            return Err(Error::new(ErrorKind::Unauthorized, text));
        }

        if right != Right::Send {
            self.topology.check_exclusive_user(self.cx, user, name)?;
        }

        Ok(self
            .topology
            .authorize(&self.cx.access, user, right, scope)?)
    }

    /// Returns whether a user may see a temporary destination, or a subscription to one. Returns
    /// `None` if `name` is neither.
    fn may_see_temporary(&self, user: &Principal, name: &str) -> Option<bool> {
        // The queue of a subscription is named `TOPIC::SUFFIX`.
        let name = name.split_once("::").map_or(name, |(topic, _)| topic);
        Temporary::parse(name)?;

        let id = QueueName::new(name)
            .ok()
            .and_then(|name| self.topology.temporary(&name));
        let is_creator = id
            .and_then(|id| self.topology.creator(id))
            .is_some_and(|creator| Some(creator) == user.user());
        Some(is_creator || self.cx.access.role(user) == Some(Role::Admin))
    }

    /// Checks the rights for a queue into which the broker puts messages on the user's behalf, and
    /// which it creates if necessary.
    pub(super) fn need_target(&self, user: &Principal, address: &str) -> Result<(), Error> {
        self.need(user, Right::Send, address)?;
        if self.find(address).is_ok() {
            Ok(())
        } else {
            self.need(user, Right::Create, address)
        }
    }

    /// Checks the rights for naming a queue as a dead-letter or expiry queue.
    pub(super) fn need_letter_target(&self, user: &Principal, address: &str) -> Result<(), Error> {
        self.need_target(user, address)?;
        let name = self.topology.queue_name(address)?;
        self.topology
            .authorize_dead_letter_role(self.cx, user, &name)
    }

    /// Returns whether a user may see a queue's statistics, which any right or a tag allows.
    pub(super) fn is_visible(&self, user: &Principal, queue: &str) -> bool {
        self.may_see(user, self.topology.queue_scope(queue))
    }

    /// As [`Executor::is_visible`], for any destination.
    pub(super) fn may_see(&self, user: &Principal, scope: Scope<'_>) -> bool {
        // This includes the hosts from which the administrator is excluded.
        if self.cx.access.role(user) == Some(Role::Admin) {
            return true;
        }

        self.may_see_temporary(user, scope.name).unwrap_or_else(|| {
            let access = &self.cx.access;
            self.topology.allows_any(access, user, scope)
                || access.may_inspect_host(user, Host::of(scope.name).prefix())
        })
    }
}
