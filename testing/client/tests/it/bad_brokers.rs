//! A broker that sends garbage or goes silent gives an error in bounded virtual time.

use crate::DEAD_LETTERS;
use packhorse_client::{AckMode, ErrorKind, Outcome, Result, Xid};
use packhorse_client_tests::Direction::ToClient;
use packhorse_client_tests::*;
use packhorse_crash::Random;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const URL: &str =
    "first?connect_timeout=1s&request_timeout=3s&idle_timeout=2s&reconnect_timeout=2s";

/// Uses every kind of request once. Fails the test if that hangs, or if the connection's task panics.
async fn tour(world: &World, queue: usize) -> Result<()> {
    let queue = &format!("q{queue}");
    let wait = Duration::from_secs(3);
    let connection = world.options(URL).max_backoff(wait).connect().await?;
    let steps = async {
        let session = connection.session_with(AckMode::Transacted).await?;
        let producer = session.producer(queue).await?;
        let consumer = session.consumer(queue).await?;
        producer.send_pipelined("0").await?;
        session.commit().await?;
        consumer.receive_timeout(wait).await?;
        session.rollback().await?;
        session.close().await?;

        if let Some(delivery) = connection
            .session_with(AckMode::Client)
            .await?
            .consumer(queue)
            .await?
            .receive_available()
            .await?
        {
            delivery.settle_confirmed(Outcome::Accept)?.await?;
        }

        let xa = connection.xa_session().await?;
        xa.start(&Xid::new(1, queue, "")?).await?;
        xa.recover().await?;
        connection.close().await
    };

    let result = timeout(Duration::from_secs(30), steps)
        .await
        .expect("no call hangs");
    let closed = connection.closed();
    drop(connection);

    let reason = timeout(Duration::from_secs(30), closed)
        .await
        .expect("the task ends");
    assert!(!reason.to_string().contains("task has ended"), "{reason}");
    result
}

/// Lets `count` frames pass, not counting heartbeats, and gives the later ones to `filter`.
fn after(world: &World, mut count: usize, mut filter: impl FnMut(Frame) -> Vec<Frame> + 'static) {
    world.network.intercept(ToClient, move |frame| {
        let Some(left) = count.checked_sub(1) else {
            return filter(frame);
        };
        count = if frame.0[3] == 8 { count } else { left };
        vec![frame]
    });
}

#[test]
fn silence_at_any_point_is_an_error_with_or_without_heartbeats() {
    Setup::default().simulated(async |world| {
        tour(world, 99).await?;
        for count in 0..60 {
            after(world, count / 2, move |frame| {
                Vec::from_iter((count % 2 == 0 && frame.0[3] == 8).then_some(frame))
            });
            assert!(tour(world, count).await.is_err(), "{count}");
        }
        Ok(())
    });
}

#[test]
fn garbage_at_any_point_is_an_error() {
    Setup::default().simulated(async |world| {
        for count in 0..30 {
            after(world, count, |_| {
                vec![Frame(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec())]
            });
            let error = tour(world, count).await.unwrap_err();
            assert!(
                error.to_string().contains("violated AMQP"),
                "{count}: {error}"
            );
        }
        Ok(())
    });
}

#[test]
fn damaged_repeated_and_missing_frames_cause_no_panic_and_no_hang() {
    Setup::default().simulated(async |world| {
        let mut failures = 0;
        for case in 0..80 {
            let mut random = Random::new(world.seed << 16 | case as u64);
            after(world, case % 40, move |mut frame| match random.below(12) {
                0 => Vec::new(),
                1 => vec![frame; 2],
                2 | 3 => {
                    let at = random.below(frame.0.len());
                    frame.0[at] ^= 1 << random.below(8);
                    vec![frame]
                }
                _ => vec![frame],
            });
            failures += u32::from(tour(world, case).await.is_err());
        }

        assert!(failures > 20, "{failures}");
        Ok(())
    });
}

#[test]
fn a_waiting_receive_and_send_notice_a_silent_broker() {
    Setup::default().simulated(async |world| {
        let session = world
            .options("first?reconnect=false")
            .connect()
            .await?
            .session()
            .await?;
        let consumer = session.consumer(QUEUE).await?;
        let producer = session.producer("out").await?;
        assert!(
            consumer
                .receive_timeout(Duration::from_secs(100))
                .await?
                .is_none()
        );

        world.network.swallow(ToClient);
        let start = Instant::now();
        assert_eq!(kind(producer.send("0").await), ErrorKind::InDoubt);
        assert_eq!(start.elapsed().as_secs(), 60);

        world.network.intercept(ToClient, |_| Vec::new());
        assert_eq!(kind(consumer.receive().await), ErrorKind::Timeout);
        assert!(start.elapsed().as_secs() <= 90);
        Ok(())
    });
}

#[test]
fn a_malformed_message_is_rejected_and_the_consumer_goes_on() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        world.network.intercept(ToClient, |frame| {
            vec![frame.replace(b"\xb1\0\0\0\x010", b"\xb1\0\0\0\x090")]
        });
        let consumer = world.session(AckMode::Auto).await?.consumer(QUEUE).await?;
        assert_eq!(kind(consumer.receive().await), ErrorKind::Decode);
        assert_eq!(take(&consumer, 1).await?, vec![(1, 1)]);
        assert_eq!(world.await_ready(DEAD_LETTERS, 1).await?, [0]);
        Ok(())
    });
}

#[test]
fn sends_end_although_each_reconnect_succeeds_and_then_stalls() {
    Setup::default().simulated(async |world| {
        let connection = world.options(URL).connect().await?;
        let plain = connection.session().await?.producer(QUEUE).await?;
        let mut is_silent = false;
        world.network.intercept(ToClient, move |frame| {
            // Drop everything from the first disposition until the next connection begins.
            is_silent =
                frame.name() == "disposition" || (is_silent && !frame.0.starts_with(b"AMQP"));
            if is_silent { vec![] } else { vec![frame] }
        });
        assert_eq!(kind(plain.send("1").await), ErrorKind::InDoubt);
        connection.abort();

        world.network.cut();
        let session = world
            .options(URL)
            .connect()
            .await?
            .session_with(AckMode::Transacted)
            .await?;

        let producer = session.producer(QUEUE).await?;
        producer.send("2").await?;
        world.network.intercept(ToClient, |frame| {
            if frame.name() == "disposition" {
                vec![]
            } else {
                vec![frame]
            }
        });
        assert_eq!(kind(session.commit().await), ErrorKind::InDoubt);
        assert_eq!(kind(producer.send("3").await), ErrorKind::Timeout);
        Ok(())
    });
}
