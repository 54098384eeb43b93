//! Browsers see each ready or unsettled entry once, in order, without acquiring it.
//!
//! A browser is only a position in each priority level. It changes no count, needs no dispatch
//! mark, and delays no consumer. An entry that was hidden when the browser passed it, for example
//! by a delay or a transaction, is not shown later.
//!
//! Browsers whose next entry is only in the store take turns: one at a time requests its page and
//! its body. If all did, each load would push another's entries out of memory before they are shown.

use crate::consumers::ConsumerId;
use crate::context::Context;
use crate::entry::State;
use crate::footprint::Empty;
use crate::input::{Deliver, Effect};
use crate::lanes::Lanes;
use crate::list::Seen;
use crate::matching::Contents;
use crate::options::ConsumerOptions;
use crate::planted;
use crate::relocate::Relocations;
use crate::slot::Slot;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use packhorse_model::{Sequence, SortedMap, SortedSet};

/// Maximum entries that one browser visits per dispatch.
const STEPS_PER_DISPATCH: u32 = 64;

#[derive(Debug, Default)]
struct Browser {
    /// The total number of deliveries allowed. See [`crate::Input::Credit`].
    limit: u64,
    /// The total number of entries shown.
    delivered: u64,
    /// The next sequence number to visit in each priority level.
    from: Box<[Sequence; 10]>,
    /// The latest dispatch found nothing more to show.
    is_caught_up: bool,
    options: ConsumerOptions,
    /// What the latest dispatch could not show without a load.
    missing: Option<Missing>,
    /// The browser is in [`Browsers::loading`].
    is_in_line: bool,
    /// The browser has passed an entry since it joined the line.
    has_advanced: bool,
}

/// What must be loaded before a browser can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Page { level: u8, sequence: Sequence },
    Body { level: u8, sequence: Sequence },
}

impl Browser {
    fn credit(&self) -> u64 {
        self.limit.saturating_sub(self.delivered)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Browsers {
    all: SortedMap<ConsumerId, Browser>,
    /// The browsers that a dispatch visits.
    with_credit: SortedSet<ConsumerId>,
    /// The line of browsers that wait for a load. Only the first one requests it.
    loading: VecDeque<ConsumerId>,
}

impl Empty for Browsers {
    const EMPTY: &'static Browsers = &Browsers {
        all: SortedMap::new(),
        with_credit: SortedSet::new(),
        loading: VecDeque::new(),
    };
}

impl Browsers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the total credit of all browsers.
    pub(crate) fn credit(&self) -> u64 {
        self.all.values().map(Browser::credit).sum()
    }

    pub(crate) fn options(&self, id: ConsumerId) -> Option<&ConsumerOptions> {
        self.all.get(&id).map(|browser| &browser.options)
    }

    pub(crate) fn set_options(&mut self, id: ConsumerId, options: ConsumerOptions) {
        if let Some(browser) = self.all.get_mut(&id) {
            browser.options = options;
        }
    }

    pub(crate) fn credit_of(&self, id: ConsumerId) -> u64 {
        self.all.get(&id).map_or(0, Browser::credit)
    }

    /// Moves the browsers that wait for an unreadable entry past it. An entry that a consumer or
    /// lane holds cannot be set aside as damaged, and would otherwise block them.
    pub(crate) fn skip(&mut self, level: u8, sequence: Sequence) {
        for browser in self.all.values_mut() {
            let position = &mut browser.from[usize::from(level)];
            if *position == sequence {
                *position += 1;
            }
        }
    }

    /// Returns whether a browser has seen everything, or does not exist.
    pub(crate) fn is_caught_up(&self, id: ConsumerId) -> bool {
        self.all.get(&id).is_none_or(|browser| browser.is_caught_up)
    }

    #[cold]
    pub(crate) fn add(&mut self, id: ConsumerId) {
        self.all.insert(id, Browser::default());
    }

    /// Sets the total number of deliveries that a browser allows. Returns whether `id` is a
    /// browser.
    #[cold]
    pub(crate) fn set_limit(&mut self, id: ConsumerId, limit: u64) -> bool {
        let Some(browser) = self.all.get_mut(&id) else {
            return false;
        };
        browser.limit = limit;
        self.with_credit.insert(id);
        true
    }

    /// Removes a browser. Returns whether `id` was one.
    #[cold]
    pub(crate) fn remove(&mut self, id: ConsumerId) -> bool {
        self.with_credit.remove(&id);
        self.all.remove(&id).is_some()
    }
}

/// The result of one step of a browser.
#[derive(PartialEq, Eq)]
enum Next {
    /// An entry was shown, or did not match.
    Passed,
    /// Nothing more is visible.
    CaughtUp,
    /// The next entry's page or body must be loaded first.
    Missing(Missing),
    /// The start of a large message is being read.
    Reading,
    /// The browser has used its steps for this dispatch.
    OutOfSteps,
}

/// Shows entries to browsers.
pub(crate) struct Browsing<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) contents: &'a mut dyn Contents,
    pub(crate) relocations: &'a Relocations,
    pub(crate) lanes: &'a Lanes,
    /// From this sequence number on, a commit in progress may still add entries.
    pub(crate) first_drawn: Option<Sequence>,
}

