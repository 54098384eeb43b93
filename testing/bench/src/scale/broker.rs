//! A broker that can be restarted, and the numbered messages that pass through it.

use super::{Options, Result};
use crate::system::{Running, System};
use crate::usage::{self, Snapshot};
use packhorse_client::{AckMode, ConnectOptions, Consumer, Message, Session};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// A message or reply that takes longer than this counts as lost.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long Packhorse takes to free the memory of idle queues and connections.
const SETTLE_TIME: Duration = Duration::from_secs(4);

pub(super) struct Broker {
    pub(super) running: Running,
    system: System,
    pub(super) dir: tempfile::TempDir,
}

impl Broker {
    pub(super) fn start(options: &Options, system: &System) -> Result<Broker> {
        Broker::start_in(&options.dir, system)
    }

    pub(super) fn start_in(parent: &Path, system: &System) -> Result<Broker> {
        let dir = tempfile::Builder::new()
            .prefix("packhorse-bench")
            .tempdir_in(parent)?;
        Ok(Broker {
            running: system.start(dir.path(), &[])?.0,
            system: system.clone(),
            dir,
        })
    }

    /// Kills the broker if it still runs, and starts it. Also returns the seconds until it delivers from `address`.
    pub(super) async fn restart(self, address: &str) -> Result<(Broker, f64)> {
        self.running.kill();
        let started = Instant::now();
        let running = self
            .system
            .start_with(
                self.dir.path(),
                &[],
                &[("PEERS_READY_SECONDS", "900".into())],
            )?
            .0;

        let broker = Broker { running, ..self };
        let connection = broker.client()?.connect().await?;
        receive(
            &connection
                .session_with(AckMode::Client)
                .await?
                .consumer(address)
                .await?,
        )
        .await?;
        let seconds = started.elapsed().as_secs_f64();
        connection.close().await?;
        Ok((broker, seconds))
    }

    /// Returns the addresses of `count` new queues.
    pub(super) fn declare(&self, prefix: &str, count: u32) -> Result<Vec<String>> {
        let names: Vec<_> = (0..count)
            .map(|number| format!("{prefix}-{number}"))
            .collect();
        Ok(self
            .running
            .declare(&names, &[("RABBITMQ_SETTLE_SECONDS", "0")])?)
    }

    /// Returns the address of one of Packhorse's listeners.
    pub(super) fn listener(&self, protocol: &str) -> Result<String> {
        Ok(crate::system::listener(self.dir.path(), protocol)?)
    }

    pub(super) fn client(&self) -> Result<ConnectOptions> {
        let options = ConnectOptions::new(format!("amqp://{}", self.running.amqp))?;
        Ok(options
            .reconnect(false)
            .connect_timeout(TIMEOUT)
            .request_timeout(TIMEOUT))
    }

    pub(super) async fn session(&self) -> Result<Session> {
        Ok(self.client()?.connect().await?.session().await?)
    }

    /// Sends persistent messages. Returns how many were confirmed per second.
    pub(super) async fn fill(&self, address: &str, numbers: Range<u32>, size: u32) -> Result<f64> {
        let producer = self.session().await?.producer(address).await?;
        let count = numbers.len();
        let started = Instant::now();
        producer
            .send_all(numbers.map(|number| numbered(number, size)))
            .await?;
        Ok(count as f64 / started.elapsed().as_secs_f64())
    }

    pub(super) fn rss_mib(&self) -> Result<f64> {
        Ok(usage::rss_mib(&Snapshot::take()?.family(self.running.pid)))
    }

    /// Returns the space allocated to the broker's directory.
    pub(super) fn disk_mib(&self) -> Result<f64> {
        Ok(allocated_bytes(self.dir.path())? as f64 / f64::from(1 << 20))
    }

    pub(super) async fn idle_rss_kib(&self) -> Result<f64> {
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(self.rss_mib()? * 1024.0)
    }

    /// Returns the peak since the last start.
    pub(super) fn peak_rss_mib(&self) -> Result<f64> {
        Ok(usage::memory_mib(
            &Snapshot::take()?.family(self.running.pid),
            "VmHWM:",
        ))
    }
}

fn allocated_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        // The broker may have renamed or deleted the file since it was listed.
        let Ok(metadata) = path.metadata() else {
            continue;
        };
        bytes += if metadata.is_dir() {
            allocated_bytes(&path)?
        } else {
            metadata.blocks() * 512
        };
    }
    Ok(bytes)
}

/// Returns a message whose body repeats its number, so that a changed byte shows.
pub(super) fn numbered(number: u32, size: u32) -> Message {
    Message::new(number.to_be_bytes().repeat(size as usize / 4))
}

/// Returns the number of the next message.
pub(super) async fn receive(consumer: &Consumer) -> Result<u32> {
    let message = consumer
        .receive_timeout(TIMEOUT)
        .await?
        .ok_or("a message is missing")?;
    let intact = message
        .body()
        .split_first_chunk()
        .filter(|(_, rest)| message.body().starts_with(rest));
    Ok(u32::from_be_bytes(*intact.ok_or("a message is damaged")?.0))
}

pub(super) async fn expect(consumer: &Consumer, expected: u32) -> Result<()> {
    match receive(consumer).await? {
        number if number == expected => Ok(()),
        number => Err(format!("expected message {expected}, received {number}").into()),
    }
}
