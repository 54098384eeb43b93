//! The one-byte file `EXIT` in the data directory, which tells the next run whether this one crashed.
//!
//! A panic, a failed allocation and a stack overflow all end in SIGABRT, whose handler overwrites the byte if the
//! thread was delivering messages. That needs no memory, descriptor or disk space. A missing or damaged file reads as "no crash", which blames no message.

use crate::delivering;
use signal_hook::SigId;
use signal_hook::consts::SIGABRT;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

const NAME: &str = "EXIT";
const RUNNING: u8 = b'R';
const STOPPED: u8 = b'S';
const CRASHED: u8 = b'X';

/// How the previous run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastExit {
    /// A panic or abort during a delivery.
    Crashed,
    /// Any other abort, a kill, a power cut, a storage failure or a forced stop.
    Interrupted,
    /// A graceful shutdown, or there is no record.
    Other,
}

impl LastExit {
    pub(crate) fn read(dir: &Path) -> LastExit {
        let mut byte = [0];
        match File::open(dir.join(NAME))
            .and_then(|mut file| file.read_exact(&mut byte))
            .map(|()| byte[0])
        {
            Ok(CRASHED) => LastExit::Crashed,
            Ok(RUNNING) => LastExit::Interrupted,
            _ => LastExit::Other,
        }
    }
}

/// Records an abort of the process until it is dropped.
pub(crate) struct ExitMarker {
    file: File,
    handler: SigId,
}

impl ExitMarker {
    /// The file, and the signal handler's duplicate.
    pub(crate) const DESCRIPTORS: u64 = 2;

    /// Resets the marker. The caller must hold the lock of `dir`.
    pub(crate) fn create(dir: &Path) -> io::Result<ExitMarker> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(dir.join(NAME))?;
        file.write_all_at(&[RUNNING], 0)?;
        // Otherwise a power cut could bring back the previous run's crash.
        file.sync_data()?;
        let handler = record_crashes(file.try_clone()?)?;
        let marker = ExitMarker { file, handler };
        // A SIGABRT from outside, such as a watchdog's, must still end the process.
        signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
        Ok(marker)
    }

    pub(crate) fn record_shutdown(self) {
        // Only a log line of the next run depends on this write.
        let _ = self.file.write_all_at(&[STOPPED], 0);
    }
}

#[expect(
    unsafe_code,
    reason = "no safe handler can look at the thread that it interrupts"
)]
fn record_crashes(file: File) -> io::Result<SigId> {
    let handler = move || {
        if delivering::is_active() {
            // Without the record, the crash blames no message.
            let _ = file.write_all_at(&[CRASHED], 0);
        }
    };
    // SAFETY: the handler reads a plain thread-local flag and calls `pwrite`. It takes no lock and allocates nothing.
    unsafe { signal_hook::low_level::register(SIGABRT, handler) }
}

impl Drop for ExitMarker {
    fn drop(&mut self) {
        signal_hook::low_level::unregister(self.handler);
    }
}
