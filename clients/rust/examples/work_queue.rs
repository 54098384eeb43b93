//! A work queue: three workers share the jobs, retry one that fails, and dead-letter one that is invalid.
//!
//! ```sh
//! cargo run -p packhorse-client --example work_queue -- amqp://localhost
//! ```

use packhorse_client::{AckMode, Connection, ConsumerOptions, Result};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1).unwrap_or("amqp://localhost".into());
    let connection = packhorse_client::connect(url).await?;
    let jobs = connection.session().await?.producer("jobs").await?;
    jobs.send_all(["1", "2", "3", "four", "5", "6"]).await?;

    tokio::try_join!(
        work(&connection, 1),
        work(&connection, 2),
        work(&connection, 3)
    )?;
    connection.close().await
}

/// Works until the queue is empty. If the process dies, the broker gives the unacknowledged job to another worker.
async fn work(connection: &Connection, worker: u32) -> Result<()> {
    let session = connection.session_with(AckMode::Individual).await?;
    // Without prefetch, no job waits behind a slow one while another worker is idle.
    let jobs = session
        .consumer_with("jobs", ConsumerOptions::new().prefetch(0))
        .await?;
    while let Some(job) = jobs.receive_available().await? {
        match String::from_utf8_lossy(job.body())
            .parse::<u32>()
            .map(u64::from)
        {
            // Stands for a temporary failure.
            Ok(3) if !job.is_redelivered() => job.retry()?,
            Ok(number) => {
                println!(
                    "worker {worker}: {number} squared is {} (attempt {})",
                    number * number,
                    job.delivery_count()
                );
                job.ack()?;
            }
            Err(error) => job.reject(error.to_string())?,
        }
    }
    Ok(())
}
