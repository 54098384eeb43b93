//! A pipeline under random rollbacks, cuts and kills.

use packhorse_client::{AckMode, ErrorKind, Result};
use packhorse_client_tests::*;
use packhorse_crash::Random;
use std::time::Duration;
use tokio::time::sleep;

const COUNT: u32 = 300;

async fn source(world: &World) -> Result<()> {
    let producer = world
        .options("first?retry_initial_connect=true")
        .connect()
        .await?
        .session()
        .await?
        .producer(QUEUE)
        .await?;
    for first in (0..COUNT).step_by(10) {
        producer.send_all(numbered(first..first + 10)).await?;
    }
    Ok(())
}

async fn pipeline(world: &World, mut random: Random) -> Result<()> {
    let session = world
        .options("first?retry_initial_connect=true")
        .connect()
        .await?
        .session_with(AckMode::Transacted)
        .await?;
    let output = session.producer("out").await?;
    let mut moved = 0;
    let input = session
        .consumer_with(QUEUE, prefetch([0, 1, 5, 1000][random.below(4)]))
        .await?;

    while moved < COUNT {
        let batch = (1 + random.below(8) as u32).min(COUNT - moved);
        for _ in 0..batch {
            output.send_pipelined(&input.receive().await?).await?;
        }
        if random.below(4) == 0 {
            session.rollback().await?;
            continue;
        }
        match session.commit().await {
            Err(error) if error.kind() == ErrorKind::TransactionRolledBack => {}
            result => moved += result.map(|()| batch)?,
        }
    }
    Ok(())
}

async fn faults(world: &World, mut random: Random) -> Result<()> {
    for _ in 0..30 {
        sleep(Duration::from_millis(random.below(80) as u64)).await;
        match random.below(3) {
            0 => world.network.cut(),
            1 => world.network.cut_half_open(),
            _ => {
                world.kill();
                world.revive().await;
            }
        }
    }
    Ok(())
}

#[test]
fn a_transacted_pipeline_moves_each_message_once_and_in_order() {
    Setup::default().simulated(async |world| {
        tokio::try_join!(
            source(world),
            pipeline(world, Random::new(world.seed)),
            faults(world, Random::new(!world.seed))
        )?;
        assert_eq!(world.ready("out").await?, Vec::from_iter(0..COUNT));
        assert!(world.ready(QUEUE).await?.is_empty());
        Ok(())
    });
}
