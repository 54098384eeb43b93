//! The reasons for which the process exits, with the exit codes of
//! `docs/reference/configuration.md`.

use crate::load::Mistake;

/// Why `serve` ended. It displays as one line that says what happened and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum ExitReason {
    /// Exit code 0: the broker was asked to stop.
    #[error("stopped")]
    Stopped,
    /// Exit code 64: the configuration is invalid.
    Config(String),
    /// Exit code 65: the data directory is damaged or has another format.
    Data(String),
    /// Exit code 66: the data directory is in use.
    InUse(String),
    /// Exit code 70: a write or flush failed, or there is no space for a start.
    Storage(String),
    /// Exit code 71: a listener could not be opened.
    Listen(String),
    /// Exit code 1: any other failure.
    Other(String),
}

impl ExitReason {
    pub(crate) fn store_failed(what: &str) -> ExitReason {
        ExitReason::Storage(format!(
            "the storage failed: {what}; check the disk and its free space, then start again: confirmed messages are kept"
        ))
    }

    /// The operating system refused a thread, a descriptor or memory.
    pub(crate) fn system(action: &str, error: &std::io::Error) -> ExitReason {
        ExitReason::Other(format!(
            "cannot {action}: {error}; check the resource limits of this process (ulimit -a)"
        ))
    }

    /// The process's exit code.
    pub fn code(&self) -> u8 {
        match self {
            ExitReason::Stopped => 0,
            ExitReason::Config(_) => 64,
            ExitReason::Data(_) => 65,
            ExitReason::InUse(_) => 66,
            ExitReason::Storage(_) => 70,
            ExitReason::Listen(_) => 71,
            ExitReason::Other(_) => 1,
        }
    }
}

impl From<Mistake> for ExitReason {
    fn from(mistake: Mistake) -> ExitReason {
        ExitReason::Config(mistake.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_the_specification() {
        let all = [
            (ExitReason::Stopped, 0),
            (ExitReason::Other("x".into()), 1),
            (ExitReason::Config("x".into()), 64),
            (ExitReason::Data("x".into()), 65),
            (ExitReason::InUse("x".into()), 66),
            (ExitReason::Storage("x".into()), 70),
            (ExitReason::Listen("x".into()), 71),
        ];
        for (reason, code) in all {
            assert_eq!(reason.code(), code);
            assert!(!reason.to_string().contains('\n'), "one line");
        }
    }
}
