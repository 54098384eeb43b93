//! Errors that stop a journal from opening or running. Each message names what failed, the relevant value or limit, and
//! the next step.

use packhorse_model::QueueName;
use std::fmt;

/// The advice appended to every error about damage.
const ADVICE: &str = ". Run `packhorse journal verify DIR` to see what is affected. Then restore a backup, or save the rest with \
                      `packhorse journal salvage DIR --to NEW_DIR`";

/// Why opening a data directory failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalError {
    /// Another process holds the directory's lock (exit code 66).
    InUse {
        /// The data directory.
        dir: String,
    },
    /// The directory has an unsupported format version, or is not a data directory (exit code 65).
    OtherFormat {
        /// The file with the unsupported format.
        file: String,
        /// The format that was found.
        found: String,
        /// The formats that this version supports.
        known: String,
    },
    /// A block that was confirmed is damaged (exit code 65).
    Damaged {
        /// The segment's path in the data directory.
        segment: String,
        /// Offset of the damaged block, bytes.
        offset: u64,
        /// What is wrong there.
        what: String,
        /// The queues that existed before the damaged block, any of which may be affected.
        queues: Vec<QueueName>,
    },
    /// No checkpoint is readable, and the log that it replaced has been reclaimed (exit code 65).
    CheckpointLost {
        /// A checkpoint has to cover the blocks up to this one.
        covers: u64,
    },
    /// A disk operation failed (exit code 70).
    Fault {
        /// The operation, such as "write" or "sync".
        op: &'static str,
        /// Path in the data directory.
        path: String,
        /// The operating system's error message.
        error: String,
    },
    /// There is not enough disk space to start (exit code 70).
    NoSpace {
        /// Bytes needed.
        needed: u64,
        /// Path in the data directory.
        path: String,
    },
    /// Like [`JournalError::InUse`], when the holder is known to be another process (exit code 66).
    InUseBy {
        /// The data directory.
        dir: String,
        /// The holder's process id.
        pid: u32,
    },
    /// Files of confirmed large messages are missing or damaged (exit code 65).
    LargeFilesDamaged {
        /// The number of such files.
        count: usize,
        /// What is wrong with the first of them, each with its path.
        problems: Vec<String>,
    },
    /// The directory is the source or the unfinished target of a migration (exit code 65).
    Migrated {
        /// The data directory.
        dir: String,
        /// Whether it is the source.
        sealed: bool,
    },
    /// The directory is a backup or a salvage that was interrupted (exit code 65).
    Unfinished,
}

impl JournalError {
    /// The process's exit code (`docs/configuration.md`).
    pub fn exit_code(&self) -> u8 {
        match self {
            JournalError::InUse { .. } | JournalError::InUseBy { .. } => 66,
            JournalError::OtherFormat { .. }
            | JournalError::Migrated { .. }
            | JournalError::Unfinished
            | JournalError::Damaged { .. }
            | JournalError::CheckpointLost { .. }
            | JournalError::LargeFilesDamaged { .. } => 65,
            JournalError::Fault { .. } | JournalError::NoSpace { .. } => 70,
        }
    }
}

impl fmt::Display for JournalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JournalError::InUse { dir } => write!(
                f,
                "the data directory {dir} is in use by another process; stop that one or choose another directory with --data"
            ),
            JournalError::InUseBy { dir, pid } => write!(
                f,
                "the data directory {dir} is in use by another process (pid {pid}); stop that one or choose another directory with --data"
            ),
            JournalError::Migrated { dir, sealed: true } => write!(
                f,
                "the data directory {dir} is sealed, because it was migrated to another store; serve from that store"
            ),
            JournalError::Migrated { dir, sealed: false } => write!(
                f,
                "the data directory {dir} is incomplete; run `packhorse store migrate` again to finish the migration"
            ),
            JournalError::Unfinished => {
                f.write_str("the directory holds an unfinished backup or salvage; delete it and run that command again")
            }
            JournalError::LargeFilesDamaged { count, problems } => write!(
                f,
                "{count} of the confirmed large messages cannot be read: {}. `packhorse journal verify DIR` names their \
                 queues. Restore the files from a backup, or start with --set data.allow_damaged_messages=true to serve all \
                 other messages",
                problems.join(", ")
            ),
            JournalError::OtherFormat { file, found, known } => write!(
                f,
                "{file} holds {found}, but this version supports {known}; use the version of Packhorse that wrote it, \
                 or another directory with --data. If the file is damaged, run `packhorse journal verify DIR`"
            ),
            JournalError::Damaged { segment, offset, what, queues } => {
                write!(
                    f,
                    "{segment} is damaged at byte {offset}: {what}; confirmed messages may be lost. Queues that may \
                     be affected: "
                )?;
                match queues.len() {
                    0 => f.write_str("none known")?,
                    n => {
                        for (i, name) in queues.iter().take(20).enumerate() {
                            write!(f, "{}{name}", if i > 0 { ", " } else { "" })?;
                        }
                        if n > 20 {
                            write!(f, " and {} more", n - 20)?;
                        }
                    }
                }
                write!(f, "{ADVICE}")
            }
            JournalError::CheckpointLost { covers } => write!(
                f,
                "both checkpoints (ckpt.A, ckpt.B) are missing or damaged, and the log before block {covers} was \
                 already reclaimed{ADVICE}"
            ),
            JournalError::Fault { op, path, error } => {
                write!(
                    f,
                    "the disk failed to {op} {path}: {error}; check the disk and the permissions, then start again"
                )
            }
            JournalError::NoSpace { needed, path } => write!(
                f,
                "no space for {path}, which needs {needed} bytes; free some space on that file system, then start again"
            ),
        }
    }
}

impl std::error::Error for JournalError {}
