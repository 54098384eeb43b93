//! The types of the extension for rollback and recover in one round trip
//! (`docs/formats/amqp-rollback.md`).

use alloc::vec::Vec;

use crate::codec::{
    DeliveryState, Map, Value, ValueWriter, put_binary, put_descriptor, put_null, put_symbol,
    put_uint, put_ulong,
};
use crate::message::{BodySection, MessageView, write_value};

/// The capability that a broker offers on a link whose deliveries have a [`Tag`].
pub const CAPABILITY: &str = "packhorse:rollback-1";
/// The property of a receiver's `attach` that holds its [`Enrollment`].
pub const PROPERTY: &str = "packhorse:rollback";
/// Maximum consumers in one [`Rollback`], so that it fits a coordinator's message size limit.
pub const MAX_CONSUMERS: usize = 500;

const REQUEST_CODE: u64 = 0x5048_5253_0000_0020;
const REQUEST_SYMBOL: &str = "packhorse:rollback:list";
const RESULT_CODE: u64 = 0x5048_5253_0000_0021;
const RESULT_SYMBOL: &str = "packhorse:rollback-result:list";

/// A delivery tag. Both numbers wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tag {
    /// Rises by one with each rollback.
    pub epoch: u32,
    /// Rises with each delivery of the link.
    pub id: u64,
}

impl Tag {
    /// Decodes a delivery tag of 12 bytes.
    #[must_use]
    pub fn read(tag: &[u8]) -> Option<Tag> {
        let (epoch, id) = tag.split_first_chunk()?;
        Some(Tag {
            epoch: u32::from_be_bytes(*epoch),
            id: u64::from_be_bytes(id.try_into().ok()?),
        })
    }

    /// Encodes the delivery tag.
    #[must_use]
    pub fn bytes(self) -> [u8; 12] {
        let mut bytes = [0; 12];
        bytes[..4].copy_from_slice(&self.epoch.to_be_bytes());
        bytes[4..].copy_from_slice(&self.id.to_be_bytes());
        bytes
    }
}

/// A consumer's request to take part in the rollbacks of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enrollment {
    /// Identifies the consumer within its session.
    pub consumer: u32,
    /// The tag of its first delivery.
    pub first: Tag,
}

impl Enrollment {
    /// Reads the properties of an `attach`. Returns `None` if the property is absent or malformed.
    #[must_use]
    pub fn read(properties: Option<Map<'_>>) -> Option<Enrollment> {
        let mut fields = properties?.get(PROPERTY)?.as_list()?.iter();
        let consumer = fields.next()?.as_u32()?;
        Some(Enrollment {
            consumer,
            first: Tag {
                epoch: fields.next()?.as_u32()?,
                id: fields.next()?.as_u64()?,
            },
        })
    }

    /// Appends the properties of an `attach`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        ValueWriter::map(out, |map| {
            put_symbol(map.next(), PROPERTY);
            ValueWriter::list(map.next(), |fields| {
                put_uint(fields.next(), self.consumer);
                put_uint(fields.next(), self.first.epoch);
                put_ulong(fields.next(), self.first.id);
            });
        });
    }
}

/// One consumer's part of a [`Rollback`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The number from the consumer's [`Enrollment`].
    pub consumer: u32,
    /// The link's credit after the rollback.
    pub credit: u32,
    /// The id of the last delivery that reached the application.
    pub last_seen: Option<u64>,
}

impl Position {
    /// Returns whether the delivery `id` reached the application, because it is not after
    /// `last_seen`. Ids wrap around, so they are compared by their signed distance.
    #[must_use]
    pub fn has_seen(&self, id: u64) -> bool {
        self.last_seen
            .is_some_and(|last| last.wrapping_sub(id).cast_signed() >= 0)
    }

    fn read(value: Value<'_>) -> Option<Position> {
        let mut fields = value.as_list()?.iter();
        let consumer = fields.next()?.as_u32()?;
        let credit = fields.next()?.as_u32()?;
        Some(Position {
            consumer,
            credit,
            last_seen: optional(fields.next(), Value::as_u64)?,
        })
    }
}

