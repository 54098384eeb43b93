//! The receiving side: all consuming connections on one thread. Takes each message, checks it, accepts it.

use super::clock::{self, Span};
use super::control::Shared;
use super::diary::Diary;
use super::figures::Side;
use super::intact::Intact;
use super::options::Bench;
use super::seen::Seen;
use super::wire::{self, MAX_SLEEP_NS, READ_BYTES, Wire};
use crate::End;
use packhorse_client_core::{Client, Event, Joiner, LinkId, ReceiverOptions, Verdict};
use packhorse_history::Event as Record;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Without any message for so long the rest is lost: the first while it is not known how many there are.
const PATIENCE_NS: u64 = 120_000_000_000;
const PATIENCE_AT_END_NS: u64 = 20_000_000_000;
/// How long a broker may take to say that there is nothing more.
const DRAIN_PATIENCE_NS: u64 = 10_000_000_000;

/// One consuming connection.
struct Link {
    wire: Wire,
    link: LinkId,
    number: u32,
    queue: usize,
    joiner: Joiner,
    /// It was asked to send what there is and no more: whether the answer came.
    drained: Option<bool>,
}

/// What all links of a run share.
struct Run<'a> {
    bench: &'a Bench,
    span: Span,
    intact: Intact,
    buffer: Vec<u8>,
    seen: Seen,
    side: Side,
    diary: Diary,
}

/// The consumers, attached, with credit.
pub(super) struct Consumers {
    links: Vec<Link>,
    buffer: Vec<u8>,
}

