//! The connection: protocol headers, `open`, `close`, frame dispatch and connection errors.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::emit::Emit;
use super::event::{DeliveryOutcome, Event, Fault, Told};
use super::frame::{FrameWriter, MIN_MAX_FRAME_SIZE};
use super::input::{Extent, Input, frame_body};
use super::link::Links;
use super::output::Chunks;
use super::params::{ClientConfig, Misuse, ServerConfig};
use super::session::Sessions;
use super::timer::{Timer, Wait};
use crate::codec::cursor::{Bounds, Cursor, DESCRIBED, ULONG8};
use crate::codec::{
    Close, DecodeError, Disposition, Error, FrameHeader, FrameKind, Open, PROTOCOL_HEADER,
    Performative, Role, SASL_PROTOCOL_HEADER, Transfer,
};

/// The stage of a connection's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Protocol headers and login.
    Handshake,
    /// The login is complete, but at least one side has not sent its `open`.
    Opening,
    /// Open in both directions.
    Open,
    /// One side has sent its `close`, or both have and ours is not written yet.
    Closing,
    /// The connection has ended. Only the remaining output may be written.
    Over,
}

/// Maximum capacity that the outcome buffer keeps between dispositions.
const OUTCOMES_KEPT: usize = 4096;

/// The descriptor codes of `transfer` and `disposition`, as encoded in a frame.
const TRANSFER: u8 = Transfer::CODE as u8;
const DISPOSITION: u8 = Disposition::CODE as u8;

/// What the peer must send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// Its first protocol header.
    FirstHeader,
    /// SASL frames.
    Sasl,
    /// The AMQP protocol header that follows the SASL exchange.
    AmqpHeader,
    /// AMQP frames.
    Frames,
}

/// One AMQP 1.0 connection, as client or server. The [module documentation](super) shows how to
/// drive it.
#[derive(Debug)]
pub struct Connection {
    /// The settings of either role. A client has one timeout for all steps of the handshake.
    pub(crate) settings: ServerConfig,
    pub(crate) is_server: bool,
    /// False for a client that skips the login.
    pub(crate) uses_sasl: bool,
    pub(crate) expect: Expect,
    /// Input is paused until the caller answers a SASL frame or the peer's `open`.
    pub(crate) awaits_caller: bool,
    /// The connection has ended: nothing more is read or queued.
    pub(crate) ended: bool,
    /// Frame boundaries are lost, so all further input is discarded.
    discards_input: bool,
    pub(crate) sasl: super::sasl::Sasl,
    open_sent: bool,
    open_seen: bool,
    close_sent: bool,
    close_seen: bool,
    /// Consumed bytes at the front of the caller's `partial`.
    taken: usize,
    pub(crate) out: FrameWriter,
    pub(crate) timer: Timer,
    pub(crate) sessions: Sessions,
    pub(crate) links: Links,
    /// The outcomes of the latest `disposition`.
    pub(crate) outcomes: Vec<DeliveryOutcome>,
    /// Events for the next call of `next`, which a frame caused in addition to its own, or a
    /// command caused.
    pub(crate) pending: VecDeque<Emit>,
}

/// Returns the index of a role in an array with one element per role.
pub(crate) fn role_index(role: Role) -> usize {
    usize::from(role.wire())
}

impl Connection {
    /// Creates the server side of a connection. Call [`Self::sasl_mechanisms`] before the first
    /// [`Self::next`], unless only connections without SASL are allowed.
    #[must_use]
    pub fn server(config: ServerConfig, now_ms: u64) -> Self {
        Self {
            timer: Timer::new(
                now_ms,
                config.idle_timeout_ms,
                Wait::Header,
                config.header_ms,
            ),
            settings: ServerConfig {
                incoming_window: config.incoming_window.max(1),
                ..config
            },
            is_server: true,
            uses_sasl: true,
            expect: Expect::FirstHeader,
            awaits_caller: false,
            ended: false,
            discards_input: false,
            sasl: super::sasl::Sasl::default(),
            open_sent: false,
            open_seen: false,
            close_sent: false,
            close_seen: false,
            taken: 0,
            out: FrameWriter::new(),
            sessions: Sessions::new(),
            links: Links::default(),
            outcomes: Vec::new(),
            pending: VecDeque::new(),
        }
    }

