//! Detects stalls of the machine during a run, by timing a disk flush and a short sleep in a loop. A slow iteration is
//! recorded in the history as the fault `stall` of `machine`, so that the checker does not report the broker as stuck
//! (I9). So is a period in which the broker is runnable but gets almost no CPU, which a mostly sleeping thread would
//! not notice.

use super::clock::now_ns;
use super::history::HistoryWriter;
use packhorse_history::{Event, Options};
use packhorse_test_support::pause;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

/// Sleep between two flushes.
const SLEEP: Duration = Duration::from_millis(50);
/// A flush and a sleep that together take longer than this are a stall. The broker may need two flushes before it
/// delivers.
const STALL_NS: u64 = 250_000_000;
/// The broker is starved if one of its threads waits for a CPU for more than this share of the time.
const STARVED_PERCENT: u64 = 80;

/// Returns the checker's settings. On a busy machine, delays that are each too short for a stall add up. So a run beside
/// other work sets `PACKHORSE_STUCK_MS`, the time without a delivery after which a queue counts as stuck.
pub(super) fn checker_options() -> Result<Options, String> {
    let mut options = Options::default();

    if let Ok(text) = std::env::var("PACKHORSE_STUCK_MS") {
        let stuck_ms: u32 = text
            .parse()
            .map_err(|_| format!("PACKHORSE_STUCK_MS must be a number, got {text:?}"))?;
        options.stuck_ns = u64::from(stuck_ms) * 1_000_000;
    }
    Ok(options)
}

/// The thread that watches for stalls.
#[derive(Debug)]
pub(super) struct Canary {
    stop: Arc<AtomicBool>,
    /// The ids of the processes that a delivery passes through.
    processes: Arc<Mutex<Vec<u32>>>,
    thread: JoinHandle<Result<u64, String>>,
}

impl Canary {
    /// Starts watching. Writes the history `machine.jsonl`, and flushes a scratch file in `dir`.
    pub(super) fn start(dir: &Path, run: u64) -> Result<Canary, String> {
        let writer =
            HistoryWriter::begin(&dir.join("history").join("machine.jsonl"), "machine", run)?;
        let path = dir.join("canary");
        let file = File::create(&path).map_err(|error| format!("{}: {error}", path.display()))?;

        let stop = Arc::new(AtomicBool::new(false));
        let processes = Arc::default();
        let watcher = Watcher {
            writer,
            path,
            file,
            stop: Arc::clone(&stop),
            processes: Arc::clone(&processes),
        };
        Ok(Canary {
            stop,
            processes,
            thread: std::thread::spawn(move || watcher.watch()),
        })
    }

    /// Sets the processes that count as the broker.
    pub(super) fn follow(&self, pids: Vec<u32>) {
        *self.processes.lock().unwrap() = pids;
    }

    /// Stops watching, and returns the number of stalls.
    pub(super) fn end(self) -> Result<u64, String> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .unwrap_or_else(|_| Err("the watch over the machine panicked".into()))
    }
}

/// The nanoseconds that each thread of a process had spent waiting for a CPU at the last reading.
#[derive(Default)]
struct CpuWaits(BTreeMap<PathBuf, u64>);

impl CpuWaits {
    /// Returns the longest wait of any thread since the last call, or 0 if the kernel does not report it.
    fn longest_ns(&mut self, pid: u32) -> u64 {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten();
        let waits = threads.filter_map(|thread| {
            let total: u64 = fs::read_to_string(thread.path().join("schedstat"))
                .ok()?
                .split(' ')
                .nth(1)?
                .parse()
                .ok()?;
            total.checked_sub(self.0.insert(thread.path(), total)?)
        });
        waits.max().unwrap_or(0)
    }
}

/// Flushes both data and file system metadata, as the broker does for a new segment or a checkpoint. Metadata can stall
/// on its own: while a large tree is being deleted, size changes can block for a second although in-place writes
/// complete.
fn flush(file: &File) -> io::Result<()> {
    file.set_len(0)?;
    file.write_all_at(&[0x55; 512], 0)?;
    file.sync_data()
}

/// The state of the canary's thread.
struct Watcher {
    writer: HistoryWriter,
    /// The scratch file whose flushes show a stalled disk.
    file: File,
    path: PathBuf,
    stop: Arc<AtomicBool>,
    /// The processes whose waiting for a CPU counts as a stall.
    processes: Arc<Mutex<Vec<u32>>>,
}

impl Watcher {
    /// Records stalls until it is told to stop. Returns their number.
    fn watch(mut self) -> Result<u64, String> {
        let mut stalls = 0;
        let mut last_check = now_ns();
        let mut waits = CpuWaits::default();

        while !self.stop.load(Ordering::Relaxed) {
            let begin = now_ns();
            flush(&self.file).map_err(|error| format!("{}: {error}", self.path.display()))?;
            pause(SLEEP);
            let end = now_ns();
            if end - last_check <= STALL_NS {
                continue;
            }

            let window_start = std::mem::replace(&mut last_check, end);
            let pids = self.processes.lock().unwrap().clone();
            let longest_wait_ns = pids.into_iter().map(|pid| waits.longest_ns(pid)).max();
            let is_starved = longest_wait_ns > Some((end - window_start) * STARVED_PERCENT / 100);

            if is_starved || end - begin > STALL_NS {
                stalls += 1;
                self.record_stall(if is_starved { window_start } else { begin }, end)?;
            }
        }

        self.writer.record(&Event::End)?;
        Ok(stalls)
    }

    fn record_stall(&mut self, from_ns: u64, until_ns: u64) -> Result<(), String> {
        let fault = |start| Event::Fault {
            kind: "stall",
            target: "machine",
            start,
        };
        self.writer.put(from_ns, &fault(true))?;
        self.writer.put(until_ns, &fault(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_canary_writes_a_valid_history() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("history")).unwrap();
        Canary::start(dir.path(), 5).unwrap().end().unwrap();
        let text = std::fs::read_to_string(dir.path().join("history/machine.jsonl")).unwrap();
        let report = packhorse_history::check_files(
            [("m".to_owned(), text.as_bytes())],
            &Default::default(),
        )
        .unwrap();
        assert!(report.is_clean() && text.contains("\"end\""), "{text}");
    }
}
