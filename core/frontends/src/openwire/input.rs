//! Splits the input into frames, and runs their commands in order.

use super::Connection;
use super::connection::Phase;
use super::consumers::Departure;
use super::replies::Expects;
use packhorse_content::{FIELDS_BYTES, MAX_WHOLE_BYTES};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::CloseReason;
use packhorse_openwire::{
    self as wire, Command, Frame, MessageStart, ObjectId, RemoveInfo, frame_length,
};
use packhorse_session::links::{Broker, LARGE_FROM_BYTES, Spool};
use packhorse_session::session::{KEPT_BYTES, MAX_FIELDS_BYTES, SplitFrame};

/// The largest frame before a login.
const LOGIN_FRAME_BYTES: usize = 64 << 10;
/// The largest frame that is not a message.
const COMMAND_FRAME_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    consumed: usize,
    /// The number of input bytes to skip, because their frame has run or was refused as too large.
    to_skip: usize,
    /// A message frame with a large content, until its command has run. The content goes to
    /// `spool`.
    split: Option<SplitFrame>,
    pub(super) spool: Spool,
    /// The running command has requested a link or a transaction, and must run again once it has
    /// that.
    repeats: bool,
    /// The next command would close a consumer whose message is partly written.
    pub(super) awaits_frame: bool,
}

impl Input {
    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.spool.shrink();
    }

    pub(super) fn buffered(&self) -> usize {
        self.bytes.len() - self.consumed
    }
}

fn violation(text: impl std::fmt::Display) -> Error {
    let text = format!("OpenWire protocol error: {text}");
    Error::new(ErrorKind::Invalid, text)
}

#[cold]
fn describe_oversized(broker: &Broker<'_>, limit: usize, length: usize) -> String {
    let source = if limit as u64 == broker.env().config.max_message_bytes {
        "limits.max_message_bytes"
    } else {
        "the limit for OpenWire"
    };
    format!("a message must have at most {limit} bytes ({source}), got {length}")
}

fn expects(response_required: bool, command_id: i32) -> Expects {
    if response_required {
        Expects::Response(command_id)
    } else {
        Expects::Nothing
    }
}

impl Connection {
    /// Handles bytes from the socket.
    pub(super) fn take_input(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        if !self.is_closing() {
            self.run_input(broker, fresh);
            self.serve_consumers(broker);
        }
    }

    /// Runs the buffered input and then `fresh`, until a command stalls. Buffers the rest.
    pub(super) fn run_input(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        let mut bytes = std::mem::take(&mut self.input.bytes);
        if bytes.is_empty() {
            let consumed = self.run_frames(broker, fresh);
            bytes.extend_from_slice(&fresh[consumed..]);
        } else {
            bytes.extend_from_slice(fresh);
            self.input.consumed += self.run_frames(broker, &bytes[self.input.consumed..]);
            // Compacting moves the unread bytes, so it waits until they are the smaller half.
            if self.input.consumed >= bytes.len() / 2 {
                bytes.drain(..std::mem::take(&mut self.input.consumed));
                bytes.shrink_to(KEPT_BYTES);
            }
        }
        self.input.bytes = bytes;
    }

    /// Runs the current command again when the input is no longer stalled.
    pub(super) fn repeat_command(&mut self) {
        self.replies.take_over();
        self.input.repeats = true;
    }

    /// Runs frames until one stalls or is incomplete. Returns how many bytes that has consumed.
    fn run_frames(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) -> usize {
        let mut offset = 0;
        loop {
            let skipped = self.input.to_skip.min(bytes.len() - offset);
            offset += skipped;
            self.input.to_skip -= skipped;
            if self.is_stalled() {
                return offset;
            }

            if let Some(split) = self.input.split.take() {
                let mut rest = &bytes[offset..];
                self.continue_split(broker, split, &mut rest);
                offset = bytes.len() - rest.len();
                if self.input.split.is_some() {
                    return offset;
                }
                continue;
            }

            match self.run_frame(broker, &bytes[offset..]) {
                Ok(Some(_)) if self.input.repeats => {
                    self.input.repeats = false;
                    return offset;
                }
                Ok(Some(length)) => self.input.to_skip = length,
                Ok(None) => return offset,
                Err(error) => self.fail(broker, &error),
            }
        }
    }

