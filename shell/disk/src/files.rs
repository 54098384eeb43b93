//! Runs the journal's disk operations on the files of a data directory.

mod block;

pub(crate) use block::{Block, DirectSegment};

use crate::descriptors::Descriptors;
use crate::head::HeadFile;
use crate::read_only::{ReadOnlyFiles, other};
use block::write_aligned;
use bytes::Bytes;
use packhorse_journal::{
    BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoErrorKind, IoResult, LogHead, Volume,
};
use packhorse_model::{Planted, planted};
use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The system's limit on the slices of one vectored write.
const MAX_SLICES: usize = 1024;
/// A file system with fewer free inodes counts as full.
const MIN_FREE_INODES: u64 = 16;

/// A hook for fault injection. It is called with `false` before each operation, and with `true`
/// after each successful one. An error from the first call takes the place of the operation.
#[cfg(feature = "failpoints")]
pub type Probe = fn(&DiskOp, bool) -> Result<(), IoError>;

#[cfg(feature = "failpoints")]
static PROBE: std::sync::OnceLock<Probe> = std::sync::OnceLock::new();

/// Installs `probe` for all operations of the process. Only the first call has an effect.
#[cfg(feature = "failpoints")]
pub fn watch(probe: Probe) {
    PROBE.get_or_init(|| probe);
}

/// Runs an operation between the two calls of the hook for fault injection.
#[cfg(feature = "failpoints")]
fn watched(op: &DiskOp, run: impl FnOnce() -> io::Result<IoDone>) -> IoResult {
    let Some(probe) = PROBE.get() else {
        return run().map_err(io_error);
    };

    probe(op, false)?;
    let done = run().map_err(io_error)?;
    probe(op, true)?;
    Ok(done)
}

#[cfg(not(feature = "failpoints"))]
fn watched(_: &DiskOp, run: impl FnOnce() -> io::Result<IoDone>) -> IoResult {
    run().map_err(io_error)
}

/// The files of a data directory. Operations on different files may run at once.
#[derive(Debug)]
pub struct Files {
    descriptors: Descriptors,
    /// The lock keeps one flusher from overwriting the later block of the other.
    head: Mutex<HeadFile>,
    /// Whether spare segments are filled past the page cache.
    fills_directly: AtomicBool,
}

/// Converts an error for the journal, which tells a full disk and a missing file from other
/// failures.
pub fn io_error(error: io::Error) -> IoError {
    let kind = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => IoErrorKind::NoSpace,
        ErrorKind::NotFound => IoErrorKind::NotFound,
        _ => IoErrorKind::Other,
    };
    IoError {
        kind,
        text: error.to_string(),
    }
}

impl Files {
    /// The files under `dir`.
    pub fn new(dir: &Path) -> Files {
        Files {
            descriptors: Descriptors::new(dir),
            head: Mutex::default(),
            fills_directly: false.into(),
        }
    }

    /// Runs one operation to its end.
    pub fn run(&self, op: DiskOp) -> IoResult {
        watched(&op, || self.try_run(&op))
    }

    /// Writes a block through the page cache.
    pub(crate) fn write_block(&self, block: &DiskOp) -> IoResult {
        let Block {
            name,
            offset,
            pieces,
        } = Block::of(block);

        watched(block, || {
            let file = self.descriptors.file(name)?;
            write_all(&file, offset, pieces)?;
            flush_block(name, &file)?;
            Ok(IoDone::Done)
        })
    }

    /// Writes a block through the page cache while another thread does the same.
    ///
    /// The kernel reports a failed writeback only once for each open file. The segment is opened
    /// again, because a shared descriptor could hide the error from the thread whose block is lost.
    pub(crate) fn write_overlapping(&self, block: &DiskOp) -> IoResult {
        let Block {
            name,
            offset,
            pieces,
        } = Block::of(block);

        watched(block, || {
            let file = self.descriptors.open(&name.to_string(), OFlags::WRONLY)?;
            write_all(&file, offset, pieces)?;
            flush_block(name, &file)?;
            Ok(IoDone::Done)
        })
    }

    /// Returns a reader of the same directory that shares no cached descriptor.
    pub(crate) fn read_only(&self) -> io::Result<ReadOnlyFiles> {
        self.descriptors.root().cloned().map(ReadOnlyFiles::new)
    }

    /// Records the durable end of the log in the file `HEAD`. A shard passes its `direct` segment,
    /// which has that file open, because opening one could block.
    pub(crate) fn record_head(&self, head: LogHead, direct: Option<&DirectSegment>) {
        let file = match direct {
            Some(segment) => segment.head.clone(),
            None => self.descriptors.file(FileName::Head).ok(),
        };

        if let Some(file) = &file {
            self.head
                .lock()
                .expect("no thread panics here")
                .record(file, head);
        }
    }

