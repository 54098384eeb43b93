//! Runs the checker of `core/history` on the history that a run has written.

use crate::End;
use packhorse_history::{Invariant, Options, Report, check_files};
use serde::ser::{Error, Serialize, Serializer};
use serde_json::Value;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

/// The checker's report. Its JSON is what `packhorse checker --json` prints.
pub(super) struct Verdict(pub(super) Report);

/// Checks the files of both sides in the folder.
pub(super) fn check_history(folder: &Path) -> Result<Verdict, End> {
    let open = |side: &str| {
        let name = format!("{side}.jsonl");
        let path = folder.join(&name);
        let file = File::open(&path)
            .map_err(|error| End::Refused(format!("cannot read {}: {error}", path.display())))?;
        Ok((name, BufReader::with_capacity(1 << 20, file)))
    };
    let sources = ["producer", "consumer"]
        .map(open)
        .into_iter()
        .collect::<Result<Vec<_>, End>>()?;
    check_files(sources, &Options::default())
        .map(Verdict)
        .map_err(|error| End::Refused(format!("invalid history: {error}")))
}

impl Verdict {
    /// Returns a summary: the number of checks for each invariant, and the number of violations.
    pub(super) fn line(&self) -> String {
        let mut invariants = Invariant::ALL;
        invariants.sort_by_key(|invariant| invariant.code());
        let judged = invariants
            .map(|invariant| format!("{} {}", invariant.code(), self.0.judged(invariant)));
        format!(
            "checked {}: {} violations",
            judged.join(", "),
            self.0.violation_count()
        )
    }
}

impl Serialize for Verdict {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0
            .to_json()
            .parse::<Value>()
            .map_err(S::Error::custom)?
            .serialize(serializer)
    }
}