    /// Spools more of a large message, and runs its command when the frame is complete. Keeps an
    /// unfinished `split`.
    fn continue_split(
        &mut self,
        broker: &mut Broker<'_>,
        mut split: SplitFrame,
        input: &mut &[u8],
    ) {
        self.input
            .spool
            .append(broker, self.session.peer.origin, split.push(input));
        let Some(frame) = split.complete() else {
            self.input.split = Some(split);
            return;
        };

        match Frame::decode(frame) {
            Ok(frame) => self.run_command(broker, &frame),
            Err(error) => self.fail(broker, &violation(error)),
        }

        if std::mem::take(&mut self.input.repeats) {
            self.input.split = Some(split);
        } else {
            self.input.spool.clear(broker);
        }
    }

    /// Handles the first frame in `bytes`. Returns the number of bytes to consume, or `None` if the
    /// frame is incomplete or must wait.
    fn run_frame(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) -> Result<Option<usize>, Error> {
        let Some(length) = frame_length(bytes).map_err(violation)? else {
            return Ok(None);
        };

        let too_large = |limit| format!("this frame must have at most {limit} bytes, got {length}");
        if self.phase != Phase::Open && length > LOGIN_FRAME_BYTES {
            return Err(violation(
                too_large(LOGIN_FRAME_BYTES) + "; is the client using another protocol, or TLS?",
            ));
        }

        // A long frame is examined before it is complete, so that it need not be buffered whole.
        let limit = broker.env().config.max_message_bytes.min(MAX_WHOLE_BYTES) as usize;
        if self.phase == Phase::Open && length > limit.min(COMMAND_FRAME_BYTES) {
            let arrived = &bytes[..bytes.len().min(length)];
            match MessageStart::decode(arrived) {
                Ok(start) if length > limit => {
                    let text = describe_oversized(broker, limit, length);
                    self.refuse_oversized(broker, &start, length, text);
                    return Ok(Some(length));
                }
                Ok(start) => {
                    if let Some(taken) =
                        self.begin_large_message(broker, &start, arrived, length)?
                    {
                        return Ok(Some(taken));
                    }
                }
                // Too little has arrived to tell whether the frame is a message.
                Err(wire::Error::Truncated) if bytes.len() < COMMAND_FRAME_BYTES => {}
                Err(_) if length > COMMAND_FRAME_BYTES => {
                    return Err(violation(too_large(COMMAND_FRAME_BYTES)));
                }
                Err(_) => {}
            }
        }

        let Some(bytes) = bytes.get(..length) else {
            return Ok(None);
        };
        let frame = Frame::decode(bytes).map_err(violation)?;
        self.input.awaits_frame = self.would_interrupt_frame(&frame.command);
        if self.input.awaits_frame {
            return Ok(None);
        }

        self.run_command(broker, &frame);
        Ok(Some(length))
    }

    /// Examines the start of a long message frame. Begins to spool its content if that is large,
    /// and refuses the message if its headers and properties are too large.
    ///
    /// Returns the number of bytes to consume, or `None` if the frame should go on being buffered.
    fn begin_large_message(
        &mut self,
        broker: &mut Broker<'_>,
        start: &MessageStart<'_>,
        arrived: &[u8],
        length: usize,
    ) -> Result<Option<usize>, Error> {
        let content = match MessageStart::locate_content(arrived) {
            Ok(content) => content.unwrap_or_default(),
            Err(wire::Error::Truncated) if arrived.len() < MAX_FIELDS_BYTES => return Ok(None),
            Err(error) => return Err(violation(error)),
        };
        if content.end > length {
            return Err(violation(wire::Error::Truncated));
        }

        let fields_bytes = length - content.len();
        if fields_bytes > MAX_FIELDS_BYTES {
            let text = format!(
                "headers and properties must have at most {FIELDS_BYTES} bytes, got {fields_bytes}"
            );
            self.refuse_oversized(broker, start, length, text);
            return Ok(Some(length));
        }

        if content.len() <= LARGE_FROM_BYTES {
            return Ok(None);
        }

        self.input.split = Some(SplitFrame::new(&arrived[..content.start], content.len()));
        Ok(Some(content.start))
    }

    /// Answers a message frame of `length` bytes that is skipped.
    #[cold]
    fn refuse_oversized(
        &mut self,
        broker: &mut Broker<'_>,
        start: &MessageStart<'_>,
        length: usize,
        text: String,
    ) {
        self.replies.current = expects(start.response_required, start.command_id);
        self.on_message_skipped(broker, start, length);
        self.replies.end_command(
            broker,
            &mut self.output,
            Err(Error::new(ErrorKind::Invalid, text)),
        );
    }

