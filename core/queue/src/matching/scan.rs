//! Read access to entries and to the fields of their messages, within a budget.

use super::cursor::Position;
use crate::entries::Reader;
use crate::exclusions::Exclusions;
use crate::footprint::Lazy;
use crate::paging::Pager;
use crate::slot::Slot;
use packhorse_model::{BrokerId, Content, EntryKey, Head, Origin, Overlay, QueueId, Seed};
use packhorse_selector::{Field, Fields, Selector, Value};

/// The budget of one scan. Passing an entry without reading its message takes one step.
pub(super) const SCAN_STEPS: u32 = 1024;
/// The steps that reading a message takes.
const READ_STEPS: u32 = 8;
/// Evaluating a selector takes one step for this many bytes of its text.
const SELECTOR_BYTES_PER_STEP: usize = 8;

/// Decodes messages and routes, whose formats the queue does not know.
pub trait Contents {
    /// Calls `read` with the fields of a message. For a large message it may instead begin to read
    /// the file, and call [`Subscribers::on_prefix_loaded`](crate::Subscribers::on_prefix_loaded)
    /// later.
    fn inspect(&mut self, message: Inspected<'_>, read: &mut dyn FnMut(&dyn Fields));

    /// Returns whether a message with this origin has been at `broker`.
    fn has_visited(&self, origin: &Origin, broker: BrokerId) -> bool;

    /// Returns how many bytes of a resident message are not its body.
    fn header_bytes(&self, _head: &Head, _place: packhorse_model::Resident) -> u64 {
        0
    }

    /// Returns the broker time and the sequence number of a message's first arrival, if an operator
    /// has put the message into this queue.
    fn first_sent(&self, _overlay: &Overlay) -> Option<(i64, u64)> {
        None
    }
}

/// A message whose fields a queue needs.
#[derive(Clone, Copy, Debug)]
pub struct Inspected<'a> {
    /// The message's entry.
    pub key: EntryKey,
    /// The message's head.
    pub head: Head,
    /// The message's content. A body is resident.
    pub content: Content,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// What was added to it since it was stored.
    pub overlay: Option<&'a Overlay>,
}

/// Messages without fields, for callers that cannot decode them.
pub(crate) struct NoContents;

impl Fields for NoContents {
    fn get(&self, _: Field<'_>) -> Value<'_> {
        Value::Null
    }
}

impl Contents for NoContents {
    fn inspect(&mut self, _: Inspected<'_>, read: &mut dyn FnMut(&dyn Fields)) {
        read(self);
    }

    fn has_visited(&self, _: &Origin, _: BrokerId) -> bool {
        false
    }
}

/// Why a search has no result yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    /// The budget is used up, and the search continues in the next dispatch.
    Yield,
    /// This entry's body must be loaded, or the page at this position.
    Body(Position),
    /// The start of a large message is being read, or the page of an entry that holds its group.
    Prefix,
    /// The search's index is incomplete, and may still find an earlier entry.
    Index,
    /// The search must skip an entry that its other users may take, so this user needs a copy.
    Shared,
}

/// What a search borrows to read entries and messages, with its remaining budget in `steps`.
pub(crate) struct Scan<'a> {
    pub(crate) queue: QueueId,
    pub(crate) seed: Seed,
    pub(crate) exclusions: &'a Exclusions,
    pub(crate) entries: Reader<'a>,
    pub(crate) contents: &'a mut dyn Contents,
    pub(crate) steps: &'a mut u32,
    pub(crate) oldest_resident: u64,
    pub(crate) pager: &'a mut Lazy<Pager>,
    pub(crate) examined: &'a mut u64,
}

impl<'a> Scan<'a> {
    /// Returns whether a resident entry matches a browser's selector, or `None` while the file of a
    /// large message is being read.
    pub(crate) fn evaluate(&mut self, selector: &Selector, slot: &Slot) -> Option<bool> {
        let is_match = self.read(slot, |fields| matches(selector, fields)).ok()?;
        // A browser's budget counts entries, and it has paid for one. A long selector counts as
        // several.
        let extra_entries = cost(Some(selector)) / READ_STEPS - 1;
        *self.steps = self.steps.saturating_sub(extra_entries);
        Some(is_match)
    }

    pub(super) fn ready(&self, position: Position) -> Option<&'a Slot> {
        let list = self.entries.list(position.level())?;
        Some(list.slot(list.ready_at(position.sequence())?))
    }

    pub(super) fn may_be_ready(&self, position: Position) -> bool {
        self.ready(position).is_some()
            || self
                .entries
                .list(position.level())
                .is_some_and(|list| list.pages.may_be_ready(position.sequence()))
    }

    pub(super) fn want_page(&mut self, position: Position) -> Pause {
        self.pager.want(position.level(), position.sequence());
        Pause::Body(position)
    }

    /// Returns how many entries of groups may be parked.
    pub(super) fn parking_limit(&self) -> u64 {
        self.pager
            .if_allocated()
            .map_or(u64::MAX, |pager| pager.window_entries() / 2)
    }

    /// Deducts steps from the budget, and yields when that is used up. Callers pay after the work,
    /// so that even the smallest budget makes progress.
    pub(super) fn spend(&mut self, steps: u32) -> Result<(), Pause> {
        *self.steps = self.steps.saturating_sub(steps);
        if *self.steps == 0 {
            Err(Pause::Yield)
        } else {
            Ok(())
        }
    }

    /// Calls `read` with the fields of an entry's message, or returns what must be loaded first.
    pub(super) fn read<R>(
        &mut self,
        slot: &Slot,
        read: impl Fn(&dyn Fields) -> R,
    ) -> Result<R, Pause> {
        let Slot {
            sequence,
            ref packed,
        } = *slot;
        if !packed.resident(self.oldest_resident) {
            return Err(Pause::Body(Position::new(packed.level(), sequence)));
        }

        let history = self.entries.history_of(slot);
        let message = Inspected {
            key: EntryKey {
                queue: self.queue,
                sequence,
            },
            head: packed.head(),
            content: packed.content(),
            deliveries: history.map_or(0, |history| history.deliveries),
            overlay: history.and_then(|history| history.overlay.as_deref()),
        };

        let mut result = None;
        self.contents
            .inspect(message, &mut |fields| result = Some(read(fields)));
        *self.examined += u64::from(result.is_some());
        result.ok_or(Pause::Prefix)
    }
}

/// Returns the steps for reading a message and evaluating a selector.
pub(super) fn cost(selector: Option<&Selector>) -> u32 {
    let text_bytes = selector.map_or(0, |selector| selector.text().len());
    READ_STEPS + (text_bytes / SELECTOR_BYTES_PER_STEP) as u32
}

pub(super) fn matches(selector: &Selector, fields: &dyn Fields) -> bool {
    /// Gives the trait object the sized type that [`Selector::matches`] requires.
    struct Dynamic<'a>(&'a dyn Fields);
    impl Fields for Dynamic<'_> {
        fn get(&self, field: Field<'_>) -> Value<'_> {
            self.0.get(field)
        }
    }

    selector.matches(&Dynamic(fields))
}
