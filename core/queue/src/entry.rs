//! The state machine of an entry: the one function that changes a state.
//!
//! The data of a state, such as a delivery or a deadline, is kept outside the entry, so that a
//! waiting entry stays small. `docs/states/entry.md` is generated from this file.

/// Why an entry is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A consumer acknowledged it.
    Acknowledged,
    /// The entry lives on in the dead-letter queue.
    DeadLettered,
    /// An operator purged it.
    Purged,
    /// An operator or a lane moved it: it lives on in another queue.
    Moved,
    /// The operation that was to add it failed or was rolled back. Its sequence number stays
    /// unused.
    Abandoned,
    /// The entry's time to live ran out.
    Expired,
}

/// The state of an entry: exactly one at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum State {
    /// Invisible until its record is durable, or until the transaction that adds it commits.
    Staged = 0,
    /// Ready.
    Available = 1,
    /// Ready at a later time.
    Scheduled = 2,
    /// Given to one consumer and not settled, or on its way to the dead-letter queue.
    Acquired = 3,
    /// The entry's delivery has ended inside an undecided transaction.
    Removing = 4,
    /// Handed to a peer.
    Moving = 5,
    /// The entry's body failed its checksum or could not be read.
    Damaged = 6,
    /// Removed. Its slot may remain as a tombstone.
    Gone = 7,
}

/// What can happen to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// The record that stores it is durable.
    Durable,
    /// The operation that was to add it has failed.
    Abandon,
    /// The entry is given to a consumer.
    Dispatch,
    /// The consumer has acknowledged it.
    Acknowledge,
    /// The entry comes back; the application did not see it.
    ReturnUnseen,
    /// The entry comes back unseen, but needs a record: it has new annotations, or is no longer a
    /// [suspect](crate::suspects).
    ReturnModified,
    /// The entry comes back; the application saw it.
    ReturnSeen,
    /// The delivery or its transaction was interrupted. The application may have seen the message,
    /// but has not failed on it.
    ReturnLost,
    /// The entry starts moving to another queue while no consumer holds it. The causes are repeated
    /// broker crashes, overflow, expiry, an operator's move, and a transaction that rejects it or
    /// uses its last attempt.
    Divert,
    /// The target of an operator's move has refused the entry.
    Stay,
    /// The entry must be dead-lettered, but the dead-letter queue is full.
    Postpone,
    /// The record that moves it to the dead-letter queue is written.
    DeadLetter,
    /// The record that moves it to an operator's queue is written.
    Move,
    /// The entry's body turned out to be unreadable.
    Damage,
    /// The entry is discarded, for example by an operator's purge.
    Purge,
    /// The delivery is settled in a transaction, or recovery finds it in a prepared branch.
    Remove,
    /// The transaction that has sent or acknowledged the entry commits.
    Commit,
    /// The transaction that has returned the entry as unseen commits.
    CommitUnseen,
    /// The transaction that has returned the entry as seen commits.
    CommitSeen,
    /// The transaction that has sent the entry rolls back, or an unprepared one that has settled
    /// it.
    Rollback,
    /// The prepared branch that has settled the entry rolls back.
    DecideRollback,
    /// The entry is handed to a lane, or recovery finds it in one.
    Leave,
    /// The peer has stored it.
    Left,
    /// The entry is taken back from a lane, and the peer does not have it.
    Reclaim,
    /// The entry is taken back from a lane, although the peer may have it.
    ReclaimInDoubt,
    /// The entry has become ready before the end of its delivery delay or redelivery back-off.
    Delay,
    /// The entry's delay or back-off has ended.
    Due,
    /// The record that moves it to the expiry queue is written.
    Expire,
    /// The entry has expired in a queue that discards such messages.
    Discard,
    /// The consumer keeps the entry and redelivers it by itself, possibly after a rollback.
    Retain,
    /// As `Retain`, after the rollback of a prepared branch.
    DecideRetain,
    /// As `Retain`, after a failure that was no fault of the entry.
    RetainInterrupted,
}

