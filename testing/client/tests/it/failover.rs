//! What each call returns once a lost connection is back.

use packhorse_client::{AckMode, Connection, Consumer, ErrorKind, Outcome, Result, Session};
use packhorse_client_core::Limits;
use packhorse_client_core::codec::{Map, Open, Performative, ValueWriter, put_string, put_symbol};
use packhorse_client_tests::Direction::{ToBroker, ToClient};
use packhorse_client_tests::*;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAIR: Setup = Setup {
    delivery_limit: 0,
    has_second: true,
};

/// Fills the queue with 0 to 2, and moves message 0 to `out` without committing.
async fn dirty(world: &World, url: &str) -> Result<(Connection, Session, Consumer)> {
    world.fill(0..3).await?;
    let connection = world.options(url).connect().await?;
    let session = connection.session_with(AckMode::Transacted).await?;
    let consumer = session.consumer(QUEUE).await?;
    let producer = session.producer("out").await?;
    producer.send(&consumer.receive().await?).await?;
    producer.close().await?;
    Ok((connection, session, consumer))
}

/// Commits, loses the reply, and then runs `outage`.
async fn commit_without_reply(
    world: &World,
    session: &Session,
    outage: impl Future<Output = ()>,
) -> Result<()> {
    world.network.swallow(ToClient);
    let interrupt = async {
        world.await_ready("out", 1).await.unwrap();
        outage.await;
    };
    tokio::join!(session.commit(), interrupt).0
}

/// Fault scenario FS-94.
#[test]
fn a_commit_with_work_done_is_rolled_back() {
    everywhere(async |world| {
        let (connection, session, consumer) = dirty(world, "first").await?;
        world.restart(&connection).await?;
        session
            .producer("out")
            .await?
            .send(&consumer.receive().await?)
            .await?;

        let error = session.commit().await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::TransactionRolledBack && error.is_retry_safe(),
            "{error}"
        );
        assert!(world.ready("out").await?.is_empty());

        let again = consumer.receive().await?;
        assert_eq!(number(&again), 0);
        assert!(again.is_redelivered());
        session.commit().await
    });
}

/// Fault scenario FS-94.
#[test]
fn b_commit_with_nothing_done_succeeds() {
    everywhere(async |world| {
        let (connection, session, consumer) = dirty(world, "first").await?;
        session.commit().await?;
        world.restart(&connection).await?;
        session.commit().await?;
        assert_eq!(number(&*consumer.receive().await?), 1);
        session.commit().await
    });
}

/// Fault scenario FS-94.
#[test]
fn e_rollback_succeeds_and_discards_no_new_message() {
    everywhere(async |world| {
        let (connection, session, consumer) = dirty(world, "first").await?;
        world.restart(&connection).await?;
        until(|| consumer.status().buffered == 3).await;
        session.rollback().await?;
        assert_eq!(take(&consumer, 3).await?, with_count(0..3, 2));
        world.kill();
        session.rollback().await
    });
}

#[test]
fn a_commit_whose_reply_was_lost_is_resolved_as_committed() {
    everywhere(async |world| {
        let (_, session, consumer) = dirty(world, "first").await?;
        commit_without_reply(world, &session, async { world.network.cut_half_open() }).await?;
        assert_eq!(number(&*consumer.receive().await?), 1);
        assert_eq!(world.ready("out").await?, vec![0]);
        Ok(())
    });
}

