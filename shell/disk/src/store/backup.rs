//! Produces the [backup stream](crate::backup) of a running store. It holds the log's lock only to
//! pin and release files.

use super::Maintenance;
use crate::backup::{CHUNK_BYTES, Frame};
use crate::read_only::ReadOnlyFiles;
use bytes::Bytes;
use packhorse_journal::{FileName, IoErrorKind, SnapshotFile};
use std::collections::VecDeque;

/// How often a snapshot is tried. An attempt fails if its checkpoint is overwritten before it is
/// read.
const ATTEMPTS: u32 = 5;
const STOPPED: &str = "the broker is stopping";

/// Why a backup cannot begin.
#[derive(Debug)]
pub enum BackupRefusal {
    /// Another one is running.
    Busy,
    /// The files cannot be read, for this reason.
    Failed(String),
}

/// The stream of a backup, in pieces. Producing one blocks. Until it is dropped, the store keeps
/// the files that it needs.
pub struct Backup {
    store: Maintenance,
    disk: ReadOnlyFiles,
    /// Frames that precede the next part of `files`.
    pending: Vec<u8>,
    files: VecDeque<SnapshotFile>,
    /// How much of the first file was sent.
    offset: u64,
    is_done: bool,
}

impl Maintenance {
    /// Begins a backup of everything that is durable now.
    ///
    /// # Errors
    /// See [`BackupRefusal`].
    pub fn backup(&self) -> Result<Backup, BackupRefusal> {
        let stopped = || BackupRefusal::Failed(STOPPED.into());
        let mut retries = 1..ATTEMPTS;
        loop {
            let disk = self.read_only().ok_or_else(stopped)?;
            let snapshot = self
                .with_log(|log| log.begin_snapshot())
                .ok_or_else(stopped)?
                .ok_or(BackupRefusal::Busy)?;

            // From here on, dropping `backup` ends the snapshot.
            let mut backup = Backup {
                store: self.clone(),
                disk,
                pending: Vec::new(),
                files: VecDeque::new(),
                offset: 0,
                is_done: false,
            };
            backup.files = match snapshot.files(&mut backup.disk) {
                Ok(files) => files.into(),
                Err(_) if retries.next().is_some() => continue,
                Err(error) => return Err(BackupRefusal::Failed(error.text)),
            };

            backup.put_preamble()?;
            return Ok(backup);
        }
    }
}

fn put_data(out: &mut Vec<u8>, bytes: &[u8]) {
    Frame::Data(bytes.len()).put(out);
    out.extend_from_slice(bytes);
}

impl Backup {
    /// Queues the frames that precede the files: the total size and the users.
    fn put_preamble(&mut self) -> Result<(), BackupRefusal> {
        let users = self
            .disk
            .users()
            .map_err(|error| BackupRefusal::Failed(error.to_string()))?;
        let total = self
            .files
            .iter()
            .map(|file| file.copied_bytes + file.suffix.len() as u64)
            .sum();

        Frame::Begin(total).put(&mut self.pending);
        if let Some(users) = users {
            Frame::Users.put(&mut self.pending);
            for chunk in users.chunks(CHUNK_BYTES) {
                put_data(&mut self.pending, chunk);
            }
        }
        Ok(())
    }

    /// Appends the next chunk of the first file, or the end of the stream. An error is the text for
    /// the receiver.
    fn next_frames(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let Some(&SnapshotFile {
            name,
            copied_bytes,
            ref suffix,
            ..
        }) = self.files.front()
        else {
            Frame::End.put(out);
            self.is_done = true;
            return Ok(());
        };

        if self.offset == 0 {
            Frame::File(name).put(out);
        }

        // The copy of a file is `copied_bytes` from the disk, followed by `suffix` from memory.
        let size = copied_bytes + suffix.len() as u64;
        let mut is_short = false;
        let bytes = if self.offset < copied_bytes {
            let length = (copied_bytes - self.offset).min(CHUNK_BYTES as u64) as u32;
            let bytes = match self.disk.read(name, self.offset, length) {
                Ok(bytes) => bytes,
                Err(error) if error.kind == IoErrorKind::NotFound => Bytes::new(),
                Err(error) => return Err(format!("the broker cannot read {name}: {}", error.text)),
            };
            is_short = bytes.len() < length as usize;
            bytes
        } else {
            let start = (self.offset - copied_bytes) as usize;
            let end = suffix.len().min(start + CHUNK_BYTES);
            suffix.slice(start..end)
        };

        put_data(out, &bytes);
        self.offset += bytes.len() as u64;
        if self.offset < size && !is_short {
            return Ok(());
        }

        self.finish_file(name, size, is_short)
    }

    /// Releases the file that has just been sent, and moves on to the next. Fails if the store has
    /// released it earlier, or if it `is_short` of its `size` and is not a large message.
    fn finish_file(&mut self, name: FileName, size: u64, is_short: bool) -> Result<(), String> {
        let was_pinned = self
            .store
            .with_log(|log| log.release_snapshot_file(name))
            .ok_or(STOPPED)?;
        if !was_pinned {
            return Err(
                "the data disk ran low on space, so the broker released files that the backup needed; free some \
                        space and try again"
                    .into(),
            );
        }
        if is_short && !matches!(name, FileName::Large(_)) {
            return Err(format!(
                "{name} has {} of {size} bytes; stop the broker and run `packhorse journal verify`",
                self.offset
            ));
        }

        self.files.pop_front();
        self.offset = 0;
        Ok(())
    }
}

impl Iterator for Backup {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.is_done {
            return None;
        }

        let mut out = std::mem::take(&mut self.pending);
        if let Err(text) = self.next_frames(&mut out) {
            Frame::Error(text).put(&mut out);
            self.is_done = true;
        }
        Some(out)
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.store.with_log(|log| log.end_snapshot());
    }
}
