//! One member: its process, and the ports and directory that it keeps over restarts.

use super::disks::VOLUME_BYTES;
use super::files;
use super::names::Resolver;
use super::status::StatusClient;
use crate::harness::{Broker, Setup};
use crate::power::{self, Layer};
use packhorse_test_support::{ReservedPort, Signal, Volume, log_tail, read_log};
use std::fs;
use std::path::Path;
use std::time::Instant;

/// Number of log lines in the description of a member.
const DESCRIBED_LINES: usize = 4;
/// The directory of the small volume, below that of the member.
const SMALL_VOLUME: &str = "small";

pub(super) struct Member {
    pub(super) name: &'static str,
    /// `None` while the member is down. Declared before the file systems, so that it ends first.
    process: Option<Broker>,
    /// The file system of the data directory, in a run with power cuts.
    pub(super) layer: Option<Layer>,
    /// The file system of the data directory, in a run with full disks.
    volume: Option<Volume>,
    /// Replaces `volume` during one fault.
    small_volume: Option<Volume>,
    /// Present in a run with name outages.
    pub(super) resolver: Option<Resolver>,
    /// When the process was last started.
    pub(super) started: Instant,
    pub(super) setup: Setup,
    /// Further arguments of `packhorse serve`.
    pub(super) flags: Vec<String>,
    pub(super) replication: ReservedPort,
    pub(super) client: StatusClient,
    /// Whether the run has flipped a byte in its files, which explains errors in its log.
    pub(super) was_damaged: bool,
    _listeners: [ReservedPort; 4],
}

impl Member {
    /// Reserves ports and creates `<parent>/<name>`, but starts nothing.
    pub(super) fn new(name: &'static str, bin: &Path, parent: &Path) -> Result<Member, String> {
        let dir = parent.join(name);
        fs::create_dir_all(&dir).map_err(|error| files::describe(&dir, &error))?;

        let listeners: [ReservedPort; 4] = std::array::from_fn(|_| ReservedPort::any());
        let [amqp, openwire, stomp, http] = listeners.each_ref().map(ReservedPort::address);
        let setup = Setup {
            bin: bin.to_owned(),
            data: dir.join("data"),
            dir,
            settings: Vec::new(),
            shards: 1,
            environment: Vec::new(),
            amqp,
            openwire,
            stomp,
            http,
        };

        Ok(Member {
            name,
            process: None,
            layer: None,
            volume: None,
            small_volume: None,
            resolver: None,
            started: Instant::now(),
            setup,
            flags: Vec::new(),
            replication: ReservedPort::any(),
            client: StatusClient::new(http),
            was_damaged: false,
            _listeners: listeners,
        })
    }

    /// Puts the data directory on a file system that can lose power. It is mounted outside the
    /// run's directory, so that a stale mount does not block the next run.
    pub(super) fn mount_layer(&mut self, seed: u64) -> Result<(), String> {
        let name = format!(
            "packhorse-power-{}-{seed}-{}",
            std::process::id(),
            self.name
        );
        let layer = Layer::mount(&std::env::temp_dir().join(name), power::Options::default())?;

        self.setup.data = layer.path().join("data");
        self.layer = Some(layer);
        Ok(())
    }

    /// Puts the data directory on a file system that can be filled.
    pub(super) fn mount_volume(&mut self) {
        let volume = Volume::mount(&self.setup.dir, VOLUME_BYTES);
        self.setup.data = volume.path().join("data");
        self.volume = Some(volume);
    }

    /// Lets the member start with an empty directory on a volume of this size. It must be wiped.
    pub(super) fn mount_small_volume(&mut self, bytes: u64) -> Result<(), String> {
        let dir = self.setup.dir.join(SMALL_VOLUME);
        fs::create_dir(&dir).map_err(|error| files::describe(&dir, &error))?;

        self.small_volume = Some(Volume::mount(&dir, bytes));
        self.setup.data = self.volume().path().join("data");
        Ok(())
    }

    /// Moves the data directory back to the usual volume. The member must be down.
    pub(super) fn leave_small_volume(&mut self) -> Result<(), String> {
        let small_volume = self.small_volume.take();
        let data = self.volume().path().join("data");
        files::copy_tree(&self.setup.data, &data)
            .map_err(|error| files::describe(&data, &error))?;
        self.setup.data = data;

        drop(small_volume);
        let dir = self.setup.dir.join(SMALL_VOLUME);
        fs::remove_dir_all(&dir).map_err(|error| files::describe(&dir, &error))
    }

