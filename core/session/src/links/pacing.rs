//! Back-pressure on producers without credit: when their connections are not read, and when a
//! commit's answer waits.
//!
//! A pause belongs to the connection, because many clients open a new producer for every message.

use super::relay::Recipient;
use super::{BARE_IS_QUEUE, Broker, Publish, TxnWork};
use packhorse_engine::command::Blocked;
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{
    Answer, Body, LinkRef, LinksMail, Pacing, Pause, ProducerSignal, QueuesMail, Receipt, Request,
    TxnAnswer, TxnHandle,
};
use packhorse_engine::topology::Route;
use packhorse_model::{ConnectionId, ShardId, SortedMap};
use std::ops::RangeInclusive;

/// How much a connection may mail to other shards before it waits for them to catch up.
const FORWARD_BYTES: u32 = 2 << 20;
/// Estimated memory of a mailed message without its body.
const MAIL_BYTES: u32 = 256;

/// Why connections are paused, each with a link through which its front end is woken.
#[derive(Debug, Default)]
pub(super) struct Pauses(SortedMap<(ConnectionId, Pause), LinkRef>);

/// Returns the range of a connection's keys. `Disk` is the lowest reason, and `Shard` the highest.
fn all_of(connection: ConnectionId) -> RangeInclusive<(ConnectionId, Pause)> {
    (connection, Pause::Disk)..=(connection, Pause::Shard(ShardId(u16::MAX)))
}

fn wake(cx: &mut Context, link: LinkRef) {
    cx.outbox
        .answer(link, Answer::Producer(ProducerSignal::StoreChanged));
}

impl Pauses {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn insert(&mut self, cx: &mut Context, link: LinkRef, reason: Pause) {
        if self.0.insert((link.connection, reason), link).is_none() {
            wake(cx, link);
        }
    }

    pub(super) fn remove(&mut self, cx: &mut Context, link: LinkRef, reason: Pause) {
        if self.0.remove(&(link.connection, reason)).is_some() {
            wake(cx, link);
        }
    }

    pub(super) fn on_space_freed(&mut self, cx: &mut Context) {
        for (_, link) in self
            .0
            .extract_if(.., |(_, reason), _| *reason == Pause::Disk)
        {
            wake(cx, link);
        }
    }
}

impl TxnWork {
    /// Asks the address's queue to report when it has capacity. Returns false, and no answer
    /// follows, unless the address is a queue with limits.
    ///
    /// The answer is `Answer::Confirmed` once the queue is not full, or `Answer::Rejected` if it
    /// rejects messages.
    pub fn await_credit(
        &mut self,
        broker: &mut Broker<'_>,
        address: &str,
        receipt: Receipt,
    ) -> bool {
        let found = broker
            .addresses()
            .find_recipient(&self.user, address, BARE_IS_QUEUE);
        let Ok(Recipient::Found(Route {
            queue,
            limited: true,
            ..
        })) = found
        else {
            return false;
        };

        self.may_be_blocked = true;
        broker.request(queue, Request::AwaitCredit(receipt));
        true
    }

    /// Forgets the pauses of a closed connection, and tells the queues that may withhold its
    /// answers.
    pub(super) fn end_pacing(&mut self, broker: &mut Broker<'_>, connection: ConnectionId) {
        broker
            .links
            .pauses
            .0
            .extract_if(all_of(connection), |_, _| true)
            .for_each(drop);
        if std::mem::take(&mut self.may_be_blocked) {
            broker.queues.rounds_mut().broadcast_behind(broker.cx, || {
                Body::Queues(QueuesMail::ConnectionClosed(connection))
            });
        }
    }

    /// Delays the answer to a commit while a queue that the transaction sent to is full.
    ///
    /// Hands the answer to the next such queue, which sends it back when it has capacity. Returns
    /// the answer once no queue is left.
    pub(super) fn withhold_commit(
        &mut self,
        broker: &mut Broker<'_>,
        handle: TxnHandle,
        answer: TxnAnswer,
    ) -> Option<TxnAnswer> {
        let Some(queue) = self.pop_limited(handle) else {
            return Some(answer);
        };
        broker.request(queue, Request::WithholdCommit(Box::new(answer)));
        None
    }
}

