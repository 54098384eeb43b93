//! Frees the duplicate id of an entry before the entry is offered to its target.
//!
//! The id is written no later than the move. If the move then fails, the worst result is that a
//! resend is stored again.

use crate::context::Context;
use crate::mail::{Body, QueuesMail};
use crate::queues::driver::Driver;
use crate::queues::id_holders::{HeldId, Missing, read_id};
use packhorse_model::EntryKey;

/// How far a relocation has come in freeing its message's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freeing {
    Due,
    Loading(Missing),
    Done,
}

impl Driver {
    /// Frees the id of a relocating entry. Returns false if the entry's content must be read first.
    pub(super) fn try_free_id(&mut self, cx: &mut Context, from: EntryKey) -> bool {
        let Some(in_flight) = self.relocations.in_flight.get_mut(&from) else {
            return true;
        };
        if in_flight.freeing != Freeing::Due {
            return in_flight.freeing == Freeing::Done;
        }

        in_flight.freeing = Freeing::Done;
        let Some(slot) = self.slots.find(from.queue) else {
            return true;
        };
        let source = &mut self.slots[slot];
        if !self.id_holders.may_hold_ids(source, &self.remote_homes) {
            return true;
        }

        let relocation = &in_flight.relocation;
        let id = match self.id_holders.id_of(from) {
            Some(id) => Ok(Some(id)),
            None => {
                cx.storage.seal_volatile();
                let head = &relocation.head;
                read_id(cx, &mut self.prefixes, from, head, relocation.content)
            }
        };

        match id {
            Ok(Some(id)) => self.free_id(cx, from.queue, id),
            Ok(None) => {}
            Err(missing) => {
                if missing == Missing::Body {
                    cx.storage.peek_for_promotion(from, relocation.key.level);
                }
                in_flight.freeing = Freeing::Loading(missing);
                return false;
            }
        }
        true
    }

    /// Continues a relocation if it has waited for this body. An unreadable one frees nothing.
    pub(super) fn resume_after_body(
        &mut self,
        cx: &mut Context,
        from: EntryKey,
        body: Option<&[u8]>,
    ) {
        let Some(in_flight) = self.relocations.in_flight.get_mut(&from) else {
            return;
        };
        if in_flight.freeing != Freeing::Loading(Missing::Body) {
            return;
        }

        in_flight.freeing = Freeing::Done;
        let head = in_flight.relocation.head;
        if let Some(id) = body.and_then(|body| HeldId::of(&head, body)) {
            self.free_id(cx, from.queue, id);
        }
        cx.outbox.post(Body::Queues(QueuesMail::Route(from)));
    }

    /// Continues a relocation if it has waited for the prefix of this large message.
    pub(in crate::queues) fn resume_after_prefix(
        &mut self,
        cx: &mut Context,
        from: EntryKey,
        is_readable: bool,
    ) {
        let Some(in_flight) = self.relocations.in_flight.get_mut(&from) else {
            return;
        };
        if in_flight.freeing != Freeing::Loading(Missing::Prefix) {
            return;
        }

        in_flight.freeing = if is_readable {
            Freeing::Due
        } else {
            Freeing::Done
        };
        cx.outbox.post(Body::Queues(QueuesMail::Route(from)));
    }
}
