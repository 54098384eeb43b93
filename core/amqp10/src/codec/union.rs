//! Fields for which the standard allows one of several types: delivery states, outcomes, the target
//! of an `attach`, and message ids. The composite ones have an `Other` variant, so that an unknown
//! extension can be refused instead of causing a decoding error.

use alloc::vec::Vec;

use super::cursor::{BINARY8, Bounds, Cursor, DESCRIBED, Descriptor, LIST0, LIST8, ULONG8};
use super::encode;
use super::error::{DecodeError, Fault};
use super::types::{
    Accepted, Coordinator, Declared, Modified, Received, Rejected, Released, Target,
    TransactionalState,
};
use super::value::Value;

/// Reads the descriptor at the cursor without advancing it. Also returns the position after the
/// descriptor.
fn peek_descriptor<'a>(
    cursor: &Cursor<'a>,
    what: &'static str,
) -> Result<(Descriptor<'a>, Cursor<'a>), DecodeError> {
    let mut ahead = *cursor;
    let to_error = |fault| DecodeError::Value { what, fault };
    match ahead.u8().map_err(to_error)? {
        DESCRIBED => Ok((ahead.descriptor().map_err(to_error)?, ahead)),
        constructor => Err(to_error(Fault::WrongType {
            expected: "described",
            constructor,
        })),
    }
}

/// Returns the numeric code of a descriptor, translating the symbols of the delivery states.
fn state_code(descriptor: Descriptor<'_>) -> Option<u64> {
    match descriptor {
        Descriptor::Code(code) => Some(code),
        Descriptor::Symbol(symbol) => Some(match symbol {
            Received::SYMBOL => Received::CODE,
            Accepted::SYMBOL => Accepted::CODE,
            Rejected::SYMBOL => Rejected::CODE,
            Released::SYMBOL => Released::CODE,
            Modified::SYMBOL => Modified::CODE,
            Declared::SYMBOL => Declared::CODE,
            TransactionalState::SYMBOL => TransactionalState::CODE,
            _ => return None,
        }),
    }
}

/// A terminal delivery state.
//= amqp10 3.4, 4.5.5
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The receiver is responsible for the message now.
    Accepted,
    /// The message is invalid.
    Rejected(Rejected<'a>),
    /// The message was not processed, and its delivery-count is unchanged.
    Released,
    /// The message was not processed, and is modified.
    Modified(Modified<'a>),
    /// A transaction was begun.
    Declared(Declared<'a>),
    /// Of a type we do not know.
    Other(Value<'a>),
}

impl<'a> Outcome<'a> {
    pub(crate) fn read(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        // Check the descriptor first. A transactional state contains an outcome, so decoding it
        // before refusing it would allow unbounded nesting.
        let (descriptor, _) = peek_descriptor(cursor, "outcome")?;
        if let Some(code @ (Received::CODE | TransactionalState::CODE)) = state_code(descriptor) {
            return Err(not_an_outcome(code));
        }

        let state = DeliveryState::read(cursor, bounds)?;
        state
            .outcome()
            .ok_or_else(|| not_an_outcome(TransactionalState::CODE))
    }

    /// Appends it to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        DeliveryState::from(*self).encode(out);
    }

    /// Returns the symbolic descriptor, as used in `source.outcomes`, or `None` for an unknown
    /// type.
    #[must_use]
    pub fn symbol(&self) -> Option<&'static str> {
        Some(match self {
            Self::Accepted => Accepted::SYMBOL,
            Self::Rejected(_) => Rejected::SYMBOL,
            Self::Released => Released::SYMBOL,
            Self::Modified(_) => Modified::SYMBOL,
            Self::Declared(_) => Declared::SYMBOL,
            Self::Other(_) => return None,
        })
    }
}

#[cold]
fn not_an_outcome(code: u64) -> DecodeError {
    DecodeError::Value {
        what: "outcome",
        fault: Fault::UnknownDescriptor {
            expected: "an outcome",
            code: Some(code),
        },
    }
}

const ACCEPTED: [u8; 4] = [DESCRIBED, ULONG8, Accepted::CODE as u8, LIST0];
const TRANSACTIONAL: u8 = TransactionalState::CODE as u8;

/// The maximum length of a `txn-id`.
///
//= amqp10 4.5.8
const TXN_ID_MAX: usize = 32;

/// The fast path for a transactional state in its shortest encoding, with no outcome or with
/// `accepted`. Each transacted message has two of these. For any other state or encoding, returns
/// `None` and consumes nothing.
#[inline]
fn short_transactional<'a>(cursor: &mut Cursor<'a>) -> Option<TransactionalState<'a>> {
    let (head, behind) = cursor.rest().split_first_chunk()?;
    let &[
        DESCRIBED,
        ULONG8,
        TRANSACTIONAL,
        LIST8,
        size,
        count,
        BINARY8,
        length,
    ] = head
    else {
        return None;
    };
    let (txn_id, behind) = behind.split_at_checked(usize::from(length))?;

    // The list's size covers three bytes (its count, and the binary's constructor and length), the
    // `txn-id` and the outcome. So one field leaves no bytes over, and two leave the four of
    // `accepted`.
    let (outcome, outcome_bytes) = match (count, usize::from(size).checked_sub(3 + txn_id.len())?) {
        (1, 0) => (None, 0),
        (2, 4) if behind.starts_with(&ACCEPTED) => (Some(Outcome::Accepted), ACCEPTED.len()),
        _ => return None,
    };

    *cursor = Cursor::new(&behind[outcome_bytes..]);
    Some(TransactionalState { txn_id, outcome })
}

