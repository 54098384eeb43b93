//! The conditions of a set that need an operator's attention. Each member reports those of the others
//! too, as far as it knows them, because an operator may ask any.

use super::{Alarm, Report, Role};
use crate::change::Key;
use crate::local::Local;
use crate::members::id_of;
use crate::transport::message::{Details, Stage, Status};
use std::collections::BTreeSet;

/// A member that has copied this often without catching up raises an alarm.
const MAX_COPY_ROUNDS: u32 = 3;

/// The set as one member sees it.
pub(super) struct View<'a> {
    pub(super) local: &'a Local,
    pub(super) report: &'a Report,
    /// Of this member, and of the others that answer.
    pub(super) statuses: Vec<&'a Status>,
    pub(super) has_majority: bool,
    /// The free space that the leader requires.
    pub(super) watermark: u64,
}

fn alarm(code: &'static str, text: impl Into<String>) -> Option<Alarm> {
    Some(Alarm {
        code,
        text: text.into(),
    })
}

impl View<'_> {
    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let alarms = [
            self.availability(),
            self.duplicates(),
            self.divergence(),
            self.space(),
            self.damage(),
            self.small_disks().or_else(|| self.lag()),
            self.settings(),
        ];
        alarms.into_iter().flatten().collect()
    }

    fn details(&self) -> impl Iterator<Item = (&str, &Details)> {
        let statuses = self.statuses.iter();
        statuses.filter_map(|status| Some((status.name.as_str(), status.details.as_ref()?)))
    }

    fn availability(&self) -> Option<Alarm> {
        let local = self.local;
        let report = self.report;
        let Some(storage) = local.storage.get() else {
            let reason = local.with(|state| state.waits_for.clone());
            let text = format!("this member belongs to no replica set yet: {reason}");
            return alarm("replica-set-not-founded", text);
        };

        if let Some(successor) = storage.mirror.value(Key::Successor) {
            let successor = String::from_utf8_lossy(&successor);
            let text = format!(
                "the replica set is dissolved in favor of member {successor}; if that member has crashed, start it as before; if it runs as a single broker, stop this one; if its disk is lost, see `packhorse replica recover --help`"
            );
            return alarm("replica-dissolved", text);
        }

        let mut members = report.members.iter();
        let is_listed = members.any(|member| member.member.name == report.name);
        if !is_listed || local.with(|state| state.is_removed) {
            let text = "this member was removed from its replica set; stop it";
            return alarm("replica-removed", text);
        }
        if local.with(|state| state.is_duplicate) {
            return None;
        }

        let missing = self.describe_missing();
        if report.leader.is_none() {
            if let Some(text) = self.describe_lost_majority() {
                return alarm("replica-no-majority", text);
            }
            if !self.has_majority {
                let text = format!(
                    "nothing is confirmed without a majority: {missing}; start the missing members, or if they are lost for good, see `packhorse replica recover --help`"
                );
                return alarm("replica-no-majority", text);
            }
        }
        if missing.is_empty() {
            return None;
        }

        let consequence = if report.leader.is_none() {
            "no client is served until a leader is elected, which needs a majority whose disks take writes".into()
        } else if self.has_majority {
            let tolerated = report.tolerated_failures;
            format!("further failures that the set tolerates: {tolerated}")
        } else {
            "confirms wait until a majority has caught up".into()
        };
        alarm("replica-degraded", format!("{missing}; {consequence}"))
    }

    fn describe_missing(&self) -> String {
        let stalled = self.local.with(|state| state.stalled.clone());
        let mut missing = Vec::new();
        for member in &self.report.members {
            let name = &member.member.name;
            missing.push(match (&member.problem, member.role) {
                (Some(problem), _) => format!("member {name} is unreachable ({problem})"),
                (None, _) if member.is_too_old => {
                    format!("member {name} runs a release that cannot open the journal (upgrade it)")
                }
                (None, Role::CatchingUp) if stalled.contains(name) => {
                    format!("member {name} is catching up (it is copying files, or its disk is full or stuck)")
                }
                (None, Role::CatchingUp) => format!("member {name} is catching up"),
                (None, _) => continue,
            });
        }
        missing.join(", ")
    }

    /// Says what to do if so many members have lost their votes that no leader can be elected, and only
    /// a leader could give those back.
    fn describe_lost_majority(&self) -> Option<String> {
        let with_copy = self
            .details()
            .filter(|(_, details)| !details.voters.is_empty());
        // A wiped member may have received the latest entries, but not all of the files.
        let best =
            with_copy.max_by_key(|(name, details)| (self.has_whole_copy(name), details.last_entry));
        let Some((survivor, details)) = best else {
            let text = "the set cannot heal by itself, because no member has a copy; stop all members, and restore a backup";
            return self.are_all_copying().then(|| text.into());
        };

        if details
            .receiver_run
            .is_some_and(|run| run != self.local.run)
        {
            let name = &self.report.name;
            return Some(format!(
                "member {survivor} reaches another process as member {name}; if this one runs on a copy of its directory, stop it"
            ));
        }

        let mut lost = Vec::new();
        for status in &self.statuses {
            let mut voters = details.voters.iter();
            let voter = voters.find(|voter| voter.broker == id_of(&status.name));
            if let Stage::Joined(standing) = status.stage
                && voter.is_some_and(|voter| *voter != standing.replica())
            {
                lost.push(status.name.as_str());
            }
        }
        if lost.len() * 2 < details.voters.len() {
            return None;
        }

        lost.sort_unstable();
        let advice = if self.has_whole_copy(survivor) {
            format!(
                "stop all members, and recover member {survivor}, which has the latest copy among those that answer"
            )
        } else {
            "no member that answers has a whole copy, so recover a missing one, or restore a backup"
                .into()
        };
        Some(format!(
            "the set cannot heal by itself, because the copies of members {} were wiped, rolled back or damaged; {advice}: see `packhorse replica recover --help`",
            lost.join(" and ")
        ))
    }

    fn has_whole_copy(&self, name: &str) -> bool {
        self.statuses.iter().any(|status| {
            status.name == name
                && matches!(status.stage, Stage::Joined(standing) if standing.is_complete)
        })
    }

    fn are_all_copying(&self) -> bool {
        let is_copying = |status: &&Status| matches!(status.stage, Stage::Joined(standing) if !standing.is_complete);
        self.statuses.len() == self.report.members.len() && self.statuses.iter().all(is_copying)
    }

    fn duplicates(&self) -> Option<Alarm> {
        let advice = "to try a snapshot, run `packhorse replica recover --force` on it, and serve it without --replicas";
        if self.local.with(|state| state.is_duplicate) {
            let name = &self.report.name;
            let text = format!(
                "another process already runs as member {name}, so this one serves no clients; stop it; {advice}"
            );
            return alarm("replica-duplicate", text);
        }

        let duplicates = self.local.peers.duplicates();
        let (name, address) = duplicates.first()?;
        let text = format!(
            "a second process at {address} runs as member {name}, and is refused; stop it; {advice}"
        );
        alarm("replica-duplicate", text)
    }

    fn divergence(&self) -> Option<Alarm> {
        let mut copies = Vec::new();
        for (name, details) in self.details() {
            let paths = details.diverged_copies.iter();
            copies.extend(paths.map(|path| format!("member {name} keeps them in {path}")));
        }
        if copies.is_empty() {
            return None;
        }

        let text = format!(
            "the set has lost confirmed changes, because a disk lost them while another member was away: {}; run `packhorse replica recover --force --data` on that directory, serve it as a single broker to export its messages, and then remove it",
            copies.join(", ")
        );
        alarm("replica-diverged", text)
    }

    fn space(&self) -> Option<Alarm> {
        let mut low = Vec::new();
        for member in &self.report.members {
            if let Some(free_bytes) = member.free_bytes
                && member.is_low_on_space
            {
                let name = &member.member.name;
                low.push(format!("member {name} has {} MiB free", free_bytes >> 20));
            }
        }
        if low.is_empty() {
            return None;
        }

        let text = format!(
            "{}; producers stop unless the leader and a majority have {} MiB (data.min_free_bytes), so free some space there",
            low.join(", "),
            self.watermark.div_ceil(1 << 20)
        );
        alarm("replica-disk-low", text)
    }

    fn damage(&self) -> Option<Alarm> {
        if self.details().any(|(_, details)| details.awaits_repair) {
            let text = "a message is damaged, and its queue waits for a member that may have an intact copy; start the missing members, or run `packhorse replica skip-damage --force` to set it aside";
            return alarm("replica-damage", text);
        }

        let why = self.local.with(|state| state.suspicion.clone())?;
        let text =
            format!("this member's copy may be damaged, and is compared with the others: {why}");
        alarm("replica-damage", text)
    }

    fn small_disks(&self) -> Option<Alarm> {
        let (_, details) = self.details().max_by_key(|(name, details)| {
            (
                self.report.leader.as_deref() == Some(*name),
                details.last_entry,
            )
        })?;

        let is_catching_up = |name: &str| {
            let mut members = self.report.members.iter();
            members.any(|one| one.member.name == name && one.role == Role::CatchingUp)
        };
        let mut small = Vec::new();
        for status in &self.statuses {
            if let Stage::Joined(standing) = status.stage
                && let Some(bytes) = standing.capacity_bytes
                && bytes < details.used_bytes
                && is_catching_up(&status.name)
            {
                let name = &status.name;
                small.push(format!("member {name} has room for {} MiB", bytes >> 20));
            }
        }
        if small.is_empty() {
            return None;
        }

        let text = format!(
            "the journal takes {} MiB with the leader's spare segments, but {}; free or add space there, consume the backlog, or drop what is kept for undo with `packhorse queue erase`",
            details.used_bytes.div_ceil(1 << 20),
            small.join(", ")
        );
        alarm("replica-cannot-catch-up", text)
    }

    fn lag(&self) -> Option<Alarm> {
        let rounds = self.local.with(|state| state.copy_rounds);
        if rounds < MAX_COPY_ROUNDS || self.local.storage.get()?.mirror.is_complete() {
            return None;
        }

        let text = format!(
            "clients write faster than this member copies, which it has tried {rounds} times; raise replication.log_bytes on the leader, reduce the load, or check this member's disk and link"
        );
        alarm("replica-cannot-catch-up", text)
    }

    fn settings(&self) -> Option<Alarm> {
        let mut differences = Vec::new();
        let members = self.local.members();
        if members != self.local.options.members {
            let name = &self.report.name;
            differences.push(format!(
                "replication.members must become {members} at the next start of member {name}"
            ));
        }

        // Another release may have other settings and defaults.
        let own = self.local.with(|state| state.settings.clone());
        let is_comparable = |status: &&&Status| {
            let details = status.details.as_ref();
            details.is_some_and(|details| details.version == packhorse_model::broker_version!())
        };
        for status in self.statuses.iter().filter(is_comparable) {
            for setting in BTreeSet::from_iter(own.keys().chain(status.settings.keys())) {
                if own.get(setting) != status.settings.get(setting) {
                    differences.push(format!("{setting} differs on member {}", status.name));
                }
            }
        }
        if differences.is_empty() {
            return None;
        }

        let text = format!(
            "the members are configured differently: {}",
            differences.join(", ")
        );
        alarm("replica-settings-differ", text)
    }
}
