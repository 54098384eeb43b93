//! The two files of the log. One is current, and takes appended frames. Compaction writes the other
//! one, and makes it current.
//!
//! Both files keep their space, so the log continues on a full disk unless the catalog grows.

use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::Watermark;
use packhorse_consensus::struct_codec;
use packhorse_consensus::types::random;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

pub(super) const NAMES: [&str; 2] = ["log.A", "log.B"];
const MAGIC: [u8; 8] = *b"PKHSRAFT";
const FORMAT: u32 = 2;
pub(super) const HEADER_BYTES: usize = 36;
/// Space that each file has beyond its first frame. It holds the entries between two compactions.
const RESERVE_BYTES: u64 = 1 << 20;
/// The reserve is written in pages. Linux would cache one large write as one folio, and then scan all
/// of its blocks for each small append and flush.
const PAGE_BYTES: usize = 4096;

struct Header {
    magic: [u8; 8],
    format: u32,
    /// Counts compactions. The current file has the higher one.
    epoch: u64,
    /// A random number that tells this epoch's frames from what the file held before.
    salt: u64,
    /// See [`origin`].
    origin: u64,
}
struct_codec!(Header {
    magic,
    format,
    epoch,
    salt,
    origin
});

/// One write. It is flushed before the next one begins, so only the last frame can be torn.
struct Frame {
    salt: u64,
    checksum: u32,
    payload: Bytes,
}
struct_codec!(Frame {
    salt,
    checksum,
    payload
});

impl Header {
    fn checksum(&self, payload: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.to_bytes()), payload)
    }

    fn frame(&self, payload: &Bytes) -> Frame {
        Frame {
            salt: self.salt,
            checksum: self.checksum(payload),
            payload: payload.clone(),
        }
    }

    /// Takes a valid frame from the front of `input`, and returns its payload.
    fn take_frame(&self, input: &mut Bytes) -> Option<Bytes> {
        let mut rest = input.clone();
        let frame = Frame::decode(&mut rest)?;
        if frame.salt != self.salt || frame.checksum != self.checksum(&frame.payload) {
            return None;
        }

        *input = rest;
        Some(frame.payload)
    }

    /// Returns whether a valid frame starts anywhere in `input`.
    fn finds_frame(&self, input: &Bytes) -> bool {
        let salt = self.salt.to_le_bytes();
        let mut windows = input.windows(salt.len()).enumerate();
        windows.any(|(offset, window)| {
            window == salt && self.take_frame(&mut input.slice(offset..)).is_some()
        })
    }
}

/// What the files held when they were opened.
#[derive(Debug, PartialEq)]
pub(super) enum Found {
    Nothing,
    Damaged,
    /// The records, in the file that they were written to.
    Original(Bytes),
    /// The records, in a copy of that file. The original may have taken more since.
    Copy(Bytes),
}

struct Current {
    file: File,
    header: Header,
    /// Where the next frame goes.
    end: u64,
}

pub(super) struct Files {
    dir: PathBuf,
    current: Option<Current>,
}

impl Files {
    /// Reads the files, which need not exist.
    pub(super) fn open(dir: &Path) -> io::Result<(Files, Found)> {
        let mut files = Files {
            dir: dir.into(),
            current: None,
        };
        let mut found = Found::Nothing;

        for name in NAMES {
            let path = dir.join(name);
            let mut input = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                content => Bytes::from(content?),
            };
            let length = input.len();
            let header = match read_header(name, &mut input)? {
                Start::Header(header) => header,
                Start::Unused => continue,
                Start::Damaged => {
                    if found == Found::Nothing {
                        found = Found::Damaged;
                    }
                    continue;
                }
            };
            if header.epoch < files.epoch() {
                continue;
            }

            let mut payloads = Vec::new();
            while let Some(payload) = header.take_frame(&mut input) {
                payloads.push(payload);
            }
            if payloads.is_empty() {
                // If this is an interrupted compaction, the other file is still valid.
                if found == Found::Nothing {
                    found = Found::Damaged;
                }
                continue;
            }

            let file = open_file(&path)?;
            found = if header.finds_frame(&input) {
                Found::Damaged
            } else if header.origin == origin(&file)? {
                Found::Original(payloads.concat().into())
            } else {
                Found::Copy(payloads.concat().into())
            };
            let end = (length - input.len()) as u64;
            files.current = Some(Current { file, header, end });
        }

