//! Builds the load generator on Qpid Proton C, which shows that the results do not depend on our own client.

use crate::system::text;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles the generator into `dir` and returns its path.
pub(crate) fn build(dir: &Path) -> Result<PathBuf, String> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/proton/load.c");
    let binary = dir.join("proton-load");
    text(
        Command::new("cc")
            .args(["-O2", "-pthread", source, "-lqpid-proton", "-o"])
            .arg(&binary),
    )
    .map_err(|error| {
        format!("{error}; install a C compiler and Proton (libqpid-proton11-dev on Debian)")
    })?;
    Ok(binary)
}
