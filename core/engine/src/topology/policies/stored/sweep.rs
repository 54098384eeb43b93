//! Puts changed policies in force. Each shard sweeps over all queues, in slices, and then reports
//! to the registry, which also sweeps over the exchanges. A change that arrives during a sweep waits
//! for the next one.

use super::cost;
use super::policy::{Matcher, StoredPolicy};
use super::table::Table;
use crate::context::Context;
use crate::mail::{DefinitionsMail, REGISTRY, Service};
use crate::storage::Due;
use crate::topology::Topology;
use bytes::Bytes;
use packhorse_catalog::{Kind, Mode};
use packhorse_model::QueueId;
use packhorse_regex::Regex;
use std::ops::Bound;
use std::sync::Arc;

/// How long a sweep may delay the acknowledgement of a change in a cluster. It is well below a
/// node's lease, which would run out otherwise.
const MAX_HOLD_MS: u64 = 1_000;

/// The tokens of two timers of the service for definitions, which counts its others up from 0.
const SLICE_TIMER: u64 = u64::MAX;
const HOLD_TIMER: u64 = u64::MAX - 1;

/// The changes that one sweep puts in force.
#[derive(Debug, Default)]
struct Changes {
    /// The number of [`DefinitionsMail::PoliciesChanged`].
    count: u32,
    /// The old and new policies that name dead-letter or expiry queues.
    with_targets: Vec<Arc<StoredPolicy>>,
}

/// The last thing that a sweep has visited.
#[derive(Debug)]
enum Position {
    Queues(Bound<QueueId>),
    Exchanges(Option<Arc<str>>),
}

#[derive(Debug, Default)]
pub(super) struct Sweeps {
    running: Option<(Position, Changes)>,
    next: Option<Changes>,
    /// The new expressions. A single visit would otherwise compile them all.
    uncompiled: Vec<Regex>,
    /// Registry only: the reports that are still to come, one per change and shard.
    unreported: u32,
    /// Registry only: the replies that wait for those reports.
    replies: Vec<Due>,
    /// Registry only: the catalog does not count the changes as in force yet.
    holds_catalog: bool,
}

impl Sweeps {
    /// Leaves added or removed policies to the next sweep.
    fn note_changed(&mut self, policies: Vec<Arc<StoredPolicy>>) {
        for policy in policies {
            let next = self.next.get_or_insert_default();
            if !policy.targets.is_empty() {
                next.with_targets.push(policy);
            }
        }
    }

    fn note_uncompiled(&mut self, policy: &StoredPolicy) {
        if let Matcher::Regex(regex) = &policy.matcher {
            self.uncompiled.push(regex.clone());
        }
    }

    fn release_hold(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.holds_catalog) {
            cx.catalog.release();
            cx.set_timer(Service::Definitions, HOLD_TIMER, None);
        }
    }

    /// Sends the replies, unless a shard has yet to report.
    fn answer(&mut self, cx: &mut Context) {
        if self.unreported > 0 {
            return;
        }

        self.release_hold(cx);
        for reply in self.replies.drain(..) {
            reply.send(&mut cx.outbox);
        }
    }
}

impl Topology {
    /// Registry only: gives the catalog's policies to all shards, if the one named `key` has changed.
    ///
    /// All changes go together, because a node that catches up learns of them in the order of their
    /// names. One at a time, a limit could apply before the policy that exempts a queue from it.
    pub(in crate::topology) fn share_policies(&mut self, cx: &mut Context, key: &str) {
        let table = &self.policies.stored.table;
        if table.value(key) == cx.catalog.value(Kind::Policy, key) {
            return;
        }

        let changes = differences(cx, table);
        for (key, value) in &changes {
            if value.is_none()
                && let Some(policy) = table.get(key)
            {
                cx.outbox.info(format!("{} deleted", policy.id));
            }
        }

        let sweeps = &mut self.policies.stored.sweeps;
        sweeps.unreported += u32::from(cx.config.shards);
        if cx.mode() != Mode::Single && !sweeps.holds_catalog {
            sweeps.holds_catalog = true;
            let until_ms = cx.now.mono_ms() + MAX_HOLD_MS;
            cx.set_timer(Service::Definitions, HOLD_TIMER, Some(until_ms));
            cx.catalog.hold();
        }

        for (key, value) in changes {
            self.set_stored_policy(&key, value);
            if let Some(policy) = self.policies.stored.table.get(&key) {
                cx.outbox.info(format!("{} set", policy.id));
            }
        }

        self.sharing.has_changes = true;
        cx.outbox
            .send_to_others(|| DefinitionsMail::PoliciesChanged.into());
        self.schedule_sweep(cx);
    }

    /// Handles [`DefinitionsMail::PoliciesChanged`].
    pub fn schedule_sweep(&mut self, cx: &mut Context) {
        self.policies
            .stored
            .sweeps
            .next
            .get_or_insert_default()
            .count += 1;
        schedule_slice(cx);
    }

    /// Handles [`DefinitionsMail::PoliciesInForce`].
    pub fn on_policies_in_force(&mut self, cx: &mut Context, count: u32) {
        let sweeps = &mut self.policies.stored.sweeps;
        sweeps.unreported -= count;
        sweeps.answer(cx);
    }

    /// Handles [`DefinitionsMail::WhenPoliciesInForce`].
    pub fn await_policies(&mut self, cx: &mut Context, reply: Due) {
        let sweeps = &mut self.policies.stored.sweeps;
        sweeps.replies.push(reply);
        sweeps.answer(cx);
    }

    /// Changes this shard's table of policies, and schedules a sweep.
    pub(in crate::topology) fn set_stored_policy(&mut self, key: &str, value: Option<Bytes>) {
        let stored = &mut self.policies.stored;
        let changed = stored.table.set(key, value);
        stored.sweeps.note_changed(changed);

        if let Some(policy) = stored.table.get(key) {
            stored.sweeps.note_uncompiled(policy);
        }
    }