#[test]
fn a_commit_whose_request_was_lost_is_resolved_as_rolled_back() {
    everywhere(async |world| {
        let (_, session, consumer) = dirty(world, "first").await?;
        // The acknowledgement arrives, so the half-open connection holds message 0 in its transaction.
        let (lost, mut was_lost) = tokio::sync::mpsc::unbounded_channel();
        world.network.intercept(ToBroker, move |frame| {
            if frame.name() == "transfer" && lost.send(()).is_ok() {
                Vec::new()
            } else {
                vec![frame]
            }
        });

        let cut = async {
            was_lost
                .recv()
                .await
                .map(|()| world.network.cut_half_open())
        };
        assert_eq!(
            kind(tokio::join!(session.commit(), cut).0),
            ErrorKind::TransactionRolledBack
        );
        assert_eq!(number(&*consumer.receive().await?), 0);
        assert!(world.ready("out").await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_commit_whose_reply_was_lost_is_in_doubt_at_another_broker() {
    PAIR.everywhere(async |world| {
        let (connection, session, _) =
            dirty(world, "failover:(amqp://first,amqp://second)").await?;
        let error = commit_without_reply(world, &session, async { world.kill() })
            .await
            .unwrap_err();
        assert!(
            error.kind() == ErrorKind::InDoubt && !error.is_retry_safe(),
            "{error}"
        );

        session.producer("out").await?.send("7").await?;
        session.commit().await?;
        assert_eq!(connection.status().address, "second:5672");
        Ok(())
    });
}

#[test]
fn a_commit_whose_reply_was_lost_is_in_doubt_after_the_session_is_forgotten() {
    Setup::default().simulated(async |world| {
        let (_, session, _) =
            dirty(world, "first?request_timeout=never&reconnect_timeout=never").await?;
        let outage = async {
            world.network.cut();
            world.network.swallow(ToBroker);
            sleep(Duration::from_secs(660)).await;
            world.network.cut();
        };

        let error = commit_without_reply(world, &session, outage)
            .await
            .unwrap_err();
        assert!(
            error.kind() == ErrorKind::InDoubt
                && error.to_string().contains("no longer has the state"),
            "{error}"
        );
        Ok(())
    });

    // Instead of waiting ten minutes, the proxy makes the query name a session that the broker does not know.
    Setup::default().real(async |world| {
        let (connection, session, _) = dirty(world, "first").await?;
        let broker = connection.broker().id.unwrap();
        let outage = async {
            world.network.cut();
            world.network.intercept(ToBroker, move |mut frame| {
                if let Some(at) = frame.0.windows(16).position(|window| window == broker) {
                    frame.0[at + 17] ^= 1;
                }
                vec![frame]
            });
        };

        let error = commit_without_reply(world, &session, outage)
            .await
            .unwrap_err();
        assert!(
            error.kind() == ErrorKind::InDoubt
                && error.to_string().contains("no longer has the state"),
            "{error}"
        );
        Ok(())
    });
}

#[test]
fn client_acknowledge_of_a_message_from_before_is_stale() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let connection = world.connect().await?;
        let consumer = connection
            .session_with(AckMode::Client)
            .await?
            .consumer(QUEUE)
            .await?;

        let old = consumer.receive().await?;
        world.restart(&connection).await?;
        let new = consumer.receive().await?;
        assert_eq!(kind(old.ack()), ErrorKind::Stale);
        assert_eq!(counted(&new), (0, 2));

        new.settle_confirmed(Outcome::Accept)?.await?;
        world.restart(&connection).await?;
        assert_eq!(number(&*consumer.receive().await?), 1);
        Ok(())
    });
}

#[test]
fn an_unconfirmed_send_is_stored_once_on_the_same_broker_and_flagged_on_another() {
    for (url, host) in [("first", "first"), ("first,second", "second")] {
        PAIR.everywhere(async |world| {
            let producer = world
                .options(url)
                .connect()
                .await?
                .session()
                .await?
                .producer(QUEUE)
                .await?;
            until(|| producer.status().credit >= 10).await;
            world.network.swallow(ToClient);

            let outage = async {
                world.await_ready(QUEUE, 10).await?;
                world.kill();
                if host == "first" {
                    world.revive().await;
                }
                Ok(())
            };
            tokio::try_join!(producer.send_all(numbered(0..10)), outage)?;
            producer.send("10").await?;

            let stored = Vec::from_iter(
                world
                    .browse(host, QUEUE)
                    .await?
                    .iter()
                    .map(|message| (number(message), message.is_possible_duplicate())),
            );
            assert_eq!(
                stored,
                Vec::from_iter((0..=10).map(|n| (n, host == "second" && n < 10)))
            );
            Ok(())
        });
    }
}

#[test]
fn auto_acknowledge_continues_with_at_most_the_unacknowledged_window_again() {
    everywhere(async |world| {
        world.fill(0..30).await?;
        let connection = world.connect().await?;
        let consumer = connection.session().await?.consumer(QUEUE).await?;
        take(&consumer, 10).await?;
        consumer.drain().await?;
        world.network.swallow(ToBroker);
        take(&consumer, 5).await?;
        world.network.cut_half_open();
        connection.wait_for(|status| status.reconnects == 1).await?;
        assert_eq!(take(&consumer, 20).await?, with_count(10..30, 2));
        assert!(consumer.receive_available().await?.is_none());
        Ok(())
    });
}

#[test]
fn the_failover_server_list_adds_brokers() {
    PAIR.everywhere(async |world| {
        let mut properties = Vec::new();
        ValueWriter::map(&mut properties, |map| {
            put_symbol(map.next(), "failover-server-list");
            ValueWriter::list(map.next(), |list| {
                ValueWriter::map(list.next(), |entry| {
                    for (key, value) in [
                        ("network-host", "second"),
                        ("port", "7"),
                        ("scheme", "amqp"),
                    ] {
                        put_symbol(entry.next(), key);
                        put_string(entry.next(), value);
                    }
                });
            });
        });
        world.network.intercept(ToClient, move |frame| {
            let Some(Performative::Open(open)) = frame.performative() else {
                return vec![frame];
            };
            let properties = Map::from_encoded(&properties, &Limits::default()).ok();
            vec![frame.with_body(|out| Open { properties, ..open }.encode(out))]
        });

        let connection = world.options("absent,first").connect().await?;
        world.kill();
        assert_eq!(
            connection
                .wait_for(|status| status.reconnects == 1)
                .await?
                .address,
            "second:7"
        );
        Ok(())
    });
}

#[test]
fn reconnecting_backs_off_and_gives_up() {
    Setup::default().simulated(async |world| {
        let options = world.options("first").max_backoff(Duration::from_secs(2));
        let consumer = options
            .connect()
            .await?
            .session()
            .await?
            .consumer(QUEUE)
            .await?;
        world.kill();

        let start = Instant::now();
        assert_eq!(kind(consumer.receive().await), ErrorKind::ConnectionLost);
        assert_eq!(start.elapsed().as_secs(), 60);
        assert_eq!(kind(options.connect().await), ErrorKind::Unreachable);
        assert_eq!(start.elapsed().as_secs(), 60);

        let (log, attempts) = std::sync::mpsc::channel();
        let refused = options.retry_initial_connect(true).dialer(move |_, _| {
            log.send(Instant::now()).unwrap();
            async { Ok(tokio::io::empty()) }
        });
        assert_eq!(kind(refused.connect().await), ErrorKind::Unreachable);

        let attempts = Vec::from_iter(attempts.try_iter());
        assert!(attempts.len() > 30);
        for (round, pair) in attempts.windows(2).enumerate() {
            let full = (50 << round.min(10)).min(2000);
            assert!(
                (full / 2..=full + 1).contains(&(pair[1] - pair[0]).as_millis()),
                "round {round}"
            );
        }
        Ok(())
    });
}

#[test]
fn without_reconnect_a_loss_is_final_and_tells_what_may_have_arrived() {
    everywhere(async |world| {
        let producer = world
            .options("first?reconnect=false")
            .connect()
            .await?
            .session()
            .await?
            .producer(QUEUE)
            .await?;
        producer.send("0").await?;
        world.network.swallow(ToClient);

        let confirm = producer.send_pipelined("1").await?;
        until(|| producer.status().in_flight == 1).await;
        world.network.cut();
        assert_eq!(kind(confirm.await), ErrorKind::InDoubt);
        assert_eq!(kind(producer.send("2").await), ErrorKind::ConnectionLost);
        Ok(())
    });
}

#[test]
fn a_repeated_commit_reports_the_failure_of_a_cancelled_one() {
    Setup::default().simulated(async |world| {
        let (connection, session, _consumer) = dirty(world, "first").await?;
        world.network.swallow(ToBroker);
        assert!(
            tokio::time::timeout(Duration::from_secs(1), session.commit())
                .await
                .is_err()
        );

        world.restart(&connection).await?;
        assert_eq!(
            kind(session.commit().await),
            ErrorKind::TransactionRolledBack
        );
        session.commit().await
    });
}

#[test]
fn a_closed_consumers_message_comes_first_after_a_half_open_connection() {
    Setup::default().simulated(async |world| {
        world.fill(0..3).await?;
        let session = world.session(AckMode::Transacted).await?;
        take(&session.consumer(QUEUE).await?, 1).await?;
        let consumer = session.consumer(QUEUE).await?;
        world.network.cut_half_open();
        session.rollback().await?;
        assert_eq!(take(&consumer, 1).await?, [(0, 2)]);
        Ok(())
    });
}
