//! A connection: its input, its channels, and its end.

use super::channel::{Channel, State};
use super::login::{Login, greet};
use super::shared::{Shared, Wait};
use super::{
    CHANNEL_ERROR, COMMAND_INVALID, CONNECTION_FORCED, Code, FRAME_ERROR, NOT_ALLOWED,
    NOT_IMPLEMENTED, RESOURCE_ERROR, SYNTAX_ERROR, Stop, UNEXPECTED_FRAME, channel_of, refuse,
};
use bytes::{Buf, BytesMut};
use packhorse_amqp091::{Frame, Method, PROTOCOL_HEADER};
use packhorse_engine::command::ClientKind;
use packhorse_engine::config::Config;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Answer, CloseReason};
use packhorse_model::SortedMap;
use packhorse_session::frontend::{Closing, Frontend, Inspect, Report, Unwritten};
use packhorse_session::links::{Broker, Event};
use packhorse_session::session::{
    Link, LoginStep, Notice, Output, Part, Pause, Session, SessionOptions, Status, Turn,
};

/// The limit for a frame before the login. The longest token fits.
const MAX_LOGIN_BYTES: usize = 40 << 10;
/// The socket is not read while this much input waits behind a frame.
const MAX_STALLED_BYTES: usize = 256 << 10;
/// How long the client has to answer the broker's `connection.close`.
const CLOSE_TIMEOUT_MS: u64 = 1_000;
/// The class id and method id to report in a close that no method has caused.
const NO_METHOD: (u16, u16) = (0, 0);
/// The class id and method id of `connection.update-secret`.
const UPDATE_SECRET: (u16, u16) = (10, 70);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Header,
    Handshake,
    Open,
    /// The broker has sent `connection.close`, and waits for `close-ok` until this monotonic time.
    Closing(u64),
    Closed,
}

/// A connection in AMQP 0-9-1.
pub struct Connection {
    pub(super) shared: Shared,
    channels: SortedMap<u16, Box<Channel>>,
    phase: Phase,
    /// Input that has not run yet: an incomplete frame, or a waiting frame and all input after it.
    unread: BytesMut,
    login: Login,
    is_blocked: bool,
}

impl Connection {
    /// Creates the front end of an accepted connection.
    pub fn new(session: Session, output: Output) -> Connection {
        Connection {
            shared: Shared::new(session, output),
            channels: SortedMap::new(),
            phase: Phase::Header,
            unread: BytesMut::new(),
            login: Login::default(),
            is_blocked: false,
        }
    }

    /// Returns whether the client waits for the confirm of a send or a commit that has begun.
    pub fn owes_confirms(&self) -> bool {
        let mut open = self
            .channels
            .values()
            .filter(|channel| channel.state == State::Open);
        matches!(
            self.shared.wait,
            Some(Wait::Backlog(_) | Wait::Transaction(_))
        ) || open.any(|channel| channel.publisher.owes_confirms())
    }

    fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing(_) | Phase::Closed)
    }

    /// Begins the handshake. A client of another version gets the supported header and is closed.
    fn on_protocol_header(&mut self, broker: &mut Broker<'_>, header: &[u8]) {
        if header == PROTOCOL_HEADER {
            self.phase = Phase::Handshake;
            greet(broker, &mut self.shared);
        } else {
            self.phase = Phase::Closed;
            self.shared.output.next_frame().extend(PROTOCOL_HEADER);
        }
    }

    /// Runs frames until one is incomplete or must wait. Returns the rest of the input, which the
    /// caller must keep.
    fn run_frames<'i>(&mut self, broker: &mut Broker<'_>, mut input: &'i [u8]) -> &'i [u8] {
        if self.phase == Phase::Header {
            let Some(header) = input.split_off(..PROTOCOL_HEADER.len()) else {
                return input;
            };
            self.on_protocol_header(broker, header);
        }

        while self.phase != Phase::Closed && self.shared.wait.is_none() {
            let mut rest = input;
            let limit = if self.shared.session.peer.is_authenticated {
                self.shared.frame_bytes
            } else {
                MAX_LOGIN_BYTES
            };
            match Frame::decode(&mut rest, limit) {
                Ok(None) => break,
                Ok(Some((id, frame))) => match self.run_frame(broker, id, &frame) {
                    Ok(()) => {}
                    Err(Stop::Again) => break,
                    Err(Stop::Failed(code, text)) => {
                        let method = if let Frame::Method(method) = frame {
                            method.id()
                        } else {
                            // Header and body frames belong to a `basic.publish`.
                            super::publisher::PUBLISH
                        };
                        self.raise(broker, id, code, &text, method);
                    }
                },
                Err(error) => {
                    let code = [SYNTAX_ERROR, UNEXPECTED_FRAME, NOT_IMPLEMENTED]
                        .into_iter()
                        .find(|code| code.0 == error.reply_code());
                    self.fail(
                        broker,
                        code.unwrap_or(FRAME_ERROR),
                        &error.to_string(),
                        NO_METHOD,
                    );
                    return &[];
                }
            }

            input = rest;
            self.shared.finish_frame(broker);
            if self.login.postponed.is_some() {
                self.apply_postponed_login(broker);
            }
        }

        if self.phase == Phase::Closed {
            &[]
        } else {
            input
        }
    }

    /// Runs a frame of the channel `id`. Channel 0 is the connection itself.
    fn run_frame(
        &mut self,
        broker: &mut Broker<'_>,
        id: u16,
        frame: &Frame<'_>,
    ) -> Result<(), Stop> {
        let failure = self.shared.failure.take();
        let shared = &mut self.shared;

        match (self.phase, id, frame) {
            (Phase::Open, 1.., _) if let Some(channel) = self.channels.get_mut(&id) => {
                channel.run(broker, shared, frame, failure)?;
                if channel.state == State::Closed {
                    self.channels.remove(&id);
                }
            }

            (_, 0, Frame::Heartbeat)
            | (Phase::Open, 1.., Frame::Method(Method::ChannelCloseOk)) => {}

            // The close handshake. A closing connection ignores all other frames.
            (Phase::Closing(_), 0, Frame::Method(Method::CloseOk)) => self.phase = Phase::Closed,
            (_, 0, Frame::Method(Method::Close { .. })) => {
                if self.phase == Phase::Open {
                    self.wind_down(broker)?;
                }
                self.shared.write(0, Method::CloseOk);
                self.shut(broker, CloseReason::Clean);
            }
            (Phase::Closing(_), ..) => {}

            _ if let Some(failure) = failure => return Err(failure),
            (Phase::Handshake, 0, Frame::Method(method)) => {
                let is_open = self.login.run(broker, shared, *method)?;
                if is_open {
                    self.phase = Phase::Open;
                }
            }

            (Phase::Open, 0, Frame::Method(Method::UpdateSecret { secret, .. })) => {
                self.login.update_secret(broker, shared, secret)?;
            }

            (Phase::Open, 1.., Frame::Method(Method::ChannelOpen)) => {
                let limit = self.login.max_channel;
                if id > limit {
                    let text = format!(
                        "a channel number must be at most {limit} (channel_max, from limits.max_sessions), got {id}"
                    );
                    return refuse(NOT_ALLOWED, text);
                }

                // As in RabbitMQ, exceeding the user's limit closes the connection.
                let permit = shared
                    .session
                    .admit_channel(broker)
                    .or_else(|error| refuse(NOT_ALLOWED, error.text))?;
                let channel = Channel::new(id, shared.next_link(id)?, permit);
                self.channels.insert(id, Box::new(channel));
                shared.write(id, Method::ChannelOpenOk);
            }

            (Phase::Open, 1.., _) => return refuse(CHANNEL_ERROR, "expected 'channel.open'"),
            _ => {
                let text = format!("the frame is out of place on channel {id}");
                return refuse(COMMAND_INVALID, text);
            }
        }

        Ok(())
    }

    /// Waits until the client's work is durable, and its exclusive queues are gone.
    fn wind_down(&mut self, broker: &mut Broker<'_>) -> Result<(), Stop> {
        let shared = &mut self.shared;
        if shared.streaming.is_some() {
            return shared.retry_after(Wait::Streaming);
        }
        for channel in self.channels.values_mut() {
            channel.shut(broker, shared, CloseReason::Clean);
        }
        shared.await_cancellations(broker)?;
        match shared.release_queues(broker, CloseReason::Clean) {
            0 => Ok(()),
            answers => shared.retry_after(Wait::Answers(answers)),
        }
    }

    /// Reports an error. A code from 400 to 499 closes the channel `id`, and any other code closes
    /// the connection.
    #[cold]
    fn raise(
        &mut self,
        broker: &mut Broker<'_>,
        id: u16,
        (code, name): Code,
        why: &str,
        (class, method): (u16, u16),
    ) {
        let channel = match self.channels.get_mut(&id) {
            Some(channel) if (400..500).contains(&code) => channel,
            _ => return self.fail(broker, (code, name), why, (class, method)),
        };

        channel.shut(broker, &mut self.shared, CloseReason::Stolen);

        self.shared
            .warn(broker, &Error::new(ErrorKind::Invalid, why));
        let method = Method::ChannelClose {
            code,
            text: &format!("{name} - {why}"),
            class,
            method,
        };
        self.shared.write(id, method);
    }

    /// Closes a channel for a cause other than one of its frames.
    fn end_channel(&mut self, broker: &mut Broker<'_>, id: u16, reason: CloseReason, why: &str) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.shut(broker, &mut self.shared, reason);
        }
        self.raise(broker, id, super::PRECONDITION_FAILED, why, NO_METHOD);
    }

    /// Closes the connection with an error, and waits briefly for the client's answer.
    #[cold]
    fn fail(
        &mut self,
        broker: &mut Broker<'_>,
        (code, name): Code,
        why: &str,
        (class, method): (u16, u16),
    ) {
        if self.is_closing() {
            return;
        }

        let peer = &self.shared.session.peer;
        broker.log(
            Level::Warn,
            peer.origin.connection,
            format!("AMQP 0-9-1 connection from {} closed: {why}", peer.address),
        );

        let is_dismissed = code == CONNECTION_FORCED.0 || (class, method) == UPDATE_SECRET;
        let reason = if is_dismissed {
            CloseReason::Dismissed
        } else {
            CloseReason::Stolen
        };
        self.shut(broker, reason);

        let method = Method::Close {
            code,
            text: &format!("{name} - {why}"),
            class,
            method,
        };
        self.shared.write(0, method);
        if !self.shared.session.peer.is_lost {
            self.phase = Phase::Closing(broker.env().mono_ms + CLOSE_TIMEOUT_MS);
        }
    }

    /// Closes all channels, and releases what the connection holds in the broker.
    fn shut(&mut self, broker: &mut Broker<'_>, reason: CloseReason) {
        self.phase = Phase::Closed;
        self.shared.wait = None;
        self.shared.finish_frame(broker);
        for mut channel in std::mem::take(&mut self.channels).into_values() {
            channel.shut(broker, &mut self.shared, reason);
        }

        // After a shutdown, the next start deletes the exclusive queues.
        if reason != CloseReason::Shutdown {
            self.shared.release_queues(broker, reason);
        }
        self.shared.session.log_out(broker);
    }

    #[cold]
    fn apply_postponed_login(&mut self, broker: &mut Broker<'_>) {
        if let Some(user) = self.login.postponed.take()
            && !self.is_closing()
        {
            self.on_secret_checked(broker, Ok(LoginStep::Accepted(*user, None)));
        }
    }

    fn on_secret_checked(&mut self, broker: &mut Broker<'_>, step: Result<LoginStep, Error>) {
        let result = self.login.advance_renewal(broker, &mut self.shared, step);
        if let Err(Stop::Failed(code, text)) = result {
            self.fail(broker, code, &text, UPDATE_SECRET);
        }

        for channel in self.channels.values_mut() {
            if let Some(relay) = &mut channel.publisher.relay {
                relay.set_user(&self.shared.session.peer.user);
            }
        }
    }

    /// Continues the large message that is being sent, if any. Then lets the waiting links write,
    /// for as long as the output is free.
    fn take_turns(&mut self, broker: &mut Broker<'_>) {
        let mut streaming = self.shared.streaming;
        let shared = &mut self.shared;
        // A link may queue up again, so the loop is bounded: one round for each waiting link, and
        // one for the large message.
        for _ in 0..=shared.turns.len() {
            let may_write = shared.output.fill().is_ready && shared.streaming.is_none();
            let mut next = streaming.take();
            if next.is_none() && may_write {
                next = shared.turns.pop_front();
            }
            let Some(link) = next else {
                break;
            };
            if let Some(channel) = self.channels.get_mut(&channel_of(link)) {
                channel.take_turn(broker, shared, link);
            }
        }
    }

    /// Closes the channels whose consumers have exceeded their `x-consumer-timeout`.
    fn close_late_channels(&mut self, broker: &mut Broker<'_>, now_ms: u64) {
        let mut late = Vec::new();
        for (id, channel) in self.channels.iter_mut() {
            if let Some(timeout_ms) = channel
                .consumers
                .find_late(broker, &mut self.shared, now_ms)
            {
                late.push((*id, timeout_ms));
            }
        }

        for (id, ms) in late {
            let text = format!(
                "delivery acknowledgement on channel {id} timed out: x-consumer-timeout is {ms} ms"
            );
            self.end_channel(broker, id, CloseReason::Failed, &text);
        }
    }

    /// Closes the connection if partly received messages take too much memory, or if a partly sent
    /// message can no longer be completed.
    #[inline]
    fn check_unfinished_messages(&mut self, broker: &mut Broker<'_>) {
        let buffered_bytes: usize = self
            .channels
            .values()
            .map(|channel| channel.publisher.buffered_bytes())
            .sum();
        let limit = packhorse_content::MAX_WHOLE_BYTES as usize;

        if buffered_bytes > limit {
            let text = format!(
                "unfinished messages must have at most {limit} bytes, got {buffered_bytes}"
            );
            self.fail(broker, RESOURCE_ERROR, &text, NO_METHOD);
        } else if self.shared.output.fill().is_mid_frame && self.shared.streaming.is_none() {
            let text = "the large message that was being sent is damaged or gone";
            self.fail(broker, CONNECTION_FORCED, text, NO_METHOD);
        }
    }

    /// Tells a client that has asked for it when its publishing becomes blocked or unblocked.
    fn report_blocked(&mut self, broker: &Broker<'_>) {
        if !self.login.wants_blocked || self.phase != Phase::Open {
            return;
        }

        let is_blocked = broker.blocks_connection(self.shared.session.peer.origin.connection);
        if is_blocked != self.is_blocked {
            self.is_blocked = is_blocked;
            let method = if is_blocked {
                Method::Blocked {
                    reason: "a queue or the disk is full",
                }
            } else {
                Method::Unblocked
            };
            self.shared.write(0, method);
        }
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

    /// Takes new input, if any, and runs frames until one must wait.
    fn receive(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        // No event announces the end of a large message. Clear the wait, so that the waiting frame
        // runs and checks again.
        if self.shared.wait == Some(Wait::Streaming) {
            self.shared.wait = None;
        }
        if self.shared.wait == Some(Wait::Space) && !broker.is_disk_full() {
            self.shared.wait = None;
        }

        if self.unread.is_empty() {
            let rest = self.run_frames(broker, fresh);
            self.unread.extend_from_slice(rest);
        } else {
            let mut unread = std::mem::take(&mut self.unread);
            unread.extend_from_slice(fresh);
            let left = self.run_frames(broker, &unread).len();
            unread.advance(unread.len() - left);
            self.unread = unread;
        }

        // After the socket is lost, the frames that have arrived still run. The connection ends
        // when none is left, or when the next one waits for the output, for disk space or for the login.
        let is_input_finished = matches!(
            self.shared.wait,
            None | Some(Wait::Streaming | Wait::Return(_) | Wait::Space | Wait::Login)
        );
        if self.shared.session.peer.is_lost && is_input_finished {
            self.shut(broker, CloseReason::Lost);
        }
    }

    fn on_event(&mut self, broker: &mut Broker<'_>, event: Event) {
        let was_waiting = self.shared.wait.is_some();
        let shared = &mut self.shared;
        match event {
            Event::Declared(..) | Event::Link(_, Answer::Settled { .. })
                if let Some(Wait::Answers(count)) = shared.wait =>
            {
                shared.wait = if count > 1 {
                    Some(Wait::Answers(count - 1))
                } else {
                    None
                };
                if let Event::Declared(result) = event {
                    shared.queue_stats = None;
                    match *result {
                        Ok(queue_stats) => shared.queue_stats = Some(queue_stats),
                        Err(error) if error.kind == ErrorKind::DiskFull => {
                            shared.await_space(broker)
                        }
                        Err(error)
                            if self.phase == Phase::Open || error.kind == ErrorKind::NotJoined =>
                        {
                            shared.failure = Some(error.into())
                        }
                        // During the handshake, the declaration enters the virtual host.
                        Err(error) => shared.failure = Some(Stop::Failed(NOT_ALLOWED, error.text)),
                    }
                }
            }
            Event::Link(link, Answer::Ended(error)) if link == shared.session.peer.origin => {
                self.fail(broker, CONNECTION_FORCED, &error.text, NO_METHOD)
            }
            Event::Link(link, Answer::Ended(error)) if shared.wait == Some(Wait::Open(link)) => {
                shared.failure = Some(error.into());
                shared.wait = None;
            }
            Event::Link(link, answer)
                if let Some(channel) = self.channels.get_mut(&channel_of(link)) =>
            {
                if let Err(Stop::Failed(code, text)) = channel.handle(broker, shared, link, answer)
                {
                    self.raise(broker, channel_of(link), code, &text, NO_METHOD);
                }
            }
            Event::Transaction(answer) => {
                let (_, response) = shared.session.txns.on_txn_answer(broker, answer);
                if let Some((asker, response)) = response
                    && let Some(channel) = self.channels.get_mut(&channel_of(asker.link))
                    && channel.link == asker.link
                    && let Err(Stop::Failed(code, text)) =
                        channel.on_txn_response(broker, shared, asker.tag, response)
                {
                    self.raise(
                        broker,
                        channel_of(asker.link),
                        code,
                        &text,
                        Method::TxCommit.id(),
                    );
                }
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
        let text = match notice {
            _ if self.is_closing() => return,

            Notice::Login(step) if self.phase == Phase::Open => {
                self.on_secret_checked(broker, step);
                return self.receive(broker, &[]);
            }
            Notice::Login(step) => {
                let result = self.login.advance(broker, &mut self.shared, step);
                if !matches!(result, Err(Stop::Again)) {
                    self.shared.failure = result.err();
                    self.shared.wait = None;
                }
                return self.receive(broker, &[]);
            }

            Notice::HeartbeatDue if self.shared.output.fill().is_empty => {
                Frame::Heartbeat.encode(0, self.shared.output.next_frame());
                return;
            }

            // These notices close the connection.
            Notice::Revoked(error) => error.text,
            Notice::LoginTimeout => {
                format!(
                    "no connection.open within limits.sasl_timeout_ms = {}",
                    broker.env().config.sasl_timeout_ms
                )
            }
            Notice::IdleTimeout => {
                // A message may have hung its consumer, so this uses an attempt.
                for channel in self.channels.values_mut() {
                    channel.shut(broker, &mut self.shared, CloseReason::Failed);
                }
                format!(
                    "the client missed three heartbeats of {} ms",
                    self.login.heartbeat_ms
                )
            }
            _ => return,
        };

        self.fail(broker, CONNECTION_FORCED, &text, NO_METHOD);
    }

    fn tick(&mut self, broker: &mut Broker<'_>) {
        if matches!(self.phase, Phase::Closing(at_ms) if at_ms <= broker.env().mono_ms) {
            self.phase = Phase::Closed;
        } else if self.shared.wait == Some(Wait::NextTurn) {
            self.shared.wait = None;
            self.receive(broker, &[]);
        }

        let now_ms = broker.env().mono_ms;
        if let Some(at_ms) = self.shared.next_timeout_check_ms
            && at_ms <= now_ms
        {
            self.shared.next_timeout_check_ms = None;
            self.close_late_channels(broker, now_ms);
            self.receive(broker, &[]);
        }
    }

    fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status {
        if self.shared.output.fill().has_space {
            self.shared.excess_bytes = 0;
        }
        self.take_turns(broker);

        self.check_unfinished_messages(broker);
        self.shared.copied_bytes = 0;
        self.report_blocked(broker);

        let shared = &mut self.shared;
        let pause = if shared.excess_bytes > broker.env().config.max_output_bytes {
            Some(Pause::Peer)
        } else if self.unread.len() > MAX_STALLED_BYTES {
            Some(Pause::Broker)
        } else {
            None
        };
        let deadline_ms = match self.phase {
            Phase::Closing(at_ms) => Some(at_ms),
            _ if shared.wait == Some(Wait::NextTurn) => Some(broker.env().mono_ms + 1),
            _ => shared.next_timeout_check_ms,
        };

        let turn = Turn {
            has_output: !shared.output.fill().is_empty,
            pause,
            deadline_ms,
            is_finished: self.phase == Phase::Closed,
        };
        shared.session.end_turn(broker, turn)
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
        if let Closing::Lost(how) = why {
            let peer = &self.shared.session.peer;
            let text = format!("connection from {} ended: {how}", peer.address);
            broker.log(Level::Debug, peer.origin.connection, text);
            return self.receive(broker, &[]);
        }

        if !self.is_closing() {
            let method = Method::Close {
                code: CONNECTION_FORCED.0,
                text: "CONNECTION_FORCED - the broker is shutting down",
                class: 0,
                method: 0,
            };
            self.shared.write(0, method);
        }
        self.shut(broker, CloseReason::Shutdown);
    }

    fn shrink(&mut self) {
        self.shared.output.free_spare();
        self.shared.buffers = Default::default();
        // `BytesMut` cannot shrink in place, so copy it.
        self.unread = self.unread[..].into();
        for channel in self.channels.values_mut() {
            channel.publisher.shrink();
        }
    }
}

impl Inspect for Connection {
    fn protocol_name(&self) -> &'static str {
        "amqp-0-9-1"
    }

    fn report(&self) -> Report {
        Report {
            sessions: self.channels.len(),
            links: self.shared.open_links,
            transactions: 0,
        }
    }

    fn parts(&self, kind: ClientKind) -> Vec<Part<'_>> {
        let channels = self
            .channels
            .values()
            .filter(|channel| channel.state == State::Open);
        match kind {
            ClientKind::Connection if self.is_closing() => Vec::new(),
            ClientKind::Connection => vec![Part {
                number: 0,
                links: self.shared.open_links,
                link: None,
            }],
            ClientKind::Link => channels.flat_map(|channel| channel.links()).collect(),
            _ => channels
                .map(|channel| Part {
                    number: channel.link.generation,
                    links: channel.links().count(),
                    link: None,
                })
                .collect(),
        }
    }

    /// Closes the channel that has this `number`, or that owns the link with it. If there is no
    /// such channel, closes the connection.
    fn dismiss(&mut self, broker: &mut Broker<'_>, _: ClientKind, number: u32, reason: &str) {
        let found = self.channels.iter().find(|(_, channel)| {
            channel.link.generation == number || channel.links().any(|part| part.number == number)
        });
        match found {
            Some((&id, _)) => self.end_channel(broker, id, CloseReason::Dismissed, reason),
            None => self.fail(broker, CONNECTION_FORCED, reason, NO_METHOD),
        }
        self.receive(broker, &[]);
    }
}
