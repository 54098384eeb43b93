//! Continues a cluster under a new log, when the old one cannot get a majority again.
//!
//! That may give up committed changes, so it takes an operator's command. Only the sole member of a
//! log does it by itself. The steps keep the old log from going on as well:
//!
//! 1. The node with the latest catalog announces the id of the next log.
//! 2. Each connected node without a majority follows that log, and so drops its old vote.
//! 3. When all have done so, and none has a later catalog, the first node founds the log.

use super::{has_other_members, new_log_id};
use crate::peers::Peers;
use crate::peers::connection::{Connection, Stage};
use crate::peers::frames::LogSummary;
use crate::peers::node_flags;
use packhorse_catalog::{Command, Kind, LogId};
use packhorse_engine::command::{NetworkReply, Refusal, Reply, conflict};
use packhorse_engine::context::Context;
use packhorse_engine::mail::AbandonCause;
use packhorse_engine::options::Cluster;
use packhorse_model::{BrokerId, SortedSet};

/// How long the other nodes have to follow the announced log.
const ATTEMPT_MS: u64 = 5_000;
/// The prefix of the [`Kind::Node`] records that name a replaced log.
const PREDECESSOR: &str = "predecessor:";

#[derive(Debug, Default)]
pub(super) struct Refounding {
    /// Since when this node has been the sole member of a log that it lacks, in monotonic
    /// milliseconds.
    lacking_since_ms: Option<u64>,
    attempt: Option<Attempt>,
    /// The command that continues when this node has entered the new log.
    completing: Option<Request>,
}

#[derive(Debug)]
struct Attempt {
    log: LogId,
    /// The nodes that must follow first.
    nodes: SortedSet<BrokerId>,
    deadline_ms: u64,
    request: Option<Request>,
}

/// An operator's command that needs a new log.
#[derive(Clone, Copy, Debug)]
pub(in crate::peers) enum Request {
    Abandon(Abandoning),
    Bootstrap { id: u64 },
}

impl Request {
    fn id(self) -> u64 {
        match self {
            Request::Abandon(Abandoning { id, .. }) | Request::Bootstrap { id } => id,
        }
    }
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
            command = command.put(Kind::Node, &node_flags::abandoned(&member.name), Vec::new());
        }
        command.remove_node(self.node)
    }
}

impl Refounding {
    pub(super) fn next_log(&self) -> Option<LogId> {
        self.attempt.as_ref().map(|attempt| attempt.log)
    }

    /// Continues a command when this node has entered the log that it has just founded.
    pub(super) fn complete_later(&mut self, request: Request) {
        self.completing = Some(request);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.attempt.is_some() || self.completing.is_some()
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
        match self.founding.refounding.completing.take() {
            Some(Request::Abandon(Abandoning { id, node })) => {
                self.abandon(cx, node, AbandonCause::Command(Some(id)));
            }
            Some(Request::Bootstrap { id }) => {
                cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
            }
            None => {}
        }
        if self.founding.refounding.attempt.is_some() {
            return self.continue_attempt(cx);
        }

        if !self.is_sole_member_without_log(cx, cluster) {
            self.founding.refounding.lacking_since_ms = None;
            return None;
        }

        // The node may run on a backup from before others joined, and those may call.
        let now_ms = cx.now.mono_ms();
        let since_ms = self
            .founding
            .refounding
            .lacking_since_ms
            .get_or_insert(now_ms);
        let due_ms = *since_ms + cluster.founding_delay_ms;
        if now_ms < due_ms {
            return Some(due_ms);
        }
        if self.connections.values().any(Connection::awaits_summary) {
            return None;
        }

        self.begin_attempt(cx, None);
        self.continue_attempt(cx)
    }

    /// Returns whether this node lacks its log, and knows of no other node that has got further in it.
    fn is_sole_member_without_log(&self, cx: &Context, cluster: &Cluster) -> bool {
        if !self.founding.lacks_log(cx) || has_other_members(cx) || self.readiness.is_closed() {
            return false;
        }

        let own = self.summary(cx, cluster);
        let knows_more = |(_, peer): (BrokerId, &LogSummary)| {
            peer.log == own.log && (peer.has_majority || is_ahead(cx, peer))
        };
        own.log != 0 && !own.is_entering() && !self.summaries().any(knows_more)
    }

    /// Fails unless each member of the log is connected.
    pub(super) fn check_all_present(&self, cx: &Context) -> Result<(), Refusal> {
        let state = cx.catalog.state();
        for (member, name) in state.members() {
            let is_present = member == cx.storage.broker_id()
                || node_flags::is_marked(cx, node_flags::REMOVED_NODE, member)
                || self
                    .nodes_in_log(state.log_id())
                    .any(|connection| connection.opened.member == Some(member));
            if !is_present {
                let detail = format!(
                    "node {name:?} is unreachable or has lost its disk, and may have had later definitions; start it, \
                     or make sure that it is stopped and run `packhorse cluster abandon-peer {name} --force`"
                );
                return Err(conflict("node-unreachable", detail));
            }
        }
        Ok(())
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

    /// Replaces the log on an operator's word that no majority of it runs.
    pub(in crate::peers) fn refound(
        &mut self,
        cx: &mut Context,
        request: Request,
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
        let is_busy = founding.refounding.is_busy() || founding.founded.is_some();
        let has_majority = self
            .summaries()
            .any(|(_, peer)| peer.log == log && peer.has_majority);
        if is_busy || has_majority || !cx.log.is_open() {
            return Err(disagreement());
        }

        self.begin_attempt(cx, Some(request));
        Ok(())
    }

    fn begin_attempt(&mut self, cx: &mut Context, request: Option<Request>) {
        let nodes = self
            .nodes_in_log(cx.catalog.state().log_id())
            .filter_map(|connection| connection.opened.member)
            .collect();

        // The node that this one has followed is about to leave the old log.
        if self.founding.following.take().is_some() {
            self.founding.has_dropped_log = true;
        }
        self.founding.refounding.lacking_since_ms = None;
        self.founding.refounding.attempt = Some(Attempt {
            log: new_log_id(cx),
            nodes,
            deadline_ms: cx.now.mono_ms() + ATTEMPT_MS,
            request,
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

        let Attempt { log, request, .. } = self.founding.refounding.attempt.take()?;
        self.wake();
        if !is_agreed {
            cx.outbox
                .reply(request?.id(), Reply::Refused(disagreement()));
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
        if let Some(Request::Abandon(abandoning)) = request {
            command = abandoning.add_to(cx, command);
        }

        self.founding.refounding.completing = request;
        self.founding.found(cx, log, command);
        None
    }
}
