//! Merges a session's settlements of consecutive deliveries with equal states into one
//! `disposition`.

use alloc::vec::Vec;

use super::connection::role_index;
use super::frame::FrameWriter;
use super::serial::Serial;
use crate::codec::{DeliveryState, Disposition, Role, Value};
use crate::limits::Limits;

/// `accepted`, encoded.
const ACCEPTED: [u8; 4] = [0x00, 0x53, 0x24, 0x45];

/// Our disposition of one delivery.
pub(crate) struct Settlement<'a> {
    pub(crate) role: Role,
    pub(crate) delivery: Serial,
    pub(crate) state: Option<&'a DeliveryState<'a>>,
    pub(crate) settled: bool,
    /// The caller's key for the state, or 0. See [`super::Connection::settle_incoming_as`].
    pub(crate) state_key: u64,
}

/// A `disposition` that may still grow.
#[derive(Debug, Default)]
struct Range {
    open: bool,
    first: Serial,
    last: Serial,
    settled: bool,
    /// The encoded state. Empty means none.
    state: Vec<u8>,
    state_key: u64,
}

/// A session's unwritten dispositions, one for each role.
#[derive(Debug, Default)]
pub(crate) struct Ranges([Range; 2]);

impl Ranges {
    /// Adds a delivery to the open range if it continues that range. Returns whether it did.
    #[inline(always)]
    pub(crate) fn try_extend(&mut self, next: &Settlement<'_>, scratch: &mut Vec<u8>) -> bool {
        let range = &mut self.0[role_index(next.role)];
        // A range never crosses the wrap at 2^32, because several clients lose such a range.
        let is_adjacent = range.open && range.last.plus(1) == next.delivery && next.delivery.0 != 0;
        if !is_adjacent || range.settled != next.settled {
            return false;
        }

        let has_same_state = match next.state {
            Some(_) if next.state_key != 0 && range.state_key == next.state_key => true,
            None => range.state.is_empty(),
            Some(state) => state.is_encoded_as(&range.state, scratch),
        };
        if has_same_state {
            range.last = next.delivery;
        }
        has_same_state
    }

    /// Writes the open range, if there is one, and starts a new one with `first`.
    #[inline(never)]
    pub(crate) fn restart(
        &mut self,
        first: &Settlement<'_>,
        channel: u16,
        limits: &Limits,
        out: &mut FrameWriter,
    ) {
        self.write(first.role, channel, limits, out);

        let range = &mut self.0[role_index(first.role)];
        range.open = true;
        range.first = first.delivery;
        range.last = first.delivery;
        range.settled = first.settled;
        range.state_key = first.state_key;

        range.state.clear();
        if let Some(state) = first.state {
            state.encode(&mut range.state);
        }
    }

    /// Writes both ranges.
    pub(crate) fn flush(&mut self, channel: u16, limits: &Limits, out: &mut FrameWriter) {
        self.write(Role::Receiver, channel, limits, out);
        self.write(Role::Sender, channel, limits, out);
    }

    fn write(&mut self, role: Role, channel: u16, limits: &Limits, out: &mut FrameWriter) {
        let range = &mut self.0[role_index(role)];
        if !core::mem::take(&mut range.open) {
            return;
        }

        let state = if range.state == ACCEPTED {
            Some(DeliveryState::Accepted)
        } else {
            Value::from_encoded(&range.state, limits)
                .ok()
                .and_then(|value| DeliveryState::from_value(value, limits).ok())
        };

        // A range of one delivery omits `last`, because one client reads a `last` of 0 as absent.
        let last = (range.last != range.first).then_some(range.last.0);
        let mut disposition = Disposition {
            role,
            first: range.first.0,
            last,
            settled: range.settled,
            state,
            batchable: false,
        };

        if out.try_frame(channel, |out| disposition.encode(out)) {
            return;
        }

        // The state is too large for the peer's frames, so its long fields are dropped, and then
        // all of it.
        disposition.state = state.map(|state| without_long_fields(&state));
        if out.try_frame(channel, |out| disposition.encode(out)) {
            return;
        }

        disposition.state = None;
        out.frame(channel, |out| disposition.encode(out));
    }
}

/// Returns a state without its fields of unbounded size.
fn without_long_fields<'a>(state: &DeliveryState<'a>) -> DeliveryState<'a> {
    match *state {
        DeliveryState::Rejected(mut rejected) => {
            if let Some(error) = &mut rejected.error {
                error.description = None;
                error.info = None;
            }
            DeliveryState::Rejected(rejected)
        }
        DeliveryState::Modified(mut modified) => {
            modified.message_annotations = None;
            DeliveryState::Modified(modified)
        }
        DeliveryState::Transactional(mut state) => {
            // An outcome cannot be a transactional state, so this recurses only once.
            state.outcome = state
                .outcome
                .and_then(|outcome| without_long_fields(&outcome.into()).outcome());
            DeliveryState::Transactional(state)
        }
        other => other,
    }
}
