//! XA sessions.

use packhorse_client::{ErrorKind, Vote, Xid};
use packhorse_client_tests::*;

fn xid(number: u32) -> Xid {
    Xid::new(1, number.to_be_bytes(), "branch").unwrap()
}

#[test]
fn a_prepared_branch_is_recovered_and_committed_after_a_kill() {
    everywhere(async |world| {
        world.fill(0..2).await?;
        let connection = world.connect().await?;
        let session = connection.xa_session().await?;
        let input = session.consumer(QUEUE).await?;
        let output = session.producer("out").await?;
        assert_eq!(kind(input.receive().await), ErrorKind::IllegalState);

        session.start(&xid(0)).await?;
        let message = input.receive().await?;
        session.suspend(&xid(0)).await?;
        session.resume(&xid(0)).await?;
        output.send_pipelined(&message).await?;
        session.end(&xid(0)).await?;
        assert_eq!(session.prepare(&xid(0)).await?, Vote::Prepared);

        session.start(&xid(1)).await?;
        output.send(&input.receive().await?).await?;
        world.restart(&connection).await?;
        let error = session.end(&xid(1)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TransactionRolledBack);
        assert_eq!(error.xa_code(), Some(101));
        assert_eq!(session.recover().await?, [xid(0)]);

        session.commit(&xid(0)).await?;
        assert_eq!(
            session.commit(&xid(9)).await.unwrap_err().xa_code(),
            Some(-4)
        );

        session.close().await?;
        assert_eq!(world.ready(QUEUE).await?, vec![1]);
        assert_eq!(world.ready("out").await?, vec![0]);
        Ok(())
    });
}

#[test]
fn a_rolled_back_branch_is_redelivered_in_order() {
    everywhere(async |world| {
        world.fill(0..10).await?;
        let session = world.connect().await?.xa_session().await?;
        let consumer = session.consumer(QUEUE).await?;
        for round in 1..=9 {
            session.start(&xid(round)).await?;
            assert_eq!(take(&consumer, 3).await?, with_count(0..3, round));
            if round % 3 == 0 {
                session.fail(&xid(round)).await?
            } else {
                session.end(&xid(round)).await?
            }
            if round % 3 == 1 {
                session.prepare(&xid(round)).await?;
            }
            session.rollback(&xid(round)).await?;
        }

        session.start(&xid(0)).await?;
        session.end(&xid(0)).await?;
        assert_eq!(session.prepare(&xid(0)).await?, Vote::ReadOnly);
        Ok(())
    });
}

#[test]
fn recover_lists_more_branches_than_fit_a_page() {
    Setup::default().simulated(async |world| {
        let session = world.connect().await?.xa_session().await?;
        let producer = session.producer(QUEUE).await?;
        let xids = Vec::from_iter((0..260).map(xid));
        for xid in &xids {
            session.start(xid).await?;
            producer.send_pipelined("0").await?;
            session.end(xid).await?;
            session.prepare(xid).await?;
        }

        assert_eq!(session.recover().await?, xids);
        for xid in &xids {
            session.rollback(xid).await?;
        }
        Ok(())
    });
}
