//! Carries out a checked change of exchanges, bindings, rules or virtual hosts, on the registry.

use super::{Topology, located};
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::Body;
use crate::storage::Due;
use packhorse_catalog::{Command, Decision, DeclaredQueue, Key, Kind, Mode, Unavailable};

/// What is left to do for a valid request.
#[must_use]
pub enum RouteChange {
    /// The catalog must change. The conditions repeat the checks that another node can invalidate.
    Command(Command),
    /// This record, or its absence, is already as requested.
    Unchanged(Key),
    /// An own record of this node is as requested, and the log follows when it can.
    Own,
}

/// How a request continues after its [`RouteChange`].
pub struct Outcomes<F> {
    /// The answer once the change is durable and acknowledged.
    pub done: Due,
    /// Repeats the request, after another node has changed what it relied on.
    pub retry: Body,
    /// Returns the answer for an error.
    pub fail: F,
}

/// Fails for a new quorum queue on a journal node, unless the operator allows those. Its clients
/// expect a message to survive the loss of a disk.
pub fn check_queue_type(cx: &Context, name: &str, new: &DeclaredQueue) -> Result<(), Error> {
    let Some(cluster) = &cx.network.cluster else {
        return Ok(());
    };
    let is_quorum = new.effective("x-queue-type") == Some("quorum");
    if !is_quorum || cx.network.shares_database || cluster.allow_quorum_queues {
        return Ok(());
    }

    let text = format!(
        "a cluster does not replicate quorum queues: use a replica set or a classic queue, or set \
         cluster.allow_quorum_queues to accept one copy of each message of queue {}",
        located(name)
    );
    Err(Error::new(ErrorKind::Invalid, text))
}

/// Fails on a node that is not current, whose catalog is no basis for a change.
pub fn check_current(cx: &Context) -> Result<(), Error> {
    if cx.is_current() {
        Ok(())
    } else {
        Err(Unavailable::NotSent.into())
    }
}

/// Adds the condition that a record stays in its generation, if there is such a record.
pub(super) fn if_same_generation(
    command: Command,
    cx: &Context,
    kind: Kind,
    name: &str,
) -> Command {
    match cx.catalog.get(kind, name) {
        Some(record) => command.if_generation(kind, name, record.generation),
        None => command,
    }
}

impl RouteChange {
    /// Makes the change, and continues the request with exactly one of its outcomes.
    pub fn submit(
        self,
        cx: &mut Context,
        topology: &mut Topology,
        outcomes: Outcomes<impl FnOnce(Error) -> Due + Send + Sync + 'static>,
    ) {
        match self {
            RouteChange::Command(command) if cx.mode() == Mode::Single => {
                topology.change_routes(cx, &command);
                cx.when_durable(outcomes.done);
            }
            RouteChange::Command(command) => match check_current(cx) {
                Ok(()) => cx.propose_then(command, |cx, decision| outcomes.follow(cx, decision)),
                Err(error) => (outcomes.fail)(error).send(&mut cx.outbox),
            },
            RouteChange::Unchanged(Key { kind, name }) => {
                cx.when_acknowledged(kind, &name, |cx, decision| outcomes.follow(cx, decision))
            }
            RouteChange::Own => cx.when_replicated(outcomes.done),
        }
    }
}

impl<F: FnOnce(Error) -> Due> Outcomes<F> {
    fn follow(self, cx: &mut Context, decision: Decision) {
        match decision {
            Decision::Acknowledged { .. } => self.done.send(&mut cx.outbox),
            Decision::Rejected(_) => cx.outbox.post(self.retry),
            Decision::Unavailable(why) => (self.fail)(why.into()).send(&mut cx.outbox),
        }
    }
}
