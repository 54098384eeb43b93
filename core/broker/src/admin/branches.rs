//! Commands about transactions: lists, contents, and heuristic decisions on in-doubt branches.

use super::{Executor, Step, missing, queue_missing};
use packhorse_engine::command::{
    By, Refusal, RefusalKind, Reply, TxAct, TxContents, TxLost, TxMessage, TxPage, TxPart, TxReport,
};
use packhorse_engine::transactions::OPERATORS;
use packhorse_model::{QueueId, TxnId, Xid};
use packhorse_queue::PartItem;
use packhorse_txn::state::State;
use packhorse_txn::{Audit, Code, Input, OperatorAction, ReplyTo, View};

/// Branches fetched from the coordinator at a time.
const SCAN_CHUNK: usize = 256;
/// Maximum chunks per page, which bounds the work when few branches match.
const SCAN_CHUNKS: usize = 16;

/// A decision on a branch that the command `id` has submitted, and that awaits the coordinator's
/// answer.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) id: u64,
    pub(super) xid: Xid,
    pub(super) act: OperatorAction,
}

impl Executor<'_> {
    fn branch(&self, xid: &Xid) -> Option<View> {
        self.transactions
            .coordinator()
            .branch(xid, self.cx.broker_ms())
    }

    /// Lists up to `limit` XA branches after the xid `after` that are in one of `states`, or in any
    /// state if that is empty. The search is bounded, so even a short page can have a next one.
    pub(super) fn list_branches(
        &self,
        mut after: Option<Xid>,
        states: &[State],
        limit: usize,
    ) -> TxPage {
        let mut transactions = Vec::new();
        for _ in 0..SCAN_CHUNKS {
            let views = self.transactions.coordinator().branches(
                after.as_ref(),
                SCAN_CHUNK,
                self.cx.broker_ms(),
            );
            let is_last = views.len() < SCAN_CHUNK;

            for view in views {
                let matches = states.is_empty() || states.contains(&view.state);
                if matches && transactions.len() >= limit {
                    return TxPage {
                        transactions,
                        next: after,
                    };
                }
                after = view.xid.clone();
                if matches {
                    transactions.push(self.transaction_report(view));
                }
            }

            if is_last {
                return TxPage {
                    transactions,
                    next: None,
                };
            }
        }
        TxPage {
            transactions,
            next: after,
        }
    }

    pub(super) fn list_locals(&self, limit: usize) -> TxPage {
        let views = self
            .transactions
            .coordinator()
            .locals(None, limit, self.cx.broker_ms());
        TxPage {
            transactions: views
                .into_iter()
                .map(|view| self.transaction_report(view))
                .collect(),
            next: None,
        }
    }

    pub(super) fn find_transaction(&self, txn: TxnId) -> TxPage {
        let view = self
            .transactions
            .coordinator()
            .view(txn, self.cx.broker_ms());
        TxPage {
            transactions: view
                .into_iter()
                .map(|view| self.transaction_report(view))
                .collect(),
            next: None,
        }
    }

    pub(super) fn show_branch(&self, xid: &Xid) -> Step {
        let view = self.branch(xid).ok_or_else(|| no_branch(xid))?;
        Ok(Some(Reply::Transaction(Box::new(
            self.transaction_report(view),
        ))))
    }

    fn transaction_report(&self, mut view: View) -> TxReport {
        // Hide the per-queue work of a branch that an operator has decided. Recovery does not
        // restore it, and the report should be the same before and after a restart.
        if view.state.heuristic().is_some() {
            view.parts.clear();
        }

        let name = |id: QueueId| {
            self.topology
                .directory()
                .by_id(id)
                .map(|queue| queue.name.to_string())
        };
        let parts = view.parts.iter().map(|&(queue, part)| TxPart {
            queue,
            name: name(queue),
            part,
        });
        let lost = view.lost.iter().map(|lost| TxLost {
            queue: lost.queue,
            name: name(lost.queue),
            by: By {
                who: lost.who.clone(),
                reason: lost.reason.clone(),
            },
            wall_ms: lost.wall_ms,
        });

        TxReport {
            parts: parts.collect(),
            lost: lost.collect(),
            view,
        }
    }

    /// Lists a page of the messages that a transaction adds to one queue or removes from it.
    pub(super) fn show_part(&self, txn: TxnId, id: QueueId, from: u64, limit: usize) -> Step {
        let queue = self.queues.get_even_if_terminating(id).ok_or_else(|| {
            queue_missing(format!("there is no queue with id {id}: it was deleted"))
        })?;
        let items = queue.part(
            txn,
            usize::try_from(from).unwrap_or(usize::MAX),
            limit.saturating_add(1),
        );
        let more = items.len() > limit;

        let messages = items.into_iter().take(limit).map(|item| {
            let (removes, head, length) = match item {
                PartItem::Add { head, length } => (None, head, length),
                PartItem::Remove {
                    sequence,
                    head,
                    length,
                } => (Some(sequence), head, length),
            };
            TxMessage {
                removes,
                length,
                priority: head.level(),
                persistent: head.persistent(),
            }
        });
        Ok(Some(Reply::TxContents(TxContents {
            messages: messages.collect(),
            more,
        })))
    }

    pub(super) fn decide(&mut self, id: u64, xid: Xid, act: TxAct, mut by: By) -> Step {
        if act == TxAct::Forget && by.reason.trim().is_empty() {
            by.reason = "no reason given".into();
        }
        let act = match act {
            TxAct::Commit => OperatorAction::Commit,
            TxAct::Rollback => OperatorAction::Rollback,
            TxAct::Forget => OperatorAction::Forget,
        };
        self.ask_coordinator(id, xid, act, by);
        Ok(None)
    }

    /// Submits an operator's decision on a branch. The answer arrives as `AdminMail::Decided`.
    pub(super) fn ask_coordinator(
        &mut self,
        id: u64,
        xid: Xid,
        act: OperatorAction,
        By { who, reason }: By,
    ) {
        self.admin.last_question = self.admin.last_question.wrapping_add(1);
        self.admin.questions.insert(
            self.admin.last_question,
            Question {
                id,
                xid: xid.clone(),
                act,
            },
        );

        let to = ReplyTo {
            control: OPERATORS,
            question: self.admin.last_question,
        };
        self.transactions.submit(
            self.cx,
            self.queues,
            Input::Operate {
                to,
                xid,
                act,
                who,
                reason,
            },
        );
    }

    pub(super) fn on_decided(&self, xid: &Xid, act: OperatorAction, code: Code) -> Step {
        match (code, self.branch(xid)) {
            (Code::Ok, view) => {
                let branch = match view {
                    Some(view) if act != OperatorAction::Forget => {
                        Some(Box::new(self.transaction_report(view)))
                    }
                    _ => None,
                };
                Ok(Some(Reply::Decided { branch }))
            }
            (Code::NotThere, _) | (_, None) => Err(no_branch(xid)),
            (code, Some(view)) => Err(not_decided(xid, act, code, &view)),
        }
    }

    pub(super) fn log_audit(&mut self, audit: &Audit) {
        let parts = self
            .branch(&audit.xid)
            .map_or(Vec::new(), |view| view.parts);
        let adds: u64 = parts.iter().map(|(_, part)| part.adds).sum();
        let removes: u64 = parts.iter().map(|(_, part)| part.removes).sum();
        let work = format!(
            "{adds} messages added and {removes} removed in {} queues",
            parts.len()
        );

        let action = match audit.act {
            OperatorAction::Commit => format!("committed, with {work},"),
            OperatorAction::Rollback => format!("rolled back, with {work},"),
            OperatorAction::Forget => "forgotten".to_string(),
            OperatorAction::Force(queue) => format!("rolled back only in {}", self.describe(queue)),
        };

        let text = format!(
            "transaction {} {action} by operator {:?}: {:?}",
            audit.xid, audit.who, audit.reason
        );
        self.cx.outbox.warn(text);
    }
}

