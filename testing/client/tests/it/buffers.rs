//! Byte limits and streamed bodies.

use packhorse_client::{AckMode, ConsumerOptions, Delivery, ErrorKind, Message, ProducerOptions};
use packhorse_client_tests::*;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

fn pattern(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..251).repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

fn streaming() -> ConsumerOptions {
    ConsumerOptions::new()
        .stream_above(100_000)
        .prefetch_bytes(200_000)
}

async fn read(delivery: &mut Delivery) -> std::io::Result<Vec<u8>> {
    let mut body = Vec::new();
    delivery
        .body_reader()
        .read_to_end(&mut body)
        .await
        .map(|_| body)
}

#[test]
fn prefetch_stops_at_its_byte_limit_without_blocking_the_session() {
    Setup::default().simulated(async |world| {
        let session = world.session(AckMode::Client).await?;
        session
            .producer("large")
            .await?
            .send_all((0..40).map(|n| vec![n; 100_000]))
            .await?;

        let large = session
            .consumer_with("large", ConsumerOptions::new().prefetch_bytes(300_000))
            .await?;
        world.fill(0..1).await?;
        assert_eq!(take(&session.consumer(QUEUE).await?, 1).await?, [(0, 1)]);

        for n in 0..40 {
            sleep(Duration::from_millis(200)).await;
            assert!(
                large.status().buffered_bytes < 1_500_000,
                "{:?}",
                large.status()
            );
            assert_eq!(large.receive().await?.body()[0], n);
        }
        Ok(())
    });
}

#[test]
fn a_full_send_buffer_makes_the_sender_wait() {
    Setup::default().simulated(async |world| {
        let options = ProducerOptions::new().buffer_bytes(100_000);
        let producer = world
            .session(AckMode::Auto)
            .await?
            .producer_with(QUEUE, options)
            .await?;
        world.network.swallow(Direction::ToClient);

        let mut queued = 0;
        while timeout(
            Duration::from_secs(1),
            producer.send_pipelined(vec![0; 10_000]),
        )
        .await
        .is_ok()
        {
            queued += 1;
        }

        world.network.cut();
        producer.close().await?;
        assert_eq!(queued, 10);
        assert_eq!(world.browse("first", QUEUE).await?.len(), 10);
        Ok(())
    });
}

#[test]
fn bodies_are_streamed_in_both_directions() {
    everywhere(async |world| {
        let session = world.session(AckMode::Auto).await?;
        let producer = session.producer(QUEUE).await?;
        let consumer = session.consumer_with(QUEUE, streaming()).await?;
        for (size, is_known) in [
            (0, true),
            (0, false),
            (1 << 18, true),
            (1 << 18, false),
            (1_500_000, false),
        ] {
            let body = pattern(size);
            producer
                .send_stream(
                    Message::default().with_subject("file"),
                    &body[..],
                    is_known.then_some(size as u64),
                )
                .await?;

            let mut delivery = consumer.receive().await?;
            assert_eq!(delivery.subject(), Some("file"));
            assert_eq!(delivery.is_streamed(), size > 0);
            assert!(read(&mut delivery).await.unwrap() == body);
        }

        session.close().await?;
        assert!(world.ready(QUEUE).await?.is_empty());
        Ok(())
    });
}

#[test]
fn an_unread_body_pauses_the_broker_and_survives_a_rollback_and_a_cut() {
    everywhere(async |world| {
        let body = pattern(7 << 20);
        let session = world.session(AckMode::Transacted).await?;
        session
            .producer(QUEUE)
            .await?
            .send_all([Message::new(body.clone()), "1".into()])
            .await?;
        session.commit().await?;

        let consumer = session.consumer_with(QUEUE, streaming()).await?;
        for is_cut in [false, true] {
            let mut delivery = consumer.receive().await?;
            until(|| consumer.status().buffered_bytes > 1 << 20).await;
            sleep(Duration::from_millis(200)).await;
            assert!(consumer.status().buffered_bytes < 5 << 20);
            if is_cut {
                world.network.cut();
            }
            session.rollback().await?;
            assert!(read(&mut delivery).await.is_err());
        }

        assert!(read(&mut consumer.receive().await?).await.unwrap() == body);
        session.rollback().await?;
        let _unread = consumer.receive().await?;
        session.commit().await?;
        assert_eq!(number(&*consumer.receive().await?), 1);
        Ok(())
    });
}

#[test]
fn rollbacks_amid_large_deliveries_keep_the_order() {
    everywhere(async |world| {
        let body = pattern(1_200_000);
        let session = world.session(AckMode::Transacted).await?;
        session
            .producer(QUEUE)
            .await?
            .send_all(["0".into(), Message::new(body.clone()), "2".into()])
            .await?;
        session.commit().await?;

        let consumer = session.consumer(QUEUE).await?;
        for round in 1..10 {
            assert_eq!(take(&consumer, 1).await?, [(0, round)]);
            sleep(Duration::from_millis(u64::from(round) / 2)).await;
            session.rollback().await?;
        }

        take(&consumer, 1).await?;
        assert!(consumer.receive().await?.body()[..] == body);
        assert_eq!(take(&consumer, 1).await?, [(2, 1)]);
        Ok(())
    });
}

#[test]
fn a_failed_or_cancelled_stream_sends_nothing() {
    everywhere(async |world| {
        let body = pattern(700_000);
        let producer = world.session(AckMode::Auto).await?.producer(QUEUE).await?;
        for wrong in [699_999, 700_001] {
            assert_eq!(
                kind(
                    producer
                        .send_stream(Message::default(), &body[..], Some(wrong))
                        .await
                ),
                ErrorKind::Io
            );
        }

        let (_open, stalled) = tokio::io::duplex(1);
        let send = producer.send_stream(Message::default(), body.as_slice().chain(stalled), None);
        assert!(timeout(Duration::from_millis(100), send).await.is_err());

        let endless = producer.send_stream(Message::default(), tokio::io::repeat(0), None);
        assert_eq!(kind(endless.await), ErrorKind::TooLarge);
        producer.send("1").await?;
        assert_eq!(world.ready(QUEUE).await?, [1]);
        Ok(())
    });
}

#[test]
fn a_message_above_the_consumers_limit_stays_at_the_broker() {
    everywhere(async |world| {
        let session = world.session(AckMode::Auto).await?;
        session
            .producer(QUEUE)
            .await?
            .send_all(["0".into(), Message::new(vec![0; 200_000])])
            .await?;

        let consumer = session
            .consumer_with(QUEUE, ConsumerOptions::new().max_message_bytes(1000))
            .await?;
        consumer.drain().await?;
        assert_eq!(take(&consumer, 1).await?, [(0, 1)]);
        assert_eq!(kind(consumer.receive().await), ErrorKind::TooLarge);
        assert_eq!(
            session.consumer(QUEUE).await?.receive().await?.body().len(),
            200_000
        );
        Ok(())
    });
}
