//! Delivery delay and time to live.

use packhorse_client::{AckMode, Message};
use packhorse_client_tests::*;
use std::time::Duration;

#[test]
fn a_delayed_message_waits_and_an_expired_one_moves_to_the_expiry_queue() {
    Setup::default().real(async |world| {
        let session = world.session(AckMode::Auto).await?;
        let producer = session.producer(QUEUE).await?;
        let day = Duration::from_secs(86_400);
        producer.send(Message::new("0").with_delay(day)).await?;
        producer
            .send(Message::new("1").with_ttl(Duration::from_millis(1)))
            .await?;
        producer
            .send(
                Message::new("2")
                    .with_delay(Duration::from_millis(50))
                    .with_ttl(day),
            )
            .await?;
        assert_eq!(take(&session.consumer("Expiry").await?, 1).await?, [(1, 1)]);
        assert_eq!(world.await_ready(QUEUE, 1).await?, [2]);
        Ok(())
    });
}

/// Fault scenario FS-59.
#[test]
fn a_rollback_delays_only_what_was_received_and_the_delay_survives_a_kill() {
    Setup::default().real(async |world| {
        let set_delay = |ms: u32| {
            let path = format!("/api/v1/queues/{QUEUE}");
            let body = format!(r#"{{"redelivery_delay_ms": {ms}}}"#);
            assert_eq!(
                world
                    .process(|broker| broker.request("PATCH", &path, &body))
                    .0,
                200
            );
        };

        world.fill(0..3).await?;
        // The first delay outlasts the test, however slow the machine is.
        for (number, delay_ms) in [(0, 86_400_000), (1, 500)] {
            set_delay(delay_ms);
            let session = world.session(AckMode::Transacted).await?;
            let consumer = session.consumer(QUEUE).await?;
            assert_eq!(take(&consumer, 1).await?, [(number, 1)]);
            session.rollback().await?;
            session.close().await?;
        }

        world.kill();
        world.revive().await;
        assert_eq!(world.await_ready(QUEUE, 2).await?, [1, 2]);
        assert_eq!(world.process(|broker| broker.queue(QUEUE))["scheduled"], 1);
        Ok(())
    });
}
