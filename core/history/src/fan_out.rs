//! The oracle of a topic workload, in which one send is owed to several subscriptions.
//!
//! Messages are numbered in the order of sending, and sent in groups: a transaction, or a single
//! message.

use packhorse_model::{SortedMap, SortedSet};
use std::ops::Range;

#[derive(Debug)]
struct Group {
    end: u64,
    /// The link that sent it. Order is promised per link and priority.
    link: u32,
    /// Whether the publisher was told that it is stored, or that it is not.
    stored: Option<bool>,
}

#[derive(Debug, Default)]
struct Subscription {
    is_selective: bool,
    received: SortedSet<u64>,
    latest: SortedMap<(u32, u8), u64>,
}

/// What was published to a topic, and what each of its subscriptions has received.
#[derive(Debug, Default)]
pub struct FanOut {
    groups: SortedMap<u64, Group>,
    subscriptions: Vec<Subscription>,
    is_unordered: bool,
    has_separate_copies: bool,
    damaged: SortedSet<u64>,
    violations: Vec<String>,
}

impl FanOut {
    /// The selector of a selective subscription.
    pub const SELECTOR: &str = "JMSPriority > 4";

    /// The lowest priority that [`FanOut::SELECTOR`] takes.
    pub const SELECTED_PRIORITY: u8 = 5;

    /// Returns the number of the message with this body.
    pub fn number(body: &[u8]) -> u64 {
        body.first_chunk()
            .map_or(u64::MAX, |bytes| u64::from_be_bytes(*bytes))
    }

    /// Returns the priority that a message must be sent with.
    pub fn priority(number: u64) -> u8 {
        if number.is_multiple_of(3) { 7 } else { 4 }
    }

    /// Returns the body that a message must be sent with.
    pub fn body(number: u64) -> Vec<u8> {
        number.to_be_bytes().repeat(1 + (number * 37 % 64) as usize)
    }

    /// Stops checking the order, because messages may take different routes.
    pub fn allow_any_order(&mut self) {
        self.is_unordered = true;
    }

    /// Lets a single message that was not confirmed reach only some subscriptions, as it may behind
    /// an exchange.
    pub fn allow_separate_copies(&mut self) {
        self.has_separate_copies = true;
    }

    /// Notes that the harness has destroyed a stored copy of a message, which is then owed to no
    /// one.
    pub fn note_damaged(&mut self, number: u64) {
        self.damaged.insert(number);
    }

    /// Adds a subscription that exists before the first send, and returns its index.
    pub fn subscribe(&mut self, is_selective: bool) -> usize {
        self.subscriptions.push(Subscription {
            is_selective,
            ..Subscription::default()
        });
        self.subscriptions.len() - 1
    }

    /// Returns how many messages have been sent.
    pub fn sent(&self) -> u64 {
        self.groups
            .last_key_value()
            .map_or(0, |(_, group)| group.end)
    }

    /// Returns the numbers of a group that is about to be sent.
    pub fn send(&mut self, link: u32, count: u64) -> Range<u64> {
        let first = self.sent();
        self.groups.insert(
            first,
            Group {
                end: first + count,
                link,
                stored: None,
            },
        );
        first..first + count
    }

    /// Records the broker's answer for the group that begins with `first`.
    pub fn answer(&mut self, first: u64, stored: bool) {
        self.groups
            .entry(first)
            .and_modify(|group| group.stored = Some(stored));
    }

    /// Records a delivery.
    pub fn receive(&mut self, index: usize, body: &[u8], is_redelivered: bool) {
        let number = FanOut::number(body);
        if let Err(problem) = self.check_delivery(index, number, body, is_redelivered) {
            self.violations
                .push(format!("subscription {index}: message {number} {problem}"));
        }
    }

    /// Adds a delivery to its subscription. The error says which rule the delivery breaks.
    fn check_delivery(
        &mut self,
        index: usize,
        number: u64,
        body: &[u8],
        is_redelivered: bool,
    ) -> Result<(), &'static str> {
        let subscription = &mut self.subscriptions[index];
        let group = match self.groups.range(..=number).next_back() {
            Some((_, group)) if number < group.end && body == FanOut::body(number) => group,
            _ => return Err("was never sent, or is damaged"),
        };
        if !subscription.takes(number) {
            return Err("does not match the selector");
        }

        let is_first = subscription.received.insert(number);
        if !is_first && !is_redelivered {
            return Err("was redelivered without the flag");
        }
        if is_redelivered || self.is_unordered {
            return Ok(());
        }

        let latest = subscription
            .latest
            .entry((group.link, FanOut::priority(number)))
            .or_default();
        *latest = number.max(*latest);

