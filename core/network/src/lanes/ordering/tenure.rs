//! This node's record as the home of a queue. Only the home or an operator moves it. Even an empty
//! home stays on a failed node, because other nodes may have messages in transit to it.

use super::has_entries;
use crate::lanes::Env;
use packhorse_engine::mail::{HomeChange, HomeRecord, HomeRequest, HomesMail, REGISTRY};
use packhorse_queue::Queue;

/// The state of this node's record as the home of one queue.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    revision: u64,
    /// A request for `revision` is undecided.
    is_changing: bool,
}

impl Tenure {
    pub(super) fn is_changing(&self) -> bool {
        self.is_changing
    }

    pub(super) fn on_record(&mut self, record: HomeRecord) {
        if record.revision != self.revision {
            self.revision = record.revision;
            self.is_changing = false;
        }
    }

    /// Asks for a change of the record, once this turn's writes are durable.
    pub(super) fn request(&mut self, env: &mut Env<'_>, change: HomeChange) {
        let Some(queue) = env.queue() else { return };
        let request = HomeRequest {
            name: queue.name().clone(),
            revision: self.revision,
            change,
        };

        self.is_changing = true;
        env.cx
            .send_when_durable(REGISTRY, HomesMail::Change(request).into());
    }
}

/// Returns whether the queue has no message, and no transaction that may add one.
pub(super) fn is_empty(queue: &Queue) -> bool {
    !has_entries(queue) && !queue.has_backlog() && queue.transactions().next().is_none()
}

pub(super) fn has_duplicate_ids(env: &mut Env<'_>) -> bool {
    let count = env.queues.lend(env.cx, env.id, |queue, turn, _| {
        queue.ids_known(turn.broker_ms)
    });
    count.is_some_and(|count| count > 0)
}
