//! A transaction manager's log of its requests and their replies. The broker's list of in-doubt branches is compared
//! with this log, which contains nothing else from the broker.

use super::manager::Manager;
use crate::wire::Broken;
use std::collections::{BTreeMap, BTreeSet};

/// What a manager knows about a branch from the replies that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Prepare was requested, with no reply yet.
    Asked,
    /// Prepare was answered with `XA_OK`.
    Prepared,
    /// A commit (true) or rollback was requested, with no reply yet.
    Deciding(bool),
    /// The commit (true) or rollback succeeded.
    Decided(bool),
    /// The broker no longer has the branch, which was not decided: it replied `XA_RB*` or `XAER_NOTA`.
    Gone,
}

/// The last known state of each branch, by global id.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    branches: BTreeMap<String, Heard>,
}

impl Ledger {
    /// Returns what is known about a branch.
    pub fn heard(&self, branch: &str) -> Option<Heard> {
        self.branches.get(branch).copied()
    }

    /// Returns all branches and their states.
    pub fn branches(&self) -> impl Iterator<Item = (&str, Heard)> {
        self.branches
            .iter()
            .map(|(name, heard)| (name.as_str(), *heard))
    }

    /// Records that a prepare is about to be requested.
    pub fn asks_to_prepare(&mut self, branch: &str) {
        self.branches.insert(branch.to_owned(), Heard::Asked);
    }

    /// Records that a commit or rollback is about to be requested.
    pub fn asks_to_decide(&mut self, branch: &str, commit: bool) {
        self.branches
            .insert(branch.to_owned(), Heard::Deciding(commit));
    }

    /// Prepares a branch, records the reply, and returns its XA code.
    pub fn prepare(&mut self, manager: &mut Manager, branch: &str) -> Result<i32, Broken> {
        self.asks_to_prepare(branch);
        let code = manager.prepare(branch)?;
        self.heard_of_prepare(branch, code);
        Ok(code)
    }

    /// Records the reply to a prepare.
    pub fn heard_of_prepare(&mut self, branch: &str, code: i32) {
        match code {
            0 => self.branches.insert(branch.to_owned(), Heard::Prepared),
            -4 | 100..=107 => self.branches.insert(branch.to_owned(), Heard::Gone),
            // `XAER_RMFAIL`: the broker is going down, so the outcome is unknown, as if there were no reply.
            -7 => None,
            // The branch was read-only, or the error changed nothing.
            _ => self.branches.remove(branch),
        };
    }

    /// Commits or rolls back a branch, records the reply, and returns its XA code.
    pub fn decide(
        &mut self,
        manager: &mut Manager,
        branch: &str,
        commit: bool,
    ) -> Result<i32, Broken> {
        self.asks_to_decide(branch, commit);
        let code = if commit {
            manager.commit(branch, false)?
        } else {
            manager.rollback(branch)?
        };
        self.heard_of_decision(branch, commit, code);
        Ok(code)
    }

    /// Records the reply to a commit or rollback.
    pub fn heard_of_decision(&mut self, branch: &str, commit: bool, code: i32) {
        match code {
            0 => self
                .branches
                .insert(branch.to_owned(), Heard::Decided(commit)),
            -4 | 100..=107 => self.branches.insert(branch.to_owned(), Heard::Gone),
            _ => None,
        };
    }

    /// Compares the log with the broker's in-doubt branches, and returns one line per difference. A branch with an
    /// unanswered request may be listed or not.
    pub fn judge(&self, recovered: &BTreeSet<String>) -> Vec<String> {
        let missing = self
            .branches()
            .filter(|(name, heard)| *heard == Heard::Prepared && !recovered.contains(*name));
        let mut wrong: Vec<String> = missing
            .map(|(name, _)| format!("{name} was prepared, and is not listed"))
            .collect();

        for name in recovered {
            match self.heard(name) {
                Some(Heard::Asked | Heard::Prepared | Heard::Deciding(_)) => {}
                Some(heard) => wrong.push(format!("{name} is listed, though it is {heard:?}")),
                None => wrong.push(format!("{name} is listed, and was never to be prepared")),
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(branches: &[(&str, Heard)]) -> Ledger {
        Ledger {
            branches: branches
                .iter()
                .map(|(name, heard)| ((*name).to_owned(), *heard))
                .collect(),
        }
    }

    #[test]
    fn xaer_rmfail_leaves_a_prepare_unanswered() {
        for (code, heard) in [
            (-7, Some(Heard::Asked)),
            (0, Some(Heard::Prepared)),
            (100, Some(Heard::Gone)),
            (3, None),
        ] {
            let mut one = Ledger::default();
            one.asks_to_prepare("b");
            one.heard_of_prepare("b", code);
            assert_eq!(one.heard("b"), heard, "{code}");
        }
    }

    #[test]
    fn only_branches_with_unanswered_requests_may_be_listed_or_not() {
        let all = ledger(&[
            ("asked", Heard::Asked),
            ("prepared", Heard::Prepared),
            ("deciding", Heard::Deciding(true)),
            ("decided", Heard::Decided(false)),
            ("gone", Heard::Gone),
        ]);

        let list = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<BTreeSet<_>>()
        };
        for fine in [&["prepared"][..], &["asked", "deciding", "prepared"]] {
            assert_eq!(all.judge(&list(fine)), Vec::<String>::new());
        }

        let wrong = all.judge(&list(&["decided", "gone", "stranger"]));
        assert_eq!(wrong.len(), 4, "{wrong:?}");
        assert!(wrong[0].contains("prepared was prepared"), "{wrong:?}");
    }
}
