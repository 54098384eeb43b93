//! Checks the mirror in the background, and repairs it.
//!
//! A part that fails its checksums is restored. All parts are also compared with the other members',
//! if the same entry has last changed the file there. That repairs what the checksums cannot: a part
//! is replaced if two other members agree against it, or if it stays damaged.

use crate::copy::{CHUNK_BYTES, Throttle, digest, fetch_chunk_promptly, with_mirror};
use crate::disk::Name;
use crate::local::Local;
use crate::mirror::{Chunk, FileEntry, Mirror};
use crate::restore::{log_repair, restore};
use crate::transport::client::Caller;
use crate::transport::message::{ChunkContent, ChunkRequest, ChunkResponse};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The first pass leaves a member this long to start.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(30);
/// The pause between passes while the mirror may be damaged.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(2);
/// What repairs replace is kept, up to this many parts.
const MAX_REPLACED: usize = 256;

pub(crate) async fn run(local: Arc<Local>) {
    let options = &local.options;
    let mut pause = options.verify_interval.min(FIRST_PASS_AFTER);
    loop {
        let _ = timeout(pause, local.suspicion.notified()).await;
        let suspicions = local.with(|state| state.suspicions);
        let was_suspect = is_suspect(&local);
        if was_suspect || options.verify_bytes_per_second > 0 {
            let mut pass = Pass {
                local: &local,
                callers: BTreeMap::new(),
                throttle: Throttle::new(),
                is_conclusive: true,
            };
            pass.run().await;

            // A new suspicion may concern a file that the pass had left behind.
            let is_current = local.with(|state| state.suspicions == suspicions);
            if was_suspect && pass.is_conclusive && is_current {
                tracing::info!("this member's copy agrees with the others");
                local.change(|state| state.suspicion = None);
            }
        }

        pause = options.verify_interval;
        if !local.storage().is_mirror_consistent() {
            pause = pause.min(FIRST_PASS_AFTER);
        }
        if is_suspect(&local) {
            sleep(SUSPECT_INTERVAL).await;
            pause = Duration::ZERO;
        }
    }
}

fn is_suspect(local: &Local) -> bool {
    local.with(|state| state.suspicion.is_some())
}

fn is_damaged(read: &io::Result<Option<Chunk>>) -> bool {
    match read {
        Ok(Some(chunk)) => chunk.is_damaged(),
        Ok(None) => false,
        Err(_) => true,
    }
}

struct Pass<'a> {
    local: &'a Local,
    callers: BTreeMap<String, Caller>,
    throttle: Throttle,
    /// No part was left in doubt.
    is_conclusive: bool,
}

/// What the other members say about a part.
enum Verdict {
    Intact,
    /// Entries are changing the file.
    Changing,
    InDoubt,
    Replace(Bytes),
}

