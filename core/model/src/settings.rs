//! Settings of a queue, durable with it.

use crate::QueueName;

/// What an operator may set on a queue. Defaults are the safe ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// Persists messages whose header omits `durable`.
    pub default_durable: bool,
    /// Attempts after which a message goes to the dead-letter queue; 0 = never.
    pub delivery_limit: u32,
    /// Name of the dead-letter queue; `None` = the broker's default, `DLQ`.
    pub dead_letter: Option<QueueName>,
    /// The size limits. In a dead-letter queue only bytes are limited, and nothing is dropped.
    pub limits: QueueLimits,
}

/// The size limits of a queue, and its overflow behavior.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueLimits {
    /// The maximum number of messages, if any.
    pub max_messages: Option<u64>,
    /// The maximum total size of the messages, if any.
    pub max_bytes: Option<u64>,
    /// What happens to producers, or to messages, when a limit is reached.
    pub on_full: OnFull,
}

impl QueueLimits {
    /// Returns whether either limit is set.
    pub fn any(&self) -> bool {
        self.max_messages.is_some() || self.max_bytes.is_some()
    }
}

/// What a full queue does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum OnFull {
    /// Producers get no new credit until there is capacity. Credit that was already granted stays
    /// valid.
    #[default]
    Block = 0,
    /// New messages are rejected.
    Reject = 1,
    /// The oldest ready messages go to the dead-letter queue.
    DropOldest = 2,
}

impl OnFull {
    /// Returns the name used in the configuration and the API.
    pub fn as_str(self) -> &'static str {
        match self {
            OnFull::Block => "block",
            OnFull::Reject => "reject",
            OnFull::DropOldest => "drop-oldest",
        }
    }

    /// Parses the result of [`OnFull::as_str`].
    pub fn parse(word: &str) -> Option<OnFull> {
        [OnFull::Block, OnFull::Reject, OnFull::DropOldest]
            .into_iter()
            .find(|policy| policy.as_str() == word)
    }
}

impl Default for QueueSettings {
    fn default() -> QueueSettings {
        QueueSettings {
            default_durable: true,
            delivery_limit: 10,
            dead_letter: None,
            limits: QueueLimits::default(),
        }
    }
}
