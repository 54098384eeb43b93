//! Rewrites a received backup, so that it has nothing of the messages that were removed before it.
//!
//! The broker sends whole files. Their bodies, records, index pages and checkpoints still have the
//! text of removed messages. A salvage copies only what is live, so its result replaces them.

use crate::destination::{CopyError, Destination, fault};
use crate::repair::StoppedStore;
use crate::{Files, Lock};
use packhorse_journal::repair::{Findings, Progress, begin_copy, finish_copy, is_current_format};
use packhorse_journal::{Dir, FileName, JournalError};
use std::fs;
use std::path::{Path, PathBuf};

/// The folder of the backup in which the new store is built.
const WORK_DIR: &str = "rewrite.tmp";

/// What has become of a backup.
#[derive(Debug)]
pub enum Rewrite {
    /// It has only what is live. These are the findings of its verification.
    Done(Findings),
    /// It is unchanged, because its own version of the broker could not open the result.
    OlderFormat,
    /// It is unchanged, because it is damaged, and a rewrite would drop what may be repairable.
    Damaged(Findings),
    /// It is unchanged, because the new store could not be written.
    Failed(CopyError),
}

/// Replaces the files of a finished backup with a store that has only its live data. `seed` must be
/// random.
///
/// # Errors
/// The backup is unreadable, or the disk failed while the files were exchanged. No broker opens the
/// directory then.
pub fn rewrite_backup(
    dir: &Path,
    seed: u64,
    progress: &mut dyn FnMut(Progress),
) -> Result<Rewrite, JournalError> {
    let store_file = dir.join(FileName::Store.to_string());
    if !is_current_format(&fs::read(&store_file).map_err(fault("read", &store_file))?) {
        return Ok(Rewrite::OlderFormat);
    }

    let work_dir = dir.join(WORK_DIR);
    let rewrite = build(dir, &work_dir, seed, progress).unwrap_or_else(Rewrite::Failed);
    if matches!(rewrite, Rewrite::Done(_)) {
        exchange(dir, &work_dir)?;
    }

    if work_dir.exists() {
        fs::remove_dir_all(&work_dir).map_err(fault("remove", &work_dir))?;
    }
    Ok(rewrite)
}

/// Builds the new store in `work_dir`, and checks that it has all that the backup has.
fn build(
    dir: &Path,
    work_dir: &Path,
    seed: u64,
    progress: &mut dyn FnMut(Progress),
) -> Result<Rewrite, CopyError> {
    let target = Destination::create(work_dir, None)?;
    let received = StoppedStore::open(dir)?.salvage_into(target, None, seed, progress)?;
    if received.is_damaged() {
        return Ok(Rewrite::Damaged(received));
    }

    let rewritten = StoppedStore::open(work_dir)?.verify(progress)?;
    if rewritten.is_damaged() || totals(&rewritten) != totals(&received) {
        return Err(CopyError::Target(
            "the rewritten copy differs from the backup; check the target disk".into(),
        ));
    }
    Ok(Rewrite::Done(rewritten))
}

fn totals(findings: &Findings) -> [u64; 5] {
    [
        findings.queues,
        findings.branches,
        findings.messages,
        findings.bytes,
        findings.retained,
    ]
}

/// Replaces the journal's files in `dir` with those in `work_dir`. Meanwhile `dir` is marked as
/// unfinished, so that nothing opens a mixture of the two.
fn exchange(dir: &Path, work_dir: &Path) -> Result<(), JournalError> {
    let _lock = Lock::take(dir)?;
    let mut files = Files::new(dir);
    let store_name = FileName::Store.to_string();
    let store_file = dir.join(&store_name);
    fs::remove_file(&store_file).map_err(fault("remove", &store_file))?;
    begin_copy(&mut files)?;

    for old in journal_files(dir)? {
        let path = dir.join(old);
        fs::remove_file(&path).map_err(fault("remove", &path))?;
    }

    let take = |from: &Path, to: &Path| {
        let to = dir.join(to);
        fs::rename(work_dir.join(from), &to).map_err(fault("rename", &to))
    };
    for new in journal_files(work_dir)? {
        take(&new, &new)?;
    }
    take(
        store_name.as_ref(),
        FileName::StoreTemp.to_string().as_ref(),
    )?;

    finish_copy(&mut files)
}

/// Lists the journal's files in a data directory, except `STORE`. The paths are relative to it.
fn journal_files(data_dir: &Path) -> Result<Vec<PathBuf>, JournalError> {
    let mut paths = Vec::new();
    for folder in Dir::ALL {
        let path = data_dir.join(folder.path());
        for entry in fs::read_dir(&path).map_err(fault("list", &path))? {
            let base = entry.map_err(fault("list", &path))?.file_name();
            if let Some(name) = FileName::parse(folder, &base.to_string_lossy())
                && name != FileName::Store
            {
                paths.push(name.to_string().into());
            }
        }
    }
    Ok(paths)
}
