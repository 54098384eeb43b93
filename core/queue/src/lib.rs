//! One queue: the states of its entries, their order, credit, dispatch, redelivery and dead
//! letters.
//!
//! A [`Queue`] is a state machine that one shard owns. It takes each [`Input`] in
//! [`Queue::handle`], and delivers entries in [`Queue::dispatch`]. It appends durable changes to
//! the batch of the current [`Turn`], and requests everything else as an [`Effect`]. It knows no
//! protocol, clock or I/O.
//!
//! Read in this order:
//!
//! 1. `entry`: the states and their transitions.
//! 2. `slot`, `list` and `history`: how entries are kept in memory.
//! 3. `limits`, `entries` and `indexed`: the three layers of a queue's state.
//! 4. `queue`: holds the owner of each feature, and lends them out as views
//!    (`docs/decisions/0044-queue-owners.md`). `queue::inputs` passes each [`Input`] to one.
//! 5. `intake`, `dispatch_pass`, `dispatch`, `settle` and `verdict`: the path of a message.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | entry | One message in this queue, named by its *sequence* number |
//! | head | The fields of a message that the queue reads: arrival, time to live, priority, flags |
//! | overlay | What was added to a message after it was stored: annotations, a dead-letter record |
//! | level | A priority from 0 to 9. Each level has its own list of entries |
//! | slot, place | An entry's fixed-size data in that list, and the slot's current index |
//! | ready | In the state `Available`, so that a consumer may get the entry |
//! | resident | In memory. An entry that only the store has is *paged* |
//! | deliveries, attempts | An entry's delivery count, and the failures that count to its limit |
//! | ticket | The number of a turn's batch. The store reports tickets durable in order |
//! | mark | A record that entries may have been delivered, which flags them after a crash |
//! | hold | A wait for a ticket, during which an entry must not be delivered |
//! | draw | To assign sequence numbers |
//! | part | What one transaction adds to and removes from this queue |
//! | relocation | The move of an entry to another queue of this broker |
//! | lane, peer | The path to a queue on another broker, and that broker |
//! | `work` | How many more entries the current dispatch may touch |
//! | `index` | Of a consumer: its position in the table of consumers, as opposed to its id |
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod activity;
mod backlog;
mod browse;
mod consumers;
mod context;
mod counts;
#[cfg(feature = "coverage")]
pub mod coverage;
mod discard;
mod dispatch;
mod dispatch_pass;
mod duplicates;
mod entries;
pub mod entry;
mod eviction;
mod exclusions;
mod footprint;
mod history;
mod in_use;
mod indexed;
mod input;
mod inspect;
mod intake;
mod lanes;
mod latency;
mod limits;
mod list;
mod marks;
mod matching;
mod operator;
mod options;
mod overdue;
mod paging;
mod pending;
mod planted;
mod queue;
mod rejected;
pub mod relocate;
mod retention;
mod returns;
mod settle;
mod slot;
mod subscribers;
pub mod suspects;
mod timers;
mod transactions;
mod turns;
mod verdict;
mod waits;

pub use activity::Activity;
pub use backlog::{BacklogView, Sparing};
pub use consumers::{ConsumerId, Consumers, Pace};
pub use counts::Stats;
pub use discard::{DiscardReason, Discards};
pub use duplicates::{IdBounds, Known, KnownIds};
pub use entries::Entries;
pub use eviction::Eviction;
pub use footprint::{Empty, Lazy};
pub use indexed::IndexedEntries;
pub use input::{Answer, Deliver, DeliveryKey, Effect, Enqueue, Gathered, Input, Relocation, Turn};
pub use inspect::EntryView;
pub use lanes::{
    Arrival, Arrived, Backlog, Departed, Departure, Departures, LaneCursor, Lanes, LanesMut,
    Receiver, Reclaim, Resolved,
};
pub use latency::{Histogram, Latency};
pub use limits::{Capacity, Limit, OpenWork, Overflow};
pub use matching::{Borrowed, Claimant, Contents, Gate, Inspected, MatchingStats, Serving};
pub use operator::{MoveKind, Removals};
pub use options::{ConsumerOptions, Passive};
pub use overdue::Overdue;
pub use paging::Window;
pub use queue::Queue;
pub use retention::{
    Actor, Keep, OutcomeKind, Remover, Retained, RetainedOutcome, RetentionChange, RetentionMut,
    RetentionRef, Section, mark_ttl, with_marked_ttl,
};
pub use settle::EarlierDeliveries;
pub use subscribers::{Subscribers, SubscribersRef};
pub use timers::{BACKOFF_KIND, Backoff, Timers};
pub use transactions::{PartItem, Transactions};
pub use turns::{Contenders, LocalTurns};
