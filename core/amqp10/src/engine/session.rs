//! Sessions: the two windows, `begin`, `end` and the session fields of `flow`. `table` has the
//! channels.
//!
//! A session counts transfer-ids and windows. A window counts transfer frames, not deliveries.

mod table;

use alloc::format;

pub(crate) use self::table::Sessions;
use super::connection::Connection;
use super::emit::Emit;
use super::event::Fault;
use super::frame::{FrameWriter, Pieces};
use super::link::Link;
use super::params::Misuse;
use super::ranges::Ranges;
use super::serial::Serial;
use super::slab::SmallMap;
use super::unsettled::Unsettled;
use super::{LinkId, SessionId};
use crate::codec::{Begin, End, Error, Flow, Role, Transfer};
use crate::limits::Limits;

/// The `outgoing-window` that we announce. It is only advisory (amqp10 2.5.6), and so large that no
/// peer waits for it.
const OUTGOING_WINDOW: u32 = 0x7fff_ffff;

/// Whether a `flow` asks the peer to answer with its own state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Echo {
    No,
    Requested,
}

/// One session, from the first `begin` to the second `end`.
#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    token: u64,
    channel: u16,
    peer_channel: Option<u16>,
    end_sent: bool,
    end_seen: bool,
    /// Id of our next transfer frame. Ours start at 0.
    next_out: Serial,
    /// Frames we may send.
    peer_window: u32,
    next_delivery: Serial,
    /// Id of the peer's next transfer frame; none before its `begin`.
    next_in: Option<Serial>,
    /// Frames the peer may still send.
    window_left: u32,
    /// The size that `window_left` is refreshed to.
    window: u32,
    flow_due: bool,
    dirty: bool,
    peer_handle_max: u32,
    ranges: Ranges,
    pub(crate) peer_handles: SmallMap<LinkId>,
    pub(crate) our_handles: SmallMap<LinkId>,
    pub(crate) unsettled: Unsettled,
}

impl Session {
    fn new(id: SessionId, channel: u16, token: u64, window: u32) -> Self {
        Self {
            id,
            token,
            channel,
            peer_channel: None,
            end_sent: false,
            end_seen: false,
            next_out: Serial(0),
            peer_window: 0,
            next_delivery: Serial(0),
            next_in: None,
            window_left: window,
            window,
            flow_due: false,
            dirty: false,
            peer_handle_max: u32::MAX,
            ranges: Ranges::default(),
            peer_handles: SmallMap::default(),
            our_handles: SmallMap::default(),
            unsettled: Unsettled::default(),
        }
    }

    fn on_begin(&mut self, channel: u16, begin: &Begin<'_>) {
        self.peer_channel = Some(channel);
        self.next_in = Some(Serial(begin.next_outgoing_id));
        //= amqp10 2.5.6 (before their first flow, their next-incoming-id is our first id)
        self.peer_window = window(begin.incoming_window, Serial(0), self.next_out);
        self.peer_handle_max = begin.handle_max;
    }

    /// Sends our `begin`, which is a reply if the peer has begun the session.
    fn send_begin(&self, limits: &Limits, out: &mut FrameWriter) {
        let begin = Begin {
            remote_channel: self.peer_channel,
            next_outgoing_id: self.next_out.0,
            incoming_window: self.window,
            outgoing_window: OUTGOING_WINDOW,
            handle_max: limits.handle_max,
            ..Begin::default()
        };
        out.frame(self.channel, |out| begin.encode(out));
    }

    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    pub(crate) fn channel(&self) -> u16 {
        self.channel
    }

    /// Returns whether both sides have begun and neither has ended.
    pub(crate) fn is_live(&self) -> bool {
        self.has_peer_begun() && !self.is_ending()
    }

    #[inline]
    fn has_peer_begun(&self) -> bool {
        self.next_in.is_some()
    }

    /// Returns whether either side has sent its `end`.
    pub(crate) fn is_ending(&self) -> bool {
        self.end_sent || self.end_seen
    }

    pub(crate) fn has_sent_end(&self) -> bool {
        self.end_sent
    }

    /// Returns how many transfer frames we may send.
    pub(crate) fn peer_window(&self) -> u32 {
        self.peer_window
    }

    /// Returns our lowest free handle within the peer's `handle-max`.
    pub(crate) fn free_handle(&mut self) -> Option<u32> {
        self.our_handles.lowest_free(self.peer_handle_max)
    }

    /// Returns the link on a handle of the peer. `performative` names the frame in the fault.
    ///
    //= amqp10 2.8.17
    pub(crate) fn link_on(&self, handle: u32, performative: &str) -> Result<LinkId, Fault> {
        self.peer_handles.get(handle).ok_or_else(|| {
            let text = format!("{performative} on handle {handle}, which has no attached link");
            Fault::new("amqp:session:unattached-handle", text)
        })
    }

