//! Where the database is and how to log in. As in libpq, the URL comes first, then the service
//! file, then `PG*` variables, then defaults.

mod connect;
mod options;
mod passfile;
mod service;
#[cfg(test)]
mod tests;
mod url;
mod warning;

use crate::{Error, ErrorKind};
use packhorse_model::SortedMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio_postgres::Config;
use tokio_postgres::config::ChannelBinding;
use url::{Environment, Options};
use warning::LatestWarning;

/// A database and its login. `Display` and `Debug` omit the password.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

struct Shared {
    /// Reads the settings anew.
    source: Box<dyn Fn() -> Result<Settings, Error> + Send + Sync>,
    /// The settings at the start, which name the database.
    initial: Arc<Settings>,
    warning: LatestWarning,
    history: Mutex<History>,
}

/// What earlier connections have found out.
struct History {
    /// The latest valid settings.
    settings: Arc<Settings>,
    /// The server that last accepted writes, which is tried first.
    primary: Option<Primary>,
    /// The warnings that are in the log already, by subject.
    logged: SortedMap<&'static str, String>,
}

/// A server that has accepted writes.
#[derive(Clone, Copy, Default)]
struct Primary {
    /// An index into [`Settings::hosts`].
    host: usize,
    address: Option<IpAddr>,
}

struct Settings {
    hosts: Vec<Host>,
    user: String,
    name: String,
    /// The driver's options that are the same for all hosts.
    common: Config,
    connect_timeout: Duration,
    options: Options,
    /// The parameters to set in each session.
    session: Vec<(&'static str, String)>,
    sends_server_name: bool,
    allows_fsync_off: bool,
}

struct Host {
    /// A host name, an IP address, or the directory of a Unix socket.
    name: String,
    address: Option<IpAddr>,
    port: u16,
    tls: TlsMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Database {
    /// Returns whether `text` has the scheme of a PostgreSQL URL.
    pub fn is_url(text: &str) -> bool {
        url::strip_scheme(text).is_some()
    }

    /// Returns whether `text` looks like a URL or a connection string, even a mistyped one. Such
    /// text may contain a password, so it must not be printed or taken for a path.
    pub fn resembles_url(text: &str) -> bool {
        let is_scheme = |word: &str| {
            word.len() > 1
                && word
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "+:".contains(c))
        };
        let has_scheme = text
            .trim()
            .split_once(":/")
            .is_some_and(|(scheme, _)| is_scheme(scheme));

        has_scheme || url::assigns_password(text)
    }

    /// Parses a URL and completes it from the environment, without connecting.
    pub fn parse(url: &str) -> Result<Database, Error> {
        let url = url.to_owned();
        Database::from_source(move || Ok(url.clone()))
    }

    /// Like [`Database::parse`], but calls `url` again for each connection, so that the login can
    /// be rotated.
    pub fn from_source(
        url: impl Fn() -> Result<String, String> + Send + Sync + 'static,
    ) -> Result<Database, Error> {
        let source = move || {
            let environment =
                |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
            let url = url().map_err(|why| ErrorKind::Config.error(why))?;
            Settings::parse(&url, &environment)
        };

        let initial = Arc::new(source()?);
        Ok(Database(Arc::new(Shared {
            source: Box::new(source),
            warning: LatestWarning::default(),
            history: Mutex::new(History {
                settings: Arc::clone(&initial),
                primary: None,
                logged: SortedMap::new(),
            }),
            initial,
        })))
    }

    /// Returns whether the server may run with `fsync=off`, because its storage makes commits
    /// durable by other means.
    pub fn allows_fsync_off(&self) -> bool {
        self.0.initial.allows_fsync_off
    }

    /// Returns the server's latest warning, if it has sent one within the last minute.
    pub fn warning(&self) -> Option<String> {
        self.0.warning.current()
    }

    pub(crate) fn record_warning(&self, message: &str) {
        self.0.warning.record(message);
    }

    pub(crate) fn user(&self) -> &str {
        &self.0.initial.user
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.initial.name
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.0.history.lock().expect("a panic ends the process")
    }

    /// Fuzz target: no URL, service file or password file may cause a panic.
    pub fn fuzz(input: &[u8]) {
        let text = String::from_utf8_lossy(input);
        if let Ok(settings) = Settings::parse(&format!("postgres://{text}"), &|_| None) {
            assert!(Database::is_url(&settings.to_string()));
        }
        service::section(&text, "s");
        passfile::find(&text, ["h", "1", "d", "u"]);
    }
}

impl Settings {
    fn parse(url: &str, environment: Environment<'_>) -> Result<Settings, Error> {
        let settings = Options::parse(url, environment)
            .and_then(|options| Settings::new(options, environment));
        settings
            .map_err(|why| ErrorKind::Config.error(format!("the PostgreSQL URL is invalid: {why}")))
    }

