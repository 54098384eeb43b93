//! The settings of a connection.

use crate::transport::{Dialer, Stream, Tls};
use crate::url::{Endpoint, Url};
use crate::{Connection, Error, Mechanism, Result, invalid};
use packhorse_client_core::rollback::Tag;
use packhorse_client_core::session::Config;
use packhorse_client_core::{Credentials, Login};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use uuid::Uuid;

/// Brokers refuse the frequent heartbeats that a shorter idle timeout would need.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Leaves space for the other fields of an `open`, which is limited to 512 bytes.
const MAX_NAME_BYTES: usize = 380;
/// An upper bound for the length of the client id that is generated if none is set.
const GENERATED_ID_BYTES: usize = 40;

const URL_OPTIONS: &str = "client_id, connect_timeout, request_timeout, idle_timeout, reconnect, reconnect_timeout, \
    retry_initial_connect, min_backoff, max_backoff, mechanism, allow_plaintext, ca_file, cert_file or key_file";

/// Where and how to connect.
///
/// ```
/// # use {packhorse_client::ConnectOptions, std::time::Duration};
/// # packhorse_client_tests::example(async |url| {
/// let options = ConnectOptions::new(url)?.client_id("billing-1").reconnect_timeout(Duration::MAX);
/// let connection = options.connect().await?;
/// assert!(connection.status().is_connected);
/// # Ok(()) });
/// ```
#[derive(Clone)]
#[must_use]
pub struct ConnectOptions {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) config: Config,
    pub(crate) connect_timeout: Duration,
    pub(crate) reconnect_timeout: Duration,
    pub(crate) retry_initial_connect: bool,
    pub(crate) min_backoff: Duration,
    pub(crate) max_backoff: Duration,
    pub(crate) tls: Tls,
    pub(crate) dialer: Option<Dialer>,
    mechanism: Option<Mechanism>,
    allow_plaintext: bool,
}

impl ConnectOptions {
    /// Parses `amqp[s]://[USER:PASSWORD@]HOST[:PORT][/VHOST][?OPTION=VALUE&…]`.
    ///
    /// For failover, list several hosts or URLs separated by commas, optionally as
    /// `failover:(URL,URL)?OPTIONS`. The options are named like the methods of this type, as in
    /// `?client_id=billing&idle_timeout=10s`.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) for a malformed URL or an unknown
    /// option.
    pub fn new(url: impl AsRef<str>) -> Result<ConnectOptions> {
        let Url { endpoints, options } = Url::parse(url.as_ref())?;
        let defaults = ConnectOptions {
            endpoints,
            config: Config::new([0; 16]),
            connect_timeout: Duration::from_secs(10),
            reconnect_timeout: Duration::from_secs(60),
            retry_initial_connect: false,
            min_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(2),
            tls: Tls::default(),
            dialer: None,
            mechanism: None,
            allow_plaintext: true,
        };

        options
            .iter()
            .try_fold(defaults, |options, (name, value)| options.set(name, value))
    }

    /// Applies one option of a URL.
    fn set(self, name: &str, value: &str) -> Result<Self> {
        let bad = |expected| {
            invalid(format!(
                "the URL option {name} must be {expected}, got {value:?}"
            ))
        };
        let flag = || match value.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => Err(bad("true or false")),
        };
        let duration = || match value {
            "never" => Ok(Duration::MAX),
            _ => humantime::parse_duration(value)
                .map_err(|_| bad("a duration such as 500ms or 30s, or never")),
        };

