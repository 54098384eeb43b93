//! The command and the headers of a frame.

use crate::Version;
use std::ops::Range;

/// The first line of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Opens a connection. `STOMP` is another name for it.
    #[default]
    Connect,
    /// Accepts a connection.
    Connected,
    /// Publishes a message.
    Send,
    /// Opens a subscription.
    Subscribe,
    /// Closes a subscription.
    Unsubscribe,
    /// Acknowledges messages.
    Ack,
    /// Rejects messages.
    Nack,
    /// Begins a transaction.
    Begin,
    /// Commits a transaction.
    Commit,
    /// Rolls a transaction back.
    Abort,
    /// Closes the connection.
    Disconnect,
    /// Delivers a message.
    Message,
    /// Confirms a frame.
    Receipt,
    /// Reports a failure.
    Error,
}

/// In the order of the variants, with the alias last.
const NAMES: [(&str, Command); 15] = [
    ("CONNECT", Command::Connect),
    ("CONNECTED", Command::Connected),
    ("SEND", Command::Send),
    ("SUBSCRIBE", Command::Subscribe),
    ("UNSUBSCRIBE", Command::Unsubscribe),
    ("ACK", Command::Ack),
    ("NACK", Command::Nack),
    ("BEGIN", Command::Begin),
    ("COMMIT", Command::Commit),
    ("ABORT", Command::Abort),
    ("DISCONNECT", Command::Disconnect),
    ("MESSAGE", Command::Message),
    ("RECEIPT", Command::Receipt),
    ("ERROR", Command::Error),
    ("STOMP", Command::Connect),
];

impl Command {
    /// Returns the name on the wire.
    pub fn name(self) -> &'static str {
        NAMES[self as usize].0
    }

    pub(crate) fn parse(line: &str) -> Option<Command> {
        NAMES
            .iter()
            .find(|(name, _)| *name == line.trim())
            .map(|(_, command)| *command)
    }

    /// Returns the version whose rules apply to the headers. The frames that negotiate a version have no escapes.
    pub(crate) fn syntax(self, version: Version) -> Version {
        if matches!(self, Command::Connect | Command::Connected) {
            Version::V1_0
        } else {
            version
        }
    }
}

/// A decoded frame without its body. Reuse one for all frames to avoid allocations.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Frame {
    pub(crate) command: Command,
    pub(crate) text: String,
    /// The name and value of each header in `text`. Once the frame is complete, names are sorted and unique.
    pub(crate) headers: Vec<(Range<usize>, Range<usize>)>,
    pub(crate) content_length: Option<u64>,
}

impl Frame {
    /// Returns the command.
    pub fn command(&self) -> Command {
        self.command
    }

    /// Returns the first value of a header.
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut candidates = self
            .headers
            .iter()
            .filter(|(key, _)| key.len() == name.len());
        candidates
            .find(|(key, _)| &self.text[key.clone()] == name)
            .map(|(_, value)| &self.text[value.clone()])
    }

    /// Returns each name with its first value, in the order of the names.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers
            .iter()
            .map(|(name, value)| (&self.text[name.clone()], &self.text[value.clone()]))
    }

    /// Returns the length of the body in bytes, if the frame states it.
    pub fn content_length(&self) -> Option<u64> {
        self.content_length
    }

    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.headers.clear();
    }

    pub(crate) fn drop_repeated_headers(&mut self) {
        let text = &self.text;
        self.headers
            .sort_unstable_by_key(|(name, _)| (&text[name.clone()], name.start));
        self.headers.dedup_by_key(|(name, _)| &text[name.clone()]);
    }
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.command.name())?;
        f.debug_map()
            .entries(self.headers().filter(|(name, _)| *name != "passcode"))
            .finish()
    }
}
