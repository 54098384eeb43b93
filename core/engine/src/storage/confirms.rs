//! The FIFO of work that waits for durability, ordered by ticket.

use packhorse_store::Ticket;
use std::collections::VecDeque;

/// Work of type `W` that is due once a ticket is durable.
#[derive(Debug)]
pub(crate) struct Confirms<W> {
    waiting: VecDeque<(Ticket, W)>,
    durable: Ticket,
}

impl<W> Confirms<W> {
    pub(crate) fn new() -> Confirms<W> {
        Confirms {
            waiting: VecDeque::new(),
            durable: Ticket(0),
        }
    }

    /// The last durable ticket.
    pub(crate) fn durable(&self) -> Ticket {
        self.durable
    }

    /// Returns the number of waiting items.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds `work`, which is due when `after` is durable. Tickets must not decrease between calls.
    pub(crate) fn wait(&mut self, after: Ticket, work: W) {
        debug_assert!(
            self.waiting.back().is_none_or(|(last, _)| *last <= after),
            "tickets ascend"
        );
        self.waiting.push_back((after, work));
    }

    /// Returns the newest item if it waits for `after`, so that the caller can merge more work into
    /// it.
    pub(crate) fn last_mut(&mut self, after: Ticket) -> Option<&mut W> {
        self.waiting
            .back_mut()
            .filter(|(ticket, _)| *ticket == after)
            .map(|(_, work)| work)
    }

    /// Records that all tickets up to `ticket` are durable.
    pub(crate) fn durable_up_to(&mut self, ticket: Ticket) {
        debug_assert!(ticket >= self.durable, "what was durable stays durable");
        self.durable = ticket;
    }

    /// Takes the oldest item if its ticket is durable.
    pub(crate) fn release(&mut self) -> Option<W> {
        self.waiting
            .pop_front_if(|(ticket, _)| *ticket <= self.durable)
            .map(|(_, work)| work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_released_in_order_and_never_before_its_ticket() {
        let mut confirms = Confirms::new();
        for (ticket, work) in [(1, 'a'), (1, 'b'), (2, 'c'), (4, 'd')] {
            confirms.wait(Ticket(ticket), work);
        }
        assert_eq!(confirms.release(), None);
        confirms.durable_up_to(Ticket(2));
        assert_eq!(
            [confirms.release(), confirms.release(), confirms.release()],
            [Some('a'), Some('b'), Some('c')]
        );
        assert_eq!(confirms.release(), None);
        confirms.durable_up_to(Ticket(3));
        assert_eq!((confirms.release(), confirms.len()), (None, 1));
        confirms.durable_up_to(Ticket(4));
        assert_eq!(confirms.release(), Some('d'));
    }
    #[test]
    fn only_the_last_work_of_the_same_ticket_may_cover_more() {
        let mut confirms = Confirms::new();
        assert_eq!(confirms.last_mut(Ticket(1)), None);
        confirms.wait(Ticket(1), 'a');
        confirms.wait(Ticket(1), 'b');
        assert_eq!(
            confirms.last_mut(Ticket(1)),
            Some(&mut 'b'),
            "not the first of that ticket"
        );
        assert_eq!(
            confirms.last_mut(Ticket(2)),
            None,
            "what waits for an earlier ticket is due too early for it"
        );
        confirms.wait(Ticket(2), 'c');
        assert_eq!(
            confirms.last_mut(Ticket(1)),
            None,
            "nothing may be added behind what waits for a later one"
        );
        assert_eq!(confirms.last_mut(Ticket(2)), Some(&mut 'c'));
    }
}
