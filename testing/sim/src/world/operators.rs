//! Performs the planned operator actions while clients work and faults are injected. A command is answered once it is
//! durable. If its broker dies first, there is no reply and the outcome is unknown.

use super::history::History;
use super::{Due, World};
use crate::books::queue_name;
use crate::draw::Draw;
use crate::operator::{Action, ActionKind};
use packhorse_broker::{
    By, Command, NetworkCommand, QueuePatch, RefusalKind, Reply, TxAct, TxState,
};
use packhorse_history::Event;
use packhorse_model::{OnFull, QueueLimits, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Interval between two searches for an in-doubt branch.
const RETRY_INTERVAL_US: u64 = 15_000;

/// Delay before an action is retried when its broker is not running.
const POSTPONE_US: u64 = 20_000;
/// The XA error code that the history records for a refused decision.
const XAER_PROTO: i32 = -6;

/// A command that awaits its reply.
#[derive(Clone, Debug)]
struct PendingCommand {
    host: usize,
    /// The operation as it is recorded in the history, without its result.
    recorded: Option<Recorded>,
    /// The change of limits that the command makes.
    limits: Option<LimitChange>,
    /// The XID of the branch that the command decides, and whether it commits.
    decides: Option<(String, bool)>,
}

impl PendingCommand {
    /// Returns a command whose reply needs no handling.
    fn on(host: usize) -> PendingCommand {
        PendingCommand {
            host,
            recorded: None,
            limits: None,
            decides: None,
        }
    }
}

/// A pending change of a queue's limits.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LimitChange {
    queue: Limited,
    /// The change removes the limits, and no new limits have been requested since.
    lifts: bool,
}

/// A host's index and the name of one of its queues.
type Limited = (usize, String);

/// A purge, deletion or move, as it is recorded in the history.
#[derive(Clone, Debug)]
struct Recorded {
    operation: u64,
    queue: String,
    what: Operation,
}