    /// Maps `HEAD` into memory and fills spare segments with direct I/O from now on, if the file
    /// system suits direct writes.
    pub(crate) fn prepare_direct_writes(&self) {
        let is_suitable = self.suits_direct_writes();
        let head_file = self.descriptors.file(FileName::Head);
        if is_suitable && let Ok(file) = head_file {
            self.head.lock().expect("no thread panics here").map(&file);
            self.fills_directly.store(true, Relaxed);
        }
    }

    /// Writes to a spare segment, which nobody reads. Returns false if the file system refuses
    /// direct I/O.
    fn fill_directly(&self, name: FileName, offset: u64, pieces: &[Bytes]) -> io::Result<bool> {
        let zeros = Block {
            name,
            offset,
            pieces,
        };

        let file = self.descriptors.open(
            &name.to_string(),
            OFlags::WRONLY | OFlags::DSYNC | packhorse_os::DIRECT,
        );
        let written = file.and_then(|file| write_aligned(&file, &zeros, &mut Vec::new()));

        match written {
            // The caller falls back to a buffered write. If somebody has deleted the spare, that
            // write uses the descriptor that is still open, and the later rename reports the loss.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::NotFound) => {
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    pub(crate) fn suits_direct_writes(&self) -> bool {
        self.descriptors
            .directory(Dir::Journal)
            .is_ok_and(|dir| packhorse_os::suits_direct_writes(&dir))
    }

    /// Opens a segment for direct writes. Its lock lasts until the last of them has ended, even if
    /// the process is killed.
    pub(crate) fn open_direct(&self, name: FileName) -> io::Result<DirectSegment> {
        let file = self.descriptors.open_direct(name)?;
        file.try_lock_shared()?;

        Ok(DirectSegment {
            name,
            file,
            head: self.descriptors.file(FileName::Head).ok(),
        })
    }

    /// Waits for the direct writes of a killed broker, which the kernel may complete after the
    /// process has ended.
    pub(crate) fn await_direct_writes(&mut self) {
        // Direct writes hold a shared lock on their segment, so an exclusive lock waits for them.
        for (name, _) in self.list(Dir::Journal).into_iter().flatten() {
            // Recovery reports a file that cannot be opened, and one that cannot be locked has had
            // no direct writes.
            let _ = self
                .descriptors
                .open(&name.to_string(), OFlags::RDWR)
                .and_then(|file| file.lock());
        }
    }

    /// Gives the files that the journal will overwrite their own space, the most urgent first. After
    /// a directory was copied, they may have holes or share their blocks.
    pub(crate) fn restore_reserve(&mut self) {
        let mut names_in = |dir| {
            let files = self.list(dir).unwrap_or_default();
            files.into_iter().map(|(name, _)| name)
        };
        let small_files = names_in(Dir::Root).filter(|name| *name != FileName::Store);
        let active_segment = names_in(Dir::Journal).max();
        let spares = names_in(Dir::Pool);

        for name in small_files.chain(active_segment).chain(spares) {
            self.try_allocate_exclusively(name);
        }
    }

    /// A failure is harmless: a write that later finds the disk full waits for space.
    fn try_allocate_exclusively(&self, name: FileName) {
        if let Ok(file) = self.descriptors.open(&name.to_string(), OFlags::RDWR) {
            let _ = packhorse_os::allocate_exclusively(&file);
        }
    }

    fn try_run(&self, op: &DiskOp) -> io::Result<IoDone> {
        match *op {
            DiskOp::CreateDir { dir: Dir::Root } => crate::lock::make_dir(self.descriptors.path())?,
            DiskOp::CreateDir { dir } => {
                match rustix::fs::mkdirat(self.descriptors.root()?, dir.path(), Mode::RWXU) {
                    Err(Errno::EXIST) => {}
                    result => result?,
                }
            }
            DiskOp::Create { name, length } => {
                let file = self.descriptors.create(name)?;
                if length > 0 {
                    allocate(&file, length)?;
                }
            }

            DiskOp::Write {
                name,
                offset,
                ref pieces,
                sync,
            } => self.write(name, offset, pieces, sync)?,
            DiskOp::Sync { name } => packhorse_os::sync_data(&*self.descriptors.file(name)?)?,
            DiskOp::Uncache { name } => {
                packhorse_os::evict_cached_pages(&*self.descriptors.file(name)?)
            }
            DiskOp::SyncDir { dir } => self.descriptors.directory(dir)?.sync_all()?,

            DiskOp::Rename { from, to } => {
                let root = self.descriptors.root()?;
                // If somebody has deleted the file, its descriptor would keep the space.
                rustix::fs::renameat(root, from.to_string(), root, to.to_string())
                    .inspect_err(|_| self.descriptors.close(from))?;
                self.descriptors.renamed(from, to);

                if matches!((from, to), (FileName::Segment(_), FileName::Pool(_))) {
                    self.try_allocate_exclusively(to);
                }
            }
            DiskOp::Unlink { name } => {
                let result = rustix::fs::unlinkat(
                    self.descriptors.root()?,
                    name.to_string(),
                    AtFlags::empty(),
                );
                self.descriptors.close(name);
                if result != Err(Errno::NOENT) {
                    result?;
                }
            }
            DiskOp::Truncate { name, length } => self.descriptors.file(name)?.set_len(length)?,

            DiskOp::Measure => return self.measure(),
            DiskOp::Read {
                name,
                offset,
                length,
            } => {
                return read_at(&*self.descriptors.file(name)?, offset, length).map(IoDone::Read);
            }
        }

        Ok(IoDone::Done)
    }

    fn write(&self, name: FileName, offset: u64, pieces: &[Bytes], sync: bool) -> io::Result<()> {
        if matches!(name, FileName::PoolTemp(_)) && self.fills_directly.load(Relaxed) {
            let is_written = self.fill_directly(name, offset, pieces)?;
            if is_written {
                return Ok(());
            }
        }

        let file = self.descriptors.file(name)?;
        write_all(&file, offset, pieces)?;
        if sync {
            flush(name, &file)?;
        }

        // A segment starts its use with an empty page cache. Cached zeros or old blocks would slow
        // down each direct write, and their large folios each buffered write.
        let is_segment_header = sync && offset == 0 && matches!(name, FileName::Segment(_));
        if is_segment_header {
            packhorse_os::evict_cached_pages(&file);
        }
        Ok(())
    }

    /// Returns the size and the free space of the journal's file system, or [`IoDone::Done`] if it
    /// reports none.
    fn measure(&self) -> io::Result<IoDone> {
        // Fails once the directory has been deleted, which ends the store: writes to its open files
        // would still succeed.
        let journal = self.descriptors.directory(Dir::Journal)?;
        Ok(measure_volume(&journal).map_or(IoDone::Done, IoDone::Measured))
    }
}

/// Returns the size and the free space of a file's file system, if it reports them.
pub fn measure_volume(file: &File) -> Option<Volume> {
    let stat = rustix::fs::fstatvfs(file).ok()?;
    if stat.f_blocks == 0 || stat.f_frsize == 0 {
        return None;
    }

    let counts_inodes = stat.f_files != 0;
    let has_inodes = !counts_inodes || stat.f_favail >= MIN_FREE_INODES;
    // Some network file systems report the largest number there is.
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize).min(u64::MAX / 2);
    let free_bytes = if has_inodes { bytes(stat.f_bavail) } else { 0 };
    Some(Volume {
        total_bytes: bytes(stat.f_blocks),
        free_bytes,
    })
}

impl BlockingDisk for Files {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        let list = || -> io::Result<Vec<(FileName, u64)>> {
            let mut names = Vec::new();
            let entries = match fs::read_dir(self.descriptors.path().join(dir.path())) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(names),
                other => other?,
            };

