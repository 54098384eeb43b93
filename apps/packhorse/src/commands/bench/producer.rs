//! The producers, which share one thread. Each has a connection, a link and a window of unconfirmed
//! messages.
//!
//! With `--rate`, the load is an open loop: each message has a scheduled time from which its
//! latency counts, and a late one is sent as soon as possible. Otherwise a message is sent whenever
//! the window allows.

use super::clock::{self, Span};
use super::control::Shared;
use super::history::HistoryWriter;
use super::options::Bench;
use super::statistics::Side;
use super::verifier::message_head;
use super::wire::{self, MAX_SLEEP_NS, OUTPUT_BYTES, READ_BYTES, Wire};
use crate::End;
use packhorse_client_core::codec::DeliveryState;
use packhorse_client_core::{
    Client, Decision, Event, LinkId, Piece, SenderOptions, SenderSettleMode,
};
use packhorse_history::body::Template;
use packhorse_history::{Event as Record, MessageId};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The run fails after this long without a confirm.
const TIMEOUT_NS: u64 = 60_000_000_000;

/// An unconfirmed message.
#[derive(Clone, Copy, Default)]
struct Slot {
    sequence: u64,
    /// When it was sent, or was due.
    at_ns: u64,
}

/// One producing connection.
struct Producer {
    wire: Wire,
    link: LinkId,
    number: u32,
    queue: usize,
    /// The sequence number of the next message.
    next: u64,
    /// The number of messages to send.
    quota: u64,
    template: Template,
    /// A message that did not fit the session's window, and how much of it is sent.
    partial: Vec<u8>,
    partial_at: usize,
    slots: Vec<Slot>,
    /// The indexes of the unused slots. An index is also the token of its delivery.
    free: Vec<u32>,
}

/// What all links of a run share.
struct Run<'a> {
    bench: &'a Bench,
    shared: &'a Shared,
    span: Span,
    /// The encoded part of a message that precedes its body.
    head: Vec<u8>,
    side: Side,
    history: HistoryWriter,
}

/// The producers, attached, with credit, and not yet started.
pub(super) struct Producers {
    links: Vec<Producer>,
    buffer: Vec<u8>,
}

impl Producers {
    /// Connects all producers, and waits until each has credit.
    pub(super) fn attach(bench: &Bench, run: u64) -> Result<Producers, End> {
        let mut buffer = vec![0; READ_BYTES];
        let mut links = Vec::new();
        for number in 0..bench.connections {
            let (mut wire, session) = Wire::open(&bench.amqp, &format!("bench-producer-{number}"))?;
            let queue = bench.queue_of(number);
            let options = SenderOptions {
                name: "bench",
                address: Some(&bench.queue[queue]),
                settle: SenderSettleMode::Unsettled,
                token: 0,
            };
            let link = wire.client.sender(session, &options)?;

            let template =
                Template::new(run, bench.size).map_err(|error| End::Usage(error.to_string()))?;
            links.push(Producer {
                wire,
                link,
                number,
                queue,
                next: 0,
                quota: bench.quota(number),
                template,
                partial: Vec::new(),
                partial_at: 0,
                slots: vec![Slot::default(); bench.window as usize],
                free: (0..bench.window).rev().collect(),
            });
        }

        for producer in &mut links {
            producer
                .wire
                .set_read_timeout(Duration::from_nanos(MAX_SLEEP_NS))?;
            let begun = clock::now_ns();
            while !producer.wire.client.sendable(producer.link) {
                producer.wire.write()?;
                producer.wire.read(&mut buffer, true, |_, _, _| Ok(()))?;
                if clock::now_ns() - begun > TIMEOUT_NS {
                    return Err(End::Refused(format!(
                        "the broker grants no credit for {}",
                        bench.queue[producer.queue]
                    )));
                }
            }
        }
        Ok(Producers { links, buffer })
    }

    /// Sends until the time or the count is reached, and every message has its outcome.
    pub(super) fn run(
        self,
        bench: &Bench,
        shared: &Shared,
        span: Span,
        history: HistoryWriter,
    ) -> Result<Side, End> {
        let Producers {
            mut links,
            mut buffer,
        } = self;
        let head = message_head(bench.size, Some(bench.durable));
        let mut run = Run {
            bench,
            shared,
            span,
            side: Side::new(head.len() + bench.size),
            head,
            history,
        };

        let mut readable = vec![false; links.len()];
        let mut last_progress_ns = clock::now_ns();
        let mut last_tick_ns = last_progress_ns;
        loop {
            if shared.abort.load(Ordering::Relaxed) {
                return Err(End::Code(1));
            }

            let now = clock::now_ns();
            let mut wake_ns = now + MAX_SLEEP_NS;
            let mut has_work = false;
            for producer in &mut links {
                wake_ns = wake_ns.min(producer.pump(&mut run)?);
                has_work |= !producer.is_finished(&run, now);
            }

            run.history.flush()?;
            for producer in &mut links {
                producer.wire.write()?;
            }
            if !has_work {
                break;
            }

            // A single connection that waits only for the broker can block in the read, which saves
            // the poll.
            let blocks_in_read =
                links.len() == 1 && !links[0].wire.unwritten && bench.rate.is_none();
            if !blocks_in_read {
                let wait = wake_ns.saturating_sub(clock::now_ns());
                wire::wait(
                    links.iter().map(|producer| &producer.wire),
                    wait,
                    &mut readable,
                )?;
            }

            let before = run.side.done;
            for (producer, readable) in links.iter_mut().zip(&readable) {
                if blocks_in_read || *readable {
                    producer.read(&mut run, blocks_in_read, &mut buffer)?;
                }
            }

            let now = clock::now_ns();
            if run.side.done > before {
                last_progress_ns = now;
                shared.confirmed.store(run.side.done, Ordering::Relaxed);
            }
            if links.iter().any(|producer| producer.in_flight() > 0)
                && now.saturating_sub(last_progress_ns) > TIMEOUT_NS
            {
                return Err(End::Refused(format!(
                    "no confirm received for {} s; {} messages are unconfirmed",
                    TIMEOUT_NS / 1_000_000_000,
                    links.iter().map(Producer::in_flight).sum::<usize>()
                )));
            }

            if now - last_tick_ns > MAX_SLEEP_NS {
                last_tick_ns = now;
                for producer in &mut links {
                    producer.wire.tick()?;
                }
            }
        }

        for producer in links {
            producer.wire.close(&mut buffer)?;
        }
        run.history.end()?;
        Ok(run.side)
    }
}

