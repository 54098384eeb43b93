//! Acknowledgement modes, cancelled calls, and dropped or closed handles.

use crate::DEAD_LETTERS;
use futures_core::Stream;
use packhorse_client::{AckMode, ConsumerOptions, ErrorKind, Outcome, ProducerOptions, blocking};
use packhorse_client_tests::*;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

/// Polls a future once and drops it.
async fn cancel<T>(future: impl Future<Output = T>) -> Poll<T> {
    let mut future = pin!(future);
    poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await
}

#[test]
fn client_acknowledge_is_cumulative_and_individual_is_not() {
    for (mode, expected) in [
        (AckMode::Client, [(3, 1), (4, 1)]),
        (AckMode::Individual, [(0, 2), (2, 2)]),
    ] {
        everywhere(async |world| {
            world.fill(0..5).await?;
            let session = world.session(mode).await?;
            let consumer = session.consumer(QUEUE).await?;
            let received = [
                consumer.receive().await?,
                consumer.receive().await?,
                consumer.receive().await?,
            ];
            consumer.close().await?;
            received[1].ack()?;
            session.producer("out").await?.close().await?;
            received[1].ack()?;
            session.recover().await?;
            assert_eq!(take(&session.consumer(QUEUE).await?, 2).await?, expected);
            assert_eq!(kind(session.commit().await), ErrorKind::IllegalState);
            Ok(())
        });
    }
}

#[test]
fn every_outcome_reaches_the_broker() {
    everywhere(async |world| {
        world.fill(0..3).await?;
        let consumer = world
            .session(AckMode::Individual)
            .await?
            .consumer_with(QUEUE, prefetch(0))
            .await?;
        let elsewhere = Outcome::Modify {
            failed: false,
            undeliverable_here: true,
        };
        let reject = Outcome::Reject("no stock".into());

        for (expected, outcome) in [
            ((0, 1), Outcome::Release),
            ((0, 1), Outcome::RETRY),
            ((0, 2), elsewhere),
            ((1, 1), reject),
            ((2, 1), Outcome::Accept),
        ] {
            let delivery = consumer.receive().await?;
            assert_eq!(counted(&delivery), expected);
            delivery.settle_confirmed(outcome)?.await?;
            assert_eq!(kind(delivery.retry()), ErrorKind::IllegalState);
        }

        let detail = world.browse("first", DEAD_LETTERS).await?[0]
            .annotation("x-opt-packhorse-detail")
            .unwrap();
        assert!(detail.as_str().unwrap().ends_with("no stock"));

        let session = world.session(AckMode::Transacted).await?;
        session
            .consumer(QUEUE)
            .await?
            .receive()
            .await?
            .reject("in a transaction")?;
        session.commit().await?;
        assert_eq!(world.await_ready(DEAD_LETTERS, 2).await?, [1, 0]);
        Ok(())
    });
}

#[test]
fn cancelled_receives_lose_nothing() {
    everywhere(async |world| {
        for window in [0, 1, 7] {
            let consumer = world
                .session(AckMode::Auto)
                .await?
                .consumer_with(QUEUE, prefetch(window))
                .await?;
            let mut received = Vec::new();
            let receive = async {
                while received.len() < 40 {
                    match cancel(consumer.receive()).await? {
                        Poll::Ready(delivery) => received.push(counted(&delivery)),
                        Poll::Pending => tokio::time::sleep(Duration::from_millis(1)).await,
                    }
                }
                consumer.close().await
            };
            tokio::try_join!(receive, world.fill(0..40))?;
            assert_eq!(received, with_count(0..40, 1));
        }
        Ok(())
    });
}

#[test]
fn a_consumer_without_prefetch_holds_only_what_it_asks_for() {
    everywhere(async |world| {
        let consumer = world
            .session(AckMode::Auto)
            .await?
            .consumer_with(QUEUE, prefetch(0))
            .await?;
        assert!(
            consumer
                .receive_timeout(Duration::from_millis(5))
                .await?
                .is_none()
        );

        until(|| consumer.status().credit == 0).await;
        world.fill(0..5).await?;
        assert_eq!(world.ready(QUEUE).await?.len(), 5);

        consumer.set_credit(3)?;
        consumer.drain().await?;
        assert_eq!(consumer.status().buffered, 3);
        assert_eq!(world.ready(QUEUE).await?, vec![3, 4]);
        Ok(())
    });
}

#[test]
fn cancelled_opens_commits_and_closes_leave_the_connection_usable() {
    everywhere(async |world| {
        world.fill(0..3).await?;
        let connection = world.connect().await?;
        let session = connection.session_with(AckMode::Transacted).await?;
        assert!(
            cancel(world.connect()).await.is_pending()
                && cancel(connection.xa_session()).await.is_pending()
        );
        assert!(
            cancel(session.consumer(QUEUE)).await.is_pending()
                && cancel(session.producer("out")).await.is_pending()
        );

        let consumer = session.consumer(QUEUE).await?;
        assert_eq!(take(&consumer, 1).await?, [(0, 1)]);
        assert!(cancel(session.rollback()).await.is_pending());
        assert_eq!(take(&consumer, 1).await?, [(0, 2)]);
        assert!(
            cancel(session.commit()).await.is_pending()
                && cancel(session.close()).await.is_pending()
        );

        connection.close().await?;
        assert_eq!(world.ready(QUEUE).await?, [1, 2]);
        Ok(())
    });
}

