//! Makes a topic forget its duplicate ids when it loses its last subscription, as Artemis does.
//!
//! The earlier messages are gone with the subscriptions, so accepting their ids again creates no
//! duplicates.

use super::TopicsMut;
use crate::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, QueueKind};
use packhorse_queue::KnownIds;
use packhorse_store::{Meta, MetaKind};

impl TopicsMut<'_> {
    /// Forgets the ids of the source in `slot` if it is a topic that has neither targets nor
    /// retained messages.
    pub(super) fn forget_ids_if_unsubscribed(&mut self, cx: &mut Context, slot: usize) {
        let has_targets = !self.source_mut(slot).targets.is_empty();
        let topic = &mut self.driver.slots[slot];
        let id = topic.id();
        if has_targets
            || id.kind() != QueueKind::Topic
            || topic.policy().retroactive_messages > 0
            || topic.policy().dead_letter_unrouted
        {
            return;
        }

        if let Some(floor_ms) = KnownIds::from(topic).forget_all()
            && !id.is_transient()
        {
            cx.storage
                .set_meta(MetaKind::ForgottenIds, id.encode(), Some(floor_ms.encode()));
        }
    }

    pub fn recover_forgotten_ids(&mut self, meta: &Meta) {
        if let Ok(id) = QueueId::decode(&meta.key)
            && let Ok(floor_ms) = u64::decode(meta.value.as_deref().unwrap_or_default())
            && let Some(slot) = self.driver.slots.find(id)
        {
            KnownIds::from(&mut self.driver.slots[slot]).forget_before(floor_ms);
        }
    }

    /// Removes the stored time at which a topic forgot its ids, because the topic is being deleted.
    pub(super) fn remove_forgotten_ids(&mut self, cx: &mut Context, slot: usize) {
        let topic = &mut self.driver.slots[slot];
        let id = topic.id();
        if KnownIds::from(topic).has_forgotten() && !id.is_transient() {
            cx.storage
                .set_meta(MetaKind::ForgottenIds, id.encode(), None);
        }
    }
}