impl Broker<'_> {
    /// Returns whether a connection must not be read, because of what it has published without
    /// credit.
    pub fn pauses_connection(&self, connection: ConnectionId) -> bool {
        self.links
            .pauses
            .0
            .range(all_of(connection))
            .next()
            .is_some()
    }

    /// Returns whether a connection is paused by a full queue or disk. Unlike
    /// [`Broker::pauses_connection`], this ignores the brief waits for another shard.
    pub fn blocks_connection(&self, connection: ConnectionId) -> bool {
        self.links
            .pauses
            .0
            .range(all_of(connection))
            .any(|((_, reason), _)| !matches!(reason, Pause::Shard(_)))
    }

    /// Returns whether disk space is below its watermark.
    pub fn is_disk_full(&self) -> bool {
        self.cx.storage.pressure().low_space
    }

    /// Pauses a link's connection until the full disk has space. The link is then signaled.
    pub fn pause_for_space(&mut self, link: LinkRef) {
        self.links.pauses.insert(self.cx, link, Pause::Disk);
    }

    /// Signals one of the broker's own producers when the full disk has space.
    pub(crate) fn signal_when_space_is_freed(&mut self, link: LinkRef) {
        self.links.awaiting_space.insert(link);
    }

    /// Handles a message that arrives while disk space is low. Pauses the connection if the sender
    /// waits for space, and otherwise refuses the message.
    #[cold]
    pub(super) fn on_low_space(
        &mut self,
        from: LinkRef,
        txns: &TxnWork,
        message: &Publish<'_>,
    ) -> Result<(), Error> {
        if message.pacing.waits_for_space() {
            self.pause_for_space(from);
            self.links.starved.insert(from);
            return Ok(());
        }

        let error = Error::disk_full();
        self.discard(txns, message, error.rollback_cause());
        Err(error)
    }

    /// Returns whether a message must stay in its producer's backlog, because the disk cannot take
    /// it.
    #[inline]
    pub(super) fn awaits_space(&self, message: &Publish<'_>) -> bool {
        message.pacing.waits_for_space()
            && self.cx.storage.pressure().low_space
            && !self
                .cx
                .storage
                .has_space_for(&message.head, &message.payload)
    }

    /// Fails for a message that still awaits space although its producer has closed.
    pub(super) fn check_space_after_close(
        &mut self,
        from: LinkRef,
        message: &Publish<'_>,
    ) -> Result<(), Error> {
        if !self.awaits_space(message) {
            return Ok(());
        }

        let text = "an unconfirmed message was dropped, because its producer closed while the data disk was full";
        self.log(Level::Warn, from.connection, text.into());
        Err(Error::disk_full())
    }

    /// Applies back-pressure for a message that was sent without credit and is about to go to its
    /// queue.
    pub(super) fn pace(
        &mut self,
        from: LinkRef,
        route: Route,
        txns: &mut TxnWork,
        message: &Publish<'_>,
    ) {
        txns.may_be_blocked |= route.limited;
        if let Some(handle) = message.txn
            && route.limited
            && message.pacing != Pacing::Windowed
        {
            txns.note_limited(handle, route.queue);
            if message.pacing.is_unrefusable() {
                self.request(route.queue, Request::PauseIfExhausted(from));
            }
        }

        if !self.cx.owns(route.queue) {
            self.limit_mail_in_flight(from, txns, message);
        }
    }

    /// Counts a message that goes to another shard. After every [`FORWARD_BYTES`], pauses the
    /// connection until each shard has worked through its mail.
    #[inline]
    fn limit_mail_in_flight(&mut self, from: LinkRef, txns: &mut TxnWork, message: &Publish<'_>) {
        txns.forwarded_bytes += message.payload.bytes_in_memory() as u32 + MAIL_BYTES;
        if txns.forwarded_bytes >= FORWARD_BYTES {
            txns.forwarded_bytes = 0;
            for shard in (0..self.cx.config.shards)
                .map(ShardId)
                .filter(|shard| *shard != from.shard)
            {
                self.links.pauses.insert(self.cx, from, Pause::Shard(shard));
                self.cx
                    .outbox
                    .send(shard, Body::Links(LinksMail::CatchUp(from)));
            }
        }
    }

    /// Lists the producers that wait for this shard's queues, and its own producers that wait for
    /// disk space.
    pub fn blocked(&self) -> Vec<Blocked> {
        let mut blocked: Vec<_> = self.queues.blocked().collect();
        if self.cx.storage.pressure().low_space && !self.links.starved.is_empty() {
            let links = self.links.starved.iter().map(|link| link.id()).collect();
            blocked.push(Blocked {
                address: None,
                links,
            });
        }
        blocked
    }
}
