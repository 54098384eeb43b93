//! How a member comes to belong to a set. It writes nothing until then.
//!
//! A set is founded only when all listed members answer with the same list, none has belonged to a
//! set, and at most one has a journal. No timeout founds one.

use crate::conversion::{self, Holding};
use crate::disk::{Directory, Disk};
use crate::end::End;
use crate::local::Local;
use crate::log::Log;
use crate::members::Members;
use crate::mirror::Mirror;
use crate::peers::Contact;
use crate::storage::{self, Storage};
use crate::transport::message::{Assets, Stage, Status};
use packhorse_consensus::types::random;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A member that gives up keeps answering for this long, so that the others see the reason too.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq)]
enum Decision {
    /// For this.
    Wait(String),
    Found,
    /// The set with this id.
    Join(u64),
    GiveUp(End),
}

/// Opens the member's storage, if its directory tells which set it belongs to.
pub(crate) async fn resume(local: &Arc<Local>) -> Result<Option<Storage>, End> {
    let data = &local.options.data;
    let holding = conversion::holding(data)?;
    if holding == Holding::Journal {
        packhorse_disk::check_active(data)?;
    }

    let mut assets = Assets {
        has_damaged_replica: false,
        has_journal: holding == Holding::Journal,
        has_users: conversion::has_users_file(data),
    };
    if holding == Holding::Replica {
        conversion::refuse_unfinished_recovery(data)?;
        let (log, mirror) = open_parts(local)?;
        let is_interrupted_founding =
            mirror.applied().is_none() && !packhorse_disk::is_member_directory(data);
        if let Some(set_id) = Storage::set_id(&log, &mirror)
            && !is_interrupted_founding
        {
            conversion::seal(data)?;
            conversion::remove_journal_names(data)?;
            return Ok(Some(start(local, log, mirror, set_id).await?));
        }

        log.stop();
        assets.has_damaged_replica = mirror.has_any_file()?;
    }

    local.change(|state| state.assets = assets);
    Ok(None)
}

fn open_parts(local: &Arc<Local>) -> io::Result<(Log, Mirror)> {
    let mut directory = Directory::open(&local.options.data)?;
    if local.options.may_write_directly {
        directory.allow_direct_writes()?;
    }

    let disk: Arc<dyn Disk> = Arc::new(directory);
    let shared = Arc::downgrade(local);
    storage::open_parts(&disk, local.options.log_bytes, move |error| {
        if let Some(local) = shared.upgrade() {
            local.fail(error.into());
        }
    })
}

async fn start(local: &Local, log: Log, mirror: Mirror, set_id: u64) -> io::Result<Storage> {
    let writer = log.clone();
    let started = Storage::start(log, mirror, set_id, &local.options.name, local.run).await;
    started.inspect_err(|_| writer.stop())
}

/// Waits until the member can found or join a set, and does so. Returns `None` if it is stopped.
pub(crate) async fn join(local: &Arc<Local>) -> Result<Option<Storage>, End> {
    while !local.has_ended() {
        let assets = local.with(|state| state.assets);
        let options = &local.options;
        let own = Own {
            name: &options.name,
            members: options.members.clone(),
            assets,
        };

        match decide(&own, &local.peers.contacts()) {
            Decision::Wait(reason) => {
                let before =
                    local.change(|state| std::mem::replace(&mut state.waits_for, reason.clone()));
                if before != reason {
                    tracing::info!("this member belongs to no replica set yet: {reason}");
                }
                sleep(CHECK_INTERVAL).await;
            }
            Decision::GiveUp(end) => {
                sleep(LINGER).await;

                // A member of the previous release accepts this one only after it has called it.
                if !matches!(decide(&own, &local.peers.contacts()), Decision::Join(_)) {
                    return Err(end);
                }
            }
            Decision::Found => return Ok(Some(found(local).await?)),
            Decision::Join(set_id) => return Ok(Some(enter(local, set_id, assets).await?)),
        }
    }
    Ok(None)
}

async fn found(local: &Arc<Local>) -> io::Result<Storage> {
    let set_id = random()?.max(1);
    let identity = storage::new_identity(set_id, &local.options.name)?;
    tracing::info!("founding the replica set {}", local.options.members);

    let shared = Arc::clone(local);
    let (log, mirror) = spawn_blocking(move || {
        let options = &shared.options;
        conversion::found(
            &options.data,
            identity,
            &options.name,
            &options.members,
            options.log_bytes,
        )?;
        open_parts(&shared)
    })
    .await??;

    start(local, log, mirror, set_id).await
}

async fn enter(local: &Arc<Local>, set_id: u64, assets: Assets) -> io::Result<Storage> {
    tracing::info!("joining the replica set {}", local.options.members);
    if assets.has_users {
        tracing::warn!(
            "users.toml in the data directory is ignored, because the replica set has its own users; delete it"
        );
    }

    let shared = Arc::clone(local);
    let (log, mirror) = spawn_blocking(move || {
        conversion::seal(&shared.options.data)?;
        open_parts(&shared)
    })
    .await??;
    start(local, log, mirror, set_id).await
}

struct Own<'a> {
    name: &'a str,
    members: Members,
    assets: Assets,
}

