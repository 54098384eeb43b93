//! The frames that wait to be written, and the Java exceptions that errors become.

use super::Key;
use super::audit::{IdBuffers, Remembered};
use super::deferred::Deferred;
use super::frame_limit::FrameLimit;
use packhorse_content::openwire::{Scratch, Strings};
use packhorse_content::schedule::REPEAT_TOO_LARGE;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_openwire::{
    Command, ConnectionError, ConsumerId, ExceptionResponse, Frame, Message, MessageDispatch,
    Throwable,
};
use packhorse_session::session::{self, Piece};
use packhorse_txn::Code;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Output {
    pub(crate) buffer: session::Output,
    /// The consumer whose large message is partly written.
    mid_frame: Option<Key>,
    pub(super) deferred: Deferred,
    pub(super) frame_limit: Option<FrameLimit>,
    /// Bytes of other frames than messages that were added since the output became full.
    excess: usize,
    /// The `brokerSequenceId` of the latest dispatch.
    pub(super) sequence: i64,
    /// The id that the client has given its connection.
    pub(super) connection_id: Arc<str>,
    /// The client knows JMS exceptions only under `jakarta.jms`.
    pub(super) uses_jakarta: bool,
    pub(super) strings: Strings,
    pub(super) scratch: Scratch,
    pub(super) remembered: Remembered,
    pub(super) id_buffers: IdBuffers,
}

impl Output {
    pub(super) fn new(buffer: session::Output) -> Output {
        Output {
            buffer,
            ..Output::default()
        }
    }

    /// Returns whether no message may be dispatched.
    pub(super) fn is_full(&self) -> bool {
        !self.buffer.fill().is_ready
    }

    /// Returns the consumer whose message is partly written.
    pub(super) fn mid_frame(&self) -> Option<Key> {
        self.mid_frame
    }

    pub(super) fn excess(&self) -> usize {
        self.excess
    }

    pub(super) fn shrink(&mut self) {
        self.deferred.shrink();
        self.scratch = Scratch::default();
        self.id_buffers = IdBuffers::default();
    }

    pub(super) fn on_written(&mut self) {
        if !self.is_full() {
            self.excess = 0;
        }
    }

    pub(super) fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        self.send_frame(&Frame::new(command));
    }

    #[inline]
    pub(super) fn send_frame(&mut self, frame: &Frame<'_>) {
        self.write(|out| frame.encode(out));
    }

    #[inline]
    fn write(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let was_full = self.is_full();
        let bytes = self.buffer.next_frame();
        let start = bytes.len();
        encode(bytes);
        if was_full {
            self.excess += bytes.len() - start;
        }
    }

    /// Delivers a message under the next sequence number. `None` ends a pull or a browse.
    pub(super) fn dispatch(&mut self, to: Key, message: Option<Message<'_>>) {
        self.send_deferred();
        let connection_id = self.connection_id.clone();
        let command = self.number(to.consumer_id(&connection_id), message);
        self.send(command);
    }

    /// As [`Output::dispatch`], for an advisory about `subject`.
    pub(super) fn advise(&mut self, to: Key, message: Message<'_>, subject: Command<'_>) {
        self.send_deferred();
        let connection_id = self.connection_id.clone();
        let command = self.number(to.consumer_id(&connection_id), Some(message));
        self.write(|out| command.encode_advisory(subject, out));
    }

    /// As [`Output::dispatch`], for a message whose content of `length` bytes follows in chunks.
    pub(super) fn begin_frame(&mut self, to: Key, message: Message<'_>, length: u64) {
        self.send_deferred();
        let connection_id = self.connection_id.clone();
        let command = self.number(to.consumer_id(&connection_id), Some(message));
        let trailer = command.encode_around(length as usize, self.buffer.next_frame());
        self.buffer.stream(Piece::Open { trailer });
        self.mid_frame = Some(to);
    }

    pub(super) fn append_chunk(&mut self, bytes: &[u8], is_last: bool) {
        self.buffer.stream(Piece::Chunk { bytes, is_last });
        if is_last {
            self.mid_frame = None;
        }
    }

    /// As [`Output::dispatch`], but adds the message to the deferred batch.
    pub(super) fn defer(&mut self, to: Key, message: Message<'_>, now_ms: u64) {
        let connection_id = self.connection_id.clone();
        let command = self.number(to.consumer_id(&connection_id), Some(message));
        Frame::new(command).encode(self.deferred.buffer(self.sequence, now_ms));
    }

    pub(super) fn send_deferred(&mut self) {
        self.deferred.move_to(self.buffer.next_frame());
    }

    /// Builds a dispatch, and gives its message the next sequence number.
    fn number<'a>(
        &mut self,
        consumer_id: ConsumerId<'a>,
        mut message: Option<Message<'a>>,
    ) -> MessageDispatch<'a> {
        if let Some(message) = &mut message {
            self.sequence += 1;
            message.message_id.broker_sequence_id = self.sequence;
        }
        MessageDispatch {
            consumer_id,
            destination: message.map(|message| message.destination),
            redelivery_counter: message.map_or(0, |message| message.redelivery_counter),
            message,
        }
    }

    /// Fails the command with this id, or else notifies the client's exception listener.
    #[cold]
    pub(super) fn error(&mut self, command: Option<i32>, error: &Error) {
        let class = match error.kind {
            ErrorKind::Unauthorized => {
                return self.throw(command, "java.lang.SecurityException", &error.text);
            }
            ErrorKind::NotFound | ErrorKind::Deleted | ErrorKind::Lapsed => {
                "InvalidDestinationException"
            }
            ErrorKind::Full | ErrorKind::DiskFull | ErrorKind::Limit => {
                "ResourceAllocationException"
            }
            ErrorKind::RolledBack | ErrorKind::TimedOut | ErrorKind::UnknownTransaction => {
                "TransactionRolledBackException"
            }
            // Applications compare this text with ActiveMQ Classic's, so it is sent without our
            // details. The log has the limit and the value.
            ErrorKind::Invalid if error.text.starts_with(REPEAT_TOO_LARGE) => {
                return self.jms_error(command, "MessageFormatException", REPEAT_TOO_LARGE);
            }
            _ => "JMSException",
        };
        self.jms_error(command, class, &error.text);
    }

    pub(super) fn jms_error(&mut self, command: Option<i32>, class: &'static str, text: &str) {
        let package = if self.uses_jakarta {
            "jakarta"
        } else {
            "javax"
        };
        self.throw(command, &format!("{package}.jms.{class}"), text);
    }

    /// Throws an `XAException`. The client reads the code from the end of the text.
    pub(super) fn xa_error(&mut self, command: Option<i32>, code: Code, text: &str) {
        let text = format!("{code}: {text}; xaErrorCode:{}", code.wire());
        self.throw(command, "javax.transaction.xa.XAException", &text);
    }

    fn throw(&mut self, command: Option<i32>, class: &str, text: &str) {
        let exception = Throwable {
            class: class.into(),
            message: Some(text.into()),
        };
        match command {
            Some(correlation_id) => self.send(ExceptionResponse {
                correlation_id,
                exception,
            }),
            None => self.send(ConnectionError {
                exception: Some(exception),
                connection_id: None,
            }),
        }
    }
}
