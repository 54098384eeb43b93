//! A Core connection: its input, its channels, and its end.

use super::channel::{Channel, UNREPORTED_REFUSAL};
use super::destinations::Destinations;
use super::login::Login;
use super::replies::Reply;
use super::sender::{Grants, append_body};
use super::shared::{Shared, Wait, exception, refusal};
use super::{Stop, refuse};
use bytes::{Buf, BytesMut};
use packhorse_artemis::{
    CONTROL_CHANNEL, Frame, HANDSHAKE, PING_CHANNEL, Packet, SendStart, UNCORRELATED, VERSION,
};
use packhorse_engine::config::Config;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Answer, CloseReason, LinkRef};
use packhorse_model::SortedMap;
use packhorse_session::frontend::{Closing, Frontend, Unwritten};
use packhorse_session::links::{Broker, Event, LARGE_FROM_BYTES};
use packhorse_session::session::{
    KEPT_BYTES, Link, MAX_FIELDS_BYTES, Notice, Output, Pause, Session, SessionOptions, SplitFrame,
    Status, Turn, earliest,
};

/// The limit for a packet before the login. The longest token fits as UTF-16.
const MAX_LOGIN_BYTES: usize = 72 << 10;
/// The size limit for a packet after the login. A large body goes to a spool, and does not count.
const MAX_PACKET_BYTES: usize = LARGE_FROM_BYTES + MAX_FIELDS_BYTES;
/// The socket is not read while this much input waits behind a packet.
const MAX_STALLED_BYTES: usize = 64 << 10;
/// The socket is not read while waiting responses take this much memory.
const MAX_REPLY_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshake,
    Open,
    /// The broker is stopping, and the last responses wait for durability.
    Draining,
    Closed,
}

/// A packet with a large body or chunk, which goes to a spool as it arrives.
struct SplitPacket {
    start: SendStart,
    frame: SplitFrame,
}

/// A connection in Artemis Core.
pub struct Connection {
    pub(super) shared: Shared,
    pub(super) channels: SortedMap<u32, Box<Channel>>,
    pub(super) names: Destinations,
    phase: Phase,
    /// Input that has not run yet: an incomplete packet, or a waiting packet and all input after
    /// it.
    unread: BytesMut,
    /// The large packet that is arriving or waiting. It precedes `unread`.
    split: Option<Box<SplitPacket>>,
    login: Login,
    grants: Grants,
}

/// Returns whether a packet is a whole message, or the last chunk of one.
fn ends_message(packet: &Packet<'_>) -> bool {
    match packet {
        Packet::Send { .. } => true,
        Packet::SendChunk { end, .. } => end.0.is_some(),
        _ => false,
    }
}

/// Returns whether a client repeats the creation of a temporary queue after a reconnect.
fn restores_temporary(packet: &Packet<'_>) -> bool {
    matches!(
        packet,
        Packet::CreateQueue {
            temporary: true,
            responds: false,
            ..
        }
    )
}

impl Connection {
    /// Creates the front end of an accepted connection.
    pub fn new(session: Session, output: Output, seed: u64) -> Connection {
        let is_encrypted = session.is_encrypted();
        Connection {
            shared: Shared::new(session, output, seed),
            channels: SortedMap::new(),
            names: Destinations::default(),
            phase: Phase::Handshake,
            unread: BytesMut::new(),
            split: None,
            login: Login::new(is_encrypted),
            grants: Grants::default(),
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Draining | Phase::Closed)
    }

