//! The calls that differ between operating systems. All other product code is portable across Unix
//! systems.
//!
//! Start with `linux.rs`. `ring.rs` has [`WriteRing`], for direct writes through io_uring,
//! `file_system.rs` tells file systems apart, and `portable.rs` has the fallbacks for other systems.

mod clock;
#[cfg(target_os = "linux")]
mod file_system;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;
#[cfg(target_os = "linux")]
mod ring;
#[cfg(target_os = "linux")]
mod socket;

pub use clock::continuous_now;
#[cfg(target_os = "linux")]
pub use file_system::*;
#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(not(target_os = "linux"))]
pub use portable::*;
#[cfg(target_os = "linux")]
pub use ring::*;
#[cfg(target_os = "linux")]
pub use socket::*;

use std::fs::File;
use std::io;

/// Where a file system keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// In memory, until it is unmounted.
    Memory,
    /// On another machine.
    Network,
    /// On a block device, or somewhere unknown.
    Other,
}

/// Makes a file's contents survive a power cut. On macOS that takes `F_FULLFSYNC`, because `fsync`
/// leaves data in the drive's cache.
pub fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(target_os = "macos")]
    return Ok(rustix::io::retry_on_intr(|| {
        rustix::fs::fcntl_fullfsync(file)
    })?);
    #[cfg(not(target_os = "macos"))]
    file.sync_data()
}

/// Direct I/O needs buffers, offsets and lengths that are multiples of the device's sector size,
/// which divides this.
pub const DIRECT_ALIGNMENT: usize = 4096;

/// Copies `pieces` to the first aligned address in `buffer`, which must be [`DIRECT_ALIGNMENT`]
/// longer than they are.
pub fn gather_aligned<'a>(buffer: &'a mut [u8], pieces: &[impl AsRef<[u8]>]) -> &'a [u8] {
    let start = buffer.as_ptr().align_offset(DIRECT_ALIGNMENT);
    let mut end = start;
    for piece in pieces.iter().map(AsRef::as_ref) {
        buffer[end..end + piece.len()].copy_from_slice(piece);
        end += piece.len();
    }
    &buffer[start..end]
}
