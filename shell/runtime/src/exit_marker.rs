//! The file `EXIT` in the data directory, which tells the next run whether this one crashed, and in
//! which queue.
//!
//! A panic, a failed allocation and a stack overflow all end in SIGABRT, whose handler overwrites
//! the file if the thread was delivering messages. That needs no memory, descriptor or disk space.
//! A missing or damaged file reads as "no crash", which blames no message.

use crate::delivering;
use packhorse_model::QueueId;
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
/// The size of the file: one letter for the state, followed by a queue id in little-endian order.
const LENGTH: usize = 9;

/// How the previous run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastExit {
    /// A panic or abort during a delivery from this queue. Version 0.2.0 did not record the queue.
    Crashed(Option<QueueId>),
    /// Any other abort, a kill, a power cut, a storage failure or a forced stop.
    Interrupted,
    /// A graceful shutdown, or there is no record.
    Other,
}

impl LastExit {
    pub(crate) fn read(dir: &Path) -> LastExit {
        let mut content = Vec::new();
        let read = File::open(dir.join(NAME))
            .and_then(|file| file.take(LENGTH as u64).read_to_end(&mut content));
        if read.is_err() {
            return LastExit::Other;
        }

        match content.split_first() {
            Some((&CRASHED, queue)) => {
                let queue = queue.try_into().ok().map(u64::from_le_bytes);
                LastExit::Crashed(queue.map(QueueId))
            }
            Some((&RUNNING, _)) => LastExit::Interrupted,
            _ => LastExit::Other,
        }
    }

    pub(crate) fn is_crash(self) -> bool {
        matches!(self, LastExit::Crashed(_))
    }

    pub(crate) fn crashed_queue(self) -> Option<QueueId> {
        match self {
            LastExit::Crashed(queue) => queue,
            LastExit::Interrupted | LastExit::Other => None,
        }
    }
}

fn encode(letter: u8, queue: QueueId) -> [u8; LENGTH] {
    let mut content = [letter; LENGTH];
    content[1..].copy_from_slice(&queue.0.to_le_bytes());
    content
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
        file.write_all_at(&encode(RUNNING, QueueId(0)), 0)?;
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
        if let Some(queue) = delivering::active_queue() {
            // Without the record, the crash blames no message.
            let _ = file.write_all_at(&encode(CRASHED, queue), 0);
        }
    };
    // SAFETY: the handler reads a plain thread-local and two atomics, and calls `pwrite`. It takes
    // no lock and allocates nothing.
    unsafe { signal_hook::low_level::register(SIGABRT, handler) }
}

impl Drop for ExitMarker {
    fn drop(&mut self) {
        signal_hook::low_level::unregister(self.handler);
    }
}
