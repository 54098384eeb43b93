//! The brokers and the network of one run of a scenario.

use crate::simulated::{PIPE_BYTES, Simulated};
use crate::{Network, QUEUE, number, numbered};
use packhorse_client::{AckMode, ConnectOptions, Connection, Delivery, Result, Session};
use packhorse_crash::Broker;
use packhorse_sim::{BatchKind, Point, Standalone};
use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

/// The number of simulator seeds, unless `PACKHORSE_SIM_SEEDS` gives another.
const SEEDS: u64 = 3;

/// Runs a scenario with the default [`Setup`], in the simulator and against the real broker.
pub fn everywhere(scenario: impl AsyncFn(&World) -> Result<()>) {
    Setup::default().everywhere(scenario);
}

/// Waits until `condition` holds.
pub async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(2)).await;
    }
}

/// Runs `test` on one thread, and fails if it hangs.
pub(crate) fn block_on(is_virtual: bool, test: impl Future<Output = Result<()>>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(is_virtual)
        .build();
    let limit = Duration::from_secs(if is_virtual { 1800 } else { 180 });
    let result = LocalSet::new().block_on(&runtime.expect("a runtime starts"), async {
        timeout(limit, test).await
    });
    result
        .expect("the scenario ends")
        .expect("the scenario succeeds");
}

/// The brokers of a scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    /// Attempts before a message is dead-lettered, or 0 for no limit.
    pub delivery_limit: u32,
    /// Adds an independent broker at the host `second`.
    pub has_second: bool,
}

impl Setup {
    /// Runs a scenario in the simulator and against the real broker.
    pub fn everywhere(self, scenario: impl AsyncFn(&World) -> Result<()>) {
        self.simulated(&scenario);
        self.real(&scenario);
    }

    /// Runs a scenario for several seeds, with one to three shards.
    pub fn simulated(self, scenario: impl AsyncFn(&World) -> Result<()>) {
        for seed in 0..std::env::var("PACKHORSE_SIM_SEEDS")
            .map_or(SEEDS, |count| count.parse().expect("a number"))
        {
            println!("simulator, seed {seed}");
            block_on(true, async {
                let start = |host| {
                    Simulated::start(Standalone::new(
                        2 * seed + host,
                        1 + seed as u16 % 3,
                        self.delivery_limit,
                    ))
                };

                let brokers: Vec<_> = (0..=u64::from(self.has_second)).map(start).collect();
                let hosts = brokers.iter().cloned().map(Host::Simulated).collect();
                scenario(&World {
                    hosts,
                    network: Network::new(Some(seed)),
                    seed,
                })
                .await?;

                // The scenario has dropped its handles, which must free everything at the broker.
                sleep(Duration::from_secs(15)).await;
                for broker in brokers.iter() {
                    broker.with(|broker, _| broker.assert_idle());
                }
                Ok(())
            });
        }
    }

    /// Runs a scenario against the real broker.
    pub fn real(self, scenario: impl AsyncFn(&World) -> Result<()>) {
        println!("real broker");
        let start = |_| {
            let host = Host::Real {
                process: RefCell::default(),
                dir: tempfile::tempdir().expect("a directory"),
                setup: self,
            };
            host.start();
            host
        };

        let hosts = (0..=u8::from(self.has_second)).map(start).collect();
        block_on(
            false,
            scenario(&World {
                hosts,
                network: Network::new(None),
                seed: 0,
            }),
        );
    }
}

enum Host {
    Simulated(Simulated),
    Real {
        process: RefCell<Option<Broker>>,
        dir: TempDir,
        setup: Setup,
    },
}

impl Host {
    fn start(&self) {
        match self {
            Host::Simulated(broker) => broker.with(Standalone::start),
            Host::Real {
                process,
                dir,
                setup,
            } => {
                let limit = format!("queues.delivery_limit={}", setup.delivery_limit);
                let settings = [
                    &limit,
                    "data.segment_bytes=1MiB",
                    "limits.max_message_bytes=8MiB",
                ];
                process.replace(Some(Broker::start(
                    dir.path(),
                    settings.map(|setting| ["--set", setting]).as_flattened(),
                )));
            }
        }
    }

    fn is_running(&self) -> bool {
        match self {
            Host::Simulated(broker) => broker.with(|broker, _| broker.is_running()),
            Host::Real { process, .. } => process.borrow_mut().as_mut().is_some_and(Broker::alive),
        }
    }

    /// Returns how many messages of a queue are delivered and not settled.
    async fn acquired(&self, queue: &str) -> u64 {
        match self {
            Host::Simulated(broker) => {
                broker.with(|broker, now_us| broker.count_acquired(queue, now_us));
                loop {
                    if let Some(count) = broker.with(|broker, _| broker.take_acquired()) {
                        return count;
                    }
                    sleep(Duration::from_millis(1)).await;
                }
            }
            Host::Real { process, .. } => process
                .borrow()
                .as_ref()
                .and_then(|broker| broker.queue(queue)["acquired"].as_u64())
                .unwrap_or(0),
        }
    }

    async fn serve(&self, network: &Network, client: DuplexStream) -> io::Result<()> {
        match self {
            _ if !self.is_running() => {}
            Host::Simulated(broker) => network.relay(client, broker.connect()).await,
            Host::Real { process, .. } => {
                let address = process.borrow().as_ref().expect("it is running").amqp();
                let socket = TcpStream::connect(address).await?;
                socket.set_nodelay(true)?;
                network.relay(client, socket).await;
            }
        }
        Ok(())
    }
}

