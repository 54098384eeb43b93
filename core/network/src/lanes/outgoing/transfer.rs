//! Takes messages from the queue and encodes them. A large message is streamed, and the lane waits
//! for its confirm.

use super::{Outgoing, Refusable, UnconfirmedBatch};
use crate::lanes::restrictions::Scope;
use crate::lanes::selection::{Local, Rules};
use crate::lanes::transit::relative;
use crate::lanes::unconfirmed::Unconfirmed;
use crate::lanes::{Env, INLINE_BYTES, STREAM_WINDOW_BYTES, oversize};
use bytes::Bytes;
use packhorse_lane::wire::{ToTarget, Transfer, Wire};
use packhorse_lane::{Phase, Route};
use packhorse_model::{Content, Identity, LargeId, Origin, Sequence};
use packhorse_queue::{Departed, Departure, LaneCursor, Reclaim};

/// Limits of one batch, so that lanes take turns.
const BATCH_MESSAGES: u64 = 2048;
const BATCH_BYTES: u64 = 512 << 10;
/// A nearly full window still admits this much, which spares the store many tiny batches.
const MIN_BATCH_BYTES: u64 = 16 << 10;
/// Unconfirmed bytes of one lane.
const IN_FLIGHT_BYTES: u64 = 12 << 20;
const CHUNK_BYTES: u64 = 256 << 10;
/// Approximate size of a frame without its content.
const FRAME_BYTES: u64 = 160;
/// Follows the route of a lent message.
const LENT: u8 = 1;

#[derive(Debug)]
pub(super) struct Download {
    number: u64,
    from: Place,
    length: u64,
    sent: u64,
    /// Bytes that the target has written.
    written: u64,
    /// The token of the read in progress.
    reading: Option<u64>,
}

#[derive(Debug)]
enum Place {
    File(LargeId),
    Memory(Bytes),
}

