//! The state of a set as one member sees it, for operators.

mod alarms;

use crate::local::Local;
use crate::members::{MemberAddress, Members};
use crate::peers::Contact;
use crate::storage::Storage;
use crate::transport::message::{Stage, Standing, Status};
use crate::upgrade;
use openraft::async_runtime::watch::WatchReceiver;
use packhorse_consensus::types::ReplicaId;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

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
    /// Its release cannot open the journal.
    pub is_too_old: bool,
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

/// Returns whether this member serves, or relays and could stand in for any other.
pub(crate) fn is_ready(local: &Local) -> bool {
    if local.with(|state| state.serves().is_none()) {
        return local.with(|state| state.leader.is_some() && state.is_voting && !state.is_stopping);
    }

    // A leader keeps its lease while its followers answer, even if they can store nothing.
    let stalled = local.with(|state| state.stalled.clone());
    let members = local.members();
    let is_working = |member: &&MemberAddress| {
        let name = &member.name;
        *name == local.options.name || (local.peers.answers(name) && !stalled.contains(name))
    };
    let working = members.all().iter().filter(is_working).count();
    stalled.is_empty() || working * 2 > local.with(|state| state.voters.len())
}

pub(crate) fn report(local: &Local) -> Report {
    let metrics = local
        .raft
        .get()
        .map(|raft| raft.metrics().borrow_watched().clone());
    let voters = BTreeSet::from_iter(local.with(|state| state.voters.clone()));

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
            || (leader.is_some() && !contact.is_some_and(|(_, contact)| is_voting(contact)))
            || is_lagging(local, &described)
            || must_copy(local, &described);
        if described.role == Role::Follower && is_behind {
            described.role = Role::CatchingUp;
        }

        let status = contact.and_then(|(_, contact)| status_of(contact));
        described.is_too_old =
            status.is_some_and(|status| upgrade::is_too_old(local, status.journal_format));
        members.push(described);
    }
    add_lag(local, &mut members);

    let statuses = Vec::from_iter(
        contacts
            .iter()
            .filter_map(|(_, contact)| status_of(contact)),
    );

    let mut voting: usize = 0;
    let mut dependable: usize = 0;
    for member in &members {
        if matches!(member.role, Role::Leader | Role::Follower) {
            voting += 1;
            dependable += usize::from(!member.is_low_on_space && !member.is_too_old);
        }
    }

    let voter_count = known_voters.map_or(members.len(), BTreeSet::len);
    let majority = voter_count.max(Members::MIN) / 2 + 1;
    let has_majority = voting >= majority;

    let mut report = Report {
        name: own.name,
        leader,
        term: metrics.map_or(0, |metrics| metrics.current_term),
        tolerated_failures: dependable.saturating_sub(majority),
        members,
        alarms: Vec::new(),
    };
    let view = alarms::View {
        local,
        report: &report,
        statuses,
        has_majority,
        watermark,
    };
    report.alarms = view.alarms();
    report
}

fn status_of(contact: &Contact) -> Option<&Status> {
    match contact {
        Contact::Answered(status) => Some(status),
        _ => None,
    }
}

/// Returns false if a member says that it could not stand in for another.
fn is_voting(contact: &Contact) -> bool {
    let details = status_of(contact).and_then(|status| status.details.as_ref());
    details.is_none_or(|details| details.is_voting && !details.is_stopping)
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
        is_too_old: false,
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
