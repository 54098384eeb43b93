//! The links of a connection: their names, and which of them have frames waiting for `flush` or for
//! the window.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Link;
use crate::codec::{Flow, Role};
use crate::engine::LinkId;
use crate::engine::connection::role_index;
use crate::engine::emit::Emit;
use crate::engine::frame::FrameWriter;
use crate::engine::session::{Echo, Session, Sessions};
use crate::engine::slab::Slab;
use crate::limits::Limits;

#[derive(Debug, Default)]
pub(crate) struct Links {
    slab: Slab<Link>,
    /// Links by our role and their name, from the first `attach` to the first `detach`.
    names: [BTreeMap<Arc<str>, LinkId>; 2],
    /// Links with a `flow` waiting, each listed once.
    dirty: Vec<LinkId>,
    /// Whether the frame that aborts a delivery may be waiting for a session's window.
    has_unsent_aborts: bool,
}

impl Links {
    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(crate) fn get(&self, id: LinkId) -> Option<&Link> {
        self.slab.get(id.index, id.generation)
    }

    pub(super) fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.slab.get_mut(id.index, id.generation)
    }

    pub(super) fn by_name(&self, role: Role, name: &str) -> Option<LinkId> {
        self.names[role_index(role)].get(name).copied()
    }

    /// Adds a link on the session's lowest free handle. Returns `None` if a limit is reached.
    pub(super) fn insert(
        &mut self,
        session: &mut Session,
        role: Role,
        name: &str,
        limits: &Limits,
    ) -> Option<&mut Link> {
        if self.slab.len() >= limits.links as usize {
            return None;
        }
        let handle = session.free_handle()?;

        let name = Arc::<str>::from(name);
        let (index, generation) = self.slab.insert_with(|index, generation| {
            Link::new(
                LinkId { index, generation },
                session.id(),
                role,
                Arc::clone(&name),
                handle,
            )
        });

        let id = LinkId { index, generation };
        self.names[role_index(role)].insert(name, id);
        session.our_handles.insert(handle, id);
        self.get_mut(id)
    }

    /// Frees a link's name, unless a newer link has taken it.
    pub(super) fn release_name(&mut self, id: LinkId) {
        let Some(link) = self.slab.get(id.index, id.generation) else {
            return;
        };
        let names = &mut self.names[role_index(link.role)];
        if names.get(&link.name) == Some(&id) {
            names.remove(&link.name);
        }
    }

    /// Frees the handles and the id of a link that both sides have detached.
    pub(super) fn remove(&mut self, id: LinkId, session: &mut Session) {
        self.release_name(id);
        let Some(link) = self.slab.remove(id.index, id.generation) else {
            return;
        };

        session.our_handles.remove(link.handle);
        // After its `detach`, the peer may already have reused the handle.
        if link.detach_seen.is_none()
            && let Some(handle) = link.peer_handle
        {
            session.peer_handles.remove(handle);
        }
        let is_closed_by_peer = link.detach_seen == Some(true);
        if is_closed_by_peer && link.had_unsettled {
            session.unsettled.remove_link(id);
        }
    }

    /// Removes the links of a session that we have ended.
    pub(crate) fn remove_all(&mut self, session: &mut Session) {
        for id in session.our_handles.values().collect::<Vec<_>>() {
            self.remove(id, session);
        }
    }

    /// Applies the link fields of a `flow`. Returns `None` if we have detached the link.
    pub(crate) fn on_flow(
        &mut self,
        id: LinkId,
        flow: &Flow<'_>,
        window_opened: bool,
    ) -> Option<Emit> {
        let link = self.get_mut(id)?;
        if link.detach_sent.is_some() {
            return None;
        }

        let event = link.on_flow(flow, window_opened);
        if flow.echo {
            self.schedule_flow(id);
        }
        Some(event)
    }

    /// Makes the next `flush` write the link's `flow`.
    pub(super) fn schedule_flow(&mut self, id: LinkId) {
        let Some(link) = self.get_mut(id) else { return };
        link.flow_due = true;
        if !link.dirty {
            link.dirty = true;
            self.dirty.push(id);
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Writes the link flows that are due.
    ///
    /// During a multi-frame delivery the `flow` waits, because some peers count a delivery at its
    /// first frame and others at its last. The end of the delivery schedules the `flow` again.
    pub(crate) fn flush_flows(&mut self, sessions: &mut Sessions, out: &mut FrameWriter) {
        for id in self.dirty.drain(..) {
            let Some(link) = self.slab.get_mut(id.index, id.generation) else {
                continue;
            };
            link.dirty = false;

            let is_due = link.flow_due
                && !link.is_mid_delivery()
                && link.detach_sent.is_none()
                && link.detach_seen.is_none();
            if is_due
                && let Some(session) = sessions.get_mut(link.session)
                && !session.is_ending()
            {
                session.send_flow(Some(link), Echo::No, out);
            }
        }
    }

    /// Writes the frame that aborts a link's delivery, or leaves that to
    /// [`Self::send_waiting_aborts`].
    pub(super) fn send_abort(&mut self, id: LinkId, session: &mut Session, out: &mut FrameWriter) {
        let Some(link) = self.get_mut(id) else { return };
        if link.session != session.id() || !link.try_send_abort(session, out) {
            self.has_unsent_aborts = true;
        } else if link.flow_due {
            self.schedule_flow(id);
        }
    }

    /// Gives aborts the first use of a session window that has opened.
    pub(crate) fn send_waiting_aborts(&mut self, session: &mut Session, out: &mut FrameWriter) {
        if core::mem::take(&mut self.has_unsent_aborts) {
            let waiting: Vec<_> = self
                .slab
                .iter()
                .filter(|link| link.is_aborting())
                .map(|link| link.id)
                .collect();
            for id in waiting {
                self.send_abort(id, session, out);
            }
        }
    }
}
