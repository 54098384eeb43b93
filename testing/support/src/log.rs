//! Captures and reads the log of a process.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

const TAIL_LINES: usize = 20;

/// Where a broker's standard error goes.
#[derive(Clone, Debug)]
pub enum Log {
    /// To the end of this file, which so covers all restarts.
    File(PathBuf),
    /// To the standard error of the test.
    Inherit,
    /// Nowhere.
    Discard,
}

impl Log {
    pub(crate) fn open(&self) -> Result<Stdio, String> {
        match self {
            Log::File(path) => {
                let file = File::options().create(true).append(true).open(path);
                file.map(Stdio::from)
                    .map_err(|error| format!("cannot write {}: {error}", path.display()))
            }
            Log::Inherit => Ok(Stdio::inherit()),
            Log::Discard => Ok(Stdio::null()),
        }
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Log::File(path) => Some(path),
            Log::Inherit | Log::Discard => None,
        }
    }
}

/// Returns the text of a log. The file may be missing, or cut inside a character by a kill.
pub fn read_log(path: &Path) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the last lines of a log, for failure messages.
pub fn log_tail(path: &Path) -> String {
    let text = read_log(path);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