    /// Applies the session fields of a `flow`. Returns whether it has opened a closed window.
    fn on_flow(&mut self, flow: &Flow<'_>) -> bool {
        let was_closed = self.peer_window == 0;
        //= amqp10 2.5.6 (null: our first id)
        let seen = Serial(flow.next_incoming_id.unwrap_or(0));
        self.peer_window = window(flow.incoming_window, seen, self.next_out);

        // The peer's id is adopted unchecked. A change moves the peer's view of our window, so we
        // restate the window.
        let theirs = Some(Serial(flow.next_outgoing_id));
        let has_id_changed = self.next_in != theirs;
        self.next_in = theirs;

        let wants_session_echo = flow.echo && flow.handle.is_none();
        if has_id_changed || wants_session_echo {
            self.flow_due = true;
        }

        was_closed && self.peer_window > 0
    }

    /// Writes a `flow`, with the state of `link` if there is one.
    pub(crate) fn send_flow(&mut self, link: Option<&mut Link>, echo: Echo, out: &mut FrameWriter) {
        self.window_left = self.window.max(self.window_left);
        self.flow_due = false;

        let mut flow = Flow {
            next_incoming_id: self.next_in.map(|id| id.0),
            incoming_window: self.window_left,
            next_outgoing_id: self.next_out.0,
            outgoing_window: OUTGOING_WINDOW,
            echo: echo == Echo::Requested,
            ..Flow::default()
        };
        if let Some(link) = link {
            link.describe(&mut flow);
        }
        out.frame(self.channel, |out| flow.encode(out));
    }

    /// Counts a transfer frame against our window. Returns whether that has made a `flow` due.
    ///
    //= amqp10 2.5.6
    #[inline]
    pub(crate) fn count_incoming(&mut self) -> Result<bool, Fault> {
        if self.window_left == 0 {
            let text = format!(
                "transfer exceeds the incoming-window of {} frames",
                self.window
            );
            return Err(Fault::new("amqp:session:window-violation", text));
        }

        self.window_left -= 1;
        self.next_in = self.next_in.map(|id| id.plus(1));

        // The window is refreshed when half is used. It is never withheld because of one link.
        if self.window_left > self.window / 2 || self.flow_due {
            return Ok(false);
        }
        self.flow_due = true;
        Ok(true)
    }

    pub(crate) fn take_delivery_id(&mut self) -> Serial {
        self.next_delivery.take()
    }

    /// Writes one frame as [`FrameWriter::transfer`] does. Returns `None` if the peer's window is
    /// closed.
    #[inline]
    pub(crate) fn send_transfer(
        &mut self,
        transfer: &mut Transfer<'_>,
        pieces: &mut Pieces<'_>,
        last: bool,
        max_payload: usize,
        out: &mut FrameWriter,
    ) -> Option<bool> {
        self.peer_window = self.peer_window.checked_sub(1)?;
        self.next_out = self.next_out.plus(1);
        Some(out.transfer(self.channel, transfer, pieces, last, max_payload))
    }

    pub(crate) fn flush_dispositions(&mut self, limits: &Limits, out: &mut FrameWriter) {
        self.ranges.flush(self.channel, limits, out);
    }
}

/// Returns how many frames we may send: the peer's next-incoming-id + its incoming-window − our
/// next-outgoing-id, but at least 0.
///
//= amqp10 2.5.6
fn window(incoming_window: u32, next_incoming: Serial, next_outgoing: Serial) -> u32 {
    let left = i64::from(incoming_window) - i64::from(next_outgoing.distance(next_incoming));
    u32::try_from(left.max(0)).unwrap_or(u32::MAX)
}

impl Connection {
    /// Begins a session; its links may be attached at once. `token` is the caller's token for it.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::Full`] (no free channel within both sides' `channel-max`, or
    /// `Limits::sessions` is reached).
    pub fn begin(&mut self, token: u64) -> Result<SessionId, Misuse> {
        self.check_open()?;
        let session = self
            .sessions
            .insert(token, &self.settings)
            .ok_or(Misuse::Full)?;
        session.send_begin(&self.settings.limits, &mut self.out);
        Ok(session.id)
    }

    /// Sets the caller's token for a session.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoSession`].
    pub fn set_session_token(&mut self, session: SessionId, token: u64) -> Result<(), Misuse> {
        let session = self.sessions.get_mut(session).ok_or(Misuse::NoSession)?;
        session.token = token;
        Ok(())
    }

    /// Returns the caller's token for a session. It is 0 if the peer began the session and no token
    /// was set.
    #[must_use]
    pub fn session_token(&self, session: SessionId) -> Option<u64> {
        self.sessions.get(session).map(|session| session.token)
    }

