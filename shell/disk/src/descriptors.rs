//! The open files of a data directory, kept within a budget of descriptors.
//!
//! Files are opened relative to the directory's descriptor. If the directory is moved and another
//! broker starts at the old path, each broker keeps to its own files.

use packhorse_journal::{Dir, FileName};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

/// Descriptors outside the cache: two locks, the directory, one for each of five threads, one for
/// the scrub or a backup, and a segment and `HEAD` for direct writes.
const UNCACHED: u64 = 11;
/// Pause before another attempt to open a file, when no descriptor is free and the cache is empty.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const MAX_ATTEMPTS: u32 = 6_000;

/// The most descriptors that a store holds in a process that is limited to `limit` open files.
pub fn descriptor_budget(limit: u64) -> u64 {
    (limit / 16).clamp(4, 64) + UNCACHED
}

/// Open files, the most recently used first.
type Cache<N> = VecDeque<(N, Arc<File>)>;

/// Opens files on demand and closes the least recently used. A name `N` displays as its path.
#[derive(Debug)]
pub struct Descriptors<N = FileName> {
    path: PathBuf,
    root: OnceLock<Arc<File>>,
    cache: Mutex<Cache<N>>,
    capacity: usize,
}

impl<N: Copy + PartialEq + Display> Descriptors<N> {
    /// Opens nothing yet.
    pub fn new(path: &Path) -> Descriptors<N> {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let capacity = (descriptor_budget(limit) - UNCACHED) as usize;
        Descriptors {
            path: path.to_owned(),
            root: OnceLock::new(),
            cache: Mutex::default(),
            capacity,
        }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the data directory, which is opened at the first call.
    pub fn root(&self) -> io::Result<&Arc<File>> {
        if let Some(root) = self.root.get() {
            return Ok(root);
        }

        let root = File::open(&self.path)?;
        Ok(self.root.get_or_init(|| Arc::new(root)))
    }

    pub(crate) fn directory(&self, dir: Dir) -> io::Result<File> {
        let path = if dir == Dir::Root { "." } else { dir.path() };
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Creates a file that only its owner can read.
    pub fn create(&self, name: N) -> io::Result<Arc<File>> {
        self.open_cached(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
    }

    /// Returns an existing file, from the cache if possible.
    pub fn file(&self, name: N) -> io::Result<Arc<File>> {
        let mut cache = self.cache();
        if let Some(file) = take(&mut cache, name) {
            cache.push_front((name, file.clone()));
            return Ok(file);
        }
        drop(cache);

        self.open_cached(name, OFlags::RDWR)
    }

    /// Opens an existing file for writes that bypass the page cache. The cache does not keep it.
    pub fn open_direct(&self, name: N) -> io::Result<File> {
        self.open(&name.to_string(), OFlags::RDWR | packhorse_os::DIRECT)
    }

    /// Updates the cache after a rename, which has replaced any file called `to`.
    pub(crate) fn renamed(&self, from: N, to: N) {
        self.close(to);
        if let Some((name, _)) = self.cache().iter_mut().find(|(name, _)| *name == from) {
            *name = to;
        }
    }

    /// Drops a file from the cache.
    pub fn close(&self, name: N) {
        // Closing a deleted file frees its blocks, which takes too long to do under the lock.
        let _closed = take(&mut self.cache(), name);
    }

    fn open_cached(&self, name: N, flags: OFlags) -> io::Result<Arc<File>> {
        let file = Arc::new(self.open(&name.to_string(), flags)?);
        restrict(&file);

        let mut cache = self.cache();
        let is_full = cache.len() >= self.capacity;
        let mut evicted = take(&mut cache, name);
        if evicted.is_none() && is_full {
            evicted = cache.pop_back().map(|(_, file)| file);
        }
        cache.push_front((name, file.clone()));

        // Closing a file can block, so the lock is released first.
        drop(cache);
        drop(evicted);
        Ok(file)
    }

    /// Opens a path. If the process or the system is out of descriptors, gives up cached ones and
    /// then waits.
    #[expect(
        clippy::disallowed_methods,
        reason = "nothing signals that a descriptor has become free"
    )]
    pub(crate) fn open(&self, path: &str, flags: OFlags) -> io::Result<File> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let opened = rustix::fs::openat(
                self.root()?,
                path,
                flags | OFlags::CLOEXEC,
                Mode::RUSR | Mode::WUSR,
            );

            match opened {
                Err(Errno::INTR) => {}
                Err(Errno::MFILE | Errno::NFILE) if attempts < MAX_ATTEMPTS => {
                    let closed = self.cache().pop_back();
                    if closed.is_none() {
                        std::thread::sleep(RETRY_PAUSE);
                    }
                }
                result => return Ok(File::from(result?)),
            }
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache<N>> {
        self.cache.lock().expect("no thread panics under this lock")
    }
}

/// Makes a world-readable file of an earlier version private, because the journal reuses files and
/// now stores passwords.
fn restrict(file: &File) {
    let Ok(stat) = rustix::fs::fstat(file) else {
        return;
    };

    let mode = Mode::from_raw_mode(stat.st_mode);
    if mode.contains(Mode::ROTH) {
        // Some file systems have no modes, and only the owner may change them. Neither must stop
        // the broker.
        let _ = rustix::fs::fchmod(file, mode & Mode::RWXU);
    }
}

fn take<N: PartialEq>(cache: &mut Cache<N>, name: N) -> Option<Arc<File>> {
    let at = cache.iter().position(|(cached, _)| *cached == name)?;
    cache.remove(at).map(|(_, file)| file)
}
