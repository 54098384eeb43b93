//! What macOS and other Unix systems do in place of the Linux calls.

use std::fs::{self, File};
use std::io;

/// Does nothing: the page cache is trusted.
pub fn evict_cached_pages(_: &File) {}

/// Does nothing.
pub fn start_writeback(_: &File, _: std::ops::Range<u64>) {}

/// Returns a temporary file that only this user can read, and whose name is removed.
///
/// # Errors
/// It cannot be created.
pub fn anonymous_file() -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;

    let path = std::env::temp_dir().join(format!("packhorse-{}", std::process::id()));
    let mut options = File::options();
    let file = options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Returns the path of this program, whose file may have been replaced.
pub fn running_program() -> io::Result<std::path::PathBuf> {
    std::env::current_exe()
}

/// Does nothing.
pub fn set_process_name(_: &std::ffi::OsStr) {}

/// Does nothing.
pub fn hold_signals(_: &[i32], _: bool) {}

/// Returns `None`: the system does not list lock holders.
pub fn lock_holder(_: &File) -> Option<u32> {
    None
}

/// Returns `None`: the length of the send queue has no portable interface.
pub fn unsent_bytes(_: &impl std::os::fd::AsFd) -> Option<usize> {
    None
}

/// Counts the open file descriptors of this process.
pub fn open_descriptors() -> Option<usize> {
    fs::read_dir("/dev/fd").ok().map(Iterator::count)
}

/// Returns `None`: resident memory has no portable interface.
pub fn resident_bytes() -> Option<u64> {
    None
}

/// Returns `None`: boots have no portable identifier.
pub fn boot_id() -> Option<String> {
    None
}

/// Does nothing: timer slack is not adjustable.
pub fn use_precise_timers() {}

/// Does nothing: only Linux has transparent huge pages.
pub fn disable_huge_pages() {}

/// Fails: only Linux has abstract socket names.
pub fn send_to_abstract_socket(_name: &str, _message: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns `None`: only Linux has cgroups.
pub fn memory_limit() -> Option<u64> {
    None
}

/// Reads the monotonic clock, which on macOS also runs during sleep.
pub fn time_since_boot() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic)
        .try_into()
        .expect("the clock is not negative")
}

/// No flag: files are not opened for direct I/O.
pub const DIRECT: rustix::fs::OFlags = rustix::fs::OFlags::empty();

/// Returns false: direct writes are used only on Linux.
pub fn suits_direct_writes(_: &File) -> bool {
    false
}

/// Returns true: APFS and ZFS copy on write.
pub fn may_copy_on_write(_: &File) -> bool {
    true
}

/// Returns [`Medium::Other`](crate::Medium::Other): file systems have no portable identifier.
pub fn medium(_: &File) -> crate::Medium {
    crate::Medium::Other
}

/// Fails: only Linux can unshare the blocks of a file.
pub fn allocate_exclusively(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// An io_uring instance, which cannot exist here.
pub enum WriteRing {}

#[expect(missing_docs, reason = "only `new` can be called, and it fails")]
impl WriteRing {
    pub fn new(_: usize) -> io::Result<WriteRing> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn descriptor(&self) -> std::os::fd::RawFd {
        match *self {}
    }

    pub fn write(&mut self, _: &File, _: u64, _: &[impl AsRef<[u8]>], _: bool) -> io::Result<()> {
        match *self {}
    }

    pub fn take_result(&mut self) -> Option<io::Result<usize>> {
        match *self {}
    }

    pub fn wait(&self) {
        match *self {}
    }
}
