//! A pipeline of transacted sessions, whose broker is killed again and again.
//!
//! A source sends consecutive numbers, two stages forward them from queue to queue, and a sink receives them. All are
//! written as an application would be: each connects once, repeats a transaction that was rolled back, and never looks
//! for duplicates. The sink must commit exactly 0, 1, 2 and so on.

use super::{Bench, Figures};
use crate::{Broker, Random, books, client};
use packhorse_client::{
    AckMode, ConnectOptions, Connection, Consumer, Delivery, ErrorKind, ProducerOptions, Session,
    Xid,
};
use packhorse_test_support::pause;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const QUEUES: [&str; 3] = ["failover-0", "failover-1", "failover-2"];
/// How far the source may be ahead of the sink. The sink also gets this many messages between two kills.
const WINDOW: u64 = 300;
const MAX_BATCH: usize = 20;
/// One in this many transactions is rolled back on purpose.
const ROLLBACK_ONE_IN: usize = 12;
/// Time without a message after which the rest counts as lost.
const TIMEOUT: Duration = Duration::from_secs(180);
/// From this many kills on, interrupted commits must have had both outcomes, or the run proves too little.
const FULL_RUN: u64 = 50;
const RESOLVED_COMMITTED: &str = "interrupted commits that took effect";
const RESOLVED_ROLLED_BACK: &str = "interrupted commits that did not";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// State shared between the clients and the thread that kills the broker.
#[derive(Default)]
struct Control {
    /// The broker's address, which changes with each start.
    address: watch::Sender<Option<SocketAddr>>,
    received: AtomicU64,
    is_stopping: AtomicBool,
    /// With these options the clients choose among several brokers by themselves, and the second stage uses XA.
    failover: Option<ConnectOptions>,
}

/// Runs the pipeline through `kills` kills of a broker in the empty directory `dir`.
pub fn run(dir: &Path, kills: u64, seed: u64) -> Figures {
    let shards = (1 + seed % 2).to_string();
    let mut bench = Bench::new(
        dir,
        &["--shards", &shards, "--set", "data.segment_bytes=1MiB"],
    );
    let control = Control::default();
    let first = bench.broker().amqp();
    let mut random = Random::new(!seed);
    let mut killed = 0;
    control.address.send_replace(Some(first));

    let mut figures = std::thread::scope(|scope| {
        let clients = scope.spawn(|| Pipeline::run(&control, first, seed));
        let mut due = WINDOW;
        while !clients.is_finished() {
            pause(Duration::from_micros(random.below(20_000) as u64));
            if killed < kills && control.received.load(SeqCst) >= due {
                control.address.send_replace(None);
                bench.kill();
                killed += 1;
                due = control.received.load(SeqCst) + WINDOW;
                control.address.send_replace(Some(bench.broker().amqp()));
            }
            control.is_stopping.store(killed == kills, SeqCst);
        }

        clients
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });

    for _ in 0..killed {
        figures.fault("broker kills");
    }

    // The restart makes the depths final.
    bench.kill();
    check_empty(bench.broker(), &mut figures);
    for outcome in [RESOLVED_COMMITTED, RESOLVED_ROLLED_BACK] {
        if kills >= FULL_RUN && figures.of(outcome) == 0 {
            figures.found.push(format!("blind: no {outcome}"));
        }
    }
    figures
}

fn check_empty(broker: &Broker, figures: &mut Figures) {
    for queue in QUEUES.into_iter().chain(["DLQ"]) {
        if let Some(depth @ 1..) = broker.queue(queue)["depth"].as_u64() {
            figures
                .found
                .push(format!("{depth} messages are left in {queue}"));
        }
    }
}

/// The pipeline on a thread of its own, for callers that cause the faults themselves.
pub struct Workload {
    control: Arc<Control>,
    clients: Option<JoinHandle<Figures>>,
}

impl Workload {
    /// Starts clients that give up on a silent broker after `timeout`, and waits for their first messages.
    pub fn start(brokers: &[SocketAddr], timeout: Duration, seed: u64) -> Workload {
        let urls: Vec<_> = brokers
            .iter()
            .map(|address| format!("amqp://{address}"))
            .collect();
        let options = ConnectOptions::new(urls.join(","))
            .expect("valid URLs")
            .retry_initial_connect(true);
        let options = options
            .connect_timeout(timeout)
            .idle_timeout(timeout)
            .max_backoff(Duration::from_millis(100));
        let failover = Some(options.request_timeout(TIMEOUT).reconnect_timeout(TIMEOUT));
        let control = Arc::new(Control {
            failover,
            ..Control::default()
        });
        let shared = Arc::clone(&control);
        let first = brokers[0];
        let mut workload = Workload {
            control,
            clients: Some(std::thread::spawn(move || {
                Pipeline::run(&shared, first, seed)
            })),
        };
        workload.await_received(1);
        workload
    }