    pub(in crate::topology) fn policy_table(&self) -> &Table {
        &self.policies.stored.table
    }

    /// Replaces this shard's table of policies by that of the registry.
    pub(in crate::topology) fn adopt_policies(&mut self, table: &Table) {
        let stored = &mut self.policies.stored;
        let added = table.missing_from(&stored.table);
        let removed = stored.table.missing_from(table);
        stored.table = table.clone();

        for policy in &added {
            stored.sweeps.note_uncompiled(policy);
        }
        stored.sweeps.note_changed(removed);
        stored.sweeps.note_changed(added);
    }

    /// Puts the recovered policies in force. None applies before, because one that is recovered
    /// early might apply where a later one outranks it.
    pub fn finish_policy_recovery(&mut self, cx: &mut Context) {
        self.policies.stored.is_recovered = true;
        while self.is_sweeping() {
            self.continue_sweep(cx);
        }
    }

    pub(in crate::topology) fn is_sweeping(&self) -> bool {
        self.policies.stored.sweeps.running.is_some() || self.policies.stored.sweeps.next.is_some()
    }

    /// Returns whether a timer of the service for definitions is for [`Topology::on_policy_timer`].
    pub fn is_policy_timer(token: u64) -> bool {
        matches!(token, SLICE_TIMER | HOLD_TIMER)
    }

    /// Runs the next slice of a sweep, or ends the hold on the catalog.
    pub fn on_policy_timer(&mut self, cx: &mut Context, token: u64) {
        if token == HOLD_TIMER {
            return self.policies.stored.sweeps.release_hold(cx);
        }

        if self.is_sweeping() {
            self.continue_sweep(cx);
        }
        if self.is_sweeping() {
            schedule_slice(cx);
        }
        self.continue_restoring(cx);
        self.follow_read_lease(cx);
    }

    fn continue_sweep(&mut self, cx: &mut Context) {
        let sweeps = &mut self.policies.stored.sweeps;
        let (mut position, changes) = sweeps.running.take().unwrap_or_else(|| {
            let changes = sweeps.next.take().unwrap_or_default();
            (Position::Queues(Bound::Unbounded), changes)
        });

        let mut cost = 0;
        while cost < cost::SLICE {
            if let Some(regex) = self.policies.stored.sweeps.uncompiled.pop() {
                regex.compile();
                cost += cost::COMPILATION;
                continue;
            }

            cost += cost::VISIT;
            position = match position {
                Position::Queues(after) => match self.next_queue(after) {
                    Some(id) => {
                        cost += self.visit_queue(cx, id, &changes);
                        Position::Queues(Bound::Excluded(id))
                    }
                    None if self.follows_registry() => return report(cx, &changes),
                    None => Position::Exchanges(None),
                },
                Position::Exchanges(after) => {
                    let next = self.exchanges.all().iter_after(after.as_deref()).next();
                    let Some(name) = next.map(|(name, _)| name.clone()) else {
                        return report(cx, &changes);
                    };
                    cost += self.select_for_exchange(&name);
                    Position::Exchanges(Some(name))
                }
            };
        }
        self.policies.stored.sweeps.running = Some((position, changes));
    }

    /// Updates a queue's settings and its role as a dead-letter queue. Returns the cost.
    fn visit_queue(&mut self, cx: &mut Context, id: QueueId, changes: &Changes) -> usize {
        let before = self.policies.stored.serials_of(id);
        let mut cost = self.select_for_queue(id);
        if self.policies.stored.serials_of(id) != before {
            self.on_policies_changed(cx, id);
            cost += cost::REFRESH;
        }

        if cx.owns(id)
            && let Some(queue) = self.directory.by_id(id)
        {
            let name = queue.name.as_str();
            let address = self
                .letter_address_of(&queue.name)
                .map(|address| address.as_str());
            let is_named = |policy: &Arc<StoredPolicy>| {
                let is_target =
                    |name: &str| policy.has_shared_target(name) || policy.source_of(name).is_some();
                is_target(name) || address.is_some_and(is_target)
            };
            if changes.with_targets.iter().any(is_named) {
                self.update_dead_letter_role(cx, name);
            }
            for policy in &changes.with_targets {
                cost += policy.match_cost();
            }
        }
        cost
    }
}

/// Returns the records that differ between the catalog and `table`, with `None` for a deleted one.
/// Both are ordered by name, so one pass is enough.
fn differences(cx: &Context, table: &Table) -> Vec<(String, Option<Bytes>)> {
    let mut changes = Vec::new();
    let mut known = table.records().peekable();

    for (key, record) in cx.catalog.state().list(Kind::Policy, "") {
        while let Some((deleted, _)) = known.next_if(|(other, _)| *other < key) {
            changes.push((deleted.to_owned(), None));
        }

        let old = known.next_if(|(other, _)| *other == key);
        if old.is_none_or(|(_, value)| *value != record.value) {
            changes.push((key.to_owned(), Some(record.value.clone())));
        }
    }

    changes.extend(known.map(|(deleted, _)| (deleted.to_owned(), None)));
    changes
}

/// Asks for the next slice of work. Timers fire once per turn.
pub(in crate::topology) fn schedule_slice(cx: &mut Context) {
    cx.set_timer(Service::Definitions, SLICE_TIMER, Some(0));
}

/// Tells the registry that a sweep has ended.
fn report(cx: &mut Context, changes: &Changes) {
    // The sweep after recovery puts no change in force.
    if changes.count > 0 {
        cx.outbox.send(
            REGISTRY,
            DefinitionsMail::PoliciesInForce(changes.count).into(),
        );
    }
}
