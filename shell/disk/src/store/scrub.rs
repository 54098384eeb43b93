//! Runs the scrub on a thread of its own, at a limited rate.

use super::Maintenance;
use crate::read_only::ReadOnlyFiles;
use packhorse_journal::{
    BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoResult, ScrubCursor, ScrubDamage,
};
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The first pass leaves a broker this long to start.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(30);
/// Shorter pauses are added up, to save wakeups.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// A read or a step counts as at least this many bytes.
const MIN_COST_BYTES: u64 = 4096;
/// Damaged messages and pages that are remembered. Each pass logs the others again.
const MAX_REMEMBERED: usize = 1000;

/// What the scrub has done since the start.
#[derive(Clone, Debug, Default)]
pub struct ScrubReport {
    /// Complete passes.
    pub passes: u64,
    /// Bytes read.
    pub bytes: u64,
    /// The damage that is still stored.
    pub damage: Vec<ScrubDamage>,
}

/// A running scrub. It ends when this is dropped or the store is closed.
pub struct Scrub {
    store: Maintenance,
    report: Arc<Mutex<ScrubReport>>,
    _stop: Sender<()>,
}

fn lock(report: &Mutex<ScrubReport>) -> MutexGuard<'_, ScrubReport> {
    report
        .lock()
        .expect("a panic under this lock ends the process")
}

impl Maintenance {
    /// Starts a pass over all stored messages once per `interval`. `on_damage` gets new damage, of
    /// one queue at a time.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn scrub(
        &self,
        bytes_per_second: u64,
        interval: Duration,
        on_damage: impl Fn(&[ScrubDamage]) + Send + 'static,
    ) -> io::Result<Scrub> {
        // Nothing is sent on this channel: dropping the sender stops the thread.
        let (stop, stopped) = channel();
        let report = Arc::<Mutex<ScrubReport>>::default();
        let files = self
            .read_only()
            .ok_or_else(|| io::Error::other("the store is closed"))?;

        let mut scrubber = Scrubber {
            store: self.clone(),
            files,
            report: report.clone(),
            stopped,
            bytes_per_second,
            pause_due: Duration::ZERO,
        };
        std::thread::Builder::new()
            .name("store-scrub".into())
            .spawn(move || scrubber.run_passes(interval, &on_damage))?;

        Ok(Scrub {
            store: self.clone(),
            report,
            _stop: stop,
        })
    }
}

impl Scrub {
    /// Returns the state, without damage to messages that are gone.
    pub fn report(&self) -> ScrubReport {
        let mut report = lock(&self.report);
        if !report.damage.is_empty() {
            self.store
                .with_log(|log| report.damage.retain(|damage| log.is_still_stored(damage)));
        }
        report.clone()
    }
}

/// The state of the scrub's thread. It is also the disk that a step reads from, so that each read
/// is throttled.
struct Scrubber {
    store: Maintenance,
    files: ReadOnlyFiles,
    report: Arc<Mutex<ScrubReport>>,
    stopped: Receiver<()>,
    bytes_per_second: u64,
    /// The pause that the work so far requires.
    pause_due: Duration,
}

impl Scrubber {
    /// Begins a pass once per `interval`, until the scrub is to end.
    fn run_passes(&mut self, interval: Duration, on_damage: &dyn Fn(&[ScrubDamage])) {
        let mut pause = interval.min(FIRST_PASS_AFTER);
        while self.wait(pause) {
            let started = Instant::now();
            if self.pass(on_damage).is_none() {
                return;
            }
            pause = interval.saturating_sub(started.elapsed());
        }
    }

    /// Sleeps for `time`. Returns false if the scrub is to end.
    fn wait(&self, time: Duration) -> bool {
        self.stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    /// Charges `bytes` against the rate, and sleeps once the pause that is due is long enough.
    fn throttle(&mut self, bytes: u64) {
        let cost_bytes = bytes.max(MIN_COST_BYTES);
        let seconds = cost_bytes as f64 / self.bytes_per_second.max(1) as f64;
        self.pause_due += Duration::from_secs_f64(seconds);

        if self.pause_due >= MIN_PAUSE {
            self.wait(self.pause_due);
            self.pause_due = Duration::ZERO;
        }
    }

    /// Checks all stored messages once. Returns `None` if the scrub is to end.
    fn pass(&mut self, on_damage: &dyn Fn(&[ScrubDamage])) -> Option<()> {
        let mut cursor = ScrubCursor::default();
        while let Some(step) = self
            .store
            .with_log(|log| log.next_scrub_step(&mut cursor))?
        {
            self.throttle(0);
            let mut found = step.check(self);

            let is_stopped = !self.wait(Duration::ZERO);
            if is_stopped {
                return None;
            }
            // A file that could not be opened only looks damaged.
            if self.files.check_opened().is_err() || found.is_empty() {
                continue;
            }

            // Only damage that is new and still stored is reported.
            let mut report = lock(&self.report);
            found.retain(|damage| !report.damage.contains(damage));
            for list in [&mut found, &mut report.damage] {
                self.store
                    .with_log(|log| list.retain(|damage| log.is_still_stored(damage)))?;
            }

            let capacity = MAX_REMEMBERED - report.damage.len();
            if !found.is_empty() {
                on_damage(&found);
                report.damage.extend(found.into_iter().take(capacity));
            }
        }

        lock(&self.report).passes += 1;
        Some(())
    }
}

impl BlockingDisk for Scrubber {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        self.files.list(dir)
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        let result = self.files.run(op);
        let bytes = if let Ok(IoDone::Read(bytes)) = &result {
            bytes.len() as u64
        } else {
            0
        };

        lock(&self.report).bytes += bytes;
        self.throttle(bytes);
        result
    }
}
