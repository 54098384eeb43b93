//! The state of the model: the nodes, the calls between them, and the client.

use super::NODES;
use super::branch::Branch;
use crate::cluster::xa::search::Search;
use packhorse_engine::mail::XaMode;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Who waits for the result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) enum Waiter {
    Client,
    /// The client has its answer, or has gone.
    Nobody,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct Pending {
    pub(super) search: Arc<Search>,
    pub(super) waiter: Waiter,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(super) struct Node {
    /// Counts the node's restarts.
    pub(super) run: u8,
    pub(super) branch: Branch,
    /// For each node, the latest run in which it was seen to begin the branch.
    pub(super) start_records: [Option<u8>; NODES],
    pub(super) flushed_start_records: [Option<u8>; NODES],
    pub(super) searches: Vec<Pending>,
    /// The connections that have dropped work, and have yet to get the client's end.
    pub(super) unreported_work: u8,
}

impl Node {
    pub(super) fn flush(&mut self) {
        self.flushed_start_records = self.start_records;
    }

    pub(super) fn has_waiting_client(&self) -> bool {
        let is_awaited = |pending: &Pending| pending.waiter == Waiter::Client;
        self.unreported_work > 0 || self.searches.iter().any(is_awaited)
    }

    /// Returns whether a start or a vote would have to wait in line.
    pub(super) fn is_busy(&self) -> bool {
        let is_report = |pending: &Pending| pending.search.reports_dropped_work();
        !self.searches.iter().all(is_report)
    }

    pub(super) fn is_starting(&self) -> bool {
        self.searches.iter().any(|pending| pending.search.begins())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum CallKind {
    Witness { replays: bool, flushes: bool },
    Find,
    Vote,
    Erase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Call {
    pub(super) from: usize,
    /// The caller's run.
    pub(super) run: u8,
    pub(super) to: usize,
    pub(super) kind: CallKind,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct State {
    pub(super) nodes: [Node; NODES],
    /// The calls that may still arrive late, in ascending order.
    pub(super) sent_calls: Vec<Call>,
    pub(super) faults_left: u8,
    /// The mode of the client's next request.
    pub(super) mode: XaMode,
    pub(super) starts_left: u8,
    /// The connections whose end was answered, with or without an error.
    pub(super) ended_work: u8,
    /// The node of a `failover:` client's connection.
    pub(super) connected_to: Option<usize>,
    pub(super) has_voted: bool,
    /// The client has the answer to its vote.
    pub(super) is_finished: bool,
    pub(super) is_told_rollback: bool,
    /// How often a branch has prepared or committed.
    pub(super) passed_votes: u8,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.nodes, &self.sent_calls, self.connected_to).hash(hasher);
        hasher.write(&[
            self.faults_left,
            self.mode as u8,
            self.starts_left,
            self.ended_work,
            self.has_voted.into(),
            self.is_finished.into(),
            self.is_told_rollback.into(),
            self.passed_votes,
        ]);
    }
}

impl State {
    pub(super) fn has_seen_ended_run(&self, witness: usize, starter: usize) -> bool {
        self.nodes[witness].start_records[starter].is_some_and(|run| run != self.nodes[starter].run)
    }

    pub(super) fn branches(&self) -> impl Iterator<Item = Branch> {
        self.nodes.iter().map(|node| node.branch)
    }

    /// Makes a `failover:` client leave its node, which need not notice.
    pub(super) fn fail_over(&mut self, from: usize) {
        let node = &mut self.nodes[from];
        node.unreported_work = 0;
        for pending in &mut node.searches {
            if pending.waiter == Waiter::Client {
                pending.waiter = Waiter::Nobody;
            }
        }

        self.connected_to = None;
        self.mode = XaMode::Replaying;
        self.starts_left = 1;
        self.ended_work = 0;
        self.has_voted = false;
    }
}
