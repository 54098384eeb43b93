//! Progress lines for long commands.

use std::time::{Duration, Instant};

/// Prints a line of progress to standard error once per second.
pub(crate) struct Meter {
    /// When the last line was printed. A silent meter has `None`.
    last: Option<Instant>,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter {
            last: Some(Instant::now()),
        }
    }

    pub(crate) fn silent() -> Meter {
        Meter { last: None }
    }

    pub(crate) fn show(&mut self, line: impl FnOnce() -> String) {
        if let Some(last) = &mut self.last
            && last.elapsed() >= Duration::from_secs(1)
        {
            *last = Instant::now();
            errln!("packhorse: {}", line());
        }
    }
}