            for entry in entries {
                let entry = entry?;
                let Some(name) = entry
                    .file_name()
                    .to_str()
                    .and_then(|base| FileName::parse(dir, base))
                else {
                    continue;
                };

                let metadata = entry.metadata()?;
                if metadata.is_file() {
                    names.push((name, metadata.len()));
                }
            }
            Ok(names)
        };
        list().map_err(other)
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        Files::run(self, op)
    }
}

/// Reads up to `length` bytes; fewer only at the end of the file.
pub fn read_at(file: &File, offset: u64, length: u32) -> io::Result<Bytes> {
    let length = length as usize;
    let mut buffer = Vec::with_capacity(length);
    while buffer.len() < length {
        let position = offset + buffer.len() as u64;
        match rustix::io::pread(file, spare_capacity(&mut buffer), position) {
            Ok(0) => break,
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }

    // The capacity may exceed what was asked for.
    buffer.truncate(length);
    Ok(Bytes::from(buffer))
}

/// Gives a new file its space, so that no write into it can find the disk full.
pub fn allocate(file: &File, length: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        Ok(()) => Ok(()),
        // Some file systems cannot preallocate. Writing takes the space too.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(file, length),
        Err(error) => Err(error.into()),
    }
}

fn write_zeros(file: &File, length: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut offset = 0;
    while offset < length {
        let count = (length - offset).min(zeros.len() as u64);
        file.write_all_at(&zeros[..count as usize], offset)?;
        offset += count;
    }
    Ok(())
}

/// Makes what was written durable.
fn flush(name: FileName, file: &File) -> io::Result<()> {
    if matches!(name, FileName::Segment(_)) && planted(Planted::SkipFlush) {
        return Ok(());
    }
    packhorse_os::sync_data(file)
}

/// Makes a block durable. The error never counts as a full disk, because a failed flush may have
/// lost data and must not be repeated.
fn flush_block(name: FileName, file: &File) -> io::Result<()> {
    flush(name, file).map_err(io::Error::other)
}

fn write_all(file: &File, mut offset: u64, pieces: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = pieces
        .iter()
        .filter(|piece| !piece.is_empty())
        .map(|piece| IoSlice::new(piece))
        .collect();

    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        let count = rest.len().min(MAX_SLICES);
        match rustix::io::pwritev(file, &rest[..count], offset) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
