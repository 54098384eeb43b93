//! Links: the state of one endpoint, and `attach` and `detach` in both directions.
//!
//! `table` has the names, `credit` the flow control, and `transfer` and `sending` the deliveries.

mod credit;
mod sending;
mod table;
mod transfer;

use alloc::format;
use alloc::sync::Arc;

use self::sending::Outgoing;
pub(crate) use self::table::Links;
use self::transfer::Incoming;
use super::connection::Connection;
use super::emit::Emit;
use super::event::Fault;
use super::params::{LinkReply, Misuse};
use super::serial::Serial;
use super::session::Session;
use super::tags::HighestTags;
use super::unsettled::Outcomes;
use super::{LinkId, SessionId};
use crate::codec::{
    Attach, Detach, Error, Flow, Map, ReceiverSettleMode, Role, SenderSettleMode, Source,
};

/// The progress of the `attach` exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkState {
    /// We have sent our `attach` and await the peer's.
    AttachSent,
    /// The peer's `attach` has arrived, and the caller has not answered it yet.
    AttachReceived,
    /// Both sides have sent their `attach`.
    Attached,
}

/// One link endpoint, from the first `attach` to the second `detach`.
#[derive(Debug)]
pub(crate) struct Link {
    id: LinkId,
    token: u64,
    session: SessionId,
    /// Our role.
    role: Role,
    name: Arc<str>,
    state: LinkState,
    handle: u32,
    peer_handle: Option<u32>,
    /// The `closed` flag of our `detach`, once that is sent.
    detach_sent: Option<bool>,
    /// The `closed` flag of the peer's `detach`, once that has arrived.
    detach_seen: Option<bool>,
    /// Whether our `attach` named the peer's terminus. If so, a null terminus in the reply is a
    /// refusal.
    had_terminus: bool,
    /// Whether the peer's `attach` had an unsettled map.
    peer_unsettled: bool,
    /// Receiver: the peer set `incomplete-unsettled`, so it may only resume deliveries until it
    /// attaches again.
    peer_incomplete: bool,
    snd_mode: SenderSettleMode,
    rcv_mode: ReceiverSettleMode,
    /// The peer's `max-message-size`. 0 means no limit.
    peer_max: u64,
    /// Our `max-message-size`. 0 means no limit.
    our_max: u64,
    /// The delivery-count, including advances that the peer has announced by `flow`.
    delivery_count: Serial,
    /// Sender: deliveries that we may send. Negative if the peer has lowered the credit below what
    /// was already sent.
    credit: i64,
    /// Whether a drain is in progress: the peer's if we send, ours if we receive.
    drain: bool,
    /// Receiver: whether a `flow` with `drain` has been sent.
    drain_sent: bool,
    /// Sender: deliveries that could be sent, a hint for the peer.
    available: u32,
    /// Receiver: the delivery-count at which the latest credit ends.
    granted_to: Serial,
    /// Receiver: the highest delivery-count that any credit sent to the peer has allowed.
    limit: Serial,
    flow_due: bool,
    /// Whether the link is listed for the next `flush`.
    dirty: bool,
    /// Whether the link has ever had an unsettled delivery. If not, closing it needs no search of
    /// the session.
    had_unsettled: bool,
    highest_tags: HighestTags,
    incoming: Option<Incoming>,
    outgoing: Option<Outgoing>,
    /// Sender: the source's default and allowed outcomes.
    outcomes: Outcomes,
}

impl Link {
    fn new(id: LinkId, session: SessionId, role: Role, name: Arc<str>, handle: u32) -> Self {
        Self {
            id,
            token: 0,
            session,
            role,
            name,
            state: LinkState::AttachReceived,
            handle,
            peer_handle: None,
            detach_sent: None,
            detach_seen: None,
            had_terminus: false,
            peer_unsettled: false,
            peer_incomplete: false,
            snd_mode: SenderSettleMode::Mixed,
            rcv_mode: ReceiverSettleMode::First,
            peer_max: 0,
            our_max: 0,
            delivery_count: Serial(0),
            credit: 0,
            drain: false,
            drain_sent: false,
            available: 0,
            granted_to: Serial(0),
            limit: Serial(0),
            flow_due: false,
            dirty: false,
            had_unsettled: false,
            highest_tags: HighestTags::default(),
            incoming: None,
            outgoing: None,
            outcomes: Outcomes::default(),
        }
    }