        Ok(match name.replace('-', "_").as_str() {
            "client_id" => self.client_id(value),
            "connect_timeout" => self.connect_timeout(duration()?),
            "request_timeout" => self.request_timeout(duration()?),
            "idle_timeout" => self.idle_timeout(duration()?),
            "reconnect" => self.reconnect(flag()?),
            "reconnect_timeout" => self.reconnect_timeout(duration()?),
            "retry_initial_connect" => self.retry_initial_connect(flag()?),
            "min_backoff" => self.min_backoff(duration()?),
            "max_backoff" => self.max_backoff(duration()?),
            "allow_plaintext" => self.allow_plaintext(flag()?),
            "mechanism" => {
                let mechanism = Mechanism::by_name(&value.to_ascii_uppercase());
                self.mechanism(
                    mechanism.ok_or_else(|| bad("SCRAM-SHA-256, PLAIN, EXTERNAL or ANONYMOUS"))?,
                )
            }
            "ca_file" => self.ca_file(value),
            "cert_file" => self.cert_file(value),
            "key_file" => self.key_file(value),
            _ => {
                return Err(invalid(format!(
                    "a URL option must be {URL_OPTIONS}, got {name:?}"
                )));
            }
        })
    }

    /// Connects to the first broker that accepts. Must be called within a tokio runtime with I/O
    /// and time enabled.
    ///
    /// # Errors
    /// [`Unreachable`](crate::ErrorKind::Unreachable), [`Tls`](crate::ErrorKind::Tls),
    /// [`Unauthorized`](crate::ErrorKind::Unauthorized), or
    /// [`Protocol`](crate::ErrorKind::Protocol) if the peer does not speak AMQP 1.0.
    pub async fn connect(&self) -> Result<Connection> {
        let longest_host = self
            .endpoints
            .iter()
            .map(|endpoint| hostname(endpoint).len())
            .max()
            .unwrap_or(0);
        let client_id = self.config.client_id.as_ref();
        let bytes = longest_host + client_id.map_or(GENERATED_ID_BYTES, String::len);
        if bytes > MAX_NAME_BYTES {
            return Err(invalid(format!(
                "client id and host must have at most {MAX_NAME_BYTES} bytes together, got {bytes}"
            )));
        }

        let mut options = self.clone();
        options.config.id = Uuid::new_v4().into_bytes();
        Connection::open(options).await
    }

    /// Sets the user and password, in place of those in the URL.
    pub fn credentials(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        let credentials = Some((user.into(), password.into()));
        for endpoint in &mut self.endpoints {
            endpoint.credentials = credentials.clone();
        }
        self
    }

    /// Allows only this SASL mechanism. By default the strongest one that both sides support is
    /// used.
    pub fn mechanism(self, mechanism: Mechanism) -> Self {
        Self {
            mechanism: Some(mechanism),
            ..self
        }
    }

    /// Sets whether a remote broker without SCRAM may be sent the password without TLS. The default
    /// is true.
    pub fn allow_plaintext(self, allow_plaintext: bool) -> Self {
        Self {
            allow_plaintext,
            ..self
        }
    }

    /// Sets the AMQP container id, which owns durable subscriptions. The default is random.
    pub fn client_id(mut self, id: impl Into<String>) -> Self {
        self.config.client_id = Some(id.into());
        self
    }

    /// Sets the time for one attempt to connect and log in. The default is 10 s.
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self {
            connect_timeout,
            ..self
        }
    }

    /// Sets the time for an open, close, commit or rollback, including any reconnect. The default
    /// is 60 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.config.request_timeout = timeout;
        self
    }

    /// Sets the silence after which the connection counts as lost. The default is 30 s and the
    /// minimum 2 s. Zero disables the check.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.config.idle_timeout = if timeout.is_zero() {
            timeout
        } else {
            timeout.max(MIN_IDLE_TIMEOUT)
        };
        self
    }

    /// Sets whether a lost connection is reestablished. The default is true.
    pub fn reconnect(mut self, reconnect: bool) -> Self {
        self.config.reconnects = reconnect;
        self
    }

    /// Sets how long an outage may last before the connection fails. The default is 60 s;
    /// [`Duration::MAX`] never gives up.
    pub fn reconnect_timeout(self, reconnect_timeout: Duration) -> Self {
        Self {
            reconnect_timeout,
            ..self
        }
    }

    /// Sets whether `connect` keeps trying for the reconnect timeout. By default it tries each
    /// broker once.
    pub fn retry_initial_connect(self, retry_initial_connect: bool) -> Self {
        Self {
            retry_initial_connect,
            ..self
        }
    }

    /// Sets the pause before the first round of reconnect attempts. The default is 50 ms.
    ///
    /// The pause doubles with each round, and is shortened by a random amount of up to half.
    pub fn min_backoff(self, min_backoff: Duration) -> Self {
        Self {
            min_backoff,
            ..self
        }
    }

    /// Sets the longest pause between rounds of reconnect attempts. The default is 2 s.
    pub fn max_backoff(self, max_backoff: Duration) -> Self {
        Self {
            max_backoff,
            ..self
        }
    }

    /// Opens connections by calling `dial` with a host and port, for proxies and tests. TLS is
    /// added on top.
    pub fn dialer<S, F>(self, dial: impl Fn(String, u16) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let dialer: Dialer = Arc::new(move |host, port| {
            let stream = dial(host, port);
            Box::pin(async { Ok(Box::pin(stream.await?) as Stream) })
        });
        Self {
            dialer: Some(dialer),
            ..self
        }
    }

    /// Sets where the counters of the rollback extension start, to test their wrap-around.
    #[doc(hidden)]
    pub fn first_delivery_tag(mut self, epoch: u32, id: u64) -> Self {
        self.config.first_tag = Tag { epoch, id };
        self
    }

    pub(crate) fn login(&self, endpoint: &Endpoint) -> Login {
        let credentials = Credentials {
            password: endpoint.credentials.clone(),
            certificate: endpoint.uses_tls && self.tls.has_certificate(),
            allow_plain: self.allow_plaintext || endpoint.uses_tls || endpoint.is_loopback(),
            mechanism: self.mechanism,
            ..Credentials::default()
        };
        Login::Negotiate {
            credentials,
            nonce: Uuid::new_v4().into_bytes(),
        }
    }
}

/// Returns the `hostname` of the `open` frame, which is how RabbitMQ takes a virtual host.
pub(crate) fn hostname(endpoint: &Endpoint) -> String {
    match &endpoint.virtual_host {
        Some(name) => format!("vhost:{name}"),
        None => endpoint.host.clone(),
    }
}

impl FromStr for ConnectOptions {
    type Err = Error;

    fn from_str(url: &str) -> Result<ConnectOptions> {
        ConnectOptions::new(url)
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brokers: Vec<_> = self.endpoints.iter().map(Endpoint::to_string).collect();
        f.debug_struct("ConnectOptions")
            .field("brokers", &brokers)
            .finish_non_exhaustive()
    }
}
