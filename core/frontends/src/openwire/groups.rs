//! Sets `JMSXGroupFirstForConsumer`, by which an application knows when to load its state for a
//! message group.

use packhorse_model::{DuplicateId, SortedSet};
use packhorse_openwire::Message;

/// At this many groups a consumer forgets all of them, so that each is flagged once more.
const MAX_GROUPS: usize = 16_384;
/// The `JMSXGroupSeq` that closes a group.
const LAST_IN_GROUP: i32 = -1;

/// The open groups of which a consumer has had a message, each as its link and the digest of its
/// id.
#[derive(Debug, Default)]
pub(super) struct Groups(SortedSet<(u32, DuplicateId)>);

impl Groups {
    /// Records a dispatch, and returns whether it is the consumer's first of the message's group.
    pub(super) fn record(&mut self, link: u32, message: &Message<'_>) -> bool {
        let Some(id) = message.group_id else {
            return false;
        };

        let group = (link, DuplicateId::of(id.as_bytes()));
        // The message closes its group. It is also the group's first if the group was not open.
        if message.group_sequence == LAST_IN_GROUP {
            return !self.0.remove(&group);
        }
        if self.0.len() == MAX_GROUPS && !self.0.contains(&group) {
            self.0.clear();
        }
        self.0.insert(group)
    }
}
