//! Browsers: consumers that see what is ready or delivered but not settled, in order and once each, and hold nothing.
//!
//! Must not know: protocols. A browser is a place in each level, a number: what is removed there is of no concern, what comes
//! later is seen later, and every entry is passed once. It changes no count, needs no mark, and nobody waits for it. An entry
//! that was hidden when it was passed, as by a delay or a transaction, is not shown when it comes back.

use crate::consumers::ConsumerId;
use crate::context::Context;
use crate::entry::State;
use crate::footprint::Empty;
use crate::input::{Deliver, Effect};
use crate::list::Seen;
use crate::matching::Contents;
use crate::options::ConsumerOptions;
use crate::planted;
use crate::relocate::Relocations;
use crate::slot::Slot;
use alloc::boxed::Box;
use packhorse_model::{Sequence, SortedMap, SortedSet};

/// Most entries that one browser passes in one dispatch.
const STEPS: u32 = 64;

#[derive(Debug, Default)]
struct Browser {
    /// As a consumer's: see [`crate::Input::Credit`].
    limit: u64,
    given: u64,
    /// What is below these numbers, one for each level, has been passed.
    from: Box<[Sequence; 10]>,
    /// Nothing more was to be seen the last time.
    quiet: bool,
    options: ConsumerOptions,
}

impl Browser {
    fn credit(&self) -> u64 {
        self.limit.saturating_sub(self.given)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Browsers {
    all: SortedMap<ConsumerId, Browser>,
    /// The browsers that a dispatch visits.
    with_credit: SortedSet<ConsumerId>,
}

impl Empty for Browsers {
    const EMPTY: &'static Browsers = &Browsers {
        all: SortedMap::new(),
        with_credit: SortedSet::new(),
    };
}

impl Browsers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Sum of their credit.
    pub(crate) fn credit(&self) -> u64 {
        self.all.values().map(Browser::credit).sum()
    }

    pub(crate) fn options(&self, id: ConsumerId) -> Option<&ConsumerOptions> {
        self.all.get(&id).map(|browser| &browser.options)
    }

    pub(crate) fn set_options(&mut self, id: ConsumerId, options: ConsumerOptions) {
        self.all
            .entry(id)
            .and_modify(|browser| browser.options = options);
    }

    pub(crate) fn credit_of(&self, id: ConsumerId) -> u64 {
        self.all.get(&id).map_or(0, Browser::credit)
    }

    /// Moves the browsers that wait for an unreadable entry past it. Only a ready one can be set aside as damaged.
    pub(crate) fn skip(&mut self, level: u8, sequence: Sequence) {
        let positions = self
            .all
            .values_mut()
            .map(|browser| &mut browser.from[usize::from(level)]);
        positions
            .filter(|from| **from == sequence)
            .for_each(|from| *from += 1);
    }

    /// Whether there is nothing for this one; also when there is no such browser.
    pub(crate) fn quiet(&self, id: ConsumerId) -> bool {
        self.all.get(&id).is_none_or(|b| b.quiet)
    }

    #[cold]
    pub(crate) fn add(&mut self, id: ConsumerId) {
        self.all.insert(id, Browser::default());
    }

    /// Returns whether `id` is a browser.
    #[cold]
    pub(crate) fn set_limit(&mut self, id: ConsumerId, limit: u64) -> bool {
        let Some(browser) = self.all.get_mut(&id) else {
            return false;
        };
        browser.limit = limit;
        self.with_credit.insert(id);
        true
    }

    /// Returns whether `id` was a browser.
    #[cold]
    pub(crate) fn remove(&mut self, id: ConsumerId) -> bool {
        self.with_credit.remove(&id);
        self.all.remove(&id).is_some()
    }
}

/// What a browser comes to.
#[derive(PartialEq, Eq)]
enum Next {
    /// An entry was shown, or did not match.
    Passed,
    /// Nothing is to be seen, or something must be waited for.
    Nothing { quiet: bool },
    /// It has passed enough for now.
    Enough,
}

/// Shows entries to browsers.
pub(crate) struct Browsing<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) contents: &'a mut dyn Contents,
    pub(crate) relocations: &'a Relocations,
    /// From this sequence number on, a commit in progress may still add entries.
    pub(crate) first_drawn: Option<Sequence>,
}

impl Browsing<'_, '_> {
    /// Shows browsers what they have credit for, a slice each; true: there is more.
    pub(crate) fn show_all(&mut self, browsers: &mut Browsers) -> bool {
        let mut more = false;
        browsers.with_credit.retain(|&id| {
            let browser = browsers
                .all
                .get_mut(&id)
                .expect("a browser with credit is attached");
            let mut steps = STEPS;
            while browser.credit() > 0 {
                let next = self.show(id, browser, &mut steps);
                if next != Next::Passed {
                    browser.quiet = next == Next::Nothing { quiet: true };
                    more |= next == Next::Enough;
                    break;
                }
            }
            browser.credit() > 0
        });
        more
    }

    fn show(&mut self, id: ConsumerId, browser: &mut Browser, steps: &mut u32) -> Next {
        // What a transaction adds is seen in its place, as soon as it is there.
        let below = self.first_drawn.unwrap_or(Sequence::MAX);
        for level in (0..10u8).rev() {
            let Some(list) = self.cx.entries.base.reader().list(level) else {
                continue;
            };
            let from = &mut browser.from[usize::from(level)];
            let is_held = |slot: &Slot| match slot.packed.state() {
                State::Acquired => {
                    !browser.options.skips_acquired
                        && !self.relocations.contains(level, slot.sequence)
                }
                State::Moving => browser.options.sees_moving,
                _ => false,
            };
            let (sequence, place) = match list.visible(from, below, steps, is_held) {
                Some(Seen::Ready(sequence, place)) => (sequence, place),
                // Others of its level may not be seen before it is; lower levels may.
                Some(Seen::Waits | Seen::End) => continue,
                Some(Seen::Paged(sequence)) => {
                    self.cx.entries.want_page(level, sequence);
                    return Next::Nothing { quiet: false };
                }
                None => return Next::Enough,
            };
            *from = sequence;
            if *steps == 0 {
                return Next::Enough;
            }
            *steps -= 1;
            let slot = *list.slot(place);
            if !slot.packed.resident(self.cx.turn.oldest_resident) {
                self.cx.entries.load(level, sequence, self.cx.out);
                return Next::Nothing { quiet: false };
            }
            let evaluate = |selector| {
                self.cx
                    .entries
                    .scan(self.contents, 0, steps)
                    .1
                    .evaluate(selector, &slot)
            };
            let Some(is_match) = browser
                .options
                .selector
                .as_deref()
                .map_or(Some(true), evaluate)
            else {
                return Next::Nothing { quiet: false };
            };
            *from = sequence + 1;
            if !is_match {
                return Next::Passed;
            }
            browser.given += 1;
            let deliveries = planted::hide_redelivery(
                self.cx
                    .entries
                    .base
                    .history_of(&slot)
                    .map_or(0, |history| history.deliveries),
            );
            // A number of its own, so that no word on it can be taken for one on a delivery.
            let epoch = self.cx.entries.base.next_epoch();
            let packed = slot.packed;
            self.cx.out.push(Effect::Deliver(Deliver {
                consumer: id,
                sequence,
                epoch,
                deliveries,
                packed,
            }));
            return Next::Passed;
        }
        Next::Nothing { quiet: true }
    }
}
