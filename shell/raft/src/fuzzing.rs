//! The fuzz target for messages and stored records.

use crate::message::{Body, Message, Request};
use crate::storage;
use bytes::Bytes;
use packhorse_consensus::codec::Codec;

/// Reads the input as a message, a request, a file and a list of records.
pub fn fuzz(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Some(message) = round_trip::<Message>(input.clone())
        && let Body::Part(part) = message.body
    {
        round_trip::<Request>(part.bytes);
    }

    round_trip::<Request>(input.clone());
    storage::fuzz(input);
}

/// Checks that a value's encoding is stable. It may differ from the input, because sets are sorted.
fn round_trip<T: Codec>(input: Bytes) -> Option<T> {
    let encoded = T::from_bytes(input)?.to_bytes();
    let value = T::from_bytes(encoded.clone()).expect("an encoded value is valid");
    assert_eq!(value.to_bytes(), encoded);
    Some(value)
}
