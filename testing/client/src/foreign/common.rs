//! Cases that need only standard AMQP 1.0.

use super::Target;
use packhorse_client::{
    AckMode, ConsumerOptions, ErrorKind, Message, Outcome, ProducerOptions, Requester, Result,
    Subscription,
};
use packhorse_client_tests::{counted, kind, number, prefetch, take, with_count};
use std::cell::RefCell;
use std::time::Duration;
use tokio::io::AsyncReadExt;

pub(super) async fn pipelining(target: Target) -> Result<()> {
    target.fill(0..3000).await?;
    let connection = target.options.connect().await?;
    let consumer = connection.session().await?.consumer(&target.queue).await?;
    assert_eq!(take(&consumer, 3000).await?, with_count(0..3000, 1));

    connection.close().await?;
    assert!(
        target
            .session(AckMode::Auto)
            .await?
            .consumer(&target.queue)
            .await?
            .receive_available()
            .await?
            .is_none()
    );
    Ok(())
}

pub(super) async fn content(target: Target) -> Result<()> {
    let session = target.session(AckMode::Auto).await?;
    let producer = session
        .producer_with(&target.queue, ProducerOptions::new().at_most_once(true))
        .await?;
    let consumer = session
        .consumer_with(&target.queue, ConsumerOptions::new().at_most_once(true))
        .await?;

    for body in [
        Message::new("tëxt"),
        Message::default(),
        vec![7; 500_000].into(),
    ] {
        let sent = body
            .with_id("id")
            .with_subject("s")
            .with_property("n", -5_i64)
            .with_property("ok", true);
        producer.send(&sent).await?;
        let got = consumer.receive().await?;
        assert!(
            got.value()? == sent.value()? && got.properties().eq(sent.properties()),
            "{got:?}"
        );
        assert_eq!(got.id(), sent.id());
        assert_eq!(got.subject(), sent.subject());
    }
    Ok(())
}

pub(super) async fn outcomes(target: Target) -> Result<()> {
    target.fill(0..2).await?;
    let consumer = target
        .session(AckMode::Individual)
        .await?
        .consumer_with(&target.queue, prefetch(0))
        .await?;
    let reject = Outcome::Reject("no stock".into());

    for (expected, outcome) in [
        ((0, 1), Outcome::Release),
        ((0, 1), Outcome::RETRY),
        ((0, 2), reject),
        ((1, 1), Outcome::Accept),
    ] {
        let delivery = consumer.receive().await?;
        assert_eq!(counted(&delivery), expected);
        assert_eq!(
            kind(delivery.settle_confirmed(outcome.clone())),
            ErrorKind::Unsupported
        );
        delivery.settle(outcome)?;
    }

    assert!(consumer.receive_available().await?.is_none());
    Ok(())
}

pub(super) async fn recover(target: Target) -> Result<()> {
    target.fill(0..20).await?;
    let session = target.session(AckMode::Client).await?;
    let consumer = session.consumer(&target.queue).await?;
    for round in 1..5 {
        assert_eq!(take(&consumer, 6).await?, with_count(0..6, round));
        session.recover().await?;
    }

    take(&consumer, 5).await?;
    consumer.receive().await?.ack()?;
    consumer.close().await?;
    assert_eq!(
        take(&session.consumer(&target.queue).await?, 14).await?,
        with_count(6..20, 1)
    );
    session.close().await
}

pub(super) async fn listener(target: Target) -> Result<()> {
    target.fill(0..4).await?;
    let consumer = &target
        .session(AckMode::Auto)
        .await?
        .consumer(&target.queue)
        .await?;
    let seen = &RefCell::new(Vec::new());
    let listener = consumer.listen(|message| async move {
        seen.borrow_mut().push(number(&message));
        let calls = seen.borrow().len();
        match calls {
            2 => Err("fails once".into()),
            5 => Ok(consumer.close().await?),
            _ => Ok(()),
        }
    });
    listener.await?;
    assert_eq!(seen.take(), [0, 1, 1, 2, 3]);
    Ok(())
}

pub(super) async fn byte_limit(target: Target) -> Result<()> {
    let session = target.session(AckMode::Client).await?;
    session
        .producer(&target.queue)
        .await?
        .send_all((0..200).map(|n| vec![n; 80_000]))
        .await?;

    let consumer = session
        .consumer_with(
            &target.queue,
            ConsumerOptions::new().prefetch_bytes(200_000),
        )
        .await?;
    consumer.drain().await?;
    for n in 0..200 {
        assert_eq!(consumer.receive().await?.body()[0], n);
    }
    session.close().await
}

