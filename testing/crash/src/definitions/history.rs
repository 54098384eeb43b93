//! The history of one definition, as a register for the linearizability checker of `todc-utils`.

use todc_utils::{Action, History, Specification, WGLChecker};

/// How long after its request a change without an answer is taken to be spreading to the nodes.
const UNANSWERED_MS: u64 = 30_000;
/// How long one node can show a change that another ready node does not: a lease.
pub(super) const LEASE_MS: u64 = 2_500;
/// The longest that a lease can become on slow disks and links.
pub(super) const LONGEST_LEASE_MS: u64 = 10_000;

/// The effect of a request, according to its response. A definition without settings has the value 1.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Created(u64),
    Deleted,
    /// Created the definition, unless it existed.
    Ensured(u64),
    Saw(Option<u64>),
    SawAny,
    /// The definition is absent, or has another value.
    SawOther(u64),
    /// The outcome is unknown, so it may take effect at any later time, or never.
    MayCreate(u64),
    MayDelete,
}

impl Operation {
    pub(super) fn is_unknown(self) -> bool {
        matches!(self, Operation::MayCreate(_) | Operation::MayDelete)
    }

    pub(super) fn is_read(self) -> bool {
        matches!(
            self,
            Operation::Saw(_) | Operation::SawAny | Operation::SawOther(_)
        )
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) operation: Operation,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

impl Call {
    /// Returns the latest time at which the call can take effect.
    ///
    /// Reads are local, and nodes apply a change at different times. So a read may show a change
    /// early while that is under way, but must never miss one that has been acknowledged.
    fn deadline_ms(&self, calls: &[Call], lease_ms: u64) -> u64 {
        if self.operation.is_unknown() {
            return u64::MAX;
        }
        if !self.operation.is_read() {
            return self.until_ms;
        }

        let changes = calls
            .iter()
            .filter(|call| !call.operation.is_read() && call.from_ms <= self.until_ms);
        let spread_ms = |change: &Call| {
            if change.operation.is_unknown() {
                (change.from_ms + UNANSWERED_MS).min(self.until_ms + lease_ms)
            } else {
                change.until_ms
            }
        };
        changes.map(spread_ms).fold(self.until_ms, u64::max)
    }
}

struct Register;

impl Specification for Register {
    type State = Option<u64>;
    type Operation = Operation;

    fn init() -> Option<u64> {
        None
    }

    fn apply(operation: &Operation, &state: &Option<u64>) -> (bool, Option<u64>) {
        match *operation {
            Operation::Created(value) => (state.is_none(), Some(value)),
            Operation::Deleted => (state.is_some(), None),
            Operation::Ensured(value) | Operation::MayCreate(value) => {
                (true, state.or(Some(value)))
            }
            Operation::MayDelete => (true, None),
            Operation::Saw(value) => (state == value, state),
            Operation::SawAny => (state.is_some(), state),
            Operation::SawOther(value) => (state != Some(value), state),
        }
    }
}

pub(super) fn is_linearizable(calls: &[Call], lease_ms: u64) -> bool {
    let mut events = Vec::new();
    for (process, call) in calls.iter().enumerate() {
        events.push((call.from_ms, process, Action::Call(call.operation)));
        events.push((
            call.deadline_ms(calls, lease_ms),
            process,
            Action::Response(call.operation),
        ));
    }
    // Calls that touch within a millisecond count as concurrent.
    events.sort_by_key(|(at_ms, _, action)| (*at_ms, matches!(action, Action::Response(_))));

    let actions = events
        .into_iter()
        .map(|(_, process, action)| (process, action));
    calls.is_empty()
        || WGLChecker::<Register>::is_linearizable(History::from_actions(actions.collect()))
}

#[cfg(test)]
mod tests {
    use super::Operation::*;
    use super::*;

    fn check(calls: &[(Operation, u64, u64)]) -> bool {
        let calls = calls.iter().map(|&(operation, from_ms, until_ms)| Call {
            operation,
            from_ms,
            until_ms,
        });
        is_linearizable(&Vec::from_iter(calls), LEASE_MS)
    }

    #[test]
    fn only_one_of_two_creations_succeeds() {
        assert!(check(&[(Created(1), 0, 9), (SawAny, 0, 9)]));
        assert!(!check(&[(Created(1), 0, 9), (Created(2), 0, 9)]));
    }

    #[test]
    fn reads_may_differ_only_until_a_change_is_acknowledged() {
        assert!(check(&[
            (Created(1), 0, 9),
            (Saw(Some(1)), 1, 2),
            (Saw(None), 3, 4)
        ]));
        assert!(!check(&[(Created(1), 0, 9), (Saw(None), 10, 11)]));
    }

    #[test]
    fn an_unanswered_change_takes_effect_at_most_once() {
        let calls = [
            (MayCreate(1), 0, 1),
            (Saw(None), 2, 3),
            (Deleted, 4, 5),
            (SawAny, 6, 7),
        ];
        assert!(check(&calls[..2]) && check(&calls[..3]));
        assert!(!check(&calls));
    }
}