    /// Applies the fields of the peer's `attach`.
    fn peer_attached(&mut self, attach: &Attach<'_>) {
        self.peer_handle = Some(attach.handle);
        self.peer_unsettled = attach.unsettled.is_some();
        self.peer_incomplete = attach.incomplete_unsettled;
        self.peer_max = attach.max_message_size.unwrap_or(0);

        match self.role {
            //= amqp10 2.7.3 (snd-settle-mode belongs to the sender, rcv-settle-mode to the receiver)
            Role::Sender => self.rcv_mode = attach.rcv_settle_mode,
            Role::Receiver => {
                self.snd_mode = attach.snd_settle_mode;
                let count = Serial(attach.initial_delivery_count.unwrap_or(0));
                // Credit may have been issued before the initial delivery-count was known, so it is
                // rebased.
                self.granted_to = count.plus(self.granted_to.since(self.delivery_count));
                self.limit = count.plus(self.limit.since(self.delivery_count));
                self.delivery_count = count;
            }
        }
    }

    fn apply_source(&mut self, source: Option<&Source<'_>>) {
        if self.role == Role::Sender {
            self.outcomes = source.map(Outcomes::of).unwrap_or_default();
        }
    }

    pub(crate) fn outcomes(&self) -> Outcomes {
        self.outcomes
    }

    /// Returns the link's session, unless we have sent our `detach`.
    pub(crate) fn session_until_detach(&self) -> Option<SessionId> {
        if self.detach_sent.is_some() {
            return None;
        }
        Some(self.session)
    }

    /// Neither side has detached and both have attached.
    fn is_live(&self) -> bool {
        self.state == LinkState::Attached
            && self.detach_sent.is_none()
            && self.detach_seen.is_none()
    }

    /// Returns the unused link-credit.
    fn credit_left(&self) -> u32 {
        match self.role {
            Role::Sender => u32::try_from(self.credit.max(0)).unwrap_or(u32::MAX),
            Role::Receiver => {
                u32::try_from(self.granted_to.distance(self.delivery_count)).unwrap_or(0)
            }
        }
    }

    /// Receiver: ends our drain if it has been sent and no credit is left. Returns whether it did.
    fn try_complete_drain(&mut self) -> bool {
        let answered = self.drain && self.drain_sent && self.credit_left() == 0;
        if answered {
            self.drain = false;
            self.drain_sent = false;
        }
        answered
    }

    /// Returns whether a multi-frame delivery is in progress. The link's `flow` must wait for its
    /// end.
    fn is_mid_delivery(&self) -> bool {
        self.incoming.is_some() || self.outgoing.as_ref().is_some_and(Outgoing::begun)
    }

    /// Fills in the link fields of a `flow` that is about to be sent.
    ///
    //= amqp10 2.7.4
    pub(crate) fn describe(&mut self, flow: &mut Flow<'_>) {
        self.flow_due = false;
        flow.handle = Some(self.handle);
        let credit = self.credit_left();
        flow.link_credit = Some(credit);

        match self.role {
            Role::Sender => {
                flow.delivery_count = Some(self.delivery_count.0);
                flow.available = Some(self.available);
                // One client fails on a `flow` that has both `drain` and credit.
                flow.drain = self.drain && credit == 0;
            }
            Role::Receiver => {
                // The delivery-count is unknown before the peer's `attach`, and must then be null
                // (2.7.4).
                let has_peer_attached = self.peer_handle.is_some();
                flow.delivery_count = has_peer_attached.then_some(self.delivery_count.0);
                flow.drain = self.drain;
                self.drain_sent = self.drain;
                if self.granted_to.after(self.limit) {
                    self.limit = self.granted_to;
                }
            }
        }
    }
}

impl Connection {
    /// Returns a link that still accepts commands.
    fn usable_link(&mut self, id: LinkId) -> Result<&mut Link, Misuse> {
        self.check_open()?;
        let link = self.links.get_mut(id).ok_or(Misuse::NoLink)?;
        if link.detach_sent.is_some() {
            Err(Misuse::NoLink)
        } else {
            Ok(link)
        }
    }

    /// Sets the caller's token for a link.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`].
    pub fn set_link_token(&mut self, link: LinkId, token: u64) -> Result<(), Misuse> {
        self.links.get_mut(link).ok_or(Misuse::NoLink)?.token = token;
        Ok(())
    }