    /// Runs packets until one is incomplete or must wait. Returns the number of bytes consumed.
    fn run_frames(&mut self, broker: &mut Broker<'_>, input: &[u8]) -> usize {
        let mut used = 0;
        if self.phase == Phase::Handshake && input.starts_with(HANDSHAKE) {
            self.phase = Phase::Open;
            used = HANDSHAKE.len();
        } else if self.phase == Phase::Handshake && !HANDSHAKE.starts_with(input) {
            self.fail(
                broker,
                CloseReason::Failed,
                "the client's first bytes are those of no protocol that this port serves",
            );
        }

        let mut rest = &input[used..];
        while self.phase == Phase::Open && self.shared.wait.is_none() {
            match self.run_next(broker, &mut rest) {
                Ok(true) => {
                    self.shared.is_declared = false;
                    self.shared.drop_opened(broker);
                }
                Ok(false) => break,
                Err(error) => self.fail(
                    broker,
                    CloseReason::Failed,
                    &format!("invalid Core data: {error}"),
                ),
            }
        }

        if self.is_closing() {
            input.len()
        } else {
            input.len() - rest.len()
        }
    }

    /// Advances the next packet. Returns false if it needs more input, or must run again.
    fn run_next(
        &mut self,
        broker: &mut Broker<'_>,
        input: &mut &[u8],
    ) -> Result<bool, packhorse_artemis::Error> {
        if let Some(split) = self.split.take() {
            return self.continue_split(broker, split, input);
        }

        let mut limit = MAX_LOGIN_BYTES;
        if self.shared.session.peer.is_authenticated {
            limit = MAX_PACKET_BYTES;
            // Only the start of a packet tells which limit applies to it.
            if SendStart::is_incomplete(input) {
                return Ok(false);
            }
            if let Some(start) = SendStart::decode(input)
                && start.body_length > LARGE_FROM_BYTES
                && start.fields_length <= MAX_FIELDS_BYTES
            {
                let frame = SplitFrame::new(&input[..SendStart::BYTES], start.body_length);
                *input = &input[SendStart::BYTES..];
                return self.continue_split(broker, Box::new(SplitPacket { start, frame }), input);
            }
        }

        let Some(frame) = Frame::decode(input, limit)? else {
            return Ok(false);
        };
        let has_run = self.run_frame(broker, &frame);
        if has_run {
            *input = &input[frame.size..];
        }
        Ok(has_run)
    }

    /// Spools more of a large packet, and runs the packet once it is complete. Returns whether it
    /// has run. If not, `split` is stored for the next call.
    fn continue_split(
        &mut self,
        broker: &mut Broker<'_>,
        mut split: Box<SplitPacket>,
        input: &mut &[u8],
    ) -> Result<bool, packhorse_artemis::Error> {
        let body = split.frame.push(input);
        let origin = self.shared.session.peer.origin;
        if !split.start.is_chunk {
            append_body(broker, origin, &mut self.shared.split_body, body);
        } else if let Some(channel) = u32::try_from(split.start.channel)
            .ok()
            .and_then(|id| self.channels.get_mut(&id))
        {
            channel.sender.add_chunk(broker, origin, body);
        }

        let mut has_run = false;
        if let Some(bytes) = split.frame.complete()
            && let Some(mut frame) = Frame::decode(bytes, MAX_PACKET_BYTES)?
        {
            frame.size += split.start.body_length;
            has_run = self.run_frame(broker, &frame);
        }

        if has_run {
            self.shared.split_body.clear(broker);
        } else {
            self.split = Some(split);
        }
        Ok(has_run)
    }

    /// Runs a packet. Returns false if it must run again.
    fn run_frame(&mut self, broker: &mut Broker<'_>, frame: &Frame<'_>) -> bool {
        if !matches!(frame.channel, PING_CHANNEL | CONTROL_CHANNEL) {
            let has_run = self.run_session_frame(broker, frame);
            if let Some(why) = self.shared.close_reason.take() {
                self.shared.session.interrupt_transactions(broker);
                self.fail(broker, CloseReason::Stolen, why);
            }
            return has_run;
        }

        let result = match self.shared.failure.take() {
            Some(failure) => Err(failure),
            None => self.run_control(broker, &frame.packet),
        };
        match result {
            Ok(()) => self.login.announce_backup(broker, &mut self.shared),
            Err(Stop::Again) => return false,
            Err(Stop::Failed(code, error)) => {
                self.shared.warn(broker, &error);
                self.shared
                    .write(frame.channel, &exception(code, &error, UNCORRELATED));
            }
        }
        true
    }

