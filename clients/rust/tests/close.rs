//! What a close reports if the connection is lost before the broker's reply.

use packhorse_client::{AckMode, ErrorKind};
use packhorse_client_tests::{Direction, QUEUE, Setup};
use std::time::Duration;

#[test]
fn a_close_without_a_reply_is_in_doubt_only_after_an_acknowledgement() {
    for handle in ["consumer", "session", "connection"] {
        for (acknowledges, expected) in [(true, Err(ErrorKind::InDoubt)), (false, Ok(()))] {
            Setup::default().simulated(async |world| {
                world.fill(0..1).await?;
                let connection = world.connect().await?;
                let session = connection.session_with(AckMode::Client).await?;
                let consumer = session.consumer(QUEUE).await?;
                let delivery = consumer.receive().await?;

                world.network.swallow(Direction::ToBroker);
                if acknowledges {
                    delivery.ack()?;
                }

                let close = async {
                    match handle {
                        "consumer" => consumer.close().await,
                        "session" => session.close().await,
                        _ => connection.close().await,
                    }
                };
                let cut = async {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    world.network.cut();
                };

                let (result, ()) = tokio::join!(close, cut);
                assert_eq!(result.map_err(|error| error.kind()), expected, "{handle}");
                Ok(())
            });
        }
    }
}

#[test]
fn a_close_succeeds_once_the_connection_is_back() {
    Setup::default().simulated(async |world| {
        world.fill(0..1).await?;
        let connection = world.connect().await?;
        let consumer = connection
            .session_with(AckMode::Client)
            .await?
            .consumer(QUEUE)
            .await?;
        consumer.receive().await?.ack()?;
        world.restart(&connection).await?;
        connection.close().await
    });
}
