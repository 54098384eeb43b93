//! Writes the history file of one process of a run (`docs/formats/history.md`).
//!
//! The caller must record and flush an action before its bytes go to a socket.

use super::clock::now_ns;
use packhorse_history::{Event, Header, JsonlWriter};
use std::fs::File;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// A buffered writer for one history file.
pub(super) struct HistoryWriter {
    writer: JsonlWriter<File>,
}

impl HistoryWriter {
    /// Creates the file. `process` is the name used in reports, and `run` is the id in all histories and bodies of the
    /// run.
    pub(super) fn begin(path: &Path, process: &str, run: u64) -> Result<HistoryWriter, String> {
        let file = File::create(path)
            .map_err(|error| format!("cannot write the history {}: {error}", path.display()))?;
        JsonlWriter::new(file, &header(process, run))
            .map(|writer| HistoryWriter { writer })
            .map_err(|error| lost(&error))
    }

    /// Buffers an event with the given time.
    pub(super) fn put(&mut self, at_ns: u64, event: &Event<'_>) -> Result<(), String> {
        self.writer.put(at_ns, event).map_err(|error| lost(&error))
    }

    /// Records an event with the current time, and flushes.
    pub(super) fn record(&mut self, event: &Event<'_>) -> Result<(), String> {
        self.put(now_ns(), event)?;
        self.flush()
    }

    /// Writes the buffered events to the file.
    pub(super) fn flush(&mut self) -> Result<(), String> {
        self.writer.flush().map_err(|error| lost(&error))
    }
}

/// Returns the header of a history that this process begins now.
pub(super) fn header(process: &str, run: u64) -> Header {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let mono_ns = now_ns();
    let wall = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Header {
        run,
        process: process.into(),
        pid: std::process::id(),
        incarnation: 0,
        clock: boot.trim().into(),
        mono_ns,
        wall_ns: wall.as_nanos() as u64,
    }
}

fn lost(error: &std::io::Error) -> String {
    format!("cannot write the history: {error}")
}