    /// The caller's token for a link.
    #[must_use]
    pub fn link_token(&self, link: LinkId) -> Option<u64> {
        self.links.get(link).map(|link| link.token)
    }

    /// The session of a link.
    #[must_use]
    pub fn link_session(&self, link: LinkId) -> Option<SessionId> {
        self.links.get(link).map(|link| link.session)
    }

    /// Returns our role on a link.
    #[must_use]
    pub fn link_role(&self, link: LinkId) -> Option<Role> {
        self.links.get(link).map(|link| link.role)
    }

    /// The name of a link.
    #[must_use]
    pub fn link_name(&self, link: LinkId) -> Option<&str> {
        self.links.get(link).map(|link| &*link.name)
    }

    /// Returns the negotiated settle modes of a link. Each side determines the mode of its own
    /// role.
    #[must_use]
    pub fn settle_modes(&self, link: LinkId) -> Option<(SenderSettleMode, ReceiverSettleMode)> {
        self.links
            .get(link)
            .map(|link| (link.snd_mode, link.rcv_mode))
    }

    /// Returns the peer's `max-message-size` for a link, in bytes. 0 means no limit.
    #[must_use]
    pub fn peer_max_message_size(&self, link: LinkId) -> Option<u64> {
        self.links.get(link).map(|link| link.peer_max)
    }

    /// Returns the unused credit: deliveries that we may send on a sending link, or that the peer
    /// may send on a receiving link.
    #[must_use]
    pub fn credit(&self, link: LinkId) -> u32 {
        self.links.get(link).map_or(0, Link::credit_left)
    }

    /// The delivery-count of a link.
    #[must_use]
    pub fn delivery_count(&self, link: LinkId) -> Option<u32> {
        self.links.get(link).map(|link| link.delivery_count.0)
    }

    /// Returns whether a drain is in progress: the peer's on a sending link, until `drained`, or
    /// ours on a receiving link.
    #[must_use]
    pub fn draining(&self, link: LinkId) -> bool {
        self.links.get(link).is_some_and(|link| link.drain)
    }

    /// Attaches a link. `attach` has its name, role, termini, settle modes and other fields. The
    /// engine sets the handle and, for a sender, an `initial-delivery-count` of 0. The peer's reply
    /// arrives as [`super::Event::Attach`]. A receiving link may be granted credit at once. `token`
    /// is the caller's token for the link.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::NoSession`], [`Misuse::NameInUse`], [`Misuse::Full`],
    /// [`Misuse::FrameTooSmall`].
    pub fn attach(
        &mut self,
        session: SessionId,
        attach: &Attach<'_>,
        token: u64,
    ) -> Result<LinkId, Misuse> {
        self.check_open()?;
        let owner = self
            .sessions
            .get_mut(session)
            .filter(|session| !session.is_ending())
            .ok_or(Misuse::NoSession)?;
        if self.links.by_name(attach.role, attach.name).is_some() {
            return Err(Misuse::NameInUse);
        }

        let link = self
            .links
            .insert(owner, attach.role, attach.name, &self.settings.limits)
            .ok_or(Misuse::Full)?;
        link.token = token;
        link.state = LinkState::AttachSent;
        link.had_terminus = match attach.role {
            Role::Sender => attach.target.is_some(),
            Role::Receiver => attach.source.is_some(),
        };
        link.snd_mode = attach.snd_settle_mode;
        link.rcv_mode = attach.rcv_settle_mode;
        link.our_max = attach.max_message_size.unwrap_or(0);
        link.apply_source(attach.source.as_ref());

        let id = link.id;
        let initial_delivery_count = (attach.role == Role::Sender).then_some(0);
        let ours = Attach {
            handle: link.handle,
            initial_delivery_count,
            ..*attach
        };
        self.send_attach(session, &ours)?;
        Ok(id)
    }

    /// Writes an `attach`, or ends the session if the frame exceeds the peer's `max-frame-size`.
    ///
    //= amqp10 2.8.17
    fn send_attach(&mut self, session: SessionId, attach: &Attach<'_>) -> Result<(), Misuse> {
        if let Some(session) = self.sessions.get(session)
            && self
                .out
                .try_frame(session.channel(), |out| attach.encode(out))
        {
            return Ok(());
        }

        let text = format!(
            "an outgoing frame exceeds the max-frame-size of {}",
            self.out.max_frame()
        );
        let failed = self.fail_session(
            session,
            Fault::new("amqp:session:frame-size-too-small", text),
        );
        self.pending.extend(failed);
        Err(Misuse::FrameTooSmall)
    }

