//! Catching up when the leader's log no longer has the missing entries.
//!
//! The member copies the files that have changed since its own position, while the leader goes on
//! using them. They then have the content of the leader's manifest or a later one, and applying the
//! log from that manifest on makes them exact. If the log has moved on meanwhile, another round
//! copies what has changed since.

use crate::Raft;
use crate::change::Key;
use crate::disk::{Name, is_zeros};
use crate::divergence::{self, LeaderLog};
use crate::local::Local;
use crate::machine::decode_manifest;
use crate::mirror::{Copying, FileEntry, Files, Manifest, Mirror, Term};
use crate::restore::halve;
use crate::transport::client::Caller;
use crate::transport::connection::unexpected;
use crate::transport::message::{
    ChunkContent, ChunkRequest, ChunkResponse, Description, Digest, Install, Request, Response,
    Status,
};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::Vote;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::Instant;

/// The pause before a copy that has filled the disk is tried again.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);
/// One chunk is on its way at a time, which leaves a slow link to the heartbeats in between.
pub(crate) const CHUNK_BYTES: u32 = 256 << 10;
/// A file is flushed after this many bytes, so that a slow disk slows the copy down, and not the log.
const SYNC_BYTES: u64 = 16 << 20;
/// Maximum files that are being flushed while the next one is copied. One after the other, many
/// small files would take longer on a slow disk than the leader keeps its log.
const MAX_SYNCS: usize = 8;

const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A checksum would not do: the journal's own ones make different contents have the same.
pub(crate) fn digest(bytes: &[u8]) -> Digest {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("32 bytes")
}

/// Spreads work over time.
pub(crate) struct Throttle {
    next_at: Instant,
}

impl Throttle {
    pub(crate) fn new() -> Throttle {
        Throttle {
            next_at: Instant::now(),
        }
    }

    pub(crate) async fn charge(&mut self, bytes: u64, bytes_per_second: u64) {
        // Timers are coarser than a chunk's share of the time, so a little credit is kept.
        let earliest = Instant::now() - Duration::from_millis(10);
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        self.next_at = self.next_at.max(earliest) + cost;
        if self.next_at > Instant::now() {
            tokio::time::sleep_until(self.next_at).await;
        }
    }
}

/// Runs an action on the mirror, on a thread that may block.
pub(crate) async fn with_mirror<T: Send + 'static>(
    local: &Local,
    action: impl FnOnce(&Mirror) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let mirror = Arc::clone(&local.storage().mirror);
    spawn_blocking(move || action(&mirror)).await?
}

pub(crate) async fn serve_chunk(local: &Local, request: ChunkRequest) -> io::Result<ChunkResponse> {
    if request.length > CHUNK_BYTES {
        return Err(unexpected());
    }

    let must_be_intact = local.storage().is_mirror_consistent();
    let read = with_mirror(local, move |mirror| {
        let chunk = mirror.read_chunk(request.number, request.offset, request.length)?;
        let Some(chunk) = chunk else {
            return Ok(ChunkResponse {
                changed: None,
                content: ChunkContent::Absent,
            });
        };
        if chunk.is_damaged() {
            let name = Name::File(request.number);
            return Err(io::Error::other(format!(
                "replica/{name} fails its checksums"
            )));
        }

        let content = if !chunk.is_intact {
            ChunkContent::Unreadable
        } else if request
            .known
            .is_some_and(|known| known == digest(&chunk.bytes))
        {
            ChunkContent::Known
        } else if is_zeros(&chunk.bytes) {
            ChunkContent::Zeros(chunk.bytes.len() as u32)
        } else {
            ChunkContent::Data(chunk.bytes)
        };

        // Content that may be ahead of the manifest must not count in a comparison of the copies.
        let changed = chunk.changed.filter(|_| must_be_intact);
        Ok(ChunkResponse { changed, content })
    });

    Ok(read.await.unwrap_or_else(|error| {
        if must_be_intact {
            local.suspect(error.to_string());
        }
        ChunkResponse {
            changed: None,
            content: ChunkContent::Unreadable,
        }
    }))
}

