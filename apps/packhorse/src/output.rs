//! Standard output and standard error. Unlike `println!`, nothing here panics on a full device or a
//! closed pipe.

pub(crate) use packhorse_api::escape::escape_document;

use crate::End;
use packhorse_api::escape::{escape_where, is_unsafe};
use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

/// Prints a line to standard output. `main` reports a failed write when the command ends.
macro_rules! outln {
    ($($format:tt)+) => { $crate::output::write((format!($($format)+) + "\n").as_bytes()) };
}

/// Prints a line to standard error. A failed write is ignored, because there is nowhere to report
/// it.
macro_rules! errln {
    ($($format:tt)+) => {{
        let _ = std::io::Write::write_all(&mut std::io::stderr(), (format!($($format)+) + "\n").as_bytes());
    }};
}

// The modules follow the macros, because they use them.
#[macro_use]
pub(crate) mod table;

pub(crate) mod destination;
pub(crate) mod format;
pub(crate) mod message;
pub(crate) mod meter;
pub(crate) mod nodes;

/// The first error on standard output.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// Writes to standard output. Output after a failed write is dropped, so that the result has no
/// gap.
pub(crate) fn write(bytes: &[u8]) {
    if !is_open() {
        return;
    }

    let mut out = io::stdout().lock();
    let written = if out.is_terminal() {
        out.write_all(escape_document(&String::from_utf8_lossy(bytes)).as_bytes())
    } else {
        out.write_all(bytes)
    };
    record(written.and_then(|()| out.flush()));
}

/// Records the result of a write to standard output.
pub(crate) fn record(result: io::Result<()>) {
    if let Err(error) = result {
        FAILURE.get_or_init(|| error);
    }
}

/// Returns whether all writes to standard output have succeeded.
pub(crate) fn is_open() -> bool {
    FAILURE.get().is_none()
}

/// Returns the error that lost output, if any. A closed pipe is not an error: its reader has seen
/// enough.
pub(crate) fn failure() -> Option<&'static io::Error> {
    FAILURE
        .get()
        .filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}

/// Makes a peer's text safe to print within one line: a newline becomes `\n`, ESC becomes `\u{1b}`.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    escape_where(text, is_unsafe)
}

/// Like [`escape`], but keeps lines and tabs.
pub(crate) fn escape_lines(text: &str) -> String {
    escape_where(&text.replace("\r\n", "\n"), |c| {
        is_unsafe(c) && !matches!(c, '\n' | '\t')
    })
    .into()
}

/// Prints an error, and returns the end of the command with `code`.
pub(crate) fn fail(code: u8, text: &str) -> End {
    errln!("packhorse: {}", escape(text));
    End::Code(code)
}