    /// Returns the size of the member's copy of the journal.
    pub(super) fn journal_bytes(&self) -> u64 {
        let paths = files::list(&self.setup.data, files::MIRROR).unwrap_or_default();
        // A running member may delete a file meanwhile.
        let existing = paths.iter().filter_map(|path| fs::metadata(path).ok());
        existing.map(|metadata| metadata.len()).sum()
    }

    /// Returns the volume that holds the data directory at present.
    pub(super) fn volume(&self) -> &Volume {
        let volume = self.small_volume.as_ref().or(self.volume.as_ref());
        volume.expect("a run with full disks has volumes")
    }

    pub(super) fn resolver(&self) -> &Resolver {
        let resolver = self.resolver.as_ref();
        resolver.expect("a run with name outages has resolvers")
    }

    /// Starts the process without waiting for it.
    pub(super) fn start(&mut self) -> Result<(), String> {
        let mut command = self.setup.command();
        command.args(&self.flags);
        if let Some(resolver) = &self.resolver {
            command = resolver.wrap(&command);
        }

        self.started = Instant::now();
        self.process = Some(Broker::spawn(&self.setup, &mut command)?);
        Ok(())
    }

    /// Returns whether the run has started the process and not ended it since.
    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn broker(&self) -> &Broker {
        self.process.as_ref().expect("the member is running")
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.broker().signal(signal);
    }

    /// Sends SIGKILL and reaps the process, unless the member is down.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGTERM, and waits for a successful exit.
    pub(super) fn terminate(&mut self) -> Result<(), String> {
        let process = self.process.take().expect("the member is running");
        let status = process.stop()?;
        if status.success() {
            return Ok(());
        }
        Err(self.with_log(&format!("ended a graceful shutdown with {status}")))
    }

    /// Fails if the process has exited by itself.
    pub(super) fn check_running(&mut self) -> Result<(), String> {
        let Some(status) = self.process.as_mut().and_then(Broker::ended) else {
            return Ok(());
        };
        Err(self.with_log(&format!("ended by itself ({status})")))
    }

    /// Fails if the member has set its copy aside because the leader lacks committed changes. The
    /// member rejoins after that, but only faults on two members could excuse it.
    pub(super) fn check_not_diverged(&self) -> Result<(), String> {
        let entries = fs::read_dir(&self.setup.data).into_iter().flatten();
        for entry in entries.flatten() {
            if entry.file_name().to_string_lossy().starts_with("diverged.") {
                let path = entry.path();
                return Err(self.with_log(&format!("has diverged, see {}", path.display())));
            }
        }
        Ok(())
    }

    /// Returns how often the member has begun to copy files from a leader.
    pub(super) fn count_copies(&self) -> usize {
        let log = read_log(&self.setup.log());
        log.matches("catching up: copying").count()
    }

    /// Returns the member's status and the end of its log, and saves the full status beside the log.
    pub(super) fn describe(&self) -> String {
        let mut text = match self.client.status() {
            Ok(status) => {
                // The summary is reported in any case.
                let _ = fs::write(self.setup.dir.join("status.json"), status.to_json());
                format!("    {}: {}", self.name, status.summary())
            }
            Err(error) => format!("    {}: no status: {error}", self.name),
        };

        let log = read_log(&self.setup.log());
        let skipped = log.lines().count().saturating_sub(DESCRIBED_LINES);
        for line in log.lines().skip(skipped) {
            text += &format!("\n      {line}");
        }
        text
    }

    /// Copies a data directory that is about to be unmounted to the member's directory.
    pub(super) fn keep_data(&self) -> Result<(), String> {
        if self.layer.is_none() && self.volume.is_none() {
            return Ok(());
        }

        let kept = self.setup.dir.join("data");
        files::copy_tree(&self.setup.data, &kept).map_err(|error| files::describe(&kept, &error))
    }

    fn with_log(&self, problem: &str) -> String {
        let tail = log_tail(&self.setup.log());
        format!("member {} {problem}: {tail}", self.name)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();

        if let Some(layer) = self.layer.take() {
            let mount_point = layer.path().to_owned();
            drop(layer);
            // At worst, this leaves an empty directory behind.
            let _ = fs::remove_dir(mount_point);
        }
    }
}