impl Browsing<'_, '_> {
    /// Shows a slice of entries to each browser with credit. Returns whether more can be shown at
    /// once.
    pub(crate) fn show_all(&mut self, browsers: &mut Browsers) -> bool {
        let mut has_more = false;
        browsers.with_credit.retain(|&id| {
            let browser = browsers
                .all
                .get_mut(&id)
                .expect("a browser with credit is attached");
            let mut steps = STEPS_PER_DISPATCH;
            browser.missing = None;
            while browser.credit() > 0 {
                let next = self.show(id, browser, &mut steps);
                if next == Next::Passed {
                    browser.has_advanced = true;
                    continue;
                }

                if let Next::Missing(missing) = next {
                    browser.missing = Some(missing);
                }
                browser.is_caught_up = next == Next::CaughtUp;
                has_more |= next == Next::OutOfSteps;
                break;
            }

            if browser.missing.is_some() && !browser.is_in_line {
                browser.is_in_line = true;
                browser.has_advanced = false;
                browsers.loading.push_back(id);
            }
            browser.credit() > 0
        });

        has_more |= self.load_in_turn(browsers);
        has_more
    }

    /// Requests what the first browser in line is missing. Its turn ends once it has advanced. Returns
    /// whether the next turn begins with another dispatch.
    fn load_in_turn(&mut self, browsers: &mut Browsers) -> bool {
        let mut has_turn_ended = false;
        while let Some(&id) = browsers.loading.front() {
            let Some(browser) = browsers.all.get_mut(&id) else {
                browsers.loading.pop_front();
                continue;
            };

            if let Some(missing) = browser.missing
                && !browser.has_advanced
            {
                // Between two turns, the consumers may request a load.
                if !has_turn_ended {
                    self.request(missing);
                }
                return has_turn_ended;
            }

            has_turn_ended = true;
            browsers.loading.pop_front();
            browser.has_advanced = false;
            browser.is_in_line = browser.missing.is_some();
            if browser.is_in_line {
                browsers.loading.push_back(id);
            }
        }
        false
    }

    fn request(&mut self, missing: Missing) {
        match missing {
            Missing::Page { level, sequence } => self.cx.entries.want_page(level, sequence),
            Missing::Body { level, sequence } => self.cx.entries.load(level, sequence, self.cx.out),
        }
    }

    /// Advances a browser by one entry, and delivers that entry if it matches the selector.
    fn show(&mut self, id: ConsumerId, browser: &mut Browser, steps: &mut u32) -> Next {
        // A browser must not pass the positions at which a running commit will insert entries.
        let below = self.first_drawn.unwrap_or(Sequence::MAX);
        for level in (0..10u8).rev() {
            let Some(list) = self.cx.entries.base.reader().list(level) else {
                continue;
            };

            let from = &mut browser.from[usize::from(level)];
            let shows_unsettled = |slot: &Slot| match slot.packed.state() {
                State::Acquired => {
                    !browser.options.skips_acquired
                        && !self.relocations.contains(level, slot.sequence)
                }
                State::Moving => {
                    browser.options.sees_moving && self.lanes.loan_lane_of(slot.sequence).is_none()
                }
                _ => false,
            };
            let (sequence, place) = match list.visible(from, below, steps, shows_unsettled) {
                Some(Seen::Ready(sequence, place)) => (sequence, place),
                // A staged entry hides the rest of its level, but not the lower levels.
                Some(Seen::Pending | Seen::End) => continue,
                Some(Seen::Paged(sequence)) => {
                    return Next::Missing(Missing::Page { level, sequence });
                }
                None => return Next::OutOfSteps,
            };

            // The browser stays at this entry until it is examined, so that it can resume here.
            *from = sequence;
            if *steps == 0 {
                return Next::OutOfSteps;
            }
            *steps -= 1;

            let slot = *list.slot(place);
            if !slot.packed.resident(self.cx.turn.oldest_resident) {
                return Next::Missing(Missing::Body { level, sequence });
            }

            let mut is_match = true;
            if let Some(selector) = &browser.options.selector {
                // The body was found resident above, so the scan needs no bound.
                let oldest_resident = 0;
                let (_, mut scan) = self.cx.entries.scan(self.contents, oldest_resident, steps);
                let Some(result) = scan.evaluate(selector, &slot) else {
                    return Next::Reading;
                };
                is_match = result;
            }

            *from = sequence + 1;
            if !is_match {
                return Next::Passed;
            }

            browser.delivered += 1;
            self.deliver(id, &slot);
            return Next::Passed;
        }
        Next::CaughtUp
    }

    fn deliver(&mut self, consumer: ConsumerId, slot: &Slot) {
        let history = self.cx.entries.base.history_of(slot);
        let deliveries = planted::hide_redelivery(history.map_or(0, |history| history.deliveries));

        // With its own epoch, this delivery's key cannot settle a consumer's delivery of the entry.
        let epoch = self.cx.entries.base.next_epoch();
        self.cx.out.push(Effect::Deliver(Deliver {
            consumer,
            sequence: slot.sequence,
            epoch,
            deliveries,
            packed: slot.packed,
        }));
    }
}
