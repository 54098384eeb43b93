//! Consumers and browsers share one space of ids. This module passes a request to whichever of the
//! two has the id, and a loaded body to both.

use crate::browse::Browsers;
use crate::consumers::ConsumerId;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::options::ConsumerOptions;
use alloc::vec::Vec;
use packhorse_model::{ReturnCause, Sequence};
use packhorse_store::Loaded;

/// The consumers and the browsers of a queue.
pub struct Subscribers<'a> {
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) browsers: &'a mut Lazy<Browsers>,
}

impl Subscribers<'_> {
    /// Gives a consumer or browser its options, directly after it has subscribed. A browser uses
    /// only the selector.
    pub fn set_options(self, id: ConsumerId, mut options: ConsumerOptions) {
        // The actor has no effect on dispatch, so it must not make the queue use a matcher.
        let actor = core::mem::take(&mut options.actor);
        if let Some(index) = self.entries.consumers().index(id) {
            self.entries.consumers_mut().set_actor(index, actor);
        }

        if options == ConsumerOptions::default() {
            return;
        }

        match self.entries.consumers().index(id) {
            Some(index) => self.entries.set_options(id, index, options),
            None => self.browsers.set_options(id, options),
        }
    }

    /// Sets the total number of deliveries that a consumer or browser allows.
    #[inline]
    pub(crate) fn set_limit(self, id: ConsumerId, limit: u64) {
        let is_browser = self.browsers.len() > 0 && self.browsers.set_limit(id, limit);
        if !is_browser {
            self.entries.consumers_mut().set_limit(id, limit);
            self.entries.expect_credit(id, 0);
        }
    }

    /// Sets the credit that a consumer will get as soon as its present credit is used. Call it
    /// after [`Input::Credit`](crate::Input::Credit), which resets it.
    #[inline]
    pub fn expect_credit(self, id: ConsumerId, further: u32) {
        if self.entries.consumers().len() > 0 {
            self.entries.consumers_mut().set_next_credit(id, further);
        }
        self.entries.expect_credit(id, further);
    }

    /// Resumes those that have waited for these bodies. Browsers skip the unreadable ones.
    #[inline]
    pub(crate) fn on_bodies_loaded(
        self,
        buffer: u64,
        loaded: &Loaded,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let skip = |sequence| {
            if let Some(browsers) = self.browsers.allocated() {
                browsers.skip(loaded.load.level, sequence);
            }
        };
        self.entries.on_loaded(buffer, loaded, skip, turn, out);
    }

    /// Continues after [`Contents::inspect`](crate::Contents::inspect) has read the start of a large
    /// message. An unreadable one is set aside.
    #[inline]
    pub fn on_prefix_loaded(
        self,
        sequence: Sequence,
        readable: bool,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let skip = |level| self.browsers.skip(level, sequence);
        self.entries
            .on_prefix_loaded(sequence, readable, skip, turn, out);
    }

    /// Removes a consumer or browser. Returns whether it was a browser.
    pub(crate) fn remove(self, id: ConsumerId, cause: ReturnCause) -> bool {
        if let Some(browsers) = self.browsers.allocated()
            && browsers.remove(id)
        {
            return true;
        }

        self.entries.unsubscribe(id, cause);
        false
    }
}

/// As [`Subscribers`], for reading.
pub struct SubscribersRef<'a> {
    pub(crate) entries: &'a IndexedEntries,
    pub(crate) browsers: &'a Lazy<Browsers>,
}

impl<'a> SubscribersRef<'a> {
    /// Credit that a consumer has left.
    #[inline]
    pub fn credit_of(self, id: ConsumerId) -> u64 {
        match self.entries.consumers().index(id) {
            Some(index) => self.entries.consumers().get(index).credit(),
            None => self.browsers.credit_of(id),
        }
    }

    /// Returns the options of a consumer or browser. `None` stands for the defaults.
    #[inline]
    pub fn options(self, id: ConsumerId) -> Option<&'a ConsumerOptions> {
        self.browsers
            .options(id)
            .or_else(|| self.entries.matching().options(id))
    }
}
