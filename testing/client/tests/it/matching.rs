//! Selectors, groups and consumer ranks.

use packhorse_client::{AckMode, ConsumerOptions, ErrorKind};
use packhorse_client_tests::*;

#[test]
fn a_selector_takes_its_matches_again_after_a_rollback() {
    everywhere(async |world| {
        let sender = world.session(AckMode::Auto).await?;
        let messages = numbered(0..6)
            .zip(0..)
            .map(|(message, size)| message.with_property("size", size));
        sender.producer(QUEUE).await?.send_all(messages).await?;

        let session = world.session(AckMode::Transacted).await?;
        let select = async |text| {
            session
                .consumer_with(QUEUE, ConsumerOptions::new().selector(text))
                .await
        };
        assert_eq!(kind(select("size >").await), ErrorKind::Rejected);

        let consumer = select("size > 3").await?;
        assert_eq!(take(&consumer, 2).await?, with_count(4..6, 1));
        session.rollback().await?;
        assert_eq!(take(&consumer, 2).await?, with_count(4..6, 2));
        assert_eq!(
            take(&sender.consumer(QUEUE).await?, 4).await?,
            with_count(0..4, 1)
        );
        session.commit().await
    });
}

#[test]
fn priority_exclusivity_and_groups_each_keep_messages_with_one_consumer() {
    let plain = ConsumerOptions::new;
    for (options, group) in [
        (plain().priority(1), ""),
        (plain().exclusive(true), ""),
        (plain(), "g"),
    ] {
        everywhere(async |world| {
            let session = world.session(AckMode::Auto).await?;
            let producer = session.producer(QUEUE).await?;
            let send = async |range| {
                producer
                    .send_all(numbered(range).map(|message| message.with_group_id(group)))
                    .await
            };

            let first = session.consumer_with(QUEUE, options.clone()).await?;
            send(0..1).await?;
            assert_eq!(take(&first, 1).await?, with_count(0..1, 1));

            let second = session.consumer(QUEUE).await?;
            send(1..6).await?;
            assert_eq!(take(&first, 5).await?, with_count(1..6, 1));

            first.close().await?;
            send(6..8).await?;
            assert_eq!(take(&second, 2).await?, with_count(6..8, 1));
            Ok(())
        });
    }
}
