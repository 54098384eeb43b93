//! Reads the values of a client's headers.

use crate::{Frame, HeartBeat, Version};
use std::fmt;
use std::str::FromStr;

/// Maximum length of a value that names something.
const MAX_NAME_BYTES: usize = 1024;
const DURABLE_NAME: [&str; 3] = [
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

/// Each of these fails if its header is invalid, or is required and missing.
impl Frame {
    /// Returns a header that names something, unless it is absent or empty.
    pub fn identifier(&self, header: &str) -> Result<Option<&str>, HeaderError> {
        match self.get(header) {
            Some(text) if text.len() > MAX_NAME_BYTES => Err(HeaderError::invalid(
                header,
                &format!("at most {MAX_NAME_BYTES} bytes"),
                text,
            )),
            text => Ok(text.filter(|text| !text.is_empty())),
        }
    }

    /// As [`Frame::identifier`], for a header that must be present.
    pub fn required(&self, header: &str) -> Result<&str, HeaderError> {
        self.identifier(header)?
            .ok_or_else(|| HeaderError::missing(self, header))
    }

    /// Parses a header, unless it is absent or blank. `rule` describes the valid values.
    pub fn value<T: FromStr>(&self, header: &str, rule: &str) -> Result<Option<T>, HeaderError> {
        let parse = |text: &str| {
            let parsed = text.parse().or_else(|_| text.to_ascii_lowercase().parse());
            parsed.map_err(|_| HeaderError::invalid(header, rule, text))
        };
        self.get(header)
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .map(parse)
            .transpose()
    }

    /// Parses a boolean header as clients spell it. ActiveMQ Classic refuses no value, so an unknown one is `None`.
    pub fn flag(&self, header: &str) -> Option<bool> {
        const WORDS: [[&str; 4]; 2] = [["false", "0", "no", "off"], ["true", "1", "yes", "on"]];
        let text = self.get(header)?.trim();
        WORDS
            .iter()
            .position(|words| words.iter().any(|word| word.eq_ignore_ascii_case(text)))
            .map(|index| index == 1)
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
        let Some(text) = self.get("heart-beat").filter(|_| version > Version::V1_0) else {
            return Ok(HeartBeat::default());
        };
        HeartBeat::parse(text)
            .ok_or_else(|| HeaderError::invalid("heart-beat", "two numbers of milliseconds", text))
    }

    /// Returns whether a destination without a prefix means a topic, as Artemis lets a client say.
    pub fn is_multicast(&self) -> Result<bool, HeaderError> {
        let says_so = |header| match self.get(header).map(str::trim) {
            Some(kind) if kind.eq_ignore_ascii_case("MULTICAST") => Ok(true),
            Some(kind) if !kind.eq_ignore_ascii_case("ANYCAST") => {
                Err(HeaderError::invalid(header, "ANYCAST or MULTICAST", kind))
            }
            _ => Ok(false),
        };
        Ok(says_so("destination-type")? || says_so("subscription-type")?)
    }

    /// Returns the subscription that the frame names. Version 1.0 may use the destination for that.
    pub fn subscription_id(&self, version: Version) -> Result<&str, HeaderError> {
        self.required(if version == Version::V1_0 && self.get("id").is_none() {
            "destination"
        } else {
            "id"
        })
    }

    /// Returns the name of a durable subscription, from the header of ActiveMQ Classic or those of Artemis.
    pub fn durable_name(&self) -> Result<Option<&str>, HeaderError> {
        DURABLE_NAME
            .iter()
            .find_map(|header| self.identifier(header).transpose())
            .transpose()
    }

    /// Returns what an `ACK` or `NACK` names. Clients also use the header of the other versions.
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
    let mut further = text.split(',').skip(1).map(str::trim_start);
    further.any(|part| !has_scheme(text) || has_scheme(part) || part.starts_with('/'))
}
