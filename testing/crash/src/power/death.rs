//! Power cuts and failed flushes as alternatives to `kill -9`. Both put a run's data directory on a [`Layer`].

use super::{Cuts, Fault, Faulty, Layer, Moment, Options, Pages, Side, Traffic};
use crate::Random;
use crate::harness::{Death, Setup};
use packhorse_test_support::{pause, wait_for_exit};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Maximum time that a cut waits for its chosen request. Directory changes are rare, so that request may not come.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(150);
/// How long the broker outlives its disk in a power cut. Nothing becomes durable in this time, so
/// a broker that does not wait for the disk confirms messages that the cut is certain to lose.
const TIME_WITHOUT_DISK: Duration = Duration::from_millis(200);
/// Maximum time until a fault must have triggered. The slowest clients send only a few messages per second.
const FAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which a broker must exit after a failed flush.
const EXIT_DEADLINE: Duration = Duration::from_secs(1);
/// Time after which the harness stops waiting for that exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The exit code of a broker whose storage failed.
const STORAGE_FAILED: i32 = 70;

/// The layer of one run, and its random numbers.
struct Run {
    layer: Layer,
    random: Random,
    dir: PathBuf,
}

impl Run {
    /// Mounts a layer outside the run's directory, so that a stale mount does not block the next run if this process is
    /// killed.
    fn begin(setup: &mut Setup) -> Result<Run, String> {
        static MOUNTS: AtomicU32 = AtomicU32::new(0);
        let number = MOUNTS.fetch_add(1, Ordering::Relaxed);
        let name = format!("packhorse-power-{}-{number}", std::process::id());
        let layer = Layer::mount(&std::env::temp_dir().join(name), Options::default())?;

        // The directory's name contains the run's seed.
        let name = setup.dir.file_name().unwrap_or_default().as_encoded_bytes();
        let random = Random::new(u64::from(crc32c::crc32c(name)));
        setup.data = layer.path().join("data");
        Ok(Run {
            layer,
            random,
            dir: setup.dir.clone(),
        })
    }

    /// Unmounts the layer. Its contents exist only in memory, so unless the run is `clean` they are first copied to the
    /// run's directory.
    fn end(self, clean: bool) -> Result<Traffic, String> {
        let Run { layer, dir, .. } = self;
        if !clean {
            copy(layer.path(), &dir.join("medium"))
                .map_err(|error| format!("cannot copy what the medium has: {error}"))?;
        }
        let traffic = layer.traffic();
        let at = layer.path().to_owned();
        drop(layer);
        fs::remove_dir(&at).map_err(|error| format!("cannot remove {}: {error}", at.display()))?;
        Ok(traffic)
    }
}

fn no_run() -> String {
    "no run has begun".into()
}

/// Terminates the broker with a power cut.
#[derive(Default)]
pub struct PowerCut {
    run: Option<Run>,
    /// The accumulated effects of the cuts.
    pub cuts: Cuts,
    /// Number of cuts that happened at a chosen request.
    pub chosen: u64,
    /// The accumulated I/O of all layers.
    pub traffic: Traffic,
}

impl PowerCut {
    /// Returns an explanation if the runs prove nothing, because no cut lost any data.
    pub fn blind(&self) -> Option<String> {
        (self.cuts.lossy == 0).then(|| format!("blind: no cut lost anything: {self}"))
    }
}

impl fmt::Display for PowerCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Traffic {
            writes,
            bytes,
            syncs,
        } = self.traffic;
        write!(
            f,
            "{}; {} at a request that was chosen; {writes} writes of {bytes} bytes and {syncs} syncs in all",
            self.cuts, self.chosen
        )
    }
}

impl Death for PowerCut {
    fn word(&self) -> &'static str {
        "power cut"
    }

    fn begin_run(&mut self, setup: &mut Setup) -> Result<(), String> {
        self.run = Some(Run::begin(setup)?);
        Ok(())
    }

    fn kill(&mut self, broker: &mut Child) -> Result<(), String> {
        let Run { layer, random, .. } = self.run.as_mut().ok_or_else(no_run)?;
        let moment = *random.pick(&[
            Moment::Write,
            Moment::Sync,
            Moment::Name,
            Moment::Name,
            Moment::Overlap,
        ]);

        let (side, more) = match moment {
            Moment::Overlap => (Side::After, 0),
            _ => (
                *random.pick(&[Side::Before, Side::After]),
                random.below(4) as u32,
            ),
        };

        // Fall back to the moment before a sync, when there is always unsynced data to lose.
        let came = layer.freeze_at(moment, side, more, REQUEST_TIMEOUT)
            || layer.freeze_at(Moment::Sync, Side::Before, 0, REQUEST_TIMEOUT);
        layer.freeze();
        pause(TIME_WITHOUT_DISK);

        broker
            .kill()
            .map_err(|error| format!("cannot kill the broker: {error}"))?;
        // Threads that are blocked in a request can exit only once the cut has aborted it.
        self.cuts += layer.cut(random);
        self.chosen += u64::from(came);
        broker
            .wait()
            .map(|_| ())
            .map_err(|error| format!("cannot wait for the broker: {error}"))
    }

    fn end_run(&mut self, clean: bool) -> Result<(), String> {
        let Some(run) = self.run.take() else {
            return Ok(());
        };
        self.traffic += run.end(clean)?;
        Ok(())
    }
}

