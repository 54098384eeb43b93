//! Publish/subscribe: each subscription gets its own copy, and a durable one collects messages
//! while its subscriber is away.
//!
//! ```sh
//! cargo run -p packhorse-client --example publish_subscribe -- amqp://localhost
//! ```

use packhorse_client::{ConsumerOptions, Result, Subscription};

const ALL_NEWS: &str = "topic://news.*";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1).unwrap_or("amqp://localhost".into());
    let connection = packhorse_client::connect(url).await?;
    let session = connection.session().await?;

    // This subscription lasts as long as its consumer.
    let ticker = session.consumer("topic://news.sports").await?;

    // This one stays when its consumer closes, and when the broker restarts.
    let durable = ConsumerOptions::new().subscription(Subscription::shared_durable("archive"));
    let archive = session.consumer_with(ALL_NEWS, durable.clone()).await?;
    archive.close().await?;

    let weather = session.producer("topic://news.weather").await?;
    weather.send("rain at noon").await?;
    let sports = session.producer("topic://news.sports").await?;
    sports.send("race postponed").await?;

    println!("ticker: {}", ticker.receive().await?.text()?);

    let archive = session.consumer_with(ALL_NEWS, durable).await?;
    for _ in 0..2 {
        println!("archive: {}", archive.receive().await?.text()?);
    }

    // A durable subscription keeps collecting messages until it is removed.
    archive.close().await?;
    session.unsubscribe("archive").await?;
    connection.close().await
}
