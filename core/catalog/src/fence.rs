//! A *fence* is a record that rejects the requests which a node has on their way to the log.
//!
//! Without one, a command could apply long after its client has moved on:
//!
//! 1. Node c proposes an unbind, which stalls in a socket. Its client gets a timeout.
//! 2. The client binds again on node a. The binding exists, so nothing enters the log.
//! 3. The socket recovers, and the unbind removes the binding.
//!
//! Any node may set a fence at any time. Only the fenced node lifts it, in a proposal without
//! requests. That node then proposes again the requests that are still waiting.

use crate::{Command, Condition, Disposal, Key, Kind, State, hex};
use packhorse_model::BrokerId;

const PREFIX: &str = "fenced:";

fn name(node: BrokerId) -> String {
    format!("{PREFIX}{}", hex(node))
}

pub(crate) fn is_fence(kind: Kind, name: &str) -> bool {
    kind == Kind::Node && name.starts_with(PREFIX)
}

pub(crate) fn is_set(state: &State, node: BrokerId) -> bool {
    // This runs in most turns, and there is seldom a fence.
    let mut fences = state.list(Kind::Node, PREFIX);
    fences.any(|(fence, _)| fence == name(node))
}

pub(crate) fn set(node: BrokerId) -> Command {
    Command::new().put_if_absent(Kind::Node, &name(node), "")
}

pub(crate) fn lift(node: BrokerId) -> Command {
    Command::new().delete(Kind::Node, &name(node), Disposal::Discard)
}

/// Adds the condition that `node` is not fenced. It comes first, because the other conditions may
/// rely on an earlier command that the fence has rejected.
pub(crate) fn guard(mut command: Command, node: BrokerId) -> Command {
    let unfenced = Condition::Absent(Key::new(Kind::Node, &name(node)));
    command.conditions.insert(0, unfenced);
    command
}