/// Returns the `txn-id` of a state that has the short transactional encoding, and whether it has an
/// outcome.
#[inline]
fn as_short_transactional<'a>(state: &DeliveryState<'a>) -> Option<(&'a [u8], bool)> {
    let DeliveryState::Transactional(TransactionalState { txn_id, outcome }) = *state else {
        return None;
    };
    let accepted = match outcome {
        None => false,
        Some(Outcome::Accepted) => true,
        Some(_) => return None,
    };
    if txn_id.len() > TXN_ID_MAX {
        return None;
    }
    Some((txn_id, accepted))
}

#[inline]
fn put_short_transactional(out: &mut Vec<u8>, txn_id: &[u8], accepted: bool) {
    let outcome: &[u8] = if accepted { &ACCEPTED } else { &[] };
    out.extend_from_slice(&short_head(txn_id, accepted));
    out.extend_from_slice(txn_id);
    out.extend_from_slice(outcome);
}

/// Returns the bytes that precede the `txn-id` in the short transactional encoding.
#[inline]
fn short_head(txn_id: &[u8], accepted: bool) -> [u8; 8] {
    let (count, outcome) = if accepted {
        (2, ACCEPTED.len() as u8)
    } else {
        (1, 0)
    };
    let length = txn_id.len() as u8;
    // The three bytes are the list's count, and the binary's constructor and length.
    let size = 3 + length + outcome;
    [
        DESCRIBED,
        ULONG8,
        TRANSACTIONAL,
        LIST8,
        size,
        count,
        BINARY8,
        length,
    ]
}

