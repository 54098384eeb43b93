//! `packhorse checker FILE…`: runs the checker of `core/history` on recorded client histories.

use crate::{CommandResult, End};
use packhorse_history::{Options, check_files};
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

/// Checks the files as one history. The exit code is 1 for violations, and 2 for an unreadable
/// file.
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
