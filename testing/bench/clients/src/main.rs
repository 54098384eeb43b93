//! Runs one workload through one client library, and prints the messages, seconds and CPU seconds.
//!
//! Both libraries get the same loops, runtime, allocator and compiler settings. The receiver checks the sequence.
//!
//! A [`Workload`] runs on a [`Library`], which `packhorse.rs` and `fe2o3.rs` implement. Start
//! reading at [`Workload::run`].

mod fe2o3;
mod packhorse;

use rustix::time::{ClockId, clock_gettime};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;

const QUEUE: &str = "bench";
/// Unconfirmed sends, and the receiver's credit.
const WINDOW: u32 = 1_000;
/// Limits of the backlog that `send` leaves. Draining one that exceeds the broker's cache would measure the disk.
const BACKLOG_MESSAGES: usize = 200_000;
const BACKLOG_BYTES: usize = 128 << 20;
/// Set in the sequence number of the last message.
const LAST: u64 = 1 << 63;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

trait Library {
    async fn sender(&self, address: &str) -> Result<impl Sender>;
    async fn receiver(&self, address: &str) -> Result<impl Receiver>;
}

trait Sender {
    type Confirm;

    /// Starts to send a durable message.
    async fn send(&mut self, body: Vec<u8>) -> Result<Self::Confirm>;
    async fn wait(confirm: Self::Confirm) -> Result;
    async fn close(self) -> Result;
}

trait Receiver {
    /// Receives and acknowledges a message, and returns its [`sequence`].
    async fn receive(&mut self) -> Result<u64>;
    async fn close(self) -> Result;
}

struct Workload<'a> {
    address: &'a str,
    mode: &'a str,
    body_bytes: usize,
    duration: Duration,
}

fn main() -> Result {
    let [_, library, address, mode, bytes, seconds, workers] =
        &std::env::args().collect::<Vec<_>>()[..]
    else {
        return Err(
            "usage: bench-clients LIBRARY HOST:PORT send|receive|both BYTES SECONDS WORKER_THREADS"
                .into(),
        );
    };
    let workload = Workload {
        address,
        mode,
        body_bytes: bytes.parse()?,
        duration: Duration::try_from_secs_f64(seconds.parse()?)?,
    };
    let runtime = match workers.parse()? {
        0 => Builder::new_current_thread().enable_all().build()?,
        workers => Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_all()
            .build()?,
    };
    let start = Instant::now();
    let messages = match library.as_str() {
        "packhorse" => runtime.block_on(workload.run(packhorse::Packhorse))?,
        "fe2o3" => runtime.block_on(workload.run(fe2o3::Fe2o3 { nodelay: false }))?,
        "fe2o3-nodelay" => runtime.block_on(workload.run(fe2o3::Fe2o3 { nodelay: true }))?,
        _ => return Err(format!("unknown library {library}").into()),
    };
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?;
    println!(
        "{messages} {} {}",
        start.elapsed().as_secs_f64(),
        cpu.as_secs_f64()
    );
    Ok(())
}

impl Workload<'_> {
    async fn run(&self, library: impl Library) -> Result<u64> {
        let send = async { self.send(library.sender(self.address).await?).await };
        let receive = async { receive(library.receiver(self.address).await?).await };
        match self.mode {
            "send" => send.await,
            "receive" => receive.await,
            "both" => Ok(tokio::try_join!(send, receive)?.1),
            other => Err(format!("unknown mode {other}").into()),
        }
    }

    async fn send<S: Sender>(&self, mut sender: S) -> Result<u64> {
        let (start, mut unconfirmed) = (Instant::now(), VecDeque::new());
        let (mut count, mut is_last) = (0, false);
        let limit = (self.mode == "send")
            .then(|| BACKLOG_MESSAGES.min(BACKLOG_BYTES / self.body_bytes) as u64);
        while !is_last {
            is_last =
                Some(count + 1) == limit || count % 256 == 0 && start.elapsed() >= self.duration;
            let mut body = vec![b'x'; self.body_bytes];
            body[..8].copy_from_slice(&if is_last { count | LAST } else { count }.to_be_bytes());
            unconfirmed.push_back(sender.send(body).await?);
            count += 1;
            while (is_last || unconfirmed.len() >= WINDOW as usize)
                && let Some(oldest) = unconfirmed.pop_front()
            {
                S::wait(oldest).await?;
            }
        }
        sender.close().await.map(|()| count)
    }
}

async fn receive(mut receiver: impl Receiver) -> Result<u64> {
    let mut count = 0;
    loop {
        match receiver.receive().await? {
            number if number == count => count += 1,
            number if number == count | LAST => return receiver.close().await.map(|()| count + 1),
            number => {
                return Err(format!("expected message {count}, got {}", number & !LAST).into());
            }
        }
    }
}

fn sequence(body: &[u8]) -> Result<u64> {
    Ok(u64::from_be_bytes(
        *body.first_chunk().ok_or("a body is too short")?,
    ))
}
