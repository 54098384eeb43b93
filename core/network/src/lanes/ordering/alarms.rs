//! Tells operators which queues wait for an unreachable home, former home or borrower.

use super::Role;
use super::in_transit::Targets;
use crate::lanes::{Lanes, node_name};
use packhorse_engine::command::Alarm;
use packhorse_engine::context::Context;
use packhorse_engine::queues::QueueSet;
use packhorse_model::{BrokerId, QueueName, SortedMap};

const HOME: &str = "home-unreachable";
const LOAN: &str = "order-held";

impl Lanes {
    /// Returns one alarm for each reason and node.
    pub(in crate::lanes) fn ordering_alarms(&self, cx: &Context, queues: &QueueSet) -> Vec<Alarm> {
        if cx.network.cluster.is_none() {
            return Vec::new();
        }

        // For each alarm code and node: the first queue that waits, and how many do.
        let mut waiting = SortedMap::new();
        for (id, queue_lanes) in self.by_queue.iter() {
            let Some(ordering) = &queue_lanes.ordering else {
                continue;
            };
            let Some(queue) = queues.get(*id) else {
                continue;
            };

            let mut add = |code, node: Option<BrokerId>| {
                let is_connected =
                    node.is_some_and(|node| queue_lanes.pairing_to_node(node).is_some());
                if !is_connected {
                    let (_, count) = waiting.entry((code, node)).or_insert((queue.name(), 0));
                    *count += 1;
                }
            };
            let is_used = queue.ready() > 0 || queue_lanes.activity.demand.consumers > 0;
            match ordering.role {
                Role::Follower { home, .. } => add(HOME, Some(home)),
                Role::NoHome
                    if ordering.was_homed && is_used && !self.shared.homes.can_change(cx) =>
                {
                    add(HOME, None)
                }
                Role::NoHome => {}
                _ if ordering.awaits_log(cx) && !self.shared.homes.can_change(cx) => {
                    add(HOME, None)
                }
                _ if queue.ready() == 0 => {}
                Role::Home(_) | Role::Yielded => {
                    for node in ordering.loans.open() {
                        add(LOAN, Some(node));
                    }
                }
            }

            if queue.ready() > 0
                && let Some(targets) = Targets::of(&ordering.role, &ordering.loans)
            {
                for node in queue_lanes.former_targets(cx, queue, targets) {
                    add(LOAN, Some(node));
                }
            }
        }

        waiting
            .into_iter()
            .map(|((code, node), (name, count))| alarm(cx, code, node, name, count))
            .collect()
    }
}

/// Builds the alarm for `count` queues that wait for `node`. `name` is the first of them.
fn alarm(
    cx: &Context,
    code: &'static str,
    node: Option<BrokerId>,
    name: &QueueName,
    count: usize,
) -> Alarm {
    let others = if count > 1 {
        format!(" and of {} more", count - 1)
    } else {
        String::new()
    };
    let why = match node.map(|node| node_name(cx, node)) {
        Some(node) if code == HOME => {
            format!("their home, node \"{node}\", is not connected")
        }
        Some(node) => {
            format!("their order depends on node \"{node}\", which is not connected")
        }
        None => "choosing their home needs a node that is unreachable".into(),
    };

    let advice = "reconnect it, or run `packhorse cluster abandon-peer` if it is lost";
    Alarm {
        code,
        text: format!("messages of queue \"{name}\"{others} are held because {why}; {advice}"),
    }
}
