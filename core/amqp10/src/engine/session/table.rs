//! The sessions of a connection: their channels, and which of them have frames waiting for `flush`.

use alloc::format;
use alloc::vec::Vec;

use super::{Echo, Session};
use crate::codec::Begin;
use crate::engine::SessionId;
use crate::engine::emit::Emit;
use crate::engine::event::Fault;
use crate::engine::frame::FrameWriter;
use crate::engine::params::ServerConfig;
use crate::engine::ranges::Settlement;
use crate::engine::slab::{Slab, SmallMap};
use crate::limits::Limits;

#[derive(Debug)]
pub(crate) struct Sessions {
    slab: Slab<Session>,
    by_peer_channel: SmallMap<SessionId>,
    by_our_channel: SmallMap<SessionId>,
    peer_channel_max: u16,
    /// Sessions with a disposition or `flow` waiting, each listed once.
    dirty: Vec<SessionId>,
    /// Reused buffer in which a delivery state is encoded for comparison.
    scratch: Vec<u8>,
}

impl Sessions {
    pub(crate) fn new() -> Self {
        Self {
            slab: Slab::default(),
            by_peer_channel: SmallMap::default(),
            by_our_channel: SmallMap::default(),
            peer_channel_max: u16::MAX,
            dirty: Vec::new(),
            scratch: Vec::new(),
        }
    }

    pub(crate) fn set_peer_channel_max(&mut self, max: u16) {
        self.peer_channel_max = max;
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.slab.get(id.index, id.generation)
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.slab.get_mut(id.index, id.generation)
    }

    /// Returns the session on a channel of the peer. `performative` names the frame in the fault.
    #[inline(always)]
    fn on_channel(
        &mut self,
        channel: u16,
        performative: &str,
        limits: &Limits,
    ) -> Result<&mut Session, Fault> {
        self.by_peer_channel
            .get(channel.into())
            .and_then(|id| self.get_mut(id))
            .ok_or_else(|| no_session(channel, performative, limits))
    }

    /// Returns the session that takes a frame of the peer, or `None` if we have ended it and so
    /// discard its frames.
    #[inline(always)]
    pub(crate) fn recipient(
        &mut self,
        channel: u16,
        performative: &str,
        limits: &Limits,
    ) -> Result<Option<&mut Session>, Fault> {
        match self.on_channel(channel, performative, limits)? {
            session if session.end_sent => Ok(None),
            session if session.end_seen => Err(after_end(channel, performative)),
            session => Ok(Some(session)),
        }
    }

    /// Adds a session on our lowest free channel. Returns `None` if a limit is reached.
    pub(super) fn insert(&mut self, token: u64, settings: &ServerConfig) -> Option<&mut Session> {
        if self.slab.len() >= settings.limits.sessions as usize {
            return None;
        }
        let max = self.peer_channel_max.min(settings.limits.channel_max);
        let channel = self.by_our_channel.lowest_free(max.into())? as u16;

        let (index, generation) = self.slab.insert_with(|index, generation| {
            Session::new(
                SessionId { index, generation },
                channel,
                token,
                settings.incoming_window,
            )
        });
        self.by_our_channel
            .insert(channel.into(), SessionId { index, generation });
        self.slab.get_mut(index, generation)
    }

    /// Frees the channels and the id of a session that both sides have ended.
    pub(super) fn remove(&mut self, id: SessionId) {
        let Some(session) = self.slab.remove(id.index, id.generation) else {
            return;
        };
        self.by_our_channel.remove(session.channel.into());
        if let Some(channel) = session.peer_channel {
            self.by_peer_channel.remove(channel.into());
        }
    }

    /// Handles the peer's `begin`. It answers ours if it has a `remote-channel`. Otherwise it
    /// starts a new session, which is answered at once.
    //= amqp10 2.5.1
    pub(crate) fn on_begin(
        &mut self,
        channel: u16,
        begin: &Begin<'_>,
        settings: &ServerConfig,
        out: &mut FrameWriter,
    ) -> Result<Option<Emit>, Fault> {
        if channel > settings.limits.channel_max {
            return Err(channel_too_high(channel, settings.limits.channel_max));
        }

        self.free_peer_channel(channel)?;

        let by_peer = begin.remote_channel.is_none();
        let count = self.slab.len();
        let session = if let Some(remote) = begin.remote_channel {
            let ours = self
                .by_our_channel
                .get(remote.into())
                .and_then(|id| self.get_mut(id));
            let Some(session) = ours.filter(|session| !session.has_peer_begun()) else {
                let text =
                    format!("begin names remote-channel {remote}, which has no pending begin");
                return Err(Fault::invalid(text));
            };
            session
        } else {
            self.insert(0, settings).ok_or_else(|| {
                let text =
                    format!("begin on channel {channel}: the connection has reached its limit of {count} sessions");
                Fault::new("amqp:resource-limit-exceeded", text)
            })?
        };

        session.on_begin(channel, begin);
        if by_peer {
            session.send_begin(&settings.limits, out);
        }

        let id = session.id;
        let ended = session.end_sent;
        self.by_peer_channel.insert(channel.into(), id);
        if ended {
            return Ok(None);
        }
        Ok(Some(Emit::SessionBegun {
            session: id,
            by_peer,
        }))
    }

