//! Outgoing deliveries: whole messages in one call, or large ones in chunks, within the peer's
//! frame size and window.
//!
//! This module assigns delivery-ids and default tags, and uses up credit. The caller decides which
//! link sends next.

use alloc::vec::Vec;
use core::mem;

use super::{Link, LinkState};
use crate::codec::{DeliveryState, Role, SenderSettleMode, Transfer, Value};
use crate::engine::connection::Connection;
use crate::engine::frame::{FIRST_OVERHEAD, FrameWriter, Pieces};
use crate::engine::params::{Misuse, Piece, SendParams, Sent};
use crate::engine::serial::Serial;
use crate::engine::session::Session;
use crate::engine::tags::{TAG_MAX, Tag};
use crate::engine::{LinkId, SessionId};
use crate::limits::Limits;

/// The maximum payload of a frame in a chunked delivery, so that other links can send in between.
const STREAM_FRAME: usize = 256 * 1024;

/// A delivery that is being sent in chunks.
#[derive(Debug)]
pub(super) struct Outgoing {
    /// Assigned with the first frame, so that delivery-ids are consecutive on the wire.
    pub(super) id: Option<Serial>,
    token: u64,
    /// `None` if the engine chooses the tag.
    tag: Option<Tag>,
    settled: bool,
    format: u32,
    batchable: bool,
    resume: bool,
    /// The encoded state, until the first frame.
    state: Vec<u8>,
    size: u64,
    /// The delivery is aborted, and the frame that says so waits for the session window.
    aborted: bool,
}

impl Outgoing {
    /// Returns whether its first frame has been queued.
    pub(super) fn begun(&self) -> bool {
        self.id.is_some()
    }
}

