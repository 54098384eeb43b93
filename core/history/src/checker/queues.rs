//! Tracks each queue as a whole: its consumers, when it was seen empty, its counter readings, and
//! the gaps in which consumers with credit received nothing (for I9).

use super::Spread;
use super::brokers::Brokers;
use super::consumers::Consumers;
use super::messages::Place;
use super::transactions::Moment;
use crate::event::Counters;
use packhorse_model::{Map, sort_by_key};

/// A period in which a queue delivered nothing, although a consumer had credit and all processes
/// were running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// A consumer that had credit throughout the gap.
    pub(crate) consumer: u32,
}

/// A link that was closed while deliveries may have been in flight. The broker released those
/// deliveries without the client recording them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unread {
    pub(crate) consumer: u32,
    pub(crate) attached_at: u64,
    pub(crate) detached_at: u64,
    /// The time by which the broker had certainly released them.
    pub(crate) released_by: u64,
}

/// A pre-settled link that ended with deliveries possibly in flight. Those messages are
/// legitimately lost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PresettledLoss {
    pub(crate) detached_at: u64,
    /// The broker may have kept sending to the link until this time.
    pub(crate) noticed_by: u64,
}

/// A reading of the broker's counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) counters: Counters,
    /// Whether the queue had no attached link at the time.
    pub(crate) unattended: bool,
    /// The queue's totals may have restarted from zero, because the broker had stopped before or
    /// the queue had been deleted.
    pub(crate) totals_were_reset: bool,
}

/// One queue.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// The index of the queue's broker in `Brokers`.
    pub(crate) broker: u32,
    /// Set if it spans several brokers.
    pub(crate) spread: Option<Spread>,
    /// The times at which the queue was seen empty.
    pub(crate) drained: Vec<Moment>,
    /// Whether a consumer with a selector ever attached, which makes it unknown what the others
    /// should have received.
    pub(crate) filtered: bool,
    /// Whether the queue ever refused a message.
    pub(crate) refuses: bool,
    pub(crate) unread: Vec<Unread>,
    pub(crate) presettled_lost: Vec<PresettledLoss>,
    pub(crate) readings: Vec<Reading>,
    /// The times of the quiet counter readings, in ascending order.
    pub(crate) quiet: Vec<u64>,
    pub(crate) gaps: Vec<Gap>,
    /// The currently attached links.
    pub(crate) attached: Vec<u32>,
    /// The time of the last event that ended or could explain a delivery gap.
    since: u64,
}

impl Queue {
    pub(crate) fn spans_brokers(&self) -> bool {
        self.spread.is_some()
    }

    /// Returns the last time at or before `at` at which the queue was seen empty.
    pub(crate) fn drained_before(&self, at: u64) -> Option<u64> {
        let after = self.drained.partition_point(|drained| drained.at <= at);
        after.checked_sub(1).map(|last| self.drained[last].at)
    }

    /// Returns the time of the first quiet reading at or after `at`.
    pub(crate) fn quiet_after(&self, at: u64) -> Option<u64> {
        self.quiet
            .get(self.quiet.partition_point(|quiet| *quiet < at))
            .copied()
    }

    /// Returns whether a message sent at `sent` may have been lost with a pre-settled link before
    /// `until`.
    pub(crate) fn lost_presettled(&self, sent: u64, until: u64) -> bool {
        self.presettled_lost
            .iter()
            .any(|loss| loss.detached_at <= until && loss.noticed_by >= sent)
    }

    /// Ends the current period without deliveries, because an event at `now` ends or explains it.
    /// Records the period as a gap if it was long enough.
    ///
    /// `alive` has the time of each file's last tick.
    pub(crate) fn end_gap(
        &mut self,
        now: u64,
        stuck_ns: u64,
        links: &Consumers,
        alive: &[u64],
        brokers: &Brokers,
    ) {
        let since = std::mem::replace(&mut self.since, now);
        if !brokers.is_healthy(self.broker) || now.saturating_sub(since) < stuck_ns {
            return;
        }

        let last_end = brokers.last_end(self.broker);
        let mut to = now;
        let mut with_credit = None;
        for &index in &self.attached {
            let consumer = links.get(index);
            // A link from before the broker's last stop died with that process.
            if consumer.attached_at < last_end {
                continue;
            }
            // After its last tick, a client may have received messages without recording them.
            if consumer.may_get_more() {
                to = to.min(alive[consumer.file as usize]);
            }
            if !consumer.filtered && consumer.credit().is_some_and(|credit| credit > 0) {
                with_credit = Some(index);
            }
        }
        if let Some(consumer) = with_credit
            && to.saturating_sub(since) >= stuck_ns
        {
            self.gaps.push(Gap {
                from: since,
                to,
                consumer,
            });
        }
    }
}

/// All queues.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    pub(crate) all: Vec<Queue>,
    by_name: Map<String, u32>,
    last: u32,
}

impl Queues {
    /// Returns the index of the named queue, and adds the queue at time `now` if it is new.
    pub(crate) fn index(&mut self, name: &str, now: u64) -> u32 {
        if self
            .all
            .get(self.last as usize)
            .is_some_and(|queue| queue.name == name)
        {
            return self.last;
        }

        self.last = self.number(name).unwrap_or_else(|| {
            let index = self.all.len() as u32;
            self.by_name.insert(name.to_owned(), index);
            self.all.push(Queue {
                name: name.to_owned(),
                broker: Brokers::ALL,
                since: now,
                ..Queue::default()
            });
            index
        });
        self.last
    }

    /// Returns the named queue, if the history mentions it.
    pub(crate) fn find(&self, name: &str) -> Option<&Queue> {
        self.by_name
            .get(name)
            .map(|index| &self.all[*index as usize])
    }

    /// Returns the index of the named queue, if the history mentions it.
    pub(crate) fn number(&self, name: &str) -> Option<u32> {
        self.by_name.get(name).copied()
    }

    /// Sorts the lists that are searched by time, after all files are read. The merge leaves them
    /// only nearly sorted.
    pub(crate) fn finish(&mut self) {
        for queue in &mut self.all {
            queue.drained.sort_unstable();
            sort_by_key(&mut queue.readings, |reading| reading.at);
            queue.quiet = queue
                .readings
                .iter()
                .filter(|reading| reading.counters.quiet)
                .map(|reading| reading.at)
                .collect();
        }
    }

    pub(crate) fn get(&self, index: u32) -> &Queue {
        &self.all[index as usize]
    }

    pub(crate) fn get_mut(&mut self, index: u32) -> &mut Queue {
        &mut self.all[index as usize]
    }
}
