//! Remembers across restarts which client sessions acknowledge in order.
//!
//! Such a session reports a redelivery as a duplicate only if its application has acknowledged the
//! message. A session that acknowledges individually also reports those that its application still
//! holds, and may yet abandon.

use super::{Broker, Links};
use packhorse_engine::context::Context;
use packhorse_model::{DuplicateId, SortedMap};
use packhorse_store::{Meta, MetaKind};

/// The number of stored records. Each session hashes to one and overwrites it, so records never
/// need deleting. An overwritten session is merely no longer known to acknowledge in order.
const SLOTS: u16 = 4096;

/// The sessions that were recovered, and those that this shard has seen since, by slot.
pub(super) type OrderedSessions = SortedMap<u16, DuplicateId>;

fn slot(session: DuplicateId) -> u16 {
    u16::from_be_bytes([session.0[0], session.0[1]]) % SLOTS
}

impl Links {
    /// Takes in the stored record of a client session that acknowledges in order.
    pub fn recover_ordered_session(&mut self, meta: &Meta) {
        if let Some(value) = meta.value.as_deref()
            && let Ok(digest) = value.try_into()
        {
            let session = DuplicateId(digest);
            self.ordered_sessions.insert(slot(session), session);
        }
    }

    pub(super) fn note_ordered_session(&mut self, cx: &mut Context, session: DuplicateId) {
        if self.ordered_sessions.insert(slot(session), session) != Some(session) {
            cx.storage.set_meta(
                MetaKind::OrderedSession,
                slot(session).to_be_bytes().into(),
                Some(session.0.into()),
            );
        }
    }
}

impl Broker<'_> {
    /// Returns whether a client session is known to acknowledge in order.
    pub fn is_ordered_session(&self, session: DuplicateId) -> bool {
        self.links.ordered_sessions.get(&slot(session)) == Some(&session)
    }
}
