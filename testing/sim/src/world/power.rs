//! Terminates and starts brokers: kills, power loss, store failures and graceful shutdowns. Also decides whether an
//! exit or a refused start is justified by an injected fault.

use super::{Due, World};
use crate::fault::Kind;
use crate::host::Startup;
use crate::net::Way;
use crate::seam::Death;
use crate::verdict::Breach;
use packhorse_broker::Input;
use packhorse_history::BrokerChange;
use packhorse_journal::JournalError;
use packhorse_journal::sim::{CrashMode, SimDisk};
use packhorse_model::ShardId;

/// How a process is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// `kill -9`, or the process exits. The machine stays up and closes the process's connections.
    Process(CrashMode),
    /// The machine loses power.
    Power(CrashMode),
}

impl World {
    /// Terminates a broker, applies `damage` to its disk and schedules a restart. Returns false if it was already down.
    pub(super) fn end(&mut self, host: usize, end: End, damage: impl FnOnce(&mut SimDisk)) -> bool {
        if !self.hosts[host].is_up() {
            return false;
        }
        self.history().end(host, BrokerChange::Kill);
        self.terminate(host, end);
        self.hosts[host].with_disk(damage);
        let wait = self.draw.range(2_000, 80_000);
        self.start_in(host, wait);
        true
    }

    /// Terminates a broker as a script has requested.
    pub(super) fn die(&mut self, host: usize, death: Death) {
        let end = match death {
            Death::Kill => End::Process(CrashMode::Kill),
            Death::Power(mode) => End::Power(mode),
        };
        self.end(host, end, |_| {});
    }

    /// Handles a broker's exit after a store failure. That is a breach unless a disk fault explains it.
    pub(super) fn exit_failed(&mut self, host: usize, what: &str) {
        self.history().end(host, BrokerChange::Exit(Some(70)));
        self.exits.push(70);
        self.collect_disk_faults(host);
        if !self.has_disk_fault(host) {
            let name = &self.hosts[host].name;
            self.breaches.push(Breach::new(
                "exit",
                format!("{name} ended with 70 and no disk failed: {what}"),
            ));
        }

        self.terminate(host, End::Process(CrashMode::Kill));
        let wait = self.draw.range(2_000, 80_000);
        self.start_in(host, wait);
    }

    fn terminate(&mut self, host: usize, end: End) {
        let seed = self.draw.number();
        let (mode, power) = match end {
            End::Process(mode) => (mode, false),
            End::Power(mode) => (mode, true),
        };
        self.hosts[host].end(|disk| disk.crash(mode, seed));
        self.operators.ended(host);
        self.close_streams(host, power);
    }

    /// Drops all streams of a process that has ended. After a power loss, the peers are not notified yet.
    fn close_streams(&mut self, host: usize, power: bool) {
        let generation = self.hosts[host].starts;
        for stream in 0..self.net.count() {
            let socket = self.net.get_mut(stream);
            if socket.host != host || socket.generation != generation || socket.forgotten {
                continue;
            }
            socket.awaits_reset = power;
            if !power {
                let at = self.net.end(self.now_us, stream, Way::ToClient);
                self.arm_net(at, stream, Way::ToClient);
            }
            self.forget(stream);
        }
    }

    pub(super) fn start_in(&mut self, host: usize, us: u64) {
        self.start_after(host, self.now_us, us);
    }

    /// Starts a broker `us` after `ended_us`. Outside scripts, the start itself takes a random part of that time.
    fn start_after(&mut self, host: usize, ended_us: u64, us: u64) {
        if self.phase != super::Phase::Script {
            let recovery_ms = self.draw.range(0, us / 1000);
            self.hosts[host].startup = Startup {
                recovery_ms,
                launch_ms: self.draw.range(0, us / 1000 - recovery_ms),
            };
        }
        let at = ended_us + us;
        self.hosts[host].starts_at = Some(at);
        self.at(at, Due::Start(host));
    }

