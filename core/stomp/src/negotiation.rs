//! The version and the heart-beats that `CONNECT` and `CONNECTED` agree on.

use std::fmt;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// No escapes, heart-beats or `NACK`.
    #[default]
    V1_0,
    /// Acknowledges by `message-id` and `subscription`.
    V1_1,
    /// Acknowledges by `id`, and escapes carriage returns.
    V1_2,
}

impl Version {
    /// Returns the highest version in an `accept-version` header, or 1.0 without that header.
    pub fn negotiate(accepted: Option<&str>) -> Option<Version> {
        let accepted = accepted.unwrap_or("1.0");
        let is_accepted = |version: &Version| {
            accepted
                .split(',')
                .any(|name| name.trim() == version.name())
        };

        [Version::V1_2, Version::V1_1, Version::V1_0]
            .into_iter()
            .find(is_accepted)
    }

    /// Returns the name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Version::V1_0 => "1.0",
            Version::V1_1 => "1.1",
            Version::V1_2 => "1.2",
        }
    }
}

/// One side's `heart-beat` header. An interval of 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartBeat {
    /// The interval at which this side sends, in milliseconds.
    pub send_ms: u64,
    /// The interval at which it wants to receive, in milliseconds.
    pub receive_ms: u64,
}

impl HeartBeat {
    /// Parses two 32-bit numbers with a comma between them.
    pub fn parse(text: &str) -> Option<HeartBeat> {
        let (send, receive) = text.split_once(',')?;
        let number = |text: &str| text.trim().parse::<u32>().ok().map(u64::from);
        Some(HeartBeat {
            send_ms: number(send)?,
            receive_ms: number(receive)?,
        })
    }

    /// Returns the header with which the other side accepts these intervals, raising any that is
    /// below `min_ms`.
    #[must_use]
    pub fn answer(self, min_ms: u64) -> HeartBeat {
        let accept = |ms: u64| if ms == 0 { 0 } else { ms.max(min_ms) };
        HeartBeat {
            send_ms: accept(self.receive_ms),
            receive_ms: accept(self.send_ms),
        }
    }
}

impl fmt::Display for HeartBeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.send_ms, self.receive_ms)
    }
}
