//! Keeps a broker out of a cluster while merging their definitions could remove messages or lock a
//! user out.
//!
//! An *applicant* is a broker that has served on its own, and now joins. It reads a node's catalog
//! during the handshake, before either side has recorded the other. After a conflict it closes the
//! connection, and compares again at the next.

mod differences;

use super::connection::Connection;
use super::handshake::send;
use super::{Peers, facts};
use differences::Overlap;
use packhorse_catalog::Page;
use packhorse_engine::command::{Alarm, Stall, StoredUsers};
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_lane::wire::{COMPARISON_VERSION, Control};
use packhorse_model::BrokerId;

/// The code of the refusal, of the alarm and of readiness.
pub(super) const CONFLICT: &str = "definition-conflict";
/// How many conflicts a refusal names. The log has more.
const MAX_NAMED: usize = 8;
const MAX_LOGGED: usize = 1000;

/// The progress of comparing catalogs over one connection.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The catalog position after which the peer has requested a page, until that page is sent.
    to_answer: Option<u64>,
    /// The position in the peer's catalog after which to request the next page.
    to_ask: Option<u64>,
    overlap: Overlap,
    has_passed: bool,
}

impl Comparison {
    pub(super) fn on_request(&mut self, after: u64) {
        self.to_answer = Some(after);
    }
}

impl Peers {
    /// At startup, records whether this broker is new to its cluster and has definitions or users
    /// of its own, which must be compared before it joins.
    ///
    /// Definitions that a node made only while waiting to join do not count, because the cluster's
    /// override them.
    pub(super) fn note_own_definitions(&mut self, cx: &mut Context) {
        let Some(cluster) = &cx.network.cluster else {
            return;
        };
        let is_new = if cx.network.shares_database {
            // The nodes of a database share their definitions without meeting.
            self.join.is_first_run && self.known.values().all(|peer| peer.cluster.is_none())
        } else {
            !self.has_met(cluster)
        };

        let has_users = cx.network.shares_users
            && cx.access.users().is_some_and(|users| {
                users
                    .iter()
                    .any(|(_, user)| user.id != StoredUsers::FIRST_ADMIN_ID)
            });
        if is_new && (has_users || cx.catalog.has_deliberate_definitions()) {
            self.facts.insert(cx, facts::ALONE);
        }
        self.update_admission(cx);
    }

    /// Records whether this broker has served alone, and keeps its catalog apart while it is an
    /// applicant.
    pub(super) fn update_admission(&mut self, cx: &mut Context) {
        let network = cx.network.clone();
        if let Some(cluster) = &network.cluster {
            if network.shares_database {
                if network.other_nodes.is_empty() {
                    self.facts.remove(cx, facts::ALONE);
                }
            } else if self.is_routing() && !self.has_met(cluster) {
                self.facts.insert(cx, facts::ALONE);
            }
        }

        let is_applicant = self.is_applicant(cx);
        cx.catalog.set_apart(is_applicant);
        if !is_applicant {
            self.join_conflicts.clear();
        }
    }

    fn is_applicant(&self, cx: &Context) -> bool {
        let Some(cluster) = &cx.network.cluster else {
            return false;
        };
        self.facts.has(facts::ALONE) && (cx.network.shares_database || !self.is_first_seed(cluster))
    }

    /// Returns whether the peer may be welcomed only after a comparison.
    pub(super) fn must_compare(&self, cx: &Context, connection: &Connection) -> bool {
        let Some(node) = connection.opened.member else {
            return false;
        };
        let can_compare = connection
            .hello
            .as_ref()
            .is_some_and(|hello| hello.version >= COMPARISON_VERSION);
        // A peer from a cluster that was merely renamed already shares this broker's catalog.
        let is_former_peer = self
            .known
            .get(&node)
            .is_some_and(|peer| peer.cluster.is_some());
        self.is_applicant(cx) && can_compare && !is_former_peer && !connection.comparison.has_passed
    }

    pub(super) fn begin_comparison(&mut self, cx: &mut Context, session: SessionRef) {
        if let Some(connection) = self.connections.get_mut(&session) {
            connection.comparison.to_ask = Some(0);
        }
        self.send_comparison_frames(cx, session);
    }