    /// Waits until a message that is sent after this call has passed all stages.
    pub fn await_progress(&mut self) {
        self.await_received(self.control.received.load(SeqCst) + WINDOW + 1);
    }

    fn await_received(&mut self, count: u64) {
        while self.control.received.load(SeqCst) < count {
            if let Some(clients) = self.clients.take_if(|clients| clients.is_finished()) {
                panic!(
                    "the clients have failed: {}",
                    clients.join().expect("the clients do not panic")
                );
            }
            pause(Duration::from_millis(5));
        }
    }

    /// Lets the last message arrive, and checks that `holder` has none left.
    pub fn finish(self, holder: &Broker) -> Figures {
        self.control.is_stopping.store(true, SeqCst);
        let mut figures = self
            .clients
            .expect("the clients run")
            .join()
            .expect("the clients do not panic");
        if figures.is_clean() {
            let is_empty = |queue| holder.queue(queue)["depth"].as_u64().unwrap_or(0) == 0;
            holder.until("the last commit has reached the queues", |_| {
                QUEUES.into_iter().all(is_empty)
            });
        }

        check_empty(holder, &mut figures);
        figures
    }
}

struct Pipeline<'a> {
    control: &'a Control,
    first_address: SocketAddr,
    random: RefCell<Random>,
    figures: RefCell<Figures>,
    sent: Cell<u64>,
}

