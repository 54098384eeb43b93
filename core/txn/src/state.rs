//! The state machine of an XA branch. [`transition`] alone decides what each verb does.
//!
//! This module must not know about queues, records or waiting requests. `docs/states/branch.md` is
//! generated from it.

use crate::{Cause, Code, Completed, Purpose};

/// The state of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The branch does not exist.
    None,
    /// Transitional, from `None` to `Associated`: the xid was used before, and the store is
    /// deleting the remembered outcome.
    Starting,
    /// At least one control is actively associated with the branch.
    Associated,
    /// No association is active, and at least one is suspended.
    Suspended,
    /// All associations have ended.
    Idle,
    /// The branch can only be rolled back. Its work is already undone.
    RollbackOnly,
    /// Transitional, from `Idle` to `Prepared`.
    Preparing,
    /// Transitional, from `Idle` to committed in one phase.
    Committing,
    /// In doubt. The branch survives disconnects, timeouts and restarts until it is decided.
    Prepared,
    /// Transitional, from `Prepared` to the outcome that the transaction manager or an operator
    /// chose.
    Deciding,
    /// An operator committed the branch.
    HeuristicCommitted,
    /// An operator rolled the branch back.
    HeuristicRolledBack,
    /// An operator rolled back one part, and the other parts were decided later.
    HeuristicMixed,
    /// Transitional, from a heuristic outcome to `None`.
    Forgetting,
}

impl State {
    /// Every state.
    pub const ALL: [State; 14] = [
        State::None,
        State::Starting,
        State::Associated,
        State::Suspended,
        State::Idle,
        State::RollbackOnly,
        State::Preparing,
        State::Committing,
        State::Prepared,
        State::Deciding,
        State::HeuristicCommitted,
        State::HeuristicRolledBack,
        State::HeuristicMixed,
        State::Forgetting,
    ];

    /// Returns whether the state is transitional: a record is being built or flushed, and other
    /// requests wait for it.
    #[must_use]
    pub fn on_its_way(self) -> bool {
        matches!(
            self,
            State::Starting
                | State::Preparing
                | State::Committing
                | State::Deciding
                | State::Forgetting
        )
    }

    /// Returns whether `recover` lists the branch, which it does from the flush that prepares the
    /// branch until the flush that removes it.
    #[must_use]
    pub fn listed(self) -> bool {
        matches!(self, State::Prepared | State::Deciding | State::Forgetting)
            || self.heuristic().is_some()
    }

    /// Returns the XA code if the state is a heuristic outcome.
    #[must_use]
    pub fn heuristic(self) -> Option<Code> {
        Some(match self {
            State::HeuristicCommitted => Code::HeuristicCommitted,
            State::HeuristicRolledBack => Code::HeuristicRolledBack,
            State::HeuristicMixed => Code::HeuristicMixed,
            _ => return None,
        })
    }

    /// Returns the stable name shown to operators.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            State::None => "none",
            State::Starting => "starting",
            State::Associated => "associated",
            State::Suspended => "suspended",
            State::Idle => "idle",
            State::RollbackOnly => "rollback-only",
            State::Preparing => "preparing",
            State::Committing => "committing",
            State::Prepared => "prepared",
            State::Deciding => "deciding",
            State::HeuristicCommitted => "heuristically-committed",
            State::HeuristicRolledBack => "heuristically-rolled-back",
            State::HeuristicMixed => "heuristically-mixed",
            State::Forgetting => "forgetting",
        }
    }
}

/// A request or event that acts on a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// `start(TMNOFLAGS)`
    Start,
    /// `start(TMJOIN)`
    Join,
    /// `start(TMRESUME)`
    Resume,
    /// `end(TMSUCCESS)`
    End,
    /// `end(TMSUSPEND)`
    Suspend,
    /// `end(TMFAIL)`
    Fail,
    /// `prepare`
    Prepare,
    /// `commit`, the second of two phases
    Commit,
    /// `commit(TMONEPHASE)`
    CommitOnePhase,
    /// `rollback`
    Rollback,
    /// `forget`
    Forget,
    /// An operator commits.
    OperatorCommit,
    /// An operator rolls back.
    OperatorRollback,
    /// An operator forgets.
    OperatorForget,
    /// A forced purge or deletion of a queue rolls back the part in that queue.
    Force,
    /// A participating connection or session is lost.
    Lose,
    /// The branch times out.
    Timeout,
}

impl Verb {
    /// Every verb.
    pub const ALL: [Verb; 17] = [
        Verb::Start,
        Verb::Join,
        Verb::Resume,
        Verb::End,
        Verb::Suspend,
        Verb::Fail,
        Verb::Prepare,
        Verb::Commit,
        Verb::CommitOnePhase,
        Verb::Rollback,
        Verb::Forget,
        Verb::OperatorCommit,
        Verb::OperatorRollback,
        Verb::OperatorForget,
        Verb::Force,
        Verb::Lose,
        Verb::Timeout,
    ];
}