impl Producer {
    fn in_flight(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether nothing is left to send or to wait for.
    fn is_finished(&self, run: &Run<'_>, now: u64) -> bool {
        self.sent_all(run, now) && self.partial.is_empty() && self.in_flight() == 0
    }

    /// Returns whether the last message has been started. A message that was due before the end is
    /// sent however late, because leaving it out would hide the worst latencies.
    fn sent_all(&self, run: &Run<'_>, now: u64) -> bool {
        let next_ns = self.due_ns(run).unwrap_or(now);
        self.next >= self.quota || next_ns >= run.span.stop_ns
    }

    /// When the next message is due, on a schedule.
    fn due_ns(&self, run: &Run<'_>) -> Option<u64> {
        run.bench.due_ns(run.span.start_ns, self.number, self.next)
    }

    /// Sends as much as possible. Returns when the next message is due, or `u64::MAX` if the
    /// producer does not wait for a time.
    fn pump(&mut self, run: &mut Run<'_>) -> Result<u64, End> {
        loop {
            let client = &mut self.wire.client;
            if !self.partial.is_empty() {
                let rest = Piece::Copy(&self.partial[self.partial_at..]);
                let part = client.send_part(self.link, rest, true)?;
                if !part.done {
                    self.partial_at += part.consumed;
                    return Ok(u64::MAX);
                }
                self.partial.clear();
                self.partial_at = 0;
            }

            let now = clock::now_ns();
            if self.sent_all(run, now) {
                return Ok(u64::MAX);
            }
            if now < run.span.start_ns {
                return Ok(run.span.start_ns);
            }
            let Some(&slot) = self.free.last() else {
                return Ok(u64::MAX);
            };

            let due = self.due_ns(run);
            if let Some(due) = due {
                if due > now {
                    return Ok(due);
                }
                run.side.record_lateness(now - due);
            }

            let client = &mut self.wire.client;
            if !client.sendable(self.link) || client.output_len() > OUTPUT_BYTES {
                return Ok(u64::MAX);
            }

            let message = MessageId::new(self.number, self.next);
            let (body, crc) = self
                .template
                .stamp(message)
                .map_err(|error| End::Usage(error.to_string()))?;
            let send = Record::Send {
                message,
                queue: &run.bench.queue[self.queue],
                size_bytes: run.bench.size as u32,
                crc,
                persistent: run.bench.durable,
                ttl_ms: 0,
                delay_ms: 0,
                priority: 4,
                tx: None,
            };
            run.history.put(now, &send)?;

            let token = u64::from(slot);
            if client.fits(self.link, run.head.len() + body.len()) {
                let pieces = [Piece::Copy(&run.head), Piece::Copy(body)];
                client.send(self.link, token, false, &pieces)?;
            } else {
                client.begin_message(self.link, token, false)?;
                self.partial.extend_from_slice(&run.head);
                self.partial.extend_from_slice(body);
            }

            self.free.pop();
            self.slots[slot as usize] = Slot {
                sequence: self.next,
                at_ns: due.unwrap_or(now),
            };
            self.next += 1;
            run.side.record_start(now);
            run.shared.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reads once, and records the confirms.
    fn read(&mut self, run: &mut Run<'_>, wait: bool, buffer: &mut [u8]) -> Result<(), End> {
        let Producer {
            wire,
            slots,
            free,
            number,
            ..
        } = self;
        wire.read(buffer, wait, |client: &mut Client, event, now| {
            let Event::Outcomes { state } = event else {
                return Ok(());
            };
            for outcome in client.outcomes() {
                if outcome.repeated || outcome.state == Decision::Received {
                    continue;
                }

                let slot = slots[outcome.token as usize];
                let message = MessageId::new(*number, slot.sequence);
                free.push(outcome.token as u32);
                if outcome.state != Decision::Accepted {
                    let why = refusal(outcome.state, state.as_ref());
                    run.history.put(
                        now,
                        &Record::SentRejected {
                            message,
                            reason: &why,
                        },
                    )?;
                    run.side
                        .findings
                        .record(format_args!("message {message} was not accepted: {why}"))
                        .refused += 1;
                    continue;
                }

                run.history.put(now, &Record::SentOk { message })?;
                // With a schedule, a message is measured if it was due in the span, however late
                // its confirm.
                let counts = run.span.is_measured(if run.bench.rate.is_some() {
                    slot.at_ns
                } else {
                    now
                });
                run.side
                    .record_done(now, counts.then(|| now.saturating_sub(slot.at_ns)));
            }
            Ok(())
        })?;
        Ok(())
    }
}

fn refusal(decision: Decision, state: Option<&DeliveryState<'_>>) -> String {
    match state {
        Some(DeliveryState::Rejected(rejected)) => rejected.error.map_or_else(
            || "rejected".into(),
            |error| {
                format!(
                    "{}: {}",
                    error.condition,
                    error.description.unwrap_or("rejected")
                )
            },
        ),
        _ => format!("{decision:?}"),
    }
}
