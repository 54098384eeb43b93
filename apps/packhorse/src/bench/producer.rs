//! The sending side: all producing connections on one thread, each with one link and its window.
//!
//! With a rate it is an open loop: a message has a due time, its latency counts from there, and what could not be sent in time
//! is sent as soon as it can be. Without one it is closed: a message is sent when the window has room.

use super::clock::{self, Span};
use super::control::Shared;
use super::diary::Diary;
use super::figures::Side;
use super::intact::message_head;
use super::options::Bench;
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

/// Without any confirm for so long the run has failed.
const PATIENCE_NS: u64 = 60_000_000_000;

/// A message without an outcome.
#[derive(Clone, Copy, Default)]
struct Slot {
    sequence: u64,
    /// When it was sent, or was due.
    at_ns: u64,
}

/// One producing connection.
struct Link {
    wire: Wire,
    link: LinkId,
    number: u32,
    queue: usize,
    /// The next sequence, and how many there are.
    next: u64,
    quota: u64,
    template: Template,
    /// A message that did not fit the session's window, and how much of it is sent.
    partial: Vec<u8>,
    partial_at: usize,
    slots: Vec<Slot>,
    free: Vec<u32>,
}

/// What all links of a run share.
struct Run<'a> {
    bench: &'a Bench,
    shared: &'a Shared,
    span: Span,
    /// A message before its body.
    head: Vec<u8>,
    side: Side,
    diary: Diary,
}

/// The producers, attached, with credit, and not yet started.
pub(super) struct Producers {
    links: Vec<Link>,
    buffer: Vec<u8>,
}

impl Producers {
    /// Connects all of them and waits for credit on each.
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
            let template = Template::new(run, bench.size).map_err(|e| End::Usage(e.to_string()))?;
            links.push(Link {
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
        for one in &mut links {
            one.wire.set_patience(Duration::from_nanos(MAX_SLEEP_NS))?;
            let begun = clock::now_ns();
            while !one.wire.client.sendable(one.link) {
                one.wire.write()?;
                one.wire.read(&mut buffer, true, |_, _, _| Ok(()))?;
                if clock::now_ns() - begun > PATIENCE_NS {
                    return Err(End::Refused(format!(
                        "the broker grants no credit for {}",
                        bench.queue[one.queue]
                    )));
                }
            }
        }
        Ok(Producers { links, buffer })
    }

    /// Sends until the span or the count says stop and every message has its outcome.
    pub(super) fn run(
        self,
        bench: &Bench,
        shared: &Shared,
        span: Span,
        diary: Diary,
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
            diary,
        };
        let mut readable = vec![false; links.len()];
        let mut last = clock::now_ns();
        let mut ticked = last;
        loop {
            if shared.abort.load(Ordering::Relaxed) {
                return Err(End::Code(1));
            }
            let now = clock::now_ns();
            let mut wake = now + MAX_SLEEP_NS;
            let mut open = false;
            for one in &mut links {
                wake = wake.min(one.pump(&mut run)?);
                open |= !one.ended(&run, now);
            }
            run.diary.flush()?;
            for one in &mut links {
                one.wire.write()?;
            }
            if !open {
                break;
            }
            // One connection that only waits for the broker: reading is waiting, and saves a call.
            let alone = links.len() == 1 && !links[0].wire.unwritten && bench.rate.is_none();
            if !alone {
                let wait = wake.saturating_sub(clock::now_ns());
                wire::wait(links.iter().map(|one| &one.wire), wait, &mut readable)?;
            }
            let before = run.side.done;
            for (one, readable) in links.iter_mut().zip(&readable) {
                if alone || *readable {
                    one.read(&mut run, alone, &mut buffer)?;
                }
            }
            let now = clock::now_ns();
            if run.side.done > before {
                last = now;
                shared.confirmed.store(run.side.done, Ordering::Relaxed);
            }
            if links.iter().any(|one| one.in_flight() > 0) && now.saturating_sub(last) > PATIENCE_NS
            {
                return Err(End::Refused(format!(
                    "no confirm received for {} s; {} messages are unconfirmed",
                    PATIENCE_NS / 1_000_000_000,
                    links.iter().map(Link::in_flight).sum::<usize>()
                )));
            }
            if now - ticked > MAX_SLEEP_NS {
                ticked = now;
                for one in &mut links {
                    one.wire.tick()?;
                }
            }
        }
        for one in links {
            one.wire.close(&mut buffer)?;
        }
        run.diary.end()?;
        Ok(run.side)
    }
}

impl Link {
    fn in_flight(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether nothing is left to send or to wait for.
    fn ended(&self, run: &Run<'_>, now: u64) -> bool {
        self.sent_all(run, now) && self.partial.is_empty() && self.in_flight() == 0
    }

    /// Whether no further message begins. What is due before the end is sent, however late: left out, the worst latencies
    /// would be missing.
    fn sent_all(&self, run: &Run<'_>, now: u64) -> bool {
        let next_ns = self.due_ns(run).unwrap_or(now);
        self.next >= self.quota || next_ns >= run.span.stop_ns
    }

    /// When the next message is due, on a schedule.
    fn due_ns(&self, run: &Run<'_>) -> Option<u64> {
        run.bench.due_ns(run.span.start_ns, self.number, self.next)
    }

    /// Sends what may be sent. Answers when the next message is due, if time is all that it waits for.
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
                run.side.late(now - due);
            }
            let client = &mut self.wire.client;
            if !client.sendable(self.link) || client.output_len() > OUTPUT_BYTES {
                return Ok(u64::MAX);
            }
            let message = MessageId::new(self.number, self.next);
            let (body, crc) = self
                .template
                .stamp(message)
                .map_err(|e| End::Usage(e.to_string()))?;
            let queue = &run.bench.queue[self.queue];
            let size_bytes = run.bench.size as u32;
            let persistent = run.bench.durable;
            let send = Record::Send {
                message,
                queue,
                size_bytes,
                crc,
                persistent,
                ttl_ms: 0,
                delay_ms: 0,
                priority: 4,
                tx: None,
            };
            run.diary.put(now, &send)?;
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
            run.side.begun(now);
            run.shared.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes in confirms.
    fn read(&mut self, run: &mut Run<'_>, wait: bool, buffer: &mut [u8]) -> Result<(), End> {
        let Link {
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
                    run.diary.put(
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
                run.diary.put(now, &Record::SentOk { message })?;
                // Of a schedule, what was due in the span counts, however late it came.
                let counts = run.span.counts(if run.bench.rate.is_some() {
                    slot.at_ns
                } else {
                    now
                });
                run.side
                    .happened(now, counts.then(|| now.saturating_sub(slot.at_ns)));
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
            |e| format!("{}: {}", e.condition, e.description.unwrap_or("rejected")),
        ),
        _ => format!("{decision:?}"),
    }
}