/// The caller's own association with the branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CallerAssociation {
    /// The caller is not associated.
    #[default]
    None,
    /// The caller is actively associated.
    Active,
    /// The caller's association is suspended.
    Suspended,
}

/// The conditions, besides state and verb, that a transition depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The caller's association. If an unassociated caller sends [`Verb::End`] or [`Verb::Fail`] to
    /// a suspended branch, this is the association that it ends.
    pub mine: CallerAssociation,
    /// Whether other associations are active. For [`Verb::Lose`], the lost associations do not
    /// count.
    pub others_active: bool,
    /// Whether other associations are suspended. For [`Verb::Lose`], the lost associations do not
    /// count.
    pub others_suspended: bool,
    /// Whether the branch has any work.
    pub work: bool,
    /// Why the branch cannot commit: an operation failed, or the branch is rollback-only.
    pub cause: Option<Cause>,
    /// The remembered outcome for the xid, if the branch does not exist.
    pub memory: Option<Completed>,
    /// Whether the store may still hold an outcome for the xid, which a restart would restore.
    pub memory_durable: bool,
    /// Whether the disk is full.
    pub full: bool,
    /// For [`Verb::Force`]: whether the branch has a part in that queue.
    pub has_part: bool,
}

/// The action that accompanies a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransitionAction {
    /// No action.
    Nothing,
    /// Create the branch and associate the caller with it.
    Begin,
    /// Associate the caller with the branch.
    Associate,
    /// End the caller's association, if any.
    Disassociate,
    /// Suspend the caller's association.
    Suspend,
    /// Undo the branch's work and end the caller's association, if any.
    Undo,
    /// Gather the parts from the queues, then write a record.
    Gather(Purpose),
    /// Write a record that needs nothing from the queues.
    Write,
}

/// The result of applying a verb to a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The reply, or `None` if the reply is sent once the record is durable.
    pub code: Option<Code>,
    /// The next state.
    pub to: State,
    /// The action to perform.
    pub deed: TransitionAction,
    /// The outcome to remember for the xid.
    pub remember: Option<Completed>,
}

