//! Gives the examples in the client's documentation a broker to run against.

use crate::simulated::Simulated;
use crate::world::block_on;
use packhorse_client::Result;
use packhorse_sim::Standalone;
use tokio::net::TcpListener;
use tokio::task::{spawn_blocking, spawn_local};

/// Runs `example` with the URL of a new broker. That has a simulated disk, so no binary has to be built first.
pub fn example(example: impl AsyncFnOnce(&str) -> Result<()>) {
    block_on(false, async {
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port is free");
        let url = format!(
            "amqp://{}",
            listener.local_addr().expect("the listener is bound")
        );
        let broker = Simulated::start(Standalone::new(1, 1, 10));
        spawn_local(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut stream = broker.connect();
                spawn_local(async move {
                    tokio::io::copy_bidirectional(&mut socket, &mut stream).await
                });
            }
        });
        example(&url).await
    });
}

/// Like [`example`], for code that blocks.
pub fn blocking_example(blocking: fn(&str) -> Result<()>) {
    example(async |url| {
        let url = url.to_owned();
        spawn_blocking(move || blocking(&url))
            .await
            .expect("the example does not panic")
    });
}