impl Outgoing {
    /// Sends up to `count` messages that pass the filter, and returns how many.
    pub(in crate::lanes) fn send_messages(
        &mut self,
        env: &mut Env<'_>,
        rules: &Rules,
        unconfirmed: &Unconfirmed,
        count: u64,
        cursor: &mut LaneCursor,
        mut filter: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> u64 {
        let is_free =
            count > 0 && self.download.is_none() && self.in_flight_bytes < IN_FLIGHT_BYTES;
        let Some(session) = self.session else {
            return 0;
        };
        if !is_free || !env.has_reached(self.retry_at_ms) {
            return 0;
        }
        let is_to_node = self.leads_to_node(env.cx);
        if is_to_node && env.is_held() {
            return 0;
        }

        let Some(outlet) = env.shared.outlets.get_mut(session) else {
            return 0;
        };
        let admitted_bytes = outlet.admit(env.id, env.cx.now.mono_ms());
        if admitted_bytes == 0 {
            return 0;
        }

        let departure = Departure {
            lane: self.id,
            epoch: self.source.epoch(),
            first_number: self.source.next_number(),
            max_count: count.min(BATCH_MESSAGES),
            max_bytes: admitted_bytes.clamp(MIN_BATCH_BYTES, BATCH_BYTES),
        };
        let batch = env
            .queues
            .lend_with_contents(env.cx, env.id, |queue, contents, turn, out| {
                let batch = queue.departures(turn, out).leave_matching(
                    departure,
                    cursor,
                    &mut filter,
                    contents,
                );
                if batch.is_empty() && rules.takes_delayed {
                    queue.departures(turn, out).leave_delayed(departure, filter)
                } else {
                    batch
                }
            });
        let batch = batch.unwrap_or_default();

        let count = batch.len() as u64;
        if count == 0 {
            return 0;
        }
        if is_to_node {
            env.lapse_holds();
        }

        let Some(outlet) = env.shared.outlets.get_mut(session) else {
            return 0;
        };
        let bytes: u64 = batch
            .iter()
            .map(|message| FRAME_BYTES + message.content.length().min(STREAM_WINDOW_BYTES))
            .sum();
        outlet.frames.reserve(bytes.min(INLINE_BYTES) as usize);
        outlet.in_flight_bytes += bytes;
        outlet.has_transfers = true;

        self.record_batch(env, count, bytes);
        self.send_batch(env, rules, unconfirmed, batch);
        count
    }

    /// Records that `count` messages with a total of `bytes` now wait for the target's confirm.
    #[inline]
    fn record_batch(&mut self, env: &Env<'_>, count: u64, bytes: u64) {
        if self.moving() == 0 {
            self.waiting_since_ms = env.now_ms();
        }
        let end = self.source.leave(count).end;
        self.unconfirmed.push_back(UnconfirmedBatch { end, bytes });
        self.in_flight_bytes += bytes;
    }

    /// Encodes the messages of a batch, and takes back those that the peer cannot accept. Stops
    /// after a message that must be streamed.
    fn send_batch(
        &mut self,
        env: &mut Env<'_>,
        rules: &Rules,
        unconfirmed: &Unconfirmed,
        batch: Vec<Departed>,
    ) {
        // Consecutive messages usually have the same route, so it is extended only when it changes.
        let mut route_before = None;
        let mut route = Vec::new();
        let lends = rules.send_policy.lends;
        for mut message in batch {
            let before = message.origin.as_ref().map(|origin| &origin.route);
            if route.is_empty() || route_before.as_ref() != before {
                route_before = before.cloned();
                route = self.extend_route(env, rules, before, lends);
            }
            if lends {
                message.origin = None;
                self.has_lent = true;
            }

            if let Some((bytes, max)) = oversize(
                message.content.length(),
                message.overlay.as_deref(),
                &self.credit,
            ) {
                let why = format!(
                    "too large: the message has {bytes} bytes, and the bridge's destination takes {max}"
                );
                self.skip(env, message.number, &why);
            } else {
                self.send_message(env, rules, unconfirmed, message, &route);
            }

            if self.download.is_some() {
                return self.send_chunks(env);
            }
        }
    }

    /// Returns a message's encoded route with the hop to the peer added. `before` is its route so
    /// far.
    fn extend_route(
        &mut self,
        env: &Env<'_>,
        rules: &Rules,
        before: Option<&Bytes>,
        lends: bool,
    ) -> Vec<u8> {
        let mut route = before
            .and_then(|route| Route::decode(route).ok())
            .unwrap_or(Route::new(rules.own, env.id));
        if lends {
            route.rebase(rules.own, env.id);
        }

        let is_loan = lends || rules.send_policy.scope == Scope::LentBy(rules.peer);
        // Remove former borrowers from the route of a message that was lent. Otherwise the return
        // delay would apply to it, and the rest of its group would overtake it.
        if !is_loan
            && rules.is_within_cluster()
            && before.is_some_and(|route| Origin::lender(route).is_some())
        {
            route.forget_other_nodes(rules.own);
        }
        if rules.local == Local::Finished {
            route.forgive_transfers();
        }
        if route.transfers() >= rules.options.max_bounces && route.hops_to(rules.peer).is_some() {
            self.bounced_ms = Some(env.now_ms());
        }

        route.extend(rules.peer, rules.hops(&route));
        let mut encoded = route.encode();
        if is_loan {
            encoded.push(LENT);
        }
        encoded
    }

    /// Takes back a message without sending it, and tells the target not to wait for its number.
    #[cold]
    fn skip(&mut self, env: &mut Env<'_>, number: u64, why: &str) {
        self.reject(env, number, why);
        self.meter.totals.refused_total += 1;
        self.run(env, None, |source, out| {
            source.withdraw(number..number + 1, out)
        });
    }

    /// Sends a message's `Transfer` frame. A small body is part of the frame. For a large one, this
    /// prepares the download that streams it.
    fn send_message(
        &mut self,
        env: &mut Env<'_>,
        rules: &Rules,
        unconfirmed: &Unconfirmed,
        message: Departed,
        route: &[u8],
    ) {
        const CACHED: &str = "the body of a leaving message stays cached for the turn";
        let Departed {
            number,
            head,
            content,
            ..
        } = &message;
        let cache = env.cx.storage.cache();
        let number = *number;
        let head = relative(head, env.cx.broker_ms());
        let length = content.length();
        let (content, stream_source) = match *content {
            Content::Body(place) if length <= INLINE_BYTES => {
                (cache.look(place).expect(CACHED), None)
            }
            Content::Body(place) => (
                &[][..],
                Some(Place::Memory(cache.get(place).expect(CACHED))),
            ),
            Content::Large { id, .. } => (&[][..], Some(Place::File(id))),
        };

        let send = match rules.send_policy.scope {
            Scope::NotLentBy(_) => unconfirmed.send_of(env, message.sequence),
            _ => None,
        };
        let id = match send.and_then(|send| send.identity) {
            Some(Identity::Id(id)) => Some(id.0),
            Some(Identity::Number(_)) | None => None,
        };

        // An overlay, even an empty one, keeps the home node from dropping the message as a
        // duplicate.
        let mut overlay = message.overlay;
        let unchecked = env.queues.unchecked_ids();
        if unchecked.covers(env.id, &message.head) && (id.is_none() || unchecked.covers_all(env.id))
        {
            overlay.get_or_insert_default();
        }

        // The names of this cluster's users are not for a bridged broker.
        let producer = env.cx.producers().of(&head);
        let producer = producer.filter(|_| rules.is_within_cluster());

        let transfer = Transfer {
            epoch: self.source.epoch(),
            number,
            head,
            deliveries: message.deliveries,
            attempts: message.attempts,
            home_sequence: message
                .origin
                .map_or(message.sequence, |origin| origin.sequence),
            route,
            overlay,
            producer,
            streamed: stream_source.is_some().then_some(length),
            content,
        };
        // The target uses the stamp to deduct the time in transit from the time to live.
        let stamp_ms = (transfer.head.ttl_ms != 0).then(|| env.now_ms());
        let body = match send {
            None => ToTarget::Transfer(transfer),
            Some(send) => {
                let is_refusable = send.sender.is_some();
                if is_refusable {
                    self.refusable.push_back(Refusable {
                        number,
                        sequence: send.sequence,
                        length,
                        may_be_exempt: id.is_some() || transfer.head.due_ms().is_some(),
                    });
                }
                ToTarget::Send {
                    id,
                    is_refusable,
                    transfer,
                }
            }
        };
        env.shared
            .outlets
            .send_stamped(self.session, &self.frame(body), stamp_ms);

        self.meter.totals.sent_total += 1;
        self.download = stream_source.map(|from| {
            Box::new(Download {
                number,
                from,
                length,
                sent: 0,
                written: 0,
                reading: None,
            })
        });
    }

    /// Streams the current large message until a window is full or a file read is pending.
    pub(in crate::lanes) fn send_chunks(&mut self, env: &mut Env<'_>) {
        while let Some(download) = &mut self.download
            && download.reading.is_none()
            && download.sent
                < download
                    .length
                    .min(download.written.saturating_add(STREAM_WINDOW_BYTES))
            && let Some(outlet) = self.session.and_then(|id| env.shared.outlets.get_mut(id))
            && outlet.admit_chunks(env.id, env.cx.now.mono_ms()) > 0
        {
            let length = CHUNK_BYTES.min(download.length - download.sent);
            match &mut download.from {
                Place::File(file) => {
                    let files = env.cx.storage.large();
                    let token = files.read(env.id, *file, download.sent, length as u32);
                    download.reading = Some(token);
                }
                Place::Memory(bytes) => {
                    let chunk = bytes.split_to(length as usize);
                    self.send_chunk(env, &chunk);
                }
            }
        }
    }

    fn send_chunk(&mut self, env: &mut Env<'_>, bytes: &[u8]) {
        let Some(download) = &mut self.download else {
            return;
        };
        download.sent += bytes.len() as u64;
        download.reading = None;
        let number = download.number;
        let chunk = ToTarget::Chunk {
            epoch: self.source.epoch(),
            number,
            bytes,
        };
        self.send(env, chunk);
    }

    /// Sends a chunk that was read from a large message's file, or gives up on the message if the
    /// read has failed.
    pub(in crate::lanes) fn on_read(
        &mut self,
        env: &mut Env<'_>,
        token: u64,
        chunk: Option<&[u8]>,
    ) {
        let Some(download) = &self.download else {
            return;
        };
        if download.reading != Some(token) {
            return;
        }
        if let Some(chunk) = chunk.filter(|chunk| !chunk.is_empty()) {
            self.send_chunk(env, chunk);
            return self.send_chunks(env);
        }

        // The file is unreadable. The target cannot have stored the message, and drops what it has
        // received when the next epoch begins.
        let numbers = download.number..download.number + 1;
        self.reclaim(env, numbers, Reclaim::Unreadable);
        self.detach(env);
    }

    pub(super) fn on_written(&mut self, env: &mut Env<'_>, epoch: u64, number: u64, bytes: u64) {
        if let Some(download) = &mut self.download
            && epoch == self.source.epoch()
            && number == download.number
        {
            download.written = bytes;
            self.send_chunks(env);
        }
    }

    /// Releases what was held for messages that are no longer in flight.
    pub(super) fn release_in_flight(&mut self, env: &mut Env<'_>) {
        let is_active = self.source.phase() == Phase::Active;
        let moving = self.source.moving();
        let is_over = |sent: &mut Refusable| !is_active || sent.number < moving.start;
        while self.refusable.pop_front_if(is_over).is_some() {}

        let has_ended = |batch: &mut UnconfirmedBatch| !is_active || batch.end <= moving.start;
        while let Some(UnconfirmedBatch { bytes, .. }) = self.unconfirmed.pop_front_if(has_ended) {
            self.in_flight_bytes -= bytes;
            if let Some(outlet) = self
                .session
                .and_then(|session| env.shared.outlets.get_mut(session))
            {
                outlet.in_flight_bytes -= bytes;
            }
        }

        // A streamed message is nearly always the last of its batch. Any messages after it were
        // never sent, so they are withdrawn and go in a later batch.
        let ended = self
            .download
            .take_if(|download| !is_active || download.number < moving.start);
        if ended.is_some() && is_active && !moving.is_empty() {
            self.run(env, None, |source, out| source.withdraw(moving, out));
        }
    }
}
