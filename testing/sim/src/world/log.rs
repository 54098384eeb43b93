//! Connects the brokers to the model of their cluster's log.

use super::World;
use packhorse_broker::{Input, Mail};
use packhorse_catalog::model::{Behavior, ModelLog};
use packhorse_model::ShardId;

const REGISTRY: ShardId = ShardId(0);

/// Returns a log that is a little slow and unreliable. Its outages follow from those of the hosts and the network.
pub(super) fn model(seed: u64) -> ModelLog {
    let behavior = Behavior {
        max_delay_ms: 2,
        election_ms: 200,
        loss_percent: 1,
        repeat_percent: 5,
        ..Behavior::default()
    };
    ModelLog::new(behavior, seed)
}

impl World {
    /// After a broker's turn, gives its requests to the log, and the log's events to its next turn.
    pub(super) fn exchange_with_log(&mut self, host: usize) {
        if self.hosts[host].setup.node.network.cluster.is_none() {
            return;
        }
        self.log.cut_off = (0..self.hosts.len())
            .filter(|other| !self.hosts[*other].is_running())
            .collect();
        let Some(process) = &mut self.hosts[host].process else {
            return;
        };

        let now_ms = self.now_us / 1000;
        for request in process.node.shard_mut(REGISTRY).take_log_requests() {
            self.log.request(host, request, now_ms);
        }
        for event in self.log.poll(host, now_ms) {
            process
                .shell_inputs
                .push((REGISTRY, Input::Mail(Mail::log(event))));
        }
        if !process.shell_inputs.is_empty() {
            self.want_turn(host, 20);
        }

        for other in 0..self.hosts.len() {
            if let Some(at_ms) = self.log.next_deadline(other)
                && self.hosts[other].is_running()
            {
                self.want_turn(other, (at_ms * 1000).saturating_sub(self.now_us).max(20));
            }
        }
    }
}
