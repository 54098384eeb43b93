//! The directory `replica` on a real file system.

use super::direct::DirectWriter;
use super::{Disk, Name, write_pages_through_cache};
use crate::lock;
use bytes::Bytes;
use packhorse_disk::Descriptors;
use packhorse_journal::Volume;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) struct Directory {
    descriptors: Descriptors<Name>,
    /// `None` while all writes go through the page cache.
    direct: Mutex<Option<DirectWriter>>,
    /// After a failed flush the system drops the changes, and reports success for the next one.
    has_failed_flush: AtomicBool,
}

impl Directory {
    pub(crate) fn path_in(data: &Path) -> PathBuf {
        data.join("replica")
    }

    /// Creates the directory durably, unless it exists.
    pub(crate) fn open(data: &Path) -> io::Result<Directory> {
        let path = Directory::path_in(data);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        File::open(data)?.sync_all()?;
        Ok(Directory {
            descriptors: Descriptors::new(&path),
            direct: Mutex::default(),
            has_failed_flush: AtomicBool::new(false),
        })
    }

    /// Has [`Disk::write_pages`] bypass the page cache, if that suits the file system.
    pub(crate) fn allow_direct_writes(&mut self) -> io::Result<()> {
        if packhorse_os::suits_direct_writes(self.descriptors.root()?) {
            self.direct = Mutex::new(Some(DirectWriter::new()));
        }
        Ok(())
    }

    pub(crate) fn path_of(&self, name: Name) -> PathBuf {
        self.descriptors.path().join(name.to_string())
    }
}

/// Adds the file's name to an error.
fn about<T>(name: Name, action: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    action().map_err(|error| io::Error::new(error.kind(), format!("replica/{name}: {error}")))
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<Name>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.descriptors.path())? {
            names.extend(entry?.file_name().to_str().and_then(Name::parse));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn allocate(&self, name: Name, length: u64) -> io::Result<()> {
        about(name, || {
            let file = match self.descriptors.create(name) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    self.descriptors.file(name)?
                }
                created => created?,
            };

            // Where the file system cannot preallocate, this would overwrite the file with zeros.
            match file.metadata()?.len() {
                present if present >= length => Ok(()),
                0 => packhorse_disk::allocate(&file, length),
                present => self.write_zeros(name, present, length - present),
            }
        })
    }

    fn read(&self, name: Name, offset: u64, length: u32) -> io::Result<Bytes> {
        about(name, || {
            packhorse_disk::read_at(&*self.descriptors.file(name)?, offset, length)
        })
    }

    fn write(&self, name: Name, offset: u64, bytes: &[u8]) -> io::Result<()> {
        about(name, || {
            self.descriptors.file(name)?.write_all_at(bytes, offset)
        })
    }

    fn write_pages(&self, name: Name, offset: u64, bytes: &[u8], zeros: usize) -> io::Result<()> {
        let mut direct = lock(&self.direct);
        if let Some(writer) = &mut *direct {
            match writer.write(&self.descriptors, name, offset, bytes, zeros) {
                // The file system or the device refuses direct writes.
                Err(error) if error.kind() == ErrorKind::InvalidInput => *direct = None,
                result => return about(name, || result),
            }
        }
        drop(direct);

        write_pages_through_cache(self, name, offset, bytes, zeros)
    }

    fn start_writeback(&self, name: Name, range: Range<u64>) {
        if let Ok(file) = self.descriptors.file(name) {
            packhorse_os::start_writeback(&file, range);
        }
    }

    fn set_length(&self, name: Name, length: u64) -> io::Result<()> {
        about(name, || self.descriptors.file(name)?.set_len(length))
    }

    fn sync(&self, name: Name) -> io::Result<()> {
        about(name, || {
            if self.has_failed_flush.load(Ordering::Acquire) {
                return Err(io::Error::other("an earlier flush has failed"));
            }

            let synced = packhorse_os::sync_data(&*self.descriptors.file(name)?);
            self.has_failed_flush
                .fetch_or(synced.is_err(), Ordering::Release);
            synced.map_err(io::Error::other)
        })
    }

    fn sync_names(&self) -> io::Result<()> {
        self.descriptors.root()?.sync_all()
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        let removed = fs::remove_file(self.path_of(name));
        self.descriptors.close(name);
        if let Name::Log(_) = name
            && let Some(writer) = &mut *lock(&self.direct)
        {
            writer.close(name);
        }

        about(name, || match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        })
    }

    fn volume(&self) -> Option<Volume> {
        packhorse_disk::measure_volume(self.descriptors.root().ok()?)
    }
}