impl Pipeline<'_> {
    fn run(control: &Control, first_address: SocketAddr, seed: u64) -> Figures {
        let random = Random::new(seed).into();
        let figures = Figures::new(seed).into();
        let pipeline = Pipeline {
            control,
            first_address,
            random,
            figures,
            sent: Cell::new(0),
        };

        let result = client::block_on(async {
            tokio::select! {
                result = pipeline.source() => result,
                failure = pipeline.forward(QUEUES[0], QUEUES[1]) => failure,
                failure = pipeline.forward(QUEUES[1], QUEUES[2]), if control.failover.is_none() => failure,
                failure = pipeline.forward_with_xa(QUEUES[1], QUEUES[2]), if control.failover.is_some() => failure,
                failure = pipeline.sink() => failure,
            }
        });

        let mut figures = pipeline.figures.into_inner();
        figures.count("sent", pipeline.sent.get());
        figures.count("received once and in order", control.received.load(SeqCst));
        figures
            .found
            .extend(result.err().map(|error| error.to_string()));
        figures
    }

    async fn connect(&self, name: &str) -> Result<Connection> {
        if let Some(options) = &self.control.failover {
            return Ok(options.clone().client_id(name).connect().await?);
        }
        let address = self.control.address.subscribe();
        let dial = move |_, _| {
            let address = *address.borrow();
            async move {
                let stream =
                    TcpStream::connect(address.ok_or(std::io::ErrorKind::ConnectionRefused)?)
                        .await?;
                stream.set_nodelay(true).map(|()| stream)
            }
        };

        let options = client::options(self.first_address, name)
            .dialer(dial)
            .reconnect(true);
        Ok(options
            .max_backoff(Duration::from_millis(20))
            .connect()
            .await?)
    }

    fn below(&self, end: usize) -> usize {
        self.random.borrow_mut().below(end)
    }

    /// Sends without transactions, so the library resends. Returns when the sink has the last message.
    async fn source(&self) -> Result<()> {
        let producer = self
            .connect("source")
            .await?
            .session()
            .await?
            .producer_with(QUEUES[0], patient())
            .await?;

        loop {
            let received = self.control.received.load(SeqCst);
            let is_stopping = self.control.is_stopping.load(SeqCst);
            if !is_stopping {
                let numbers = self.sent.replace(received + WINDOW)..self.sent.get();
                producer
                    .send_all(numbers.map(|number| books::body(0, number, self.below(2_000))))
                    .await?;
            } else if received >= self.sent.get() {
                return Ok(());
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn forward(&self, from: &str, to: &str) -> Result<()> {
        let connection = self.connect(from).await?;
        let session = connection.session_with(AckMode::Transacted).await?;
        let input = session.consumer(from).await?;
        let output = session.producer_with(to, patient()).await?;
        loop {
            for message in self.receive_batch(&input).await? {
                output.send_pipelined(&message).await?;
            }
            self.end_transaction(&connection, &session).await?;
        }
    }

    /// Forwards messages in XA branches. A prepared branch must always be decidable, so only the steps up to the
    /// prepare may fail.
    async fn forward_with_xa(&self, from: &str, to: &str) -> Result<()> {
        let connection = self.connect(from).await?;
        let session = connection.xa_session().await?;
        let input = session.consumer(from).await?;
        let output = session.producer_with(to, patient()).await?;

        for number in 0_u64.. {
            let xid = Xid::new(1, format!("forward-{number}"), "b")?;
            let prepared: Result<_> = async {
                session.start(&xid).await?;
                for message in self.receive_batch(&input).await? {
                    output.send_pipelined(&message).await?;
                }
                session.end(&xid).await?;
                Ok(session.prepare(&xid).await?)
            }
            .await;

            let outcome = match prepared {
                Ok(_) => session.commit(&xid).await.map(|()| "XA commits")?,
                Err(error) if error.downcast_ref().is_some_and(is_aborted) => {
                    "XA branches lost before the prepare"
                }
                Err(error) => return Err(format!("branch {number}: {error}").into()),
            };
            self.figures.borrow_mut().count(outcome, 1);
        }
        Ok(())
    }

    async fn sink(&self) -> Result<()> {
        let connection = self.connect("sink").await?;
        let session = connection.session_with(AckMode::Transacted).await?;
        let input = session.consumer(QUEUES[2]).await?;
        loop {
            let batch = self.receive_batch(&input).await?;
            if self.end_transaction(&connection, &session).await? {
                batch.iter().try_for_each(|message| self.check(message))?;
            }
        }
    }

    fn check(&self, message: &Delivery) -> Result<()> {
        let (_, number) = books::read_body(message.body())?;
        let expected = self.control.received.load(SeqCst);
        if number != expected {
            return Err(format!("the sink committed message {number}, expected {expected}").into());
        }
        self.control.received.store(expected + 1, SeqCst);
        Ok(())
    }

    async fn receive_batch(&self, input: &Consumer) -> Result<Vec<Delivery>> {
        let first = timeout(TIMEOUT, input.receive())
            .await
            .map_err(|_| format!("no message for {TIMEOUT:?}"))?;
        let buffered =
            std::iter::from_fn(|| input.try_receive().transpose()).take(self.below(MAX_BATCH));
        Ok([first]
            .into_iter()
            .chain(buffered)
            .collect::<packhorse_client::Result<_>>()?)
    }

    /// Returns whether the transaction was committed. An unknown outcome fails the run.
    async fn end_transaction(&self, connection: &Connection, session: &Session) -> Result<bool> {
        if self.below(ROLLBACK_ONE_IN) == 0 {
            session.rollback().await?;
            self.figures.borrow_mut().count("rollbacks", 1);
            return Ok(false);
        }

        let reconnects = connection.status().reconnects;
        let result = session.commit().await;
        let status = connection.status();
        let was_interrupted = !status.is_connected || status.reconnects != reconnects;
        let outcome = match &result {
            Ok(()) if was_interrupted => RESOLVED_COMMITTED,
            Ok(()) => "commits",
            Err(error) if error.kind() == ErrorKind::TransactionRolledBack => RESOLVED_ROLLED_BACK,
            Err(error) => return Err(error.clone().into()),
        };
        self.figures.borrow_mut().count(outcome, 1);
        Ok(result.is_ok())
    }
}

fn patient() -> ProducerOptions {
    ProducerOptions::new().send_timeout(TIMEOUT)
}

/// An interrupted start fails with XAER_RMFAIL. A broker that has lost an unprepared branch answers XAER_NOTA.
fn is_aborted(error: &packhorse_client::Error) -> bool {
    match error.kind() {
        ErrorKind::TransactionRolledBack => true,
        ErrorKind::InDoubt => false,
        _ => matches!(error.xa_code(), Some(-7 | -4)),
    }
}
