//! Continues a cluster under a new log, when the old one cannot get a majority again.
//!
//! That happens by itself if every member is connected, as after a restore of most nodes. Otherwise
//! an operator must give up the missing ones. The steps keep the old log from going on as well:
//!
//! 1. The node with the latest catalog announces the id of the next log.
//! 2. Each connected node without a majority follows that log, and so drops its old vote.
//! 3. When all have done so, and none has a later catalog, the first node founds the log.

use super::{has_other_members, new_log_id};
use crate::peers::Peers;
use crate::peers::connection::{Connection, Stage};
use crate::peers::facts::{self, REMOVED_NODE, is_marked};
use crate::peers::frames::LogSummary;
use packhorse_catalog::{Command, Kind, LogId};
use packhorse_engine::command::{Refusal, Reply, conflict};
use packhorse_engine::context::Context;
use packhorse_engine::mail::AbandonCause;
use packhorse_engine::options::Cluster;
use packhorse_model::{BrokerId, SortedSet};

/// How long all members must be connected without a majority. An election is over long before.
const STALL_MS: u64 = 5_000;
/// How long the other nodes have to follow the announced log.
const ATTEMPT_MS: u64 = 5_000;
/// The prefix of the [`Kind::Node`] records that name a replaced log.
const PREDECESSOR: &str = "predecessor:";

#[derive(Debug, Default)]
pub(super) struct Refounding {
    /// Since when all members have been connected without a majority, in monotonic milliseconds.
    stalled_since_ms: Option<u64>,
    attempt: Option<Attempt>,
    /// The command that continues when this node has entered the new log.
    completing: Option<Abandoning>,
}

#[derive(Debug)]
struct Attempt {
    log: LogId,
    /// The nodes that must follow first.
    nodes: SortedSet<BrokerId>,
    deadline_ms: u64,
    abandoning: Option<Abandoning>,
}

/// An operator's command to abandon a member.
#[derive(Clone, Copy, Debug)]
pub(in crate::peers) struct Abandoning {
    pub(in crate::peers) id: u64,
    pub(in crate::peers) node: BrokerId,
}

impl Abandoning {
    /// Adds the end of the node's membership to a command. Its name is remembered, so that a
    /// replacement does not bring back the users of an old users file.
    pub(in crate::peers) fn add_to(self, cx: &Context, mut command: Command) -> Command {
        if let Some(member) = cx.members.others.get(&self.node) {
            command = command.put(Kind::Node, &facts::abandoned(&member.name), Vec::new());
        }
        command.remove_node(self.node)
    }
}

impl Refounding {
    pub(super) fn next_log(&self) -> Option<LogId> {
        self.attempt.as_ref().map(|attempt| attempt.log)
    }
}

pub(super) fn predecessors(cx: &Context) -> Vec<LogId> {
    cx.catalog
        .list(Kind::Node, PREDECESSOR)
        .filter_map(|(name, _)| name.strip_prefix(PREDECESSOR)?.parse().ok())
        .collect()
}

/// Returns the log that a peer has announced, if this node agrees to follow it.
pub(super) fn successor_to_follow(own: &LogSummary, peer: &LogSummary) -> Option<LogId> {
    if own.log != peer.log || own.has_majority || own.next_log.is_some() {
        return None;
    }
    peer.next_log
}

fn is_ahead(cx: &Context, peer: &LogSummary) -> bool {
    let state = cx.catalog.state();
    peer.catalog_log == state.log_id() && peer.position > state.last_change()
}

fn disagreement() -> Refusal {
    let detail = "the reachable nodes do not agree that the majority is lost; see `packhorse cluster status`, and try again";
    conflict("no-majority", detail.into())
}

impl Peers {
    /// Begins or continues to replace a log without a majority. Returns when a wait ends.
    pub(super) fn update_refounding(&mut self, cx: &mut Context, cluster: &Cluster) -> Option<u64> {
        if self.founding.founded.is_some() {
            return None;
        }
        if let Some(Abandoning { id, node }) = self.founding.refounding.completing.take() {
            self.abandon(cx, node, AbandonCause::Command(Some(id)));
        }
        if self.founding.refounding.attempt.is_some() {
            return self.continue_attempt(cx);
        }

        if !self.must_refound(cx, cluster) {
            self.founding.refounding.stalled_since_ms = None;
            return None;
        }

        let now_ms = cx.now.mono_ms();
        let wait_ms = if self.founding.lacks_log(cx) && !has_other_members(cx) {
            cluster.founding_delay_ms
        } else {
            STALL_MS
        };
        let due_ms = *self
            .founding
            .refounding
            .stalled_since_ms
            .get_or_insert(now_ms)
            + wait_ms;
        if now_ms < due_ms {
            return Some(due_ms);
        }
        if self.connections.values().any(Connection::awaits_summary) {
            return None;
        }

        self.begin_attempt(cx, None);
        self.continue_attempt(cx)
    }