    /// Accepts the link of an [`super::Event::Attach`]. For a receiving link, call `grant` next.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`], [`Misuse::WrongState`] (accepted or refused already, or the peer has
    /// detached meanwhile), [`Misuse::FrameTooSmall`].
    pub fn accept_link(&mut self, link: LinkId, reply: &LinkReply<'_>) -> Result<(), Misuse> {
        let ours = self.usable_link(link)?;
        if ours.state != LinkState::AttachReceived || ours.detach_seen.is_some() {
            return Err(Misuse::WrongState);
        }

        ours.state = LinkState::Attached;
        ours.snd_mode = reply.snd_settle_mode.unwrap_or(ours.snd_mode);
        ours.rcv_mode = reply.rcv_settle_mode.unwrap_or(ours.rcv_mode);
        ours.our_max = reply.max_message_size;
        ours.apply_source(reply.source.as_ref());

        let name = Arc::clone(&ours.name);
        let session = ours.session;
        let attach = Attach {
            name: &name,
            handle: ours.handle,
            role: ours.role,
            snd_settle_mode: ours.snd_mode,
            rcv_settle_mode: ours.rcv_mode,
            source: reply.source,
            target: reply.target,
            //= amqp10 2.6.13 (we keep no unsettled state, so the map is empty)
            unsettled: (reply.empty_unsettled && ours.peer_unsettled).then(Map::default),
            incomplete_unsettled: false,
            initial_delivery_count: (ours.role == Role::Sender).then_some(0),
            max_message_size: Some(reply.max_message_size).filter(|size| *size > 0),
            offered_capabilities: reply.offered_capabilities,
            desired_capabilities: reply.desired_capabilities,
            properties: reply.properties,
        };
        self.send_attach(session, &attach)
    }

    /// Refuses the link of an [`super::Event::Attach`] by sending an `attach` without our terminus,
    /// followed by a closing `detach` with the error. Whatever the peer has sent on the link
    /// meanwhile is discarded.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`], [`Misuse::WrongState`] (accepted or refused already).
    ///
    //= amqp10 2.6.3
    pub fn refuse_link(&mut self, link: LinkId, error: &Error<'_>) -> Result<(), Misuse> {
        if self.usable_link(link)?.state != LinkState::AttachReceived {
            return Err(Misuse::WrongState);
        }
        self.send_detach(link, true, Some(error));
        Ok(())
    }

    /// Detaches a link, or answers the peer's `detach`, which needs the same `closed`. Pending
    /// dispositions are sent first. With `closed` the terminus ends too; otherwise the link is only
    /// suspended. An incomplete outgoing delivery counts as aborted, and further frames from the
    /// peer on this link are discarded.
    ///
    /// The id accepts no more commands. With `closed`, the link's deliveries are forgotten.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`].
    ///
    //= amqp10 2.6.6
    pub fn detach(
        &mut self,
        link: LinkId,
        closed: bool,
        error: Option<&Error<'_>>,
    ) -> Result<(), Misuse> {
        self.usable_link(link)?;
        self.send_detach(link, closed, error);
        Ok(())
    }

    /// Closes a link with `amqp:link:stolen`, because the same container has attached another link
    /// with its name.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`].
    ///
    //= amqp10 2.6.1
    pub fn steal(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.detach(link, true, Some(&STOLEN))
    }

