//! Deleting or purging a queue in which in-doubt branches have work.
//!
//! With an operator's name and reason, that work is rolled back first. The branches stay in doubt
//! in other queues.

use super::{Executor, Step, conflict};
use packhorse_engine::command::{By, Command, Refusal};
use packhorse_engine::mail::CommandStep;
use packhorse_model::{QueueId, TxnId, Xid};
use packhorse_txn::state::State;
use packhorse_txn::{Code, OperatorAction};

/// Maximum xids named in an error.
const NAMED_XIDS: usize = 5;

/// A command that waits for parts of branches to be rolled back.
#[derive(Debug)]
pub(super) struct Forced {
    queue: QueueId,
    command: Command,
    unanswered: usize,
    any_rolled_back: bool,
    last_failure: Option<(Xid, Code)>,
}

impl Executor<'_> {
    /// Registry only: rolls back the parts that `txns` have in `queue`, then runs `command` again.
    pub(super) fn force(
        &mut self,
        id: u64,
        queue: QueueId,
        txns: &[TxnId],
        command: Command,
    ) -> Step {
        let xids = self.branches_in_doubt(queue, txns);

        let subject = self.describe(queue);
        if xids.is_empty() {
            return Err(conflict(
                "queue-in-doubt",
                format!("a branch with work in {subject} is being completed; try again"),
            ));
        }

        let (action, by) = match &command {
            Command::QueueDelete { by, .. } => ("deleted", by.clone()),
            Command::QueuePurge { by, .. } => ("purged", by.clone()),
            other => unreachable!("only a deletion or a purge can be forced: {other:?}"),
        };
        let Some(By { who, reason }) =
            by.filter(|by| !by.who.trim().is_empty() && !by.reason.trim().is_empty())
        else {
            return Err(needs_reason(&subject, &xids));
        };

        // The reason names the queue, which may be gone when an operator reads it.
        let by = By {
            who,
            reason: format!("{subject} {action}: {reason}"),
        };
        let forced = Forced {
            queue,
            command,
            unanswered: xids.len(),
            any_rolled_back: false,
            last_failure: None,
        };
        self.admin.forced.insert(id, forced);
        for xid in xids {
            self.ask_coordinator(id, xid, OperatorAction::Force(queue), by.clone());
        }
        Ok(None)
    }

    /// Returns the xids of those `txns` that are still in doubt and have work in `queue`.
    fn branches_in_doubt(&self, queue: QueueId, txns: &[TxnId]) -> Vec<Xid> {
        txns.iter()
            .filter_map(|txn| {
                self.transactions
                    .coordinator()
                    .view(*txn, self.cx.broker_ms())
            })
            .filter(|view| matches!(view.state, State::Prepared | State::Deciding))
            .filter(|view| {
                view.parts
                    .iter()
                    .any(|(part_queue, _)| *part_queue == queue)
            })
            .filter_map(|view| view.xid)
            .collect()
    }

    /// Records the result of one forced rollback. After the last, runs the waiting command again.
    pub(super) fn on_forced(&mut self, id: u64, xid: Xid, code: Code) -> Step {
        let Some(mut forced) = self.admin.forced.remove(&id) else {
            return Ok(None);
        };

        forced.unanswered -= 1;
        match code {
            Code::Ok => forced.any_rolled_back = true,
            code => forced.last_failure = Some((xid, code)),
        }
        if forced.unanswered > 0 {
            self.admin.forced.insert(id, forced);
            return Ok(None);
        }

        // Give up if nothing was rolled back, because running the command again would loop forever.
        // `NotThere` is no failure: that branch was completed meanwhile.
        if !forced.any_rolled_back
            && let Some((xid, code)) = forced.last_failure
            && code != Code::NotThere
        {
            let detail = format!(
                "cannot roll back the work of branch {xid} in {} ({code})",
                self.describe(forced.queue)
            );
            return Err(conflict("queue-in-doubt", detail));
        }

        // Mail keeps its order, so the rollbacks reach the queue first.
        self.continue_on(
            self.cx.outbox.owner(forced.queue),
            CommandStep::Run(forced.command).of(id),
        )
    }
}

/// Returns the refusal for a command that lacks the name and reason needed to roll back `xids`.
fn needs_reason(subject: &str, xids: &[Xid]) -> Refusal {
    let named: Vec<String> = xids.iter().take(NAMED_XIDS).map(Xid::to_string).collect();
    let more = if xids.len() > NAMED_XIDS { ", …" } else { "" };
    let detail = format!(
        "{subject} holds work of {} branches in doubt ({}{more}); decide them first, or force it and give a \
         reason, which rolls back their work in this queue even if it is committed elsewhere",
        xids.len(),
        named.join(", ")
    );
    conflict("queue-in-doubt", detail)
}
