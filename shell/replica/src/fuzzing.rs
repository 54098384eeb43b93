//! The fuzz target for messages, stored records and member lists.

use crate::change::Numbered;
use crate::log::Record;
use crate::members::Members;
use crate::mirror::{Stored, Term};
use crate::relay::Header;
use crate::transport::message::{Details, Request, Response};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;

/// Reads the input as each thing that a member parses.
pub fn fuzz(input: &[u8]) {
    round_trip::<Request>(input);
    round_trip::<Response>(input);
    round_trip::<Header>(input);
    round_trip::<Numbered>(input);
    round_trip::<Record>(input);
    round_trip::<Stored>(input);
    round_trip::<Details>(input);
    round_trip::<Term>(input);
    crate::transport::resolver::parse(&String::from_utf8_lossy(input));

    if let Ok(members) = String::from_utf8_lossy(input).parse::<Members>() {
        assert_eq!(members.to_string().parse(), Ok(members));
    }
}

/// Checks that a value's encoding is stable. It may differ from the input, because maps are sorted.
fn round_trip<T: Codec>(input: &[u8]) {
    if let Some(value) = T::from_bytes(Bytes::copy_from_slice(input)) {
        let encoded = value.to_bytes();
        let again = T::from_bytes(encoded.clone()).expect("an encoded value is valid");
        assert_eq!(again.to_bytes(), encoded);
    }
}
