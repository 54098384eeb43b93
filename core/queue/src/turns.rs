//! Lets a queue's consumers take turns with those of other brokers.
//!
//! A dispatch would give every new message to a local consumer with credit, before the lanes have
//! seen it. So the lanes first take the other brokers' share, and then allow as many deliveries as
//! they have left messages.

use crate::queue::Queue;

/// The consumers of a queue that are next in line for a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contenders {
    /// How many consumers have this priority.
    pub count: u32,
    /// The highest priority of a consumer with credit, or of any consumer if none has credit.
    pub priority: i32,
}

/// A queue's side of the turns.
#[derive(Clone, Copy, Debug)]
pub struct LocalTurns;

impl LocalTurns {
    /// Returns the consumers that are next in line.
    pub fn contenders(queue: &Queue) -> Contenders {
        let consumers = queue.indexed().consumers();
        if !queue.indexed().is_matching() {
            return Contenders {
                count: consumers.len() as u32,
                priority: 0,
            };
        }

        let priority_of = |id| {
            let options = queue.subscribers().options(id);
            options.map_or(0, |options| options.priority)
        };
        let best = consumers
            .attached()
            .map(|consumer| (consumer.credit() > 0, priority_of(consumer.id)))
            .max();
        let Some((_, priority)) = best else {
            return Contenders::default();
        };

        let equals = queue
            .indexed()
            .consumer_ids()
            .filter(|id| priority_of(*id) == priority);
        Contenders {
            count: equals.count() as u32,
            priority,
        }
    }

    /// Returns how many more messages the consumers may get. `None` means any number.
    pub fn allowance(queue: &Queue) -> Option<u64> {
        queue.indexed().consumers().allowance
    }

    /// Sets how many more messages the consumers may get, from the next dispatch on.
    pub fn set_allowance(queue: &mut Queue, allowance: Option<u64>) {
        queue.indexed_mut().consumers_mut().allowance = allowance;
    }
}
