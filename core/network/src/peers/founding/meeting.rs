//! What a node does when it meets another, judged by their summaries alone. Of two nodes with
//! different logs, at most one gives up its own.

use crate::peers::frames::LogSummary;
use packhorse_engine::command::Stall;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The nodes may exchange messages.
    Welcome,
    /// The peer must act first, or one of the two must get a log.
    Wait,
    /// This node enters the peer's log, and contributes nothing.
    Follow,
    /// This node offers its definitions, and enters the peer's log if they are accepted.
    Apply,
    Refuse(Stall),
}

impl LogSummary {
    /// Returns whether the node waits for the state of a log that it follows.
    pub(super) fn is_entering(&self) -> bool {
        self.log != self.catalog_log
    }

    /// Returns whether other nodes may enter this node's log. A broker that is about to join a
    /// cluster takes in nobody, because it could then no longer give up its log.
    pub(super) fn offers_log(&self) -> bool {
        let is_joining = self.has_served_alone && !self.is_first_seed;
        self.log != 0 && !self.is_entering() && !is_joining
    }

    /// Returns whether the node belongs to a cluster, so that its peers must found none.
    pub(super) fn has_cluster(&self) -> bool {
        self.offers_log() || self.is_entering() || self.is_upgrading
    }
}

/// Returns this node's step. `has_lower_id` breaks ties.
pub(super) fn next_step(own: &LogSummary, peer: &LogSummary, has_lower_id: bool) -> Step {
    if own.shares_database || peer.shares_database {
        return in_database(own, peer);
    }

    let has_same_log = own.log != 0 && own.log == peer.log;
    if has_same_log || own.next_log == Some(peer.log) || peer.next_log == Some(own.log) {
        return Step::Welcome;
    }
    if own.is_entering() || peer.is_entering() {
        return Step::Wait;
    }
    if own.is_upgrading || peer.is_upgrading {
        return during_upgrade(own, peer);
    }

    match (own.offers_log(), peer.offers_log()) {
        (true, true) => between_logs(own, peer, has_lower_id),
        (false, true) if own.has_served_alone => Step::Apply,
        (false, true) => Step::Follow,
        (false, false) if !own.has_served_alone && !peer.has_served_alone => Step::Welcome,
        (_, false) => Step::Wait,
    }
}

/// The nodes of a database get their log from there, so only a joining broker has a step to take.
fn in_database(own: &LogSummary, peer: &LogSummary) -> Step {
    let has_other_log = own.has_majority && peer.has_majority && own.log != peer.log;
    if own.shares_database != peer.shares_database || has_other_log {
        let text = "the nodes of a cluster must all use journals, or all use the same database";
        return Step::Refuse(Stall::new("other-log", text));
    }

    match (own.has_served_alone, peer.has_served_alone) {
        (false, false) => Step::Welcome,
        (true, false) if peer.has_majority => Step::Apply,
        _ => Step::Wait,
    }
}

fn during_upgrade(own: &LogSummary, peer: &LogSummary) -> Step {
    // A log that an upgrade has founded lists all nodes. One with a single member is a newcomer's.
    let has_upgraded = |node: &LogSummary| node.offers_log() && !node.is_sole_member;

    if has_upgraded(own) {
        Step::Wait
    } else if own.is_upgrading && peer.is_upgrading {
        Step::Welcome
    } else if has_upgraded(peer) {
        Step::Follow
    } else {
        Step::Refuse(upgrade_in_progress())
    }
}

pub(in crate::peers) fn upgrade_in_progress() -> Stall {
    let text = "a broker can join only when it and all nodes of the cluster are upgraded";
    Stall::new("node-outdated", text)
}

fn between_logs(own: &LogSummary, peer: &LogSummary, has_lower_id: bool) -> Step {
    if let Some(step) = give_way(own, peer, has_lower_id) {
        return step;
    }
    if give_way(peer, own, !has_lower_id).is_some() {
        return Step::Wait;
    }

    let text = if own.predecessors.contains(&peer.log) || peer.predecessors.contains(&own.log) {
        "the cluster was continued by force, but the nodes that were given up still form a majority; stop all of \
         those, and start them one at a time"
    } else {
        "the nodes belong to two clusters of the same name; reduce one of those to a single node with `packhorse \
         cluster remove`, which then joins the other"
    };
    Step::Refuse(Stall::new("other-log", text))
}

/// Returns how `node` leaves its log for that of `other`, if it does.
fn give_way(node: &LogSummary, other: &LogSummary, has_lower_id: bool) -> Option<Step> {
    let is_replaced = other.predecessors.contains(&node.log);
    if is_replaced && !node.has_majority {
        return Some(Step::Follow);
    }
    if !node.is_sole_member || node.predecessors.contains(&other.log) {
        return None;
    }

    // The survivor of a cluster ranks above a broker that has always been alone.
    let rank = |node: &LogSummary, has_lower_id| {
        (
            !node.is_sole_member,
            !node.has_served_alone,
            node.is_first_seed,
            has_lower_id,
        )
    };
    (is_replaced || rank(node, has_lower_id) < rank(other, !has_lower_id)).then_some(Step::Apply)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every summary of a journal node that has no log, or the log `own`.
    fn summaries(own: u64, other: u64) -> impl Iterator<Item = LogSummary> {
        (0..128).map(move |bits: u32| {
            let has = |bit: u32| bits & (1 << bit) != 0;
            let log = if has(0) { own } else { 0 };
            LogSummary {
                log,
                catalog_log: log,
                predecessors: Vec::from_iter((has(1) && other < log).then_some(other)),
                has_majority: has(2),
                is_sole_member: has(3) || has(4),
                has_served_alone: has(4),
                is_first_seed: has(5),
                is_upgrading: has(6) && log == 0,
                ..LogSummary::default()
            }
        })
    }

    #[test]
    fn two_nodes_agree_on_who_gives_way_and_a_working_cluster_never_does() {
        for a in summaries(1, 2) {
            for b in summaries(2, 1) {
                match (next_step(&a, &b, true), next_step(&b, &a, false)) {
                    (Step::Follow | Step::Apply, Step::Wait) => {
                        assert!(a.log == 0 || a.is_sole_member || !a.has_majority)
                    }
                    (Step::Wait, Step::Follow | Step::Apply) => {
                        assert!(b.log == 0 || b.is_sole_member)
                    }
                    (Step::Welcome, Step::Welcome) => assert_eq!(a.log, b.log),
                    (Step::Wait, Step::Wait) | (Step::Refuse(_), Step::Refuse(_)) => {}
                    steps => panic!("{steps:?} for {a:?} and {b:?}"),
                }
            }
        }
    }
}
