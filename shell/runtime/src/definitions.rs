//! `serve --definitions`: imports a file after recovery, and before any client is served.

use crate::exit::ExitReason;
use crate::logging::one_line;
use crate::shards::{Event, Process};
use packhorse_http::{DefinitionsFile, ImportError};
use std::sync::Arc;
use std::sync::mpsc::Receiver;

/// Imports the file, and logs what has changed.
///
/// Any stored queue counts as having messages. The number of recovered messages would not do,
/// because it lacks retained messages and those of prepared transactions.
pub(crate) fn import(
    file: &DefinitionsFile,
    has_queues: bool,
    process: &Process,
    events: &Receiver<Event>,
) -> Result<(), ExitReason> {
    let result = file.import(
        Arc::clone(&process.gateway),
        Arc::clone(&process.accounts),
        process.checker.clone(),
        has_queues,
    );

    // The import sees a failed store only as a shard that does not answer.
    if let Ok(Event::Exit(reason)) = events.try_recv() {
        return Err(reason);
    }
    let summary = result.map_err(|error| match error {
        ImportError::Refused(why) => ExitReason::Config(one_line(&why).into()),
        ImportError::Failed(why) => ExitReason::Other(one_line(&why).into()),
    })?;

    for warning in &summary.warnings {
        tracing::warn!("{}", one_line(warning));
    }

    // A failed export leaves an empty file.
    let name = file.name();
    let count = summary.created.len() + summary.updated.len() + summary.unchanged as usize;
    if count == 0 && summary.warnings.is_empty() {
        tracing::warn!("{name} has no definitions");
    }

    // A start can undo an operator's change, so each such setting is named.
    for change in &summary.changes {
        tracing::info!(
            "{name}: {}: {} changed from {} to {}",
            change.definition,
            change.setting,
            change.old,
            change.new
        );
    }
    tracing::info!(
        "{name} is imported: {} created, {} updated, {} unchanged",
        summary.created.len(),
        summary.updated.len(),
        summary.unchanged
    );
    Ok(())
}
