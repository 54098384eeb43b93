//! The log's own copy of the catalog, which tells the accepted proposals and provides snapshots.

use super::table::{Cursor, Page, Snapshot, Table};
use crate::{Error, ErrorKind};
use packhorse_catalog::State;
use packhorse_catalog::log::Entry;

/// About what an entry takes in the database besides its proposal.
const ENTRY_OVERHEAD_BYTES: usize = 100;

pub(super) struct Follower {
    state: State,
    cursor: Cursor,
    /// The latest snapshot that this node knows of.
    snapshot_number: i64,
    snapshot_bytes: usize,
    /// The size of the entries that were read since this node learned of that snapshot.
    entry_bytes: usize,
}

/// What a page has brought.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) entries: Vec<Entry>,
    /// This node's proposal has made a change, which waits for the other nodes to read it.
    pub(super) has_own_change: bool,
}

pub(super) fn decode(snapshot: &[u8]) -> Result<State, Error> {
    State::decode(snapshot).map_err(|_| {
        ErrorKind::Data.error(
            "the table packhorse.catalog_snapshot is damaged or from a newer release; restore the database or upgrade Packhorse",
        )
    })
}

impl Follower {
    pub(super) fn new(snapshot: &Snapshot) -> Result<Follower, Error> {
        Ok(Follower {
            state: decode(&snapshot.state)?,
            cursor: snapshot.cursor,
            snapshot_number: snapshot.cursor.number,
            snapshot_bytes: snapshot.state.len(),
            entry_bytes: 0,
        })
    }

    pub(super) fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns the snapshot as of the cursor.
    pub(super) fn encode(&self) -> Vec<u8> {
        self.state.encode()
    }

    /// Applies the entries after the cursor. `own` is the proposal that this node has just appended.
    pub(super) fn apply(&mut self, page: Page, own: Option<&[u8]>) -> Progress {
        let mut progress = Progress::default();
        for proposal in page.proposals {
            self.entry_bytes += ENTRY_OVERHEAD_BYTES + proposal.len();
            if self.state.apply(&proposal).is_none() {
                continue;
            }

            let position = self.state.position();
            let is_change = self.state.last_change() == position;
            progress.has_own_change |= is_change && own == Some(&proposal[..]);
            progress.entries.push(Entry {
                position,
                bytes: proposal.into(),
            });
        }

        self.cursor = page.end;
        progress
    }

    /// Replaces the snapshot once the entries after it outweigh it, so that a large catalog is
    /// rewritten rarely. Whichever node notices first does it.
    pub(super) async fn compact_if_due(
        &mut self,
        table: &mut Table,
        kept_entries: u32,
    ) -> Result<(), Error> {
        let kept_entries = i64::from(kept_entries);
        let has_enough_entries = self.cursor.number - self.snapshot_number >= kept_entries;
        if !has_enough_entries || self.entry_bytes < self.snapshot_bytes {
            return Ok(());
        }

        match table.snapshot_number().await? {
            Some(number) if number > self.snapshot_number => self.snapshot_number = number,
            _ => {
                let state = self.encode();
                table.compact(self.cursor, &state, kept_entries).await?;
                self.snapshot_number = self.cursor.number;
                self.snapshot_bytes = state.len();
            }
        }
        self.entry_bytes = 0;
        Ok(())
    }
}
