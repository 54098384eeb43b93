//! Rollback and recover keep the order.

use crate::DEAD_LETTERS;
use packhorse_client::{AckMode, ConnectOptions, ErrorKind, Message, Result};
use packhorse_client_core::codec::Performative;
use packhorse_client_core::rollback::{Position, Rollback};
use packhorse_client_tests::Direction::{ToBroker, ToClient};
use packhorse_client_tests::*;
use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::rc::Rc;

async fn twenty_rollbacks(world: &World, options: ConnectOptions) -> Result<()> {
    world.fill(0..50).await?;
    let session = options
        .connect()
        .await?
        .session_with(AckMode::Transacted)
        .await?;
    let consumer = session.consumer(QUEUE).await?;
    let producer = session.producer("out").await?;

    for round in 1..=20 {
        assert_eq!(take(&consumer, 6).await?, with_count(0..6, round));
        if round % 2 == 0 {
            producer.send("0").await?;
        }
        session.rollback().await?;
    }

    assert_eq!(
        take(&consumer, 50).await?,
        [with_count(0..6, 21), with_count(6..50, 1)].concat()
    );

    session.commit().await?;
    session.close().await?;
    assert!(world.ready(QUEUE).await?.is_empty() && world.ready("out").await?.is_empty());
    Ok(())
}

/// Fault scenario FS-85.
#[test]
fn twenty_rollbacks_keep_the_order_and_count_the_rounds() {
    everywhere(async |world| twenty_rollbacks(world, world.options("first")).await);
}

#[test]
fn the_standard_rollback_is_used_without_the_capability() {
    everywhere(async |world| {
        world.network.intercept(ToClient, |frame| {
            vec![frame.replace(b"packhorse:rollback", b"something:else:new")]
        });
        let sent = world.network.record(ToBroker);
        twenty_rollbacks(world, world.options("first")).await?;
        assert!(
            sent.borrow()
                .iter()
                .filter(|name| **name == "disposition")
                .count()
                >= 40
        );
        Ok(())
    });
}

/// Fault scenario FS-93.
#[test]
fn epochs_and_delivery_ids_wrap_around() {
    everywhere(async |world| {
        twenty_rollbacks(
            world,
            world
                .options("first")
                .first_delivery_tag(u32::MAX - 9, u64::MAX - 9),
        )
        .await?;
        twenty_rollbacks(
            world,
            world
                .options("first")
                .first_delivery_tag(u32::MAX, u64::MAX - 2),
        )
        .await
    });
}

/// Fault scenario FS-87.
#[test]
fn rollback_and_recover_restore_the_credit_at_prefetch_5_1_and_0() {
    everywhere(async |world| {
        world.fill(0..10).await?;
        for (window, mode) in [5, 1, 0]
            .into_iter()
            .flat_map(|prefetch| [(prefetch, AckMode::Transacted), (prefetch, AckMode::Client)])
        {
            let session = world.session(mode).await?;
            let consumer = session.consumer_with(QUEUE, prefetch(window)).await?;
            let first = take(&consumer, 5).await?;
            if mode == AckMode::Client {
                session.recover().await?
            } else {
                session.rollback().await?
            }

            assert_eq!(
                take(&consumer, 5).await?,
                with_count(0..5, first[0].1 + 1),
                "{window}, {mode:?}"
            );
            session.close().await?;
        }
        Ok(())
    });
}

#[test]
fn a_rollback_is_one_request_after_which_messages_flow() {
    everywhere(async |world| {
        world.fill(0..10).await?;
        let session = world.session(AckMode::Transacted).await?;
        let consumer = session.consumer_with(QUEUE, prefetch(5)).await?;
        take(&consumer, 1).await?;
        until(|| consumer.status().buffered == 4).await;

        let mut is_first = true;
        world.network.intercept(ToBroker, move |frame| {
            Vec::from_iter(
                (frame.name().is_empty() || std::mem::take(&mut is_first)).then_some(frame),
            )
        });
        session.rollback().await?;
        assert_eq!(
            take(&consumer, 5).await?,
            [(0, 2), (1, 1), (2, 1), (3, 1), (4, 1)]
        );

        world.network.cut();
        Ok(())
    });
}