    /// Writes our `detach`, and forgets the link's incomplete deliveries. If the peer's `attach` is
    /// unanswered, an `attach` without termini goes first, which makes this a refusal.
    fn send_detach(&mut self, id: LinkId, closed: bool, error: Option<&Error<'_>>) {
        let Some(link) = self.links.get_mut(id) else {
            return;
        };
        let session = link.session;
        let handle = link.handle;
        let role = link.role;

        if link.state == LinkState::AttachReceived {
            // Even a refusal must state the sender's initial delivery-count (2.7.3).
            let name = Arc::clone(&link.name);
            link.state = LinkState::Attached;
            let attach = Attach {
                name: &name,
                handle,
                role,
                snd_settle_mode: link.snd_mode,
                rcv_settle_mode: link.rcv_mode,
                initial_delivery_count: (role == Role::Sender).then_some(0),
                ..Attach::default()
            };
            if self.send_attach(session, &attach).is_err() {
                return;
            }
        }

        let (Some(link), Some(session)) = (self.links.get_mut(id), self.sessions.get_mut(session))
        else {
            return;
        };

        // No disposition may follow our `detach`.
        session.flush_dispositions(&self.settings.limits, &mut self.out);
        link.detach_sent = Some(closed);

        if let Some(partial) = link.incoming.take() {
            session.unsettled.remove_incoming(partial.id);
        }
        if let Some(partial) = link.outgoing.take().and_then(|partial| partial.id) {
            session.unsettled.remove_outgoing(partial);
        }
        if closed && link.had_unsettled {
            session.unsettled.remove_link(id);
        }

        self.out
            .frame_with_error(session.channel(), error, |error, out| {
                Detach {
                    handle,
                    closed,
                    error,
                }
                .encode(out)
            });

        if link.detach_seen.is_some() {
            self.links.remove(id, session);
        } else if link.state != LinkState::AttachSent {
            // A link whose `attach` is unanswered keeps its name instead, because the answer is
            // matched by name.
            self.links.release_name(id);
        }
    }

    /// Detaches a link because of a protocol violation by the peer.
    pub(crate) fn fail_link(&mut self, id: LinkId, fault: Fault) -> Option<Emit> {
        let token = self
            .links
            .get(id)
            .filter(|link| link.detach_sent.is_none())?
            .token;

        let error = Error {
            condition: fault.condition,
            description: Some(&fault.sentence),
            info: None,
        };
        self.send_detach(id, true, Some(&error));
        Some(Emit::LinkFailed {
            link: id,
            token,
            fault,
        })
    }

    /// Forgets the deliveries of a link that was detached without being closed. Until this call,
    /// the peer's dispositions for them are still reported. The deliveries of a closed link are
    /// forgotten automatically.
    pub fn forget_deliveries(&mut self, session: SessionId, link: LinkId) {
        if let Some(session) = self.sessions.get_mut(session) {
            session.unsettled.remove_link(link);
        }
    }

    /// Handles the peer's `attach`, which either answers ours or asks for a new link. A new link
    /// steals the name from an older one.
    //= amqp10 2.6.3, 2.7.3
    pub(crate) fn on_attach(
        &mut self,
        channel: u16,
        attach: &Attach<'_>,
    ) -> Result<Option<Emit>, Fault> {
        let Some(owner) = self
            .sessions
            .recipient(channel, "attach", &self.settings.limits)?
        else {
            return Ok(None);
        };
        let session = owner.id();
        let handle = attach.handle;

        check_handle(owner, handle, self.settings.limits.handle_max)?;

        let role = match attach.role {
            Role::Sender => Role::Receiver,
            Role::Receiver => Role::Sender,
        };
        let same_name = self.links.by_name(role, attach.name);
        let awaits_answer =
            |link: &Link| link.state == LinkState::AttachSent && link.session == session;
        if let Some(id) = same_name
            && self.links.get(id).is_some_and(awaits_answer)
        {
            owner.peer_handles.insert(handle, id);
            return Ok(self.on_answer(id, attach));
        }
        if let Some(old) = same_name {
            self.send_detach(old, true, Some(&STOLEN));
            self.links.release_name(old);
        }

        Ok(self.on_new_link(session, role, attach, same_name))
    }

    /// Adds the link that the peer asks for, in which we have `role`. `stolen` is the link that had
    /// its name.
    fn on_new_link(
        &mut self,
        session: SessionId,
        role: Role,
        attach: &Attach<'_>,
        stolen: Option<LinkId>,
    ) -> Option<Emit> {
        let owner = self.sessions.get_mut(session)?;
        let Some(link) = self
            .links
            .insert(owner, role, attach.name, &self.settings.limits)
        else {
            let text = format!(
                "the connection has reached its limit of {} links",
                self.links.len()
            );
            return self.fail_session(session, Fault::new("amqp:resource-limit-exceeded", text));
        };

        let id = link.id;
        owner.peer_handles.insert(attach.handle, id);
        link.snd_mode = attach.snd_settle_mode;
        link.rcv_mode = attach.rcv_settle_mode;
        link.peer_attached(attach);

        if self.refuse_if_invalid(id, attach) {
            return None;
        }

        Some(Emit::Attach {
            session,
            link: id,
            token: 0,
            role,
            answer: false,
            refused: false,
            stolen,
        })
    }

