//! Failover: sends each line of standard input to the queue `events`, at whichever broker is up.
//!
//! ```sh
//! cargo run -p packhorse-client --example failover -- 'failover:(amqp://localhost:5672,amqp://localhost:5673)'
//! ```
//!
//! Type a line, kill the first broker, and type another. Confirmed messages stay on the broker that confirmed them.

use packhorse_client::ConnectOptions;
use std::time::Duration;
use tokio::task::spawn_blocking;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args()
        .nth(1)
        .unwrap_or("amqp://localhost:5672,localhost:5673".into());
    let connection = ConnectOptions::new(url)?
        .reconnect_timeout(Duration::MAX)
        .connect()
        .await?;
    let events = connection.session().await?.producer("events").await?;
    while let Some(line) = spawn_blocking(|| std::io::stdin().lines().next()).await? {
        // If the connection is lost, this waits for the next one and sends the message again.
        events.send(line?).await?;
        println!("confirmed by {}", connection.status().address);
    }
    Ok(connection.close().await?)
}