/// A request to the coordinator to take back the unsettled deliveries of some consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollback<'a> {
    /// The epoch that ends.
    pub epoch: u32,
    /// Consumers of the coordinator link's session.
    pub consumers: Vec<Position>,
    /// A transaction to roll back in the same step.
    pub txn_id: Option<&'a [u8]>,
}

impl<'a> Rollback<'a> {
    /// Reads a message to a coordinator. Returns `None` if it is another request.
    ///
    /// # Errors
    /// The request's fields are malformed.
    pub fn read(message: &MessageView<'a>) -> Result<Option<Self>, &'static str> {
        let Some(BodySection::Value(value)) = message.body().next() else {
            return Ok(None);
        };
        let Some(fields) = described(value, REQUEST_CODE, REQUEST_SYMBOL) else {
            return Ok(None);
        };

        let why = "a rollback must be a list of an epoch, a list of [consumer, credit, last-seen] and a txn-id";
        Self::from_fields(fields).map(Some).ok_or(why)
    }

    fn from_fields(fields: Value<'a>) -> Option<Self> {
        let mut fields = fields.as_list()?.iter();
        Some(Rollback {
            epoch: fields.next()?.as_u32()?,
            consumers: fields
                .next()?
                .as_list()?
                .iter()
                .map(Position::read)
                .collect::<Option<_>>()?,
            txn_id: optional(fields.next(), Value::as_binary)?,
        })
    }

    /// Appends the request as a message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        // The body is one described value: this descriptor, and the list that follows.
        write_value(out, |out| put_descriptor(out, REQUEST_CODE));
        ValueWriter::list(out, |fields| {
            put_uint(fields.next(), self.epoch);
            ValueWriter::list(fields.next(), |consumers| {
                for position in &self.consumers {
                    ValueWriter::list(consumers.next(), |fields| {
                        put_uint(fields.next(), position.consumer);
                        put_uint(fields.next(), position.credit);
                        put_optional(fields.next(), position.last_seen, put_ulong);
                    });
                }
            });
            put_optional(fields.next(), self.txn_id, put_binary);
        });
    }
}

/// The answer to a [`Rollback`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackResult {
    /// The delivery-count of each consumer in the request, or `None` if its link is gone.
    pub delivery_counts: Vec<Option<u32>>,
}

impl RollbackResult {
    /// Reads the state of the request's delivery. Returns `None` for any other state.
    #[must_use]
    pub fn read(state: &DeliveryState<'_>) -> Option<RollbackResult> {
        let DeliveryState::Other(value) = state else {
            return None;
        };

        let fields = described(*value, RESULT_CODE, RESULT_SYMBOL)?.as_list()?;
        let counts = fields.iter().next()?.as_list()?;
        let delivery_counts = counts
            .iter()
            .map(|count| optional(Some(count), Value::as_u32))
            .collect::<Option<_>>()?;
        Some(RollbackResult { delivery_counts })
    }

    /// Appends the delivery state.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_descriptor(out, RESULT_CODE);
        ValueWriter::list(out, |fields| {
            ValueWriter::list(fields.next(), |counts| {
                for &count in &self.delivery_counts {
                    put_optional(counts.next(), count, put_uint);
                }
            });
        });
    }
}

/// Returns what `value` describes, if its descriptor is `code` or `symbol`.
fn described<'a>(value: Value<'a>, code: u64, symbol: &str) -> Option<Value<'a>> {
    value
        .as_described()
        .filter(|(descriptor, _)| descriptor.is(code, symbol))
        .map(|(_, value)| value)
}

/// Reads a field that may be absent or null. The outer `None` means that it has the wrong type.
fn optional<'a, T>(
    field: Option<Value<'a>>,
    read: fn(&Value<'a>) -> Option<T>,
) -> Option<Option<T>> {
    match field {
        Some(value) if !value.is_null() => read(&value).map(Some),
        _ => Some(None),
    }
}

fn put_optional<T>(out: &mut Vec<u8>, value: Option<T>, put: fn(&mut Vec<u8>, T)) {
    match value {
        Some(value) => put(out, value),
        None => put_null(out),
    }
}
