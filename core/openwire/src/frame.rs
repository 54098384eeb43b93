//! Frames: a size, a type code, a command id, a response flag and the command's fields.

use crate::commands::*;
use crate::wire::{Field, NESTED_HEADER, PRESENT, Reader, checked_length, write_sized};
use crate::{Error, Message, WireFormatInfo};

const WIRE_FORMAT_INFO: u8 = 1;
const KEEP_ALIVE_INFO: u8 = 10;
const SHUTDOWN_INFO: u8 = 11;
const FLUSH_COMMAND: u8 = 15;

/// The size of a frame's size prefix, and of the length that precedes a message's content.
const LENGTH_BYTES: usize = size_of::<i32>();

/// Returns the length of the first frame in `input`, including its size prefix, once that prefix is
/// complete.
///
/// The caller compares the length with its limit before it buffers the frame.
///
/// # Errors
/// [`Error::NegativeLength`].
#[inline]
pub fn frame_length(input: &[u8]) -> Result<Option<usize>, Error> {
    let Some(prefix) = input.first_chunk() else {
        return Ok(None);
    };

    let size = checked_length(i32::from_be_bytes(*prefix))?;
    Ok(Some(LENGTH_BYTES + size))
}

/// A command with its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The sender's number for the command, which a response repeats.
    pub command_id: i32,
    /// The sender waits for a response.
    pub response_required: bool,
    /// What the frame says.
    pub command: Command<'a>,
}

impl<'a> Frame<'a> {
    /// Returns a frame that asks for no response.
    #[inline]
    pub fn new(command: impl Into<Command<'a>>) -> Self {
        Frame {
            command_id: 0,
            response_required: false,
            command: command.into(),
        }
    }

    /// Returns a frame that asks for a response.
    pub fn request(command_id: i32, command: impl Into<Command<'a>>) -> Self {
        Frame {
            command_id,
            response_required: true,
            command: command.into(),
        }
    }

    /// Decodes the first frame in `input`, which starts with the size prefix.
    ///
    /// # Errors
    /// Why the frame is malformed or incomplete.
    pub fn decode(input: &'a [u8]) -> Result<Self, Error> {
        let bytes = Reader::new(input).sized()?;
        let mut reader = Reader::new(bytes);

        let frame = match reader.read()? {
            WIRE_FORMAT_INFO => Frame::new(WireFormatInfo::read_fields(&mut reader)?),
            code => Frame {
                command_id: reader.read()?,
                response_required: reader.read()?,
                command: Command::read_fields(code, &mut reader)?,
            },
        };

        reader.finish()?;
        Ok(frame)
    }

    /// Appends the frame with its size prefix.
    ///
    /// # Panics
    /// If the frame has 2 GiB or more.
    pub fn encode(&self, out: &mut Vec<u8>) {
        write_sized(out, |out| {
            let code = self.command.code();
            code.write(out);
            if code != WIRE_FORMAT_INFO {
                self.command_id.write(out);
                self.response_required.write(out);
            }
            self.command.write_fields(out);
        });
    }
}

impl MessageDispatch<'_> {
    /// Encodes the frame for an advisory, with any command as the message's data structure.
    ///
    /// # Panics
    /// If there is no message, or if the frame has 2 GiB or more.
    pub fn encode_advisory(&self, subject: Command<'_>, out: &mut Vec<u8>) {
        // `Message` cannot hold an arbitrary command. So encode the frame without one, and splice
        // the subject in.
        let message = Message {
            data_structure: None,
            ..self.message.expect("a message")
        };
        let dispatch = MessageDispatch {
            message: Some(message),
            ..*self
        };
        let mut plain = Vec::new();
        Frame::new(dispatch).encode(&mut plain);

        // The content is followed by the properties and the data structure, which take one byte
        // each if absent.
        let without_properties = Message {
            marshalled_properties: None,
            ..message
        };
        let later_fields_bytes = without_properties.length_after_content() - 2;
        let subject_end = plain.len() - size_of_val(&self.redelivery_counter) - later_fields_bytes;
        let subject_start = subject_end - 1;

        write_sized(out, |out| {
            out.extend_from_slice(&plain[LENGTH_BYTES..subject_start]);
            out.extend([PRESENT, subject.code()].iter().chain(&NESTED_HEADER));
            subject.write_fields(out);
            out.extend_from_slice(&plain[subject_end..]);
        });
    }

    /// Encodes the frame for a message whose content of `length` bytes is sent separately. Appends
    /// what precedes the content to `out`, and returns what follows it.
    ///
    /// # Panics
    /// If there is no message, or if the frame has 2 GiB or more.
    pub fn encode_around(&self, length: usize, out: &mut Vec<u8>) -> Vec<u8> {
        let message = Message {
            content: Some(&[]),
            ..self.message.expect("a message")
        };
        let dispatch = MessageDispatch {
            message: Some(message),
            ..*self
        };
        let frame_start = out.len();
        Frame::new(dispatch).encode(out);
        let frame_size = out.len() - frame_start - LENGTH_BYTES + length;

        let content_start =
            out.len() - message.length_after_content() - size_of_val(&self.redelivery_counter);
        let after_content = out.split_off(content_start);

        // Both lengths were written for an empty content.
        overwrite_length(out, frame_start, frame_size);
        overwrite_length(out, content_start - LENGTH_BYTES, length);
        after_content
    }
}