        // A killed process may have left a write unflushed, or a compaction without its last step.
        if let Some(current) = &files.current {
            current.file.sync_data()?;
            invalidate(&open_file(&files.path(files.epoch() + 1))?)?;
        }
        Ok((files, found))
    }

    pub(super) fn watermark(&self) -> Watermark {
        Watermark {
            epoch: self.epoch(),
            offset: self.current.as_ref().map_or(0, |current| current.end),
        }
    }

    /// Returns whether the records must be replaced before any is appended.
    pub(super) fn has_older_format(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.header.format < FORMAT)
    }

    fn epoch(&self) -> u64 {
        self.current
            .as_ref()
            .map_or(0, |current| current.header.epoch)
    }

    fn path(&self, epoch: u64) -> PathBuf {
        self.dir.join(NAMES[usize::from(epoch.is_multiple_of(2))])
    }

    /// Adds records durably. After an error, the call can be repeated.
    pub(super) fn append(&mut self, records: &Bytes) -> io::Result<()> {
        let current = self
            .current
            .as_mut()
            .expect("a new log begins with `replace`");
        let frame = current.header.frame(records).to_bytes();
        current.file.write_all_at(&frame, current.end)?;
        current.file.sync_data()?;

        current.end += frame.len() as u64;
        Ok(())
    }

    /// Replaces all records, atomically and durably. After an error, the call can be repeated.
    pub(super) fn replace(&mut self, records: &Bytes) -> io::Result<()> {
        if self.current.is_none() {
            self.create()?;
        }

        let epoch = self.epoch() + 1;
        let file = open_file(&self.path(epoch))?;
        let previous = open_file(&self.path(epoch - 1))?;
        let header = Header {
            magic: MAGIC,
            format: FORMAT,
            epoch,
            salt: random()?,
            origin: origin(&file)?,
        };

        let mut content = Vec::new();
        header.encode(&mut content);
        header.frame(records).encode(&mut content);
        let end = content.len() as u64;
        file.write_all_at(&content, 0)?;
        reserve(&file, end)?;
        file.sync_data()?;

        // Otherwise later damage to the new file would silently bring back the previous one.
        reserve(&previous, end)?;
        invalidate(&previous)?;
        self.current = Some(Current { file, header, end });
        Ok(())
    }

    fn create(&self) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        for name in NAMES {
            open_file(&self.dir.join(name))?;
        }

        File::open(&self.dir)?.sync_all()?;
        File::open(self.dir.join(".."))?.sync_all()
    }
}

/// What a file begins with.
enum Start {
    /// Zeros or nothing: the file is not in use.
    Unused,
    Damaged,
    Header(Header),
}

/// Takes the header from the front of `input`. Fails for a file of a later format.
fn read_header(name: &str, input: &mut Bytes) -> io::Result<Start> {
    if input.iter().take(HEADER_BYTES).all(|byte| *byte == 0) {
        return Ok(Start::Unused);
    }
    let Some(header) = Header::decode(input).filter(|header| header.magic == MAGIC) else {
        return Ok(Start::Damaged);
    };

    let found = header.format;
    if (1..=FORMAT).contains(&found) {
        return Ok(Start::Header(header));
    }

    // Each frame's checksum covers the header. If the first frame is valid under a known format,
    // the file was written in that format, and the field has changed since.
    let was_written_as = |format| {
        let original = Header { format, ..header };
        original.take_frame(&mut input.clone()).is_some()
    };
    if found == 0 || (1..=FORMAT).any(was_written_as) {
        return Ok(Start::Damaged);
    }

    let text = format!(
        "{name} holds format {found}, but this version supports formats 1 to {FORMAT}; use the version that wrote it"
    );
    Err(io::Error::new(ErrorKind::InvalidData, text))
}

/// Reads the input as the content of a file.
pub(super) fn fuzz(mut input: Bytes) {
    if let Ok(Start::Header(header)) = read_header(NAMES[0], &mut input) {
        while header.take_frame(&mut input).is_some() {}
        header.finds_frame(&input);
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

/// Returns a number that a copy of the file does not share: the time of its creation, or its inode
/// where the file system keeps no such time. The time is better, because inodes are reused.
fn origin(file: &File) -> io::Result<u64> {
    let metadata = file.metadata()?;
    match metadata
        .created()
        .map(|time| time.duration_since(UNIX_EPOCH))
    {
        Ok(Ok(age)) if !age.is_zero() => Ok(age.as_nanos() as u64),
        _ => Ok(metadata.ino()),
    }
}

/// Extends the file with zeros to [`RESERVE_BYTES`] beyond `used`, as far as the disk has space.
fn reserve(file: &File, used: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    for offset in (length..used + RESERVE_BYTES).step_by(PAGE_BYTES) {
        match file.write_all_at(&[0; PAGE_BYTES], offset) {
            Err(error) if is_disk_full(&error) => break,
            result => result?,
        }
    }
    Ok(())
}

fn invalidate(file: &File) -> io::Result<()> {
    if file.metadata()?.len() > 0 {
        file.write_all_at(&[0; HEADER_BYTES], 0)?;
    }
    file.sync_data()
}

pub(super) fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}
