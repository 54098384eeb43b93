//! The broker dies at a chosen step of a commit, a prepare or a send.

use packhorse_client::{AckMode, ErrorKind, Result, Vote, Xid};
use packhorse_client_tests::{QUEUE, World, everywhere, kind, number, numbered};
use packhorse_sim::{BatchKind, Point};

/// Moves one message in the session's first transaction. Returns the commit's result and the next message.
async fn interrupted_commit(
    world: &World,
    failpoint: &str,
    point: Point,
) -> Result<(Result<()>, u32)> {
    world.fill(0..2).await?;
    let session = world.session(AckMode::Transacted).await?;
    let input = session.consumer(QUEUE).await?;
    let output = session.producer("out").await?;
    output.send(&input.receive().await?).await?;
    world.kill_at(failpoint, BatchKind::Commit, point);
    let (result, ()) = tokio::join!(session.commit(), world.revive());
    Ok((result, number(&*input.receive().await?)))
}

/// Fault scenario FS-94.
#[test]
fn c_a_commit_that_was_synced_resolves_to_committed() {
    everywhere(async |world| {
        assert_eq!(
            interrupted_commit(
                world,
                "tx.commit.after_sync_before_reply",
                Point::BeforeFrames
            )
            .await?,
            (Ok(()), 1)
        );
        assert_eq!(world.ready("out").await?, [0]);
        Ok(())
    });
}

/// Fault scenario FS-94.
#[test]
fn d_a_commit_that_was_not_synced_resolves_to_rolled_back() {
    everywhere(async |world| {
        let (result, next) =
            interrupted_commit(world, "tx.commit.before_sync", Point::BeforeSync).await?;
        assert_eq!(kind(result), ErrorKind::TransactionRolledBack);
        assert_eq!(next, 0);
        assert!(world.ready("out").await?.is_empty());
        Ok(())
    });
}

#[test]
fn xa_verbs_whose_reply_is_lost_are_repeated() {
    everywhere(async |world| {
        let session = world.connect().await?.xa_session().await?;
        let xid = Xid::new(1, "g", "b")?;
        session.start(&xid).await?;
        session.producer(QUEUE).await?.send("0").await?;
        session.end(&xid).await?;
        world.kill_at(
            "xa.prepare.after_sync_before_reply",
            BatchKind::Prepare,
            Point::AfterSync,
        );
        assert_eq!(
            tokio::join!(session.prepare(&xid), world.revive()).0?,
            Vote::Prepared
        );

        world.kill_at(
            "xa.decide.after_apply_before_reply",
            BatchKind::Decide,
            Point::BeforeFrames,
        );
        tokio::join!(session.commit(&xid), world.revive()).0?;
        assert_eq!(world.ready(QUEUE).await?, [0]);
        Ok(())
    });
}

#[test]
fn sends_are_stored_once_on_either_side_of_the_sync() {
    everywhere(async |world| {
        let producer = world.session(AckMode::Auto).await?.producer(QUEUE).await?;
        world.kill_at(
            "entry.enqueue.before_sync",
            BatchKind::Enqueue,
            Point::BeforeSync,
        );
        tokio::join!(producer.send_all(numbered(0..50)), world.revive()).0?;
        world.kill_at(
            "entry.enqueue.after_sync_before_visible",
            BatchKind::Enqueue,
            Point::AfterSync,
        );
        tokio::join!(producer.send_all(numbered(50..100)), world.revive()).0?;
        assert_eq!(world.ready(QUEUE).await?, Vec::from_iter(0..100));
        Ok(())
    });
}
