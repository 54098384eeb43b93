//! Corrects the outcome of a message that a bridge had delivered before its queue was deleted.

use super::list::List;
use crate::context::Context;
use packhorse_queue::{Actor, OutcomeKind, RetainedOutcome, Section};
use packhorse_store::{Op, RecoveredEntry};

/// Gives an entry of `section` the outcome `forwarded`, and moves it to the history.
pub(super) fn record_as_forwarded(
    list: &mut List,
    cx: &mut Context,
    section: Section,
    entry: &RecoveredEntry,
    bridge: &Actor,
) {
    let mut own = entry.overlay.as_deref().cloned().unwrap_or_default();
    RetainedOutcome::detach(&mut own);
    let outcome = bridge.outcome(OutcomeKind::Forwarded).encode();
    let overlay = Box::new(RetainedOutcome::attach(outcome, Some(&own)));

    if section == Section::History {
        return cx.storage.batch().push(Op::Redeliver {
            entry: entry.key,
            deliveries: entry.deliveries,
            attempts: entry.attempts,
            overlay: Some(overlay),
        });
    }

    list.move_to_history(cx, entry, overlay);
}
