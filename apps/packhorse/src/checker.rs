//! `packhorse checker FILE…`: opens the histories of a run and says what the checker found.
//!
//! Judges nothing itself: `core/history` does.

use crate::{CommandResult, End};
use packhorse_history::{Options, check_files};
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

/// Judges the files as one history: exit 0 no violation, 1 violations, 2 a file cannot be read as a history.
pub(crate) fn run(files: &[PathBuf], json: bool) -> CommandResult {
    let mut sources = Vec::with_capacity(files.len());
    for path in files {
        let file =
            File::open(path).map_err(|error| End::Usage(format!("{}: {error}", path.display())))?;
        sources.push((
            path.display().to_string(),
            BufReader::with_capacity(1 << 20, file),
        ));
    }
    let report =
        check_files(sources, &Options::default()).map_err(|error| End::Usage(error.to_string()))?;
    if json {
        outln!("{}", report.to_json());
    } else {
        for line in report.to_string().lines() {
            outln!("{}", crate::output::escape(line));
        }
    }
    if report.is_clean() {
        Ok(())
    } else {
        Err(End::Code(1))
    }
}
