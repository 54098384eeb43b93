//! `packhorse journal`: offline commands for the data directory of a stopped broker.

mod dump;
pub(crate) mod report;

use crate::output::fail;
use crate::{CommandResult, End};
use clap::{Args, Subcommand};
use packhorse_disk::{CopyError, OpenError, StoppedStore};
use packhorse_runtime::UsersFile;
use report::{DAMAGED, progress};
use std::path::{Path, PathBuf};

/// The exit code for a directory that a broker has locked, as for `serve`.
const IN_USE: u8 = 66;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Check the checkpoints, the log, the index and the content of every message
    Verify(Source),
    /// List the stored messages, queue by queue
    Dump {
        #[command(flatten)]
        source: Source,
        /// List only this queue
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
    },
    /// Copy everything that is readable to a new data directory, and report what is lost
    ///
    /// The exit code is 65 if anything is lost, although the new directory is then complete and can be served.
    Salvage {
        #[command(flatten)]
        source: Source,
        /// New or empty directory
        #[arg(long, value_name = "DIR2")]
        to: PathBuf,
    },
}

#[derive(Args)]
pub(crate) struct Source {
    /// Data directory or backup; it is never changed
    dir: PathBuf,
    /// Print JSON; a dump has one object per line
    #[arg(long)]
    json: bool,
}

/// Expands `~` as `serve --data` does.
pub(crate) fn expand(dir: &Path) -> PathBuf {
    UsersFile::new(dir).dir().into()
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    let (Verb::Verify(source) | Verb::Dump { source, .. } | Verb::Salvage { source, .. }) = verb;
    let dir = expand(&source.dir);
    let json = source.json;
    if !dir.is_dir() {
        return Err(End::Usage(format!(
            "{} is not a directory; name the data directory of a broker",
            dir.display()
        )));
    }

    let result =
        StoppedStore::open(&dir)
            .map_err(CopyError::from)
            .and_then(|mut store| match verb {
                Verb::Verify(_) => verify(&mut store, &dir, json),
                Verb::Dump { queue, .. } => Ok(dump::run(&mut store, queue.as_deref(), json)?),
                Verb::Salvage { to, .. } => salvage(&mut store, &expand(to), json),
            });

    result.unwrap_or_else(|error| Err(report_failure(error, &dir)))
}

/// Prints why the store in `dir` could not be read or copied, and chooses the exit code.
fn report_failure(error: CopyError, dir: &Path) -> End {
    let CopyError::Journal(cause) = &error else {
        return fail(1, &error.to_string());
    };

    let (code, text) = match cause {
        OpenError::InUse { dir } => (IN_USE, format!("{dir} is in use; stop its broker first")),
        OpenError::InUseBy { dir, pid } => (
            IN_USE,
            format!("{dir} is in use by process {pid}; stop its broker first"),
        ),
        OpenError::OtherFormat { file, .. } if !dir.join(file).exists() => (
            DAMAGED,
            format!(
                "{} holds no Packhorse store; name the data directory of a broker",
                dir.display()
            ),
        ),
        OpenError::OtherFormat { file, found, known } => (
            DAMAGED,
            format!(
                "in {}: {file} holds {found}, but this version supports {known}",
                dir.display()
            ),
        ),
        _ => (cause.exit_code(), error.to_string()),
    };
    fail(code, &text)
}

/// Checks the store. The outer error means that the check could not run, and the inner one that it
/// found damage.
fn verify(store: &mut StoppedStore, dir: &Path, json: bool) -> Result<CommandResult, CopyError> {
    let findings = store.verify(&mut progress())?;
    if !findings.is_damaged() {
        report::print(&findings, "no damage", json);
        return Ok(Ok(()));
    }

    report::print(&findings, "still intact", json);

    let dir = dir.display();
    let advice = format!(
        "{dir} is damaged; restore a backup, or run `packhorse journal salvage {dir} --to NEW_DIR`"
    );
    Ok(Err(fail(DAMAGED, &advice)))
}

fn salvage(store: &mut StoppedStore, to: &Path, json: bool) -> Result<CommandResult, CopyError> {
    let findings = store.salvage(to, uuid::Uuid::new_v4().as_u64_pair().0, &mut progress())?;
    report::print(&findings, "salvaged", json);

    let advice = format!(
        "not everything was saved; to accept that, run `packhorse serve --data {}`",
        to.display()
    );
    Ok(if findings.has_losses() {
        Err(fail(DAMAGED, &advice))
    } else {
        Ok(())
    })
}
