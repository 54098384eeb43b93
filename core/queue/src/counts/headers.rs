//! How many bytes of a queue's latest messages are not bodies, for a limit that counts only bodies.
//!
//! An entry has no room for the size of its header. The sizes are kept here in the order of
//! arrival, which is exact as long as messages leave in that order too.

use alloc::collections::VecDeque;

/// Beyond this many changes of the size, neighboring sizes are averaged.
const MAX_POINTS: usize = 1024;

/// The totals since the first message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Point {
    messages: u64,
    bytes: u64,
}

/// The headers between two neighboring points have the same size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeaderSizes {
    points: VecDeque<Point>,
    /// The bodies of all messages that were ever recorded.
    body_bytes: u64,
}

impl HeaderSizes {
    pub(crate) const EMPTY: HeaderSizes = HeaderSizes {
        points: VecDeque::new(),
        body_bytes: 0,
    };

    /// Adds the header of a new message, and forgets all but the `kept` messages before it.
    pub(crate) fn record(&mut self, bytes: u64, kept: u64) {
        let points = &mut self.points;
        if points.is_empty() {
            points.push_back(Point::default());
        }
        let last = points[points.len() - 1];

        if let Some(before) = points.len().checked_sub(2).map(|index| points[index])
            && last.bytes - before.bytes == (last.messages - before.messages) * bytes
        {
            points.pop_back();
        }
        points.push_back(Point {
            messages: last.messages + 1,
            bytes: last.bytes + bytes,
        });

        while points.len() > 2 && points[1].messages + kept <= last.messages {
            points.pop_front();
        }
        if points.len() > MAX_POINTS {
            // The count is odd, so the first and the last point stay.
            *points = points.iter().copied().step_by(2).collect();
        }
    }

    /// Takes back the latest header, because a rollback has removed a message before it became
    /// ready.
    pub(crate) fn forget_latest(&mut self) {
        let (Some(last), Some(&before)) = (self.points.pop_back(), self.points.back()) else {
            return;
        };

        let run = last.messages - before.messages;
        if run > 1 {
            self.points.push_back(Point {
                messages: last.messages - 1,
                bytes: last.bytes - (last.bytes - before.bytes) / run,
            });
        } else if self.points.len() == 1 {
            self.points.clear();
        }
    }

    /// Adds the body of a new message.
    pub(crate) fn record_body(&mut self, bytes: u64) {
        self.body_bytes = self.body_bytes.saturating_add(bytes);
    }

    /// Returns the body bytes of all messages since the start. Counting no more than these keeps a
    /// wrong estimate for earlier messages from dropping or rejecting anything.
    pub(crate) fn recorded_body_bytes(&self) -> u64 {
        self.body_bytes
    }

    /// Returns the header bytes of the `count` messages that precede the latest `skipped` ones.
    /// Messages from before a restart get the mean size. Returns `None` until a size is known.
    pub(crate) fn sum(&self, skipped: u64, count: u64) -> Option<u64> {
        let (first, last) = self.points.front().zip(self.points.back())?;
        let end = last.messages.saturating_sub(skipped).max(first.messages);
        let start = end.saturating_sub(count).max(first.messages);

        let mean = (last.bytes - first.bytes).div_ceil(last.messages - first.messages);
        let unknown = count - (end - start);
        Some(self.bytes_before(end) - self.bytes_before(start) + unknown * mean)
    }

    fn bytes_before(&self, messages: u64) -> u64 {
        let index = self
            .points
            .partition_point(|point| point.messages < messages)
            .max(1);
        let from = self.points[index - 1];
        let to = self.points[index];
        let share = u128::from(to.bytes - from.bytes) * u128::from(messages - from.messages);
        from.bytes + (share / u128::from(to.messages - from.messages)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_for_the_messages_that_are_kept() {
        let mut sizes = HeaderSizes::default();
        assert_eq!(sizes.sum(0, 1), None);

        for bytes in [900, 5, 5, 7, 30] {
            sizes.record(bytes, 3);
        }
        assert_eq!(
            [(0, 4), (1, 2), (0, 0)].map(|(skipped, count)| sizes.sum(skipped, count)),
            [47, 12, 0].map(Some)
        );
    }

    #[test]
    fn the_memory_is_bounded_and_the_total_is_kept() {
        let mut sizes = HeaderSizes::default();
        for number in 0..10_000 {
            sizes.record(10 + number % 2, number);
        }

        assert!(sizes.points.len() <= MAX_POINTS);
        assert_eq!(sizes.sum(0, 10_000), Some(105_000));
    }
}
