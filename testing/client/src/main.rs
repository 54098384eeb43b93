//! Runs the client against foreign brokers, and is the client process that a scenario kills.
//!
//! This file has no types of its own. Start reading at [`main`], and go on to the library's
//! `foreign.rs`, which starts those brokers.

mod foreign;

use packhorse_client::{AckMode, Result};
use packhorse_client_tests::{QUEUE, prefetch};
use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [command, url] if command == "hold" => hold(url).await,
        names => Ok(tokio::task::LocalSet::new()
            .run_until(foreign::run(names))
            .await),
    }
}

/// Prints the first message, and holds it unacknowledged until the process is killed or its parent is gone.
async fn hold(url: &str) -> Result<ExitCode> {
    let session = packhorse_client::connect(url)
        .await?
        .session_with(AckMode::Client)
        .await?;
    let consumer = session.consumer_with(QUEUE, prefetch(100)).await?;
    println!("{}", consumer.receive().await?.text()?);
    std::io::stdin().lines().next();
    Ok(ExitCode::FAILURE)
}
