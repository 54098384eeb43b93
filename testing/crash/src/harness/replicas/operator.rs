//! An operator who believes what the members say, and stops one as soon as they say that it is safe.

use super::fault::{Indicator, Outage};
use super::run::Run;
use super::set::ReplicaSet;
use super::tenures::GRACEFUL;
use packhorse_test_support::pause;
use std::time::Duration;

/// Members poll each other, so a status may describe the others as they were this long ago.
const MAX_STATUS_AGE: Duration = Duration::from_secs(1);

impl Run<'_> {
    /// Restarts all running members in a random order, and wipes one of them if `wipes` is set.
    pub(super) fn roll(&mut self, indicator: Indicator, wipes: bool) -> Result<(), String> {
        let mut remaining = self.set.running();
        // A member must stop after the wiped one, or a premature indicator would have no effect.
        let wiped_turn = wipes.then(|| self.random.below(remaining.len() - 1));

        for turn in 0..remaining.len() {
            let member = remaining.swap_remove(self.random.below(remaining.len()));
            let stopped = self.begin(Outage::Terminate, vec![member])?;

            // This comes before the start, which would restore a lost majority.
            let name = self.set.members[member].name;
            self.set
                .await_service(&format!("while {name} is stopped"))?;

            if wiped_turn == Some(turn) {
                self.note("wiped", &[member])?;
                self.wipe(member)?;
            }
            self.end(stopped)?;

            match indicator {
                Indicator::Readiness => {
                    let is_ready = |set: &ReplicaSet| set.members[member].client.is_ready();
                    let what = format!("{name} to be ready");
                    self.set
                        .await_some(&what, |set| is_ready(set).then_some(()))?;
                }
                Indicator::Status => drop(self.await_tolerance()?),
            }
        }
        Ok(())
    }

    /// Kills any member as soon as a status says that a failure is tolerated.
    pub(super) fn check_first_tolerance(&mut self) -> Result<(), String> {
        if self.set.spare_members() == 0 {
            return Ok(());
        }

        let witness = self.await_tolerance()?;
        self.kill_any(witness)
    }

    /// Kills any member if a status says that a failure is tolerated although a fault lasts.
    pub(super) fn check_present_tolerance(&mut self) -> Result<(), String> {
        pause(self.max_status_age());
        match find_witness(self.set, Duration::ZERO) {
            Some(witness) => self.kill_any(witness),
            None => Ok(()),
        }
    }

    /// Waits until a member says that a failure is tolerated, and returns that member's summary.
    fn await_tolerance(&mut self) -> Result<String, String> {
        let max_age = self.max_status_age();
        let find = |set: &ReplicaSet| find_witness(set, max_age);
        self.set.await_some("a tolerated failure", find)
    }

    fn kill_any(&mut self, witness: String) -> Result<(), String> {
        // The fault before this one may still end a tenure gracefully.
        self.tenures.set_ending(GRACEFUL);

        let victim = *self.random.pick(&self.set.running());
        let name = self.set.members[victim].name;
        let killed = self.begin(Outage::Kill, vec![victim])?;
        self.await_service(&format!("after the kill of {name}"))
            .map_err(|error| format!("a failure was said to be tolerated ({witness}): {error}"))?;

        self.figures.count("tolerated failures checked", 1);
        self.end(killed)
    }

    fn max_status_age(&self) -> Duration {
        MAX_STATUS_AGE * self.scenario.time_scale
    }
}

/// Returns the summary of a status that says that a failure is tolerated. Until `max_age` after the
/// latest start, only the started member is asked, because the others may describe its predecessor.
fn find_witness(set: &ReplicaSet, max_age: Duration) -> Option<String> {
    let mut members = set.running();
    let newest = *members
        .iter()
        .max_by_key(|member| set.members[**member].started)?;
    if set.members[newest].started.elapsed() < max_age {
        members = vec![newest];
    }

    members.into_iter().find_map(|member| {
        let member = &set.members[member];
        let status = member.client.status().ok()?;
        let is_tolerant = status.tolerated_failures()? > 0;
        is_tolerant.then(|| format!("{} said: {}", member.name, status.summary()))
    })
}
