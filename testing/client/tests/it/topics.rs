//! Topics and subscriptions.

use packhorse_client::{AckMode, ConsumerOptions, ErrorKind, Subscription};
use packhorse_client_tests::*;

const TOPIC: &str = "topic://news.local";

#[test]
fn each_subscription_gets_its_share_of_a_committed_transaction() {
    everywhere(async |world| {
        let session = world.session(AckMode::Auto).await?;
        let shared = prefetch(0).subscription(Subscription::shared("s"));
        let all = session.consumer("topic://news.*").await?;
        let selective = session
            .consumer_with(TOPIC, ConsumerOptions::new().selector("size > 1"))
            .await?;
        let sharers = [
            session.consumer_with(TOPIC, shared.clone()).await?,
            session.consumer_with(TOPIC, shared).await?,
        ];
        let publisher = world.session(AckMode::Transacted).await?;
        let producer = publisher.producer(TOPIC).await?;
        producer.send("99").await?;
        publisher.rollback().await?;
        producer
            .send_all(
                numbered(0..4)
                    .zip(0..)
                    .map(|(message, size)| message.with_property("size", size)),
            )
            .await?;
        publisher.commit().await?;
        assert_eq!(take(&all, 4).await?, with_count(0..4, 1));
        assert_eq!(take(&selective, 2).await?, with_count(2..4, 1));
        assert_eq!(
            [take(&sharers[0], 2).await?, take(&sharers[1], 2).await?].concat(),
            with_count(0..4, 1)
        );
        Ok(())
    });
}

#[test]
fn a_durable_subscription_survives_a_restart_until_it_is_unsubscribed() {
    everywhere(async |world| {
        let named = world.options("first").client_id("audit");
        for (options, subscription) in [
            (named, Subscription::durable("s")),
            (world.options("first"), Subscription::shared_durable("s")),
        ] {
            let connection = options.connect().await?;
            let subscribe = prefetch(0).subscription(subscription);
            let session = connection.session().await?;
            session
                .consumer_with(TOPIC, subscribe.clone())
                .await?
                .close()
                .await?;
            session
                .producer(TOPIC)
                .await?
                .send_all(numbered(0..3))
                .await?;

            let consumer = session.consumer_with(TOPIC, subscribe).await?;
            world.restart(&connection).await?;
            for expected in 0..3 {
                assert_eq!(counted(&consumer.receive().await?).0, expected);
            }

            consumer.close().await?;
            session.unsubscribe("s").await?;
            assert_eq!(kind(session.unsubscribe("s").await), ErrorKind::NotFound);
            connection.close().await?;
        }
        Ok(())
    });
}
