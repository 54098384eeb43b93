//! The directory `replica` on a real file system.

use super::{Disk, Name};
use bytes::Bytes;
use packhorse_disk::Descriptors;
use packhorse_journal::Volume;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

pub(crate) struct Directory(Descriptors<Name>);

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
        Ok(Directory(Descriptors::new(&path)))
    }

    pub(crate) fn path_of(&self, name: Name) -> PathBuf {
        self.0.path().join(name.to_string())
    }
}

/// Adds the file's name to an error.
fn about<T>(name: Name, action: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    action().map_err(|error| io::Error::new(error.kind(), format!("replica/{name}: {error}")))
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<Name>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.0.path())? {
            names.extend(entry?.file_name().to_str().and_then(Name::parse));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn allocate(&self, name: Name, length: u64) -> io::Result<()> {
        about(name, || {
            let file = match self.0.create(name) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => self.0.file(name)?,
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
            packhorse_disk::read_at(&*self.0.file(name)?, offset, length)
        })
    }

    fn write(&self, name: Name, offset: u64, bytes: &[u8]) -> io::Result<()> {
        about(name, || self.0.file(name)?.write_all_at(bytes, offset))
    }

    fn set_length(&self, name: Name, length: u64) -> io::Result<()> {
        about(name, || self.0.file(name)?.set_len(length))
    }

    fn sync(&self, name: Name) -> io::Result<()> {
        about(name, || {
            packhorse_os::sync_data(&*self.0.file(name)?).map_err(io::Error::other)
        })
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.root()?.sync_all()
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        let removed = fs::remove_file(self.path_of(name));
        self.0.close(name);
        about(name, || match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        })
    }

    fn volume(&self) -> Option<Volume> {
        packhorse_disk::measure_volume(self.0.root().ok()?)
    }
}
