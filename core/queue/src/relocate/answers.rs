//! Applies the answer of a relocation's target, and reports it to the operator's move that has
//! caused the relocation, if any.

use super::{Cause, Relocations};
use crate::context::Context;
use crate::footprint::Lazy;
use crate::input::DeliveryKey;
use crate::operator::Commands;
use packhorse_model::EntryKey;

/// The relocations of a queue, with the commands that may wait for them.
pub(crate) struct RelocationAnswers<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
    pub(crate) commands: &'a mut Lazy<Commands>,
}

impl RelocationAnswers<'_, '_> {
    /// Handles [`crate::Input::Relocate`]. Returns false if the key is stale.
    #[inline]
    pub(crate) fn on_accepted(mut self, key: DeliveryKey, to: EntryKey, stored: bool) -> bool {
        let cause = self.relocations.relocate(&mut self.cx, key, to, stored);
        if let Some(Cause::Move { token, .. }) = cause {
            self.commands.on_move_accepted(token);
        }
        cause.is_some()
    }

    /// Handles [`crate::Input::RelocateFailed`].
    #[inline]
    pub(crate) fn on_refused(mut self, key: DeliveryKey) {
        if let Some(token) = self.relocations.postpone(&mut self.cx, key) {
            self.commands.on_move_refused(token);
        }
    }
}
