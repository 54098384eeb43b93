//! Removes a node from the cluster while faults go on, and lets a new node with an empty disk join in its place.

use super::{Request, World, disconnect, is_meshed, query};
use crate::plan::address_of;
use packhorse_broker::{Command, NetworkCommand, NetworkReply, RefusalKind, Reply};
use packhorse_journal::sim::SimDisk;
use std::task::Poll;

#[derive(Debug)]
enum Step {
    /// An operator begins only when all nodes are connected.
    Waiting,
    /// `cluster remove` is repeated on random nodes.
    Removing(Option<Request>),
    /// `cluster drain`, which `abandon-peer` follows.
    Draining,
    /// The node at this distance from the removed one is told to forget it.
    Forgetting(usize, Option<Request>),
}

/// The replacement of one node.
#[derive(Debug)]
pub(super) struct Replacement {
    host: usize,
    step: Step,
}

impl Replacement {
    pub(super) fn new(host: usize) -> Replacement {
        Replacement {
            host,
            step: Step::Waiting,
        }
    }

    /// Returns whether the node has been taken out of the load balancer.
    pub(super) fn excludes(&self, host: usize) -> bool {
        host == self.host && !matches!(self.step, Step::Waiting)
    }

    /// Takes the next step. Returns whether the new node is starting.
    pub(super) fn advance(&mut self, world: &mut World) -> bool {
        let host = self.host;
        let count = world.hosts.len();
        match &self.step {
            Step::Waiting
                if world.hosts[count - 1].setup.joins_at_us <= world.now_us && is_meshed(world) =>
            {
                world.note(|_| format!("node {host} is being drained"));
                world.record_fault("replacement", host, true);
                self.step = if world.draw.chance(70) {
                    Step::Removing(None)
                } else {
                    disconnect(world, |person| person.host == host);
                    Step::Draining
                };
            }
            Step::Removing(None) => {
                let command =
                    Command::Network(NetworkCommand::RemoveNode(world.hosts[host].name.clone()));
                let asked = world.draw.below(count);
                self.step = Step::Removing(Some(Request::send(world, asked, command)));
            }
            Step::Removing(Some(request)) => match request.poll(world) {
                Poll::Pending => {}
                Poll::Ready(Some(Reply::Network(NetworkReply::Removal { obstacle: None }))) => {
                    retire(world, host);
                    self.step = Step::Forgetting(count, None);
                }
                Poll::Ready(_) => self.step = Step::Removing(None),
            },
            Step::Draining if drain(world, host) => {
                retire(world, host);
                self.step = Step::Forgetting(1, None);
            }
            Step::Forgetting(distance, None) if *distance == count => {
                world.record_fault("replacement", host, false);
                world.start_in(host, 1_000);
                return true;
            }
            Step::Forgetting(distance, None) => {
                let command =
                    Command::Network(NetworkCommand::AbandonPeer(world.hosts[host].name.clone()));
                self.step = Step::Forgetting(
                    *distance,
                    Some(Request::send(world, (host + distance) % count, command)),
                );
            }
            Step::Forgetting(distance, Some(request)) => {
                let is_done = match request.poll(world) {
                    Poll::Pending => return false,
                    Poll::Ready(Some(Reply::Refused(refusal))) => {
                        refusal.kind == RefusalKind::NotFound
                    }
                    Poll::Ready(reply) => reply.is_some(),
                };
                self.step = Step::Forgetting(distance + usize::from(is_done), None);
            }
            Step::Waiting | Step::Draining => {}
        }
        false
    }
}

/// Ends a node for good, and prepares its machine for a new one.
fn retire(world: &mut World, host: usize) {
    let count = world.hosts.len();
    world.note(|_| format!("node {host} is drained and loses its disk"));
    world.die(host, crate::seam::Death::Kill);
    let machine = &mut world.hosts[host];
    machine.starts_at = None;
    machine.disk = Some(SimDisk::new(world.draw.number()));

    let seeds: Vec<_> = (0..count)
        .filter(|other| *other != host)
        .map(address_of)
        .collect();
    if let Some(cluster) = &mut machine.setup.node.network.cluster {
        cluster.seeds.clone_from(&seeds);
    }
}

/// Asks for a drain, which a restart may have ended, and returns whether it is complete.
fn drain(world: &mut World, host: usize) -> bool {
    let reply = query(
        world,
        host,
        Command::Network(NetworkCommand::ClusterDrain(true)),
    );
    matches!(reply, Some(Reply::Network(NetworkReply::Cluster(report))) if report.drained)
}