    /// Refuses a new link whose `attach` is invalid, without an event for the caller. Returns
    /// whether it did.
    fn refuse_if_invalid(&mut self, id: LinkId, attach: &Attach<'_>) -> bool {
        if attach.role == Role::Sender && attach.initial_delivery_count.is_none() {
            self.fail_link(id, missing_delivery_count(attach.name));
            return true;
        }

        let len = attach.name.len();
        let limit = self.settings.limits.link_name_bytes;
        if len <= limit {
            return false;
        }

        let text = format!("link name must be at most {limit} bytes, got {len}");
        self.fail_link(id, Fault::new("amqp:resource-limit-exceeded", text));
        if let Some(link) = self.links.get_mut(id) {
            // The link keeps its slot until the peer detaches, but the oversized name is freed now.
            link.name = Arc::from("");
        }
        true
    }

    /// Handles the peer's reply to our `attach`.
    fn on_answer(&mut self, id: LinkId, attach: &Attach<'_>) -> Option<Emit> {
        let link = self.links.get_mut(id)?;
        link.state = LinkState::Attached;
        link.peer_attached(attach);

        let session = link.session;
        let token = link.token;
        let role = link.role;
        let refused = link.had_terminus
            && match role {
                Role::Sender => attach.target.is_none(),
                Role::Receiver => attach.source.is_none(),
            };
        let has_early_credit = role == Role::Receiver && link.granted_to != link.delivery_count;
        if has_early_credit {
            // Credit that was issued before the delivery-count was known is restated with that
            // count.
            link.flow_due = true;
        }

        let due = link.flow_due;
        if link.detach_sent.is_some() {
            self.links.release_name(id);
            return None;
        }
        if role == Role::Receiver && attach.initial_delivery_count.is_none() && !refused {
            return self.fail_link(id, missing_delivery_count(attach.name));
        }
        if due && !refused {
            self.links.schedule_flow(id);
        }

        Some(Emit::Attach {
            session,
            link: id,
            token,
            role,
            answer: true,
            refused,
            stolen: None,
        })
    }

    //= amqp10 2.6.6, 2.7.7
    pub(crate) fn on_detach(
        &mut self,
        channel: u16,
        detach: &Detach<'_>,
    ) -> Result<Option<Emit>, Fault> {
        let Some(session) = self
            .sessions
            .recipient(channel, "detach", &self.settings.limits)?
        else {
            return Ok(None);
        };
        let session_id = session.id();
        let id = match session.link_on(detach.handle, "detach") {
            Ok(id) => id,
            Err(fault) => return Ok(self.fail_session(session_id, fault)),
        };
        let Some(link) = self.links.get_mut(id) else {
            return Ok(None);
        };

        link.detach_seen = Some(detach.closed);
        let token = link.token;
        let answered = link.detach_sent.is_some();
        let midway = link.incoming.is_some();

        //= amqp10 2.6.2 (the peer may use its handle again before we answer)
        session.peer_handles.remove(detach.handle);
        if let Some(partial) = link.incoming.take() {
            // A `detach` aborts an incomplete delivery.
            session.unsettled.remove_incoming(partial.id);
        }

        if answered {
            self.links.remove(id, session);
        } else {
            self.links.release_name(id);
        }
        Ok(Some(Emit::Detached {
            link: id,
            token,
            answered,
            midway,
        }))
    }
}

const STOLEN: Error<'static> = Error {
    condition: "amqp:link:stolen",
    description: Some("the same container attached another link with this name"),
    info: None,
};

/// Checks that the peer may attach a link on this handle.
fn check_handle(session: &Session, handle: u32, handle_max: u32) -> Result<(), Fault> {
    if handle > handle_max {
        return Err(Fault::framing(format!(
            "attach on handle {handle} exceeds the handle-max of {handle_max}"
        )));
    }
    if session.peer_handles.get(handle).is_some() {
        return Err(Fault::new(
            "amqp:session:handle-in-use",
            format!("attach on handle {handle}, which is already in use"),
        ));
    }
    Ok(())
}

fn missing_delivery_count(link_name: &str) -> Fault {
    Fault::invalid(format!(
        "attach of sender \"{}\" must set initial-delivery-count",
        clip_name(link_name)
    ))
}

/// Shortens a peer's link name for an error description.
fn clip_name(name: &str) -> &str {
    name.char_indices()
        .nth(64)
        .map_or(name, |(end, _)| &name[..end])
}
