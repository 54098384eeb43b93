//! The policies as they would be after a change that has not been made.

use super::table::{Selection, Table};
use super::{changes, is_exempt, rights};
use crate::command::{PolicyDefinition, PolicyId, Refusal};
use crate::context::Context;
use crate::mail::{Principal, QueueDefinition};
use crate::topology::Topology;

impl Topology {
    /// Returns the table of policies with the one that `user` would set.
    pub(in crate::topology) fn table_with(
        &self,
        cx: &Context,
        user: &Principal,
        definition: &PolicyDefinition,
    ) -> Result<Table, Refusal> {
        rights::authorize_policymaker(cx, user, &definition.id)?;
        let value = changes::encode_as(cx, user, definition)?;

        let mut table = self.policies.stored.table.clone();
        table.set(&definition.id.key(), Some(value.into()));
        Ok(table)
    }

    /// Returns the table of policies without the one that `user` would delete.
    pub(in crate::topology) fn table_without(
        &self,
        cx: &Context,
        user: &Principal,
        id: &PolicyId,
    ) -> Result<Table, Refusal> {
        rights::authorize_policymaker(cx, user, id)?;

        let mut table = self.policies.stored.table.clone();
        table.set(&id.key(), None);
        Ok(table)
    }

    /// Returns the policies that a queue would have with a changed `table`, and the cost of
    /// choosing them. Returns no policies if they would be those that it has now.
    pub(in crate::topology) fn reselect(
        &self,
        queue: &QueueDefinition,
        table: &Table,
    ) -> (Option<Selection>, usize) {
        if is_exempt(queue.address()) {
            return (None, 0);
        }

        let (mut selection, mut cost) = self.updated_selection(queue).unwrap_or_else(|| {
            let empty = Selection::empty(self.subject_of(queue), self.restriction_of(queue));
            (empty, 0)
        });
        let before = selection.serials();
        cost += table.update(queue.address(), &mut selection);

        let has_changed = selection.serials() != before;
        (has_changed.then_some(selection), cost)
    }
}