fn no_branch(xid: &Xid) -> Refusal {
    let detail = format!(
        "there is no branch {xid}: it was completed or forgotten, or never started; see the list of transactions"
    );
    missing("branch-not-found", detail)
}

/// Explains why the coordinator refused a decision.
fn not_decided(xid: &Xid, act: OperatorAction, code: Code, branch: &View) -> Refusal {
    let state = branch.state.word();
    let (kind, code, problem) = match code {
        Code::Invalid => (
            RefusalKind::Invalid,
            "reason-missing",
            "was not decided: a decision needs a name and a reason".into(),
        ),
        Code::ResourceFailure => {
            let problem =
                "may or may not be decided: the store has failed; check after the next start";
            (RefusalKind::Unavailable, "store-failed", problem.into())
        }
        Code::ResourceError | Code::Retry => (
            RefusalKind::Unavailable,
            "branch-busy",
            format!("is {state} and cannot be decided now ({code}); try again"),
        ),
        _ if branch.state.heuristic().is_some() => {
            let by = branch.decided.as_ref().map_or(String::new(), |audit| {
                format!(" by {} ({})", audit.who, audit.reason)
            });
            let problem = format!(
                "is {state} already{by}; forget it once its transaction manager knows the outcome"
            );
            (RefusalKind::Conflict, "branch-decided", problem)
        }
        _ if branch.state == State::Prepared && act == OperatorAction::Forget => {
            let problem = "is in doubt and cannot be forgotten; commit it or roll it back first";
            (RefusalKind::Conflict, "branch-in-doubt", problem.into())
        }
        _ => {
            let problem = format!(
                "is {state}: an operator can decide only a prepared branch; others end by their transaction manager, \
                 their timeout or the end of their connection"
            );
            (RefusalKind::Conflict, "branch-not-in-doubt", problem)
        }
    };

    Refusal {
        kind,
        code,
        detail: format!("branch {xid} {problem}"),
    }
}
