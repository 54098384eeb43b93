//! Message content, request/reply, and features that the broker lacks.

use packhorse_client::{AckMode, ConsumerOptions, ErrorKind, Message, Value};
use packhorse_client_tests::*;
use std::time::Duration;

#[test]
fn metadata_and_bodies_survive_sending_and_forwarding() {
    everywhere(async |world| {
        let values: [Value; 10] = [
            true.into(),
            7_u8.into(),
            (-7_i64).into(),
            u64::MAX.into(),
            1.5.into(),
            'é'.into(),
            "ünï".into(),
            vec![0_u8, 255].into(),
            Value::Timestamp(-1),
            Value::Null,
        ];

        let mut message = Message::default()
            .with_id(9)
            .with_correlation_id("c")
            .with_reply_to("back")
            .with_priority(9)
            .with_ttl(Duration::from_secs(900))
            .with_annotation("x-opt-a", 1)
            .with_property("p0", "replaced");
        for (index, value) in values.iter().enumerate() {
            message = message.with_property(&format!("p{index}"), value.clone());
        }

        let session = world.session(AckMode::Auto).await?;
        let producer = session.producer(QUEUE).await?;
        let consumer = session.consumer(QUEUE).await?;
        let map = Value::Map(vec![("all".into(), values.to_vec().into())]);

        for body in [
            Message::new(""),
            "tëxt".into(),
            b"\xff".into(),
            vec![1; 300_000].into(),
            map.into(),
        ] {
            producer.send(message.clone().with_body(&body)).await?;
            producer.send(&consumer.receive().await?).await?;
            let got = consumer.receive().await?;
            assert!(got.value()? == body.value()? && got.text() == body.text());
            assert_eq!(got.id(), Some(9.into()));
            assert_eq!(got.correlation_id(), Some("c".into()));
            assert_eq!(got.reply_to(), Some("back"));
            assert_eq!(got.priority(), 9);
            assert!(got.is_durable());
            assert!(got.ttl().is_some());
            assert_eq!(
                Vec::from_iter(got.properties().map(|(_, value)| value)),
                values
            );
            assert_eq!(got.annotation("x-opt-a"), Some(1.into()));
            assert_eq!(got.property_as::<i32>("p1")?, Some(7));
            assert_eq!(kind(got.property_as::<u32>("p2")), ErrorKind::Decode);
        }

        producer.send(Message::from_json(&[1, 2])?).await?;
        assert_eq!(consumer.receive().await?.json::<Vec<u8>>()?, [1, 2]);
        Ok(())
    });
}

#[test]
fn duplicate_ids_work_on_a_producer_that_numbers_its_messages() {
    everywhere(async |world| {
        let session = world.session(AckMode::Auto).await?;
        let once = Message::new("1").with_duplicate_id("a");
        session
            .producer(QUEUE)
            .await?
            .send_all(["0".into(), once.clone(), once.clone(), "2".into()])
            .await?;
        session.producer(QUEUE).await?.send(once).await?;
        assert_eq!(world.ready(QUEUE).await?, [0, 1, 2]);
        Ok(())
    });
}

#[test]
fn a_transacted_reply_comes_through_a_temporary_queue_that_ends_with_its_connection() {
    everywhere(async |world| {
        let connection = world.connect().await?;
        let session = world.session(AckMode::Transacted).await?;
        let requester = connection.requester(QUEUE).await?;
        let requests = session.consumer(QUEUE).await?;
        let mut responder = session.responder();
        let serve = async {
            let request = requests.receive().await?;
            responder.reply(&request, "2").await?;
            session.commit().await?;
            Ok(request.reply_to().unwrap().to_owned())
        };

        let (reply, address) = tokio::try_join!(requester.request("1", Duration::MAX), serve)?;
        assert_eq!(number(&reply), 2);
        connection.close().await?;
        assert_eq!(kind(session.producer(&address).await), ErrorKind::NotFound);

        session.producer(QUEUE).await?.send("3").await?;
        session.commit().await
    });
}

#[test]
fn replies_find_their_requests_in_any_order() {
    everywhere(async |world| {
        let connection = world.connect().await?;
        let requester = connection.requester_with(QUEUE, "replies").await?;
        let session = connection.session().await?;
        let requests = session.consumer(QUEUE).await?;
        let mut responder = session.responder();
        assert_eq!(
            kind(requester.request("0", Duration::from_millis(5)).await),
            ErrorKind::InDoubt
        );

        let serve = async {
            for request in [
                requests.receive().await?,
                requests.receive().await?,
                requests.receive().await?,
            ]
            .iter()
            .rev()
            {
                responder.reply(request, request.text()?).await?;
            }
            Ok(())
        };

        let (one, two, ()) = tokio::try_join!(
            requester.request("1", Duration::MAX),
            requester.request("2", Duration::MAX),
            serve
        )?;
        assert_eq!(number(&one), 1);
        assert_eq!(number(&two), 2);
        Ok(())
    });
}

#[test]
fn features_that_the_broker_lacks_are_refused_and_not_ignored() {
    everywhere(async |world| {
        let session = world.session(AckMode::Auto).await?;
        let options = ConsumerOptions::new;
        let producer = session.producer(QUEUE).await?;
        let refusals = [
            kind(session.producer("amq.topic/news").await),
            kind(session.consumer_with("$management", options()).await),
        ];
        assert_eq!(refusals, [ErrorKind::Unsupported; 2]);
        assert_eq!(
            kind(session.unsubscribe("absent").await),
            ErrorKind::NotFound
        );
        producer.send("1").await
    });
}
