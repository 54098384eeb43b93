//! Plans the operator actions of a seed, and their times. Only some seeds have actions on queues, so that in the other
//! worlds only clients remove messages.

use crate::draw::Draw;
use crate::host::Setup;
use crate::plan::Topology;

/// One planned operator action.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Action {
    pub(crate) at_us: u64,
    pub(crate) host: usize,
    pub(crate) kind: ActionKind,
    /// Seed for the action's own random choices.
    pub(crate) seed: u64,
    /// Whether queue limits in this world may use the drop-oldest policy.
    pub(crate) drops: bool,
}

/// The kind of an operator action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ActionKind {
    /// Removes all messages of a queue that no consumer holds.
    Purge,
    /// Deletes a queue and its messages. The next link recreates it.
    Delete,
    /// Deletes the dead-letter queue.
    DeleteDeadLetters,
    /// Moves ready messages to another queue. Moves never go back, so that the checker can verify order.
    Move,
    /// Deletes the queue with this index while messages are being moved out of it.
    DeleteSource(usize),
    /// Sets limits on a queue, and removes them after a while.
    Limit,
    /// Sets a very low limit on the dead-letter queue for a while.
    LimitDeadLetters,
    /// Creates a queue, which may already exist.
    Create,
    /// Commits or rolls back an in-doubt branch. If there is none, retries later up to this many times.
    Decide(u32),
    /// A cluster node begins to drain, or a broker loses its bridges.
    Withdraw,
    /// Undoes `Withdraw`.
    Rejoin,
}

/// Returns the actions of a seed, latest first, so that the next one can be popped.
pub(crate) fn actions(seed: u64, hosts: &[Setup], work_us: u64) -> Vec<Action> {
    let mut actions = if has_operators(seed) {
        queue_actions(seed, hosts, work_us)
    } else {
        Vec::new()
    };
    let mut draw = Draw::new(seed, 7);
    let most = draw.range(0, 5);
    actions.extend((0..most).map(|_| {
        let host = draw.below(hosts.len());
        let at_us = draw.range(100_000, work_us);
        Action {
            at_us,
            host,
            kind: ActionKind::Decide(40),
            seed: draw.number(),
            drops: false,
        }
    }));

    for _ in 0..Topology::of(seed).map_or(0, |_| draw.range(0, 2)) {
        let host = draw.below(hosts.len());
        let at_us = draw.range(100_000, work_us);
        let action = Action {
            at_us,
            host,
            kind: ActionKind::Withdraw,
            seed: draw.number(),
            drops: false,
        };
        actions.extend([
            action,
            Action {
                at_us: at_us + draw.range(5_000, 500_000),
                kind: ActionKind::Rejoin,
                ..action
            },
        ]);
    }

    actions.sort_by_key(|action| std::cmp::Reverse(action.at_us));
    actions
}

/// Draws the actions on queues.
fn queue_actions(seed: u64, hosts: &[Setup], work_us: u64) -> Vec<Action> {
    let mut draw = Draw::new(seed, 6);
    // With drop-oldest, a message can become a dead letter without ever being delivered. Such worlds never delete the
    // dead-letter queue, because the checker could not tell which messages were in it.
    let drops = draw.chance(50);
    let mut actions: Vec<Action> = (0..draw.range(6, 16))
        .map(|_| {
            let kind = match draw.range(0, 19) {
                0..=3 => ActionKind::Purge,
                4 | 5 => ActionKind::Delete,
                6 | 7 if !drops => ActionKind::DeleteDeadLetters,
                6..=11 => ActionKind::Move,
                12..=15 => ActionKind::Limit,
                16..=18 => ActionKind::LimitDeadLetters,
                _ => ActionKind::Create,
            };

            let host = draw.below(hosts.len());
            let at_us = draw.range(60_000, work_us);
            Action {
                at_us,
                host,
                kind,
                seed: draw.number(),
                drops,
            }
        })
        .collect();
    actions.sort_by_key(|action| std::cmp::Reverse(action.at_us));
    actions
}

/// Returns whether operators act on queues in the world of this seed.
pub(crate) fn has_operators(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// Returns whether the world of this seed may have browsing clients.
pub(crate) fn has_browsers(seed: u64) -> bool {
    seed % 3 != 1
}