/// Fault scenario FS-90.
#[test]
fn a_closed_consumers_seen_message_stays_with_the_transaction() {
    everywhere(async |world| {
        for (commits, successor) in [(true, "b"), (false, "b"), (true, "a"), (false, "a")] {
            world.fill(0..2).await?;
            let session = world.session(AckMode::Transacted).await?;
            let first = session
                .consumer_with(QUEUE, prefetch(10).link_name("a"))
                .await?;
            assert_eq!(take(&first, 1).await?, [(0, 1)]);

            first.close().await?;
            let second = session
                .consumer_with(QUEUE, prefetch(10).link_name(successor))
                .await?;
            assert_eq!(take(&second, 1).await?, [(1, 1)]);

            if !commits {
                session.rollback().await?;
                assert_eq!(take(&second, 2).await?, [(0, 2), (1, 2)]);
            }

            session.commit().await?;
            session.close().await?;
            assert!(world.ready(QUEUE).await?.is_empty());
        }
        Ok(())
    });
}

/// Fault scenario FS-92.
#[test]
fn deliveries_delayed_past_the_answer_are_dropped_by_epoch() {
    everywhere(async |world| {
        world.fill(0..100).await?;
        let session = world.session(AckMode::Transacted).await?;
        let mut held = Some(Vec::new());
        let count = Rc::new(Cell::new(0));
        let delayed = count.clone();
        world
            .network
            .intercept(ToClient, move |frame| match (frame.name(), &mut held) {
                ("transfer", Some(held)) => {
                    held.push(frame);
                    count.set(held.len());
                    Vec::new()
                }
                ("disposition", _) => [vec![frame], held.take().unwrap_or_default()].concat(),
                _ => vec![frame],
            });

        let consumer = session.consumer_with(QUEUE, prefetch(100)).await?;
        until(|| delayed.get() == 100).await;
        let sent = world.network.record(ToBroker);
        session.rollback().await?;
        assert_eq!(take(&consumer, 100).await?, with_count(0..100, 1));
        assert!(consumer.receive_available().await?.is_none());
        assert!(!sent.borrow().contains(&"disposition"));

        session.commit().await?;
        world.fill(100..350).await?;
        assert_eq!(take(&consumer, 250).await?, with_count(100..350, 1));
        Ok(())
    });
}

/// Fault scenario FS-96.
#[test]
fn a_rollback_or_cut_of_one_session_leaves_the_other_alone() {
    for is_cut in [false, true] {
        Setup {
            delivery_limit: 2,
            ..Setup::default()
        }
        .everywhere(async |world| {
            world.fill(0..20).await?;
            let connection = world.connect().await?;
            let one = connection.session_with(AckMode::Transacted).await?;
            let two = world.session(AckMode::Transacted).await?;
            let first = one.consumer_with(QUEUE, prefetch(10)).await?;
            until(|| first.status().buffered == 10).await;

            let second = two.consumer_with(QUEUE, prefetch(0)).await?;
            second.set_credit(10)?;
            until(|| second.status().buffered == 10).await;
            assert_eq!(take(&first, 1).await?, [(0, 1)]);

            if is_cut {
                connection.abort()
            } else {
                one.rollback().await?
            }

            assert_eq!(take(&second, 10).await?, with_count(10..20, 1));
            two.commit().await?;
            let (session, consumer, count) = if is_cut {
                (two, second, 2)
            } else {
                (one, first, 1)
            };
            assert_eq!(
                take(&consumer, 10).await?,
                [vec![(0, 2)], with_count(1..10, count)].concat()
            );

            // Only message 0 has used an attempt, so only it reaches the limit now.
            session.close().await?;
            assert_eq!(world.await_ready(DEAD_LETTERS, 1).await?, [0]);
            assert_eq!(world.ready(QUEUE).await?, Vec::from_iter(1..10));
            Ok(())
        });
    }
}

/// Crashes reach only a delivery limit that differs from the default.
const CRASH_LIMIT: u32 = 9;

/// `crash` receives one message with a prefetch of 100 and dies. It returns the message's number.
async fn twelve_crashes(world: &World, crash: impl AsyncFn() -> Result<u32>) -> Result<()> {
    world.fill(0..100).await?;
    for round in 1..=12 {
        assert_eq!(crash().await?, u32::from(round > CRASH_LIMIT));
        world
            .await_ready(QUEUE, if round < CRASH_LIMIT { 100 } else { 99 })
            .await?;
        // Fewer than all may have been dispatched, so the count alone does not show that the broker has noticed.
        world
            .await_ready(DEAD_LETTERS, usize::from(round >= CRASH_LIMIT))
            .await?;
    }

    assert_eq!(world.ready(DEAD_LETTERS).await?, vec![0]);
    assert_eq!(world.ready(QUEUE).await?, Vec::from_iter(1..100));
    Ok(())
}

