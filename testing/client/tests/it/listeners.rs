//! Listeners roll back, fail and close without deadlock.

use crate::DEAD_LETTERS;
use packhorse_client::{AckMode, ErrorKind};
use packhorse_client_tests::*;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::Notify;

/// Fault scenario FS-86.
#[test]
fn a_listener_that_rolls_back_always_gets_the_first_message() {
    everywhere(async |world| {
        world.fill(0..50).await?;
        let session = &world.session(AckMode::Transacted).await?;
        let consumer = &session.consumer(QUEUE).await?;
        let seen = &RefCell::new(Vec::new());
        let listener = consumer.listen(|message| async move {
            seen.borrow_mut().push(counted(&message));
            if seen.borrow().len() <= 20 {
                session.rollback().await?
            } else {
                session.commit().await?
            }
            if number(&message) == 49 {
                consumer.close().await?;
            }
            Ok(())
        });

        listener.await?;
        assert_eq!(
            seen.take(),
            Vec::from_iter((1..=21).map(|round| (0, round)).chain(with_count(1..50, 1)))
        );
        assert!(world.ready(QUEUE).await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_rollback_in_a_listener_neither_deadlocks_nor_reorders() {
    everywhere(async |world| {
        world.fill(0..3).await?;
        let session = &world.session(AckMode::Transacted).await?;
        let consumer = &session.consumer(QUEUE).await?;
        let seen = &RefCell::new(Vec::new());

        let listener = consumer.listen(|message| async move {
            seen.borrow_mut().push(number(&message));
            if number(&message) == 1 && message.delivery_count() <= 2 {
                session.rollback().await?;
                return Ok(());
            }

            session.commit().await?;
            if number(&message) == 2 {
                consumer.close().await?;
            }
            Ok(())
        });
        listener.await?;

        // The prefetched message 2 has not overtaken message 1.
        assert_eq!(seen.take(), [0, 1, 1, 1, 2]);
        Ok(())
    });
}

/// Fault scenario FS-88.
#[test]
fn close_and_stop_from_a_listener_return_or_fail_clearly() {
    everywhere(async |world| {
        world.fill(0..4).await?;
        for (round, mode) in (0..).zip([AckMode::Auto, AckMode::Client, AckMode::Transacted]) {
            let connection = &world.connect().await?;
            let session = &connection.session_with(mode).await?;
            let consumer = &session.consumer(QUEUE).await?;
            let listener = consumer.listen(|message| async move {
                assert_eq!(counted(&message), (round, 1));
                assert_eq!(kind(session.close().await), ErrorKind::IllegalState);
                assert_eq!(kind(connection.close().await), ErrorKind::IllegalState);
                assert_eq!(connection.stop().await, Ok(()));
                assert_eq!(consumer.close().await, Ok(()));

                match mode {
                    AckMode::Client => message.ack()?,
                    AckMode::Transacted => session.commit().await?,
                    _ => {}
                }
                Ok(())
            });
            listener.await?;
            connection.close().await?;
            assert_eq!(world.ready(QUEUE).await?, Vec::from_iter(round + 1..4));
        }
        Ok(())
    });
}

/// Fault scenario FS-89.
#[test]
fn a_consumer_is_closed_while_its_listener_rolls_back() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let session = &world.session(AckMode::Transacted).await?;
        let consumer = session.consumer(QUEUE).await?;
        let entered = &Notify::new();
        let listener = consumer.listen(|_| async move {
            entered.notify_one();
            assert_eq!(session.rollback().await, Ok(()));
            Ok(())
        });

        let closer = async {
            entered.notified().await;
            let consumer = consumer.clone();
            tokio::spawn(async move { consumer.close().await })
                .await
                .unwrap()
        };
        tokio::try_join!(listener, closer)?;
        assert_eq!(
            take(&session.consumer(QUEUE).await?, 2).await?,
            [(0, 2), (1, 1)]
        );
        Ok(())
    });
}

/// Fault scenario FS-91.
#[test]
fn close_from_another_task_waits_for_the_listeners_commit() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let connection = world.connect().await?;
        let session = &connection.session_with(AckMode::Transacted).await?;
        let consumer = session.consumer(QUEUE).await?;
        let entered = &Notify::new();
        let committed = &Cell::new(false);
        let listener = consumer.listen(|_| async move {
            entered.notify_one();
            tokio::time::sleep(Duration::from_secs(2)).await;
            committed.set(session.commit().await.is_ok());
            Ok(())
        });

        let closer = async {
            entered.notified().await;
            tokio::spawn(async move { connection.close().await })
                .await
                .unwrap()
                .map(|()| committed.get())
        };
        assert_eq!(tokio::try_join!(listener, closer)?, ((), true));
        assert_eq!(world.ready(QUEUE).await?, [1]);
        Ok(())
    });
}

/// Fault scenario FS-95.
#[test]
fn a_failing_auto_ack_listener_gets_the_message_again_until_it_is_dead_lettered() {
    Setup {
        delivery_limit: 3,
        ..Setup::default()
    }
    .everywhere(async |world| {
        world.fill(0..6).await?;
        let consumer = &world.session(AckMode::Auto).await?.consumer(QUEUE).await?;
        let seen = &RefCell::new(Vec::new());
        let listener = consumer.listen(|message| async move {
            seen.borrow_mut().push(counted(&message));
            match number(&message) {
                3 => Err("cannot handle it".into()),
                5 => Ok(consumer.close().await?),
                _ => Ok(()),
            }
        });

        listener.await?;
        assert_eq!(
            seen.take(),
            [
                (0, 1),
                (1, 1),
                (2, 1),
                (3, 1),
                (3, 2),
                (3, 3),
                (4, 1),
                (5, 1)
            ]
        );
        assert_eq!(world.await_ready(DEAD_LETTERS, 1).await?, [3]);
        Ok(())
    });
}

#[test]
fn a_listener_that_panics_or_is_cancelled_loses_nothing() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let consumer = world.session(AckMode::Auto).await?.consumer(QUEUE).await?;
        let clone = consumer.clone();
        let entered = Notify::new();
        let panicking =
            tokio::spawn(async move { clone.listen(|_| async { panic!("on purpose") }).await });
        assert!(panicking.await.unwrap_err().is_panic());

        let stuck = consumer.listen(|_| {
            entered.notify_one();
            std::future::pending()
        });
        tokio::select! {
            () = entered.notified() => {}
            result = stuck => panic!("the listener ended: {result:?}"),
        }
        assert_eq!(take(&consumer, 2).await?, [(0, 3), (1, 1)]);
        Ok(())
    });
}

#[test]
fn stop_pauses_delivery_until_start() {
    everywhere(async |world| {
        let connection = world.connect().await?;
        let consumer = connection.session().await?.consumer(QUEUE).await?;
        connection.stop().await?;
        world.fill(0..1).await?;

        let start = async {
            until(|| consumer.status().buffered == 1).await;
            assert!(consumer.try_receive().unwrap().is_none());
            connection.start();
        };
        let clone = consumer.clone();
        assert_eq!(
            tokio::join!(tokio::spawn(async move { take(&clone, 1).await }), start)
                .0
                .unwrap()?,
            [(0, 1)]
        );
        Ok(())
    });
}