/// The record that a transition of a stored entry writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// Nothing durable changes.
    None,
    /// An `Acknowledge` record, which deletes the entry from the store.
    Acknowledge,
    /// `Redeliver`, durable before the next dispatch of the entry.
    Redeliver,
    /// `Relocate`, one record for both queues.
    Relocate,
    /// No further record. The transaction's durable prepare or decision record covers the change.
    Decided,
}

/// What an event does to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// State before.
    pub from: State,
    /// State after.
    pub to: State,
    /// Why, when the state after is [`State::Gone`].
    pub reason: Option<Reason>,
    /// Added to the entry's delivery count. An interruption, which adds no attempt, is counted only
    /// while the deliveries do not exceed the attempts. So repeated interruptions count once.
    pub deliveries: u32,
    /// Added to the entry's failed attempts, which count toward the delivery limit.
    pub attempts: u32,
    /// Record to write.
    pub record: Record,
}

/// An event that cannot happen in this state: the caller is wrong, or the event is late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry in state {state:?} cannot take the event {event:?}")]
pub struct Illegal {
    /// The state.
    pub state: State,
    /// The event.
    pub event: Event,
}

impl State {
    /// All states, in the order of their numbers.
    pub const ALL: [State; 8] = [
        State::Staged,
        State::Available,
        State::Scheduled,
        State::Acquired,
        State::Removing,
        State::Moving,
        State::Damaged,
        State::Gone,
    ];

    /// Whether entries in this state count as depth (invariant 6).
    pub fn in_depth(self) -> bool {
        !matches!(self, State::Staged | State::Gone)
    }

    /// Returns the state of a new entry. With `waits`, it must stay invisible until a record is
    /// durable.
    pub fn birth(waits: bool) -> State {
        if waits {
            State::Staged
        } else {
            State::Available
        }
    }
}

impl Event {
    /// All events.
    pub const ALL: &[Event] = &[
        Event::Durable,
        Event::Abandon,
        Event::Dispatch,
        Event::Acknowledge,
        Event::ReturnUnseen,
        Event::ReturnModified,
        Event::ReturnSeen,
        Event::ReturnLost,
        Event::Divert,
        Event::Stay,
        Event::Postpone,
        Event::DeadLetter,
        Event::Move,
        Event::Damage,
        Event::Purge,
        Event::Remove,
        Event::Commit,
        Event::CommitUnseen,
        Event::CommitSeen,
        Event::Rollback,
        Event::DecideRollback,
        Event::Leave,
        Event::Left,
        Event::Reclaim,
        Event::ReclaimInDoubt,
        Event::Delay,
        Event::Due,
        Event::Expire,
        Event::Discard,
        Event::Retain,
        Event::DecideRetain,
        Event::RetainInterrupted,
    ];
}

/// Decides what `event` does to an entry in `state`. Nothing else changes a state.
#[inline(always)]
pub fn transition(state: State, event: Event) -> Result<Transition, Illegal> {
    decide(state, event).ok_or(Illegal { state, event })
}

