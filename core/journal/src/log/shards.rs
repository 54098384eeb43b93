//! What the log has for each shard: tickets, events and recovered state.

use crate::page::Outline;
use packhorse_model::ShardId;
use packhorse_store::{Event, Recovered, Ticket};
use std::collections::VecDeque;

#[derive(Debug, Default)]
struct Shard {
    submitted: Ticket,
    durable: Ticket,
    /// The last ticket that an event has reported as durable.
    reported: Ticket,
    events: Vec<Event>,
    recovered: VecDeque<Recovered>,
    pages: VecDeque<Outline>,
    is_woken: bool,
}

impl Shard {
    fn wake(&mut self, id: u16, wakes: &mut Vec<ShardId>) {
        if !self.is_woken {
            self.is_woken = true;
            wakes.push(ShardId(id));
        }
    }
}

/// A mailbox for each shard. A shard is woken once, however much arrives before it polls.
pub(super) struct Shards {
    shards: Vec<Shard>,
    wakes: Vec<ShardId>,
    is_paged: bool,
}

impl Shards {
    /// Creates each shard's mailbox with its recovered state, and hands each page to the shard that
    /// owns its queue. `pages` is `None` if `recovered` lists every entry.
    pub(super) fn new(recovered: Vec<Vec<Recovered>>, pages: Option<Vec<Outline>>) -> Shards {
        let mut shards: Vec<Shard> = recovered
            .into_iter()
            .map(|items| Shard {
                recovered: items.into(),
                ..Shard::default()
            })
            .collect();

        let is_paged = pages.is_some();
        let count = shards.len() as u16;
        for page in pages.into_iter().flatten() {
            shards[usize::from(page.queue.owner(count).0)]
                .pages
                .push_back(page);
        }

        Shards {
            shards,
            wakes: Vec::new(),
            is_paged,
        }
    }

    pub(super) fn is_paged(&self) -> bool {
        self.is_paged
    }

    pub(super) fn next_ticket(&self, shard: ShardId) -> Ticket {
        self.shards[usize::from(shard.0)].submitted.next()
    }

    pub(super) fn issue_ticket(&mut self, shard: ShardId) -> Ticket {
        let state = &mut self.shards[usize::from(shard.0)];
        state.submitted = state.submitted.next();
        state.submitted
    }

    pub(super) fn set_durable(&mut self, shard: u16, ticket: Ticket) {
        let state = &mut self.shards[usize::from(shard)];
        state.durable = ticket;
        state.wake(shard, &mut self.wakes);
    }

    pub(super) fn send(&mut self, shard: u16, event: Event) {
        let state = &mut self.shards[usize::from(shard)];
        state.events.push(event);
        state.wake(shard, &mut self.wakes);
    }

    pub(super) fn broadcast(&mut self, event: impl Fn() -> Event) {
        for shard in 0..self.shards.len() as u16 {
            self.send(shard, event());
        }
    }

    pub(super) fn wake_all(&mut self) {
        for (state, id) in self.shards.iter_mut().zip(0..) {
            state.wake(id, &mut self.wakes);
        }
    }

    pub(super) fn take_wakes(&mut self, out: &mut Vec<ShardId>) {
        out.append(&mut self.wakes);
    }

    pub(super) fn poll(&mut self, shard: ShardId, out: &mut Vec<Event>) {
        let state = &mut self.shards[usize::from(shard.0)];
        state.is_woken = false;

        if state.durable > state.reported {
            state.reported = state.durable;
            out.push(Event::Durable {
                up_to: state.durable,
            });
        }
        out.append(&mut state.events);
    }

    /// Appends recovered items: queues first, then pages, then the rest. Returns whether more
    /// remain.
    pub(super) fn recover(
        &mut self,
        shard: ShardId,
        limit: usize,
        out: &mut Vec<Recovered>,
    ) -> bool {
        let Shard {
            recovered, pages, ..
        } = &mut self.shards[usize::from(shard.0)];

        let is_queue = |item: &mut Recovered| {
            matches!(item, Recovered::Queue { .. } | Recovered::NextQueueId(_))
        };
        for _ in 0..limit {
            if let Some(queue) = recovered.pop_front_if(is_queue) {
                out.push(queue);
            } else if let Some(page) = pages.pop_front() {
                out.push(Recovered::Page(Box::new(page.recovered())));
            } else if let Some(item) = recovered.pop_front() {
                out.push(item);
            } else {
                break;
            }
        }

        // Return memory early, because the shard's queues grow while these lists drain.
        if recovered.len() <= recovered.capacity() / 4 {
            recovered.shrink_to_fit();
        }
        if pages.len() <= pages.capacity() / 4 {
            pages.shrink_to_fit();
        }
        !(recovered.is_empty() && pages.is_empty())
    }
}
