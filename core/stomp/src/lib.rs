//! A codec for STOMP 1.0 to 1.2, for either role and without I/O.
//!
//! The [`Decoder`] buffers only a frame's headers and passes its body through, so a frame may be larger than memory.

mod decode;
mod encode;
mod frame;
mod fuzz;
mod headers;
mod negotiation;

pub use decode::{Decoder, Error, Event, Limits, guess_unescaped};
pub use encode::{FRAME_END, FRAME_END_LINE, FrameWriter, HEART_BEAT, ServerEncoder};
pub use frame::{Command, Frame};
pub use fuzz::fuzz;
pub use headers::{AckToken, HeaderError, is_composite};
pub use negotiation::{HeartBeat, Version};