    fn new(options: Options, environment: Environment<'_>) -> Result<Settings, String> {
        let user = options
            .get("user")
            .map(String::from)
            .or_else(|| whoami::username().ok())
            .ok_or("it must name a user")?;
        let name = options.get("dbname").unwrap_or(&user).to_owned();
        let common = driver_config(&options, &user, &name)?;
        let hosts = hosts(&options)?;
        let connect_timeout = seconds_or(&options, "connect_timeout", 5)?;

        Ok(Settings {
            hosts,
            user,
            name,
            common,
            connect_timeout,
            session: session_parameters(environment),
            sends_server_name: options.flag("sslsni")?.unwrap_or(true),
            allows_fsync_off: options.flag("allow_fsync_off")?.unwrap_or(false),
            options,
        })
    }
}

/// Returns the driver's options that are the same for all hosts.
fn driver_config(options: &Options, user: &str, database: &str) -> Result<Config, String> {
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    let channel_binding = options
        .choice("channel_binding", &bindings)?
        .unwrap_or(ChannelBinding::Prefer);

    let mut config = Config::new();
    config
        .user(user)
        .dbname(database)
        .channel_binding(channel_binding)
        .keepalives(options.number("keepalives")? != Some(0))
        .keepalives_idle(seconds_or(options, "keepalives_idle", 30)?)
        .keepalives_interval(seconds_or(options, "keepalives_interval", 10)?)
        .keepalives_retries(positive_or(options, "keepalives_count", 3)?);

    let user_timeout_ms = positive_or(options, "tcp_user_timeout", 0)?;
    config.tcp_user_timeout(Duration::from_millis(user_timeout_ms.into()));
    if let Some(server_options) = options.get("options") {
        config.options(server_options);
    }
    Ok(config)
}

/// Returns a numeric option, or `default` if it is unset or zero.
fn positive_or(options: &Options, key: &str, default: u32) -> Result<u32, String> {
    match options.number(key)? {
        None | Some(0) => Ok(default),
        Some(number) => Ok(number),
    }
}

fn seconds_or(options: &Options, key: &str, default: u32) -> Result<Duration, String> {
    let seconds = positive_or(options, key, default)?;
    Ok(Duration::from_secs(seconds.into()))
}

/// Returns the session parameters that environment variables set.
fn session_parameters(environment: Environment<'_>) -> Vec<(&'static str, String)> {
    let mut parameters = Vec::new();
    for (variable, parameter) in options::SESSION_VARIABLES {
        if let Some(value) = environment(variable)
            && !value.is_empty()
            && !value.eq_ignore_ascii_case("default")
        {
            parameters.push((parameter, value));
        }
    }
    parameters
}

/// Combines the lists `host`, `hostaddr` and `port`, and chooses each host's TLS mode.
fn hosts(options: &Options) -> Result<Vec<Host>, String> {
    let modes = [
        ("disable", TlsMode::Disable),
        ("allow", TlsMode::Prefer),
        ("prefer", TlsMode::Prefer),
        ("require", TlsMode::Require),
        ("verify-ca", TlsMode::VerifyCa),
        ("verify-full", TlsMode::VerifyFull),
    ];
    let mut mode = options.choice("sslmode", &modes)?;
    if mode.is_none() && options.get("sslrootcert") == Some("system") {
        mode = Some(TlsMode::VerifyFull);
    }
    let local_mode = if options.flag("requiressl")? == Some(true) {
        TlsMode::Require
    } else {
        TlsMode::Prefer
    };

    let names = options.list("host");
    let addresses = options.list("hostaddr");
    let ports = options.list("port");
    let count = names.len().max(addresses.len()).max(1);
    if ports.len() > 1 && ports.len() != count {
        return Err(format!("it has {} ports for {count} hosts", ports.len()));
    }

    let host = |index: usize| {
        let name = names
            .get(index)
            .or(addresses.get(index))
            .copied()
            .filter(|name| !name.is_empty());
        let name = name.unwrap_or(default_socket_directory()).to_owned();
        let address = addresses
            .get(index)
            .map(|address| address.parse::<IpAddr>())
            .transpose()
            .map_err(|_| "hostaddr must be an IP address")?;

        let is_local = match address.or(name.parse().ok()) {
            Some(ip) => ip.is_loopback(),
            None => name.eq_ignore_ascii_case("localhost"),
        };
        let is_unix_socket = name.starts_with('/') && address.is_none();
        let tls = if is_unix_socket {
            TlsMode::Disable
        } else if let Some(mode) = mode {
            mode
        } else if is_local {
            local_mode
        } else {
            TlsMode::VerifyFull
        };

        // A single port applies to all hosts.
        let port = ports.get(index).or(ports.first()).unwrap_or(&"");
        Ok(Host {
            name,
            address,
            port: url::parse_port(port)?,
            tls,
        })
    };
    (0..count).map(host).collect()
}

fn default_socket_directory() -> &'static str {
    let directory = "/var/run/postgresql";
    if Path::new(directory).is_dir() {
        directory
    } else {
        "/tmp"
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.replace('/', "%2F");
        let port = self.port;
        if name.contains(':') {
            write!(f, "[{name}]:{port}")
        } else {
            write!(f, "{name}:{port}")
        }
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<_> = self.hosts.iter().map(Host::to_string).collect();
        write!(
            f,
            "postgres://{}@{}/{}",
            self.user,
            hosts.join(","),
            self.name
        )
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.initial.fmt(f)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
