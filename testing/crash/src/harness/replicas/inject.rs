//! Applies one fault to a healthy set, and undoes it. All members run again afterwards.

use super::files;
use super::network::Cut;
use super::run::Run;
use super::scenario::{Fault, Kind, Target};
use crate::power::{Moment, Side};
use packhorse_history::Event;
use packhorse_test_support::{Signal, pause};
use serde_json::json;
use std::fs;
use std::time::Duration;

/// Maximum time that a power cut waits for a sync, before which there is always data to lose.
const SYNC_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a member outlives its disk. One that does not wait for the disk acknowledges entries in
/// this time, which the cut is certain to lose.
const TIME_WITHOUT_DISK: Duration = Duration::from_millis(200);

impl Run<'_> {
    pub(super) fn inject(&mut self, fault: Fault, leader: usize) -> Result<(), String> {
        let count = self.set.members.len();
        let follower = (leader + 1 + self.random.below(count - 1)) % count;
        let targets = match fault.target {
            Target::Leader => vec![leader],
            Target::Follower => vec![follower],
            Target::All => Vec::from_iter(0..count),
        };
        let target = targets[0];

        match fault.kind {
            Kind::Pause => {
                self.set.members[target].signal(Signal::STOP);
                pause(fault.duration);
                self.set.members[target].signal(Signal::CONT);
                return Ok(());
            }
            Kind::Partition(partition) => {
                let member = &self.set.members[target];
                self.set.network.separate(Cut {
                    partition,
                    listener: member.replication.address(),
                    pid: member.broker().pid(),
                });
                pause(fault.duration);
                self.set.network.heal();
                return Ok(());
            }
            Kind::HandOver => return self.hand_over(leader, follower),
            Kind::Kill | Kind::KillAll => self.kill(&targets),
            Kind::PowerCut | Kind::PowerCutAll => self.cut_power(&targets),
            Kind::Terminate => self.set.members[target].terminate()?,
            Kind::Wipe => self.wipe(target)?,
            Kind::RollBack => self.roll_back(target)?,
            Kind::FlipFile => self.flip_byte(target, files::MIRROR)?,
            Kind::FlipLog => self.flip_byte(target, files::LOG)?,
        }

        // The remaining faults have left their targets down.
        pause(fault.duration);
        for target in targets {
            self.set.members[target].start()?;
        }
        Ok(())
    }

    fn hand_over(&mut self, leader: usize, successor: usize) -> Result<(), String> {
        let http = self.set.members[leader].setup.http;
        let body = json!({ "to": self.set.members[successor].name }).to_string();
        let take_overs = self.tenures.take_overs();

        match crate::http::request(http, "POST", "/api/v1/replicas/hand-over", &body)? {
            (202, _) => {}
            (409, _) => {
                self.figures.count("hand-overs refused", 1);
                return Ok(());
            }
            (status, problem) => return Err(format!("the hand-over got {status}: {problem}")),
        }

        let has_changed = |_| self.tenures.take_overs() > take_overs;
        self.set.await_health("the hand-over", has_changed)?;
        Ok(())
    }

    fn kill(&mut self, targets: &[usize]) {
        // All are signaled before the first is reaped, so that none has time to react.
        for &target in targets {
            self.set.members[target].signal(Signal::KILL);
        }
        for &target in targets {
            self.set.members[target].kill();
        }
    }

    fn cut_power(&mut self, targets: &[usize]) {
        let missing = "a run with power cuts has layers";

        // One member decides the moment, and the others lose power right after it.
        let first = *self.random.pick(targets);
        let layer = self.set.members[first].layer.as_ref().expect(missing);
        layer.freeze_at(Moment::Sync, Side::Before, 0, SYNC_TIMEOUT);
        for &target in targets {
            let layer = self.set.members[target].layer.as_ref().expect(missing);
            layer.freeze();
        }

        pause(TIME_WITHOUT_DISK);
        for &target in targets {
            self.set.members[target].signal(Signal::KILL);
        }

        // Threads that are blocked in a request can exit only once the cut has aborted it.
        for &target in targets {
            let member = &mut self.set.members[target];
            let cuts = member.layer.as_mut().expect(missing).cut(&mut self.random);
            member.kill();
            self.figures.count("disks that lost writes", cuts.lossy);
        }
    }

    fn wipe(&mut self, target: usize) -> Result<(), String> {
        let member = &mut self.set.members[target];
        member.kill();

        let data = &member.setup.data;
        fs::remove_dir_all(data).map_err(|error| files::describe(data, &error))
    }

    /// Copies a member's directory, lets the member work on, and then puts the copy back.
    fn roll_back(&mut self, target: usize) -> Result<(), String> {
        let member = &mut self.set.members[target];
        let data = member.setup.data.clone();
        let earlier = member.setup.dir.join("earlier");

        member.kill();
        files::copy_tree(&data, &earlier).map_err(|error| files::describe(&earlier, &error))?;
        member.start()?;

        self.set.await_healthy()?;
        self.await_confirms()?;
        self.set.await_healthy()?;

        self.wipe(target)?;
        fs::rename(&earlier, &data).map_err(|error| files::describe(&earlier, &error))
    }

    fn flip_byte(&mut self, target: usize, prefix: &str) -> Result<(), String> {
        let member = &mut self.set.members[target];
        member.kill();
        member.was_damaged = true;

        let data = &member.setup.data;
        let place = files::flip_byte(data, prefix, &mut self.random)
            .map_err(|error| files::describe(data, &error))?;

        // The history keeps the place for whoever examines a failed run.
        for start in [true, false] {
            self.writer.record(&Event::Fault {
                kind: "flipped byte",
                target: &place,
                start,
            })?;
        }
        Ok(())
    }
}