        // A message that could not be read is set aside, and may be readable after a restart. So it
        // may come late, but never early.
        if *latest > number && !self.damaged.contains(&number) {
            return Err("was delivered out of order");
        }
        Ok(())
    }

    /// Returns how many different messages each subscription has received.
    pub fn received(&self) -> Vec<usize> {
        self.subscriptions
            .iter()
            .map(|subscription| subscription.received.len())
            .collect()
    }

    /// Returns the first violations, once all subscriptions have been drained.
    pub fn violations(&self) -> Vec<String> {
        let judged = self
            .groups
            .iter()
            .filter_map(|(first, group)| self.judge(*first..group.end, group.stored));
        self.violations
            .iter()
            .cloned()
            .chain(judged)
            .take(5)
            .collect()
    }

    /// Checks I16 for a drained subscription whose consumers have acknowledged every delivery.
    /// `outcomes` has the number and the outcome of each message that the brokers retain for it.
    pub fn outcome_violation(&self, index: usize, outcomes: &[(u64, &str)]) -> Option<String> {
        let received = &self.subscriptions[index].received;
        let mut recorded = SortedMap::<u64, Vec<&str>>::default();
        for &number in received.iter() {
            recorded.insert(number, Vec::new());
        }
        for &(number, outcome) in outcomes {
            recorded.entry(number).or_default().push(outcome);
        }

        for (number, outcomes) in recorded.iter() {
            let expected: &[&str] = if received.contains(number) {
                &["acknowledged"]
            } else {
                &[]
            };
            if outcomes != expected && !self.damaged.contains(number) {
                return Some(format!(
                    "subscription {index}: message {number} has the outcomes {outcomes:?} instead of {expected:?}"
                ));
            }
        }
        None
    }

    /// Describes the violation, if any, of one group. A confirmed group must reach all its
    /// subscriptions, a refused one none, and an unanswered one either all or none.
    fn judge(&self, numbers: Range<u64>, stored: Option<bool>) -> Option<String> {
        let all = self.subscriptions.iter();
        let intact = numbers
            .clone()
            .filter(|number| !self.damaged.contains(number));

        // Count what each subscription should have received, and what it did receive.
        let owed: Vec<_> = all
            .clone()
            .map(|subscription| {
                intact
                    .clone()
                    .filter(|number| subscription.takes(*number))
                    .count()
            })
            .collect();
        let got: Vec<_> = all
            .map(|subscription| {
                intact
                    .clone()
                    .filter(|number| subscription.received.contains(number))
                    .count()
            })
            .collect();

        let may_be_partial =
            self.has_separate_copies && stored.is_none() && numbers.end - numbers.start == 1;
        let got_all = got == owed;
        let got_none = got.iter().all(|count| *count == 0);

        let answer = match stored {
            Some(true) if !got_all => "confirmed",
            Some(false) if !got_none => "refused or rolled back",
            None if !(got_all || got_none || may_be_partial) => "unanswered",
            _ => return None,
        };
        Some(format!(
            "messages {numbers:?} were {answer}, and the subscriptions got {got:?} of {owed:?}"
        ))
    }
}

impl Subscription {
    fn takes(&self, number: u64) -> bool {
        !self.is_selective || FanOut::priority(number) >= FanOut::SELECTED_PRIORITY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(stored: Option<bool>, deliveries: [&[u64]; 2]) -> usize {
        let mut oracle = FanOut::default();
        let first = oracle.send(0, 3).start;
        stored
            .into_iter()
            .for_each(|stored| oracle.answer(first, stored));
        for (is_selective, numbers) in [false, true].into_iter().zip(deliveries) {
            let index = oracle.subscribe(is_selective);
            numbers
                .iter()
                .for_each(|number| oracle.receive(index, &FanOut::body(*number), false));
        }
        oracle.violations().len()
    }

    #[test]
    fn a_group_must_reach_all_subscriptions_or_none_as_answered() {
        let answers = [Some(true), None, Some(false)];
        assert_eq!(
            answers.map(|stored| violations(stored, [&[0, 1, 2], &[0]])),
            [0, 0, 1]
        );
        assert_eq!(
            answers.map(|stored| violations(stored, [&[], &[]])),
            [1, 0, 0]
        );
        assert_eq!(
            answers.map(|stored| violations(stored, [&[0, 1, 2], &[]])),
            [1, 1, 1]
        );
    }

    #[test]
    fn exactly_the_received_messages_must_be_recorded_as_acknowledged() {
        let mut oracle = FanOut::default();
        let index = oracle.subscribe(false);
        oracle.send(0, 2);
        oracle.receive(index, &FanOut::body(0), false);

        let right = (0, "acknowledged");
        assert_eq!(oracle.outcome_violation(index, &[right]), None);
        for wrong in [
            &[][..],
            &[right, right],
            &[(0, "purged")],
            &[right, (1, "acknowledged")],
        ] {
            assert!(
                oracle.outcome_violation(index, wrong).is_some(),
                "{wrong:?}"
            );
        }
    }

    #[test]
    fn repeated_reordered_unknown_and_unselected_messages_are_violations() {
        for numbers in [&[0, 1, 2, 2][..], &[0, 2, 1], &[0, 1, 2, 3]] {
            assert_eq!(violations(None, [numbers, &[0]]), 1, "{numbers:?}");
        }
        assert_eq!(violations(None, [&[0, 1, 2], &[0, 1]]), 1);
    }

    #[test]
    fn a_message_that_was_unreadable_may_come_late() {
        let mut oracle = FanOut::default();
        let index = oracle.subscribe(false);
        oracle.send(0, 3);
        oracle.note_damaged(1);
        [0, 2, 1]
            .into_iter()
            .for_each(|number| oracle.receive(index, &FanOut::body(number), false));
        assert_eq!(oracle.violations(), [""; 0]);
    }

    #[test]
    fn a_message_that_was_unreadable_must_not_come_early() {
        let mut oracle = FanOut::default();
        let index = oracle.subscribe(false);
        oracle.send(0, 3);
        oracle.note_damaged(2);
        [0, 2, 1]
            .into_iter()
            .for_each(|number| oracle.receive(index, &FanOut::body(number), false));
        assert_eq!(
            oracle.violations(),
            ["subscription 0: message 1 was delivered out of order"]
        );
    }
}