/// Decides what `verb` does to a branch in `state`. Returns `None` if the verb must wait until the
/// branch leaves its transitional state.
#[must_use]
pub fn transition(state: State, verb: Verb, facts: &Facts) -> Option<Step> {
    use State as S;
    use Verb as V;

    // The kinds of steps: answer and stay, answer and move, answer once a record is durable, and
    // answer and complete the branch.
    let stay = |code| Step {
        code: Some(code),
        to: state,
        deed: TransitionAction::Nothing,
        remember: None,
    };
    let move_to = |code, to, action| Step {
        code: Some(code),
        to,
        deed: action,
        remember: None,
    };
    let defer = |to, action| Step {
        code: None,
        to,
        deed: action,
        remember: None,
    };
    let complete = |code, action, outcome| Step {
        code: Some(code),
        to: S::None,
        deed: action,
        remember: Some(outcome),
    };
    let undo = |cause: Cause| {
        complete(
            cause.code(),
            TransitionAction::Undo,
            Completed::RolledBack(cause),
        )
    };

    let state_without_caller = if facts.others_active {
        S::Associated
    } else if facts.others_suspended {
        S::Suspended
    } else {
        S::Idle
    };
    let has_others = facts.others_active || facts.others_suspended;
    let rollback_cause = facts.cause.unwrap_or(Cause::OperationFailed);

    Some(match (state, verb) {
        // A timeout has no effect on a branch that is transitional, prepared or already
        // rollback-only.
        (S::Starting | S::Preparing | S::Committing | S::Deciding | S::Forgetting, V::Timeout) => {
            stay(Code::Ok)
        }
        (S::Starting | S::Preparing | S::Committing | S::Deciding | S::Forgetting, _) => {
            return None;
        }

        // The branch does not exist. A verb that is repeated after a lost reply gets the remembered
        // outcome.
        (S::None, V::Start) if facts.memory_durable => defer(S::Starting, TransitionAction::Begin),
        (S::None, V::Start) => move_to(Code::Ok, S::Associated, TransitionAction::Begin),
        (S::None, V::Prepare | V::CommitOnePhase)
            if let Some(Completed::RolledBack(cause)) = facts.memory =>
        {
            stay(cause.code())
        }
        (S::None, V::Commit | V::CommitOnePhase) if facts.memory == Some(Completed::Committed) => {
            stay(Code::Ok)
        }
        (S::None, V::Rollback) if matches!(facts.memory, Some(Completed::RolledBack(_))) => {
            stay(Code::Ok)
        }
        (S::None, V::Lose | V::Timeout) => stay(Code::Ok),
        (S::None, _) => stay(Code::NotThere),

        // `start` on an existing branch.
        (_, V::Start) => stay(Code::Duplicate),

        (S::Associated | S::Idle, V::Join) => {
            move_to(Code::Ok, S::Associated, TransitionAction::Associate)
        }
        (S::Suspended, V::Resume) => move_to(Code::Ok, S::Associated, TransitionAction::Associate),
        (S::RollbackOnly, V::Join | V::Resume) => stay(rollback_cause.code()),
        (_, V::Join | V::Resume) => stay(Code::Protocol),

        // `end`, in its three forms.
        (S::Associated | S::Suspended, V::End | V::Suspend | V::Fail)
            if facts.mine == CallerAssociation::None =>
        {
            stay(Code::Protocol)
        }
        (S::Associated | S::Suspended, V::End) => move_to(
            Code::Ok,
            state_without_caller,
            TransitionAction::Disassociate,
        ),
        (S::Associated, V::Suspend) if facts.mine == CallerAssociation::Active => {
            let next = if facts.others_active {
                S::Associated
            } else {
                S::Suspended
            };
            move_to(Code::Ok, next, TransitionAction::Suspend)
        }
        (S::Associated | S::Suspended, V::Fail) => {
            move_to(Code::Ok, S::RollbackOnly, TransitionAction::Undo)
        }
        (S::RollbackOnly, V::End | V::Suspend | V::Fail) => {
            move_to(rollback_cause.code(), state, TransitionAction::Disassociate)
        }
        (_, V::End | V::Suspend | V::Fail) => stay(Code::Protocol),

        // Completing a branch that is not prepared.
        (S::Idle | S::RollbackOnly, V::Prepare | V::CommitOnePhase)
            if let Some(cause) = facts.cause =>
        {
            undo(cause)
        }
        (S::Idle, V::Prepare) if !facts.work => Step {
            remember: None,
            ..complete(
                Code::ReadOnly,
                TransitionAction::Nothing,
                Completed::Committed,
            )
        },
        (S::Idle, V::CommitOnePhase) if !facts.work => {
            complete(Code::Ok, TransitionAction::Nothing, Completed::Committed)
        }
        (S::Idle, V::Prepare) => defer(S::Preparing, TransitionAction::Gather(Purpose::Prepare)),
        (S::Idle, V::CommitOnePhase) => {
            defer(S::Committing, TransitionAction::Gather(Purpose::Commit))
        }
        (S::Idle, V::Rollback) => complete(
            Code::Ok,
            TransitionAction::Undo,
            Completed::RolledBack(Cause::Asked),
        ),
        (S::RollbackOnly, V::Rollback) => complete(
            Code::Ok,
            TransitionAction::Undo,
            Completed::RolledBack(rollback_cause),
        ),

        // Deciding a prepared branch.
        (S::Prepared, V::Prepare) => stay(Code::Ok),
        (S::Prepared, V::Commit) if facts.full => stay(Code::Retry),
        (S::Prepared, V::Commit | V::OperatorCommit) => {
            defer(S::Deciding, TransitionAction::Gather(Purpose::Decide))
        }
        (S::Prepared, V::Rollback | V::OperatorRollback) => {
            defer(S::Deciding, TransitionAction::Write)
        }
        (S::Prepared, V::Force) if facts.has_part => defer(S::Deciding, TransitionAction::Write),

        // A heuristic outcome is reported until it is forgotten.
        (
            S::HeuristicCommitted | S::HeuristicRolledBack | S::HeuristicMixed,
            V::Commit | V::Rollback | V::OperatorCommit | V::OperatorRollback,
        ) => stay(state.heuristic().unwrap_or(Code::Protocol)),
        (
            S::HeuristicCommitted | S::HeuristicRolledBack | S::HeuristicMixed,
            V::Forget | V::OperatorForget,
        ) => defer(S::Forgetting, TransitionAction::Write),

        // Force applies only to existing parts of prepared branches. An unprepared part is deleted
        // with its queue, and its branch can then no longer commit.
        (_, V::Force) => stay(Code::NotThere),

        // A loss or a timeout undoes an unprepared branch. After a loss, the branch stays only
        // while others are associated with it.
        (S::Associated | S::Suspended | S::Idle, V::Lose) if has_others => {
            move_to(Code::Ok, S::RollbackOnly, TransitionAction::Undo)
        }
        (S::Associated | S::Suspended | S::Idle, V::Lose) => Step {
            code: Some(Code::Ok),
            ..undo(Cause::Lost)
        },
        (S::RollbackOnly, V::Lose) if !has_others => Step {
            code: Some(Code::Ok),
            ..undo(rollback_cause)
        },
        (S::Associated | S::Suspended | S::Idle, V::Timeout) => {
            move_to(Code::Ok, S::RollbackOnly, TransitionAction::Undo)
        }
        (_, V::Lose | V::Timeout) => stay(Code::Ok),

        (
            S::Associated
            | S::Suspended
            | S::Idle
            | S::RollbackOnly
            | S::Prepared
            | S::HeuristicCommitted
            | S::HeuristicRolledBack
            | S::HeuristicMixed,
            V::Prepare
            | V::Commit
            | V::CommitOnePhase
            | V::Rollback
            | V::Forget
            | V::OperatorCommit
            | V::OperatorRollback
            | V::OperatorForget,
        ) => stay(Code::Protocol),
    })
}
