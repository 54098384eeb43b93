//! The stream in which a backup travels (`docs/formats/journal.md`, "Backups"), and how it becomes
//! a data directory.

use crate::destination::{CopyError, Destination, fault};
use packhorse_journal::{Dir, DiskOp, FileName, IoDone};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;

/// The maximum length of a data frame.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
const MAX_LINE_BYTES: u64 = 4096;
/// A backup is synced after this many bytes. Larger syncs would delay the flushes of a broker on
/// the same device.
const SYNC_BYTES: u64 = 8 << 20;

/// One line of the stream.
pub(crate) enum Frame {
    /// Starts the stream, with the total size of the files in bytes.
    Begin(u64),
    /// The following data is `users.toml`.
    Users,
    /// The following data is this file.
    File(FileName),
    /// So many bytes follow the line.
    Data(usize),
    /// The broker has aborted the backup, for this reason.
    Error(String),
    /// The backup is complete.
    End,
}

impl Frame {
    /// Appends the frame's line to `out`.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let line = match self {
            Frame::Begin(bytes) => format!("packhorse-backup-1 {bytes}"),
            Frame::Users => "users".into(),
            Frame::File(name) => format!("file {name}"),
            Frame::Data(bytes) => format!("data {bytes}"),
            Frame::Error(text) => format!("error {}", text.replace('\n', " ")),
            Frame::End => "end".into(),
        };
        out.extend(line.bytes().chain(*b"\n"));
    }

    fn parse(line: &str) -> Option<Frame> {
        let line = line.strip_suffix('\n')?;

        let frame = match line.split_once(' ').unwrap_or((line, "")) {
            ("packhorse-backup-1", bytes) => Frame::Begin(bytes.parse().ok()?),
            ("users", "") => Frame::Users,
            ("file", path) => {
                let (folder, base) = path.rsplit_once('/').unwrap_or(("", path));
                let dir = Dir::ALL.into_iter().find(|dir| dir.path() == folder)?;
                Frame::File(FileName::parse(dir, base)?)
            }
            ("data", bytes) => {
                let length = bytes.parse().ok()?;
                if length > CHUNK_BYTES {
                    return None;
                }
                Frame::Data(length)
            }
            ("error", text) => Frame::Error(text.into()),
            ("end", "") => Frame::End,
            _ => return None,
        };
        Some(frame)
    }
}

fn interrupted(cause: impl std::fmt::Display) -> CopyError {
    CopyError::Interrupted(format!(
        "the transfer was interrupted: {cause}; check that the broker is running and try again"
    ))
}

fn unexpected() -> CopyError {
    CopyError::Interrupted(
        "the response is not a backup that this version reads; use the broker's own version".into(),
    )
}

fn read_frame(stream: &mut impl BufRead) -> Result<Frame, CopyError> {
    let mut line = Vec::new();
    stream
        .take(MAX_LINE_BYTES)
        .read_until(b'\n', &mut line)
        .map_err(interrupted)?;
    if !line.ends_with(b"\n") && line.len() < MAX_LINE_BYTES as usize {
        return Err(interrupted("the response ended early"));
    }

    Frame::parse(&String::from_utf8_lossy(&line)).ok_or_else(unexpected)
}

/// The file that data frames are being written to.
struct OpenFile {
    file: File,
    path: PathBuf,
}

impl Destination {
    /// Stores a backup and finishes the directory. `progress` gets the bytes so far and in all.
    /// Returns the bytes written.
    ///
    /// # Errors
    /// The stream is incomplete, or the target is full or has failed. The directory is then
    /// removed.
    pub fn receive(
        self,
        stream: impl Read,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<u64, CopyError> {
        let mut stream = BufReader::new(stream);
        let Frame::Begin(total) = read_frame(&mut stream)? else {
            return Err(unexpected());
        };
        self.check_free_space(total)?;

        let mut users: Option<Vec<u8>> = None;
        let mut current: Option<OpenFile> = None;
        let mut written = 0;
        let mut buffer = Vec::new();
        loop {
            let frame = read_frame(&mut stream)?;

            // Any frame but data ends the current file.
            if !matches!(frame, Frame::Data(_))
                && let Some(OpenFile { file, path }) = current.take()
            {
                file.sync_all().map_err(fault("sync", &path))?;
            }

            match frame {
                Frame::Users => users = Some(Vec::new()),
                Frame::File(name) => {
                    let path = self.path().join(name.to_string());
                    let file = self
                        .create_file(&name.to_string())
                        .map_err(fault("create", &path))?;
                    current = Some(OpenFile { file, path });
                }
                Frame::Data(length) => {
                    buffer.resize(length, 0);
                    stream.read_exact(&mut buffer).map_err(interrupted)?;

                    // Data outside a file belongs to the users, which are written last.
                    let Some(OpenFile { file, path }) = &mut current else {
                        let users = users.as_mut().ok_or_else(unexpected)?;
                        users.extend_from_slice(&buffer);
                        continue;
                    };

                    file.write_all(&buffer).map_err(fault("write", path))?;
                    written += length as u64;

                    let has_crossed_sync_boundary = written % SYNC_BYTES < length as u64;
                    if has_crossed_sync_boundary {
                        file.sync_data().map_err(fault("sync", path))?;
                    }
                    progress(written, total);
                }
                Frame::End => break,
                Frame::Error(text) => return Err(CopyError::Interrupted(text)),
                Frame::Begin(_) => return Err(unexpected()),
            }
        }

        self.mark_as_backup()?;
        self.finish(users.as_deref())?;
        Ok(written)
    }

    /// Fails if the file system reports less than `total` free bytes.
    fn check_free_space(&self, total: u64) -> Result<(), CopyError> {
        if let Ok(IoDone::Measured(volume)) = self.files.run(DiskOp::Measure)
            && volume.free_bytes < total
        {
            return Err(CopyError::Target(format!(
                "the target disk is full: {} has {} bytes free, and the backup needs {total}; free some space or choose \
                 another target",
                self.path().display(),
                volume.free_bytes
            )));
        }
        Ok(())
    }
}