    /// As [`Connection::run_frame`], for the channel of a session.
    #[inline]
    fn run_session_frame(&mut self, broker: &mut Broker<'_>, frame: &Frame<'_>) -> bool {
        let Frame {
            channel: id,
            packet,
            size,
        } = frame;
        let failure = self.shared.failure.take();
        let Connection {
            shared,
            names,
            login,
            channels,
            ..
        } = self;
        let Some(channel) = u32::try_from(*id)
            .ok()
            .and_then(|id| channels.get_mut(&id))
            .filter(|channel| !channel.is_closed)
        else {
            let text = format!("there is no session on channel {id}");
            let error = Error::new(ErrorKind::Locked, text);
            if let Some(correlation) = packet.correlation() {
                shared.write(*id, &refusal(&error)(correlation));
            }
            return true;
        };

        let result = match packet {
            _ if let Some(failure) = failure => Err(failure),
            Packet::Metadata { key, value, .. } | Packet::UniqueMetadata { key, value, .. } => {
                shared.is_jms |= key == "jms-session";
                shared.is_resource_adapter |= key == "resource-adapter" && value == "inbound";
                login.announce_backup(broker, shared);

                let is_unique = matches!(packet, Packet::UniqueMetadata { .. });
                login
                    .on_metadata(broker, shared, key, value, is_unique)
                    .map(|()| Reply::DONE)
            }
            &Packet::RequestCredit { bytes, address } => {
                let link = channel
                    .sender
                    .relay
                    .as_ref()
                    .map_or(channel.link, |relay| relay.producer_state().link);
                if channel.may_wait_for_credit() {
                    self.grants
                        .request(broker, shared, names, link, address, bytes);
                } else {
                    shared.write(*id, &Packet::ProducerCredit { bytes, address });
                }
                Ok(Reply::Given)
            }
            _ => channel.run(broker, shared, names, packet),
        };

        let reply = match result {
            Ok(reply) => reply,
            Err(Stop::Again) => return false,
            // An earlier connection of the same client has restored the destination first, and is
            // about to end.
            Err(Stop::Failed(_, error))
                if error.kind == ErrorKind::Locked
                    && restores_temporary(packet)
                    && names.postpone(broker, shared) =>
            {
                return false;
            }
            Err(Stop::Failed(_, error))
                if ends_message(packet)
                    && channel.must_close_for(&error, packet.correlation().is_some()) =>
            {
                let why = format!("{UNREPORTED_REFUSAL}: {}", error.text);
                self.fail(broker, CloseReason::Stolen, &why);
                return true;
            }
            Err(Stop::Failed(code, error)) => {
                channel.on_failure(broker, shared, names, packet, code, &error)
            }
        };

        channel.respond(shared, packet, *size, reply);
        if channel.is_closed && channels.values().all(|channel| channel.is_closed) {
            login.give_up_id(broker, shared);
        }
        true
    }

