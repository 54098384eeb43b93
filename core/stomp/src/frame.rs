//! The command and the headers of a frame.

use crate::Version;
use std::ops::Range;

/// The first line of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

/// The commands in the order of the variants, which [`Command::name`] relies on. The alias `STOMP`
/// comes last.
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

    /// Returns the version whose rules apply to the headers. The frames that negotiate a version
    /// have no escapes.
    pub(crate) fn syntax(self, version: Version) -> Version {
        if matches!(self, Command::Connect | Command::Connected) {
            Version::V1_0
        } else {
            version
        }
    }
}

/// Where one header's name and value are in [`Frame::text`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct HeaderSpan {
    pub(crate) name: Range<usize>,
    pub(crate) value: Range<usize>,
}

/// A decoded frame without its body. Reuse one for all frames to avoid allocations.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Frame {
    pub(crate) command: Command,
    /// The decoded names and values of all headers, back to back.
    pub(crate) text: String,
    /// Once the frame is complete, these are sorted by name and have no repeated name.
    pub(crate) headers: Vec<HeaderSpan>,
    pub(crate) content_length: Option<u64>,
}

impl Frame {
    /// Returns the command.
    pub fn command(&self) -> Command {
        self.command
    }

    /// Returns the first value of a header.
    pub fn get(&self, name: &str) -> Option<&str> {
        // Comparing the lengths first avoids slicing the text for most headers.
        let header = self.headers.iter().find(|header| {
            header.name.len() == name.len() && &self.text[header.name.clone()] == name
        })?;
        Some(&self.text[header.value.clone()])
    }

    /// Returns each name with its first value, in the order of the names.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().map(|header| {
            let name = &self.text[header.name.clone()];
            let value = &self.text[header.value.clone()];
            (name, value)
        })
    }

    /// Returns the length of the body in bytes, if the frame states it.
    pub fn content_length(&self) -> Option<u64> {
        self.content_length
    }

    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.headers.clear();
    }

    /// Sorts the headers by name and keeps the first occurrence of each, as the specification
    /// requires.
    pub(crate) fn drop_repeated_headers(&mut self) {
        let text = &self.text;
        self.headers
            .sort_unstable_by_key(|header| (&text[header.name.clone()], header.name.start));
        self.headers
            .dedup_by_key(|header| &text[header.name.clone()]);
    }
}

/// Leaves out the password.
impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.command.name())?;
        f.debug_map()
            .entries(self.headers().filter(|(name, _)| *name != "passcode"))
            .finish()
    }
}