impl Recorded {
    /// Records the operation: its start if `messages` is `None`, and otherwise its result.
    fn record(&self, mut history: History<'_>, host: usize, messages: Option<u64>) {
        let operation = self.operation;
        let queue = self.queue.as_str();

        match &self.what {
            Operation::Purge => history.put(&Event::Purge {
                operation,
                queue,
                deletes: false,
                messages,
            }),
            Operation::Delete => history.put(&Event::Purge {
                operation,
                queue,
                deletes: true,
                messages,
            }),
            Operation::Move(target) => {
                let target = &queue_name(host, target);
                history.put(&Event::Move {
                    operation,
                    queue,
                    target,
                    messages,
                });
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Operation {
    Purge,
    Delete,
    Move(String),
}

/// The operators' state: planned actions, pending commands, and the queues whose limits must still be removed.
#[derive(Default)]
pub(super) struct Operators {
    /// The remaining actions, latest first.
    pub(super) actions: Vec<Action>,
    asked: BTreeMap<u64, PendingCommand>,
    /// Queues that have limits.
    pub(super) limited: BTreeSet<Limited>,
    pub(super) readings: super::bounds::Readings,
    /// Queues that no longer existed when their limits were to be removed. The deletion may not be durable, in which
    /// case the next start recovers the queue with its limits.
    gone: BTreeSet<Limited>,
    operations: u64,
    /// Ids of the commands passed to the broker in the current turn. A command refused in that same turn had no effect.
    pub(super) asking: Vec<u64>,
}

impl Operators {
    pub(super) fn new(actions: Vec<Action>) -> Operators {
        Operators {
            actions,
            ..Operators::default()
        }
    }

    /// Returns a new number for a purge, deletion or move in the history.
    pub(super) fn next_operation(&mut self) -> u64 {
        self.operations += 1;
        self.operations
    }

    /// Returns whether no action is left, no command is pending and no queue has limits.
    pub(super) fn are_done(&self) -> bool {
        self.actions.is_empty() && self.asked.is_empty() && self.limited.is_empty()
    }

    /// Records that a broker's process has ended, so its pending commands will get no reply.
    pub(super) fn ended(&mut self, host: usize) {
        self.asked.retain(|_, asked| asked.host != host);
        let here = |queue: &Limited| queue.0 == host;
        self.limited
            .extend(self.gone.iter().filter(|queue| here(queue)).cloned());
        self.gone.retain(|queue| !here(queue));
    }

    /// Records new limits for a queue. A pending removal of earlier limits does not remove these.
    fn limits(&mut self, queue: Limited) -> LimitChange {
        for change in self
            .asked
            .values_mut()
            .filter_map(|asked| asked.limits.as_mut())
        {
            if change.queue == queue {
                change.lifts = false;
            }
        }

        self.gone.remove(&queue);
        self.limited.insert(queue.clone());
        LimitChange {
            queue,
            lifts: false,
        }
    }

    /// Returns a removal for each limited queue of a host that has no pending change. Two changes must not overlap,
    /// because commands sent through different shards can overtake each other.
    fn to_lift(&self, host: usize) -> Vec<LimitChange> {
        let is_changing = |queue: &Limited| {
            let mut changes = self
                .asked
                .values()
                .filter_map(|asked| asked.limits.as_ref());
            changes.any(|change| change.queue == *queue)
        };

        let mut removals = Vec::new();
        for queue in &self.limited {
            let (queue_host, _) = queue;
            if *queue_host == host && !is_changing(queue) {
                removals.push(LimitChange {
                    queue: queue.clone(),
                    lifts: true,
                });
            }
        }
        removals
    }

    /// Records that a change of limits has succeeded.
    fn changed(&mut self, change: &LimitChange) {
        if change.lifts {
            self.limited.remove(&change.queue);
        }
    }

    /// Records that a change of limits found no queue. That queue has no limits until its broker restarts.
    fn queue_not_found(&mut self, change: &LimitChange) {
        if change.lifts && self.limited.remove(&change.queue) {
            self.gone.insert(change.queue.clone());
        }
    }
}

/// Returns the operator name and reason that a command on in-doubt branches requires.
fn by_operator() -> By {
    By {
        who: "operator".into(),
        reason: "by the dice".into(),
    }
}

/// Draws a limit on messages, on bytes or on both. `may_drop` allows a full queue to drop its oldest messages.
fn draw_limits(may_drop: bool, draw: &mut Draw) -> QueueLimits {
    let on_full = match draw.range(0, 3) {
        0 => OnFull::Block,
        1 => OnFull::Reject,
        _ if may_drop => OnFull::DropOldest,
        2 => OnFull::Block,
        _ => OnFull::Reject,
    };

    let max_messages = draw.chance(70).then(|| draw.range(1, 60));
    let limits_bytes = max_messages.is_none() || draw.chance(30);
    let max_bytes = limits_bytes.then(|| draw.range(1_000, 40_000));
    QueueLimits {
        max_messages,
        max_bytes,
        on_full,
    }
}

fn draw_dead_letter_limits(draw: &mut Draw) -> QueueLimits {
    let on_full = if draw.chance(50) {
        OnFull::Block
    } else {
        OnFull::Reject
    };

    // The dead-letter queue enforces only byte limits. Choose one that admits no message, or a few.
    let bytes = if draw.chance(50) {
        1
    } else {
        draw.range(100, 1_500)
    };
    QueueLimits {
        max_messages: None,
        max_bytes: Some(bytes),
        on_full,
    }
}

impl World {
    pub(super) fn arm_operators(&mut self) {
        if let Some(action) = self.operators.actions.last() {
            self.at(action.at_us, Due::Operator);
        }
    }

    pub(super) fn next_action(&mut self) {
        let Some(action) = self.operators.actions.last().copied() else {
            return;
        };
        let process = self.hosts[action.host].process.as_ref();
        if process.is_none_or(|process| process.paused || process.stopping.is_some()) {
            self.at(self.now_us + POSTPONE_US, Due::Operator);
            return;
        }
        self.operators.actions.pop();
        self.perform(action);
        self.arm_operators();
    }

    fn perform(&mut self, action: Action) {
        let Action {
            host, kind, seed, ..
        } = action;
        let mut draw = Draw::new(seed, 1);
        let queues = self.hosts[host].setup.queues.clone();
        let queue = queues[draw.below(queues.len())].clone();

        match kind {
            ActionKind::Purge => self.operate(host, &mut draw, &queue, Operation::Purge),
            ActionKind::Delete => self.operate(host, &mut draw, &queue, Operation::Delete),
            ActionKind::DeleteDeadLetters => {
                self.operate(host, &mut draw, "DLQ", Operation::Delete)
            }
            ActionKind::Move if queues.len() > 1 => self.move_messages(action, &queues, &mut draw),
            ActionKind::DeleteSource(queue) => {
                self.operate(host, &mut draw, &queues[queue], Operation::Delete)
            }
            ActionKind::Move => self.operate(host, &mut draw, &queue, Operation::Purge),
            ActionKind::Limit => {
                let limits = draw_limits(action.drops, &mut draw);
                self.limit(host, &mut draw, &queue, limits);
            }
            ActionKind::LimitDeadLetters => {
                let limits = draw_dead_letter_limits(&mut draw);
                self.limit(host, &mut draw, "DLQ", limits);
            }
            ActionKind::Create => self.create_queue(host, queue.clone(), &mut draw),
            ActionKind::Decide(tries) => self.decide(action, tries, &mut draw),
            ActionKind::Withdraw | ActionKind::Rejoin => self.withdraw_or_rejoin(host, kind),
        }
    }

    /// Moves messages from one of `queues` to a later one.
    fn move_messages(&mut self, action: Action, queues: &[String], draw: &mut Draw) {
        let to = draw.range(1, queues.len() as u64 - 1) as usize;
        let from = draw.below(to);
        let operation = Operation::Move(queues[to].clone());
        self.operate(action.host, draw, &queues[from], operation);

        if draw.chance(25) {
            // Delete the source while some of its messages are being offered to the target queue.
            self.operators.actions.push(Action {
                at_us: self.now_us + draw.range(1, 120),
                kind: ActionKind::DeleteSource(from),
                seed: draw.number(),
                ..action
            });
        }
    }

    /// Takes a broker out of its cluster or removes its bridges, or undoes that.
    fn withdraw_or_rejoin(&mut self, host: usize, kind: ActionKind) {
        let mut network = Box::new(self.hosts[host].setup.node.network.clone());
        if kind == ActionKind::Withdraw {
            network.bridges.clear();
        }

        let command = match network.cluster {
            Some(_) => {
                // A drain spreads a subscription over several nodes, so its messages take different routes.
                self.books.topics.oracle.allow_any_order();
                NetworkCommand::ClusterDrain(kind == ActionKind::Withdraw)
            }
            // Removing a bridge stops forwarding topics, which their oracle would count as loss.
            None if !self.books.topics.listeners.is_empty() => return,
            None => NetworkCommand::Configure(network),
        };
        self.ask(host, 0, Command::Network(command));
    }

    fn operate(&mut self, host: usize, draw: &mut Draw, name: &str, what: Operation) {
        let recorded = Recorded {
            operation: self.operators.next_operation(),
            queue: queue_name(host, name),
            what: what.clone(),
        };
        recorded.record(self.history(), host, None);

        let name = name.to_owned();
        // Half of the commands override the protection of in-doubt branches.
        let by = draw.chance(50).then(by_operator);
        let command = match what {
            Operation::Purge => Command::QueuePurge { name, by },
            Operation::Delete => Command::QueueDelete {
                name,
                force: draw.chance(85),
                by,
            },
            Operation::Move(to) => {
                let limit = [1, 5, 30, 300, u64::MAX][draw.below(5)];
                Command::QueueMove {
                    from: name,
                    to,
                    limit,
                }
            }
        };

        let is_undoable = self.retention.is_some()
            && !matches!(command, Command::QueueMove { .. })
            && draw.chance(50);
        let command = if is_undoable {
            command.by_operator(false)
        } else {
            command
        };

        let pending = PendingCommand {
            recorded: Some(recorded),
            ..PendingCommand::on(host)
        };
        self.command(draw, pending, command);
    }

    /// Commits or rolls back a random in-doubt branch. If there is none, schedules a retry.
    fn decide(&mut self, action: Action, tries: u32, draw: &mut Draw) {
        let host = action.host;
        let list_prepared = Command::TxList {
            after: None,
            states: vec![TxState::Prepared],
            limit: 100,
        };
        let prepared = match self.ask(host, 0, list_prepared) {
            Some(Reply::Transactions(page)) => page.transactions,
            _ => Vec::new(),
        };
        let xids: Vec<_> = prepared
            .into_iter()
            .filter_map(|branch| branch.view.xid)
            .collect();

        if xids.is_empty() {
            if tries > 0 {
                self.operators.actions.push(Action {
                    at_us: self.now_us + RETRY_INTERVAL_US,
                    kind: ActionKind::Decide(tries - 1),
                    ..action
                });
                self.operators
                    .actions
                    .sort_by_key(|action| std::cmp::Reverse(action.at_us));
            }
            return;
        }

        let xid = xids[draw.below(xids.len())].clone();
        let commit = draw.chance(50);
        let name = xid.to_string();

        let event = Event::Decide {
            xid: &name,
            commit,
            code: None,
        };
        self.books.put(self.book, &event);

        let act = if commit {
            TxAct::Commit
        } else {
            TxAct::Rollback
        };
        let pending = PendingCommand {
            decides: Some((name, commit)),
            ..PendingCommand::on(host)
        };
        let by = by_operator();
        self.command(draw, pending, Command::TxDecide { xid, act, by });
    }

    fn limit(&mut self, host: usize, draw: &mut Draw, name: &str, limits: QueueLimits) {
        let change = self.operators.limits((host, name.to_owned()));
        let command = Command::QueueChange {
            name: name.to_owned(),
            limits,
        };
        let pending_command = PendingCommand {
            host,
            recorded: None,
            decides: None,
            limits: Some(change),
        };
        self.command(draw, pending_command, command);
        let lift_at = self.now_us + draw.range(50_000, 700_000);
        self.at(lift_at, Due::Lift(host));
    }

    /// Removes the limits of all queues of a broker, except those with a pending change.
    pub(super) fn lift(&mut self, host: usize) {
        let process = self.hosts[host].process.as_ref();
        if process.is_none_or(|process| process.paused || process.stopping.is_some()) {
            return;
        }

        let mut draw = Draw::new(self.seed, 9_000 + self.asked);
        for change in self.operators.to_lift(host) {
            let (_, name) = &change.queue;
            let command = Command::QueueChange {
                name: name.clone(),
                limits: QueueLimits::default(),
            };
            let pending = PendingCommand {
                limits: Some(change),
                ..PendingCommand::on(host)
            };
            self.command(&mut draw, pending, command);
        }
    }

    /// Queues a command for one of a broker's shards. The reply may arrive in a later turn.
    fn command(&mut self, draw: &mut Draw, asked: PendingCommand, command: Command) {
        let host = asked.host;
        let shard = draw.below(usize::from(self.hosts[host].setup.shards)) as u16;
        // Shard 0 is the coordinator of all branches.
        let shard = ShardId(if asked.decides.is_some() { 0 } else { shard });
        self.asked += 1;

        let id = self.asked;
        self.note(|_| format!("operator asks {id}: {command:?}"));
        self.operators.asked.insert(id, asked);
        if let Some(process) = &mut self.hosts[host].process {
            // The next turn passes the command after the clients' input, so it meets the work that this input starts.
            process.commands.push((shard, id, command));
        }
        self.want_turn(host, [1, 2, 3, 300][draw.below(4)]);
    }

    pub(super) fn create_queue(&mut self, host: usize, name: String, draw: &mut Draw) {
        let asked = PendingCommand {
            host,
            recorded: None,
            decides: None,
            limits: None,
        };
        let command = Command::QueuePut {
            name,
            patch: QueuePatch::default(),
        };
        self.command(draw, asked, command);
    }

    /// Handles an admin reply. Returns false if it does not belong to an operator's command.
    pub(super) fn operator_answered(&mut self, id: u64, reply: &Reply) -> bool {
        let Some(asked) = self.operators.asked.remove(&id) else {
            return false;
        };
        self.note(|_| format!("operator hears of {id}: {reply:?}"));

        if let Some(recorded) = &asked.recorded {
            match reply {
                Reply::Purged { messages }
                | Reply::Moved { messages }
                | Reply::Deleted { messages } => {
                    recorded.record(self.history(), asked.host, Some(*messages));
                }
                // Only an immediate refusal means that nothing was done. After a later one (the broker stopped, or the
                // queue was deleted), the count is unknown.
                Reply::Refused(_) if self.operators.asking.contains(&id) => {
                    recorded.record(self.history(), asked.host, Some(0));
                }
                _ => {}
            }
        }

        if let Some((xid, commit)) = &asked.decides {
            let code = match reply {
                Reply::Decided { .. } => Some(0),
                // `Unavailable` means that the outcome is unknown or the branch is unchanged, so it is not recorded.
                Reply::Refused(refusal) if refusal.kind != RefusalKind::Unavailable => {
                    Some(XAER_PROTO)
                }
                _ => None,
            };
            if code.is_some() {
                let event = Event::Decide {
                    xid,
                    commit: *commit,
                    code,
                };
                self.books.put(self.book, &event);
            }
        }

        if let Some(change) = &asked.limits {
            match reply {
                Reply::Changed { .. } => self.operators.changed(change),
                Reply::Refused(refusal) if refusal.code == "queue-not-found" => {
                    self.operators.queue_not_found(change)
                }
                _ => {}
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAD_LETTERS: &str = "DLQ";

    fn ask(operators: &mut Operators, id: u64, change: LimitChange) {
        let pending_command = PendingCommand {
            host: 0,
            recorded: None,
            decides: None,
            limits: Some(change),
        };
        operators.asked.insert(id, pending_command);
    }

    fn answer(operators: &mut Operators, id: u64) {
        let asked = operators.asked.remove(&id).expect("it was asked");
        operators.changed(&asked.limits.expect("it is about limits"));
    }

    /// On a stalled disk, the reply to a removal can arrive after new limits were requested. If it cleared those too,
    /// the dead-letter queue would stay limited forever.
    #[test]
    fn limits_set_during_a_pending_removal_are_removed_later() {
        let mut operators = Operators::default();
        let limits = operators.limits((0, DEAD_LETTERS.into()));
        ask(&mut operators, 1, limits);
        answer(&mut operators, 1);

        // New limits are requested while the removal awaits its reply.
        let lift = operators.to_lift(0);
        assert_eq!(lift.len(), 1);
        ask(&mut operators, 2, lift[0].clone());
        let again = operators.limits((0, DEAD_LETTERS.into()));
        ask(&mut operators, 3, again);
        answer(&mut operators, 2);
        assert!(
            !operators.are_done(),
            "the limits given last are still there"
        );

        answer(&mut operators, 3);
        let lift = operators.to_lift(0);
        assert_eq!(lift.len(), 1);
        ask(&mut operators, 4, lift[0].clone());
        answer(&mut operators, 4);
        assert!(operators.are_done());
    }

    /// On a full disk, a queue's deletion may not be durable. Removing its limits then fails, and the next start
    /// recovers both the queue and its limits. Unless they are removed again, its producers wait forever.
    #[test]
    fn limits_of_a_deleted_queue_are_removed_again_after_a_restart() {
        let mut operators = Operators::default();
        for host in [0, 1] {
            let queue = (host, DEAD_LETTERS.to_owned());
            let limits = operators.limits(queue);
            operators.changed(&limits);
            let lift = operators.to_lift(host);
            operators.queue_not_found(&lift[0]);
        }

        assert!(operators.are_done());
        operators.ended(0);
        assert!(!operators.are_done(), "it may be there again");
        assert_eq!(operators.to_lift(0).len(), 1);
        assert_eq!(operators.to_lift(1).len(), 0);

        let lift = operators.to_lift(0);
        operators.changed(&lift[0]);
        assert!(operators.are_done());

        operators.ended(0);
        assert!(operators.are_done(), "it was lifted for good");
    }

    #[test]
    fn limits_are_not_removed_before_they_are_confirmed() {
        let mut operators = Operators::default();
        let limits = operators.limits((0, DEAD_LETTERS.into()));
        ask(&mut operators, 1, limits);
        assert_eq!(
            operators.to_lift(0),
            [],
            "a lift that goes by another shard may come first"
        );
        answer(&mut operators, 1);
        assert_eq!(operators.to_lift(1), [], "another broker's");
        assert_eq!(operators.to_lift(0).len(), 1);
    }
}
