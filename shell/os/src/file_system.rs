//! What a Linux file system promises about the space and the durability of its files.

use crate::{Medium, evict_cached_pages};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58F6;
const NFS: u32 = 0x6969;
const CIFS: u32 = 0xFF53_4D42;
const SMB2: u32 = 0xFE53_4D42;
const CEPH: u32 = 0x00C3_6400;
const PLAN_9: u32 = 0x0102_1997;

/// The unit of [`MetadataExt::blocks`].
const BLOCK_BYTES: u64 = 512;

fn magic_number(file: &File) -> Option<u32> {
    let stat = rustix::fs::fstatfs(file).ok()?;
    Some(stat.f_type as u32)
}

/// Returns whether a file's file system overwrites in place, so that a direct write goes straight
/// to the device.
pub fn suits_direct_writes(file: &File) -> bool {
    matches!(magic_number(file), Some(EXT4 | XFS))
}

/// Returns whether overwriting a file can need space, because a copy or a snapshot may share its
/// blocks.
pub fn may_copy_on_write(file: &File) -> bool {
    magic_number(file) != Some(EXT4)
}

/// Returns where a file's file system keeps its data.
pub fn medium(file: &File) -> Medium {
    match magic_number(file) {
        Some(TMPFS | RAMFS) => Medium::Memory,
        Some(NFS | CIFS | SMB2 | CEPH | PLAN_9) => Medium::Network,
        _ => Medium::Other,
    }
}

/// Gives a file its own blocks where it has holes or shares them with a copy. Its content stays.
///
/// # Errors
/// The disk is full, or the file system cannot do it.
pub fn allocate_exclusively(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let length = metadata.len();
    let has_holes = metadata.blocks() * BLOCK_BYTES < length;

    match fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, length) {
        Err(Errno::OPNOTSUPP) if has_holes => fallocate(file, FallocateFlags::empty(), 0, length)?,
        result => result?,
    }

    // Shared blocks are copied through the page cache.
    evict_cached_pages(file);
    Ok(())
}