/// Makes I/O requests fail under load, after which the broker must exit promptly. It then restarts either on the
/// contents of the page cache or, after a power cut, on those of the medium.
#[derive(Default)]
pub struct FailedFlush {
    run: Option<Run>,
    /// Number of faults that triggered.
    pub faults: u64,
    /// The effects of the power cuts that followed some of the faults.
    pub cuts: Cuts,
    /// The longest time from a fault to the broker's exit.
    pub slowest: Duration,
}

impl fmt::Display for FailedFlush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FailedFlush {
            faults,
            cuts,
            slowest,
            ..
        } = self;
        write!(
            f,
            "{faults} requests failed, the broker was gone after {} ms at most; then {cuts}",
            slowest.as_millis()
        )
    }
}

/// Draws a fault for one of the requests that a broker makes under load.
fn draw(random: &mut Random) -> Fault {
    let (op, path) = *random.pick(&[
        (Faulty::Sync, "journal/"),
        (Faulty::Sync, "journal/"),
        (Faulty::Sync, "journal/"),
        (Faulty::Write, "journal/"),
        (Faulty::Sync, "ckpt."),
        (Faulty::Write, "ckpt."),
        (Faulty::SyncFolder, "journal"),
        (Faulty::Name, "pool"),
    ]);

    // A fault triggers either once, as on real systems where the retry succeeds, or until it is healed.
    let times = match op {
        // If only a later part of a long write failed once, the kernel would report a short write and the retry would
        // succeed.
        Faulty::Write => u64::MAX,
        _ => *random.pick(&[1, u64::MAX]),
    };
    let pages = *random.pick(&[Pages::Dirty, Pages::Dropped, Pages::Dropped]);

    // A start syncs both checkpoints, and survives the failure of one.
    let spared = match (op, path) {
        (Faulty::Sync, "ckpt.") => 2,
        _ => 0,
    };
    Fault {
        op,
        path: path.into(),
        after: spared + random.below(4) as u64,
        times,
        pages,
    }
}

impl Death for FailedFlush {
    fn word(&self) -> &'static str {
        "flush failure"
    }

    fn begin_run(&mut self, setup: &mut Setup) -> Result<(), String> {
        self.run = Some(Run::begin(setup)?);
        Ok(())
    }

    fn kill(&mut self, broker: &mut Child) -> Result<(), String> {
        let Run { layer, random, .. } = self.run.as_mut().ok_or_else(no_run)?;
        let mut fault = draw(random);
        layer.fail(fault.clone());
        let mut since = layer.until_failed(REQUEST_TIMEOUT * 4);

        if since.is_none() {
            // The chosen request may be rare: with the default segment size, new files are seldom created.
            fault = Fault {
                op: Faulty::Sync,
                path: String::new(),
                after: 0,
                ..fault
            };
            layer.fail(fault.clone());
            since = layer.until_failed(FAULT_TIMEOUT);
        }

        let since = since.ok_or("nothing was flushed although clients work")?;
        let status =
            wait_for_exit(broker, EXIT_TIMEOUT).map_err(|why| format!("{fault:?}: {why}"))?;
        let took = since.elapsed();
        layer.heal();
        self.faults += 1;
        self.slowest = self.slowest.max(took);
        if random.below(2) == 0 {
            self.cuts += layer.cut(random);
        }

        match status.code() {
            Some(STORAGE_FAILED) if took <= EXIT_DEADLINE => Ok(()),
            Some(STORAGE_FAILED) => Err(format!("{fault:?}: the broker went on for {took:?}")),
            _ => Err(format!(
                "{fault:?}: the broker ended with {status}, not {STORAGE_FAILED}"
            )),
        }
    }

    fn explains(&self, line: &str) -> bool {
        line.contains("exit_code=70")
    }

    fn end_run(&mut self, clean: bool) -> Result<(), String> {
        self.run
            .take()
            .map_or(Ok(()), |run| run.end(clean).map(drop))
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
