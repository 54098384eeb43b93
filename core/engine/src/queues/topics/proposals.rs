//! Changes of durable subscriptions in a cluster, which go through its log.
//!
//! The registry checks a request as a single broker does, and then proposes the change instead of
//! making it. Each command names the generation that was checked. If the log rejects it, the request
//! is checked again.

use super::subscriptions::check_binding;
use crate::context::Context;
use crate::error::Error;
use crate::mail::{Binding, Principal};
use crate::topology::{Record, Topology};
use packhorse_catalog::{Command, Disposal};
use packhorse_lane::wire::Wire;
use packhorse_model::QueueId;

/// Returns the command that creates a durable subscription, in place of `replaced`.
pub(super) fn creation(
    cx: &Context,
    topology: &Topology,
    user: &Principal,
    binding: &Binding,
    replaced: Option<QueueId>,
) -> Result<Command, Error> {
    check_binding(binding)?;
    let key = binding
        .key
        .as_ref()
        .expect("a durable subscription has a name")
        .record_key();

    let command = match replaced.and_then(|id| removal(topology, id)) {
        Some(removal) => removal,
        None => {
            topology.check_new_subscription(cx, user, binding)?;
            Command::new().if_absent(key.kind, &key.name)
        }
    };

    let mut record = Record::plain(user.user());
    record.binding = Some(binding.clone());
    Ok(command.put(key.kind, &key.name, record.encode()))
}

/// Returns the command that ends a durable subscription, unless it has ended.
pub(super) fn removal(topology: &Topology, id: QueueId) -> Option<Command> {
    let key = topology.key_of(id)?;
    // The command for a provisional subscription is rejected, and repeated once that is registered.
    let generation = topology.generation(id).unwrap_or(0);

    let command = Command::new().if_generation(key.kind, &key.name, generation);
    Some(command.delete(key.kind, &key.name, Disposal::Discard))
}

/// Returns the command that records the origin of `wanted` and whether it is shared, unless the
/// subscription's record has both.
pub(super) fn amendment(
    cx: &Context,
    topology: &Topology,
    id: QueueId,
    wanted: &Binding,
) -> Option<Command> {
    let key = topology.key_of(id)?;
    let mut record = Record::find(cx, &key)?;
    let recorded = record.binding.as_mut()?;

    let origin = recorded.origin.merge(&wanted.origin);
    let is_recorded = recorded.origin == origin && recorded.shared == wanted.shared;
    if is_recorded || !recorded.takes_same_messages(wanted) {
        return None;
    }
    recorded.origin = origin;
    recorded.shared = wanted.shared;

    let command = Command::new().require(cx.catalog.unchanged(key.kind, &key.name));
    Some(command.put(key.kind, &key.name, record.encode()))
}
