//! Connections between brokers: dialing, partitions, the timing of faults, and what happens to them at the end of a
//! world.

use super::World;
use crate::client::Stage;
use crate::host::Host;
use crate::net::{Remote, Way};
use crate::plan::{Fault, address_of};
use packhorse_broker::{HostPort, Input};
use packhorse_model::ShardId;
use std::collections::BTreeSet;

/// Which brokers cannot reach each other.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    /// Holds both orders of each pair.
    pairs: BTreeSet<(usize, usize)>,
    /// No broker reaches any other.
    pub(super) isolated: bool,
}

/// Interval at which a fault polls for a transfer between brokers, and the maximum number of polls.
pub(super) const AIM_EVERY_US: u64 = 150;
const AIM_ATTEMPTS: u32 = 500;

/// The next fault's wait for a transfer.
#[derive(Debug, Default)]
pub(super) struct Aim {
    attempts: u32,
    /// The moving messages of each running broker at the previous attempt.
    moving: Vec<Option<u64>>,
}

impl Aim {
    /// Delays most faults until messages leave some broker, because a transfer is too short to be hit by chance.
    /// Returns the fault when it is due, often redirected to that broker.
    pub(super) fn poll(&mut self, fault: Fault, hosts: &[Host]) -> Option<Fault> {
        if fault.seed.is_multiple_of(5) || self.attempts >= AIM_ATTEMPTS {
            return Some(fault);
        }
        self.attempts += 1;

        let moving = hosts.iter().map(|host| {
            let node = &host.process.as_ref()?.node;
            Some(
                (0..host.setup.shards)
                    .map(|shard| node.shard(ShardId(shard)).totals().moving)
                    .sum(),
            )
        });

        let before = std::mem::replace(&mut self.moving, moving.collect());
        let source = before
            .iter()
            .zip(&self.moving)
            .position(|(before, now)| before.is_some() && now > before)?;
        self.attempts = AIM_ATTEMPTS;
        Some(if fault.seed.is_multiple_of(3) {
            fault
        } else {
            Fault {
                host: source,
                ..fault
            }
        })
    }
}

impl World {
    /// Connects a broker to another, or reports the failure in its next turn.
    pub(super) fn dial(&mut self, host: usize, shard: ShardId, token: u64, address: &HostPort) {
        let is_reachable = |peer: &usize| {
            let listens = self.hosts[*peer]
                .process
                .as_ref()
                .is_some_and(|process| process.stopping.is_none());
            let have_joined = [host, *peer]
                .iter()
                .all(|end| self.hosts[*end].setup.joins_at_us <= self.now_us);
            listens
                && have_joined
                && !self.partitions.isolated
                && !self.partitions.pairs.contains(&(host, *peer))
        };

        let Some(peer) = (0..self.hosts.len())
            .find(|peer| address_of(*peer) == *address)
            .filter(is_reachable)
        else {
            if let Some(process) = &mut self.hosts[host].process {
                process.shell_inputs.push((
                    shard,
                    Input::ConnectFailed {
                        token,
                        error: "connection refused".into(),
                    },
                ));
            }
            return self.want_turn(host, 200);
        };

        let peer_shard = self.draw.below(usize::from(self.hosts[peer].setup.shards)) as u16;
        let dialer = (host, shard.0, self.hosts[host].starts);
        let listener = (peer, peer_shard, self.hosts[peer].starts);
        for stream in self.net.open_between(token, dialer, listener) {
            let host = self.net.get(stream).host;
            if let Some(process) = &mut self.hosts[host].process {
                process.ready.push(stream);
            }
            self.want_turn(host, 100);
        }
    }

    /// Discards the bytes in transit on a stream, and closes it at both ends.
    pub(super) fn cut(&mut self, stream: usize) {
        let [to_broker, to_client] = self.net.cut(self.now_us, stream);
        self.arm_net(to_broker, stream, Way::ToBroker);
        self.arm_net(to_client, stream, Way::ToClient);
    }

    /// Refuses new connections between two brokers, and leaves the present ones alone.
    pub(super) fn refuse_dials(&mut self, a: usize, b: usize) {
        self.partitions.pairs.extend([(a, b), (b, a)]);
    }

    /// Cuts the connections between two brokers and refuses new ones, or allows them again.
    pub(super) fn set_partition(&mut self, a: usize, b: usize, apart: bool) {
        for (host, peer) in [(a, b), (b, a)] {
            if apart {
                self.partitions.pairs.insert((host, peer));
                let streams = self
                    .net
                    .peer_streams(host)
                    .into_iter()
                    .filter(|(_, other)| *other == peer);
                for (stream, _) in streams {
                    self.cut(stream);
                }
            } else {
                self.partitions.pairs.remove(&(host, peer));
            }
        }
    }

    /// Separates all brokers once the clients are gone and nothing is moving, so that each can be inspected at rest.
    /// Reconnects them if a message left at the last moment. Returns whether they are separated and have dropped their
    /// connections.
    pub(super) fn isolate(&mut self) -> bool {
        let hosts = 0..self.hosts.len();
        let is_at_rest = self.people.iter().all(|person| person.stage == Stage::Gone)
            && hosts.clone().all(|host| {
                self.reports(host)
                    .iter()
                    .all(|report| report.totals.moving == 0)
            });

        let streams: Vec<_> = hosts.flat_map(|host| self.net.peer_streams(host)).collect();
        if is_at_rest && !self.partitions.isolated {
            for (stream, _) in streams.iter() {
                self.cut(*stream);
            }
        }

        self.partitions.isolated = is_at_rest;
        is_at_rest && streams.is_empty()
    }

    /// Wakes the sender of a stream after the broker has read from it.
    pub(super) fn wake_sender(&mut self, stream: usize) {
        match self.net.get(stream).remote {
            Remote::Client(client) => self.wake_client(client),
            Remote::Broker { twin, .. } => self.resume_writing(twin),
        }
    }

    /// Resumes a broker's output on a stream that has buffer space again.
    pub(super) fn resume_writing(&mut self, stream: usize) {
        let host = self.net.get(stream).host;
        let shard = self.net.get(stream).shard;
        if self.hosts[host].is_running() {
            self.write(host, ShardId(shard), stream);
        } else if let Some(process) = &mut self.hosts[host].process {
            process.unwritten.push(stream);
        }
    }
}
