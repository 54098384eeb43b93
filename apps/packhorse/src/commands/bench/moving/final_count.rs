//! Empties the queues after a run, and counts their messages.

use super::ring::Ring;
use super::worker::Plan;
use crate::End;
use crate::commands::bench::clock;
use crate::commands::bench::verifier::not_empty;
use crate::commands::bench::wire::{self, MAX_SLEEP_NS, Wire};
use packhorse_client_core::{Event, LinkId, ReceiverOptions, Verdict};
use packhorse_history::body::Checked;

/// The final count ends after this long without a message.
const COUNT_TIMEOUT_NS: u64 = 10_000_000_000;

/// Empties all queues, and checks that each message of the ring is there once and in order.
pub(super) fn count(plan: &Plan<'_>, buffer: &mut [u8], ring: &mut Ring) -> Result<(), End> {
    ring.stop();
    let (mut wire, session) = Wire::open(&plan.bench.amqp, "bench-counter")?;
    let expected = plan.bench.ring.unwrap_or(0) * plan.bench.queue.len() as u64 / 2;

    let mut links: Vec<LinkId> = Vec::new();
    for (queue, address) in plan.bench.queue.iter().enumerate() {
        let credit = plan.bench.credit;
        let options = ReceiverOptions {
            name: address,
            address,
            presettled: false,
            credit,
            token: queue as u64,
        };
        links.push(wire.client.receiver(session, &options)?);
    }

    let mut joiners: Vec<_> = links
        .iter()
        .map(|_| packhorse_client_core::Joiner::default())
        .collect();
    let mut received = 0;
    let mut last = clock::now_ns();
    // Once a drain is requested, the number of links that the broker has answered.
    let mut drained: Option<usize> = None;

    while drained.is_none_or(|drained| drained < links.len())
        && clock::now_ns() - last < COUNT_TIMEOUT_NS
    {
        if received >= expected && drained.is_none() {
            // The drain reveals any surplus messages.
            for link in &links {
                wire.client.drain(*link)?;
            }
            drained = Some(0);
        }

        wire.write()?;
        wire::wait([&wire].into_iter(), MAX_SLEEP_NS, &mut Vec::new())?;
        let before = received;
        wire.read(buffer, false, |client, event, _| {
            match event {
                Event::Drained { .. } => drained = drained.map(|drained| drained + 1),
                Event::Message(transfer) => {
                    let queue = transfer.token as usize;
                    let Some(bytes) = joiners[queue].push(&transfer) else {
                        return Ok(());
                    };
                    match plan.verifier.check(bytes) {
                        Checked::Intact(message) => ring.on_leftover(queue, message),
                        Checked::Corrupt(message) => ring.findings.record_corrupt(message),
                        Checked::Unreadable | Checked::OtherRun(_) => {
                            return Err(not_empty(&plan.bench.queue[queue]));
                        }
                    }
                    received += 1;
                    client.settle(transfer.link, transfer.delivery_id, Verdict::Accept)?;
                }
                _ => {}
            }
            Ok(())
        })?;

        if received > before {
            last = clock::now_ns();
        }
        for link in &links {
            if drained.is_none() && wire.client.credit(*link) <= plan.bench.credit / 2 {
                wire.client.grant(*link, plan.bench.credit)?;
            }
        }
    }

    wire.close(buffer)?;
    ring.end();
    Ok(())
}