/// The brokers at the hosts `first` and `second`. Methods that name no host concern the first.
pub struct World {
    hosts: Rc<[Host]>,
    /// The proxy for connections from [`World::options`].
    pub network: Rc<Network>,
    /// The seed of this run.
    pub seed: u64,
}

impl World {
    /// Returns options for `url`, which connect through [`World::network`].
    pub fn options(&self, url: &str) -> ConnectOptions {
        self.options_via(url, self.network.clone())
    }

    fn options_via(&self, url: &str, network: Rc<Network>) -> ConnectOptions {
        let (dial, mut dialed) = mpsc::unbounded_channel::<(String, DuplexStream)>();
        let hosts = self.hosts.clone();
        spawn_local(async move {
            while let Some((host, stream)) = dialed.recv().await {
                let Some(index) = ["first", "second"].iter().position(|name| *name == host) else {
                    continue;
                };
                let hosts = hosts.clone();
                let network = network.clone();
                spawn_local(async move { hosts[index].serve(&network, stream).await });
            }
        });

        // The timer rounds every jitter of 1 ms up again, so that a seed always gives the same run.
        let options = ConnectOptions::new(url)
            .expect("a valid URL")
            .max_backoff(Duration::from_millis(1));
        options.dialer(move |host, _| {
            let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
            std::future::ready(
                dial.send((host, theirs))
                    .map(|()| ours)
                    .map_err(io::Error::other),
            )
        })
    }

    /// Connects through [`World::network`].
    pub async fn connect(&self) -> Result<Connection> {
        self.options("first").connect().await
    }

    /// Opens a session on a new connection.
    pub async fn session(&self, mode: AckMode) -> Result<Session> {
        self.connect().await?.session_with(mode).await
    }

    /// Connects to a host, bypassing [`World::network`].
    pub async fn bystander(&self, host: &str) -> Result<Connection> {
        self.options_via(host, Network::new(None)).connect().await
    }

    /// Puts numbered messages into [`QUEUE`].
    pub async fn fill(&self, numbers: Range<u32>) -> Result<()> {
        self.bystander("first")
            .await?
            .session()
            .await?
            .producer(QUEUE)
            .await?
            .send_all(numbered(numbers))
            .await
    }

    /// Returns the messages of a queue, also those that consumers hold, without removing them.
    pub async fn browse(&self, host: &str, queue: &str) -> Result<Vec<Delivery>> {
        let browser = self
            .bystander(host)
            .await?
            .session()
            .await?
            .browser(queue)
            .await?;
        let mut found = Vec::new();
        while let Some(message) = browser.next().await? {
            found.push(message);
        }
        Ok(found)
    }

    /// Returns the numbers of the messages that are ready in a queue. Consumers must hold only the oldest.
    pub async fn ready(&self, queue: &str) -> Result<Vec<u32>> {
        // A count that changes during the browse may not describe what it has shown.
        loop {
            let held = self.hosts[0].acquired(queue).await;
            let messages = self.browse("first", queue).await?;
            if self.hosts[0].acquired(queue).await == held {
                return Ok(messages
                    .iter()
                    .skip(held as usize)
                    .map(|message| number(message))
                    .collect());
            }
        }
    }

    /// Waits until at least `count` messages are ready in a queue, and returns their numbers.
    pub async fn await_ready(&self, queue: &str, count: usize) -> Result<Vec<u32>> {
        loop {
            let ready = self.ready(queue).await?;
            if ready.len() >= count {
                return Ok(ready);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Kills the broker.
    pub fn kill(&self) {
        match &self.hosts[0] {
            Host::Simulated(broker) => broker.with(|broker, _| broker.kill()),
            Host::Real { process, .. } => drop(process.take()),
        }
        self.network.cut();
    }

    /// Makes the broker die at a failpoint. The real broker must have been built with that feature.
    pub fn kill_at(&self, failpoint: &str, kind: BatchKind, point: Point) {
        match &self.hosts[0] {
            Host::Simulated(broker) => broker.with(|broker, _| broker.kill_at(kind, point)),
            Host::Real { process, .. } => {
                let path = format!("/api/v1/failpoints/{failpoint}");
                assert_eq!(
                    process
                        .borrow()
                        .as_ref()
                        .expect("it is running")
                        .request("PUT", &path, "crash")
                        .0,
                    200
                );
            }
        }
    }

    /// Waits until the broker is dead, and starts it again.
    pub async fn revive(&self) {
        until(|| !self.hosts[0].is_running()).await;
        self.hosts[0].start();
    }

    /// Kills and restarts the broker, and waits until `connection` is back.
    pub async fn restart(&self, connection: &Connection) -> Result<()> {
        let before = connection.status().reconnects;
        self.kill();
        self.revive().await;
        connection
            .wait_for(|status| status.reconnects > before)
            .await
            .map(drop)
    }

    /// Calls `action` with the broker's process, in a scenario that runs only against the real one.
    pub fn process<T>(&self, action: impl FnOnce(&Broker) -> T) -> T {
        let Host::Real { process, .. } = &self.hosts[0] else {
            panic!("a simulated broker has no process")
        };
        action(process.borrow().as_ref().expect("it is running"))
    }
}
