//! How a command ends, which decides the exit code of the process.

use packhorse_runtime::Mistake;

/// The result of a command.
pub(crate) type CommandResult = Result<(), End>;

/// Why a command ended early; the exit codes are listed in `docs/reference/configuration.md`.
#[derive(Debug)]
pub(crate) enum End {
    /// 0: the reader of the output has closed its pipe.
    PipeClosed,
    /// 1: the broker refused the request, or a check failed.
    Refused(String),
    /// 2: the command line is invalid.
    Usage(String),
    /// 3: the broker is unreachable.
    Unreachable(String),
    /// 64: a setting is wrong.
    Misconfigured(packhorse_runtime::Mistake),
    /// This exit code. Any error has already been printed.
    Code(u8),
}

/// The exit code of a wrong configuration.
pub(crate) const CONFIGURATION: u8 = 64;

impl From<Mistake> for End {
    fn from(mistake: Mistake) -> Self {
        End::Misconfigured(mistake)
    }
}