    /// Frees a channel on which the peer begins a session. Fails unless the peer has ended its
    /// previous session there.
    fn free_peer_channel(&mut self, channel: u16) -> Result<(), Fault> {
        if let Some(old) = self
            .by_peer_channel
            .get(channel.into())
            .and_then(|id| self.get_mut(id))
        {
            if !old.end_seen {
                let text = format!("begin on channel {channel}, which already has a session");
                return Err(Fault::new("amqp:illegal-state", text));
            }
            //= amqp10 2.5.2 (the peer may use its channel again before we answer its `end`)
            old.peer_channel = None;
            self.by_peer_channel.remove(channel.into());
        }
        Ok(())
    }

    //= amqp10 2.5.2
    pub(crate) fn on_end(&mut self, channel: u16, limits: &Limits) -> Result<Emit, Fault> {
        let session = self.on_channel(channel, "end", limits)?;
        if session.end_seen {
            return Err(after_end(channel, "end"));
        }

        session.end_seen = true;
        let id = session.id;
        let token = session.token;
        let answered = session.end_sent;
        if answered {
            // This `end` answers or has crossed ours, so it gets no reply.
            self.remove(id);
        }
        Ok(Emit::SessionEnded {
            session: id,
            token,
            answered,
        })
    }

    /// Lists a session for the next `flush`.
    pub(crate) fn mark_dirty(&mut self, id: SessionId) {
        if let Some(session) = self.get_mut(id)
            && !session.dirty
        {
            session.dirty = true;
            self.dirty.push(id);
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Adds a delivery to the session's pending disposition, or writes that and starts a new one.
    #[inline(always)]
    pub(crate) fn dispose(
        &mut self,
        id: SessionId,
        settlement: &Settlement<'_>,
        limits: &Limits,
        out: &mut FrameWriter,
    ) {
        let Some(session) = self.slab.get_mut(id.index, id.generation) else {
            return;
        };
        if !session.ranges.try_extend(settlement, &mut self.scratch) {
            session
                .ranges
                .restart(settlement, session.channel, limits, out);
            self.mark_dirty(id);
        }
    }

    /// Writes the pending dispositions of all sessions.
    pub(crate) fn flush_dispositions(&mut self, limits: &Limits, out: &mut FrameWriter) {
        for id in &self.dirty {
            if let Some(session) = self.slab.get_mut(id.index, id.generation) {
                session.flush_dispositions(limits, out);
            }
        }
    }

    /// Writes the session flows that are still due, and empties the dirty list. Flush the
    /// dispositions first.
    pub(crate) fn flush_flows(&mut self, out: &mut FrameWriter) {
        for id in self.dirty.drain(..) {
            let Some(session) = self.slab.get_mut(id.index, id.generation) else {
                continue;
            };
            session.dirty = false;
            if session.flow_due && session.is_live() {
                session.send_flow(None, Echo::No, out);
            }
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        for session in self.slab.iter_mut() {
            session.unsettled.shrink_to_fit();
        }
    }
}

#[cold]
fn no_session(channel: u16, performative: &str, limits: &Limits) -> Fault {
    if channel > limits.channel_max {
        return channel_too_high(channel, limits.channel_max);
    }
    Fault::not_allowed(format!(
        "{performative} on channel {channel}, which has no session"
    ))
}

#[cold]
fn channel_too_high(channel: u16, max: u16) -> Fault {
    Fault::framing(format!(
        "channel {channel} exceeds the channel-max of {max}"
    ))
}

/// The fault for a frame that follows the peer's own `end`.
#[cold]
fn after_end(channel: u16, performative: &str) -> Fault {
    Fault::not_allowed(format!(
        "{performative} on channel {channel}, whose session has already ended"
    ))
}
