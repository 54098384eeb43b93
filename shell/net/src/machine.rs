//! The two sides of a loop: the shard that it drives and the process that it runs in.

use crate::{HandshakeLimits, Mailbox, Post};
use packhorse_broker::{ConnectionMove, Effect, Forward, Input, Level, LoginCheck, Reply, Verdict};
use packhorse_catalog::log::LogRequest;
use packhorse_model::{ConnectionId, Now, ShardId};
use std::io::IoSlice;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

/// The state machine that a reactor drives: a shard of the broker, or a stand-in in tests.
pub trait Machine {
    /// Handles one input completely, and appends its effects to `out`.
    fn handle(&mut self, input: Input<'_>, now: Now, out: &mut Vec<Effect>);

    /// Ends a turn: polls the store, dispatches and submits the batch. Appends the effects to
    /// `out`.
    fn end_turn(&mut self, now: Now, out: &mut Vec<Effect>);

    /// Takes what the turn has asked of the cluster's catalog log.
    fn take_log_requests(&mut self) -> Vec<LogRequest> {
        Vec::new()
    }

    /// Takes the connections that the turn has sent to other shards.
    fn take_moves(&mut self) -> Vec<ConnectionMove> {
        Vec::new()
    }

    /// When a turn is due without any input, monotonic µs. A time in the past means at once.
    fn next_deadline(&self) -> Option<u64>;

    /// Fills `slices` with the start of a connection's pending output. Returns the number of
    /// slices, which is 0 if there is no output.
    fn output<'a>(&'a self, connection: ConnectionId, slices: &mut [IoSlice<'a>]) -> usize;

    /// Removes the first `bytes` of a connection's output, which have been written.
    fn written(&mut self, connection: ConnectionId, bytes: usize);

    /// Reports, just before a connection's loss, that its last written `bytes` were not sent.
    fn discarded(&mut self, _connection: ConnectionId, _bytes: usize) {}

    /// Returns whether the peer has logged in. Until then its transport buffers little input.
    fn is_authenticated(&self, _connection: ConnectionId) -> bool {
        true
    }
}

/// The process around the reactors. Its methods run on shard threads, so they must not block.
pub trait Host: Send + Sync + 'static {
    /// Reads the monotonic clock and the wall clock.
    fn now(&self) -> Now;

    /// Delivers the reply to an operator's command.
    fn reply(&self, id: u64, reply: Reply);

    /// Writes a line to the log.
    fn log(&self, shard: ShardId, level: Level, connection: Option<ConnectionId>, text: &str);

    /// Checks a login on another thread, and posts the answer to `mailbox`. By default every login
    /// fails.
    fn check_login(&self, check: LoginCheck, mailbox: &Arc<Mailbox>) {
        mailbox.post(Post::Mail(check.answer(Verdict::Wrong)));
    }

    /// Returns whether clients must log in. Those that are slow to do so then give way at the
    /// connection limit.
    fn requires_login(&self) -> bool {
        false
    }

    /// Returns how many connections the nodes of a cluster may have beyond the limit for clients.
    fn node_connections(&self) -> usize {
        0
    }

    /// In a cluster, returns the limits for handshakes on the plain AMQP listeners, where other nodes
    /// may ask for TLS.
    fn node_handshakes(&self) -> Option<HandshakeLimits> {
        None
    }

    /// Returns whether peers may be served. If not, listeners and connections are closed. Checked
    /// before any output. It may block until the answer is known.
    fn may_serve(&self) -> bool {
        true
    }

    /// Returns how many bytes a socket has taken and not sent, or 0 if that is unknown.
    fn unsent_bytes(&self, _socket: BorrowedFd<'_>) -> usize {
        0
    }

    /// Asks other nodes, and posts the answer to `mailbox`. Needed only if the broker shares a
    /// database.
    fn forward(&self, _forward: Forward, _mailbox: &Arc<Mailbox>) {}

    /// Passes a request to the catalog log, which posts its events to shard 0. Needed only in a
    /// cluster.
    fn request_from_log(&self, _request: LogRequest) {}

    /// Reports that a graceful shutdown is still storing non-persistent messages.
    fn shutdown_progressed(&self) {}

    /// Reports that a shard has completed its graceful shutdown.
    fn stopped(&self, shard: ShardId);

    /// The store has failed; the process must end.
    fn store_failed(&self, what: &str);
}

impl<S: packhorse_store::Store> Machine for packhorse_broker::Shard<S> {
    fn handle(&mut self, input: Input<'_>, now: Now, out: &mut Vec<Effect>) {
        packhorse_broker::Shard::handle(self, input, now, out);
    }

    fn end_turn(&mut self, now: Now, out: &mut Vec<Effect>) {
        packhorse_broker::Shard::end_turn(self, now, out);
    }

    fn take_log_requests(&mut self) -> Vec<LogRequest> {
        packhorse_broker::Shard::take_log_requests(self)
    }

    fn take_moves(&mut self) -> Vec<ConnectionMove> {
        packhorse_broker::Shard::take_moves(self)
    }

    fn next_deadline(&self) -> Option<u64> {
        packhorse_broker::Shard::next_deadline(self)
    }

    fn output<'a>(&'a self, connection: ConnectionId, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = packhorse_broker::Shard::output(self, connection);
        let mut count = 0;
        for (chunk, slice) in chunks.zip(slices) {
            *slice = IoSlice::new(chunk);
            count += 1;
        }
        count
    }

    fn written(&mut self, connection: ConnectionId, bytes: usize) {
        packhorse_broker::Shard::written(self, connection, bytes);
    }

    fn discarded(&mut self, connection: ConnectionId, bytes: usize) {
        packhorse_broker::Shard::discarded(self, connection, bytes);
    }

    fn is_authenticated(&self, connection: ConnectionId) -> bool {
        packhorse_broker::Shard::is_authenticated(self, connection)
    }
}
