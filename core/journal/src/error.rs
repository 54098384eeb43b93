//! Errors that stop a journal from opening or running. Each message names what failed, the relevant
//! value or limit, and the next step.

use crate::io::FileName;
use crate::segment::KNOWN;
use packhorse_model::QueueName;

/// The advice appended to every error about damage.
const ADVICE: &str = ". Run `packhorse journal verify DIR` to see what is affected. Then restore a backup, or save the rest with \
                      `packhorse journal salvage DIR --to NEW_DIR`";

/// Why opening a data directory failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    /// Another process holds the directory's lock (exit code 66).
    #[error(
        "the data directory {dir} is in use by another process; stop that one or choose another directory with --data"
    )]
    InUse {
        /// The data directory.
        dir: String,
    },
    /// The directory has an unsupported format version, or is not a data directory (exit code 65).
    #[error(
        "{file} holds {found}, but this version supports {known}; use the version of Packhorse that wrote it, or \
         another directory with --data. If the file is damaged, run `packhorse journal verify DIR`"
    )]
    OtherFormat {
        /// The file with the unsupported format.
        file: String,
        /// The format that was found.
        found: String,
        /// The formats that this version supports.
        known: String,
    },
    /// A block that was confirmed is damaged (exit code 65).
    #[error(
        "{segment} is damaged at byte {offset}: {what}; confirmed messages may be lost. Queues that may be affected: \
         {}{ADVICE}",
        queue_list(.queues)
    )]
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
    /// No checkpoint is readable, and the beginning of the log is gone (exit code 65).
    #[error(
        "both checkpoints (ckpt.A, ckpt.B) are missing or damaged, and the log before block {covers} was already \
         reclaimed, or its files from {} on were deleted{ADVICE}",
        FileName::Segment(1)
    )]
    CheckpointLost {
        /// A checkpoint has to cover the blocks up to this one.
        covers: u64,
    },
    /// A disk operation failed (exit code 70).
    #[error(
        "the disk failed to {op} {path}: {error}; check the disk and the permissions, then start again"
    )]
    Fault {
        /// The operation, such as "write" or "sync".
        op: &'static str,
        /// Path in the data directory.
        path: String,
        /// The operating system's error message.
        error: String,
    },
    /// There is not enough disk space to start (exit code 70).
    #[error(
        "no space for {path}, which needs {needed} bytes; free some space on that file system, then start again"
    )]
    NoSpace {
        /// Bytes needed.
        needed: u64,
        /// Path in the data directory.
        path: String,
    },
    /// Like [`JournalError::InUse`], when the holder is known to be another process (exit code 66).
    #[error(
        "the data directory {dir} is in use by another process (pid {pid}); stop that one or choose another directory \
         with --data"
    )]
    InUseBy {
        /// The data directory.
        dir: String,
        /// The holder's process id.
        pid: u32,
    },
    /// Files of confirmed large messages are missing or damaged (exit code 65).
    #[error(
        "{count} of the confirmed large messages cannot be read: {}. `packhorse journal verify DIR` names their \
         queues. Restore the files from a backup, or start with --set data.allow_damaged_messages=true to serve all \
         other messages",
        .problems.join(", ")
    )]
    LargeFilesDamaged {
        /// The number of such files.
        count: usize,
        /// What is wrong with the first of them, each with its path.
        problems: Vec<String>,
    },
    /// The directory is the source or the unfinished target of a migration (exit code 65).
    #[error("the data directory {dir} is {}", migration_state(*.sealed))]
    Migrated {
        /// The data directory.
        dir: String,
        /// Whether it is the source.
        sealed: bool,
    },
    /// The directory is a backup or a salvage that was interrupted (exit code 65).
    #[error(
        "the directory holds an unfinished backup or salvage; delete it and run that command again"
    )]
    Unfinished,
    /// The directory holds a member's copy of a replica set.
    #[error(
        "the data directory {dir} belongs to a member of a replica set; start it with --replicas, or see \
         `packhorse replica --help` for turning it into that of a single broker"
    )]
    ReplicaSetMember {
        /// The directory.
        dir: String,
    },
}

impl JournalError {
    /// The process's exit code (`docs/reference/configuration.md`).
    pub fn exit_code(&self) -> u8 {
        match self {
            JournalError::InUse { .. } | JournalError::InUseBy { .. } => 66,
            JournalError::OtherFormat { .. }
            | JournalError::Migrated { .. }
            | JournalError::Unfinished
            | JournalError::ReplicaSetMember { .. }
            | JournalError::Damaged { .. }
            | JournalError::CheckpointLost { .. }
            | JournalError::LargeFilesDamaged { .. } => 65,
            JournalError::Fault { .. } | JournalError::NoSpace { .. } => 70,
        }
    }

    /// The error for a file that holds `found` instead of a supported format.
    pub(crate) fn other_format(name: FileName, found: String) -> JournalError {
        JournalError::OtherFormat {
            file: name.to_string(),
            found,
            known: KNOWN.into(),
        }
    }
}

fn migration_state(sealed: bool) -> &'static str {
    if sealed {
        "sealed, because it was migrated to another store; serve from that store"
    } else {
        "incomplete; run `packhorse store migrate` again to finish the migration"
    }
}

/// Names the first 20 queues and counts the rest.
fn queue_list(queues: &[QueueName]) -> String {
    let names = queues
        .iter()
        .take(20)
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    match queues.len() {
        0 => "none known".to_owned(),
        1..=20 => names,
        n => format!("{names} and {} more", n - 20),
    }
}
