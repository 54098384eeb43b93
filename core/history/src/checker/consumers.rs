//! Tracks consumer links: when each attached, what credit it granted and when, and how it ended.
//!
//! Credit gives a lower bound for the time at which a delivery was sent: the broker cannot send the
//! n-th delivery before credit for n deliveries was granted.

use super::messages::Place;
use packhorse_model::Map;
use std::collections::VecDeque;

/// The end of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detached {
    pub(crate) at: u64,
    pub(crate) orderly: bool,
    /// Whether the broker answered the detach, which proves that it received everything that the
    /// client sent before.
    pub(crate) answered: bool,
    /// When the reply was observed, or 0 if it was not.
    pub(crate) answered_at: u64,
}

#[derive(Debug)]
struct LastDelivery {
    priority: u8,
    /// The earliest time at which the broker can have sent it.
    from: u64,
    /// The index of its receipt.
    index: u32,
}

/// The state of one consumer link.
#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) file: u32,
    pub(crate) queue: u32,
    /// The time of the attach, or 0 if it was not recorded.
    pub(crate) attached_at: u64,
    pub(crate) presettled: bool,
    pub(crate) filtered: bool,
    pub(crate) received: u64,
    /// The total number of deliveries allowed so far, if credit is recorded.
    pub(crate) limit: Option<u64>,
    pub(crate) credit_place: Place,
    pub(crate) detached: Option<Detached>,
    /// The latest delivery of each priority.
    last: Vec<LastDelivery>,
    /// The delivery limits that are not yet used up, each with the time at which it was granted.
    grants: VecDeque<(u64, u64)>,
}

impl Consumer {
    /// The credit that the link has now, if it is recorded.
    pub(crate) fn credit(&self) -> Option<u64> {
        self.limit.map(|limit| limit.saturating_sub(self.received))
    }

    /// Returns whether deliveries may still be in flight to the link.
    pub(crate) fn may_get_more(&self) -> bool {
        let highest_limit = match self.grants.back() {
            Some((limit, _)) => *limit,
            None => self.limit.unwrap_or(u64::MAX),
        };
        self.received < highest_limit
    }

    /// Records a grant of credit.
    pub(crate) fn grant(&mut self, credit: u32, at: u64, place: Place) {
        let limit = self.received + u64::from(credit);
        self.limit = Some(limit);
        self.credit_place = place;
        // The broker may already have used credit that is withdrawn, so a lower limit does not
        // change the grants.
        if self
            .grants
            .back()
            .is_none_or(|(highest, _)| *highest < limit)
        {
            self.grants.push_back((limit, at));
        }
    }

    /// Records the link's latest delivery of a priority.
    pub(crate) fn note_delivery(&mut self, priority: u8, from: u64, index: u32) {
        let delivery = LastDelivery {
            priority,
            from,
            index,
        };
        match self.last.iter_mut().find(|last| last.priority == priority) {
            Some(last) => *last = delivery,
            None => self.last.push(delivery),
        }
    }

    /// Returns the latest delivery of some lower priority that was certainly sent after `time`.
    pub(crate) fn lower_after(&self, priority: u8, time: u64) -> Option<u32> {
        self.last
            .iter()
            .find(|last| last.priority < priority && last.from > time)
            .map(|last| last.index)
    }

    /// Counts a delivery, and returns the earliest time at which it can have been sent.
    pub(crate) fn receive(&mut self) -> u64 {
        self.received += 1;
        while let Some((limit, _)) = self.grants.front()
            && *limit < self.received
            && self.grants.len() > 1
        {
            self.grants.pop_front();
        }
        match self.grants.front() {
            Some((limit, at)) if *limit >= self.received => *at,
            _ => self.attached_at,
        }
    }
}

/// All links.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    pub(crate) all: Vec<Consumer>,
    by_id: Map<u32, u32>,
}

impl Consumers {
    /// Returns the index of a link, if it is known.
    pub(crate) fn find(&self, id: u32) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    /// Adds a link and returns its index.
    pub(crate) fn add(&mut self, id: u32, file: u32, queue: u32, attached_at: u64) -> u32 {
        let index = self.all.len() as u32;
        self.by_id.insert(id, index);
        self.all.push(Consumer {
            file,
            queue,
            attached_at,
            ..Consumer::default()
        });
        index
    }

    pub(crate) fn get(&self, index: u32) -> &Consumer {
        &self.all[index as usize]
    }

    pub(crate) fn get_mut(&mut self, index: u32) -> &mut Consumer {
        &mut self.all[index as usize]
    }
}
