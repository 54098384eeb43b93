//! The state of a set as one member sees it, for operators.

use crate::change::Key;
use crate::local::Local;
use crate::members::{MemberAddress, Members};
use crate::peers::Contact;
use crate::storage::Storage;
use crate::transport::message::{Stage, Standing};
use openraft::async_runtime::watch::WatchReceiver;
use packhorse_consensus::types::ReplicaId;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// A member that has copied this often without catching up raises an alarm.
const MAX_COPY_ROUNDS: u32 = 3;

/// What a member does in its set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It serves the clients.
    Leader,
    /// It votes, and has a copy.
    Follower,
    /// It gets a copy, has stalled or is far behind, and so does not count toward the majority.
    CatchingUp,
    /// It does not answer, or cannot be in this set.
    Unreachable,
}

/// One member.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// Its name and address.
    pub member: MemberAddress,
    /// What it does.
    pub role: Role,
    /// The index of the last change that it has applied.
    pub applied: Option<u64>,
    /// How many changes it is behind the most advanced member. The answers of the members are up to
    /// a fifth of a second apart, so that is not 0 under load.
    pub lag_entries: Option<u64>,
    /// The size of those changes. Once this member's log no longer has them all, that of the files that
    /// they have changed. Unknown while this member is copying.
    pub lag_bytes: Option<u64>,
    /// The free space of its disk.
    pub free_bytes: Option<u64>,
    /// That is less than the leader requires.
    pub is_low_on_space: bool,
    /// That is less than it would require itself as the leader.
    pub lacks_space_to_lead: bool,
    /// Why it is unreachable.
    pub problem: Option<String>,
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// A stable name.
    pub code: &'static str,
    /// What is wrong, and what to do.
    pub text: String,
}

/// A set.
#[derive(Clone, Debug)]
pub struct Report {
    /// The name of the member that reports.
    pub name: String,
    /// The member that serves the clients.
    pub leader: Option<String>,
    /// Raft's term.
    pub term: u64,
    /// How many more members may fail while a majority with enough disk space remains.
    pub tolerated_failures: usize,
    /// Ordered by name.
    pub members: Vec<MemberReport>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
}

pub(crate) fn report(local: &Local) -> Report {
    let metrics = local
        .raft
        .get()
        .map(|raft| raft.metrics().borrow_watched().clone());
    let mut voters = BTreeSet::new();
    if let Some(metrics) = &metrics {
        // During a change, a majority needs both the old and the new voters.
        let sets = metrics
            .committed_membership_config
            .membership()
            .get_joint_config();
        let is_in_all = |voter: &ReplicaId| sets.iter().all(|set| set.contains(voter));
        voters.extend(metrics.membership_config.voter_ids().filter(is_in_all));
    }

    let stalled = local.with(|state| state.stalled.clone());
    let own = local.greeting("").status;
    let leader = local.with(|state| match state.serves() {
        Some(_) => Some(own.name.clone()),
        None => state.leader.clone(),
    });
    let mut contacts = local.peers.contacts();
    contacts.push((own.name.clone(), Contact::Answered(Box::new(own.clone()))));

    let watermark = watermark_of(local, &contacts, leader.as_ref().unwrap_or(&own.name));

    // A member that is still copying has not seen the latest entries, and so may know no voter.
    let is_copying = local
        .storage
        .get()
        .is_some_and(|storage| !storage.mirror.is_complete());
    let known_voters = if is_copying { None } else { Some(&voters) };

    let mut members = Vec::new();
    for member in own.members.all() {
        let contact = contacts.iter().find(|(name, _)| *name == member.name);
        let standing = standing_of(local, contact.map(|(_, contact)| contact));
        let mut described = describe(member, standing, leader.as_deref(), known_voters, watermark);
        let is_behind = stalled.contains(&member.name)
            || is_lagging(local, &described)
            || must_copy(local, &described);
        if described.role == Role::Follower && is_behind {
            described.role = Role::CatchingUp;
        }
        members.push(described);
    }
    add_lag(local, &mut members);

    let mut voting: usize = 0;
    let mut voting_with_space: usize = 0;
    for member in &members {
        if matches!(member.role, Role::Leader | Role::Follower) {
            voting += 1;
            voting_with_space += usize::from(!member.is_low_on_space);
        }
    }

    let voter_count = known_voters.map_or(members.len(), BTreeSet::len);
    let majority = voter_count.max(Members::MIN) / 2 + 1;
    let has_majority = voting >= majority;

    let mut report = Report {
        name: own.name,
        leader,
        term: metrics.map_or(0, |metrics| metrics.current_term),
        tolerated_failures: voting_with_space.saturating_sub(majority),
        members,
        alarms: Vec::new(),
    };
    report
        .alarms
        .extend(availability_alarm(local, &report, has_majority));
    report.alarms.extend(space_alarm(&report, watermark));
    report.alarms.extend(damage_alarm(local));
    report.alarms.extend(lag_alarm(local));
    report.alarms.extend(settings_alarm(local, &contacts));
    report
}

