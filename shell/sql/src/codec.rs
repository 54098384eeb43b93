//! The stored form of values that several tables use. These encodings are part of the schema.

use packhorse_model::{
    ContentFormat, DeadLetter, Head, HeadFlags, Overlay, QueueName, Reason, TxnId, Xid,
};
use packhorse_store::Redelivery;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that is stored as `bytea`.
pub(crate) trait Binary: Sized {
    fn encode(&self) -> impl AsRef<[u8]>;
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// A [`Binary`] value in JSON, where PostgreSQL writes `bytea` as `\x` and hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Hex<T>(pub(crate) T);

impl<T: Binary> Serialize for Hex<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = self.0.encode();
        let digits = bytes
            .as_ref()
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)]));

        let text: String = "\\x".chars().chain(digits).collect();
        serializer.serialize_str(&text)
    }
}

impl<'de, T: Binary> Deserialize<'de> for Hex<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Hex<T>, D::Error> {
        let text = String::deserialize(deserializer)?;
        parse_bytea(&text)
            .and_then(|bytes| T::decode(&bytes))
            .map(Hex)
            .ok_or_else(|| D::Error::custom("invalid bytea value"))
    }
}

fn parse_bytea(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("\\x")?;
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok())
        .collect()
}

impl Binary for bytes::Bytes {
    fn encode(&self) -> impl AsRef<[u8]> {
        self
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self::copy_from_slice(bytes))
    }
}

impl Binary for [u8; 16] {
    fn encode(&self) -> impl AsRef<[u8]> {
        self
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok()
    }
}

/// A peer's text is stored as `bytea` because it may contain NUL, which neither `text` nor `jsonb`
/// can hold.
impl Binary for String {
    fn encode(&self) -> impl AsRef<[u8]> {
        self
    }

    fn decode(bytes: &[u8]) -> Option<String> {
        str::from_utf8(bytes).ok().map(String::from)
    }
}

impl Binary for TxnId {
    fn encode(&self) -> impl AsRef<[u8]> {
        self.to_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<TxnId> {
        TxnId::from_bytes(bytes)
    }
}

impl Binary for Xid {
    fn encode(&self) -> impl AsRef<[u8]> {
        xid_bytes(self)
    }

    fn decode(bytes: &[u8]) -> Option<Xid> {
        let (format, rest) = bytes.split_first_chunk()?;
        let (length, rest) = rest.split_first()?;
        let (global, qualifier) = rest.split_at_checked(usize::from(*length))?;
        Xid::new(i32::from_be_bytes(*format), global, qualifier).ok()
    }
}

/// Encodes the format id, the length of the global id, the global id and the branch qualifier.
pub(crate) fn xid_bytes(xid: &Xid) -> Vec<u8> {
    [
        &xid.format_id().to_be_bytes()[..],
        &[xid.global().len() as u8],
        xid.global(),
        xid.qualifier(),
    ]
    .concat()
}

pub(crate) type HeadBytes = [u8; 19];

pub(crate) fn head_bytes(head: &Head) -> HeadBytes {
    let Head {
        arrived_ms,
        ttl_ms,
        message_format,
        priority,
        flags,
        format,
    } = *head;

    let mut bytes = [0; 19];
    bytes[..8].copy_from_slice(&arrived_ms.to_be_bytes());
    bytes[8..12].copy_from_slice(&ttl_ms.to_be_bytes());
    bytes[12..16].copy_from_slice(&message_format.to_be_bytes());
    bytes[16..].copy_from_slice(&[priority, flags.0, format as u8]);
    bytes
}

impl Binary for Head {
    fn encode(&self) -> impl AsRef<[u8]> {
        head_bytes(self)
    }

    fn decode(bytes: &[u8]) -> Option<Head> {
        let (arrived_ms, rest) = bytes.split_first_chunk()?;
        let (ttl_ms, rest) = rest.split_first_chunk()?;
        let (message_format, &[priority, flags, format]) = rest.split_first_chunk()? else {
            return None;
        };

        Some(Head {
            arrived_ms: u64::from_be_bytes(*arrived_ms),
            ttl_ms: u32::from_be_bytes(*ttl_ms),
            message_format: u32::from_be_bytes(*message_format),
            priority,
            flags: HeadFlags(flags),
            format: ContentFormat::from_code(format)?,
        })
    }
}

/// A queue's name as text.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Name(pub(crate) QueueName);

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.as_str())
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Name, D::Error> {
        QueueName::new(&String::deserialize(deserializer)?)
            .map(Name)
            .map_err(D::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Reason", rename_all = "kebab-case")]
enum StoredReason {
    Rejected,
    DeliveryLimit,
    BrokerCrash,
    Overflow,
    Refused,
    Expired,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredDeadLetter {
    #[serde(with = "StoredReason")]
    reason: Reason,
    detail: Hex<String>,
    address: Name,
    sequence: u64,
    deliveries: u32,
    leaving: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredOverlay {
    annotations: Hex<bytes::Bytes>,
    dead_letter: Option<StoredDeadLetter>,
}

impl StoredOverlay {
    pub(crate) fn new(overlay: Overlay) -> Box<StoredOverlay> {
        let Overlay {
            annotations,
            dead_letter,
        } = overlay;
        let dead_letter = dead_letter.map(|letter| {
            let DeadLetter {
                reason,
                detail,
                address,
                sequence,
                deliveries,
                leaving,
            } = *letter;
            StoredDeadLetter {
                reason,
                detail: Hex(detail),
                address: Name(address),
                sequence,
                deliveries,
                leaving,
            }
        });

        Box::new(StoredOverlay {
            annotations: Hex(annotations),
            dead_letter,
        })
    }

    pub(crate) fn recover(self) -> Box<Overlay> {
        let dead_letter = self.dead_letter.map(|letter| {
            let StoredDeadLetter {
                reason,
                detail,
                address,
                sequence,
                deliveries,
                leaving,
            } = letter;
            Box::new(DeadLetter {
                reason,
                detail: detail.0,
                address: address.0,
                sequence,
                deliveries,
                leaving,
            })
        });

        Box::new(Overlay {
            annotations: self.annotations.0,
            dead_letter,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredRedelivery {
    deliveries: u32,
    attempts: u32,
    overlay: Option<Box<StoredOverlay>>,
}

impl StoredRedelivery {
    pub(crate) fn new(redelivery: Redelivery) -> StoredRedelivery {
        let Redelivery {
            deliveries,
            attempts,
            overlay,
        } = redelivery;
        StoredRedelivery {
            deliveries,
            attempts,
            overlay: overlay.map(|overlay| StoredOverlay::new(*overlay)),
        }
    }

    pub(crate) fn recover(self) -> Redelivery {
        let StoredRedelivery {
            deliveries,
            attempts,
            overlay,
        } = self;
        Redelivery {
            deliveries,
            attempts,
            overlay: overlay.map(|overlay| overlay.recover()),
        }
    }
}

/// The CRC-32C of stored content, as an `integer`.
pub(crate) fn checksum(bytes: &[u8]) -> i32 {
    crc32c::crc32c(bytes).cast_signed()
}