    #[inline]
    fn run_command(&mut self, broker: &mut Broker<'_>, frame: &Frame<'_>) {
        if self.client.has_reconnected {
            self.transactions.observe_replay(frame);
        }

        self.replies.current = expects(frame.response_required, frame.command_id);
        let result = self.execute(broker, &frame.command);
        self.replies.end_command(broker, &mut self.output, result);
    }

    /// Returns whether the command would close the consumer whose large message is partly written.
    fn would_interrupt_frame(&self, command: &Command<'_>) -> bool {
        let (Command::RemoveInfo(info), Some(key)) = (command, self.streams_to()) else {
            return false;
        };
        match info.object_id {
            ObjectId::Connection(_) => true,
            ObjectId::Session(id) => id.value == key.session,
            ObjectId::Consumer(id) => key == id.into(),
            ObjectId::Producer(_) => false,
        }
    }

    fn execute(&mut self, broker: &mut Broker<'_>, command: &Command<'_>) -> Result<(), Error> {
        match (command, self.phase) {
            (Command::WireFormatInfo(info), Phase::Negotiating) => self.negotiate(broker, info),
            (Command::WireFormatInfo(_), _) | (_, Phase::Negotiating) => self.fail(
                broker,
                &violation("WireFormatInfo must be sent first, and only once"),
            ),

            (Command::KeepAliveInfo, _) => {
                let wants_answer = self.replies.take_over() != Expects::Nothing;
                if wants_answer {
                    self.output.send(Command::KeepAliveInfo);
                }
            }

            (Command::ShutdownInfo, _) => self.begin_close(broker, CloseReason::Lost),
            (Command::BrokerInfo(info), _) => self.on_broker_info(broker, info),
            (Command::ConnectionInfo(info), Phase::LoggedOut) => self.log_in(broker, info)?,
            (
                Command::ConnectionControl(_)
                | Command::Response(_)
                | Command::ExceptionResponse(_),
                _,
            ) => {}

            (_, Phase::Open) => self.execute_for_client(broker, command)?,
            (Command::RemoveInfo(_), _) => {}
            _ => {
                return Err(Error::new(
                    ErrorKind::Unauthorized,
                    "the connection has not logged in",
                ));
            }
        }

        Ok(())
    }

    fn execute_for_client(
        &mut self,
        broker: &mut Broker<'_>,
        command: &Command<'_>,
    ) -> Result<(), Error> {
        match command {
            Command::Message(message) => self.on_message(broker, message)?,
            Command::MessageAck(ack) => self.on_ack(broker, ack)?,
            Command::MessagePull(pull) => {
                self.consumers
                    .pull(&mut self.output, pull, broker.env().mono_ms)
            }
            Command::TransactionInfo(info) => self.on_transaction_info(broker, info)?,

            Command::SessionInfo(info) => self
                .links
                .open_session(broker.env().config, info.session_id.value)?,
            Command::ProducerInfo(info) => {
                self.expect_begin(broker);
                self.open_producer(broker, info)?
            }
            Command::ConsumerInfo(info) => self.open_consumer(broker, info)?,
            Command::ConsumerControl(control) => self.consumers.set_prefetch(control),
            Command::DestinationInfo(info) => self.on_destination_info(broker, info)?,
            Command::RemoveSubscriptionInfo(info) => {
                self.remove_subscriptions(broker, info.subscription_name.unwrap_or_default(), 0)
            }
            Command::RemoveInfo(info) => self.remove(broker, info),

            Command::ConnectionInfo(info)
                if info.connection_id.value == &*self.output.connection_id => {}
            Command::ConnectionInfo(_) => {
                return Err(violation("a socket carries one connection at a time"));
            }

            Command::FlushCommand
            | Command::ControlCommand(_)
            | Command::ConnectionError(_)
            | Command::BrokerSubscriptionInfo(_) => {}
            other => {
                return Err(violation(format!(
                    "a client must not send commands of type {}",
                    other.code()
                )));
            }
        }

        Ok(())
    }

    fn remove(&mut self, broker: &mut Broker<'_>, info: &RemoveInfo<'_>) {
        // A number below -1 means that the client does not say what its application has seen.
        let departure = match info.last_delivered_sequence_id {
            ..-1 => Departure::Orderly {
                last_seen: i64::MAX,
            },
            last_seen => Departure::Orderly { last_seen },
        };
        match info.object_id {
            ObjectId::Connection(_) => self.log_out(broker, departure),
            ObjectId::Session(id) => self.close_session(broker, id.value, departure),
            ObjectId::Consumer(id) => self.close_consumer(broker, id.into(), departure),
            ObjectId::Producer(id) => self.close_producer(broker, id.into()),
        }
        self.replies.respond_when_durable(broker);
    }
}
