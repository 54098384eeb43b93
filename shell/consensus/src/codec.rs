//! The encoding of the values that files and messages share (`docs/formats/raft.md`).
//!
//! It is spelled out here, so that a new version of openraft cannot change what is stored or sent.
//! The trait is not the lane protocol's, which this crate cannot implement for openraft's types.

use crate::types::{
    Entry, EntryId, LeaderId, Membership, Proposal, ReplicaId, Snapshot, SnapshotMeta,
    StoredMembership, Types, Vote,
};
use bytes::{Buf, Bytes};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use packhorse_model::BrokerId;
use std::collections::BTreeMap;

/// A value with a binary encoding.
pub trait Codec: Sized {
    /// Appends the encoding to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Takes a value from the front of `input`. Returns `None` if it is malformed.
    fn decode(input: &mut Bytes) -> Option<Self>;

    /// Returns the encoding.
    fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a value that must fill `input`.
    fn from_bytes(mut input: Bytes) -> Option<Self> {
        let value = Self::decode(&mut input)?;
        input.is_empty().then_some(value)
    }
}

/// Encodes a struct as the listed fields, in that order.
#[macro_export]
macro_rules! struct_codec {
    ($name:ty { $($field:tt),* }) => {
        impl Codec for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$field.encode(out);)*
            }

            fn decode(input: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: Codec::decode(input)?),* })
            }
        }
    };
}

/// Encodes an enum as one byte for the variant, followed by its value if it has one.
#[macro_export]
macro_rules! enum_codec {
    ($name:ty { $($tag:literal => $variant:ident $(($value:ident))?),* $(,)? }) => {
        impl Codec for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? => {
                        out.push($tag);
                        $($value.encode(out);)?
                    })*
                }
            }

            fn decode(input: &mut Bytes) -> Option<Self> {
                match u8::decode(input)? {
                    $($tag => {
                        $(let $value = Codec::decode(input)?;)?
                        Some(Self::$variant $(($value))?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

macro_rules! integer_codec {
    ($($name:ty),*) => {$(
        impl Codec for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn decode(input: &mut Bytes) -> Option<Self> {
                Codec::decode(input).map(Self::from_le_bytes)
            }
        }
    )*};
}

integer_codec!(u8, u32, u64);
struct_codec!(ReplicaId { broker, nonce });
struct_codec!(LeaderId { term, node_id });
struct_codec!(Vote {
    leader_id,
    committed
});
struct_codec!(EntryId { leader_id, index });
struct_codec!(Entry { log_id, payload });
struct_codec!(SnapshotMeta {
    last_log_id,
    last_membership
});
struct_codec!(Snapshot { meta, snapshot });
enum_codec!(EntryPayload<Proposal, Membership> {
    0 => Blank,
    1 => Normal(proposal),
    2 => Membership(membership),
});

fn encode_length(length: usize, out: &mut Vec<u8>) {
    u32::try_from(length)
        .expect("a value is smaller than 4 GiB")
        .encode(out);
}

impl<const N: usize> Codec for [u8; N] {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        let array = *input.first_chunk()?;
        input.advance(N);
        Some(array)
    }
}

impl Codec for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        match u8::decode(input)? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }
}

impl Codec for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        out.extend_from_slice(self);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        let length = u32::decode(input)? as usize;
        (length <= input.len()).then(|| input.split_to(length))
    }
}

impl Codec for String {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        String::from_utf8(Bytes::decode(input)?.to_vec()).ok()
    }
}

impl<T: Codec> Codec for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        if bool::decode(input)? {
            T::decode(input).map(Some)
        } else {
            Some(None)
        }
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        for item in self {
            item.encode(out);
        }
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        (0..u32::decode(input)?).map(|_| T::decode(input)).collect()
    }
}

impl Codec for BrokerId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        Codec::decode(input).map(BrokerId)
    }
}

impl Codec for Proposal {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        // The copy keeps a long-lived entry from pinning the file or buffer that it came in.
        Some(Proposal(Bytes::copy_from_slice(&Bytes::decode(input)?)))
    }
}

impl Codec for Membership {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_length(self.get_joint_config().len(), out);
        for voters in self.get_joint_config() {
            Vec::from_iter(voters.iter().copied()).encode(out);
        }

        encode_length(self.nodes().count(), out);
        for (replica, name) in self.nodes() {
            replica.encode(out);
            name.encode(out);
        }
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        let voter_sets = Vec::<Vec<ReplicaId>>::decode(input)?;
        let voter_sets = voter_sets
            .into_iter()
            .map(FromIterator::from_iter)
            .collect();

        let mut names = BTreeMap::new();
        for _ in 0..u32::decode(input)? {
            names.insert(ReplicaId::decode(input)?, String::decode(input)?);
        }
        Membership::new(voter_sets, names).ok()
    }
}

impl Codec for StoredMembership {
    fn encode(&self, out: &mut Vec<u8>) {
        self.log_id().encode(out);
        self.membership().encode(out);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        Some(StoredMembership::new(
            Codec::decode(input)?,
            Codec::decode(input)?,
        ))
    }
}

struct_codec!(AppendEntriesRequest<Types> { vote, prev_log_id, leader_commit, entries });
struct_codec!(VoteRequest<Types> { vote, last_log_id, leadership_transfer_from });
struct_codec!(VoteResponse<Types> { vote, vote_granted, last_log_id });

impl Codec for TransferLeaderRequest<Types> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.from_leader().encode(out);
        self.to_node_id().encode(out);
        self.last_log_id().copied().encode(out);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        let from = Vote::decode(input)?;
        let to = ReplicaId::decode(input)?;
        let last = Option::<EntryId>::decode(input)?;
        Some(TransferLeaderRequest::new(from, to, last))
    }
}

impl<K: Codec + Ord, V: Codec> Codec for BTreeMap<K, V> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        for (key, value) in self {
            key.encode(out);
            value.encode(out);
        }
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        (0..u32::decode(input)?)
            .map(|_| Some((K::decode(input)?, V::decode(input)?)))
            .collect()
    }
}

impl<T: Codec> Codec for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn decode(input: &mut Bytes) -> Option<Self> {
        T::decode(input).map(Box::new)
    }
}
