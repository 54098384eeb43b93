//! The record of a producer, which the shard that stores it sends to all others.

use bytes::Bytes;
use packhorse_model::{ProducerKey, ProducerRecord};
use packhorse_store::Meta;

/// A record as the store has it.
#[derive(Clone, Debug)]
pub struct StoredProducer {
    pub(crate) key: ProducerKey,
    pub(crate) written_ms: u64,
    pub(crate) text: Bytes,
}

impl StoredProducer {
    /// A stored value begins with the broker time at which it was written.
    pub(crate) const TIME_BYTES: usize = size_of::<u64>();

    pub(crate) fn decode(meta: &Meta) -> Option<StoredProducer> {
        let key = u32::from_be_bytes(meta.key[..].try_into().ok()?);
        let value = meta.value.as_ref()?;
        Some(StoredProducer {
            key: ProducerKey::new(key)?,
            written_ms: u64::from_be_bytes(*value.first_chunk()?),
            text: value.slice(Self::TIME_BYTES..),
        })
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.text).unwrap_or_default()
    }

    pub(crate) fn user(&self) -> Bytes {
        self.text
            .slice(..ProducerRecord::user_of(self.text()).len())
    }
}
