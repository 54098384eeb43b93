//! Reads the values of a client's headers.

use crate::{Frame, HeartBeat, Version};
use std::fmt;
use std::str::FromStr;

/// Maximum length of a value that names something.
const MAX_NAME_BYTES: usize = 1024;
/// The headers that can name a durable subscription, in order of precedence.
const DURABLE_NAME_HEADERS: [&str; 3] = [
    "activemq.subscriptionName",
    "durable-subscription-name",
    "durable-subscriber-name",
];

/// A header is missing or has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HeaderError(String);

impl HeaderError {
    /// Returns the error for a header whose value breaks `rule`.
    pub fn invalid(name: &str, rule: &str, value: &str) -> HeaderError {
        HeaderError(format!("header {name} must be {rule}, got \"{value:.60}\""))
    }

    fn missing(frame: &Frame, name: &str) -> HeaderError {
        HeaderError(format!(
            "{} must have the header {name}",
            frame.command().name()
        ))
    }
}

/// The value of an `ack` header: the numbers of a subscription and of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckToken(pub u32, pub u64);

impl AckToken {
    /// Parses the form in which a token is displayed.
    pub fn parse(text: &str) -> Option<AckToken> {
        let (subscription, delivery) = text.strip_prefix("ack-")?.split_once('-')?;
        Some(AckToken(subscription.parse().ok()?, delivery.parse().ok()?))
    }
}

impl fmt::Display for AckToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ack-{}-{}", self.0, self.1)
    }
}

/// Typed access to headers. A method fails if its header is invalid, or is required and missing.
impl Frame {
    /// Returns a header that names something, unless it is absent or empty.
    pub fn identifier(&self, header: &str) -> Result<Option<&str>, HeaderError> {
        let Some(text) = self.get(header) else {
            return Ok(None);
        };
        if text.is_empty() {
            return Ok(None);
        }
        if text.len() > MAX_NAME_BYTES {
            let rule = format!("at most {MAX_NAME_BYTES} bytes");
            return Err(HeaderError::invalid(header, &rule, text));
        }

        Ok(Some(text))
    }

    /// As [`Frame::identifier`], for a header that must be present.
    pub fn required(&self, header: &str) -> Result<&str, HeaderError> {
        self.identifier(header)?
            .ok_or_else(|| HeaderError::missing(self, header))
    }

    /// Parses a header, unless it is absent or blank. `rule` describes the valid values.
    pub fn value<T: FromStr>(&self, header: &str, rule: &str) -> Result<Option<T>, HeaderError> {
        let Some(text) = self.get(header).map(str::trim) else {
            return Ok(None);
        };
        if text.is_empty() {
            return Ok(None);
        }

        // The second attempt accepts spellings such as `True`.
        match text.parse().or_else(|_| text.to_ascii_lowercase().parse()) {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(HeaderError::invalid(header, rule, text)),
        }
    }

    /// Parses a boolean header as clients spell it. ActiveMQ Classic refuses no value, so an
    /// unknown one is `None`.
    pub fn flag(&self, header: &str) -> Option<bool> {
        let text = self.get(header)?.trim();
        let is_one_of = |words: [&str; 4]| words.iter().any(|word| word.eq_ignore_ascii_case(text));

        if is_one_of(["false", "0", "no", "off"]) {
            Some(false)
        } else if is_one_of(["true", "1", "yes", "on"]) {
            Some(true)
        } else {
            None
        }
    }

    /// Returns the highest version that a `CONNECT` accepts.
    pub fn version(&self) -> Result<Version, HeaderError> {
        let accepted = self.get("accept-version");
        let rule = "a list with 1.0, 1.1 or 1.2";
        Version::negotiate(accepted)
            .ok_or_else(|| HeaderError::invalid("accept-version", rule, accepted.unwrap_or("")))
    }

    /// Returns the heart-beats that a `CONNECT` asks for.
    pub fn heart_beat(&self, version: Version) -> Result<HeartBeat, HeaderError> {
        if version == Version::V1_0 {
            return Ok(HeartBeat::default());
        }
        let Some(text) = self.get("heart-beat") else {
            return Ok(HeartBeat::default());
        };

        HeartBeat::parse(text)
            .ok_or_else(|| HeaderError::invalid("heart-beat", "two numbers of milliseconds", text))
    }

    /// Returns whether a destination without a prefix means a topic, according to the headers that
    /// Artemis defines.
    pub fn is_multicast(&self) -> Result<bool, HeaderError> {
        let says_multicast = |header| match self.get(header).map(str::trim) {
            Some(kind) if kind.eq_ignore_ascii_case("MULTICAST") => Ok(true),
            Some(kind) if !kind.eq_ignore_ascii_case("ANYCAST") => {
                Err(HeaderError::invalid(header, "ANYCAST or MULTICAST", kind))
            }
            _ => Ok(false),
        };
        Ok(says_multicast("destination-type")? || says_multicast("subscription-type")?)
    }

    /// Returns the subscription that the frame names. Version 1.0 may use the destination for that.
    pub fn subscription_id(&self, version: Version) -> Result<&str, HeaderError> {
        if version == Version::V1_0 && self.get("id").is_none() {
            self.required("destination")
        } else {
            self.required("id")
        }
    }

    /// Returns the name of a durable subscription, from the header of ActiveMQ Classic or those of
    /// Artemis.
    pub fn durable_name(&self) -> Result<Option<&str>, HeaderError> {
        for header in DURABLE_NAME_HEADERS {
            if let Some(name) = self.identifier(header)? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Returns the id of the message that an `ACK` or `NACK` refers to.
    ///
    /// Version 1.2 renamed the header. Clients mix the two names up, so both are accepted.
    pub fn acknowledged(&self, version: Version) -> Result<&str, HeaderError> {
        let [usual, other] = if version < Version::V1_2 {
            ["message-id", "id"]
        } else {
            ["id", "message-id"]
        };
        self.get(usual)
            .or(self.get(other))
            .ok_or_else(|| HeaderError::missing(self, usual))
    }
}

/// Returns whether the text lists several destinations in the notation of ActiveMQ Classic.
pub fn is_composite(text: &str) -> bool {
    let has_scheme = |part: &str| part.starts_with("queue://") || part.starts_with("topic://");

    // After a scheme, a comma separates destinations only if the next part has a scheme or a prefix
    // of its own.
    let mut later_parts = text.split(',').skip(1).map(str::trim_start);
    later_parts.any(|part| !has_scheme(text) || has_scheme(part) || part.starts_with('/'))
}
