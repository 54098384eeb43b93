//! Compares the mirror with those of the others in the background, and repairs it.
//!
//! Only files that the same entry has last changed are compared. A part is replaced if two other
//! members agree against it, or if it cannot be read at all.

use crate::copy::{CHUNK_BYTES, Throttle, digest, fetch_chunk, with_mirror};
use crate::disk::Name;
use crate::local::Local;
use crate::mirror::{FileEntry, Mirror};
use crate::transport::client::Caller;
use crate::transport::message::{ChunkContent, ChunkRequest};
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
        let was_suspect = is_suspect(&local);
        if was_suspect || options.verify_bytes_per_second > 0 {
            let mut pass = Pass {
                local: &local,
                callers: BTreeMap::new(),
                throttle: Throttle::new(),
                is_conclusive: true,
            };
            pass.run().await;

            if was_suspect && pass.is_conclusive {
                tracing::info!("this member's copy agrees with the others");
                local.change(|state| state.suspicion = None);
            }
        }

        pause = options.verify_interval;
        if is_suspect(&local) {
            sleep(SUSPECT_INTERVAL).await;
            pause = Duration::ZERO;
        }
    }
}

fn is_suspect(local: &Local) -> bool {
    local.with(|state| state.suspicion.is_some())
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
        let mirror = &self.local.storage().mirror;
        let mut next = 0;
        while let Some(file) = mirror.file_from(next) {
            next = file.number + 1;
            // Files that are ahead of the manifest would look damaged.
            if !mirror.is_complete() {
                self.is_conclusive = false;
                return;
            }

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
            let read = move |mirror: &Mirror| mirror.read_chunk(file.number, offset, length);
            let own = match with_mirror(self.local, read).await {
                Ok(Some(chunk)) if chunk.changed == Some(file.changed) => Some(chunk.bytes),
                Ok(_) => return Ok(()),
                Err(_) => None,
            };

            let request = ChunkRequest {
                number: file.number,
                offset,
                length,
                known: own.as_deref().map(digest),
            };
            match self.judge(file, request).await {
                Verdict::Intact => {}
                Verdict::Changing => return Ok(()),
                Verdict::InDoubt => {
                    self.is_conclusive = false;
                    return Ok(());
                }
                Verdict::Replace(bytes) => self.repair(file, offset, own, bytes).await?,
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

    async fn judge(&mut self, file: FileEntry, request: ChunkRequest) -> Verdict {
        let set_id = self.local.storage().identity.set_id;
        let mut differing: Vec<Bytes> = Vec::new();

        for other in self.local.peers.in_set(set_id) {
            let Ok((changed, content)) = self.ask(&other.name, request).await else {
                continue;
            };
            if changed > Some(file.changed) {
                return Verdict::Changing;
            }

            let bytes = match content {
                _ if changed != Some(file.changed) => continue,
                ChunkContent::Known => return Verdict::Intact,
                ChunkContent::Zeros(count) => vec![0; count.min(request.length) as usize].into(),
                ChunkContent::Data(bytes) => bytes,
                ChunkContent::Absent | ChunkContent::Unreadable => continue,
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

    async fn ask(
        &mut self,
        name: &str,
        request: ChunkRequest,
    ) -> io::Result<(Option<u64>, ChunkContent)> {
        let mut caller = match self.callers.remove(name) {
            Some(caller) => caller,
            None => Caller::connect(self.local, name)
                .await
                .map_err(io::Error::other)?,
        };

        let response = fetch_chunk(self.local, &mut caller, request).await?;
        self.callers.insert(name.into(), caller);
        Ok((response.changed, response.content))
    }

    async fn repair(
        &self,
        file: FileEntry,
        offset: u64,
        own: Option<Bytes>,
        bytes: Bytes,
    ) -> io::Result<()> {
        let length = bytes.len();
        let repair = move |mirror: &Mirror| {
            if let Some(own) = own {
                keep_replaced(mirror, file.number, offset, &own)?;
            }
            mirror.repair(file, offset, &bytes)
        };
        if !with_mirror(self.local, repair).await? {
            return Ok(());
        }

        tracing::error!(
            "replica/{} was damaged in the {length} bytes from {offset} on, and is repaired from another member; check the disk",
            Name::File(file.number)
        );
        self.local
            .change(|state| state.has_repaired |= state.serving_term.is_some());
        self.local
            .suspect("a file of the journal was damaged".into());
        Ok(())
    }
}

/// Two members agree on wrong content if one has copied it from the other. So the content that a
/// repair replaces is kept.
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
