//! Linux-only system calls, `/proc` and cgroups.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// Drops a file's clean pages, so that the next read shows what the medium holds. If the file
/// system refuses, its cache is trusted.
pub fn evict_cached_pages(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Has the changed pages in a range of a file written soon, without waiting for that. A later flush
/// reports any error.
#[expect(unsafe_code, reason = "rustix has no wrapper for this call")]
pub fn start_writeback(file: &File, range: Range<u64>) {
    let offset = range.start as libc::off64_t;
    let length = (range.end - range.start) as libc::off64_t;
    // SAFETY: the call takes no pointer, and `file` keeps the descriptor open.
    unsafe {
        libc::sync_file_range(
            file.as_raw_fd(),
            offset,
            length,
            libc::SYNC_FILE_RANGE_WRITE,
        )
    };
}

/// Returns a file without a name, whose content stays in memory.
///
/// # Errors
/// The process has no descriptor left.
pub fn anonymous_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("packhorse", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

/// Returns a path that runs this very program, even if its file has been replaced.
pub fn running_program() -> io::Result<std::path::PathBuf> {
    const RUNNING: &str = "/proc/self/exe";

    // The name of a process follows the path that it was started by.
    let path = std::env::current_exe()?;
    let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    if identity(&path) == identity(Path::new(RUNNING)) {
        return Ok(path);
    }
    Ok(RUNNING.into())
}

/// Sets the name that `ps` shows for this process.
pub fn set_process_name(name: &std::ffi::OsStr) {
    let _ = fs::write("/proc/self/comm", name.as_encoded_bytes());
}

/// Makes signals wait, or lets them through again. That holds for this thread, and for a program that
/// it executes.
#[expect(unsafe_code, reason = "rustix has no stable wrapper for this call")]
pub fn hold_signals(signals: &[i32], is_held: bool) {
    let how = if is_held {
        libc::SIG_BLOCK
    } else {
        libc::SIG_UNBLOCK
    };
    let mut set = std::mem::MaybeUninit::<libc::sigset_t>::uninit();

    // SAFETY: `sigemptyset` initializes the set before the other calls read it.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), *signal);
        }
        libc::pthread_sigmask(how, set.as_ptr(), std::ptr::null_mut());
    }
}

/// Returns the process that holds the `flock` on a file.
pub fn lock_holder(file: &File) -> Option<u32> {
    let metadata = file.metadata().ok()?;
    let device = metadata.dev() as rustix::fs::Dev;
    let device = format!(
        "{:02x}:{:02x}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let inode = format!(":{}", metadata.ino());

    let locks = fs::read_to_string("/proc/locks").ok()?;
    // A line reads "1: FLOCK ADVISORY WRITE 4711 fe:00:1234 0 EOF".
    let holders = locks.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, location, ..] = fields[..] else {
            return None;
        };
        let is_same_device = location.strip_suffix(&inode)? == device;
        Some((is_same_device, pid.parse().ok()?))
    });

    // Btrfs and overlayfs list another device than `stat` reports, so a matching device is
    // preferred but not required.
    holders.max().map(|(_, pid)| pid).filter(|pid| *pid > 0)
}

/// Reads a monotonic clock that also runs while the machine is suspended.
pub fn time_since_boot() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime)
        .try_into()
        .expect("the clock is not negative")
}

/// Counts the open file descriptors of this process.
pub fn open_descriptors() -> Option<usize> {
    fs::read_dir("/proc/self/fd").ok().map(Iterator::count)
}

/// Returns the resident memory of this process, in bytes.
pub fn resident_bytes() -> Option<u64> {
    let sizes = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Identifies the current boot, and thereby the monotonic clock.
pub fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Lowers the calling thread's timer slack from 50 µs to 1 µs, if that is permitted.
pub fn use_precise_timers() {
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1000));
}

/// Opts the process out of transparent huge pages, with which one used byte keeps 2 MiB resident.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Sends a datagram to a Unix socket in the abstract namespace.
pub fn send_to_abstract_socket(name: &str, message: &[u8]) -> io::Result<()> {
    UnixDatagram::unbound()?
        .send_to_addr(message, &SocketAddr::from_abstract_name(name)?)
        .map(drop)
}

/// Returns the lowest memory limit, in bytes, of this process's cgroup and its ancestors.
pub fn memory_limit() -> Option<u64> {
    cgroup_limit(
        &fs::read_to_string("/proc/self/cgroup").ok()?,
        Path::new("/sys/fs/cgroup"),
    )
}

/// `memberships` has a line `id:controllers:path` for each hierarchy. Cgroup v2 lists no
/// controllers.
fn cgroup_limit(memberships: &str, mount: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => return None,
        };

        // A container may have its own group mounted as the root, so that only the last ancestor
        // exists.
        let groups = Path::new(group)
            .ancestors()
            .map(|group| mount.join(controllers).join(group));
        let paths = groups.flat_map(|group| files.iter().map(move |file| group.join(file)));
        paths
            .filter_map(|path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok())
            .min()
    };

    memberships.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, value) in files {
            let path = mount.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        }
        cgroup_limit(memberships, mount.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        assert_eq!(limit("0::/\n", &[("memory.max", "max")]), None);
        assert_eq!(
            limit("0::/\n", &[("memory.max", "500"), ("memory.high", "400")]),
            Some(400)
        );
        let nested = [
            ("a/b:c/memory.max", "900"),
            ("a/memory.max", "700"),
            ("other/memory.max", "1"),
        ];
        assert_eq!(limit("0::/a/b:c\n", &nested), Some(700));
    }

    #[test]
    fn version_1_limits_are_found_on_the_host_and_in_a_container() {
        let memberships = "5:cpu,cpuacct:/x\n4:memory:/docker/id\n0::/\n";
        assert_eq!(
            limit(
                memberships,
                &[("memory/docker/id/memory.limit_in_bytes", "300")]
            ),
            Some(300)
        );
        assert_eq!(
            limit(memberships, &[("memory/memory.limit_in_bytes", "200")]),
            Some(200)
        );
    }
}
