//! The consumers, which share one thread. They verify and accept each message.

use super::clock::{self, Span};
use super::control::Shared;
use super::history::HistoryWriter;
use super::options::Bench;
use super::seen::Seen;
use super::statistics::Side;
use super::verifier::Verifier;
use super::wire::{self, MAX_SLEEP_NS, READ_BYTES, Wire};
use crate::End;
use packhorse_client_core::{Client, Event, Joiner, LinkId, ReceiverOptions, Verdict};
use packhorse_history::Event as Record;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Longest wait for a message while the producers still run.
const TIMEOUT_NS: u64 = 120_000_000_000;
/// Longest wait once the total is known. Messages that are still missing then count as lost.
const TIMEOUT_AT_END_NS: u64 = 20_000_000_000;
/// Time for the broker to answer a drain request.
const DRAIN_TIMEOUT_NS: u64 = 10_000_000_000;

/// One consuming connection.
struct Consumer {
    wire: Wire,
    link: LinkId,
    number: u32,
    queue: usize,
    joiner: Joiner,
    /// `None` until a drain is requested, and then whether the broker has answered.
    drained: Option<bool>,
}

/// What all links of a run share.
struct Run<'a> {
    bench: &'a Bench,
    span: Span,
    verifier: Verifier,
    buffer: Vec<u8>,
    seen: Seen,
    side: Side,
    history: HistoryWriter,
}

/// The consumers, attached, with credit.
pub(super) struct Consumers {
    links: Vec<Consumer>,
    buffer: Vec<u8>,
}

impl Consumers {
    /// Connects all consumers, and waits until their links are attached.
    pub(super) fn attach(bench: &Bench, history: &mut HistoryWriter) -> Result<Consumers, End> {
        let mut buffer = vec![0; READ_BYTES];
        let mut links = Vec::new();
        for number in 0..bench.consumers.unwrap_or(1) {
            let (mut wire, session) = Wire::open(&bench.amqp, &format!("bench-consumer-{number}"))?;
            let queue = bench.queue_of(number);
            let attach = Record::Attach {
                consumer: number,
                queue: &bench.queue[queue],
                presettled: false,
                filtered: false,
            };
            history.put(clock::now_ns(), &attach)?;
            history.flush()?;

            // Credit is granted only when the run starts, because the queue may already hold
            // messages.
            let options = ReceiverOptions {
                name: "bench",
                address: &bench.queue[queue],
                presettled: false,
                credit: 0,
                token: 0,
            };
            let link = wire.client.receiver(session, &options)?;

            wire.set_read_timeout(Duration::from_nanos(MAX_SLEEP_NS))?;
            let mut is_attached = false;
            while !is_attached {
                wire.write()?;
                wire.read(&mut buffer, true, |_, event, _| {
                    is_attached |= matches!(event, Event::Attached { .. });
                    Ok(())
                })?;
            }

            links.push(Consumer {
                wire,
                link,
                number,
                queue,
                joiner: Joiner::default(),
                drained: None,
            });
        }
        Ok(Consumers { links, buffer })
    }

    /// Receives until the expected number of messages has arrived.
    pub(super) fn run(
        self,
        bench: &Bench,
        run: u64,
        shared: &Shared,
        span: Span,
        history: HistoryWriter,
    ) -> Result<Side, End> {
        let Consumers { mut links, buffer } = self;
        let verifier = Verifier::new(bench, run);
        let seen = Seen::new(bench.connections, links.len() as u32);
        let mut run = Run {
            bench,
            span,
            verifier,
            buffer,
            seen,
            side: Side::new(0),
            history,
        };

        receive_all(&mut links, &mut run, shared)?;
        let expected = shared.expect.load(Ordering::Relaxed);
        if expected == u64::MAX {
            return Err(End::Refused(format!(
                "no message received for {} s",
                TIMEOUT_NS / 1_000_000_000
            )));
        }

        if run.history.is_enabled() {
            drain(&mut links, &mut run)?;
        }
        run.seen.end(expected, run.side.done);

        for consumer in links {
            consumer.close(&mut run)?;
        }
        run.history.end()?;
        run.side.findings = run.seen.findings;
        Ok(run.side)
    }
}

/// Serves the links until all messages have arrived, or none has for too long.
fn receive_all(links: &mut [Consumer], run: &mut Run<'_>, shared: &Shared) -> Result<(), End> {
    let mut readable = vec![false; links.len()];
    for consumer in links.iter_mut() {
        consumer.grant(run)?;
    }

    let mut last_progress_ns = clock::now_ns();
    let mut last_tick_ns = last_progress_ns;
    loop {
        if shared.abort.load(Ordering::Relaxed) {
            return Err(End::Code(1));
        }

        run.history.flush()?;
        for consumer in links.iter_mut() {
            consumer.wire.write()?;
        }

        let expected = shared.expect.load(Ordering::Relaxed);
        let now = clock::now_ns();
        let timeout = if expected == u64::MAX {
            TIMEOUT_NS
        } else {
            TIMEOUT_AT_END_NS
        };
        let idle_ns = now.saturating_sub(last_progress_ns.max(run.span.start_ns));
        if run.side.done >= expected || idle_ns > timeout {
            return Ok(());
        }

        // A single connection without pending output can block in the read, which saves the poll.
        let blocks_in_read = links.len() == 1 && !links[0].wire.unwritten;
        if !blocks_in_read {
            wire::wait(
                links.iter().map(|consumer| &consumer.wire),
                MAX_SLEEP_NS,
                &mut readable,
            )?;
        }

        let before = run.side.done;
        let mut had_input = false;
        for (consumer, readable) in links.iter_mut().zip(&readable) {
            if blocks_in_read || *readable {
                had_input |= consumer.read(run, blocks_in_read)?;
            }
        }
        if !had_input {
            // The tick tells the checker that no message had arrived when the wait began.
            run.history.put(now, &Record::Tick)?;
        }

        let now = clock::now_ns();
        if run.side.done > before {
            last_progress_ns = now;
            shared.received.store(run.side.done, Ordering::Relaxed);
        }

        if now - last_tick_ns > MAX_SLEEP_NS {
            last_tick_ns = now;
            for consumer in links.iter_mut() {
                consumer.wire.tick()?;
            }
        }
    }
}

