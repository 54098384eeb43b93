//! The connection's task: chooses a broker, and reconnects with back-off when the connection is
//! lost.

use crate::driver::{Driver, Socket};
use crate::options::hostname;
use crate::url::{Endpoint, scheme_uses_tls};
use crate::{
    ConnectOptions, ConnectionStatus, Error, ErrorKind, FailoverServer, Result, transport,
};
use packhorse_client_core::session::Machine;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A connection that lasts less than this does not reset the back-off.
const MIN_STABLE_TIME: Duration = Duration::from_millis(50);

pub(crate) struct Failover {
    driver: Driver,
    options: ConnectOptions,
    /// The brokers in the order of the next round. The last one used is first, since only it knows
    /// unconfirmed work.
    candidates: Vec<Endpoint>,
    status: watch::Sender<ConnectionStatus>,
}

impl Failover {
    pub(crate) fn new(
        driver: Driver,
        options: ConnectOptions,
        status: watch::Sender<ConnectionStatus>,
    ) -> Failover {
        Failover {
            driver,
            candidates: options.endpoints.clone(),
            options,
            status,
        }
    }

    pub(crate) async fn run(mut self) {
        let Err(error) = self.stay_connected().await;
        event!(debug, %error, "connection ended");
        self.driver.shared.with(|state| state.machine.fail(&error));
    }

    /// Connects, and reconnects after each loss. Returns only the error that ends the connection
    /// for good.
    async fn stay_connected(&mut self) -> Result<Infallible> {
        let mut backoff = self.options.min_backoff;
        let mut socket = match self.try_each().await {
            Err(error) if error.is_retry_safe() && self.options.retry_initial_connect => {
                self.retry(error, backoff).await
            }
            result => result,
        }?;

        loop {
            let connected_at = Instant::now();
            // The goal is never reached, so this serves until the connection ends.
            let Err(error) = self.driver.serve(&mut socket, |_| false).await else {
                continue;
            };

            self.driver.hang_up(socket);
            self.status.send_modify(|status| {
                status.is_connected = false;
                status.last_error = Some(error.clone());
            });
            let is_permanent = !error.is_retry_safe() && error.kind() != ErrorKind::Tls;
            if !self.options.config.reconnects || is_permanent {
                return Err(error);
            }

            event!(warn, broker = %self.candidates[0], %error, "connection lost; reconnecting");
            self.driver
                .shared
                .with(|state| state.machine.disconnect(&error));
            backoff = if connected_at.elapsed() < MIN_STABLE_TIME {
                backoff.saturating_mul(2)
            } else {
                self.options.min_backoff
            };
            socket = self.retry(error, backoff).await.map_err(reconnect_failed)?;
        }
    }

    /// Tries all brokers in rounds, until the reconnect timeout or until all refuse for good.
    async fn retry(&mut self, mut error: Error, mut backoff: Duration) -> Result<Socket> {
        let ConnectOptions {
            max_backoff,
            reconnect_timeout,
            ..
        } = self.options;
        let rounds = async {
            loop {
                backoff = backoff.min(max_backoff).max(Duration::from_millis(1));
                // Up to half of the pause, from one random byte.
                let jitter = backoff / 512 * u32::from(uuid::Uuid::new_v4().as_bytes()[0]);
                self.driver.offline(sleep(backoff - jitter)).await?;
                match self.try_each().await {
                    Err(latest) if latest.is_retry_safe() => error = latest,
                    result => return result,
                }
                backoff = backoff.saturating_mul(2);
            }
        };

        timeout(reconnect_timeout, rounds)
            .await
            .unwrap_or(Err(error))
    }

    /// Tries each broker once. The error names them all, and is retryable if one of them may yet
    /// accept.
    async fn try_each(&mut self) -> Result<Socket> {
        let mut errors = Vec::new();
        for endpoint in self.candidates.clone() {
            match self.attempt(&endpoint).await {
                Ok(socket) => {
                    self.on_connected(endpoint);
                    return Ok(socket);
                }
                Err(error) => {
                    event!(debug, broker = %endpoint, %error, "connection attempt failed");
                    self.driver
                        .shared
                        .with(|state| state.machine.disconnect(&error));
                    let kind = if error.is_retry_safe() {
                        ErrorKind::Unreachable
                    } else {
                        error.kind()
                    };
                    errors.push(error.context(kind, &format!("cannot connect to {endpoint}")));
                }
            }
        }

        let join = |earlier: Error, later: Error| {
            let kind = if later.is_retry_safe() {
                later.kind()
            } else {
                earlier.kind()
            };
            Error::new(kind, format!("{earlier}; {later}"))
        };
        Err(errors
            .into_iter()
            .reduce(join)
            .expect("a URL names at least one broker"))
    }

    /// Connects, logs in, and restores all sessions and links.
    async fn attempt(&mut self, endpoint: &Endpoint) -> Result<Socket> {
        let Failover {
            driver, options, ..
        } = self;
        let login = async {
            let stream = driver.offline(transport::dial(options, endpoint)).await??;
            let mut socket = driver.connect(stream, options.login(endpoint), hostname(endpoint));
            driver.serve(&mut socket, Machine::is_online).await?;
            Ok(socket)
        };
        let mut socket = within(options.connect_timeout, login).await?;

        let restore = driver.serve(&mut socket, Machine::is_restored);
        within(options.config.request_timeout, restore).await?;
        Ok(socket)
    }

    /// Orders the candidates for the next reconnect, and publishes the new status.
    fn on_connected(&mut self, endpoint: Endpoint) {
        event!(info, broker = %endpoint, "connected");
        let servers = self
            .driver
            .shared
            .with(|state| state.machine.broker().failover_servers.clone());
        let advertised = servers
            .into_iter()
            .filter_map(|server| advertised(server, &endpoint));
        self.candidates = vec![endpoint.clone()];
        for candidate in advertised.chain(self.options.endpoints.iter().cloned()) {
            if !self.candidates.contains(&candidate) {
                self.candidates.push(candidate);
            }
        }

        self.status.send_modify(|status| {
            if status.last_error.is_some() {
                status.reconnects += 1;
            }
            status.is_connected = true;
            status.address = endpoint.to_string();
        });
    }
}

/// Returns the error for the application when reconnecting has failed with `error`.
fn reconnect_failed(error: Error) -> Error {
    let kind = if error.is_retry_safe() {
        ErrorKind::ConnectionLost
    } else {
        error.kind()
    };
    error.context(
        kind,
        "the connection was lost and could not be reestablished",
    )
}

/// Returns the endpoint for an entry of `failover-server-list`. A connection never falls back from
/// TLS to plain TCP.
fn advertised(server: FailoverServer, current: &Endpoint) -> Option<Endpoint> {
    let uses_tls = match &server.scheme {
        Some(scheme) => scheme_uses_tls(scheme)?,
        None => current.uses_tls,
    };
    if current.uses_tls && !uses_tls {
        return None;
    }

    Some(Endpoint {
        host: server.host,
        port: server.port,
        uses_tls,
        ..current.clone()
    })
}

async fn within<T>(limit: Duration, future: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, future)
        .await
        .map_err(|_| Error::new(ErrorKind::Timeout, format!("no answer within {limit:?}")))?
}
