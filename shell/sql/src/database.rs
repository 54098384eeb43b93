//! Where the database is and how to log in. As in libpq, the URL comes first, then `PG*` variables, then defaults.

mod connect;
mod passfile;
#[cfg(test)]
mod tests;
mod url;

use crate::{Error, ErrorKind};
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;
use tokio_postgres::Config;
use tokio_postgres::config::ChannelBinding;
use url::Options;

/// A database and its login. `Display` and `Debug` omit the password.
#[derive(Clone)]
pub struct Database(Arc<Settings>);

struct Settings {
    hosts: Vec<Host>,
    user: String,
    name: String,
    /// The driver's options that are the same for all hosts.
    common: Config,
    connect_timeout: Duration,
    options: Options,
    /// The index of the host that last accepted writes, which is tried first.
    primary: AtomicUsize,
    has_connected: AtomicBool,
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

    /// Returns whether `text` looks like a URL or a connection string, even a mistyped one. Such text may contain a
    /// password, so it must not be printed or taken for a path.
    pub fn resembles_url(text: &str) -> bool {
        let is_scheme =
            |word: &str| word.len() > 1 && word.chars().all(|c| c.is_ascii_alphanumeric() || "+:".contains(c));
        text.trim().split_once(":/").is_some_and(|(scheme, _)| is_scheme(scheme)) || url::assigns_password(text)
    }

    /// Parses a URL and completes it from the environment, without connecting.
    pub fn parse(url: &str) -> Result<Database, Error> {
        Database::parse_with(url, |name| std::env::var(name).ok())
    }

    fn parse_with(url: &str, environment: impl Fn(&str) -> Option<String>) -> Result<Database, Error> {
        match Options::parse(url, environment).and_then(Settings::new) {
            Ok(settings) => Ok(Database(Arc::new(settings))),
            Err(why) => Err(ErrorKind::Config.error(format!("the PostgreSQL URL is invalid: {why}"))),
        }
    }

    pub(crate) fn user(&self) -> &str {
        &self.0.user
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Fuzz target: no URL and no password file may cause a panic.
    #[doc(hidden)]
    pub fn fuzz(input: &[u8]) {
        let text = String::from_utf8_lossy(input);
        if let Ok(database) = Database::parse_with(&format!("postgres://{text}"), |_| None) {
            assert!(Database::is_url(&database.to_string()));
        }
        passfile::find(&text, ["h", "1", "d", "u"]);
    }
}

impl Settings {
    fn new(options: Options) -> Result<Settings, String> {
        let user = options.get("user").map(String::from).or_else(|| whoami::username().ok());
        let user = user.ok_or("it must name a user")?;
        let name = options.get("dbname").unwrap_or(&user).to_owned();
        // Whichever of these is given, only a writable server will do.
        options.choice("target_session_attrs", &[("read-write", ()), ("primary", ()), ("any", ())])?;
        let bindings = [
            ("disable", ChannelBinding::Disable),
            ("prefer", ChannelBinding::Prefer),
            ("require", ChannelBinding::Require),
        ];
        let positive = |key, default| options.number(key).map(|n| n.filter(|n| *n > 0).unwrap_or(default));
        let seconds = |key, default| positive(key, default).map(|n| Duration::from_secs(n.into()));
        let mut common = Config::new();
        common
            .user(&user)
            .dbname(&name)
            .channel_binding(options.choice("channel_binding", &bindings)?.unwrap_or(ChannelBinding::Prefer))
            .keepalives(options.number("keepalives")? != Some(0))
            .keepalives_idle(seconds("keepalives_idle", 30)?)
            .keepalives_interval(seconds("keepalives_interval", 10)?)
            .keepalives_retries(positive("keepalives_count", 3)?)
            .tcp_user_timeout(Duration::from_millis(positive("tcp_user_timeout", 0)?.into()));
        if let Some(server_options) = options.get("options") {
            common.options(server_options);
        }
        let (hosts, connect_timeout) = (hosts(&options)?, seconds("connect_timeout", 5)?);
        Ok(Settings {
            hosts,
            user,
            name,
            common,
            connect_timeout,
            options,
            primary: 0.into(),
            has_connected: false.into(),
        })
    }
}

fn hosts(options: &Options) -> Result<Vec<Host>, String> {
    let modes = [
        ("disable", TlsMode::Disable),
        ("allow", TlsMode::Prefer),
        ("prefer", TlsMode::Prefer),
        ("require", TlsMode::Require),
        ("verify-ca", TlsMode::VerifyCa),
        ("verify-full", TlsMode::VerifyFull),
    ];
    let mode = options.choice("sslmode", &modes)?;
    let [names, addresses, ports] = ["host", "hostaddr", "port"].map(|key| options.list(key));
    let count = names.len().max(addresses.len()).max(1);
    if ports.len() > 1 && ports.len() != count {
        return Err(format!("it has {} ports for {count} hosts", ports.len()));
    }
    let host = |index: usize| {
        let name = names.get(index).or(addresses.get(index)).copied().filter(|name| !name.is_empty());
        let name = name.unwrap_or(default_socket_directory()).to_owned();
        let address = addresses.get(index).map(|address| address.parse::<IpAddr>()).transpose();
        let address = address.map_err(|_| "hostaddr must be an IP address")?;
        let is_local =
            address.or(name.parse().ok()).map_or(name.eq_ignore_ascii_case("localhost"), |ip| ip.is_loopback());
        let tls = match mode {
            _ if name.starts_with('/') && address.is_none() => TlsMode::Disable,
            Some(mode) => mode,
            None if is_local => TlsMode::Prefer,
            None => TlsMode::VerifyFull,
        };
        Ok(Host { name, address, port: url::parse_port(ports.get(index).or(ports.first()).unwrap_or(&""))?, tls })
    };
    (0..count).map(host).collect()
}

fn default_socket_directory() -> &'static str {
    Some("/var/run/postgresql").filter(|directory| Path::new(directory).is_dir()).unwrap_or("/tmp")
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, port) = (self.name.replace('/', "%2F"), self.port);
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<_> = self.0.hosts.iter().map(Host::to_string).collect();
        write!(f, "postgres://{}@{}/{}", self.0.user, hosts.join(","), self.0.name)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