pub(super) async fn streaming(target: Target) -> Result<()> {
    const LENGTH: u64 = 10 << 20;
    let session = target.session(AckMode::Auto).await?;
    let options = ConsumerOptions::new()
        .stream_above(100_000)
        .prefetch_bytes(200_000);
    let producer = session.producer(&target.queue).await?;
    let consumer = session.consumer_with(&target.queue, options).await?;

    for length in [Some(LENGTH), None] {
        producer
            .send_stream(
                Message::default(),
                tokio::io::repeat(7).take(LENGTH),
                length,
            )
            .await?;

        let mut delivery = consumer.receive().await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(consumer.status().buffered_bytes < 5 << 20);
        assert_eq!(
            tokio::io::copy(&mut delivery.body_reader(), &mut tokio::io::sink())
                .await
                .ok(),
            Some(LENGTH)
        );
    }
    Ok(())
}

pub(super) async fn named_replies(target: Target) -> Result<()> {
    echo(
        &target,
        target
            .options
            .connect()
            .await?
            .requester_with(&target.queue, &target.peer.address("replies"))
            .await?,
    )
    .await
}

pub(super) async fn temporary_replies(target: Target) -> Result<()> {
    echo(
        &target,
        target
            .options
            .connect()
            .await?
            .requester(&target.queue)
            .await?,
    )
    .await
}

async fn echo(target: &Target, requester: Requester) -> Result<()> {
    let session = target.session(AckMode::Auto).await?;
    let serve = async {
        let request = session.consumer(&target.queue).await?.receive().await?;
        session.responder().reply(&request, request.text()?).await
    };
    assert_eq!(
        tokio::try_join!(requester.request("echo", Duration::MAX), serve)?
            .0
            .text()?,
        "echo"
    );
    Ok(())
}

pub(super) async fn restart(target: Target) -> Result<()> {
    let connection = target
        .options
        .reconnect_timeout(Duration::MAX)
        .connect()
        .await?;
    let session = connection.session_with(AckMode::Client).await?;
    let producer = session.producer(&target.queue).await?;
    let consumer = session.consumer(&target.queue).await?;
    producer.send("0").await?;

    let before = consumer.receive().await?;
    let restart = move || {
        target.peer.run("stop", &[]);
        target.peer.run("start", &[&target.peer.port]);
    };
    tokio::task::spawn_blocking(restart)
        .await
        .expect("the broker restarts");
    producer.send("1").await?;
    assert_eq!(kind(before.ack()), ErrorKind::Stale);
    assert_eq!(
        [
            number(&*consumer.receive().await?),
            number(&*consumer.receive().await?)
        ],
        [0, 1]
    );
    connection.close().await
}

/// Checks that features which RabbitMQ lacks return an error, without harming the connection or consuming a message.
pub(super) async fn refusals(target: Target) -> Result<()> {
    target.fill(0..1).await?;
    let connection = target.options.connect().await?;
    let session = async || connection.session().await;
    let queue = &target.queue;

    let transacted = connection.session_with(AckMode::Transacted).await;
    assert_eq!(kind(transacted), ErrorKind::Unsupported);
    assert_eq!(kind(connection.xa_session().await), ErrorKind::Unsupported);

    let selective = ConsumerOptions::new().selector("size > 2");
    let shared = ConsumerOptions::new().subscription(Subscription::shared("s"));
    for options in [selective, shared] {
        let consumer = session().await?.consumer_with(queue, options).await;
        assert_eq!(kind(consumer), ErrorKind::Unsupported);
    }

    let publisher = session().await?.producer("topic://news").await;
    assert_eq!(kind(publisher), ErrorKind::Unsupported);
    let browser = session().await?.browser(queue).await;
    assert_eq!(kind(browser), ErrorKind::Unsupported);

    let delayed = Message::new("1").with_delay(Duration::from_secs(1));
    let sent = session().await?.producer(queue).await?.send(delayed).await;
    assert_eq!(kind(sent), ErrorKind::Unsupported);

    let absent = session().await?.consumer("/queues/absent").await;
    assert_eq!(kind(absent), ErrorKind::NotFound);
    let wrong_password = target.options.clone().credentials("guest", "wrong");
    assert_eq!(
        kind(wrong_password.connect().await),
        ErrorKind::Unauthorized
    );

    let consumer = session().await?.consumer(queue).await?;
    assert_eq!(take(&consumer, 1).await?, [(0, 1)]);
    Ok(())
}