    fn run_control(&mut self, broker: &mut Broker<'_>, packet: &Packet<'_>) -> Result<(), Stop> {
        let shared = &mut self.shared;
        match *packet {
            Packet::Ping { ttl_ms } => self.login.on_ping(broker, shared, ttl_ms),
            Packet::SubscribeTopology {
                is_server: false,
                version,
            } => self.login.on_subscribe(broker, shared, version),
            Packet::CheckFailover { .. } => {
                shared.write(CONTROL_CHANNEL, &Packet::FailoverChecked { is_ok: true })
            }
            // The broker keeps no sessions to reattach to. After this refusal, the client creates
            // its session and consumers again.
            Packet::Reattach { .. } => {
                shared.has_reconnected = true;
                let packet = Packet::Reattached {
                    last_confirmed: -1,
                    is_ok: false,
                };
                shared.write(CONTROL_CHANNEL, &packet);
            }
            Packet::CreateSession { ref session } => {
                self.login.check(broker, shared, session)?;
                let limit = broker.env().config.max_sessions;
                if self.channels.len() >= limit as usize {
                    let text =
                        format!("a connection may have {limit} sessions (limits.max_sessions)");
                    return refuse(ErrorKind::Limit, text);
                }
                let Some(id) = u32::try_from(session.channel)
                    .ok()
                    .filter(|id| *id > 1 && !self.channels.contains_key(id))
                else {
                    let text = format!("channel {} cannot take a new session", session.channel);
                    return refuse(ErrorKind::Invalid, text);
                };

                let channel = Channel::new(shared.next_link(id)?, session, shared.has_reconnected);
                self.channels.insert(id, Box::new(channel));
                let packet = Packet::SessionCreated {
                    version: session.version.min(VERSION),
                };
                shared.write(CONTROL_CHANNEL, &packet);
            }
            Packet::Disconnect { .. } => {}
            _ => {
                let text = format!(
                    "the Core packet type {} is not supported, nor are Artemis clusters, replication and federation",
                    packet.code()
                );
                return refuse(ErrorKind::NotImplemented, text);
            }
        }
        Ok(())
    }

    /// Closes the connection and logs why. The protocol has no packet that could tell the client.
    pub(super) fn fail(&mut self, broker: &mut Broker<'_>, reason: CloseReason, why: &str) {
        let peer = &self.shared.session.peer;
        let text = format!("Core connection from {} closed: {why}", peer.address);
        broker.log(Level::Warn, peer.origin.connection, text);
        self.shut(broker, reason);
    }

    fn shut(&mut self, broker: &mut Broker<'_>, reason: CloseReason) {
        self.phase = if reason == CloseReason::Shutdown && self.phase != Phase::Closed {
            Phase::Draining
        } else {
            Phase::Closed
        };

        self.shared.wait = None;
        self.shared.drop_opened(broker);
        for channel in self.channels.values_mut() {
            channel.shut(broker, &mut self.shared, &mut self.names, reason);
        }
        self.names.close_all(broker, &mut self.shared, reason);
        self.shared.session.log_out(broker);
    }
}

impl Frontend for Connection {
    fn session_options(config: &Config) -> SessionOptions {
        SessionOptions {
            uses_credit: false,
            handshake_timeout_ms: Some(config.sasl_timeout_ms),
        }
    }

    #[inline]
    fn session(&self) -> &Session {
        &self.shared.session
    }

    #[inline]
    fn session_mut(&mut self) -> &mut Session {
        &mut self.shared.session
    }

    /// Takes new input, if any, and runs packets until one must wait.
    fn receive(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        // No event announces the end of a large message. Clear the wait, so that the waiting packet
        // runs and checks again.
        if self.shared.wait == Some(Wait::Streaming) {
            self.shared.wait = None;
        }

        if self.unread.is_empty() {
            let used = self.run_frames(broker, fresh);
            self.unread.extend_from_slice(&fresh[used..]);
        } else {
            let mut unread = std::mem::take(&mut self.unread);
            unread.extend_from_slice(fresh);
            let used = self.run_frames(broker, &unread);
            unread.advance(used);
            // After a large input, copy the rest into a new buffer, so that the large one is freed.
            self.unread = if used > KEPT_BYTES {
                unread[..].into()
            } else {
                unread
            };
        }

        // After the socket is lost, the packets that have arrived still run. The connection ends
        // when none is left, or when the next one waits for the output, the login or a retry.
        let is_input_finished = matches!(
            self.shared.wait,
            None | Some(Wait::Streaming | Wait::Login | Wait::Until(_))
        );
        if self.shared.session.peer.is_lost && is_input_finished {
            self.shut(broker, CloseReason::Lost);
        }
    }

