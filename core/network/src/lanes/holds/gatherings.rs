//! The commands that want a queue gathered at its home, and their answers.
//!
//! A gathering lasts until its command ends it. It has a lease, because the node of that command
//! can fail, and the home lends nothing meanwhile.

use crate::lanes::{Env, Gathered, Host, Lanes, node_name};
use packhorse_engine::command::{MessageReply, Placement, Reply};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{CommandStep, HomeTenure, REGISTRY};
use packhorse_engine::queues::needs_home;
use packhorse_model::QueueId;

/// How long a command waits for the messages. Other nodes wait longer for its answer.
const TIMEOUT_MS: u64 = 4_000;
const LEASE_MS: u64 = 10_000;

#[derive(Debug)]
struct Gathering {
    queue: QueueId,
    id: u64,
    /// In monotonic milliseconds.
    began_ms: u64,
    /// The command, until it has its answer.
    command: Option<u64>,
    only_counts: bool,
}

/// The gatherings of this shard's queues.
#[derive(Debug, Default)]
pub(super) struct Gatherings(Vec<Gathering>);

impl Env<'_> {
    /// Returns whether a command wants the queue gathered. If so, the queue is visited when the
    /// lease ends.
    pub(in crate::lanes) fn is_gathering(&mut self) -> bool {
        let gatherings = self.shared.holds.gatherings.0.iter();
        let began_ms = gatherings
            .filter(|gathering| gathering.queue == self.id)
            .map(|gathering| gathering.began_ms)
            .max();
        began_ms.is_some_and(|began_ms| !self.has_reached(began_ms + LEASE_MS))
    }

    /// Returns whether a command needs the queue's messages to stay at the home.
    pub(in crate::lanes) fn is_lending_stopped(&self) -> bool {
        let mut gatherings = self.shared.holds.gatherings.0.iter();
        gatherings.any(|gathering| gathering.queue == self.id && !gathering.only_counts)
    }

    /// Returns where the catalog places the queue.
    fn placement(&self) -> Placement {
        let cx = &*self.cx;
        let Some(queue) = self.queue() else {
            return Placement::Homeless;
        };

        // The record of a node that has left the cluster lasts until the queue's next use.
        if let Some(home) = self.home_record()
            && (home.node == cx.storage.broker_id() || cx.members.others.contains_key(&home.node))
        {
            return Placement::Named {
                home: home.node,
                is_leased: home.tenure != HomeTenure::Fixed && cx.is_current(),
            };
        }

        // A node that is not current may have missed the choice of a home.
        let is_unused = needs_home(cx, queue) && cx.is_current();
        if is_unused || self.queues.is_exclusive(self.id) || self.id.is_transient() {
            Placement::Homeless
        } else {
            Placement::Spread
        }
    }
}

impl Lanes {
    /// Answers a command at once, unless this node is the queue's home and must gather it first.
    pub(in crate::lanes) fn on_gather(
        &mut self,
        host: &mut Host<'_>,
        command: u64,
        queue: QueueId,
        id: u64,
        only_counts: bool,
    ) {
        self.end_gathering(host.cx, queue, id);

        let env = Env {
            id: queue,
            cx: host.cx,
            topology: host.topology,
            queues: host.queues,
            shared: &mut self.shared,
        };
        match env.placement() {
            Placement::Named { home, .. } if home == host.cx.storage.broker_id() => {}
            placement => return answer(host.cx, command, placement),
        }

        self.shared.holds.gatherings.0.push(Gathering {
            queue,
            id,
            began_ms: host.cx.now.mono_ms(),
            command: Some(command),
            only_counts,
        });
        self.at(host, queue, |queue_lanes, _| queue_lanes.begin_gathering());
    }

    pub(in crate::lanes) fn end_gathering(&mut self, cx: &mut Context, queue: QueueId, id: u64) {
        let is_meant = |gathering: &mut Gathering| gathering.queue == queue && gathering.id == id;
        for gathering in self.shared.holds.gatherings.0.extract_if(.., is_meant) {
            self.shared.visit_schedule.push(queue);
            if let Some(command) = gathering.command {
                answer(cx, command, Placement::Incomplete { borrower: None });
            }
        }
    }

    /// Answers the commands that wait for a queue, and drops its gatherings that have failed or
    /// outlived their lease. Runs after each visit of a queue.
    pub(in crate::lanes) fn on_gathered(&mut self, cx: &mut Context, queue: QueueId) {
        let gatherings = &mut self.shared.holds.gatherings.0;
        if !gatherings.iter().any(|gathering| gathering.queue == queue) {
            return;
        }

        let state = match self.by_queue.get(&queue) {
            Some(queue_lanes) => queue_lanes.gathered(cx),
            None => Gathered::NotHome,
        };
        let now_ms = cx.now.mono_ms();
        let schedule = &mut self.shared.visit_schedule;

        gatherings.retain_mut(|gathering| {
            if gathering.queue != queue {
                return true;
            }
            let Some(command) = gathering.command else {
                return now_ms < gathering.began_ms + LEASE_MS;
            };

            let deadline_ms = gathering.began_ms + TIMEOUT_MS;
            let placement = match state {
                Gathered::Pending if now_ms < deadline_ms => {
                    schedule.push_at(queue, deadline_ms);
                    return true;
                }
                Gathered::Pending => Placement::Incomplete { borrower: None },
                Gathered::Missing(node) => Placement::Incomplete {
                    borrower: Some(node),
                },
                Gathered::NotHome => Placement::Named {
                    home: cx.storage.broker_id(),
                    is_leased: false,
                },
                Gathered::Done => Placement::Gathered,
            };
            answer(cx, command, placement);
            gathering.command = None;

            if placement != Placement::Gathered {
                schedule.push(queue);
            }
            placement == Placement::Gathered
        });
    }
}

fn answer(cx: &mut Context, command: u64, placement: Placement) {
    let node = match placement {
        Placement::Named { home, .. } => Some(home),
        Placement::Incomplete { borrower } => borrower,
        Placement::Spread | Placement::Homeless | Placement::Gathered => None,
    };
    let node = node.map(|node| node_name(cx, node));

    let reply = Reply::Messages(MessageReply::Placement { placement, node });
    cx.outbox
        .send(REGISTRY, CommandStep::Reply(reply).of(command));
}
