//! Three client libraries, each of which sends to itself and fails over between two processes.

use super::Result;
use crate::monotonic_ns;
use crate::round_trips::{QPID_JMS, RoundTrip, RoundTrips, recommended_url};
use packhorse_client::{ConnectOptions, Message};
use std::net::SocketAddr;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

pub(super) const NAMES: [&str; 3] = [QPID_JMS, "activemq-client", "Rust"];

/// The running clients, in the order of [`NAMES`].
pub(super) struct Clients(Vec<RoundTrips>);

impl Clients {
    /// Takes the AMQP and OpenWire address of each process. The URLs are the manual's, with or without their options.
    pub(super) fn start(processes: [[SocketAddr; 2]; 2], with_options: bool) -> Result<Clients> {
        let mut clients = Clients(Vec::new());
        for name in NAMES {
            let mut url = recommended_url(name)?.to_owned();
            if !with_options && let Some(options_at) = url.find('?') {
                url.truncate(options_at);
            }
            for (host, [amqp, openwire]) in ["one", "two"].into_iter().zip(processes) {
                url = url.replace(&format!("{host}:5672"), &amqp.to_string());
                url = url.replace(&format!("{host}:61616"), &openwire.to_string());
            }

            let queue = format!("round-trips-{}", monotonic_ns());
            let client = if url.starts_with("failover:") {
                RoundTrips::of_jms(&url, &queue)?
            } else {
                start_rust(url, queue)?
            };
            clients.0.push(client);
        }

        clients.await_round_trips()?;
        Ok(clients)
    }

    /// Returns when each client has received a message that it created after this call.
    pub(super) fn await_round_trips(&self) -> Result<Vec<Instant>> {
        let since = Instant::now();
        let mut times = Vec::new();
        for (client, name) in self.0.iter().zip(NAMES) {
            let received = client.await_next(since);
            times.push(received.map_err(|error| format!("{name}: {error}"))?);
        }
        Ok(times)
    }
}

fn start_rust(url: String, queue: String) -> Result<RoundTrips> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let (sender, receiver) = channel();
    std::thread::spawn(move || drop(runtime.block_on(rust(url, &queue, sender))));
    Ok(RoundTrips::of_thread(receiver))
}

/// Ends when nobody listens to `trips` any more.
async fn rust(url: String, queue: &str, trips: Sender<RoundTrip>) -> Result<()> {
    let connection = ConnectOptions::new(url)?.connect().await?;
    let session = connection.session().await?;
    let producer = session.producer(queue).await?;
    let consumer = session.consumer(queue).await?;

    loop {
        let created = Instant::now();
        producer.send(Message::from("text")).await?;
        consumer.receive().await?;

        let received = Instant::now();
        trips.send(RoundTrip { created, received })?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
