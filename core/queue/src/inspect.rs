//! A read-only view of entries and consumers, for operators.

use crate::consumers::{ConsumerId, Consumers};
use crate::entries::Entries;
use crate::entry::State;
use crate::history::NOBODY;
use crate::slot::Slot;
use packhorse_model::{Content, Head, Overlay, Sequence};

/// One live entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryView<'a> {
    /// The entry's sequence number.
    pub sequence: Sequence,
    /// The entry's state.
    pub state: State,
    /// The entry's head.
    pub head: Head,
    /// The entry's content, which may not be resident.
    pub content: Content,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Deliveries that count toward the delivery limit.
    pub attempts: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<&'a Overlay>,
    /// The consumer that holds it, and since when, in milliseconds of broker time.
    pub holder: Option<(ConsumerId, u64)>,
}

impl<'a> EntryView<'a> {
    pub(crate) fn new(entries: &'a Entries, consumers: &Consumers, slot: &Slot) -> EntryView<'a> {
        let Slot { sequence, packed } = slot;
        let history = entries.history_of(slot);
        EntryView {
            sequence: *sequence,
            state: packed.state(),
            head: packed.head(),
            content: packed.content(),
            deliveries: history.map_or(0, |history| history.deliveries),
            attempts: history.map_or(0, |history| history.attempts),
            overlay: history.and_then(|history| history.overlay.as_deref()),
            holder: history
                .filter(|history| history.consumer != NOBODY)
                .map(|history| (consumers.get(history.consumer).id, history.acquired_ms)),
        }
    }
}