    fn on_event(&mut self, broker: &mut Broker<'_>, event: Event) {
        let shared = &mut self.shared;
        let names = &mut self.names;
        let was_waiting = shared.wait.is_some();
        match event {
            Event::Link(_, Answer::Confirmed { first, last }) if first >= Grants::FIRST_TAG => {
                for tag in first..=last {
                    self.grants.on_capacity(shared, tag);
                }
            }
            Event::Link(_, Answer::Rejected { tag, error }) if tag >= Grants::FIRST_TAG => {
                shared.session.txns.transmission.on_credit_refused(&error);
                self.grants.on_rejected(shared, tag)
            }
            Event::Link(link, Answer::Ended(error)) if shared.wait == Some(Wait::Open(link)) => {
                shared.failure = Some(error.into());
                shared.wait = None;
            }
            Event::Link(link, answer) if let Some(channel) = self.channels.get_mut(&link.link) => {
                if let Err(why) = channel.handle(broker, shared, names, link, answer) {
                    self.fail(broker, CloseReason::Stolen, why);
                }
            }
            Event::Transaction(answer) => {
                let (_, response) = shared.session.txns.on_txn_answer(broker, answer);
                if let Some((asker, response)) = response
                    && let Some(channel) = self.channels.get_mut(&asker.link.link)
                    && channel.link == asker.link
                {
                    channel
                        .transactor(broker, shared, names)
                        .on_response(asker.tag, response);
                }
            }
            Event::Declared(result) if shared.wait == Some(Wait::Declaration) => {
                shared.is_declared = result.is_ok();
                shared.failure = result.err().map(Stop::from);
                shared.wait = None;
            }
            Event::ProducerOpened { producer, .. } => {
                shared.opened = Some(Link::Producer(producer));
                shared.wait = None;
            }
            Event::ConsumerOpened(consumer) => {
                shared.opened = Some(Link::Consumer(consumer.into()));
                shared.wait = None;
            }
            _ => {}
        }

        if was_waiting {
            self.receive(broker, &[]);
        }
    }

    fn on_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        if self.is_closing() {
            return;
        }

        let shared = &mut self.shared;
        let login = &mut self.login;
        let result = match notice {
            Notice::Login(step) => login.advance(broker, shared, step),
            Notice::ClientIdGranted => Ok(()),
            Notice::ClientIdInUse => login.on_claim_refused(broker, shared, Login::in_use(shared)),
            Notice::ClientIdUnavailable(error) if shared.wait == Some(Wait::ClientId) => {
                login.on_claim_refused(broker, shared, error.into())
            }
            Notice::HeartbeatDue => {
                login.announce_backup(broker, shared);
                let packet = Packet::Ping {
                    ttl_ms: login.ttl_ms().cast_signed(),
                };
                return shared.write(PING_CHANNEL, &packet);
            }
            Notice::Revoked(_) if shared.session.peer.is_relay_stopping => {
                return self.shut(broker, CloseReason::Dismissed);
            }
            Notice::Revoked(error) | Notice::ClientIdUnavailable(error) => {
                return self.fail(broker, CloseReason::Stolen, &error.text);
            }
            Notice::Evicted => {
                return self.fail(
                    broker,
                    CloseReason::Stolen,
                    "a newer connection took over the client id",
                );
            }
            Notice::LoginTimeout => {
                let text = format!(
                    "no session was created within limits.sasl_timeout_ms = {}",
                    broker.env().config.sasl_timeout_ms
                );
                return self.fail(broker, CloseReason::Lost, &text);
            }
            Notice::IdleTimeout => {
                let text = format!("idle timeout: nothing received for {} ms", login.ttl_ms());
                return self.fail(broker, CloseReason::Lost, &text);
            }
        };

