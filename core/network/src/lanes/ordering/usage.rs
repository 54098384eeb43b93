//! Makes a queue's limits count its messages on all nodes.
//!
//! The home adds what it has lent, and decides. The other nodes add what the home has, so that their
//! producers' credit and transactions stop when the queue is full.

use super::Visit;
use packhorse_lane::wire::{Frame, Usage};
use packhorse_model::BrokerId;
use packhorse_queue::{Borrowed, Queue};

/// The time between reports of usage that changes little.
const MINOR_CHANGE_MS: u64 = 50;

/// Returns whether a change is below an eighth of the queue's free capacity.
fn is_minor_change(queue: &Queue, before: Usage, after: Usage) -> bool {
    let (free_messages, free_bytes) = queue.capacity().free_capacity();
    let is_minor = |change: u64, free: Option<u64>| free.is_none_or(|free| change < free / 8);
    before.is_awaited == after.is_awaited
        && is_minor(before.messages.abs_diff(after.messages), free_messages)
        && is_minor(before.bytes.abs_diff(after.bytes), free_bytes)
}

impl Visit<'_, '_> {
    /// Adds what the other nodes have reported to the queue's own usage, and reports to them.
    pub(super) fn share_usage(&mut self) {
        let Some(queue) = self.env.queue() else {
            return;
        };
        let home = self.gate.home;
        let is_home = home == Some(self.env.broker());
        let is_limited = queue.capacity().limited();
        let drops_oldest = queue.capacity().drops_oldest();

        let mut elsewhere = (0, 0);
        for from in self.nodes() {
            let counts = match from.latest_report() {
                Some(report) if is_home => report.holds,
                Some(report) => report.is_home && home == Some(from.session.peer()),
                None => false,
            };
            if is_limited && counts {
                elsewhere.0 += from.reports.heard_usage.messages.min(u32::MAX.into());
                elsewhere.1 += from.reports.heard_usage.bytes.min(1 << 56);
            }
        }

        // The home counts the lent messages that it keeps by itself.
        let (lent, lent_bytes) = queue.lanes().lent();
        elsewhere.0 = elsewhere.0.saturating_sub(lent);
        elsewhere.1 = match elsewhere.0 {
            0 => 0,
            _ => elsewhere.1.saturating_sub(lent_bytes),
        };
        let downstream = queue.capacity().downstream();
        if drops_oldest {
            // Only the home drops messages, so the queue's own limits must not see the others.
            let remote_homes = self.env.queues.remote_homes_mut();
            remote_homes.set_usage_at_home(self.env.id, std::mem::take(&mut elsewhere));
        }
        if downstream != elsewhere {
            let env = &mut *self.env;
            env.queues.change(env.cx, env.id, |queue, _, _| {
                queue.capacity_mut().set_downstream(elsewhere)
            });
        }

        if is_limited && let Some(home) = home {
            for at in 0..self.queue_lanes.pairings.len() {
                self.report_usage(at, home);
            }
        }
    }

    fn report_usage(&mut self, at: usize, home: BrokerId) {
        let to = &self.queue_lanes.pairings[at];
        let Some(queue) = self.env.queue() else {
            return;
        };
        if !to.is_node() || to.latest_report().is_none() {
            return;
        }

        let (messages, bytes) = queue.capacity().usage();
        let usage = if home == self.env.broker() {
            // The peer counts what it has borrowed itself.
            let borrowed = if to.has_reported(|report| report.holds) {
                to.reports.heard_usage
            } else {
                Usage::default()
            };
            let demand =
                queue.backlog_view().local_demand() + u64::from(queue.entries().peer_credit());
            Usage {
                messages: messages.saturating_sub(borrowed.messages),
                bytes: bytes.saturating_sub(borrowed.bytes),
                is_awaited: queue.capacity().counts_only_ready() && demand > 0,
            }
        } else if home == to.session.peer() && !queue.capacity().counts_only_ready() {
            self.borrowed_usage(queue, home)
        } else {
            Usage::default()
        };

        let to = &mut self.queue_lanes.pairings[at];
        let sent = to.reports.sent_usage;
        let due_ms = to.reports.usage_sent_ms + MINOR_CHANGE_MS;
        // A node must not miss the messages that have just left it.
        let may_wait = to.remote.supply == 0 && is_minor_change(queue, sent, usage);
        if sent != usage && (!may_wait || self.env.has_reached(due_ms)) {
            to.reports.sent_usage = usage;
            to.reports.usage_sent_ms = self.env.now_ms();
            let target = to.remote_id;
            let frame = Frame::Usage { target, usage };
            self.env.shared.outlets.send(Some(to.session.id), &frame);
        }
    }

    /// Returns the usage of the messages that the home has lent, without those that it may have back.
    fn borrowed_usage(&self, queue: &Queue, home: BrokerId) -> Usage {
        let mut messages = Borrowed(queue).count(home);
        if self.gate.returning_to.contains(&home) {
            messages = messages.saturating_sub(self.queue_lanes.moving_to(home).unwrap_or(0));
        }

        let (all, all_bytes) = queue.capacity().occupancy();
        let (elsewhere, elsewhere_bytes) = queue.capacity().downstream();
        let mean_bytes = (all_bytes - elsewhere_bytes) / (all - elsewhere).max(1);
        Usage {
            messages,
            bytes: messages * mean_bytes,
            is_awaited: false,
        }
    }
}