/// Drains all links, and records each queue whose links have all been answered. Such a queue is
/// empty, because no other client uses it and no message is released.
fn drain(links: &mut [Consumer], run: &mut Run<'_>) -> Result<(), End> {
    let requested_ns = clock::now_ns();
    for consumer in links.iter_mut() {
        consumer.wire.client.drain(consumer.link)?;
        consumer.drained = Some(false);
    }

    let mut readable = vec![false; links.len()];
    while links.iter().any(|consumer| consumer.drained == Some(false))
        && clock::now_ns() - requested_ns < DRAIN_TIMEOUT_NS
    {
        run.history.flush()?;
        for consumer in links.iter_mut() {
            consumer.wire.write()?;
        }
        wire::wait(
            links.iter().map(|consumer| &consumer.wire),
            MAX_SLEEP_NS,
            &mut readable,
        )?;

        for (consumer, &is_readable) in links.iter_mut().zip(&readable) {
            if is_readable {
                consumer.read(run, false)?;
            }
        }
    }

    for queue in 0..run.bench.queue.len() {
        let mut consumers = links.iter().filter(|consumer| consumer.queue == queue);
        if consumers.all(|consumer| consumer.drained == Some(true)) {
            run.history.put(
                requested_ns,
                &Record::Drained {
                    queue: &run.bench.queue[queue],
                },
            )?;
        }
    }

    run.history.put(clock::now_ns(), &Record::Tick)
}

impl Consumer {
    /// Reads once and handles the messages. Returns whether there was any input.
    fn read(&mut self, run: &mut Run<'_>, wait: bool) -> Result<bool, End> {
        let Run {
            bench,
            span,
            verifier,
            buffer,
            seen,
            side,
            history,
        } = run;
        let Consumer {
            wire,
            link,
            number,
            queue,
            joiner,
            drained,
            ..
        } = self;

        let had_input = wire.read(buffer, wait, |client: &mut Client, event, now| {
            if let (Event::Drained { .. }, Some(answered)) = (&event, &mut *drained) {
                *answered = true;
                return history.put(
                    now,
                    &Record::Credit {
                        consumer: *number,
                        credit: 0,
                    },
                );
            }

            let Event::Message(transfer) = event else {
                return Ok(());
            };
            let delivery = transfer.delivery_id;
            let Some(bytes) = joiner.push(&transfer) else {
                return Ok(());
            };

            let name = &bench.queue[*queue];
            let message = verifier.identify(bytes, name, &mut seen.findings)?;
            if bench.queue_of(message.producer) != *queue {
                let what = format_args!(
                    "message {message} was received from {name}, but was sent to another queue"
                );
                seen.findings.record(what).misrouted += 1;
            }

            history.received(now, message, *number, name, bytes)?;
            side.record_start(now);
            if seen.on_received(message, *number) {
                let due = bench.due_ns(span.start_ns, message.producer, message.sequence);
                let counts = span.is_measured(due.unwrap_or(now));
                side.record_done(
                    now,
                    counts.then(|| due.map_or(0, |due| now.saturating_sub(due))),
                );
            }

            history.put(
                now,
                &Record::Ack {
                    message,
                    consumer: *number,
                    confirmed: false,
                    tx: None,
                },
            )?;
            client.settle(*link, delivery, Verdict::Accept)?;
            Ok(())
        })?;

        if self.drained.is_none() && self.wire.client.credit(self.link) <= run.bench.credit / 2 {
            self.grant(run)?;
        }
        Ok(had_input)
    }

    /// Closes the connection, and records the detach and its confirmation.
    fn close(self, run: &mut Run<'_>) -> Result<(), End> {
        let detach = |confirmed| Record::Detach {
            consumer: self.number,
            orderly: true,
            confirmed,
        };
        run.history.put(clock::now_ns(), &detach(false))?;
        run.history.flush()?;

        if self.wire.close(&mut run.buffer)? {
            run.history.put(clock::now_ns(), &detach(true))?;
        }
        Ok(())
    }

    /// Restores the full credit.
    fn grant(&mut self, run: &mut Run<'_>) -> Result<(), End> {
        run.history.put(
            clock::now_ns(),
            &Record::Credit {
                consumer: self.number,
                credit: run.bench.credit,
            },
        )?;
        Ok(self.wire.client.grant(self.link, run.bench.credit)?)
    }
}
