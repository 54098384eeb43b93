//! An ext4 file system on a loop device, for tests that need a disk of a certain size.

use rustix::fs::statvfs;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Needs Linux and root. Any failure panics. Dropping it unmounts it, which frees the loop device.
pub struct Volume {
    path: PathBuf,
}

impl Volume {
    /// Creates the image and the mount point in `dir`. No blocks are reserved for root.
    pub fn mount(dir: &Path, bytes: u64) -> Volume {
        let image = dir.join("image");
        let file = File::create(&image).expect("the image can be created");
        file.set_len(bytes).expect("the image can have this size");
        run(Command::new("mkfs.ext4")
            .args(["-q", "-m", "0", "-b", "4096", "-i", "16384"])
            .arg(&image));

        let path = dir.join("volume");
        fs::create_dir(&path).expect("the mount point can be created");
        run(Command::new("mount")
            .args(["-o", "loop"])
            .args([&image, &path]));
        Volume { path }
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the space that files take, as `df` does.
    pub fn used_bytes(&self) -> u64 {
        let statistics = statvfs(&self.path).expect("the volume is mounted");
        (statistics.f_blocks - statistics.f_bfree) * statistics.f_frsize
    }

    /// Returns the space that is left for files.
    pub fn free_bytes(&self) -> u64 {
        let statistics = statvfs(&self.path).expect("the volume is mounted");
        statistics.f_bavail * statistics.f_frsize
    }

    /// Fills the volume with a file until at most `bytes` are free. Call it only once.
    pub fn leave_free(&self, bytes: u64) {
        // The blocks of deleted files become free only with the file system's next commit.
        run(Command::new("sync").arg("--file-system").arg(&self.path));

        let excess = self.free_bytes().saturating_sub(bytes);
        if excess > 0 {
            run(Command::new("fallocate")
                .args(["--length", &excess.to_string()])
                .arg(self.path.join("filler")));
        }
    }

    /// Undoes [`Volume::leave_free`].
    pub fn remove_filler(&self) {
        // There is none if the volume was full enough.
        let _ = fs::remove_file(self.path.join("filler"));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(&self.path)
            .status();
    }
}

fn run(command: &mut Command) {
    let output = command.output();
    assert!(
        output.as_ref().is_ok_and(|output| output.status.success()),
        "a volume needs root, loop devices and e2fsprogs: {command:?}: {output:?}"
    );
}
