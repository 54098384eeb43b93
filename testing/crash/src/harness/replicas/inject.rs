//! Applies one fault to a healthy set, and undoes it. The same members run again afterwards,
//! except that a long absence leaves its member dead.

use super::disks::Filler;
use super::fault::{Fault, Incident, Kind, Outage, Target};
use super::files;
use super::member::Member;
use super::network::Cut;
use super::run::Run;
use super::scenario::LONG_FAULT_MS;
use super::set::ReplicaSet;
use super::tenures::GRACEFUL;
use super::traffic::{Backlog, MEDIUM_BYTES};
use crate::power::{Moment, Side};
use packhorse_history::Event;
use packhorse_test_support::{Signal, pause};
use serde_json::json;
use std::fs;
use std::time::{Duration, Instant};

/// Maximum time that a power cut waits for a sync, before which there is always data to lose.
const SYNC_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a member outlives its disk. One that does not wait for the disk acknowledges entries in
/// this time, which the cut is certain to lose.
const TIME_WITHOUT_DISK: Duration = Duration::from_millis(200);
/// By this time after the loss of the majority, the lease has ended and all confirms have arrived.
const LAST_CONFIRM: Duration = Duration::from_secs(2);
/// The least time after that in which confirms are looked for.
const MIN_OBSERVATION: Duration = Duration::from_millis(500);
/// The second of two outages begins up to this long after the first, so before or after a take-over.
const MAX_OVERLAP_DELAY_MS: usize = 2_000;
/// The second of two outages ends up to this long after the first.
const MAX_OVERLAP_REST_MS: usize = 500;
/// A copy is interrupted up to this long after it has begun.
const MAX_COPY_MS: usize = 20;
/// This is more than twice the size of the small log.
const LONG_PAUSE_BYTES: usize = 40 << 20;

/// An outage that has begun.
pub(super) struct Active {
    outage: Outage,
    members: Vec<usize>,
    fillers: Vec<Filler>,
    began: Instant,
}