    /// Sends a pending request for a page of the catalog, and answers the peer's. Both wait until
    /// this broker's users are in its catalog.
    pub(super) fn send_comparison_frames(&mut self, cx: &mut Context, session: SessionRef) {
        let must_wait = self
            .connections
            .get(&session)
            .is_some_and(|connection| connection.comparison.to_answer.is_some())
            && self.is_catching_up(cx);
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        if !cx.catalog.was_in_force() {
            return;
        }

        if let Some(after) = connection.comparison.to_ask.take() {
            send(cx, session, Control::Compare { after });
        }

        if must_wait {
            return;
        }
        let Some(after) = connection.comparison.to_answer.take() else {
            return;
        };
        let answer = if self.is_new_node(cx) {
            Control::NothingToCompare
        } else {
            let Page {
                definitions,
                through,
                is_last,
            } = cx.catalog.page(after, &|_, _| false);
            Control::Definitions {
                definitions,
                through,
                is_last,
            }
        };
        send(cx, session, answer);
    }

    /// Returns whether this node is still reading another node's catalog. Until then its own is
    /// incomplete, and an applicant could miss a conflict.
    fn is_catching_up(&self, cx: &Context) -> bool {
        let is_unread =
            |node: &Connection| node.is_accepted() && !node.is_caught_up && !node.is_legacy();
        let mut nodes = self
            .connections
            .values()
            .filter(|connection| connection.is_node());
        !cx.members.is_complete && nodes.any(is_unread)
    }

    /// Returns whether this node has yet to join, and brings no definitions of its own.
    fn is_new_node(&self, cx: &Context) -> bool {
        let is_joining = |cluster| !self.has_met(cluster) && !self.is_first_seed(cluster);
        !self.facts.has(facts::ALONE) && cx.network.cluster.as_ref().is_some_and(is_joining)
    }

    /// Takes in a page of the peer's catalog. After the last page, welcomes the peer or fails with
    /// the conflicts.
    pub(super) fn on_definitions(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        page: Page,
    ) -> Result<(), Stall> {
        let is_applicant = self.is_applicant(cx);
        let Some(Connection { comparison, .. }) = self.connections.get_mut(&session) else {
            return Ok(());
        };
        // Another node may have accepted this broker meanwhile.
        if !is_applicant {
            return self.welcome(cx, session);
        }

        comparison.overlap.extend(cx, page.definitions);
        if !page.is_last {
            comparison.to_ask = Some(page.through);
            return Ok(());
        }

        let conflicts = comparison.overlap.conflicts(cx);
        if conflicts.is_empty() {
            comparison.has_passed = true;
            return self.welcome(cx, session);
        }

        if conflicts != self.join_conflicts {
            for conflict in conflicts.iter().take(MAX_LOGGED) {
                cx.outbox
                    .warn(format!("cannot join the cluster: {conflict}"));
            }
            self.join_conflicts = conflicts;
        }
        Err(self.refusal_for_conflicts())
    }

    /// Handles a peer that is new itself and has nothing to compare. It is refused while this
    /// broker has conflicts, because it would copy the conflicting definitions and carry them into
    /// the cluster.
    pub(super) fn on_new_node(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
    ) -> Result<(), Stall> {
        if !self.join_conflicts.is_empty() {
            return Err(self.refusal_for_conflicts());
        }
        if let Some(connection) = self.connections.get_mut(&session) {
            connection.comparison.has_passed = true;
        }
        self.welcome(cx, session)
    }

    /// Prepares the catalog for the merge, when this broker and another node have welcomed each
    /// other.
    pub(super) fn admit(&mut self, cx: &mut Context, session: SessionRef, node: BrokerId) {
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        let overlap = std::mem::take(&mut connection.comparison.overlap);
        if self.facts.has(facts::ALONE) {
            overlap.reconcile(cx, node);
        }

        self.facts.remove(cx, facts::ALONE);
        self.join_conflicts.clear();
        cx.catalog.set_apart(false);
    }

    fn refusal_for_conflicts(&self) -> Stall {
        let conflicts = &self.join_conflicts;
        let mut list = conflicts[..conflicts.len().min(MAX_NAMED)].join("; ");
        if conflicts.len() > MAX_NAMED {
            list += &format!("; and {} more in its log", conflicts.len() - MAX_NAMED);
        }
        Stall::new(
            CONFLICT,
            format!(
                "the joining broker stays out until these are changed or removed on it: {list}"
            ),
        )
    }

    pub(super) fn conflict_alarm(&self) -> Option<Alarm> {
        (!self.join_conflicts.is_empty()).then(|| Alarm {
            code: CONFLICT,
            text: self.refusal_for_conflicts().text,
        })
    }
}
