//! A codec for STOMP 1.0 to 1.2, for either role and without I/O.
//!
//! The [`Decoder`] buffers only a frame's command and headers, in a [`Frame`], and passes its body
//! through. A frame may therefore be larger than memory. [`FrameWriter`] writes any frame, and
//! [`ServerEncoder`] those of one server connection. [`Version`] and [`HeartBeat`] are what the two
//! sides negotiate.
//!
//! Start at [`Decoder::next`]. `headers` then interprets the header values that clients send.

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