/// Returns what `event` does to an entry in `state`, or `None` if the event is illegal there.
/// Inlined, so that a constant event leaves only the check of the state.
#[inline(always)]
const fn decide(state: State, event: Event) -> Option<Transition> {
    use Event as E;
    use State as S;

    Some(match (state, event) {
        (S::Staged, E::Durable) => to(state, S::Available),
        (S::Staged, E::Abandon) => gone(state, Reason::Abandoned, Record::None),

        // Delivery and settlement.
        (S::Available, E::Dispatch) => to(state, S::Acquired),
        (S::Acquired, E::Acknowledge) => gone(state, Reason::Acknowledged, Record::Acknowledge),
        (S::Acquired, E::ReturnUnseen) => to(state, S::Available),
        (S::Acquired, E::ReturnModified) => back(state, 0, 0),
        (S::Acquired, E::ReturnSeen) => back(state, 1, 1),
        (S::Acquired | S::Removing, E::ReturnLost) => back(state, 1, 0),

        // The entry stays scheduled until the other queue has it.
        (S::Available | S::Removing, E::Divert) => to(state, S::Scheduled),
        (S::Scheduled, E::Stay) => to(state, S::Available),
        (S::Scheduled, E::Move) => gone(state, Reason::Moved, Record::Relocate),
        (S::Acquired, E::Postpone) => to(state, S::Scheduled),
        (S::Acquired | S::Scheduled, E::DeadLetter) => {
            gone(state, Reason::DeadLettered, Record::Relocate)
        }

        // Damage is found when a ready entry is loaded, or when a large message is streamed to its
        // consumer. A relocation does not read the body, and so finds none.
        (S::Available | S::Acquired, E::Damage) => to(state, S::Damaged),
        (S::Available | S::Scheduled | S::Damaged, E::Purge) => {
            gone(state, Reason::Purged, Record::Acknowledge)
        }

        // Transactions.
        (S::Available | S::Acquired, E::Remove) => to(state, S::Removing),
        (S::Staged, E::Commit) => to(state, S::Available),
        (S::Staged, E::Rollback) => gone(state, Reason::Abandoned, Record::None),
        (S::Removing, E::Commit) => gone(state, Reason::Acknowledged, Record::Decided),
        (S::Removing, E::CommitUnseen) => Transition {
            record: Record::Decided,
            ..back(state, 0, 0)
        },
        (S::Removing, E::CommitSeen | E::DecideRollback) => Transition {
            record: Record::Decided,
            ..back(state, 1, 1)
        },
        (S::Removing, E::Rollback) => back(state, 1, 1),
        (S::Acquired | S::Removing, E::Retain) => Transition {
            to: S::Acquired,
            ..back(state, 1, 1)
        },
        (S::Acquired | S::Removing, E::RetainInterrupted) => Transition {
            to: S::Acquired,
            ..back(state, 1, 0)
        },
        (S::Removing, E::DecideRetain) => Transition {
            to: S::Acquired,
            record: Record::Decided,
            ..back(state, 1, 1)
        },

        // Transfers to another broker.
        (S::Available, E::Leave) => to(state, S::Moving),
        (S::Moving, E::Left) => gone(state, Reason::Moved, Record::Acknowledge),
        (S::Moving, E::Reclaim) => to(state, S::Available),
        (S::Moving, E::ReclaimInDoubt) => back(state, 1, 0),

        // Delays and expiry.
        (S::Available, E::Delay) => to(state, S::Scheduled),
        (S::Scheduled, E::Due) => to(state, S::Available),
        (S::Scheduled, E::Expire) => gone(state, Reason::Expired, Record::Relocate),
        (S::Available | S::Scheduled, E::Discard) => {
            gone(state, Reason::Expired, Record::Acknowledge)
        }

        (
            S::Staged
            | S::Available
            | S::Scheduled
            | S::Acquired
            | S::Removing
            | S::Moving
            | S::Damaged
            | S::Gone,
            _,
        ) => {
            return None;
        }
    })
}

/// Returns a transition that changes only the state, and writes no record.
const fn to(from: State, to: State) -> Transition {
    Transition {
        from,
        to,
        reason: None,
        deliveries: 0,
        attempts: 0,
        record: Record::None,
    }
}

/// Returns a transition that removes the entry.
const fn gone(from: State, reason: Reason, record: Record) -> Transition {
    Transition {
        reason: Some(reason),
        record,
        ..to(from, State::Gone)
    }
}

/// Returns a transition that requeues the entry, adds to its counts and stores them.
const fn back(from: State, deliveries: u32, attempts: u32) -> Transition {
    Transition {
        deliveries,
        attempts,
        record: Record::Redeliver,
        ..to(from, State::Available)
    }
}