/// Fault scenario FS-97.
#[test]
fn a_crashing_client_dead_letters_only_the_message_in_hand() {
    let setup = Setup {
        delivery_limit: CRASH_LIMIT,
        ..Setup::default()
    };
    setup.simulated(async |world| {
        twelve_crashes(world, async || {
            let connection = world.connect().await?;
            let session = connection.session_with(AckMode::Transacted).await?;
            let consumer = session.consumer_with(QUEUE, prefetch(100)).await?;
            let taken = take(&consumer, 1).await?;
            connection.abort();
            Ok(taken[0].0)
        })
        .await
    });
    setup.real(async |world| {
        twelve_crashes(world, async || {
            let mut command = Command::new(env!("CARGO_BIN_EXE_packhorse-client-tests"));
            command.args(["hold", &world.process(|broker| broker.amqp().to_string())]);
            let mut child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
            child.kill().unwrap();
            child.wait().unwrap();
            Ok(line.unwrap().unwrap().parse().unwrap())
        })
        .await
    });
}

#[test]
fn a_failed_send_fails_the_commit_and_keeps_the_order() {
    everywhere(async |world| {
        world.fill(0..10).await?;
        let session = world.session(AckMode::Transacted).await?;
        let consumer = session.consumer(QUEUE).await?;
        let producer = session.producer("out").await?;
        let refused_by_broker = Message::new("0").with_property("_AMQ_DUPL_ID", 1);
        let invalid = Message::new("0").with_content_type("tëxt");

        for (round, bad) in (1..).zip([refused_by_broker, vec![0; 9 << 20].into(), invalid]) {
            assert_eq!(take(&consumer, 3).await?, with_count(0..3, round));
            producer.send_pipelined("0").await?;
            let _ = producer.send_pipelined(bad).await;
            assert_eq!(
                kind(session.commit().await),
                ErrorKind::TransactionRolledBack
            );
        }

        assert_eq!(take(&consumer, 4).await?, [(0, 4), (1, 4), (2, 4), (3, 1)]);
        session.commit().await?;
        assert!(world.ready("out").await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_transaction_of_more_messages_than_stay_unsettled_rolls_back_in_order() {
    Setup::default().real(async |world| {
        world.fill(0..6000).await?;
        let session = world.session(AckMode::Transacted).await?;
        let consumer = session.consumer(QUEUE).await?;
        take(&consumer, 5900).await?;
        session.rollback().await?;
        assert_eq!(
            take(&consumer, 6000).await?,
            [with_count(0..5900, 2), with_count(5900..6000, 1)].concat()
        );
        session.commit().await
    });
}

#[test]
fn the_broker_refuses_an_invalid_rollback_and_loses_nothing() {
    let position = Position {
        consumer: 1,
        credit: 1,
        last_seen: None,
    };
    let encode = |epoch, count, txn_id| {
        let mut request = Vec::new();
        Rollback {
            epoch,
            consumers: vec![position; count],
            txn_id,
        }
        .encode(&mut request);
        request
    };

    let cases = [
        ("amqp:precondition-failed", encode(7, 1, None)),
        ("amqp:resource-limit-exceeded", encode(0, 501, None)),
        ("amqp:transaction:unknown-id", encode(0, 1, Some(b"none"))),
        (
            "amqp:decode-error",
            b"\0\x53\x77\0\x80PHRS\0\0\0\x20\x45".to_vec(),
        ),
    ];
    everywhere(async |world| {
        world.fill(0..3).await?;
        for (condition, request) in cases.clone() {
            world.network.intercept(ToBroker, move |frame| {
                let Some(Performative::Transfer(transfer)) = frame.performative() else {
                    return vec![frame];
                };
                vec![frame.with_body(|out| {
                    transfer.encode(out);
                    out.extend(&request);
                })]
            });

            let session = world.session(AckMode::Client).await?;
            take(&session.consumer(QUEUE).await?, 1).await?;
            assert_eq!(
                session.recover().await.unwrap_err().condition(),
                Some(condition)
            );
            assert_eq!(world.await_ready(QUEUE, 3).await?, [0, 1, 2]);
        }
        Ok(())
    });
}

#[test]
fn one_rollback_rewinds_all_consumers_of_the_session() {
    everywhere(async |world| {
        let session = world.session(AckMode::Transacted).await?;
        let mut consumers = Vec::new();
        for queue in ["a", "b", "c", "d"] {
            session
                .producer(queue)
                .await?
                .send_all(numbered(0..10))
                .await?;
            consumers.push(session.consumer_with(queue, prefetch(4)).await?);
        }

        session.commit().await?;
        for round in 1..=5 {
            for (count, consumer) in (0..).step_by(2).zip(&consumers) {
                assert_eq!(
                    take(consumer, count as usize).await?,
                    with_count(0..count, round)
                );
            }
            session.rollback().await?;
        }

        assert_eq!(take(&consumers[0], 10).await?, with_count(0..10, 1));
        Ok(())
    });
}