impl Consumers {
    /// Connects all of them and waits until each link stands.
    pub(super) fn attach(bench: &Bench, diary: &mut Diary) -> Result<Consumers, End> {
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
            diary.put(clock::now_ns(), &attach)?;
            diary.flush()?;
            // Credit comes when it can be told whose messages come: they may be there already.
            let options = ReceiverOptions {
                name: "bench",
                address: &bench.queue[queue],
                presettled: false,
                credit: 0,
                token: 0,
            };
            let link = wire.client.receiver(session, &options)?;
            wire.set_patience(Duration::from_nanos(MAX_SLEEP_NS))?;
            let mut stands = false;
            while !stands {
                wire.write()?;
                wire.read(&mut buffer, true, |_, event, _| {
                    stands |= matches!(event, Event::Attached { .. });
                    Ok(())
                })?;
            }
            links.push(Link {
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

    /// Receives until as many messages came as are expected.
    pub(super) fn run(
        self,
        bench: &Bench,
        run: u64,
        shared: &Shared,
        span: Span,
        diary: Diary,
    ) -> Result<Side, End> {
        let Consumers { mut links, buffer } = self;
        let intact = Intact::new(bench, run);
        let seen = Seen::new(bench.connections, links.len() as u32);
        let mut run = Run {
            bench,
            span,
            intact,
            buffer,
            seen,
            side: Side::new(0),
            diary,
        };
        let mut readable = vec![false; links.len()];
        for one in &mut links {
            one.grant(&mut run)?;
        }
        let mut last = clock::now_ns();
        let mut ticked = last;
        loop {
            if shared.abort.load(Ordering::Relaxed) {
                return Err(End::Code(1));
            }
            run.diary.flush()?;
            for one in &mut links {
                one.wire.write()?;
            }
            let expected = shared.expect.load(Ordering::Relaxed);
            let now = clock::now_ns();
            let patience = if expected == u64::MAX {
                PATIENCE_NS
            } else {
                PATIENCE_AT_END_NS
            };
            if run.side.done >= expected || now.saturating_sub(last.max(span.start_ns)) > patience {
                break;
            }
            let alone = links.len() == 1 && !links[0].wire.unwritten;
            if !alone {
                wire::wait(
                    links.iter().map(|one| &one.wire),
                    MAX_SLEEP_NS,
                    &mut readable,
                )?;
            }
            let before = run.side.done;
            let mut came = false;
            for (one, readable) in links.iter_mut().zip(&readable) {
                if alone || *readable {
                    came |= one.read(&mut run, alone)?;
                }
            }
            if !came {
                // Nothing had reached us when we began to wait.
                run.diary.put(now, &Record::Tick)?;
            }
            let now = clock::now_ns();
            if run.side.done > before {
                last = now;
                shared.received.store(run.side.done, Ordering::Relaxed);
            }
            if now - ticked > MAX_SLEEP_NS {
                ticked = now;
                for one in &mut links {
                    one.wire.tick()?;
                }
            }
        }
        let expected = shared.expect.load(Ordering::Relaxed);
        if expected == u64::MAX {
            return Err(End::Refused(format!(
                "no message received for {} s",
                PATIENCE_NS / 1_000_000_000
            )));
        }
        if run.diary.kept() {
            drain(&mut links, &mut run)?;
        }
        run.seen.end(expected, run.side.done);
        for one in links {
            let detach = |confirmed| Record::Detach {
                consumer: one.number,
                orderly: true,
                confirmed,
            };
            run.diary.put(clock::now_ns(), &detach(false))?;
            run.diary.flush()?;
            if one.wire.close(&mut run.buffer)? {
                run.diary.put(clock::now_ns(), &detach(true))?;
            }
        }
        run.diary.end()?;
        run.side.findings = run.seen.findings;
        Ok(run.side)
    }
}

/// Asks for whatever is left, until the broker says that there is nothing more: a queue of which all links hear that is
/// empty, for nobody else uses it and we give nothing back.
fn drain(links: &mut [Link], run: &mut Run<'_>) -> Result<(), End> {
    let asked = clock::now_ns();
    for one in links.iter_mut() {
        one.wire.client.drain(one.link)?;
        one.drained = Some(false);
    }
    let mut readable = vec![false; links.len()];
    while links.iter().any(|one| one.drained == Some(false))
        && clock::now_ns() - asked < DRAIN_PATIENCE_NS
    {
        run.diary.flush()?;
        for one in links.iter_mut() {
            one.wire.write()?;
        }
        wire::wait(
            links.iter().map(|one| &one.wire),
            MAX_SLEEP_NS,
            &mut readable,
        )?;
        for (one, _) in links
            .iter_mut()
            .zip(&readable)
            .filter(|(_, readable)| **readable)
        {
            one.read(run, false)?;
        }
    }
    for queue in 0..run.bench.queue.len() {
        if links
            .iter()
            .filter(|one| one.queue == queue)
            .all(|one| one.drained == Some(true))
        {
            run.diary.put(
                asked,
                &Record::Drained {
                    queue: &run.bench.queue[queue],
                },
            )?;
        }
    }
    run.diary.put(clock::now_ns(), &Record::Tick)
}

impl Link {
    /// Takes what is there. False: nothing was.
    fn read(&mut self, run: &mut Run<'_>, wait: bool) -> Result<bool, End> {
        let Run {
            bench,
            span,
            intact,
            buffer,
            seen,
            side,
            diary,
        } = run;
        let Link {
            wire,
            link,
            number,
            queue,
            joiner,
            drained,
            ..
        } = self;
        let came = wire.read(buffer, wait, |client: &mut Client, event, now| {
            if let (Event::Drained { .. }, Some(answered)) = (&event, &mut *drained) {
                *answered = true;
                return diary.put(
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
            let message = intact.identify(bytes, name, &mut seen.findings)?;
            if bench.queue_of(message.producer) != *queue {
                let what = format_args!(
                    "message {message} was received from {name}, but was sent to another queue"
                );
                seen.findings.record(what).misrouted += 1;
            }
            diary.received(now, message, *number, name, bytes)?;
            side.begun(now);
            if seen.came(message, *number) {
                let due = bench.due_ns(span.start_ns, message.producer, message.sequence);
                let counts = span.counts(due.unwrap_or(now));
                side.happened(
                    now,
                    counts.then(|| due.map_or(0, |due| now.saturating_sub(due))),
                );
            }
            diary.put(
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
        Ok(came)
    }

    /// Gives the whole credit.
    fn grant(&mut self, run: &mut Run<'_>) -> Result<(), End> {
        run.diary.put(
            clock::now_ns(),
            &Record::Credit {
                consumer: self.number,
                credit: run.bench.credit,
            },
        )?;
        Ok(self.wire.client.grant(self.link, run.bench.credit)?)
    }
}
