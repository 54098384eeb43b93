//! Scripts with several brokers. Operations that name no broker apply to the one that [`Script::at`] has selected.

use super::{Script, Who};
use crate::draw::Draw;
use crate::host::{NodeSetup, Setup};
use crate::net::Way;
use crate::seam::Death;
use packhorse_broker::{Command, NetworkCommand, NetworkReply, Reply};
use packhorse_journal::sim::SimDisk;

/// Bytes from a broker to a peer or a client that are held back.
#[derive(Debug)]
pub struct Held(Vec<usize>);

impl Script {
    /// Starts several brokers, and selects the first. A queue whose name begins with `net.` is judged as one queue over
    /// all of them.
    pub fn network(seed: u64, shards: u16, queues: &[&str], nodes: &[NodeSetup]) -> Script {
        let mut draw = Draw::new(seed, 2);
        let setups = nodes.iter().map(|node| {
            let drawn = Setup::draw(&mut draw, shards);
            Setup {
                node: node.clone(),
                memory_bytes: node.memory_bytes.unwrap_or(drawn.memory_bytes),
                ..drawn
            }
        });
        Script::start_brokers(seed, shards, queues, setups.collect())
    }

    /// Selects a broker.
    pub fn at(&mut self, host: usize) -> &mut Script {
        self.host = host;
        self
    }

    /// Returns the virtual time in microseconds.
    pub fn now_us(&self) -> u64 {
        self.world.now_us
    }

    /// Returns the number of turns that all brokers have taken for input or timers.
    pub fn turns(&self) -> u64 {
        self.world.turns
    }

    /// Gives all connections a constant latency, so that the durations of two runs can be compared.
    pub fn fix_latency(&mut self, us: u64) {
        self.world.net.fixed_latency_us = Some(us);
    }

    /// Runs an admin command on bridges, lanes or the cluster.
    ///
    /// # Panics
    /// If it is refused or not answered.
    pub fn network_command(&mut self, command: NetworkCommand) -> NetworkReply {
        match self.operate(Command::Network(command)) {
            Some(Reply::Network(reply)) => reply,
            other => self.fail(&format!("a network command is answered with {other:?}")),
        }
    }

    /// Cuts the connections between two brokers, and refuses new ones until [`Script::reconnect`].
    pub fn partition(&mut self, a: usize, b: usize) {
        self.world.set_partition(a, b, true);
    }

    /// Ends a partition.
    pub fn reconnect(&mut self, a: usize, b: usize) {
        self.world.set_partition(a, b, false);
    }

    /// Like [`Script::partition`], but the present connections fall silent instead of ending.
    pub fn partition_silently(&mut self, a: usize, b: usize) -> Held {
        self.world.refuse_dials(a, b);
        Held([self.pause_streams(a, b), self.pause_streams(b, a)].concat())
    }

    /// Holds back what one broker sends to another on their present connections.
    pub fn hold(&mut self, from: usize, to: usize) -> Held {
        let streams = self.pause_streams(from, to);
        assert!(
            !streams.is_empty(),
            "broker {from} is not connected to broker {to}"
        );
        Held(streams)
    }

    fn pause_streams(&mut self, from: usize, to: usize) -> Vec<usize> {
        let mut paused = Vec::new();
        for (stream, peer) in self.world.net.peer_streams(from) {
            if peer == to {
                self.world.net.pause(stream, Way::ToClient, true);
                paused.push(stream);
            }
        }
        paused
    }

    /// Holds back what the broker sends to a client.
    ///
    /// # Panics
    /// If the client is not connected.
    pub fn hold_client(&mut self, who: Who) -> Held {
        let stream = self.world.people[who.0]
            .stream
            .expect("the client is connected");
        self.world.net.pause(stream, Way::ToClient, true);
        Held(vec![stream])
    }

    /// Ends the held connections for their sender only.
    pub fn reset_sender(&mut self, held: &Held) {
        for &stream in &held.0 {
            let at = self.world.net.end(self.world.now_us, stream, Way::ToBroker);
            self.world.arm_net(at, stream, Way::ToBroker);
        }
    }

    /// Delivers what was held back.
    pub fn release(&mut self, held: Held) {
        for stream in held.0 {
            self.world.net.pause(stream, Way::ToClient, false);
            self.world
                .arm_net(Some(self.world.now_us), stream, Way::ToClient);
        }
    }

    /// Waits for the selected broker's next connection to a peer, and answers it with these bytes in the peer's place.
    pub fn impersonate_peer(&mut self, bytes: &[u8], then_close: bool) {
        let known = self.world.net.count();
        let newest = |script: &Script| {
            script
                .world
                .net
                .peer_streams(script.host)
                .pop()
                .filter(|(stream, _)| *stream >= known)
        };
        self.until("the broker dials", |script| newest(script).is_some());

        let (stream, _) = newest(self).expect("it has dialed");
        let net = &mut self.world.net;
        let now_us = self.world.now_us;
        let sent = net.send(now_us, stream, Way::ToBroker, bytes.to_vec());
        let ended = if then_close {
            net.end(now_us, stream, Way::ToBroker)
        } else {
            None
        };
        net.vanish(stream, Way::ToClient, false);
        self.world.arm_net(sent.or(ended), stream, Way::ToBroker);
    }

    /// Begins a graceful shutdown of one shard of the selected broker, and of the others a little later, as threads
    /// may.
    pub fn stop_from(&mut self, first: u16) {
        let first = first % self.shards;
        self.world.stop_shards(self.host, [first]);
        self.wait(20_000);
        self.world
            .stop_shards(self.host, (0..self.shards).filter(|shard| *shard != first));
    }

    /// Restarts the selected broker on another data directory.
    pub fn replace_disk(&mut self, disk: SimDisk) {
        self.kill(Death::Kill);
        self.world.hosts[self.host].disk = Some(disk);
        self.until("the broker runs", |script| script.machine().is_running());
    }
}