/// The state of a delivery at one end of its link.
//= amqp10 3.4, 4.5.8
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryState<'a> {
    /// A part has arrived; not terminal.
    Received(Received),
    /// The receiver is responsible for the message now.
    Accepted,
    /// The message is invalid.
    Rejected(Rejected<'a>),
    /// The message was not processed, and its delivery-count is unchanged.
    Released,
    /// The message was not processed, and is modified.
    Modified(Modified<'a>),
    /// A transaction was begun.
    Declared(Declared<'a>),
    /// Part of a transaction, optionally with the outcome that applies when the transaction
    /// commits.
    Transactional(TransactionalState<'a>),
    /// Of a type we do not know.
    Other(Value<'a>),
}

impl<'a> DeliveryState<'a> {
    #[inline]
    pub(crate) fn read(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        if let Some(rest) = cursor.rest().strip_prefix(&ACCEPTED) {
            *cursor = Cursor::new(rest);
            return Ok(Self::Accepted);
        }

        match short_transactional(cursor) {
            Some(state) => Ok(Self::Transactional(state)),
            None => Self::read_any(cursor, bounds),
        }
    }

    fn read_any(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let (descriptor, mut list) = peek_descriptor(cursor, "delivery state")?;
        let state = match state_code(descriptor) {
            Some(Accepted::CODE) => {
                Accepted::read_fields(&mut list, bounds)?;
                Self::Accepted
            }
            Some(Released::CODE) => {
                Released::read_fields(&mut list, bounds)?;
                Self::Released
            }
            Some(Received::CODE) => Self::Received(Received::read_fields(&mut list, bounds)?),
            Some(Rejected::CODE) => Self::Rejected(Rejected::read_fields(&mut list, bounds)?),
            Some(Modified::CODE) => Self::Modified(Modified::read_fields(&mut list, bounds)?),
            Some(Declared::CODE) => Self::Declared(Declared::read_fields(&mut list, bounds)?),
            Some(TransactionalState::CODE) => {
                Self::Transactional(TransactionalState::read_fields(&mut list, bounds)?)
            }
            _ => {
                let value = Value::read(cursor, bounds).map_err(|fault| DecodeError::Value {
                    what: "delivery state",
                    fault,
                })?;
                return Ok(Self::Other(value));
            }
        };

        *cursor = list;
        Ok(state)
    }

    /// Decodes a standalone state, such as a value of an `unsettled` map.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn from_value(
        value: Value<'a>,
        limits: &crate::limits::Limits,
    ) -> Result<Self, DecodeError> {
        Self::read(&mut Cursor::new(value.as_bytes()), Bounds::parsed(limits))
    }

    /// The maximum encoded size of a state for which [`Self::is_short`] is true.
    pub(crate) const SHORT_BYTES: usize = 48;

    /// Returns whether the state is certain to be short, because it has no field of unbounded
    /// length.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        matches!(self, Self::Accepted | Self::Released | Self::Received(_))
            || as_short_transactional(self).is_some()
    }

    /// Appends it to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Self::Accepted = self {
            return out.extend_from_slice(&ACCEPTED);
        }

        match as_short_transactional(self) {
            Some((txn_id, accepted)) => put_short_transactional(out, txn_id, accepted),
            None => self.encode_any(out),
        }
    }

    /// Returns whether `bytes` equal the output of [`Self::encode`]. `scratch` is for states that
    /// must be encoded to compare.
    #[inline]
    pub(crate) fn is_encoded_as(&self, bytes: &[u8], scratch: &mut Vec<u8>) -> bool {
        if let Self::Accepted = self {
            return bytes == ACCEPTED;
        }

        if let Some((txn_id, accepted)) = as_short_transactional(self) {
            let Some((head, mut rest)) = bytes.split_first_chunk() else {
                return false;
            };
            if accepted {
                let Some((id, &ACCEPTED)) = rest.split_last_chunk() else {
                    return false;
                };
                rest = id;
            }
            return *head == short_head(txn_id, accepted) && rest == txn_id;
        }

        scratch.clear();
        self.encode_any(scratch);
        *scratch == bytes
    }

    fn encode_any(&self, out: &mut Vec<u8>) {
        match self {
            Self::Received(v) => v.encode(out),
            Self::Accepted => Accepted.encode(out),
            Self::Rejected(v) => v.encode(out),
            Self::Released => Released.encode(out),
            Self::Modified(v) => v.encode(out),
            Self::Declared(v) => v.encode(out),
            Self::Transactional(v) => v.encode(out),
            Self::Other(v) => encode::put_value(out, v),
        }
    }

    /// Returns the outcome, unless the state is `received` or transactional.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome<'a>> {
        Some(match *self {
            Self::Accepted => Outcome::Accepted,
            Self::Rejected(v) => Outcome::Rejected(v),
            Self::Released => Outcome::Released,
            Self::Modified(v) => Outcome::Modified(v),
            Self::Declared(v) => Outcome::Declared(v),
            Self::Other(v) => Outcome::Other(v),
            Self::Received(_) | Self::Transactional(_) => return None,
        })
    }
}

impl<'a> From<Outcome<'a>> for DeliveryState<'a> {
    fn from(outcome: Outcome<'a>) -> Self {
        match outcome {
            Outcome::Accepted => Self::Accepted,
            Outcome::Rejected(v) => Self::Rejected(v),
            Outcome::Released => Self::Released,
            Outcome::Modified(v) => Self::Modified(v),
            Outcome::Declared(v) => Self::Declared(v),
            Outcome::Other(v) => Self::Other(v),
        }
    }
}

/// The target of an attach.
//= amqp10 2.7.3, 3.5.4, 4.5.1
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachTarget<'a> {
    /// A node that takes messages.
    Target(Target<'a>),
    /// The coordinator of transactions.
    Coordinator(Coordinator<'a>),
    /// Of a type we do not know.
    Other(Value<'a>),
}

impl<'a> AttachTarget<'a> {
    pub(crate) fn read(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let (descriptor, mut list) = peek_descriptor(cursor, "target")?;
        let target = if descriptor.is(Target::CODE, Target::SYMBOL) {
            Self::Target(Target::read_fields(&mut list, bounds)?)
        } else if descriptor.is(Coordinator::CODE, Coordinator::SYMBOL) {
            Self::Coordinator(Coordinator::read_fields(&mut list, bounds)?)
        } else {
            let value = Value::read(cursor, bounds).map_err(|fault| DecodeError::Value {
                what: "target",
                fault,
            })?;
            return Ok(Self::Other(value));
        };

        *cursor = list;
        Ok(target)
    }

    /// Appends it to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Target(v) => v.encode(out),
            Self::Coordinator(v) => v.encode(out),
            Self::Other(v) => encode::put_value(out, v),
        }
    }
}

