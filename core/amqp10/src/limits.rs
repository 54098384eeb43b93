//! All limits of the codec and the engine. This module holds only the numbers; each is enforced
//! where it applies.

/// Limits on the memory and the parsing work that a peer can cause.
///
/// The defaults are the broker's. A client or a test overrides individual fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum frame size until both sides have sent their `open`, in bytes. It applies to the
    /// `open` too.
    ///
    //= amqp10 2.4.1 (the standard allows senders 512; we accept more, because real `open` frames are larger)
    pub open_frame_bytes: u32,
    /// Maximum frame size after that, in bytes. Our `open` announces it as `max-frame-size`.
    pub frame_bytes: u32,
    /// Largest SASL frame, in bytes (bearer tokens are long).
    //= amqp10 5.3.1 (512 in the standard)
    pub sasl_frame_bytes: u32,
    /// Maximum SASL challenges in one login.
    pub sasl_rounds: u8,
    /// Maximum nesting of a value that the broker interprets, up to [`Limits::MAX_DEPTH`].
    pub parsed_depth: u8,
    /// Maximum nesting of a value that is only forwarded, up to [`Limits::MAX_DEPTH`].
    pub skipped_depth: u8,
    /// Maximum elements of an array whose elements take no bytes. No other count is free for the
    /// sender to raise.
    pub zero_width_elements: u32,
    /// Maximum bytes of a message before its body, from the header to the application-properties.
    pub message_head_bytes: u32,
    /// The highest channel number that we accept. Our `open` announces it as `channel-max`.
    pub channel_max: u16,
    /// The highest handle that we accept. Our `begin` announces it as `handle-max`.
    pub handle_max: u32,
    /// Maximum sessions per connection, whichever side began them. A session counts until both
    /// sides have ended it.
    pub sessions: u32,
    /// Maximum links per connection. A link counts until both sides have detached it.
    pub links: u32,
    /// Length of a link's name, in bytes; a longer one is refused.
    pub link_name_bytes: usize,
    /// Maximum unsettled outgoing deliveries per session. At this limit, no link of the session is
    /// sendable. Incoming deliveries are bounded by the credit that we issue.
    pub unsettled: u32,
    /// Unwritten output, in bytes, at which no link is sendable.
    pub output_bytes: usize,
    /// Maximum bytes of pipelined input that are buffered while the caller decides on a login or an
    /// `open`.
    pub held_bytes: usize,
}

impl Limits {
    /// The maximum of the depth settings, and the size of the validator's stack.
    pub const MAX_DEPTH: u8 = 32;
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            open_frame_bytes: 8 * 1024,
            frame_bytes: 64 * 1024,
            sasl_frame_bytes: 16 * 1024,
            sasl_rounds: 8,
            parsed_depth: 16,
            skipped_depth: 32,
            zero_width_elements: 1024,
            message_head_bytes: 1024 * 1024,
            channel_max: 1023,
            handle_max: 65_535,
            sessions: 1024,
            links: 65_536,
            link_name_bytes: 1024,
            unsettled: 65_536,
            output_bytes: 1024 * 1024,
            held_bytes: 32 * 1024,
        }
    }
}
