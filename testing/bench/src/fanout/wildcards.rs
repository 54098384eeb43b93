//! The broker's CPU time to set up a wildcard subscription and a topic, among many others.

use super::{Broker, Options, Result, TIMEOUT};
use crate::stats::{print_target, report};
use packhorse_client::{Address, Consumer, Message, Producer, Session};
use tokio::task::JoinSet;

const PAIRS: [u32; 2] = [2_000, 20_000];
const MAX_CPU_US: f64 = 100.0;
/// The growth that still counts as flat. A cost that is linear in the number of pairs would give 10.
const MAX_GROWTH: f64 = 1.5;

/// The pairs of one connection, which are opened together.
const BATCH: u32 = 250;

pub(super) async fn run(options: &Options) -> Result<()> {
    let mut costs = Vec::new();
    for count in PAIRS {
        let mut samples = Vec::new();
        for _ in 0..options.rounds {
            samples.push(measure(&options.start(&options.ours())?, count).await?);
        }
        costs.push(report(
            &format!("{count} wildcard subscriptions and topics: broker CPU µs per pair"),
            samples,
        ));
    }

    let growth = costs[1] / costs[0];
    print_target(&format!("at most {MAX_CPU_US} µs"), costs[1] <= MAX_CPU_US);
    let target = format!("grows at most {MAX_GROWTH} times, measured {growth:.2}");
    print_target(&target, growth <= MAX_GROWTH);
    Ok(())
}

/// Measures the set-up, and then checks that each subscription gets the message of its own topic.
async fn measure(broker: &Broker, count: u32) -> Result<f64> {
    let mut pairs = Vec::new();
    let set_up = async {
        for first in (0..count).step_by(BATCH as usize) {
            let session = broker
                .connect(&format!("pairs-{first}"))
                .await?
                .session()
                .await?;
            let opening: JoinSet<_> = (first..first + BATCH)
                .map(|number| open(session.clone(), number))
                .collect();
            pairs.extend(
                opening
                    .join_all()
                    .await
                    .into_iter()
                    .collect::<Result<Vec<_>>>()?,
            );
        }
        Ok(count.into())
    };

    let sample = broker.measure(set_up).await?;
    let checks: JoinSet<_> = pairs.into_iter().map(check).collect();
    checks
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    Ok(sample.cpu_us)
}

/// Opens a pair. The position of the wildcard varies, and so does which of the two comes first.
async fn open(session: Session, number: u32) -> Result<(u32, Producer, Consumer)> {
    let pattern = match number % 3 {
        0 => format!("prices.s{number}.*"),
        1 => format!("prices.s{number}.#"),
        _ => format!("*.s{number}.eu"),
    };
    let producer = session.producer(Address::topic(format!("prices.s{number}.eu")));
    let consumer = session.consumer(Address::topic(pattern));
    if number.is_multiple_of(2) {
        return Ok((number, producer.await?, consumer.await?));
    }
    let consumer = consumer.await?;
    Ok((number, producer.await?, consumer))
}

async fn check((number, producer, consumer): (u32, Producer, Consumer)) -> Result<()> {
    producer
        .send(Message::new(number.to_be_bytes().to_vec()))
        .await?;
    match consumer.receive_timeout(TIMEOUT).await? {
        Some(message) if **message.body() == number.to_be_bytes() => Ok(()),
        other => Err(format!("subscription {number} received {other:?}").into()),
    }
}