fn overwrite_length(out: &mut [u8], offset: usize, length: usize) {
    let length = i32::try_from(length).expect("callers limit sizes to less than 2 GiB");
    out[offset..offset + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Generates [`Command`], its codec and its `From` conversions from the structures that are
/// commands.
macro_rules! commands {
    ($($name:ident $(<$life:lifetime>)?,)*) => {
        /// Any command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(clippy::enum_variant_names, reason = "the variants have the names of the protocol")]
        pub enum Command<'a> {
            /// The first command of each side. Its frame has no header.
            WireFormatInfo(WireFormatInfo<'a>),
            /// A heartbeat. If it asks for a response, that is another heartbeat.
            KeepAliveInfo,
            /// The sender is about to close the socket.
            ShutdownInfo,
            /// Has no effect.
            FlushCommand,
            /// A send.
            Message(Message<'a>),
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name $(<$life>)?),)*
        }

        impl<'a> Command<'a> {
            /// Returns the type code.
            pub fn code(&self) -> u8 {
                match self {
                    Command::WireFormatInfo(_) => WIRE_FORMAT_INFO,
                    Command::KeepAliveInfo => KEEP_ALIVE_INFO,
                    Command::ShutdownInfo => SHUTDOWN_INFO,
                    Command::FlushCommand => FLUSH_COMMAND,
                    Command::Message(message) => message.kind as u8,
                    $(Command::$name(_) => $name::CODE,)*
                }
            }

            #[inline]
            fn read_fields(code: u8, reader: &mut Reader<'a>) -> Result<Self, Error> {
                match code {
                    KEEP_ALIVE_INFO => Ok(Command::KeepAliveInfo),
                    SHUTDOWN_INFO => Ok(Command::ShutdownInfo),
                    FLUSH_COMMAND => Ok(Command::FlushCommand),
                    $($name::CODE => $name::read_fields(reader).map(Command::$name),)*
                    _ => {
                        // Each kind of message has a type code of its own.
                        let kind = code.try_into().map_err(|_| Error::UnknownCode("command", code))?;
                        Message::read_fields(kind, reader).map(Command::Message)
                    }
                }
            }

            fn write_fields(&self, out: &mut Vec<u8>) {
                match self {
                    Command::KeepAliveInfo | Command::ShutdownInfo | Command::FlushCommand => {}
                    Command::WireFormatInfo(info) => info.write_fields(out),
                    Command::Message(message) => message.write_fields(out),
                    $(Command::$name(command) => command.write_fields(out),)*
                }
            }
        }

        commands!(@from WireFormatInfo<'a>, Message<'a>, $($name $(<$life>)?,)*);
    };
    (@from $($name:ident $(<$life:lifetime>)?,)*) => {$(
        impl<'a> From<$name $(<$life>)?> for Command<'a> {
            #[inline]
            fn from(command: $name $(<$life>)?) -> Command<'a> {
                Command::$name(command)
            }
        }
    )*};
}

commands! {
    BrokerInfo<'a>, ConnectionInfo<'a>, SessionInfo<'a>, ConsumerInfo<'a>, ProducerInfo<'a>, TransactionInfo<'a>,
    DestinationInfo<'a>, RemoveSubscriptionInfo<'a>, RemoveInfo<'a>, ControlCommand<'a>, ConnectionError<'a>,
    ConsumerControl<'a>, ConnectionControl<'a>, ProducerAck<'a>, MessagePull<'a>, MessageDispatch<'a>, MessageAck<'a>,
    Response, ExceptionResponse<'a>, DataArrayResponse<'a>, IntegerResponse, BrokerSubscriptionInfo<'a>,
}
