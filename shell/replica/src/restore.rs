//! Fetches pages that fail their checksums from the other members.
//!
//! The checksums say which content is right. So one other member is enough, and the file may be in use.

use crate::copy::{CHUNK_BYTES, fetch_chunk_promptly, with_mirror};
use crate::disk::Name;
use crate::local::Local;
use crate::mirror::{Mirror, PAGE_BYTES};
use crate::peers::OtherMember;
use crate::transport::client::Caller;
use crate::transport::message::{ChunkContent, ChunkRequest};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

const LAG_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A deferred read is repeated several times within this.
const AWAITED_FOR: Duration = Duration::from_secs(2);

struct Request {
    number: u64,
    range: Range<u64>,
    may_defer: bool,
    /// Takes whether the read is deferred.
    done: mpsc::Sender<bool>,
}

/// Restores pages for the threads of the journal, each of which waits for its request.
#[derive(Clone)]
pub(crate) struct Restorer(UnboundedSender<Request>);

impl Restorer {
    pub(crate) fn start(local: Arc<Local>) -> Restorer {
        let (sender, requests) = unbounded_channel();
        tokio::spawn(serve(local, requests));
        Restorer(sender)
    }

    /// Returns one that restores nothing, for a test without other members.
    #[cfg(test)]
    pub(crate) fn idle() -> Restorer {
        Restorer(unbounded_channel().0)
    }

    /// Blocks until the pages are restored, or no member that answers has them. Returns whether the
    /// read must be repeated later, because another member may have them. That needs `may_defer`.
    pub(crate) fn restore(&self, number: u64, range: Range<u64>, may_defer: bool) -> bool {
        let (done, is_deferred) = mpsc::channel();
        let request = Request {
            number,
            range,
            may_defer,
            done,
        };
        self.0.send(request).is_ok() && is_deferred.recv().unwrap_or(false)
    }
}

async fn serve(local: Arc<Local>, mut requests: UnboundedReceiver<Request>) {
    while let Some(request) = requests.recv().await {
        let is_deferred = restore_or_defer(&local, &request).await;
        // The tenure may have ended meanwhile.
        let _ = request.done.send(is_deferred);
    }
}

async fn restore_or_defer(local: &Local, request: &Request) -> bool {
    let number = request.number;
    let (is_awaited, is_skipped) = local.with(|state| {
        let damage = &state.damage;
        (damage.is_awaited(number), damage.skipped.contains(&number))
    });
    let may_wait = request.may_defer && !is_skipped;

    // The comparison of the copies keeps trying to restore a file that is awaited.
    let others = local.peers.in_set(local.storage().identity.set_id);
    let must_wait = if may_wait && is_awaited && is_any_copy_missing(local, number, &others) {
        true
    } else {
        match restore(local, number, request.range.clone()).await {
            Outcome::Intact => return false,
            Outcome::InDoubt => may_wait,
            Outcome::Damaged => false,
        }
    };

    local.change(|state| {
        if must_wait {
            state.damage.awaited.insert(number, Instant::now());
        } else {
            state.has_served_damage = true;
        }
    });
    must_wait
}

/// Returns whether a member that may have an intact copy of the file cannot be asked now.
fn is_any_copy_missing(local: &Local, number: u64, others: &[OtherMember]) -> bool {
    let file = local.storage().mirror.file_by_number(number);
    let changed = file.map(|file| file.changed);

    let is_behind = |other: &OtherMember| other.standing.applied < changed && !other.is_voting();
    others.len() + 1 < local.members().all().len() || others.iter().any(is_behind)
}

/// The damaged files that the running journal has tried to read, by number.
#[derive(Default)]
pub(crate) struct Damage {
    /// Those whose reads are deferred, with the time of the last attempt.
    awaited: BTreeMap<u64, Instant>,
    /// Those for which an operator has ended the wait.
    skipped: BTreeSet<u64>,
}

impl Damage {
    fn is_awaited(&self, number: u64) -> bool {
        let attempt = self.awaited.get(&number);
        attempt.is_some_and(|at| at.elapsed() < AWAITED_FOR)
    }

    pub(crate) fn is_any_awaited(&self) -> bool {
        self.awaited.keys().any(|number| self.is_awaited(*number))
    }

    /// Lets the deferred reads go on. Returns whether there were any.
    pub(crate) fn skip_awaited(&mut self) -> bool {
        let was_any_awaited = self.is_any_awaited();
        self.skipped
            .extend(std::mem::take(&mut self.awaited).into_keys());
        was_any_awaited
    }
}

