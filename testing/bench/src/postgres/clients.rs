//! Three client libraries, each of which sends to itself and fails over between two processes.

use super::Result;
use packhorse_client::{ConnectOptions, Message};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, UNIX_EPOCH};

pub(super) const NAMES: [&str; 3] = ["Qpid JMS", "activemq-client", "Rust"];
const GUIDE: &str = include_str!("../../../../docs/operations/high-availability.md");
const TIMEOUT: Duration = Duration::from_secs(300);

/// When a message was created, in milliseconds since 1970, and when it came back.
type RoundTrip = (u128, Instant);

/// The running clients, in the order of [`NAMES`].
pub(super) struct Clients {
    round_trips: Vec<Receiver<RoundTrip>>,
    children: Vec<Child>,
}

fn wall_ms() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
}

impl Clients {
    /// Takes the AMQP and OpenWire address of each process. The URLs are the manual's, with or without their options.
    pub(super) fn start(processes: [[SocketAddr; 2]; 2], with_options: bool) -> Result<Clients> {
        let mut clients = Clients {
            round_trips: Vec::new(),
            children: Vec::new(),
        };
        for name in NAMES {
            let row = GUIDE
                .lines()
                .find(|line| line.contains(name) && line.contains("://one:"));
            let url = row.and_then(|row| {
                row.split('`')
                    .nth(1)?
                    .split(|c| c == '?' && !with_options)
                    .next()
            });
            let mut url = url
                .ok_or(format!("the manual has no URL for {name}"))?
                .to_owned();
            for (host, [amqp, openwire]) in ["one", "two"].into_iter().zip(processes) {
                url = url.replace(&format!("{host}:5672"), &amqp.to_string());
                url = url.replace(&format!("{host}:61616"), &openwire.to_string());
            }
            let (sender, receiver) = channel();
            clients.round_trips.push(receiver);
            if url.starts_with("failover:") {
                clients.children.push(java(&url, sender)?);
            } else {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                std::thread::spawn(move || drop(runtime.block_on(rust(url, sender))));
            }
        }
        clients.await_round_trips().map(|_| clients)
    }

    /// Returns when each client has received a message that it created after this call.
    pub(super) fn await_round_trips(&self) -> Result<Vec<Instant>> {
        let since = wall_ms();
        let first = |(trips, name): (&Receiver<RoundTrip>, _)| {
            let trip = std::iter::from_fn(|| trips.recv_timeout(TIMEOUT).ok())
                .find(|(created, _)| *created >= since);
            Ok(trip
                .ok_or(format!("the client {name} has stopped working"))?
                .1)
        };
        self.round_trips.iter().zip(NAMES).map(first).collect()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.children
            .iter_mut()
            .for_each(|child| drop(child.kill().and_then(|()| child.wait())));
    }
}

fn java(url: &str, trips: Sender<RoundTrip>) -> Result<Child> {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/peers/classic"));
    let mut child = script
        .args(["round-trips", url])
        .stdout(Stdio::piped())
        .spawn()?;
    let lines = BufReader::new(child.stdout.take().ok_or("the output is piped")?).lines();
    std::thread::spawn(move || {
        lines
            .map_while(|line| line.ok()?.parse().ok())
            .try_for_each(|ms| trips.send((ms, Instant::now())))
    });
    Ok(child)
}

/// Ends when nobody listens to `trips` any more.
async fn rust(url: String, trips: Sender<RoundTrip>) -> Result<()> {
    let (queue, connection) = (
        format!("rust-{}", wall_ms()),
        ConnectOptions::new(url)?.connect().await?,
    );
    let session = connection.session().await?;
    let (producer, consumer) = (
        session.producer(queue.as_str()).await?,
        session.consumer(queue.as_str()).await?,
    );
    loop {
        let created = wall_ms();
        producer.send(Message::from("text")).await?;
        consumer.receive().await?;
        trips.send((created, Instant::now()))?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
