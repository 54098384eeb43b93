//! Fetches pages that fail their checksums from the other members.
//!
//! The checksums say which content is right. So one other member is enough, and the file may be in use.

use crate::copy::{CHUNK_BYTES, fetch_chunk_promptly, with_mirror};
use crate::disk::Name;
use crate::local::Local;
use crate::mirror::{Mirror, PAGE_BYTES};
use crate::transport::client::Caller;
use crate::transport::message::{ChunkContent, ChunkRequest};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

const LAG_POLL_INTERVAL: Duration = Duration::from_millis(10);

struct Request {
    number: u64,
    range: Range<u64>,
    /// Dropping it ends the caller's wait.
    _done: mpsc::Sender<()>,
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

    /// Blocks until the pages are restored, or no member has them.
    pub(crate) fn restore(&self, number: u64, range: Range<u64>) {
        let (done, ended) = mpsc::channel();
        let request = Request {
            number,
            range,
            _done: done,
        };
        if self.0.send(request).is_ok() {
            let _ = ended.recv();
        }
    }
}

async fn serve(local: Arc<Local>, mut requests: UnboundedReceiver<Request>) {
    while let Some(request) = requests.recv().await {
        if !restore(&local, request.number, request.range.clone()).await {
            local.change(|state| state.has_served_damage = true);
        }
    }
}

/// Restores the damaged pages that `range` touches, as far as other members have them. Returns
/// whether all are intact afterwards.
pub(crate) async fn restore(local: &Local, number: u64, range: Range<u64>) -> bool {
    // The rest of the copy is compared too.
    local.suspect("a file of the journal was damaged".into());

    let mut others = local.peers.in_set(local.storage().identity.set_id);
    others.sort_by_key(|other| std::cmp::Reverse(other.standing.applied));

    for other in others {
        match restore_from(local, &other.name, number, range.clone()).await {
            Ok(true) => return true,
            Ok(false) => {}
            Err(error) => tracing::warn!(
                "cannot repair replica/{} from member {}: {error}",
                Name::File(number),
                other.name
            ),
        }
    }
    false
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
            if with_mirror(local, restore).await? {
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