        if !matches!(result, Err(Stop::Again)) {
            shared.failure = result.err();
            shared.wait = None;
            self.receive(broker, &[]);
        }
    }

    fn tick(&mut self, broker: &mut Broker<'_>) {
        if let Some(Wait::Until(at_ms)) = self.shared.wait
            && at_ms <= broker.env().mono_ms
        {
            self.shared.wait = None;
            self.receive(broker, &[]);
        }
    }

    fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status {
        let shared = &mut self.shared;
        if shared.output.fill().has_space {
            shared.excess_bytes = 0;
        }
        while shared.output.fill().has_space
            && let Some((channel, id)) = shared.turns.pop_front()
        {
            if let Some(subscriber) = self
                .channels
                .get_mut(&channel)
                .and_then(|channel| channel.consumers.all.get_mut(&id))
            {
                subscriber.awaits_turn = false;
                subscriber.run(broker, shared, &self.names, None);
            }
        }

        let mut buffered_bytes = self.unread.len();
        let mut reply_bytes = 0;
        let mut deadline_ms = None;
        self.channels.retain(|_, channel| {
            channel.consumers.resume(broker, shared, &self.names);
            deadline_ms = earliest(deadline_ms, channel.consumers.deadline_ms());
            buffered_bytes += channel.sender.buffered_bytes();
            reply_bytes += channel.replies.waiting_bytes();
            !channel.is_closed || channel.replies.waiting_bytes() > 0
        });

        let is_input_full = shared.wait.is_some() && self.unread.len() > MAX_STALLED_BYTES;
        let is_stalled = is_input_full || reply_bytes > MAX_REPLY_BYTES;
        let pause = if shared.excess_bytes > broker.env().config.max_output_bytes {
            Some(Pause::Peer)
        } else if is_stalled {
            Some(Pause::Broker)
        } else {
            None
        };

        let limit = 2 * packhorse_content::MAX_WHOLE_BYTES as usize;
        if buffered_bytes > limit && !self.is_closing() {
            let text = format!(
                "unfinished messages must have at most {limit} bytes, got {buffered_bytes}"
            );
            self.fail(broker, CloseReason::Stolen, &text);
        }

        if let Some(Wait::Until(at_ms)) = self.shared.wait {
            deadline_ms = earliest(deadline_ms, Some(at_ms));
        }
        let turn = Turn {
            has_output: !self.shared.output.fill().is_empty,
            pause,
            deadline_ms,
            is_finished: self.phase == Phase::Closed
                || (self.phase == Phase::Draining && reply_bytes == 0),
        };
        self.shared.session.end_turn(broker, turn)
    }

    #[inline]
    fn output(&self) -> Unwritten<'_> {
        Unwritten::Contiguous(self.shared.output.unwritten())
    }

    #[inline]
    fn written(&mut self, _: &mut Broker<'_>, count: usize) -> bool {
        self.shared.output.consume(count)
    }

    fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>) {
        let Closing::Lost(how) = why else {
            return self.shut(broker, CloseReason::Shutdown);
        };
        let peer = &self.shared.session.peer;
        let level = if self.channels.is_empty() {
            Level::Debug
        } else {
            Level::Info
        };
        let text = format!("connection from {} ended: {how}", peer.address);
        broker.log(level, peer.origin.connection, text);
        self.receive(broker, &[]);
    }

    fn is_movable(&self) -> bool {
        self.phase == Phase::Open
            && matches!(self.shared.wait, Some(Wait::Open(_)))
            && self
                .channels
                .values()
                .all(|channel| channel.replies.waiting_bytes() == 0)
    }

    fn on_moved(&mut self, origin: LinkRef) {
        if let Some(Wait::Open(link)) = &mut self.shared.wait {
            link.move_to(origin);
        }
        if let Some(Link::Opening(link)) = &mut self.shared.opened {
            link.move_to(origin);
        }

        for channel in self.channels.values_mut() {
            channel.link.move_to(origin);
            channel.replies.on_moved(origin);
        }
    }

    fn shrink(&mut self) {
        self.shared.output.free_spare();
        self.shared.buffers = Default::default();
        self.shared.content = Vec::new();
        self.shared.split_body.shrink();
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
    }
}