pub(crate) enum Outcome {
    Intact,
    /// A member that may have the pages could not be asked.
    InDoubt,
    /// No member has them.
    Damaged,
}

/// Restores the damaged pages that `range` touches, as far as other members have them.
pub(crate) async fn restore(local: &Local, number: u64, range: Range<u64>) -> Outcome {
    // The rest of the copy is compared too.
    local.suspect("a file of the journal was damaged".into());

    let mut others = local.peers.in_set(local.storage().identity.set_id);
    others.sort_by_key(|other| std::cmp::Reverse(other.standing.applied));

    let mut is_in_doubt = is_any_copy_missing(local, number, &others);
    for other in others {
        match restore_from(local, &other.name, number, range.clone()).await {
            Ok(true) => return Outcome::Intact,
            Ok(false) => {}
            Err(error) => {
                is_in_doubt = true;
                tracing::warn!(
                    "cannot repair replica/{} from member {}: {error}",
                    Name::File(number),
                    other.name
                );
            }
        }
    }

    if is_in_doubt {
        Outcome::InDoubt
    } else {
        Outcome::Damaged
    }
}

/// Connects to a member, and waits a moment until it has applied the entry at `index`. Before that, its
/// pages may be outdated.
async fn connect_up_to_date(local: &Local, member: &str, index: u64) -> io::Result<Caller> {
    let connected = Caller::connect(local, member).await;
    let mut source = connected.map_err(io::Error::other)?;

    let set_id = local.storage().identity.set_id;
    let deadline = Instant::now() + local.timing.lease();
    loop {
        let standing = source.status.standing_in(set_id);
        if standing.is_some_and(|standing| standing.applied >= Some(index)) {
            return Ok(source);
        }
        if Instant::now() >= deadline {
            return Err(io::Error::other("it is behind"));
        }

        sleep(LAG_POLL_INTERVAL).await;
        source.greet_again(local).await?;
    }
}

/// Returns whether the range is intact afterwards.
async fn restore_from(
    local: &Local,
    member: &str,
    number: u64,
    range: Range<u64>,
) -> io::Result<bool> {
    let Some(file) = local.storage().mirror.file_by_number(number) else {
        return Ok(true);
    };
    let mut source = connect_up_to_date(local, member, file.changed).await?;

    let start = range.start - range.start % PAGE_BYTES;
    let end = range.end.next_multiple_of(PAGE_BYTES);
    let chunks = (start..end).step_by(CHUNK_BYTES as usize);
    let chunks = chunks.map(|offset| offset..end.min(offset + u64::from(CHUNK_BYTES)));
    let mut parts = VecDeque::from_iter(chunks);

    let mut is_intact = true;
    while let Some(part) = parts.pop_front() {
        let offset = part.start;
        let length = (part.end - part.start) as u32;
        if is_part_intact(local, number, offset, length).await {
            continue;
        }

        let request = ChunkRequest {
            number,
            offset,
            length,
            known: None,
        };
        let content = fetch_chunk_promptly(local, &mut source, request)
            .await?
            .content;

        // The other member's damage may be in another page.
        if content == ChunkContent::Unreadable
            && let Some(halves) = halve(&part)
        {
            parts.extend(halves);
            continue;
        }

        if let Some(bytes) = content.into_bytes(length) {
            let restore = move |mirror: &Mirror| mirror.restore(number, offset, &bytes);
            let restored = with_mirror(local, restore).await;
            // A leader whose disk takes no repair makes way for a member that has the pages.
            if restored.is_err() {
                local.change(|state| state.has_served_damage |= state.serving_term.is_some());
            }
            if restored? {
                log_repair(number, offset, length);
            }
        }
        is_intact &= is_part_intact(local, number, offset, length).await;
    }
    Ok(is_intact)
}

/// Splits a range at the beginning of a page, unless it has only one.
pub(crate) fn halve(range: &Range<u64>) -> Option<[Range<u64>; 2]> {
    let pages = (range.end - range.start).div_ceil(PAGE_BYTES);
    if pages < 2 {
        return None;
    }

    let middle = range.start + pages / 2 * PAGE_BYTES;
    Some([range.start..middle, middle..range.end])
}

async fn is_part_intact(local: &Local, number: u64, offset: u64, length: u32) -> bool {
    let read = with_mirror(local, move |mirror| mirror.read(number, offset, length)).await;
    read.is_ok_and(|read| read.is_intact)
}

pub(crate) fn log_repair(number: u64, offset: u64, length: u32) {
    tracing::error!(
        "replica/{} was damaged in the {length} bytes from {offset} on, and is repaired from another member; check the disk",
        Name::File(number)
    );
}
