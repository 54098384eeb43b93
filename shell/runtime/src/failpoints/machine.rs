//! The failpoints between the turns of a shard. A turn's frames are written only after `end_turn`
//! has returned.

use super::store::{Kind, points};
use super::{Seen, WatchedStore, pass};
use packhorse_broker::{ConnectionMove, Effect, Input, Shard};
use packhorse_catalog::log::LogRequest;
use packhorse_model::{ConnectionId, Now};
use packhorse_net::Machine;
use packhorse_store::Store;
use std::io::IoSlice;

/// The points at the end of a turn, before any frame goes out.
const BEFORE_OUTPUT: &[(Kind, &str)] = &[
    (Kind::Redeliver, "entry.return.after_memory"),
    (Kind::Enqueue, "entry.enqueue.after_visible_before_confirm"),
    (Kind::Commit, "tx.commit.after_sync_before_reply"),
    (Kind::Decide, "xa.decide.after_apply_before_reply"),
];
const AFTER_OUTPUT: &[(Kind, &str)] = &[
    (Kind::Leave, "lane.src.after_send"),
    (Kind::Arrive, "lane.dst.after_confirm_sent"),
];

/// A shard wrapper that evaluates failpoints between turns.
pub(crate) struct WatchedMachine<S: Store> {
    shard: Shard<WatchedStore<S>>,
    seen: Seen,
    /// The points to pass once the output of that turn is written.
    after_output: Vec<&'static str>,
}

impl<S: Store> WatchedMachine<S> {
    /// Wraps `shard`, whose store must share `seen`.
    pub(crate) fn new(shard: Shard<WatchedStore<S>>, seen: Seen) -> WatchedMachine<S> {
        WatchedMachine {
            shard,
            seen,
            after_output: Vec::new(),
        }
    }
}

impl<S: Store> Machine for WatchedMachine<S> {
    fn handle(&mut self, input: Input<'_>, now: Now, out: &mut Vec<Effect>) {
        self.after_output.drain(..).for_each(pass);
        self.shard.handle(input, now, out);
    }

    fn end_turn(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.after_output.drain(..).for_each(pass);

        let acquired_before = self.shard.totals().acquired;
        self.shard.end_turn(now, out);

        let seen = self.seen.take();
        self.after_output.extend(points(AFTER_OUTPUT, &seen));
        if self.shard.totals().acquired > acquired_before {
            self.after_output.push("entry.dispatch.before_return");
            self.shard
                .delivery_marker()
                .as_part_of_latest(|| pass("entry.dispatch.after_pick"));
        }
        points(BEFORE_OUTPUT, &seen).for_each(pass);
    }

    fn take_log_requests(&mut self) -> Vec<LogRequest> {
        self.shard.take_log_requests()
    }

    fn take_moves(&mut self) -> Vec<ConnectionMove> {
        self.shard.take_moves()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.shard.next_deadline()
    }

    fn output<'a>(&'a self, connection: ConnectionId, slices: &mut [IoSlice<'a>]) -> usize {
        Machine::output(&self.shard, connection, slices)
    }

    fn written(&mut self, connection: ConnectionId, bytes: usize) {
        self.shard.written(connection, bytes);
    }

    fn discarded(&mut self, connection: ConnectionId, bytes: usize) {
        self.shard.discarded(connection, bytes);
    }

    fn is_authenticated(&self, connection: ConnectionId) -> bool {
        self.shard.is_authenticated(connection)
    }
}