    /// Starts a broker. A refused start is a breach unless its disk is failing, full or corrupted.
    pub(super) fn start(&mut self, host: usize) {
        if self.hosts[host].is_up() || self.hosts[host].starts_at != Some(self.now_us) {
            return;
        }

        // The machine has power again, and resets the connections that it had before.
        for stream in 0..self.net.count() {
            let socket = self.net.get_mut(stream);
            if socket.host == host && std::mem::take(&mut socket.awaits_reset) {
                let at = self.net.end(self.now_us, stream, Way::ToClient);
                self.arm_net(at, stream, Way::ToClient);
            }
        }

        self.log.kill(host);
        match self.hosts[host].start(self.now_us) {
            Ok(()) => {
                self.hosts[host].with_disk(SimDisk::crash_never);
                self.collect_disk_faults(host);
                self.history().change(host, BrokerChange::Start);
                self.clear_disk_faults(host);
                self.advance(host);
                self.want_turn(host, 1);
            }
            Err(error) => {
                self.collect_disk_faults(host);
                self.refused(host, &error);
            }
        }
    }

    fn refused(&mut self, host: usize, error: &JournalError) {
        self.note(|world| format!("{} is refused: {error}", world.hosts[host].name));
        let seed = self.draw.number();
        if self.hosts[host].with_disk(|disk| disk.crashed()) {
            // The disk reached a crash point during recovery.
            let drawn = [
                CrashMode::Lose,
                CrashMode::Torn(512),
                CrashMode::Torn(4096),
                CrashMode::Torn(usize::MAX),
            ][(seed % 4) as usize];

            let mode = match self.hosts[host].seam.take_disk_termination() {
                Some(Death::Kill) => CrashMode::Kill,
                Some(Death::Power(mode)) => mode,
                None => drawn,
            };
            let disk = self.hosts[host].disk.take().expect("it was refused");
            self.hosts[host].disk = Some(disk.crash(mode, seed));
        } else if error.exit_code() == 65 && self.hosts[host].restore_flipped_bits() {
            // A confirmed block is corrupt, and the operator has restored the file.
            self.hit(Kind::FlipHeader);
        } else if !(self.has_disk_fault(host) && error.exit_code() == 70) {
            let name = &self.hosts[host].name;
            let what = format!(
                "{name} does not start ({}), and its disk is no reason: {error}",
                error.exit_code()
            );
            self.breaches.push(Breach::new("start", what));
        }

        if self.breaches.len() > 5 {
            // Give up. The broker's messages are unreachable, so record its queues as empty.
            self.history().drained_at(host);
            self.phase = super::Phase::Done;
            return;
        }

        // Between two attempts, the failed disk loses the same state as in any restart of the process.
        let disk = self.hosts[host].disk.take().expect("it was refused");
        self.hosts[host].disk = Some(disk.crash(CrashMode::Kill, seed));
        let wait = self.draw.range(10_000, 100_000);
        self.start_in(host, wait);
    }

    /// Requests a graceful shutdown of a broker.
    pub(super) fn ask_to_stop(&mut self, host: usize) {
        self.stop_shards(host, 0..self.hosts[host].setup.shards);
    }

    pub(super) fn stop_shards(&mut self, host: usize, shards: impl IntoIterator<Item = u16>) {
        self.hosts[host].catch_up(self.now_us);
        let now = self.hosts[host].now(self.now_us);
        let mut effects = Vec::new();
        let Some(process) = self.hosts[host].process.as_mut() else {
            return;
        };

        let inputs = shards.into_iter().map(|shard| {
            process.stopping.get_or_insert(0);
            (ShardId(shard), Input::Stop)
        });
        process.node.turn(inputs, now, &mut effects);
        self.apply_effects(host, &mut effects);
        self.advance(host);
    }

    /// Records that one shard has stopped.
    pub(super) fn stopped(&mut self, host: usize) {
        let shards = self.hosts[host].setup.shards;
        let Some(process) = &mut self.hosts[host].process else {
            return;
        };
        let stopped = process.stopping.unwrap_or(0) + 1;
        process.stopping = Some(stopped);
        if stopped == shards {
            self.at(self.now_us, Due::EndFault(super::faults::STOPPED + host));
        }
    }

    /// Completes a graceful shutdown if all shards have stopped, and schedules the restart.
    pub(super) fn all_stopped(&mut self, host: usize) {
        let shards = self.hosts[host].setup.shards;
        if self.hosts[host]
            .process
            .as_ref()
            .is_none_or(|process| process.stopping != Some(shards))
        {
            return;
        }

        let closed_us = self.hosts[host].stop();
        self.operators.ended(host);
        self.history().change(host, BrokerChange::Exit(Some(0)));
        self.exits.push(0);
        self.close_streams(host, false);
        let wait = self.draw.range(1_000, 60_000);
        self.start_after(host, closed_us.max(self.now_us), wait);
    }
}
