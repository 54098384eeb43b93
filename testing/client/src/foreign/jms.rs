//! Cases that need transactions or the AMQP JMS mapping.

use super::Target;
use packhorse_client::{
    AckMode, Address, ConsumerOptions, ErrorKind, Message, Result, Subscription,
};
use packhorse_client_tests::{kind, number, numbered, prefetch, take, with_count};
use std::time::{Duration, Instant};

pub(super) async fn transactions(target: Target) -> Result<()> {
    target.fill(0..20).await?;
    let session = target.session(AckMode::Transacted).await?;
    let consumer = session.consumer(&target.queue).await?;
    let producer = session.producer("out").await?;

    for round in 1..=5 {
        assert_eq!(take(&consumer, 6).await?, with_count(0..6, round));
        producer.send(round.to_string()).await?;
        if round < 5 {
            session.rollback().await?
        } else {
            session.commit().await?
        }
    }

    assert_eq!(take(&consumer, 1).await?, [(6, 1)]);
    consumer.close().await?;
    assert_eq!(take(&session.consumer("out").await?, 1).await?, [(5, 1)]);

    session.commit().await?;
    session.close().await?;
    assert_eq!(
        take(
            &target
                .session(AckMode::Auto)
                .await?
                .consumer(&target.queue)
                .await?,
            13
        )
        .await?,
        with_count(7..20, 1)
    );
    Ok(())
}

pub(super) async fn selector(target: Target) -> Result<()> {
    let session = target.session(AckMode::Auto).await?;
    let messages = numbered(0..6)
        .zip(0..)
        .map(|(message, size)| message.with_property("size", size));
    session
        .producer(&target.queue)
        .await?
        .send_all(messages)
        .await?;

    let select = async |text| {
        session
            .consumer_with(&target.queue, ConsumerOptions::new().selector(text))
            .await
    };
    assert_eq!(kind(select("size >").await), ErrorKind::Rejected);
    assert_eq!(
        take(&select("size > 3").await?, 2).await?,
        with_count(4..6, 1)
    );
    Ok(())
}

pub(super) async fn browser(target: Target) -> Result<()> {
    target.fill(0..30).await?;
    let session = target.session(AckMode::Auto).await?;
    // An early end depends on the timing within the broker.
    for window in (1..=8).cycle().take(80) {
        let browser = session
            .browser_with(&target.queue, prefetch(window))
            .await?;
        let mut seen = Vec::new();
        while let Some(message) = browser.next().await? {
            seen.push(number(&message));
        }
        browser.close().await?;
        assert_eq!(seen, Vec::from_iter(0..30));
    }

    assert_eq!(
        take(&session.consumer(&target.queue).await?, 30).await?,
        with_count(0..30, 1)
    );
    Ok(())
}

pub(super) async fn topic(target: Target) -> Result<()> {
    let session = target.session(AckMode::Auto).await?;
    let consumers = [
        session.consumer("topic://news").await?,
        session.consumer(Address::topic("news")).await?,
    ];
    session
        .producer("topic://news")
        .await?
        .send_all(numbered(0..3))
        .await?;
    for consumer in &consumers {
        assert_eq!(take(consumer, 3).await?, with_count(0..3, 1));
    }
    Ok(())
}

pub(super) async fn durable(target: Target) -> Result<()> {
    let producer = target
        .session(AckMode::Auto)
        .await?
        .producer("topic://prices")
        .await?;
    let named = target.options.clone().client_id("audit");
    let own = Subscription::durable("all");
    let shared = Subscription::shared_durable("all");

    for (options, subscription) in [
        (&named, own),
        (&named, shared.clone()),
        (&target.options, shared),
    ] {
        let subscribe = ConsumerOptions::new().subscription(subscription);
        let connection = options.connect().await?;
        let _open_at_close = connection
            .session()
            .await?
            .consumer_with("prices", subscribe.clone())
            .await?;
        connection.close().await?;

        let connection = options.connect().await?;
        let session = connection.session().await?;
        for number in 0..2 {
            producer.send(number.to_string()).await?;
            let consumer = session.consumer_with("prices", subscribe.clone()).await?;
            assert_eq!(take(&consumer, 1).await?, [(number, 1)]);
            consumer.close().await?;
        }

        session.unsubscribe("all").await?;
        assert_eq!(kind(session.unsubscribe("all").await), ErrorKind::NotFound);
        connection.close().await?;
    }
    Ok(())
}

pub(super) async fn shared(target: Target) -> Result<()> {
    let options = prefetch(0).subscription(Subscription::shared("workers"));
    let subscribe = async || {
        target
            .session(AckMode::Auto)
            .await?
            .consumer_with("events", options.clone())
            .await
    };

    let consumers = [subscribe().await?, subscribe().await?];
    target
        .session(AckMode::Auto)
        .await?
        .producer("topic://events")
        .await?
        .send_all(numbered(0..4))
        .await?;
    assert_eq!(
        [take(&consumers[0], 2).await?, take(&consumers[1], 2).await?].concat(),
        with_count(0..4, 1)
    );
    Ok(())
}

pub(super) async fn delay(target: Target) -> Result<()> {
    let session = target.session(AckMode::Auto).await?;
    let producer = session.producer(&target.queue).await?;
    let consumer = session.consumer(&target.queue).await?;
    let start = Instant::now();
    producer
        .send_all([
            Message::new("1").with_delay(Duration::from_secs(3)),
            "0".into(),
        ])
        .await?;
    assert_eq!(take(&consumer, 2).await?, with_count(0..2, 1));
    assert!(start.elapsed() > Duration::from_millis(2900));
    Ok(())
}