    /// Returns whether all members are connected without a majority, and this node has the latest
    /// catalog among them.
    fn must_refound(&self, cx: &Context, cluster: &Cluster) -> bool {
        let own_id = cx.storage.broker_id();
        let own = self.summary(cx, cluster);
        if own.log == 0 || own.is_entering() || own.has_majority || self.readiness.is_closed() {
            return false;
        }

        let goes_first = |(node, peer): (BrokerId, &LogSummary)| {
            let is_level = peer.catalog_log == own.log && peer.position == own.position;
            peer.log == own.log
                && (peer.has_majority || is_ahead(cx, peer) || (is_level && node < own_id))
        };
        let is_present = |(node, name)| {
            node == own_id
                || is_marked(cx, REMOVED_NODE, node)
                || self
                    .nodes_in_log(own.log)
                    .any(|connection| self.stands_for(cx, connection, node, name))
        };
        !self.summaries().any(goes_first) && cx.catalog.state().members().all(is_present)
    }

    fn nodes_in_log(&self, log: LogId) -> impl Iterator<Item = &Connection> {
        self.connections.values().filter(move |connection| {
            connection.stage == Stage::Up
                && connection
                    .summary
                    .as_ref()
                    .is_some_and(|peer| peer.log == log)
        })
    }

    /// Returns whether a connection leads to `member`, or to a node with an empty disk that has
    /// taken over its name and address.
    fn stands_for(
        &self,
        cx: &Context,
        connection: &Connection,
        member: BrokerId,
        name: &str,
    ) -> bool {
        let Some(node) = connection.opened.member else {
            return false;
        };
        let address = self
            .known
            .get(&member)
            .and_then(|known| known.address.clone());
        let is_replacement = connection.node() == name
            && address.is_some()
            && connection.advertised_address() == address;
        node == member || (is_replacement && !facts::is_reachable(cx, member))
    }

    /// Replaces the log on an operator's word that the unreachable members do not run.
    pub(in crate::peers) fn refound_without(
        &mut self,
        cx: &mut Context,
        abandoning: Abandoning,
    ) -> Result<(), Refusal> {
        let log = cx.catalog.state().log_id();
        for connection in self.nodes_in_log(log) {
            if connection
                .summary
                .as_ref()
                .is_some_and(|peer| is_ahead(cx, peer))
            {
                let detail = format!(
                    "node {:?} has later definitions than this one; run the command there first",
                    connection.node()
                );
                return Err(conflict("node-behind", detail));
            }
        }

        let founding = &self.founding;
        let is_busy = founding.refounding.attempt.is_some() || founding.founded.is_some();
        let has_majority = self
            .summaries()
            .any(|(_, peer)| peer.log == log && peer.has_majority);
        if is_busy || has_majority || !cx.log.is_open() {
            return Err(disagreement());
        }

        self.begin_attempt(cx, Some(abandoning));
        Ok(())
    }

    fn begin_attempt(&mut self, cx: &mut Context, abandoning: Option<Abandoning>) {
        let nodes = self
            .nodes_in_log(cx.catalog.state().log_id())
            .filter_map(|connection| connection.opened.member)
            .collect();

        // The node that this one has followed is about to leave the old log.
        if self.founding.following.take().is_some() {
            self.founding.has_dropped_log = true;
        }
        self.founding.refounding.stalled_since_ms = None;
        self.founding.refounding.attempt = Some(Attempt {
            log: new_log_id(cx),
            nodes,
            deadline_ms: cx.now.mono_ms() + ATTEMPT_MS,
            abandoning,
        });
    }

    /// Founds the announced log once the other nodes follow it. Returns the attempt's deadline.
    fn continue_attempt(&mut self, cx: &mut Context) -> Option<u64> {
        let attempt = self.founding.refounding.attempt.as_ref()?;
        let has_followed = |node: &BrokerId| {
            self.summaries().any(|(other, peer)| {
                other == *node
                    && peer.log == attempt.log
                    && !peer.has_majority
                    && !is_ahead(cx, peer)
            })
        };
        let is_agreed = attempt.nodes.iter().all(has_followed);
        if !is_agreed && cx.now.mono_ms() < attempt.deadline_ms {
            return Some(attempt.deadline_ms);
        }

        let Attempt {
            log, abandoning, ..
        } = self.founding.refounding.attempt.take()?;
        self.wake();
        if !is_agreed {
            cx.outbox
                .reply(abandoning?.id, Reply::Refused(disagreement()));
            return None;
        }

        // The only member of a log may run on a backup from before the others joined, so its new
        // log must not count as the successor of theirs.
        let mut command = Command::new();
        if has_other_members(cx) {
            let old = cx.catalog.state().log_id();
            command = command.put(Kind::Node, &format!("{PREDECESSOR}{old}"), Vec::new());
            cx.outbox.warn(
                "the cluster has lost its majority, and continues from this node's definitions"
                    .into(),
            );
        }
        if let Some(abandoning) = abandoning {
            command = abandoning.add_to(cx, command);
        }

        self.founding.refounding.completing = abandoning;
        self.founding.found(cx, log, command);
        None
    }
}