/// Returns the free space that the member `name` requires of a majority, or 0 if unknown.
fn watermark_of(local: &Local, contacts: &[(String, Contact)], name: &str) -> u64 {
    let contact = contacts.iter().find(|(other, _)| other == name);
    match standing_of(local, contact.map(|(_, contact)| contact)) {
        Ok(Some(standing)) => standing.watermark_bytes,
        _ => 0,
    }
}

fn is_lagging(local: &Local, member: &MemberReport) -> bool {
    member.applied.unwrap_or(0) < local.expected_index.load(Ordering::Relaxed)
}

/// Returns whether the log no longer has what a member lacks.
fn must_copy(local: &Local, member: &MemberReport) -> bool {
    let Some(storage) = local.storage.get() else {
        return false;
    };
    if member.member.name == local.options.name {
        return false;
    }

    let purged = storage.log.with(|state| state.purged);
    member.applied < purged.map(|entry| entry.index)
}

/// Returns `None` for a member that has not joined yet, and otherwise why it is unreachable.
fn standing_of(local: &Local, contact: Option<&Contact>) -> Result<Option<Standing>, String> {
    let set_id = local.storage.get().map(|storage| storage.identity.set_id);
    match contact {
        None | Some(Contact::None) => Err("it has not answered yet".into()),
        Some(Contact::Silent(why) | Contact::Refused(why)) => Err(why.clone()),
        Some(Contact::Answered(status)) => match status.stage {
            Stage::Waiting(_) => Ok(None),
            Stage::Joined(standing) if set_id.is_none_or(|id| id == standing.set_id) => {
                Ok(Some(standing))
            }
            Stage::Joined(_) => Err("it belongs to another replica set".into()),
        },
    }
}

/// Without `voters`, every member with a complete copy is taken for a voter.
fn describe(
    member: &MemberAddress,
    standing: Result<Option<Standing>, String>,
    leader: Option<&str>,
    voters: Option<&BTreeSet<ReplicaId>>,
    watermark: u64,
) -> MemberReport {
    let votes =
        |standing: &Standing| voters.is_none_or(|voters| voters.contains(&standing.replica()));
    let role = match &standing {
        Err(_) => Role::Unreachable,
        Ok(_) if leader == Some(&member.name) => Role::Leader,
        Ok(Some(standing)) if standing.is_complete && votes(standing) => Role::Follower,
        Ok(_) => Role::CatchingUp,
    };

    let joined = standing.clone().ok().flatten();
    let free_bytes = joined.and_then(|standing| standing.free_bytes);
    MemberReport {
        member: member.clone(),
        role,
        applied: joined.and_then(|standing| standing.applied),
        lag_entries: None,
        lag_bytes: None,
        free_bytes,
        is_low_on_space: free_bytes.is_some_and(|free| free < watermark),
        lacks_space_to_lead: joined.is_some_and(|standing| standing.lacks_space_to_lead()),
        problem: standing.err(),
    }
}

fn add_lag(local: &Local, members: &mut [MemberReport]) {
    let Some(newest) = members.iter().filter_map(|member| member.applied).max() else {
        return;
    };

    for member in members {
        if member.role != Role::Unreachable {
            member.lag_entries = Some(newest - member.applied.unwrap_or(0));

            // An incomplete copy cannot tell the size of what it lacks.
            let storage = local.storage.get();
            let complete = storage.filter(|storage| storage.mirror.is_complete());
            member.lag_bytes = complete.map(|storage| lag_bytes(storage, member.applied, newest));
        }
    }
}

fn lag_bytes(storage: &Storage, applied: Option<u64>, newest: u64) -> u64 {
    let log = &storage.log;
    let purged = log.with(|state| state.purged).map(|entry| entry.index);
    if applied < purged {
        return storage.mirror.with(|manifest| {
            let files = manifest.files.values();
            let changed = files.filter(|file| Some(file.changed) > applied);
            changed.map(|file| file.length).sum()
        });
    }

    // The log may grow between the two readings.
    let missing = log.bytes_after(applied);
    missing.saturating_sub(log.bytes_after(Some(newest)))
}