#[test]
fn a_dropped_session_rolls_back() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let session = world.session(AckMode::Transacted).await?;
        let consumer = session.consumer(QUEUE).await?;
        let producer = session.producer("out").await?;
        producer.send(&consumer.receive().await?).await?;
        drop(session);
        assert_eq!(kind(consumer.receive().await), ErrorKind::Closed);
        assert_eq!(kind(producer.send("1").await), ErrorKind::Closed);

        world.await_ready(QUEUE, 2).await?;
        assert_eq!(
            take(
                &world.session(AckMode::Auto).await?.consumer(QUEUE).await?,
                2
            )
            .await?,
            [(0, 2), (1, 1)]
        );
        assert!(world.ready("out").await?.is_empty());
        Ok(())
    });
}

#[test]
fn dropping_everything_completes_the_sends_and_closes() {
    everywhere(async |world| {
        let connection = world.connect().await?;
        let closed = connection.closed();
        let producer = connection.session().await?.producer(QUEUE).await?;
        for message in numbered(0..100) {
            producer.send_pipelined(message).await?;
        }
        drop((connection, producer));
        assert_eq!(closed.await.kind(), ErrorKind::Closed);
        assert_eq!(world.ready(QUEUE).await?, Vec::from_iter(0..100));
        Ok(())
    });
}

#[test]
fn a_stream_ends_when_the_connection_is_closed() {
    everywhere(async |world| {
        let connection = world.connect().await?;
        let session = connection.session().await?;
        let mut consumer = session
            .consumer_with(QUEUE, ConsumerOptions::new().at_most_once(true))
            .await?;
        session
            .producer_with(QUEUE, ProducerOptions::new().at_most_once(true))
            .await?
            .send("5")
            .await?;

        let mut next = async || poll_fn(|cx| Pin::new(&mut consumer).poll_next(cx)).await;
        assert_eq!(number(&*next().await.unwrap()?), 5);
        assert!(matches!(
            tokio::join!(next(), connection.close()),
            (None, Ok(()))
        ));
        assert_eq!(kind(connection.session().await), ErrorKind::Closed);
        connection.close().await
    });
}

#[test]
fn a_deleted_or_full_queue_gives_a_typed_error() {
    Setup::default().real(async |world| {
        let admin = |method, path, body| {
            assert!(world.process(|broker| broker.request(method, path, body).0) < 300)
        };
        admin(
            "PUT",
            "/api/v1/queues/small",
            r#"{"max_messages": 1, "full": "reject"}"#,
        );

        let session = world.session(AckMode::Auto).await?;
        let producer = session.producer("small").await?;
        let consumer = session.consumer(QUEUE).await?;
        producer.send("0").await?;

        let error = producer.send("1").await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::ResourceLimit && error.is_retry_safe(),
            "{error}"
        );

        admin("DELETE", "/api/v1/queues/orders?force=true", "");
        assert_eq!(kind(consumer.receive().await), ErrorKind::NotFound);
        session.close().await
    });
}

#[test]
fn blocking_handles_are_shared_by_threads_and_a_listener_may_commit() {
    blocking_example(|url| {
        let connection = blocking::connect(url)?;
        let producer = connection.session()?.producer(QUEUE)?;
        let session = connection.session_with(AckMode::Transacted)?;
        let consumer = session.consumer(QUEUE)?;
        let mut next = [0, 50, 100, 150];
        std::thread::scope(|scope| {
            for (first, producer) in next.map(|first| (first, &producer)) {
                scope.spawn(move || {
                    numbered(first..first + 50).for_each(|message| producer.send(message).unwrap())
                });
            }

            consumer.listen(|message| {
                let expected = &mut next[number(&message) as usize / 50];
                assert_eq!(number(&message), *expected);
                *expected += 1;
                if next == [50, 100, 150, 200] {
                    session.commit().and_then(|()| consumer.close()).unwrap();
                }
                Ok(())
            })
        })?;
        assert!(
            connection
                .session()?
                .consumer(QUEUE)?
                .receive_timeout(Duration::from_millis(5))?
                .is_none()
        );
        connection.close()
    });
}

#[test]
fn a_transaction_can_send_to_the_full_queue_that_it_consumes() {
    Setup::default().real(async |world| {
        world.process(|broker| {
            broker.request("PUT", "/api/v1/queues/orders", r#"{"max_messages": 3}"#)
        });
        world.fill(0..3).await?;
        let session = world.session(AckMode::Transacted).await?;
        let producer = session.producer(QUEUE).await?;
        let consumer = session.consumer(QUEUE).await?;
        assert_eq!(producer.status().credit, 0);
        producer.send(&consumer.receive().await?).await?;
        session.commit().await?;
        assert_eq!(take(&consumer, 3).await?, with_count([1, 2, 0], 1));
        Ok(())
    });
}