fn decide(own: &Own<'_>, contacts: &[(String, Contact)]) -> Decision {
    let mut silent = Vec::new();
    let mut conflicts = Vec::new();
    let mut waiting = Vec::new();
    let mut sets = Vec::new();

    for (name, contact) in contacts {
        match contact {
            Contact::None | Contact::Silent(_) => silent.push(name.as_str()),
            Contact::Refused(why) => conflicts.push(format!("member {name} is refused: {why}")),
            Contact::Answered(status) if !has_fitting_list(own, status) => {
                conflicts.push(format!(
                    "member {name} has the list {}, but this one has {}",
                    status.members, own.members
                ));
            }
            Contact::Answered(status) => match status.stage {
                Stage::Waiting(assets) => waiting.push((name.as_str(), assets)),
                Stage::Joined(standing) => sets.push((name.as_str(), standing.set_id)),
            },
        }
    }

    if let Some(&(name, set_id)) = sets.first() {
        return decide_on_set(own, name, set_id, &sets);
    }
    if let Some(conflict) = conflicts.first() {
        // If any other member agrees with this one, the mistake may be elsewhere.
        if conflicts.len() < contacts.len() {
            return Decision::Wait(conflict.clone());
        }
        return Decision::GiveUp(End::Config(format!(
            "{conflict}; give all members the same secret and the same list, and announce a new member with `packhorse replica add` before it starts"
        )));
    }

    waiting.push((own.name, own.assets));
    waiting.sort();
    decide_on_founding(own, &waiting, &silent)
}

/// A member may return to its set at another address.
fn has_fitting_list(own: &Own<'_>, other: &Status) -> bool {
    match other.stage {
        Stage::Waiting(_) => other.members == own.members,
        Stage::Joined(_) => other.members.has_names_of(&own.members),
    }
}

fn decide_on_set(own: &Own<'_>, name: &str, set_id: u64, sets: &[(&str, u64)]) -> Decision {
    if own.assets.has_journal {
        return Decision::GiveUp(End::Data(format!(
            "the data directory has a journal of its own, but member {name} already belongs to a replica set; if this journal is the current one, as after `packhorse replica dissolve` or `recover`, serve it without --replicas, or start the other members with empty directories; otherwise start this member with another, empty directory"
        )));
    }

    match sets.iter().find(|(_, other)| *other != set_id) {
        Some((other, _)) => Decision::Wait(format!(
            "members {name} and {other} belong to different replica sets"
        )),
        None => Decision::Join(set_id),
    }
}

/// `waiting` has this member too, and is ordered by name.
fn decide_on_founding(own: &Own<'_>, waiting: &[(&str, Assets)], silent: &[&str]) -> Decision {
    let names = |has: fn(&Assets) -> bool| {
        let members = waiting.iter().filter(|(_, assets)| has(assets));
        Vec::from_iter(members.map(|(name, _)| *name))
    };

    let with_journal = names(|assets| assets.has_journal);
    if with_journal.len() > 1 {
        let conflict = format!(
            "members {} each have a journal, but a replica set is founded from at most one; start all but one with an empty directory",
            with_journal.join(" and ")
        );
        if own.assets.has_journal {
            return Decision::GiveUp(End::Data(conflict));
        }
        return Decision::Wait(conflict);
    }

    if let Some(name) = names(|assets| assets.has_damaged_replica).first() {
        return Decision::Wait(format!(
            "member {name} has belonged to a replica set, and none of that set's other members answers; to found a new one, empty its directory"
        ));
    }
    if !silent.is_empty() {
        return Decision::Wait(format!("waiting for {}", silent.join(" and ")));
    }

    let with_users = names(|assets| assets.has_users);
    let founder = with_journal.first().or(with_users.first());
    let founder = founder.copied().unwrap_or(waiting[0].0);
    if founder == own.name {
        return Decision::Found;
    }
    Decision::Wait(format!("waiting for member {founder} to found it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "a=x:1,b=x:2,c=x:3";
    const EMPTY: Assets = Assets {
        has_damaged_replica: false,
        has_journal: false,
        has_users: false,
    };
    const JOURNAL: Assets = Assets {
        has_journal: true,
        ..EMPTY
    };

    fn answer(members: &str, assets: Assets) -> Contact {
        Contact::Answered(Box::new(Status {
            name: String::new(),
            run: 0,
            members: members.parse().unwrap(),
            stage: Stage::Waiting(assets),
            journal_format: 0,
            time_scale: 1,
            settings: Default::default(),
            details: None,
        }))
    }

    /// Returns what member a decides.
    fn decision(assets: Assets, b: Contact, c: Contact) -> String {
        let own = Own {
            name: "a",
            members: LIST.parse().unwrap(),
            assets,
        };
        format!("{:?}", decide(&own, &[("b".into(), b), ("c".into(), c)]))
    }

    #[test]
    fn a_set_is_founded_only_when_all_agree() {
        let empty = || answer(LIST, EMPTY);
        let other_list = || answer("a=x:1,b=x:2,c=x:4", EMPTY);
        let damaged = Assets {
            has_damaged_replica: true,
            ..EMPTY
        };

        for (assets, b, c, expected) in [
            (EMPTY, empty(), empty(), "Found"),
            (EMPTY, empty(), Contact::None, "waiting for c"),
            (EMPTY, answer(LIST, JOURNAL), empty(), "member b to found"),
            (EMPTY, answer(LIST, damaged), empty(), "has belonged"),
            (JOURNAL, answer(LIST, JOURNAL), Contact::None, "GiveUp(Data"),
            (EMPTY, empty(), other_list(), "Wait(\"member c has the list"),
            (EMPTY, other_list(), other_list(), "GiveUp(Config"),
        ] {
            let decision = decision(assets, b, c);
            assert!(decision.contains(expected), "{expected}: {decision}");
        }
    }
}