    /// Creates the client side of a connection and queues its first protocol header. With SASL,
    /// answer [`Event::SaslMechanisms`] with `sasl_init`, or call that at once to save a round
    /// trip. Call `open` after the login, or pipeline it.
    #[must_use]
    pub fn client(config: ClientConfig, now_ms: u64) -> Self {
        let settings = ServerConfig {
            container_id: config.container_id,
            limits: config.limits,
            idle_timeout_ms: config.idle_timeout_ms,
            allow_bare: true,
            incoming_window: config.incoming_window,
            header_ms: config.handshake_ms,
            sasl_ms: config.handshake_ms,
            open_ms: config.handshake_ms,
            close_ms: config.close_ms,
            seed: config.seed,
        };

        let mut conn = Self {
            is_server: false,
            uses_sasl: config.sasl,
            ..Self::server(settings, now_ms)
        };

        if config.sasl {
            conn.out.header(&SASL_PROTOCOL_HEADER);
        } else {
            conn.out.amqp_header();
        }
        conn
    }

    /// Returns the next event. After each read, call it until it returns `None`. That means that
    /// the input is used up, or that the caller must answer a SASL frame or the peer's `open`.
    /// After answering, call it again, even without new bytes.
    ///
    /// `now_ms` is monotonic time in milliseconds. Its origin is arbitrary, but must be the same in
    /// all calls.
    ///
    /// # Errors
    ///
    /// The peer caused a connection error. The response (a `close`, a protocol header or nothing)
    /// is queued, and further input is discarded until the peer's `close`. Keep calling `next`
    /// until [`Self::wants_close`].
    pub fn next<'i>(
        &mut self,
        input: &'i mut Input<'_>,
        now_ms: u64,
    ) -> Result<Option<Event<'i>>, Fault> {
        self.outcomes.clear();
        if self.outcomes.capacity() > OUTCOMES_KEPT {
            self.outcomes = Vec::new();
        }
        if !input.fresh.is_empty() {
            self.timer.on_input(now_ms);
        }

        loop {
            if let Some(emit) = self.pending.pop_front() {
                return Ok(Some(emit.event(&[], &self.settings.limits)));
            }
            if self.ended || self.discards_input {
                input.drop_all(&mut self.taken);
                return Ok(None);
            }
            if self.awaits_caller {
                self.buffer_pipelined(input, now_ms)?;
                return Ok(None);
            }

            let extent = match self.next_unit(input) {
                Ok(Some(extent)) => extent,
                Ok(None) => return Ok(None),
                Err(fault) => {
                    // Frame boundaries are lost. The socket stays open for a while, so that the
                    // peer reads our `close` before it sees the end of the stream.
                    self.discards_input = true;
                    input.drop_all(&mut self.taken);
                    return if self.close_sent {
                        Ok(None)
                    } else {
                        Err(self.fail(fault, now_ms))
                    };
                }
            };

            let bytes = extent.bytes(input);
            let step = match self.expect {
                Expect::FirstHeader | Expect::AmqpHeader => {
                    self.on_header(bytes, now_ms).map(|()| None)
                }
                Expect::Sasl => self.on_sasl(bytes, now_ms),
                Expect::Frames => self.on_frame(bytes, now_ms),
            };
            match step {
                Ok(None) => {}
                // The most frequent event is built in place.
                Ok(Some(Emit::Transfer(ref transfer))) => {
                    let frame = extent.bytes(input);
                    return Ok(Some(transfer.event(frame, &self.settings.limits)));
                }
                Ok(Some(emit)) => {
                    return Ok(Some(emit.event(extent.bytes(input), &self.settings.limits)));
                }
                Err(fault) => return Err(self.fail(fault, now_ms)),
            }
        }
    }

    /// Keeps the input for later, while the caller decides on a login or an `open`.
    #[inline]
    fn buffer_pipelined(&mut self, input: &mut Input<'_>, now_ms: u64) -> Result<(), Fault> {
        let held = input.buffer_all(&mut self.taken);
        if held > self.settings.limits.held_bytes {
            let text = format!(
                "received {held} bytes before the SASL outcome; the limit is {}",
                self.settings.limits.held_bytes
            );
            let fault = Fault::told("amqp:resource-limit-exceeded", text, Told::Silence);
            return Err(self.fail(fault, now_ms));
        }
        Ok(())
    }

    /// Finds the next complete protocol header or frame, whichever the peer must send now.
    #[inline(always)]
    fn next_unit<'b>(&mut self, input: &mut Input<'b>) -> Result<Option<Extent<'b>>, Fault> {
        match self.expect {
            Expect::FirstHeader | Expect::AmqpHeader => {
                let wanted = self.expect;
                input.next_unit(&mut self.taken, |bytes| {
                    header_size(bytes, wanted, self.uses_sasl)
                })
            }

            Expect::Sasl => {
                let limit = self.settings.limits.sasl_frame_bytes;
                input.next_unit(&mut self.taken, |bytes| {
                    frame_size(bytes, limit, FrameKind::Sasl).map_err(|error| sasl_fault(&error))
                })
            }

            Expect::Frames => {
                let limit = if self.open_sent && self.open_seen {
                    self.settings.limits.frame_bytes
                } else {
                    self.settings.limits.open_frame_bytes
                };
                input.next_unit(&mut self.taken, |bytes| {
                    frame_size(bytes, limit, FrameKind::Amqp).map_err(|error| decode_fault(&error))
                })
            }
        }
    }

    /// Queues the response to a connection error, and returns the error.
    fn fail(&mut self, fault: Fault, now_ms: u64) -> Fault {
        match fault.told {
            Told::Silence => self.ended = true,

            Told::Header | Told::TlsHello => {
                if self.is_server && !self.out.has_sent_amqp_header() {
                    let wanted = if self.expect == Expect::FirstHeader {
                        SASL_PROTOCOL_HEADER
                    } else {
                        PROTOCOL_HEADER
                    };
                    self.out.header(&wanted);
                }
                self.ended = true;
            }

            Told::Frame => {
                let error = Error {
                    condition: fault.condition,
                    description: Some(&fault.sentence),
                    info: None,
                };
                self.send_close(Some(&error));
                self.timer.wait(now_ms, Wait::Close, self.settings.close_ms);
            }
        }

        fault
    }

    /// Queues the pending frames and then our `close`, unless that has been sent.
    fn send_close(&mut self, error: Option<&Error<'_>>) {
        if self.close_sent {
            return;
        }

        self.awaits_caller = false;
        if !self.open_sent {
            // A peer may time out between its login and its protocol header.
            self.out.amqp_header();
            //= amqp10 2.4.3 (each side sends `open` before `close`)
            let id = Arc::clone(&self.settings.container_id);
            let open = self.our_open(&Open {
                container_id: &id,
                ..Open::default()
            });
            self.out.frame(0, |out| open.encode(out));
            self.open_sent = true;
        }

        self.flush_pending();
        self.out
            .frame_with_error(0, error, |error, out| Close { error }.encode(out));
        self.close_sent = true;
        if self.close_seen {
            self.ended = true;
        }
    }

    //= amqp10 2.2
    #[cold]
    fn on_header(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), Fault> {
        let begins_login = self.expect != Expect::AmqpHeader && bytes == SASL_PROTOCOL_HEADER;
        if begins_login {
            self.on_sasl_header(bytes, now_ms)
        } else {
            self.on_amqp_header(bytes, now_ms)
        }
    }

    fn on_amqp_header(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), Fault> {
        if bytes != PROTOCOL_HEADER {
            return Err(wrong_header(bytes, "AMQP 1.0"));
        }
        let skips_login = self.expect == Expect::FirstHeader;
        if skips_login && self.is_server && !self.settings.allow_bare {
            return Err(Fault::told(
                "amqp:unauthorized-access",
                "SASL authentication is required",
                Told::Header,
            ));
        }
        if skips_login && !self.is_server && self.uses_sasl {
            return Err(wrong_header(bytes, "SASL"));
        }

        if self.is_server {
            self.out.amqp_header();
        }
        self.expect = Expect::Frames;

        if self.settings.open_ms > 0 {
            self.timer.wait(now_ms, Wait::Open, self.settings.open_ms);
        } else if !self.sasl.has_succeeded() {
            // Only a peer that has logged in may wait without a limit.
            self.timer.wait(now_ms, Wait::Open, self.settings.sasl_ms);
        }
        Ok(())
    }

    fn on_sasl_header(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), Fault> {
        if !self.uses_sasl || (self.is_server && !self.sasl.has_mechanisms()) {
            return Err(wrong_header(bytes, "AMQP 1.0"));
        }

        self.expect = Expect::Sasl;
        self.timer.wait(now_ms, Wait::Sasl, self.settings.sasl_ms);
        if self.is_server {
            self.out.header(&SASL_PROTOCOL_HEADER);
            self.sasl.send_mechanisms(&mut self.out);
        }
        Ok(())
    }

    /// Decodes a complete AMQP frame and passes it to the handler of its performative.
    fn on_frame(&mut self, bytes: &[u8], now_ms: u64) -> Result<Option<Emit>, Fault> {
        let channel = u16::from_be_bytes([bytes[6], bytes[7]]);
        let body = frame_body(bytes);

        // Nearly all frames are transfers and dispositions. Decoding them directly avoids copying
        // the much larger `Performative`.
        if let [DESCRIBED, ULONG8, code, fields @ ..] = body
            && self.open_seen
            && !self.close_sent
            && !self.close_seen
        {
            let mut cursor = Cursor::new(fields);
            let bounds = Bounds::parsed(&self.settings.limits);
            if *code == TRANSFER {
                return match &Transfer::read_fields(&mut cursor, bounds) {
                    Ok(transfer) => self.on_transfer(channel, transfer, cursor.rest(), bytes),
                    Err(error) => Err(decode_fault(error)),
                };
            }
            if *code == DISPOSITION
                && let Ok(disposition) = &Disposition::read_fields(&mut cursor, bounds)
                && cursor.is_empty()
            {
                return self.on_disposition(channel, disposition);
            }
        }

        self.on_any_frame(channel, bytes, now_ms)
    }

    /// Handles a frame with any performative, in any phase of the connection.
    #[inline(never)]
    fn on_any_frame(
        &mut self,
        channel: u16,
        bytes: &[u8],
        now_ms: u64,
    ) -> Result<Option<Emit>, Fault> {
        let decoded = Performative::decode(frame_body(bytes), &self.settings.limits);
        if self.close_sent {
            //= amqp10 2.4.6 (after our `close` the peer's input is discarded until its own)
            return Ok(match decoded {
                Ok(Some((Performative::Close(_), _))) => self.on_close(),
                _ => None,
            });
        }
        if self.close_seen {
            // No frame may follow the peer's `close`.
            return Ok(None);
        }

        let (performative, payload) = match decoded {
            Ok(Some(decoded)) => decoded,
            //= amqp10 2.4.5 (an empty frame is only a heartbeat)
            Ok(None) => return Ok(None),
            Err(error) => return Err(decode_fault(&error)),
        };
        if !self.open_seen {
            return match performative {
                Performative::Open(open) => self.on_open(&open, channel, now_ms),
                //= amqp10 2.4.1
                other => Err(Fault::new(
                    "amqp:illegal-state",
                    format!("the first frame must be open, got {}", other.name()),
                )),
            };
        }

        match performative {
            //= amqp10 2.4.1
            Performative::Open(_) => Err(Fault::new(
                "amqp:illegal-state",
                "received a second open frame",
            )),
            Performative::Close(_) => Ok(self.on_close()),
            Performative::Begin(begin) => {
                self.sessions
                    .on_begin(channel, &begin, &self.settings, &mut self.out)
            }
            Performative::End(_) => self
                .sessions
                .on_end(channel, &self.settings.limits)
                .map(Some),
            Performative::Attach(attach) => self.on_attach(channel, &attach),
            Performative::Detach(detach) => self.on_detach(channel, &detach),
            Performative::Flow(flow) => self.on_flow(channel, &flow),
            Performative::Transfer(transfer) => {
                self.on_transfer(channel, &transfer, payload, bytes)
            }
            Performative::Disposition(disposition) => self.on_disposition(channel, &disposition),
        }
    }

    //= amqp10 2.4.1, 2.7.1
    fn on_open(
        &mut self,
        open: &Open<'_>,
        channel: u16,
        now_ms: u64,
    ) -> Result<Option<Emit>, Fault> {
        self.open_seen = true;
        if channel != 0 {
            return Err(Fault::framing(format!(
                "open must be sent on channel 0, got channel {channel}"
            )));
        }
        if open.max_frame_size < MIN_MAX_FRAME_SIZE {
            return Err(Fault::framing(format!(
                "max-frame-size must be at least 512, got {}",
                open.max_frame_size
            )));
        }
        let idle = open.idle_time_out.unwrap_or(0);
        if idle > 0 && idle < 1000 {
            return Err(Fault::not_allowed(format!(
                "idle-time-out must be at least 1000 ms, got {idle}"
            )));
        }

        self.out.set_max_frame(open.max_frame_size);
        self.sessions.set_peer_channel_max(open.channel_max);
        self.timer.set_peer_idle_timeout(idle);
        if self.open_sent {
            self.timer.opened(now_ms);
        } else {
            self.awaits_caller = true;
        }
        Ok(Some(Emit::Opened))
    }

    fn on_close(&mut self) -> Option<Emit> {
        self.close_seen = true;
        if self.close_sent {
            self.ended = true;
        }
        Some(Emit::Closed {
            answered: self.close_sent,
        })
    }

    /// Sends our `open`. A server calls it after [`Event::Opened`]; a client any time after
    /// `sasl_init`.
    ///
    /// The engine overrides `max_frame_size`, `channel_max` and `idle_time_out` with its own
    /// settings.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`] if it has been sent or is too early. [`Misuse::FrameTooSmall`] if it
    /// exceeds 512 bytes, which is all that the peer must accept (amqp10 2.4.1).
    pub fn open(&mut self, open: &Open<'_>, now_ms: u64) -> Result<(), Misuse> {
        self.open_within(open, MIN_MAX_FRAME_SIZE, now_ms)
    }

    /// Like [`Connection::open`], but once the peer's `open` has arrived, ours may be as large as
    /// that allows.
    ///
    /// # Errors
    /// As for [`Connection::open`].
    pub fn open_negotiated(&mut self, open: &Open<'_>, now_ms: u64) -> Result<(), Misuse> {
        self.open_within(open, self.out.max_frame(), now_ms)
    }

    fn open_within(&mut self, open: &Open<'_>, limit: u32, now_ms: u64) -> Result<(), Misuse> {
        if self.open_sent || self.ended {
            return Err(Misuse::WrongState);
        }
        if self.is_server {
            if self.expect != Expect::Frames {
                return Err(Misuse::WrongState);
            }
        } else {
            if self.uses_sasl && !self.sasl.has_sent_init() {
                return Err(Misuse::WrongState);
            }
            self.out.amqp_header();
        }

        let open = self.our_open(open);
        //= amqp10 2.4.1
        if !self
            .out
            .try_within(0, FrameKind::Amqp, limit, |out| open.encode(out))
        {
            return Err(Misuse::FrameTooSmall);
        }

        self.open_sent = true;
        if self.open_seen {
            self.awaits_caller = false;
            self.timer.opened(now_ms);
        }
        Ok(())
    }

    fn our_open<'a>(&self, open: &Open<'a>) -> Open<'a> {
        Open {
            max_frame_size: self.settings.limits.frame_bytes,
            channel_max: self.settings.limits.channel_max,
            idle_time_out: Some(self.settings.idle_timeout_ms).filter(|ms| *ms > 0),
            ..*open
        }
    }

    /// Closes the connection, or answers the peer's `close`. Pending dispositions are sent first,
    /// and so is our `open` if it has not been sent. No frame follows the `close`, and input is
    /// discarded until the peer's `close`. [`Self::wants_close`] tells when to close the socket.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`] if the connection is already closed, or if no protocol header was
    /// exchanged. In the latter case, drop the connection.
    pub fn close(&mut self, error: Option<&Error<'_>>, now_ms: u64) -> Result<(), Misuse> {
        if self.close_sent || self.ended || !self.out.has_sent_amqp_header() {
            return Err(Misuse::WrongState);
        }

        self.send_close(error);
        if !self.ended {
            self.timer.wait(now_ms, Wait::Close, self.settings.close_ms);
        }
        Ok(())
    }

    /// Sends an empty frame, if the connection is open. A host that has forgotten the connection
    /// responds with a reset.
    pub fn heartbeat(&mut self) {
        if self.accepts_commands() {
            self.out.frame(0, |_| {});
        }
    }

    /// Returns whether to close the socket once the output is written. If the peer closes it first,
    /// drop the connection.
    #[must_use]
    pub fn wants_close(&self) -> bool {
        self.ended
    }

    /// Returns whether to read from the socket. That is false while the caller must answer a SASL
    /// frame or `open`, and after the connection has ended. It is also false while the output holds
    /// twice `Limits::output_bytes`, because replies to a peer that does not read would accumulate.
    #[must_use]
    pub fn wants_read(&self) -> bool {
        !self.awaits_caller && !self.ended && self.out.len() < 2 * self.settings.limits.output_bytes
    }

    /// Returns whether the peer, a client, connected without SASL.
    #[must_use]
    pub fn login_skipped(&self) -> bool {
        self.expect == Expect::Frames && !self.sasl.has_succeeded()
    }

    /// Returns the stage of the connection's life cycle.
    #[must_use]
    pub fn phase(&self) -> Phase {
        if self.ended {
            Phase::Over
        } else if self.close_sent || self.close_seen {
            Phase::Closing
        } else if self.expect != Expect::Frames {
            Phase::Handshake
        } else if self.open_sent && self.open_seen {
            Phase::Open
        } else {
            Phase::Opening
        }
    }

    /// Returns whether session and link commands are accepted.
    pub(crate) fn accepts_commands(&self) -> bool {
        self.open_sent && !self.close_sent && !self.ended
    }

    #[inline]
    pub(crate) fn check_open(&self) -> Result<(), Misuse> {
        if self.accepts_commands() {
            Ok(())
        } else {
            Err(Misuse::NotOpen)
        }
    }

    /// Returns the peer's `max-frame-size` in bytes, or 512 before its `open`.
    #[must_use]
    pub fn peer_max_frame_size(&self) -> u32 {
        self.out.max_frame()
    }

    /// Moves pending dispositions and flows to the output. Call it before writing.
    pub fn flush(&mut self, now_ms: u64) {
        self.settle_now();
        if self.out.take_wrote() {
            self.timer.on_output(now_ms);
        }
    }

    /// Moves pending dispositions and flows to the output, so that they precede whatever is sent
    /// next. [`Self::flush`] must still be called before writing.
    pub fn settle_now(&mut self) {
        let has_pending = self.sessions.is_dirty() || self.links.is_dirty();
        if has_pending && self.accepts_commands() {
            self.flush_pending();
        }
    }

    /// Writes all pending dispositions, then all pending flows.
    fn flush_pending(&mut self) {
        self.sessions
            .flush_dispositions(&self.settings.limits, &mut self.out);
        self.links.flush_flows(&mut self.sessions, &mut self.out);
        self.sessions.flush_flows(&mut self.out);
    }

    /// Frees empty buffers and tables. Call it when the connection has become idle; they grow again
    /// as needed.
    pub fn shrink_to_fit(&mut self) {
        self.out.shrink_to_fit();
        self.outcomes.shrink_to_fit();
        self.pending.shrink_to_fit();
        self.sessions.shrink_to_fit();
    }

    /// Returns whether [`Self::flush`] is due: bytes were queued since the last call, or
    /// dispositions or flows are pending.
    #[must_use]
    pub fn needs_flush(&self) -> bool {
        self.out.wrote() || self.sessions.is_dirty() || self.links.is_dirty()
    }

    /// The bytes to write, in order, in chunks that are never empty.
    #[must_use]
    pub fn output(&self) -> Chunks<'_> {
        self.out.chunks()
    }

    /// Returns the number of bytes to write.
    #[must_use]
    pub fn output_len(&self) -> usize {
        self.out.len()
    }

    /// Removes the first `n` bytes from the output, after they were written.
    ///
    /// # Panics
    ///
    /// If the output has fewer than `n` bytes.
    pub fn advance_output(&mut self, n: usize) {
        self.out.advance(n);
    }

    /// Moves the outcomes of the latest [`Event::Disposition`] to the end of `to`, in delivery
    /// order.
    pub fn take_outcomes(&mut self, to: &mut Vec<DeliveryOutcome>) {
        to.append(&mut self.outcomes);
    }

    /// Returns the outcomes of the latest [`Event::Disposition`].
    #[must_use]
    pub fn outcomes(&self) -> &[DeliveryOutcome] {
        &self.outcomes
    }

    /// Sets whether the caller is reading from the socket. While it is not, the idle timeout is
    /// suspended.
    ///
    //= amqp10 2.4.5
    pub fn set_reading(&mut self, reading: bool, now_ms: u64) {
        self.timer.set_reading(reading, now_ms);
    }

    /// Returns when [`Self::on_tick`] is due, on the clock of `now_ms`. Any activity may change the
    /// deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        if self.ended {
            return None;
        }
        self.timer
            .deadline(self.open_sent && !self.close_sent, self.close_sent)
    }

    /// Sends a heartbeat if one is due, and enforces the handshake and idle timeouts.
    ///
    /// # Errors
    ///
    /// A timeout has expired. As with [`Self::next`], the response is queued.
    pub fn on_tick(&mut self, now_ms: u64) -> Result<(), Fault> {
        if self.ended {
            return Ok(());
        }

        if let Some(fault) = self.timer.expired(now_ms, self.close_sent) {
            if self.close_sent {
                // The peer has not answered our `close`, so there is nothing more to send.
                self.ended = true;
                return Ok(());
            }
            return Err(self.fail(fault, now_ms));
        }

        if self.open_sent
            && !self.close_sent
            && self.timer.is_heartbeat_due(now_ms)
            && !self.out.wrote()
        {
            //= amqp10 2.4.5
            self.out.frame(0, |_| {});
        }
        Ok(())
    }
}