impl Link {
    /// Checks that these parameters are valid for the link.
    #[inline]
    fn check_params(&self, params: &SendParams<'_>, max_frame: u32) -> Result<(), Misuse> {
        if params
            .tag
            .is_some_and(|tag| tag.is_empty() || tag.len() > TAG_MAX)
        {
            return Err(Misuse::BadTag);
        }

        if let Some(state) = params.state
            && !state.is_short()
        {
            let mut encoded = Vec::new();
            state.encode(&mut encoded);
            if encoded.len() + FIRST_OVERHEAD > max_frame as usize {
                return Err(Misuse::TooLarge);
            }
        }

        match (self.snd_mode, params.settled) {
            //= amqp10 2.7.5
            (SenderSettleMode::Unsettled, true) | (SenderSettleMode::Settled, false) => {
                Err(Misuse::SettleMode)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the link has credit and no delivery in progress, and its session may hold
    /// another delivery.
    fn may_begin(&self, session: &Session, limits: &Limits) -> bool {
        self.credit > 0
            && self.outgoing.is_none()
            && session.unsettled.len(Role::Sender) < limits.unsettled as usize
    }

    fn is_sendable(&self, session: &Session, out: &FrameWriter, limits: &Limits) -> bool {
        self.may_begin(session, limits)
            && session.peer_window() > 0
            && out.len() < limits.output_bytes
    }

    fn use_credit(&mut self) {
        self.credit -= 1;
        self.delivery_count = self.delivery_count.plus(1);
    }

    /// Writes the next frame of the delivery in progress. Returns whether it was the last, or
    /// `None` without a window.
    fn send_frame(
        &mut self,
        session: &mut Session,
        pieces: &mut Pieces<'_>,
        last: bool,
        limits: &Limits,
        out: &mut FrameWriter,
    ) -> Option<bool> {
        let handle = self.handle;
        let outgoing = self.outgoing.as_mut()?;
        if let Some(id) = outgoing.id {
            let mut transfer = Transfer {
                handle,
                delivery_id: Some(id.0),
                ..Transfer::default()
            };
            return session.send_transfer(&mut transfer, pieces, last, STREAM_FRAME, out);
        }

        // The first frame assigns the delivery-id, and carries the tag and the state.
        let id = session.take_delivery_id();
        outgoing.id = Some(id);
        if !outgoing.settled {
            self.had_unsettled = true;
            session
                .unsettled
                .add_outgoing(id, self.id, self.token, outgoing.token);
        }

        let default_tag = id.0.to_be_bytes();
        let encoded = mem::take(&mut outgoing.state);
        let state = Value::from_encoded(&encoded, limits).ok();
        let mut transfer = Transfer {
            handle,
            delivery_id: Some(id.0),
            delivery_tag: Some(outgoing.tag.as_ref().map_or(&default_tag, Tag::bytes)),
            message_format: Some(outgoing.format),
            settled: Some(outgoing.settled),
            state: state.and_then(|value| DeliveryState::from_value(value, limits).ok()),
            resume: outgoing.resume,
            batchable: outgoing.batchable,
            ..Transfer::default()
        };
        session.send_transfer(&mut transfer, pieces, last, STREAM_FRAME, out)
    }

    /// Returns whether the delivery in progress is aborted, but the frame that says so is not
    /// written yet.
    pub(super) fn is_aborting(&self) -> bool {
        self.outgoing
            .as_ref()
            .is_some_and(|outgoing| outgoing.aborted)
    }

    /// Writes the frame that aborts the delivery in progress. Returns false if the window is
    /// closed.
    pub(super) fn try_send_abort(&mut self, session: &mut Session, out: &mut FrameWriter) -> bool {
        let delivery_id = self
            .outgoing
            .as_ref()
            .and_then(|outgoing| outgoing.id)
            .map(|id| id.0);
        let mut transfer = Transfer {
            handle: self.handle,
            delivery_id,
            aborted: true,
            ..Transfer::default()
        };

        let sent = session
            .send_transfer(&mut transfer, &mut Pieces::new(&[]), true, 0, out)
            .is_some();
        if sent {
            self.outgoing = None;
        }
        sent
    }
}

impl Connection {
    /// Returns the ids of a link's unsettled deliveries that were sent in full, oldest first. The
    /// cost depends on the number of unsettled deliveries in the session.
    pub fn sent_deliveries(&mut self, session: SessionId, link: LinkId) -> Vec<u32> {
        let Some(session) = self.sessions.get_mut(session) else {
            return Vec::new();
        };

        let in_progress = self
            .links
            .get(link)
            .and_then(|link| link.outgoing.as_ref()?.id);
        let mut ids = session.unsettled.outgoing_ids(link);
        ids.retain(|id| Some(Serial(*id)) != in_progress);
        ids
    }

    /// Forgets a delivery that we sent, without telling the peer. Returns its token if it was
    /// unsettled.
    pub fn forget_outgoing(&mut self, session: SessionId, delivery_id: u32) -> Option<u64> {
        let session = self.sessions.get_mut(session)?;
        session.unsettled.forget_outgoing(Serial(delivery_id))
    }

    /// Returns an attached sending link and its session.
    fn sending(&self, id: LinkId) -> Result<(&Link, &Session), Misuse> {
        self.check_open()?;
        let link = self
            .links
            .get(id)
            .filter(|link| link.detach_sent.is_none())
            .ok_or(Misuse::NoLink)?;
        if link.role != Role::Sender {
            return Err(Misuse::WrongRole);
        }
        if link.state != LinkState::Attached || link.detach_seen.is_some() {
            return Err(Misuse::WrongState);
        }

        let session = self
            .sessions
            .get(link.session)
            .filter(|session| session.is_live())
            .ok_or(Misuse::NoSession)?;
        Ok((link, session))
    }

    /// As [`Self::sending`], with the other parts of the connection that sending uses.
    #[inline]
    fn sending_mut(
        &mut self,
        id: LinkId,
    ) -> Result<(&mut Link, &mut Session, &mut FrameWriter, &Limits), Misuse> {
        let session = self.sending(id)?.0.session;
        let link = self.links.get_mut(id).ok_or(Misuse::NoLink)?;
        Ok((
            link,
            self.sessions.get_mut(session).ok_or(Misuse::NoSession)?,
            &mut self.out,
            &self.settings.limits,
        ))
    }

    /// Returns whether a delivery can begin on a sending link now. The link must be attached, have
    /// credit and have no delivery in progress. The session's window must be open, and the output
    /// and the unsettled deliveries must be below their limits.
    #[must_use]
    pub fn sendable(&self, link: LinkId) -> bool {
        self.sending(link).is_ok_and(|(link, session)| {
            link.is_sendable(session, &self.out, &self.settings.limits)
        })
    }

    /// Returns whether the output is below its limit. If not, no link is sendable.
    #[must_use]
    pub fn output_room(&self) -> bool {
        self.out.len() < self.settings.limits.output_bytes
    }

    /// Returns whether a message of `len` bytes fits the session's window now, as `send` requires.
    /// If not, send it in chunks.
    #[must_use]
    pub fn fits(&self, link: LinkId, len: usize) -> bool {
        self.sending(link).is_ok_and(|(_, session)| {
            self.out.frames_for(len, FIRST_OVERHEAD) <= session.peer_window() as usize
        })
    }

    /// Sends a whole message, which is the concatenation of `pieces`, and returns its delivery-id.
    /// Unless it is pre-settled, a [`crate::engine::DeliveryOutcome`] follows.
    ///
    /// # Errors
    ///
    /// Nothing was sent: [`Misuse::NotSendable`] (see [`Self::sendable`] and [`Self::fits`]),
    /// [`Misuse::TooLarge`], [`Misuse::SettleMode`], [`Misuse::BadTag`], [`Misuse::NoLink`],
    /// [`Misuse::NoSession`], [`Misuse::NotOpen`], [`Misuse::WrongRole`], [`Misuse::WrongState`]
    /// (not attached).
    pub fn send(
        &mut self,
        link: LinkId,
        params: &SendParams<'_>,
        pieces: &[Piece<'_>],
    ) -> Result<u32, Misuse> {
        let (ours, session, out, limits) = self.sending_mut(link)?;
        ours.check_params(params, out.max_frame())?;
        let mut pieces = Pieces::new(pieces);
        if ours.peer_max > 0 && pieces.len() as u64 > ours.peer_max {
            return Err(Misuse::TooLarge);
        }
        if !ours.is_sendable(session, out, limits) {
            return Err(Misuse::NotSendable);
        }

        let overhead = match params.state {
            None => FIRST_OVERHEAD,
            Some(state) if state.is_short() => FIRST_OVERHEAD + DeliveryState::SHORT_BYTES,
            // The size of such a state is bounded only by the peer's frame size.
            Some(_) => out.max_frame() as usize,
        };
        let fits_one_frame = pieces.len() + overhead <= out.max_frame() as usize;
        if !fits_one_frame
            && out.frames_for(pieces.len(), overhead) > session.peer_window() as usize
        {
            return Err(Misuse::NotSendable);
        }

        let handle = ours.handle;
        let id = session.take_delivery_id();
        ours.use_credit();
        if !params.settled {
            ours.had_unsettled = true;
            session
                .unsettled
                .add_outgoing(id, link, ours.token, params.token);
        }

        let default_tag = id.0.to_be_bytes();
        let mut transfer = Transfer {
            handle,
            delivery_id: Some(id.0),
            delivery_tag: Some(params.tag.unwrap_or(&default_tag)),
            message_format: Some(params.format),
            settled: Some(params.settled),
            state: params.state.copied(),
            resume: params.resume,
            batchable: params.batchable,
            ..Transfer::default()
        };

        loop {
            let sent = session.send_transfer(&mut transfer, &mut pieces, true, usize::MAX, out);
            debug_assert!(sent.is_some(), "the window was counted");
            let has_more_frames = sent == Some(false);
            if !has_more_frames {
                break;
            }
            // Continuation frames may omit the delivery-id, but some receivers read it.
            transfer = Transfer {
                handle,
                delivery_id: Some(id.0),
                ..Transfer::default()
            };
        }
        Ok(id.0)
    }

    /// Begins a delivery whose bytes are passed to [`Self::send_chunk`], for a large message or one
    /// that does not fit the window. It uses its credit now, and gets its delivery-id with its
    /// first frame.
    ///
    /// # Errors
    ///
    /// As [`Self::send`], except for its size.
    pub fn begin_delivery(&mut self, link: LinkId, params: &SendParams<'_>) -> Result<(), Misuse> {
        let (ours, session, out, limits) = self.sending_mut(link)?;
        ours.check_params(params, out.max_frame())?;
        if !ours.may_begin(session, limits) {
            return Err(Misuse::NotSendable);
        }

        let mut state = Vec::new();
        if let Some(given) = params.state {
            given.encode(&mut state);
        }
        ours.use_credit();
        ours.outgoing = Some(Outgoing {
            id: None,
            token: params.token,
            tag: params.tag.map(Tag::new),
            settled: params.settled,
            format: params.format,
            batchable: params.batchable,
            resume: params.resume,
            state,
            size: 0,
            aborted: false,
        });
        Ok(())
    }

    /// Sends as much of `chunk` as the window and the output allow, as part of the link's delivery
    /// in progress. `last` means that no bytes follow the chunk. Pass the unsent rest again when
    /// there is capacity. Full frames use the window best, so prefer chunks that span many frames.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`] (no delivery in progress), [`Misuse::TooLarge`] (the delivery exceeds
    /// the peer's `max-message-size` and must be aborted), and the link errors of [`Self::send`].
    pub fn send_chunk(
        &mut self,
        link: LinkId,
        chunk: Piece<'_>,
        last: bool,
    ) -> Result<Sent, Misuse> {
        let (ours, session, out, limits) = self.sending_mut(link)?;
        let Some(outgoing) = ours.outgoing.as_ref().filter(|outgoing| !outgoing.aborted) else {
            return Err(Misuse::WrongState);
        };
        if ours.peer_max > 0 && outgoing.size + chunk.len() as u64 > ours.peer_max {
            return Err(Misuse::TooLarge);
        }

        let one = [chunk];
        let mut pieces = Pieces::new(&one);
        let len = pieces.len();
        let mut done = false;
        while !done
            && (pieces.len() > 0 || last)
            && out.len() < limits.output_bytes
            && session.peer_window() > 0
        {
            done = ours.send_frame(session, &mut pieces, last, limits, out) == Some(true);
        }

        let consumed = len - pieces.len();
        if done {
            ours.outgoing = None;
            if ours.flow_due {
                self.links.schedule_flow(link);
            }
        } else if let Some(outgoing) = &mut ours.outgoing {
            outgoing.size += consumed as u64;
        }
        Ok(Sent { consumed, done })
    }

    /// Aborts the link's delivery in progress. It counts as settled and gets no outcome. If part of
    /// it has been sent, the peer is notified as soon as the window allows.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`] (no delivery in progress), and the link errors of [`Self::send`].
    pub fn abort_delivery(&mut self, link: LinkId) -> Result<(), Misuse> {
        let session = self.sending(link)?.0.session;
        let ours = self.links.get_mut(link).ok_or(Misuse::NoLink)?;
        let Some(outgoing) = ours.outgoing.as_mut().filter(|outgoing| !outgoing.aborted) else {
            return Err(Misuse::WrongState);
        };

        let Some(delivery) = outgoing.id else {
            // No frame has been sent, so the peer needs no notice.
            ours.outgoing = None;
            ours.credit += 1;
            ours.delivery_count = ours.delivery_count.minus(1);
            return Ok(());
        };

        outgoing.aborted = true;
        let session = self.sessions.get_mut(session).ok_or(Misuse::NoSession)?;
        session.unsettled.remove_outgoing(delivery);
        self.links.send_abort(link, session, &mut self.out);
        Ok(())
    }
}
