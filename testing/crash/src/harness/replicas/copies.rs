//! Compares the members' copies of the journal at the end of a run.

use super::files;
use super::member::Member;
use super::set::{Health, ReplicaSet};
use packhorse_test_support::{Signal, pause};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, PartialEq, Eq)]
struct Digest {
    length: usize,
    checksum: u32,
}

/// The digests of a member's files, by name.
type Digests = BTreeMap<OsString, Digest>;

/// Waits until the copies of an idle set are identical, and returns the number of files in each.
/// The journal's background work, deferred deletions and repairs may change them for a while.
pub(super) fn await_identical(set: &mut ReplicaSet) -> Result<usize, String> {
    let deadline = Instant::now() + set.timeout;
    loop {
        let is_level = |health: Health| health.lowest_applied == health.highest_applied;
        set.await_health("equal applied indexes", is_level)?;

        // A pause can cause an election, which changes the files. So the running members are
        // compared first.
        let outcome = compare(&set.members).and_then(|_| compare_paused(&set.members));
        match outcome {
            Ok(count) => return Ok(count),
            Err(difference) if Instant::now() > deadline => return Err(difference),
            Err(_) => pause(RETRY_INTERVAL),
        }
    }
}

fn compare_paused(members: &[Member]) -> Result<usize, String> {
    for member in members {
        member.signal(Signal::STOP);
    }

    let outcome = compare(members);

    for member in members {
        member.signal(Signal::CONT);
    }
    outcome
}

/// Returns the number of files in each copy, or the first difference.
fn compare(members: &[Member]) -> Result<usize, String> {
    let read = |member: &Member| {
        read_digests(member).map_err(|error| files::describe(&member.setup.data, &error))
    };

    let first = &members[0];
    let expected = read(first)?;
    if expected.is_empty() {
        return Err(format!("member {} has no files", first.name));
    }

    for member in &members[1..] {
        let actual = read(member)?;
        let mut names = expected.keys().chain(actual.keys());
        if let Some(name) = names.find(|name| expected.get(*name) != actual.get(*name)) {
            return Err(format!(
                "the copies differ: {name:?} is {:?} on {}, and {:?} on {}",
                expected.get(name),
                first.name,
                actual.get(name),
                member.name
            ));
        }
    }
    Ok(expected.len())
}

fn read_digests(member: &Member) -> io::Result<Digests> {
    let mut digests = Digests::new();
    for path in files::list(&member.setup.data, files::MIRROR)? {
        let content = fs::read(&path)?;
        let digest = Digest {
            length: content.len(),
            checksum: crc32c::crc32c(&content),
        };
        digests.insert(path.file_name().unwrap_or_default().to_owned(), digest);
    }
    Ok(digests)
}