/// Returns the size of a complete protocol header. A wrong prefix fails before all eight bytes have
/// arrived.
fn header_size(bytes: &[u8], expect: Expect, sasl: bool) -> Result<Option<usize>, Fault> {
    let known = bytes.len().min(4);
    if bytes[..known] != PROTOCOL_HEADER[..known] {
        let wanted = if expect == Expect::FirstHeader && sasl {
            "SASL"
        } else {
            "AMQP 1.0"
        };
        return Err(wrong_header(bytes, wanted));
    }

    if bytes.len() < PROTOCOL_HEADER.len() {
        return Ok(None);
    }
    Ok(Some(PROTOCOL_HEADER.len()))
}

fn frame_size(bytes: &[u8], limit: u32, kind: FrameKind) -> Result<Option<usize>, DecodeError> {
    Ok(FrameHeader::parse(bytes, limit, kind)?.map(|header| header.size as usize))
}

#[cold]
fn wrong_header(bytes: &[u8], wanted: &str) -> Fault {
    // A TLS record of type handshake, major version 3.
    if matches!(bytes, [0x16] | [0x16, 3, ..]) {
        Fault::told(
            "amqp:connection:framing-error",
            "received a TLS handshake on a port without TLS",
            Told::TlsHello,
        )
    } else {
        let text = match *bytes {
            [b'A', b'M', b'Q', b'P', id, major, minor, revision, ..] => {
                format!("protocol header of AMQP {major}.{minor}.{revision}, protocol {id}")
            }
            [0x15, 3, ..] => {
                "the peer answered with a TLS alert (use amqps:// for this port)".into()
            }
            _ => format!(
                "protocol header \"{}\"",
                bytes[..bytes.len().min(8)].escape_ascii()
            ),
        };

        Fault::told(
            "amqp:connection:framing-error",
            format!("{text}: expected the {wanted} header"),
            Told::Header,
        )
    }
}

/// Converts an error in a SASL frame. The SASL layer has no frame that could report it to the peer.
#[cold]
pub(crate) fn sasl_fault(error: &DecodeError) -> Fault {
    Fault::told("amqp:decode-error", format!("SASL: {error}"), Told::Silence)
}

/// Converts an error in an AMQP frame.
#[cold]
pub(crate) fn decode_fault(error: &DecodeError) -> Fault {
    let condition = match error.condition() {
        "amqp:connection:framing-error" => "amqp:connection:framing-error",
        _ => "amqp:decode-error",
    };
    Fault::new(condition, format!("{error}"))
}