impl Pass<'_> {
    async fn run(&mut self) {
        let storage = self.local.storage();
        let mut next = 0;
        loop {
            // Files that are ahead of the manifest would look damaged, or be missing from it.
            if !storage.is_mirror_consistent() {
                self.is_conclusive = false;
                return;
            }

            let Some(file) = storage.mirror.file_from(next) else {
                return;
            };
            next = file.number + 1;

            if let Err(error) = self.check_file(file).await {
                tracing::error!("cannot repair replica/{}: {error}", Name::File(file.number));
                self.is_conclusive = false;
            }
        }
    }

    async fn check_file(&mut self, file: FileEntry) -> io::Result<()> {
        if file.length == 0 {
            with_mirror(self.local, move |mirror| mirror.repair(file, 0, &[])).await?;
        }

        for offset in (0..file.length).step_by(CHUNK_BYTES as usize) {
            let length = (file.length - offset).min(CHUNK_BYTES.into()) as u32;
            let mut own = self.read(file, offset, length).await;
            if is_damaged(&own) {
                // A copy that has begun meanwhile may have removed the file.
                if !self.local.storage().is_mirror_consistent() {
                    self.is_conclusive = false;
                    return Ok(());
                }

                let extend = move |mirror: &Mirror| mirror.restore_length(file.number);
                if let Err(error) = with_mirror(self.local, extend).await {
                    tracing::error!("cannot extend replica/{}: {error}", Name::File(file.number));
                }
                restore(self.local, file.number, offset..offset + u64::from(length)).await;
                own = self.read(file, offset, length).await;
            }

            let is_unchecked = !matches!(&own, Ok(Some(own)) if own.is_intact);
            let verdict = match own {
                Ok(None) => return Ok(()),
                Ok(Some(own)) if own.changed != Some(file.changed) => Verdict::Changing,
                own => {
                    self.compare(file, offset, length, own.ok().flatten())
                        .await?
                }
            };
            match verdict {
                Verdict::Intact | Verdict::Replace(_) => {}
                Verdict::Changing => self.is_conclusive &= !is_unchecked,
                Verdict::InDoubt => self.is_conclusive = false,
            }

            let options = &self.local.options;
            let rate = if is_suspect(self.local) {
                options.copy_bytes_per_second
            } else {
                options.verify_bytes_per_second
            };
            self.throttle.charge(length.into(), rate).await;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        file: FileEntry,
        offset: u64,
        length: u32,
    ) -> io::Result<Option<Chunk>> {
        let read = move |mirror: &Mirror| mirror.read_chunk(file.number, offset, length);
        with_mirror(self.local, read).await
    }

    /// Compares a part with the others', and replaces it if they say so. `own` is `None` if it cannot
    /// be read.
    async fn compare(
        &mut self,
        file: FileEntry,
        offset: u64,
        length: u32,
        own: Option<Chunk>,
    ) -> io::Result<Verdict> {
        let intact = own.as_ref().filter(|own| own.is_intact);
        let request = ChunkRequest {
            number: file.number,
            offset,
            length,
            known: intact.map(|own| digest(&own.bytes)),
        };

        let verdict = self.judge(file, request).await;
        if let Verdict::Replace(bytes) = &verdict {
            let replaced = own.map(|own| own.bytes);
            self.repair(file, offset, replaced, bytes.clone()).await?;
        }
        Ok(verdict)
    }

    async fn judge(&mut self, file: FileEntry, request: ChunkRequest) -> Verdict {
        let set_id = self.local.storage().identity.set_id;
        let mut differing: Vec<Bytes> = Vec::new();

        for other in self.local.peers.in_set(set_id) {
            let Ok(ChunkResponse { changed, content }) = self.ask(&other.name, request).await
            else {
                continue;
            };
            if changed > Some(file.changed) {
                return Verdict::Changing;
            }

            if changed != Some(file.changed) {
                continue;
            }
            if content == ChunkContent::Known {
                return Verdict::Intact;
            }

            let Some(bytes) = content.into_bytes(request.length) else {
                continue;
            };
            if bytes.len() != request.length as usize {
                continue;
            }
            if request.known.is_none() || differing.contains(&bytes) {
                return Verdict::Replace(bytes);
            }
            differing.push(bytes);
        }

        if self.local.storage().mirror.file_by_number(file.number) != Some(file) {
            return Verdict::Changing;
        }
        if !differing.is_empty() {
            tracing::warn!(
                "replica/{} differs from another member's at byte {}, and no third member says which is right",
                Name::File(file.number),
                request.offset
            );
        }
        Verdict::InDoubt
    }

    async fn ask(&mut self, name: &str, request: ChunkRequest) -> io::Result<ChunkResponse> {
        let mut caller = match self.callers.remove(name) {
            Some(caller) => caller,
            None => Caller::connect(self.local, name)
                .await
                .map_err(io::Error::other)?,
        };

        let response = fetch_chunk_promptly(self.local, &mut caller, request).await?;
        self.callers.insert(name.into(), caller);
        Ok(response)
    }

    async fn repair(
        &self,
        file: FileEntry,
        offset: u64,
        own: Option<Bytes>,
        bytes: Bytes,
    ) -> io::Result<()> {
        let length = bytes.len() as u32;
        let repair = move |mirror: &Mirror| {
            // The repair itself needs no space.
            if let Some(own) = own
                && let Err(error) = keep_replaced(mirror, file.number, offset, &own)
            {
                tracing::warn!("cannot keep the content that a repair replaces: {error}");
            }
            mirror.repair(file, offset, &bytes)
        };
        if !with_mirror(self.local, repair).await? {
            return Ok(());
        }

        log_repair(file.number, offset, length);
        self.local
            .change(|state| state.has_served_damage |= state.serving_term.is_some());
        self.local
            .suspect("a file of the journal was damaged".into());
        Ok(())
    }
}

/// Two members can agree on wrong content if one has lost a file with its checksums, and the other has
/// copied from it. So the content that a repair replaces is kept.
fn keep_replaced(mirror: &Mirror, number: u64, offset: u64, content: &[u8]) -> io::Result<()> {
    let disk = mirror.disk();
    let names = disk.list()?;
    let kept = names
        .iter()
        .filter(|name| matches!(name, Name::Replaced { .. }));
    if kept.count() >= MAX_REPLACED || crate::disk::is_zeros(content) {
        return Ok(());
    }

    let name = Name::Replaced { number, offset };
    disk.allocate(name, 0)?;
    disk.write(name, 0, content)?;
    disk.sync(name)?;
    disk.sync_names()
}
