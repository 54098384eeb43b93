//! The files of a backup: the newest checkpoint, the segments that it needs, and the log up to the
//! last durable block.
//!
//! They are what a power cut at that moment would have left, so an ordinary start restores them.

use crate::block::UNIT;
use crate::bytes_io::zeros;
use crate::checkpoint::{self, Header};
use crate::head::LogHead;
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoErrorKind, Slot};
use crate::recover::TRIM_MARGIN;
use crate::segment::encode_store;
use bytes::Bytes;
use packhorse_model::{Map, SortedSet};

/// The state of a running log at one instant. See [`crate::Log::begin_snapshot`].
#[derive(Debug)]
pub struct Snapshot {
    pub(crate) head: LogHead,
    /// Where the last durable block ends in its segment.
    pub(crate) end: u64,
    /// The file and number of the newest checkpoint.
    pub(crate) checkpoint: Option<(Slot, u64)>,
    pub(crate) segments: SortedSet<u32>,
}

/// A file of a backup.
#[derive(Debug)]
pub struct SnapshotFile {
    /// The file's name.
    pub name: FileName,
    /// The file begins with this many bytes of the store's file of the same name. A large message's
    /// file may be shorter or missing if no entry refers to it.
    pub copied_bytes: u64,
    /// The bytes that follow the copied ones.
    pub suffix: Bytes,
}

fn error(text: String) -> IoError {
    IoError {
        kind: IoErrorKind::Other,
        text,
    }
}

impl Snapshot {
    /// Lists the files, large messages first. They belong between
    /// [`begin_copy`](crate::repair::begin_copy) and [`finish_copy`](crate::repair::finish_copy).
    ///
    /// # Errors
    /// A file is missing or unreadable, or a later checkpoint has already overwritten that of the
    /// snapshot.
    pub fn files(&self, disk: &mut dyn BlockingDisk) -> Result<Vec<SnapshotFile>, IoError> {
        let checkpoint = self
            .checkpoint
            .map(|(slot, number)| read_checkpoint(disk, slot, number))
            .transpose()?;
        let copied = |(name, copied_bytes)| SnapshotFile {
            name,
            copied_bytes,
            suffix: Bytes::new(),
        };
        let given = |name, suffix| SnapshotFile {
            name,
            copied_bytes: 0,
            suffix,
        };

        let mut files: Vec<SnapshotFile> = disk.list(Dir::Large)?.into_iter().map(copied).collect();
        let sizes: Map<FileName, u64> = disk.list(Dir::Journal)?.into_iter().collect();
        for &id in self.segments.iter().filter(|id| **id != self.head.segment) {
            let name = FileName::Segment(id);
            let Some(&size) = sizes.get(&name) else {
                return Err(error(format!("{name} is missing")));
            };
            files.push(copied((name, size)));
        }

        // End the last segment as recovery would after trimming it.
        let name = FileName::Segment(self.head.segment);
        files.push(SnapshotFile {
            name,
            copied_bytes: self.end,
            suffix: zeros(TRIM_MARGIN as usize),
        });

        if let Some(bytes) = checkpoint {
            // With both files, the backup survives damage to one of them.
            files.extend(Slot::ALL.map(|slot| given(FileName::Checkpoint(slot), bytes.clone())));
        }
        files.push(given(FileName::Head, self.head.encode().into()));
        files.push(given(
            FileName::StoreTemp,
            encode_store(self.head.store).into(),
        ));
        Ok(files)
    }
}

/// Reads and verifies checkpoint `number`. The header is checked again with the content, because
/// the running log may overwrite the file between the two reads.
fn read_checkpoint(disk: &mut dyn BlockingDisk, slot: Slot, number: u64) -> Result<Bytes, IoError> {
    let name = FileName::Checkpoint(slot);
    let unusable = || {
        error(format!(
            "{name} is damaged or was just replaced; try again after the next checkpoint"
        ))
    };
    let mut read = |length: u64| match disk.run(DiskOp::Read {
        name,
        offset: 0,
        length: length as u32,
    }) {
        Ok(IoDone::Read(bytes)) if bytes.len() as u64 == length => Ok(bytes),
        Ok(_) => Err(unusable()),
        Err(cause) => Err(error(format!("cannot read {name}: {}", cause.text))),
    };
    let decode = |bytes: &[u8]| {
        Header::decode(bytes)?
            .ok()
            .filter(|header| header.number == number)
    };

    let header = decode(&read(UNIT)?).ok_or_else(unusable)?;
    let bytes = read(UNIT + header.length)?;
    let is_intact = decode(&bytes).is_some()
        && checkpoint::sections(&header, &bytes[UNIT as usize..]).is_some();
    if is_intact {
        Ok(bytes)
    } else {
        Err(unusable())
    }
}