impl Run<'_> {
    pub(super) fn inject(&mut self, fault: Fault, leader: usize) -> Result<(), String> {
        let mut running = self.set.running();
        let follower = self.other_member(leader);
        let targets = match fault.target {
            Target::Leader => vec![leader],
            Target::Follower => vec![follower],
            Target::Followers => {
                running.retain(|member| *member != leader);
                running
            }
            Target::All => running,
        };
        let target = targets[0];

        match fault.kind {
            Kind::Outage(outage) => return self.run_outage(outage, targets, fault.duration),
            Kind::Overlap => return self.overlap(target, fault),
            Kind::LongPause => return self.pause_beyond_log(target),
            Kind::HandOver => return self.hand_over(leader, follower),
            Kind::KillCatchingUp => return self.interrupt_copy(target, fault.duration),
            Kind::Absence => return self.begin_absence(target),
            Kind::NameOutage(incident) => {
                return self.run_name_outage(incident, targets, fault.duration);
            }
            Kind::Overfill => return self.overfill(target),
            Kind::FullLeader => return self.fill_leader(target),
            Kind::FullFollowers => return self.fill_followers(&targets, fault.duration),
            Kind::RollingRestart(indicator) => return self.roll(indicator, false),
            Kind::RollingWipe(indicator) => return self.roll(indicator, true),
            Kind::FlipLastBlock => unreachable!("this fault runs before the load"),
            Kind::Wipe => self.wipe(target)?,
            Kind::RollBack => self.roll_back(target)?,
            Kind::FlipFile => self.flip_byte(target, files::MIRROR)?,
            Kind::FlipLog => self.flip_byte(target, files::LOG)?,
        }

        // The remaining faults have left their target down.
        pause(fault.duration);
        self.set.start(&targets)
    }

    /// Returns any running member but this one.
    pub(super) fn other_member(&mut self, member: usize) -> usize {
        let mut others = self.set.running();
        others.retain(|other| *other != member);
        *self.random.pick(&others)
    }

    fn begin_absence(&mut self, member: usize) -> Result<(), String> {
        self.note("the absence begins", &[member])?;
        self.set.kill(&[member]);
        self.absent = Some(member);
        Ok(())
    }

    /// The set must become healthy and accept new clients before the names resolve again.
    fn run_name_outage(
        &mut self,
        incident: Incident,
        targets: Vec<usize>,
        duration: Duration,
    ) -> Result<(), String> {
        let running = self.set.running();
        self.note("names stop resolving", &running)?;
        for &member in &running {
            self.set.members[member].resolver().remove_names()?;
        }

        match incident {
            Incident::None => pause(duration),
            Incident::HandOver => {
                let successor = self.other_member(targets[0]);
                self.hand_over(targets[0], successor)?;
            }
            Incident::Kill => self.run_outage(Outage::Kill, targets, duration)?,
            Incident::Restart => self.run_outage(Outage::Terminate, targets, duration)?,
        }
        self.set.await_healthy()?;
        self.await_service("while names do not resolve")?;

        self.note("names resolve", &running)?;
        for &member in &running {
            self.set.members[member].resolver().restore_names()?;
        }
        Ok(())
    }

    fn run_outage(
        &mut self,
        outage: Outage,
        members: Vec<usize>,
        duration: Duration,
    ) -> Result<(), String> {
        let active = self.begin(outage, members)?;
        self.hold(&[&active], duration)?;
        self.end(active)
    }

    /// Two outages leave five members their majority. They stop three, but must lose nothing.
    fn overlap(&mut self, first_member: usize, fault: Fault) -> Result<(), String> {
        let outages = self.scenario.outages();
        let first = *self.random.pick(&outages);
        let second = *self.random.pick(&outages);

        let may_hand_over = |outage| Kind::Outage(outage).ending(Target::Leader) == GRACEFUL;
        if may_hand_over(first) || may_hand_over(second) {
            self.tenures.set_ending(GRACEFUL);
        }

        let first = self.begin(first, vec![first_member])?;
        self.pause_up_to_ms(MAX_OVERLAP_DELAY_MS);

        let second_member = match self.set.find_leader_except(Some(first_member)) {
            Some(leader) if self.random.below(3) > 0 => leader,
            _ => self.other_member(first_member),
        };
        let second = self.begin(second, vec![second_member])?;
        self.hold(&[&first, &second], fault.duration)?;

        let mut both = vec![first, second];
        let earlier = both.swap_remove(self.random.below(2));
        self.end(earlier)?;
        self.pause_up_to_ms(MAX_OVERLAP_REST_MS);
        self.end(both.remove(0))
    }

    pub(super) fn begin(&mut self, outage: Outage, members: Vec<usize>) -> Result<Active, String> {
        self.note(&format!("{outage:?} begins"), &members)?;
        let began = Instant::now();
        let mut fillers = Vec::new();

        match outage {
            Outage::Kill => self.set.kill(&members),
            Outage::PowerCut => self.cut_power(&members),
            Outage::Terminate => {
                self.tenures.note_graceful_end(members[0])?;
                self.set.members[members[0]].terminate()?;
            }
            Outage::Pause => self.set.signal(&members, Signal::STOP),
            Outage::Partition(partition) => {
                let member = &self.set.members[members[0]];
                self.set.network.separate(Cut {
                    partition,
                    listener: member.replication.address(),
                    pid: member.broker().pid(),
                });
            }
            Outage::FullDisk => {
                for &member in &members {
                    fillers.push(Filler::start(self.set.members[member].volume(), 0)?);
                }
            }
        }

        Ok(Active {
            outage,
            members,
            fillers,
            began,
        })
    }

    pub(super) fn end(&mut self, active: Active) -> Result<(), String> {
        let Active {
            outage, members, ..
        } = &active;
        self.note(&format!("{outage:?} ends"), members)?;

        if matches!(outage, Outage::Pause | Outage::Partition(_)) {
            self.longest_silence = self.longest_silence.max(active.began.elapsed());
        }

        match outage {
            Outage::Kill | Outage::PowerCut | Outage::Terminate => self.set.start(members)?,
            Outage::Pause => self.set.signal(members, Signal::CONT),
            Outage::Partition(_) => {
                let listener = self.set.members[members[0]].replication.address();
                self.set.network.rejoin(listener);
            }
            Outage::FullDisk => active.fillers.into_iter().try_for_each(Filler::remove)?,
        }
        Ok(())
    }

    /// Lets outages last. During a long one, the set must confirm messages if it has a majority, and
    /// must not confirm any otherwise.
    fn hold(&mut self, outages: &[&Active], duration: Duration) -> Result<(), String> {
        let is_long = duration.as_millis() >= LONG_FAULT_MS.start as u128;
        // A full member still votes, and stops the producers for as long as it leads.
        let has_full_disk = outages
            .iter()
            .any(|active| active.outage == Outage::FullDisk);
        if !is_long || has_full_disk {
            pause(duration);
            return Ok(());
        }

        let affected: usize = outages.iter().map(|active| active.members.len()).sum();
        let absent = usize::from(self.absent.is_some());
        if (affected + absent) * 2 > self.set.members.len() {
            return self.hold_without_majority(duration);
        }

        pause(duration);
        self.await_confirms("confirms from the majority")?;
        self.figures
            .count("outages that the majority served through", 1);
        Ok(())
    }

    fn hold_without_majority(&mut self, duration: Duration) -> Result<(), String> {
        // A slow link can hold relayed confirms for any time.
        if self.scenario.conditions.is_some() {
            pause(duration);
            return Ok(());
        }

        let last_confirm = LAST_CONFIRM * self.scenario.time_scale;
        pause(last_confirm);
        let before = self.fleet.sums()?.confirmed;
        pause(duration.saturating_sub(last_confirm).max(MIN_OBSERVATION));

        let late = self.fleet.sums()?.confirmed - before;
        if late > 0 {
            return Err(format!("{late} messages were confirmed without a majority"));
        }
        self.figures
            .count("outages without a majority or confirms", 1);
        Ok(())
    }

    fn pause_beyond_log(&mut self, follower: usize) -> Result<(), String> {
        let active = self.begin(Outage::Pause, vec![follower])?;

        let what = "confirms while a follower is paused";
        let entrance = self.other_member(follower);
        let mut backlog = Backlog::store(self.set, entrance, LONG_PAUSE_BYTES, MEDIUM_BYTES, what)?;
        self.await_confirms(what)?;
        backlog.consume(self.set, "a backlog while a follower is paused")?;
        self.end(active)
    }

    pub(super) fn hand_over(&mut self, leader: usize, successor: usize) -> Result<(), String> {
        let http = self.set.members[leader].setup.http;
        let body = json!({ "to": self.set.members[successor].name }).to_string();
        let take_overs = self.tenures.take_overs();

        match crate::http::request(http, "POST", "/api/v1/replicas/hand-over", &body)? {
            (202, _) => self.tenures.note_graceful_end(leader)?,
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
        self.set.signal(targets, Signal::KILL);

        // Threads that are blocked in a request can exit only once the cut has aborted it.
        for &target in targets {
            let member = &mut self.set.members[target];
            let cuts = member.layer.as_mut().expect(missing).cut(&mut self.random);
            member.kill();
            self.figures.count("disks that lost writes", cuts.lossy);
        }
    }

    pub(super) fn wipe(&mut self, target: usize) -> Result<(), String> {
        let member = &mut self.set.members[target];
        member.kill();

        let data = &member.setup.data;
        fs::remove_dir_all(data).map_err(|error| files::describe(data, &error))
    }

    /// Wipes a member. Once it copies files, kills it or the leader.
    fn interrupt_copy(&mut self, target: usize, downtime: Duration) -> Result<(), String> {
        self.wipe(target)?;
        let earlier_copies = self.set.members[target].count_copies();
        self.set.start(&[target])?;

        let is_copying = |set: &ReplicaSet| {
            let copies = set.members[target].count_copies();
            (copies > earlier_copies).then_some(())
        };
        self.set.await_some("a wiped member to copy", is_copying)?;
        self.pause_up_to_ms(MAX_COPY_MS);

        let killed = match self.set.find_leader() {
            Some(leader) if self.random.below(3) == 0 => leader,
            _ => target,
        };
        let is_in_time = is_catching_up(&self.set.members[target]);
        let active = self.begin(Outage::Kill, vec![killed])?;
        self.figures
            .count("kills while a member caught up", is_in_time.into());

        pause(downtime);
        self.end(active)
    }

    /// Copies a member's directory, lets the member work on, and then puts the copy back.
    fn roll_back(&mut self, target: usize) -> Result<(), String> {
        let member = &mut self.set.members[target];
        let data = member.setup.data.clone();
        let earlier = data.with_file_name("earlier");

        member.kill();
        files::copy_tree(&data, &earlier).map_err(|error| files::describe(&earlier, &error))?;
        member.start()?;

        self.set.await_healthy()?;
        self.await_confirms("confirms before the rollback")?;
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
        self.note(&format!("flipped {place}"), &[target])
    }

    /// Puts a step of a fault in the history, for whoever examines a failed run.
    pub(super) fn note(&mut self, step: &str, members: &[usize]) -> Result<(), String> {
        let names = Vec::from_iter(members.iter().map(|member| self.set.members[*member].name));
        let target = names.join(",");

        for start in [true, false] {
            self.writer.record(&Event::Fault {
                kind: step,
                target: &target,
                start,
            })?;
        }
        Ok(())
    }
}

fn is_catching_up(member: &Member) -> bool {
    let status = member.client.status();
    status.is_ok_and(|status| status.is_catching_up())
}
