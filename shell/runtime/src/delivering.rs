//! Tells whether the current thread is delivering messages, because only a crash at such a time counts against one
//! (`docs/decisions/0010-poison-guard.md`).

use packhorse_broker::{Effect, Input};
use packhorse_model::{ConnectionId, Now};
use packhorse_net::Machine;
use std::cell::Cell;
use std::io::IoSlice;

thread_local! {
    /// It has a constant initializer and no destructor, so a signal handler may read it.
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_active() -> bool {
    IS_ACTIVE.get()
}

/// A shard that marks the parts of a turn in which it delivers.
pub(crate) struct Marked<M>(pub(crate) M);

impl<M: Machine> Machine for Marked<M> {
    fn handle(&mut self, input: Input<'_>, now: Now, out: &mut Vec<Effect>) {
        // Mail brings the deliveries of other shards. A crash at any other input is caused by a client or a command.
        IS_ACTIVE.set(matches!(input, Input::Mail(_)));
        self.0.handle(input, now, out);
        IS_ACTIVE.set(false);
    }

    fn end_turn(&mut self, now: Now, out: &mut Vec<Effect>) {
        IS_ACTIVE.set(true);
        self.0.end_turn(now, out);
        IS_ACTIVE.set(false);
    }

    fn next_deadline(&self) -> Option<u64> {
        self.0.next_deadline()
    }

    fn output<'a>(&'a self, connection: ConnectionId, slices: &mut [IoSlice<'a>]) -> usize {
        self.0.output(connection, slices)
    }

    fn written(&mut self, connection: ConnectionId, bytes: usize) {
        // Deliveries that waited for space in the output continue here.
        IS_ACTIVE.set(true);
        self.0.written(connection, bytes);
        IS_ACTIVE.set(false);
    }

    fn is_authenticated(&self, connection: ConnectionId) -> bool {
        self.0.is_authenticated(connection)
    }
}