impl<'a> From<Target<'a>> for AttachTarget<'a> {
    fn from(target: Target<'a>) -> Self {
        Self::Target(target)
    }
}

impl<'a> From<Coordinator<'a>> for AttachTarget<'a> {
    fn from(coordinator: Coordinator<'a>) -> Self {
        Self::Coordinator(coordinator)
    }
}

/// A message id. Ids of different types are never equal: the number 1 is not the string "1".
//= amqp10 3.2.11 to 3.2.14
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageId<'a> {
    /// A number.
    Ulong(u64),
    /// A UUID, its bytes.
    Uuid([u8; 16]),
    /// Bytes.
    Binary(&'a [u8]),
    /// Text.
    String(&'a str),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Limits;
    use alloc::vec;
    use proptest::prelude::*;

    /// Returns the decoded value and the number of bytes left.
    fn read<'a>(
        bytes: &'a [u8],
        how: impl Fn(&mut Cursor<'a>, Bounds) -> Result<DeliveryState<'a>, DecodeError>,
    ) -> Result<(DeliveryState<'a>, &'a [u8]), DecodeError> {
        let mut cursor = Cursor::new(bytes);
        let state = how(&mut cursor, Bounds::parsed(&Limits::default()))?;
        Ok((state, cursor.rest()))
    }

    proptest! {
            #[test]
            fn the_short_form_of_a_transactional_state_is_read_like_any(
                txn_id in prop::collection::vec(any::<u8>(), 0..40),
                outcome in prop::sample::select(vec![None, Some(Outcome::Accepted), Some(Outcome::Released)]),
                behind in prop::collection::vec(any::<u8>(), 0..4),
                damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
                cut in any::<prop::sample::Index>(),
                whole in any::<bool>(),
            ) {
                let state = DeliveryState::Transactional(TransactionalState { txn_id: &txn_id, outcome });
                let mut bytes = Vec::new();
                state.encode(&mut bytes);
                bytes.extend(behind);
                if let Some((at, byte)) = damage {
                    let at = at.index(bytes.len().min(8 + txn_id.len() + 4));
                    if let Some(place) = bytes.get_mut(at) {
                        *place = byte;
                    }
                }
                let end = if whole { bytes.len() } else { cut.index(bytes.len() + 1) };
                let bytes = &bytes[..end];
                prop_assert_eq!(read(bytes, DeliveryState::read), read(bytes, DeliveryState::read_any));
            }

            #[test]
            fn the_short_form_is_what_is_written(
                txn_id in prop::collection::vec(any::<u8>(), 0..60),
                outcome in prop::sample::select(vec![None, Some(Outcome::Accepted), Some(Outcome::Released)]),
                before in prop::collection::vec(any::<u8>(), 0..4),
            ) {
                let wanted = TransactionalState { txn_id: &txn_id, outcome };
                let state = DeliveryState::Transactional(wanted);
    let mut bytes = before.clone();
    let mut any = before.clone();
                state.encode(&mut bytes);
                state.encode_any(&mut any);
                prop_assert_eq!(&bytes, &any);
                let short = outcome != Some(Outcome::Released) && txn_id.len() <= TXN_ID_MAX;
                prop_assert_eq!(state.is_short(), short);
                if short {
                    prop_assert!(bytes.len() - before.len() <= DeliveryState::SHORT_BYTES);
                    prop_assert_eq!(short_transactional(&mut Cursor::new(&bytes[before.len()..])), Some(wanted));
                }
            }
        }

    #[test]
    fn states_without_unbounded_fields_are_short() {
        let received = Received {
            section_number: u32::MAX,
            section_offset: u64::MAX,
        };
        for state in [
            DeliveryState::Accepted,
            DeliveryState::Released,
            DeliveryState::Received(received),
        ] {
            let mut bytes = Vec::new();
            state.encode(&mut bytes);
            assert!(
                state.is_short() && bytes.len() <= DeliveryState::SHORT_BYTES,
                "{state:?}"
            );
        }
        assert!(!DeliveryState::Rejected(Rejected { error: None }).is_short());
    }
}
