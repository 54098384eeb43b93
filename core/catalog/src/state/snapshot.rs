//! The encoding of a state. `docs/formats/catalog.md` describes it.

use super::{NodeState, State};
use crate::{Key, LogId, Record};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap};

const VERSION: u8 = 1;

wire_struct! {
    /// A state without its records and deletions.
    pub(crate) struct Header {
        log_id: LogId,
        position: u64,
        last_change: u64,
        founding_position: u64,
        founding_revision: u64,
        last_revision: u64,
        nodes: Vec<(BrokerId, NodeState)>,
    }
}

impl State {
    /// Returns the state's snapshot. Equal states have equal snapshots.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        self.header().put(&mut out);

        (self.records().count() as u32).put(&mut out);
        for (kind, name, record) in self.records() {
            (kind, name).put(&mut out);
            record.put(&mut out);
        }

        self.deletions.put(&mut out);
        out
    }

    /// Decodes a snapshot. Fails if it is damaged, or of a later release.
    pub fn decode(mut snapshot: &[u8]) -> Result<State, Malformed> {
        let input = &mut snapshot;
        if u8::get(input)? != VERSION {
            return Err(Malformed("version of the catalog's snapshot"));
        }

        let mut state = State::default();
        state.restore_header(Header::get(input)?);
        for _ in 0..u32::get(input)? {
            let key = Key::get(input)?;
            state.restore_record(&key, Record::get(input)?);
        }
        state.deletions = Wire::get(input)?;
        Ok(state)
    }

    pub(crate) fn header(&self) -> Header {
        Header {
            log_id: self.log_id,
            position: self.position,
            last_change: self.last_change,
            founding_position: self.founding_position,
            founding_revision: self.founding_revision,
            last_revision: self.last_revision,
            nodes: Vec::from_iter(self.nodes.clone()),
        }
    }

    pub(crate) fn restore_header(&mut self, header: Header) {
        self.log_id = header.log_id;
        self.position = header.position;
        self.last_change = header.last_change;
        self.founding_position = header.founding_position;
        self.founding_revision = header.founding_revision;
        self.last_revision = header.last_revision;
        self.nodes = SortedMap::from_iter(header.nodes);
    }

    pub(crate) fn restore_record(&mut self, key: &Key, record: Record) {
        self.records.insert(key, record);
    }
}

/// Fuzz target: reads the input as a snapshot, and as proposals that each follow their length.
/// Every resulting state must survive a round trip, which also rebuilds its indexes.
pub fn fuzz(mut input: &[u8]) {
    let check = |state: &State| assert_eq!(State::decode(&state.encode()).as_ref(), Ok(state));
    if let Ok(state) = State::decode(input) {
        check(&state);
    }

    let mut state = State::default();
    while let Ok(proposal) = <&[u8] as Wire>::get(&mut input) {
        state.apply(proposal);
        assert!(state.apply(proposal).is_none(), "a repeat is ignored");
    }
    check(&state);
}