pub(crate) async fn fetch_chunk(
    local: &Local,
    source: &mut Caller,
    request: ChunkRequest,
) -> io::Result<ChunkResponse> {
    match source.call(local, Request::Chunk(request)).await? {
        Response::Chunk(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

/// Like [`fetch_chunk`], but gives up on a member whose disk is stuck, because another may have the
/// chunk too.
pub(crate) async fn fetch_chunk_promptly(
    local: &Local,
    source: &mut Caller,
    request: ChunkRequest,
) -> io::Result<ChunkResponse> {
    let fetch = fetch_chunk(local, source, request);
    tokio::time::timeout(local.timing.stuck_disk(), fetch).await?
}

/// Copies the files of a leader's snapshot, and passes it to Raft. Returns this member's vote.
pub(crate) async fn install(
    local: &Local,
    raft: &Raft,
    leader: &Status,
    Install { vote, snapshot }: Install,
) -> io::Result<Vote> {
    let _copying = local.copying.lock().await;
    let storage = local.storage();
    if let Some(current) = storage.log.with(|state| state.vote)
        && current.leader_id > vote.leader_id
    {
        return Ok(current);
    }

    let mut source = connect_to_leader(local, leader).await?;
    let description = fetch_description(local, &mut source).await?;
    let terms = description.map_or_else(Vec::new, |description| description.terms);
    let log = LeaderLog {
        leader: vote.leader_id,
        entries: snapshot.meta.last_log_id.as_slice(),
        terms: &terms,
    };
    divergence::check(local, &log)?;

    // Raft ignores a snapshot of what it has committed. The files then stay as they are.
    let committed = raft.with_raft_state(|state| state.local_committed().copied());
    let committed = committed.await.map_err(io::Error::other)?;
    if committed < snapshot.meta.last_log_id {
        let manifest = decode_manifest(snapshot.snapshot.clone())?;
        await_applied(local, committed.map(|entry| entry.index), &manifest).await?;

        let users = manifest.values.get(&Key::Users).cloned();
        local.change(|state| state.offered_users = users);

        let copied = copy_files(local, source, manifest).await;
        if let Err(error) = copied {
            let leader = &leader.name;
            tracing::warn!("cannot copy the journal from member {leader}: {error}; trying again");
            if error.kind() == io::ErrorKind::StorageFull {
                tokio::time::sleep(FULL_DISK_PAUSE).await;
            }
            return Err(error);
        }
        let adopt = move |mirror: &Mirror| {
            mirror.history.adopt(terms);
            Ok(())
        };
        with_mirror(local, adopt).await?;
    }

    let response = raft.install_full_snapshot(vote, snapshot).await;
    Ok(response.map_err(io::Error::other)?.vote)
}

/// Waits until the mirror has applied the entry at `index`, because an entry that is applied during the
/// copy would end it. If the disk is full, that needs the space of the files that `target` no longer
/// has. The leader offers a newer manifest after a failure.
async fn await_applied(local: &Local, index: Option<u64>, target: &Manifest) -> io::Result<()> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while local.storage().mirror.applied() < index {
        if Instant::now() >= deadline {
            let _end = EndOfCopy(local);
            let target = target.clone();
            with_mirror(local, move |mirror| mirror.remove_obsolete(&target)).await?;
            return Err(io::Error::other("the disk is full or slow"));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Notes the end of a copy, even if that is canceled.
struct EndOfCopy<'a>(&'a Local);

impl Drop for EndOfCopy<'_> {
    fn drop(&mut self) {
        let now = std::time::Instant::now();
        self.0.change(|state| state.copied_at = Some(now));
    }
}

async fn connect_to_leader(local: &Local, leader: &Status) -> io::Result<Caller> {
    // The leader may have been added while this member was away.
    let members = local.members();
    let address = members
        .get(&leader.name)
        .or(leader.members.get(&leader.name));
    let connected = Caller::connect_to(local, address.ok_or_else(unexpected)?).await;
    let source = connected.map_err(io::Error::other)?;

    // Another process may have an empty or an older disk.
    if source.status.run != leader.run {
        return Err(io::Error::other("it has restarted"));
    }
    Ok(source)
}

pub(crate) fn describe(local: &Local) -> Description {
    let mirror = &local.storage().mirror;
    let manifest = mirror.with(Manifest::to_bytes);
    Description {
        manifest,
        terms: mirror.history.terms(),
    }
}

/// Returns `None` if the member's release cannot describe its mirror.
async fn fetch_description(local: &Local, source: &mut Caller) -> io::Result<Option<Description>> {
    if source.status.details.is_none() {
        return Ok(None);
    }

    match source.call(local, Request::Describe).await? {
        Response::Description(description) => Ok(Some(description)),
        _ => Err(unexpected()),
    }
}

/// Returns a leader's history, at least back to what this member has committed.
pub(crate) async fn leader_terms(local: &Local, leader: &Status) -> io::Result<Vec<Term>> {
    let details = leader.details.as_ref();
    let latest = details.map_or_else(Vec::new, |details| details.terms.clone());
    let committed = local.storage().last_committed();
    let has_gap = committed.zip(latest.first());
    if !has_gap.is_some_and(|(committed, oldest)| oldest.is_after(committed)) {
        return Ok(latest);
    }

    let mut source = connect_to_leader(local, leader).await?;
    let description = fetch_description(local, &mut source).await?;
    Ok(description.map_or(latest, |description| description.terms))
}

/// Lets a follower whose disk is full go on, once the leader's files would fit. The entries that
/// unlink a consumed backlog come after those that write it, so the follower skips those writes.
///
/// The leader need not serve yet, because it may need this follower for its first commit.
pub(crate) async fn skip_obsolete_files(local: &Local) -> io::Result<()> {
    let storage = local.storage();
    let vote = storage.log.with(|state| state.vote);
    let Some(leader) = vote
        .filter(|vote| vote.committed)
        .map(|vote| vote.leader_id)
    else {
        return Ok(());
    };
    let mut others = local.peers.in_set(storage.identity.set_id).into_iter();
    let Some(other) = others.find(|other| other.standing.replica() == leader.node_id) else {
        return Ok(());
    };

    let _copying = local.copying.lock().await;
    let connected = Caller::connect(local, &other.name).await;
    let mut source = connected.map_err(io::Error::other)?;
    let Some(description) = fetch_description(local, &mut source).await? else {
        return Ok(());
    };

    // The reserve is used up, and is refilled only afterwards.
    let mirror = &storage.mirror;
    let target = decode_manifest(description.manifest)?;
    let fits = mirror.capacity_with_reserve() > Some(target.disk_bytes());
    let newer = target.meta.last_log_id;
    let Some(last) = newer.filter(|last| fits && Some(last.index) > mirror.applied()) else {
        return Ok(());
    };

    // The check lets a deposed leader pass, whose files must not count here.
    if storage.log.with(|state| state.vote) != vote {
        return Ok(());
    }
    let log = LeaderLog {
        leader,
        entries: &[last],
        terms: &description.terms,
    };
    divergence::check(local, &log)?;

    let _end = EndOfCopy(local);
    with_mirror(local, move |mirror| mirror.remove_obsolete(&target)).await
}

async fn copy_files(local: &Local, source: Caller, manifest: Manifest) -> io::Result<()> {
    let mirror = &local.storage().mirror;
    if mirror.is_complete() {
        local.change(|state| state.copy_rounds = 0);
    }

    // A later round copies what clients have written meanwhile, and must outrun them.
    let bytes_per_second = match local.with(|state| state.copy_rounds) {
        0 => local.options.copy_bytes_per_second,
        _ => u64::MAX,
    };

    let _end = EndOfCopy(local);
    let mut files = Vec::from_iter(manifest.files.values().copied());
    let copy = with_mirror(local, move |mirror| mirror.begin_copy(&manifest)).await?;

    files.retain(|file| mirror.file_by_number(file.number) != Some(*file));
    tracing::info!(
        "catching up: copying {} files of {} bytes from member {}",
        files.len(),
        files.iter().map(|file| file.length).sum::<u64>(),
        source.status.name
    );

    let mut round = Round {
        local,
        source,
        copy,
        throttle: Throttle::new(),
        bytes_per_second,
        syncs: JoinSet::new(),
    };
    for file in files {
        round.copy_file(file).await?;
    }
    round.await_syncs(0).await?;
    round.change(|_| Ok(())).await?;

    local.change(|state| state.copy_rounds += 1);
    Ok(())
}

/// One round of copying.
struct Round<'a> {
    local: &'a Local,
    source: Caller,
    copy: Copying,
    throttle: Throttle,
    bytes_per_second: u64,
    /// The flushes in progress.
    syncs: JoinSet<io::Result<()>>,
}

impl Round<'_> {
    /// Changes files, unless the round has been overtaken.
    async fn change<T: Send + 'static>(
        &mut self,
        change: impl FnOnce(&Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let copy = self.copy;
        with_mirror(self.local, move |mirror| mirror.continue_copy(copy, change)).await
    }

    async fn copy_file(&mut self, file: FileEntry) -> io::Result<()> {
        let FileEntry { number, length, .. } = file;
        let prepare = move |files: &Files| {
            let is_new = match files.disk().read(Name::File(number), 0, 1) {
                Ok(start) => start.is_empty(),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            files.allocate(number, length)?;
            files.set_length(number, length)?;
            Ok(is_new)
        };
        let is_new = self.change(prepare).await?;

        for offset in (0..length).step_by(CHUNK_BYTES as usize) {
            let length = (length - offset).min(CHUNK_BYTES.into()) as u32;
            if !self.copy_chunk(number, offset, length, is_new).await? {
                break;
            }
            if offset > 0 && offset % SYNC_BYTES == 0 {
                self.start_sync(number);
                self.await_syncs(0).await?;
            }
        }

        self.start_sync(number);
        self.await_syncs(MAX_SYNCS).await
    }

    /// Returns false if the leader no longer has the file. A later entry then unlinks it.
    async fn copy_chunk(
        &mut self,
        number: u64,
        offset: u64,
        length: u32,
        is_new: bool,
    ) -> io::Result<bool> {
        let mut own: Option<Bytes> = None;
        if !is_new {
            let read = move |mirror: &Mirror| mirror.read(number, offset, length);
            own = match with_mirror(self.local, read).await {
                Ok(read) if read.is_intact => Some(read.bytes),
                _ => None,
            };
        }

        let request = ChunkRequest {
            number,
            offset,
            length,
            known: own.as_deref().map(digest),
        };
        let response = fetch_chunk(self.local, &mut self.source, request).await?;

        match response.content {
            ChunkContent::Absent => return Ok(false),
            ChunkContent::Unreadable => {
                let range = offset..offset + u64::from(length);
                return self.copy_around_damage(number, range, is_new).await;
            }
            ChunkContent::Known => {}
            ChunkContent::Zeros(_) if is_new => {
                let zeros = u64::from(length);
                self.change(move |files| files.update_checksums(number, offset, &[], zeros))
                    .await?;
            }
            content => {
                let bytes = content.into_bytes(length).ok_or_else(unexpected)?;
                self.change(move |files| files.write(number, offset, &bytes, 0))
                    .await?;
                self.throttle
                    .charge(length.into(), self.bytes_per_second)
                    .await;
            }
        }
        Ok(true)
    }

    /// Copies the pages of a range that the leader can read. The others are left to be repaired from
    /// any member, so that one damaged message does not keep all the rest from being copied.
    async fn copy_around_damage(
        &mut self,
        number: u64,
        range: Range<u64>,
        is_new: bool,
    ) -> io::Result<bool> {
        let Some(halves) = halve(&range) else {
            self.change(move |files| files.mark_damaged(number, range.start))
                .await?;
            self.local
                .suspect("the leader could not read all of its copy".into());
            return Ok(true);
        };

        for half in halves {
            let length = (half.end - half.start) as u32;
            if !Box::pin(self.copy_chunk(number, half.start, length, is_new)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn start_sync(&mut self, number: u64) {
        let mirror = Arc::clone(&self.local.storage().mirror);
        self.syncs
            .spawn_blocking(move || mirror.files().sync(number));
    }

    /// Waits until at most `remaining` flushes are in progress.
    async fn await_syncs(&mut self, remaining: usize) -> io::Result<()> {
        while self.syncs.len() > remaining
            && let Some(result) = self.syncs.join_next().await
        {
            result??;
        }
        Ok(())
    }
}
