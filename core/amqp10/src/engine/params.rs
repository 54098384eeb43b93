//! The engine's inputs: configuration, link replies and send parameters, and the error for an
//! invalid command.

use alloc::sync::Arc;

use bytes::Bytes;

use crate::codec::{
    AttachTarget, DeliveryState, Map, ReceiverSettleMode, SenderSettleMode, Source, Symbols,
};
use crate::limits::Limits;

/// The configuration of a server connection.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The `container-id` for an `open` that the engine must send itself, if the peer fails before
    /// the caller's `open`.
    pub container_id: Arc<str>,
    /// Limits on the resources that the peer can use. `frame_bytes`, `channel_max` and `handle_max`
    /// are announced to it.
    pub limits: Limits,
    /// The `idle-time-out` that we announce, in ms, or 0 for none. The connection is closed after
    /// twice as long without input.
    pub idle_timeout_ms: u32,
    /// Whether a client may skip SASL. Set this only if ANONYMOUS is allowed.
    pub allow_bare: bool,
    /// Our `incoming-window`: the transfer frames that the peer may send per session before our
    /// next `flow`.
    pub incoming_window: u32,
    /// The timeout for the first protocol header, in ms.
    pub header_ms: u32,
    /// The timeout for the whole SASL exchange after that, including our own turns, in ms.
    pub sasl_ms: u32,
    /// How long the `open` may take after that, in ms. With 0, a peer that has logged in may wait
    /// without limit, and one that skipped SASL has `sasl_ms`.
    pub open_ms: u32,
    /// How long the peer may take to answer our `close`, in ms.
    pub close_ms: u32,
    /// A secret of this process, which prevents peers from choosing delivery-tags whose hashes
    /// collide.
    pub seed: u64,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            container_id: Arc::from(""),
            limits: Limits::default(),
            idle_timeout_ms: 60_000,
            allow_bare: false,
            incoming_window: 2048,
            header_ms: 5_000,
            sasl_ms: 10_000,
            open_ms: 10_000,
            close_ms: 5_000,
            seed: 0,
        }
    }
}

/// The configuration of a client connection.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The `container-id` for an `open` that the engine must send itself, if the peer fails before
    /// the caller's `open`.
    pub container_id: Arc<str>,
    /// Limits on the resources that the peer can use. `frame_bytes`, `channel_max` and `handle_max`
    /// are announced to it.
    pub limits: Limits,
    /// The `idle-time-out` that we announce, in ms, or 0 for none. The connection is closed after
    /// twice as long without input.
    pub idle_timeout_ms: u32,
    /// Whether to log in by SASL before `open`.
    pub sasl: bool,
    /// Our `incoming-window`: the transfer frames that the peer may send per session before our
    /// next `flow`.
    pub incoming_window: u32,
    /// How long the server may take for its header, for each step of the login and for its `open`,
    /// in ms.
    pub handshake_ms: u32,
    /// How long the peer may take to answer our `close`, in ms.
    pub close_ms: u32,
    /// A secret of this process, which prevents peers from choosing delivery-tags whose hashes
    /// collide.
    pub seed: u64,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            container_id: Arc::from(""),
            limits: Limits::default(),
            idle_timeout_ms: 60_000,
            sasl: true,
            incoming_window: 2048,
            handshake_ms: 20_000,
            close_ms: 5_000,
            seed: 0,
        }
    }
}

/// Our answer to a peer's `attach`. Name, handle, role and (if we send) `initial-delivery-count` 0
/// are added.
#[derive(Clone, Debug, Default)]
pub struct LinkReply<'a> {
    /// The actual source. `None` only in the reply to a look-up that found none.
    pub source: Option<Source<'a>>,
    /// The actual target.
    pub target: Option<AttachTarget<'a>>,
    /// `None` accepts the mode that the peer requested.
    pub snd_settle_mode: Option<SenderSettleMode>,
    /// `None` accepts the mode that the peer requested.
    pub rcv_settle_mode: Option<ReceiverSettleMode>,
    /// Our `max-message-size` in bytes. 0 means no limit.
    pub max_message_size: u64,
    /// The capabilities that we offer on this link.
    pub offered_capabilities: Symbols<'a>,
    /// The capabilities that we desire on this link.
    pub desired_capabilities: Symbols<'a>,
    /// Properties of the link.
    pub properties: Option<Map<'a>>,
    /// Whether to answer the peer's unsettled map with an empty one, which states that we kept no
    /// unsettled deliveries.
    pub empty_unsettled: bool,
}

/// How one delivery is sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendParams<'a> {
    /// The caller's token for the delivery; comes back in its [`super::DeliveryOutcome`].
    pub token: u64,
    /// The delivery-tag: 1 to 32 bytes, unique among the link's unsettled deliveries. With `None`,
    /// the engine chooses four bytes.
    pub tag: Option<&'a [u8]>,
    /// Whether it is settled at once: no outcome follows.
    pub settled: bool,
    /// The message-format.
    pub format: u32,
    /// Whether the receiver may delay its disposition.
    pub batchable: bool,
    /// A state, such as a transaction.
    pub state: Option<&'a DeliveryState<'a>>,
    /// Whether this resumes a delivery of an earlier attachment.
    pub resume: bool,
}

/// A part of a payload.
#[derive(Clone, Copy, Debug)]
pub enum Piece<'a> {
    /// Bytes to copy.
    Copy(&'a [u8]),
    /// Bytes that may be kept by reference until written; small ones are copied.
    Share(&'a Bytes),
}

impl Piece<'_> {
    /// Returns its length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Copy(bytes) => bytes.len(),
            Self::Share(bytes) => bytes.len(),
        }
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The result of sending a chunk of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// Bytes taken from the front of the chunk.
    pub consumed: usize,
    /// Whether the delivery is complete: its last frame is queued.
    pub done: bool,
}

/// A command that is invalid in the current state. It has no effect, unless its variant says
/// otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misuse {
    /// The connection is not open, or closing.
    #[error("the connection is not open")]
    NotOpen,
    /// The session does not exist or no longer accepts this command.
    #[error("no such session")]
    NoSession,
    /// The link does not exist or no longer accepts this command.
    #[error("no such link")]
    NoLink,
    /// The command is for the other role, or the other side of SASL.
    #[error("the operation is not valid for this role")]
    WrongRole,
    /// The command is out of order, such as accepting a link twice or beginning a delivery during
    /// another one.
    #[error("the operation is not valid in the current state")]
    WrongState,
    /// No channel, handle or table slot is free.
    #[error("the limit on sessions or links is reached")]
    Full,
    /// A link of this name and role exists.
    #[error("the connection already has a link with this name and role")]
    NameInUse,
    /// No delivery can be sent on the link now, see [`super::Connection::sendable`].
    #[error("the link is not ready to send")]
    NotSendable,
    /// The message exceeds the peer's `max-message-size`, or its state the peer's `max-frame-size`.
    #[error("the message exceeds the peer's max-message-size")]
    TooLarge,
    /// The delivery is settled although the link's `snd-settle-mode` is `unsettled`, or the reverse
    /// (amqp10 2.7.5).
    #[error("the settled flag conflicts with the link's snd-settle-mode")]
    SettleMode,
    /// A delivery-tag longer than 32 bytes, or empty.
    #[error("a delivery-tag must have 1 to 32 bytes")]
    BadTag,
    /// The frame would exceed the peer's `max-frame-size`. For anything but `open`, the session has
    /// been ended with `amqp:session:frame-size-too-small`.
    ///
    //= amqp10 2.8.17
    #[error("the frame exceeds the peer's max-frame-size")]
    FrameTooSmall,
}