    /// Returns how many transfer frames the session may send now. The caller decides how its links
    /// share them.
    #[must_use]
    pub fn session_window(&self, session: SessionId) -> u32 {
        self.sessions
            .get(session)
            .filter(|session| session.is_live())
            .map_or(0, |session| session.peer_window)
    }

    /// Changes a session's incoming window, in frames. Frames that were already allowed stay
    /// allowed, so 0 stops the peer once it has used those.
    pub fn set_incoming_window(&mut self, id: SessionId, frames: u32) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };

        let has_grown = frames > session.window;
        session.window = frames;
        if has_grown {
            session.flow_due = true;
            self.sessions.mark_dirty(id);
        }
    }

    /// How many deliveries the peer has not settled: those that we sent (`Role::Sender`) or
    /// received.
    #[must_use]
    pub fn unsettled(&self, session: SessionId, role: Role) -> usize {
        self.sessions
            .get(session)
            .map_or(0, |session| session.unsettled.len(role))
    }

    /// Sends a `flow` with `echo`, to test whether the peer is alive. The peer should answer with
    /// its session state.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoSession`].
    pub fn probe(&mut self, session: SessionId) -> Result<(), Misuse> {
        let usable = self.accepts_commands();
        let session = self.sessions.get_mut(session).ok_or(Misuse::NoSession)?;
        if !usable || !session.is_live() {
            return Err(Misuse::NoSession);
        }

        session.send_flow(None, Echo::Requested, &mut self.out);
        Ok(())
    }

    /// Ends a session and all its links, or answers the peer's `end`. Pending dispositions are sent
    /// first. The id is invalid afterwards.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoSession`].
    pub fn end(&mut self, session: SessionId, error: Option<&Error<'_>>) -> Result<(), Misuse> {
        if self
            .sessions
            .get(session)
            .is_none_or(|session| session.end_sent)
        {
            return Err(Misuse::NoSession);
        }

        self.check_open()?;
        self.end_session(session, error);
        Ok(())
    }

    /// Sends our `end` and forgets the links.
    fn end_session(&mut self, id: SessionId, error: Option<&Error<'_>>) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };

        session.flush_dispositions(&self.settings.limits, &mut self.out);
        session.end_sent = true;
        session.unsettled = Unsettled::default();
        self.out
            .frame_with_error(session.channel, error, |error, out| {
                End { error }.encode(out)
            });

        self.links.remove_all(session);
        if session.end_seen {
            self.sessions.remove(id);
        }
    }

    /// Ends a session because of a protocol violation by the peer.
    pub(crate) fn fail_session(&mut self, id: SessionId, fault: Fault) -> Option<Emit> {
        let token = self.sessions.get(id)?.token;

        let error = Error {
            condition: fault.condition,
            description: Some(&fault.sentence),
            info: None,
        };
        self.end_session(id, Some(&error));
        Some(Emit::SessionFailed {
            session: id,
            token,
            fault,
        })
    }

    //= amqp10 2.7.4
    pub(crate) fn on_flow(&mut self, channel: u16, flow: &Flow<'_>) -> Result<Option<Emit>, Fault> {
        let Some(session) = self
            .sessions
            .recipient(channel, "flow", &self.settings.limits)?
        else {
            return Ok(None);
        };

        let id = session.id;
        let token = session.token;
        let link = flow.handle.map(|handle| session.link_on(handle, "flow"));
        let link = match link.transpose() {
            Ok(link) => link,
            Err(fault) => return Ok(self.fail_session(id, fault)),
        };

        let window_opened = session.on_flow(flow);
        if window_opened {
            self.links.send_waiting_aborts(session, &mut self.out);
        }
        if session.flow_due {
            self.sessions.mark_dirty(id);
        }

        if let Some(link) = link {
            let event = self.links.on_flow(link, flow, window_opened);
            // A `flow` for a link that we have detached may still open the window.
            if event.is_some() || !window_opened {
                return Ok(event);
            }
        }
        Ok(Some(Emit::SessionFlow {
            session: id,
            token,
            window_opened,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// AMQP 1.0, section 2.5.6.
    #[test]
    fn the_window_is_serial_and_never_negative() {
        assert_eq!(window(10, Serial(0), Serial(0)), 10);
        assert_eq!(window(10, Serial(5), Serial(8)), 7);
        assert_eq!(window(2, Serial(5), Serial(8)), 0);
        assert_eq!(window(10, Serial(u32::MAX), Serial(1)), 8);
        assert_eq!(
            window(0x7fff_ffff, Serial(0x8000_0005), Serial(0x8000_0007)),
            0x7fff_fffd
        );
        assert_eq!(window(u32::MAX, Serial(0), Serial(0)), u32::MAX);
        assert_eq!(window(u32::MAX, Serial(7), Serial(3)), u32::MAX);
    }
}