fn availability_alarm(local: &Local, report: &Report, has_majority: bool) -> Option<Alarm> {
    if local.storage.get().is_none() {
        let reason = local.with(|state| state.waits_for.clone());
        return Some(Alarm {
            code: "replica-set-not-founded",
            text: format!("this member belongs to no replica set yet: {reason}"),
        });
    }

    if let Some(successor) = local.storage().mirror.value(Key::Successor) {
        let successor = String::from_utf8_lossy(&successor);
        return Some(Alarm {
            code: "replica-dissolved",
            text: format!(
                "the replica set is dissolved in favor of member {successor}; if that member has crashed, start it as before; if it runs as a single broker, stop this one; if its disk is lost, see `packhorse replica recover --help`"
            ),
        });
    }

    let is_listed = report
        .members
        .iter()
        .any(|member| member.member.name == report.name);
    if !is_listed || local.with(|state| state.is_removed) {
        return Some(Alarm {
            code: "replica-removed",
            text: "this member was removed from its replica set; stop it".into(),
        });
    }

    let mut missing = Vec::new();
    for member in &report.members {
        let name = &member.member.name;
        match (&member.problem, member.role) {
            (Some(problem), _) => missing.push(format!("member {name} is unreachable ({problem})")),
            (None, Role::CatchingUp) => missing.push(format!("member {name} is catching up")),
            (None, _) => {}
        }
    }
    let missing = missing.join(", ");

    if !has_majority && report.leader.is_none() {
        return Some(Alarm {
            code: "replica-no-majority",
            text: format!(
                "nothing is confirmed without a majority: {missing}; start the missing members, or if they are lost for good, see `packhorse replica recover --help`"
            ),
        });
    }
    if missing.is_empty() {
        return None;
    }
    Some(Alarm {
        code: "replica-degraded",
        text: format!(
            "{missing}; further failures that the set tolerates: {}",
            report.tolerated_failures
        ),
    })
}

fn space_alarm(report: &Report, watermark: u64) -> Option<Alarm> {
    let mut low = Vec::new();
    for member in &report.members {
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

    let is_low_leader =
        |member: &MemberReport| member.role == Role::Leader && member.is_low_on_space;
    let advice = if report.members.iter().any(is_low_leader) {
        ", or let a member with more space lead (`packhorse replica hand-over`)"
    } else {
        ""
    };
    Some(Alarm {
        code: "replica-disk-low",
        text: format!(
            "{}; producers stop unless the leader and a majority have {} MiB (data.min_free_bytes), so free some space there{advice}",
            low.join(", "),
            watermark.div_ceil(1 << 20)
        ),
    })
}

fn damage_alarm(local: &Local) -> Option<Alarm> {
    let why = local.with(|state| state.suspicion.clone())?;
    Some(Alarm {
        code: "replica-damage",
        text: format!("this member's copy may be damaged, and is compared with the others: {why}"),
    })
}

fn lag_alarm(local: &Local) -> Option<Alarm> {
    let rounds = local.with(|state| state.copy_rounds);
    if rounds < MAX_COPY_ROUNDS || local.storage.get()?.mirror.is_complete() {
        return None;
    }

    Some(Alarm {
        code: "replica-cannot-catch-up",
        text: format!(
            "clients write faster than this member copies, which it has tried {rounds} times; raise replication.log_bytes on the leader, reduce the load, or check this member's disk and link"
        ),
    })
}

fn settings_alarm(local: &Local, contacts: &[(String, Contact)]) -> Option<Alarm> {
    let options = &local.options;
    let mut differences = Vec::new();

    if let Some(stored) = local.stored_members()
        && stored.at_addresses_of(&options.members) != options.members
    {
        differences.push(format!("replication.members must become {stored}"));
    }
    for (name, contact) in contacts {
        let Contact::Answered(status) = contact else {
            continue;
        };

        let settings = BTreeSet::from_iter(options.settings.keys().chain(status.settings.keys()));
        for setting in settings {
            if options.settings.get(setting) != status.settings.get(setting) {
                differences.push(format!("{setting} differs on member {name}"));
            }
        }
    }

    if differences.is_empty() {
        return None;
    }
    Some(Alarm {
        code: "replica-settings-differ",
        text: format!(
            "a take-over would change the broker's behavior: {}",
            differences.join(", ")
        ),
    })
}
