//! The broker's CPU time per message, from publish to delivery, when many messages wait at once.

use super::{Options, Result, TIMEOUT};
use crate::stats::{print_target, report};
use packhorse_client::{Consumer, ConsumerOptions, Message, Session};
use std::time::Duration;

const QUEUE: &str = "backlog";
const EXPIRY_QUEUE: &str = "Expiry";

/// The growth that still counts as flat. A cost that is linear in the depth would give 10.
const MAX_GROWTH: f64 = 1.5;

pub(super) async fn run(options: &Options) -> Result<()> {
    compare(options, "scheduled", async |session, count| {
        timed(session, count, Message::with_delay, QUEUE).await
    })
    .await?;
    compare(options, "expiring", async |session, count| {
        timed(session, count, Message::with_ttl, EXPIRY_QUEUE).await
    })
    .await?;
    compare(options, "non-matching", non_matching).await
}

async fn compare(
    options: &Options,
    case: &str,
    work: impl AsyncFn(&Session, u64) -> Result<u64>,
) -> Result<()> {
    let mut costs = Vec::new();
    for count in [options.messages, 10 * options.messages] {
        let broker = options.start(&options.ours())?;
        let session = broker.connect(case).await?.session().await?;
        let sample = broker.measure(work(&session, count.into())).await?;
        costs.push(report(
            &format!("{count} {case} messages: broker CPU µs each"),
            [sample.cpu_us],
        ));
    }

    let growth = costs[1] / costs[0];
    let target = format!("grows at most {MAX_GROWTH} times, measured {growth:.2}");
    print_target(&target, growth <= MAX_GROWTH);
    Ok(())
}

/// The times are scattered, and none is reached during the sending if the broker takes 100,000 messages a second.
async fn timed(
    session: &Session,
    count: u64,
    set_time: fn(Message, Duration) -> Message,
    target: &str,
) -> Result<u64> {
    let time = |number: u64| Duration::from_micros(10 * count + 3 * (number * 7919 % count));
    let messages = (0..count).map(|number| set_time(Message::new(&[0; 64]), time(number)));
    session.producer(QUEUE).await?.send_all(messages).await?;
    receive(&session.consumer(target).await?, count).await?;
    Ok(count)
}

/// Of each 1,000 messages, one goes to a consumer whose selector cannot be indexed, and one to a new consumer that
/// selects its correlation id. The others stay.
async fn non_matching(session: &Session, count: u64) -> Result<u64> {
    let select =
        |selector: String| session.consumer_with(QUEUE, ConsumerOptions::new().selector(selector));
    let producer = session.producer(QUEUE).await?;
    let scanning = select("JMSCorrelationID LIKE '%999'".into()).await?;

    for first in (0..count).step_by(1000) {
        let ids = (first..first + 1000).map(|number| format!("order-{number}"));
        producer
            .send_all(ids.map(|id| Message::new(&[0; 64]).with_correlation_id(id)))
            .await?;
        let indexed = select(format!("JMSCorrelationID = 'order-{first}'")).await?;
        receive(&scanning, 1).await?;
        receive(&indexed, 1).await?;
        indexed.close().await?;
    }
    Ok(count.next_multiple_of(1000))
}

async fn receive(consumer: &Consumer, count: u64) -> Result<()> {
    for received in 0..count {
        consumer
            .receive_timeout(TIMEOUT)
            .await?
            .ok_or_else(|| format!("only {received} of {count} messages arrived"))?;
    }
    Ok(())
}
