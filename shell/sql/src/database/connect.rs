//! Finds the host that accepts writes, and logs in. Files are read for each connection, so they can
//! be rotated.

use super::{Database, Host, Primary, Settings, TlsMode, passfile};
use crate::connection::Session;
use crate::{Error, ErrorKind};
use packhorse_model::sort_by_key;
use packhorse_tls::{ClientOptions, Verification};
use std::error::Error as _;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

impl Database {
    /// Opens a session whose `application_name` starts with `label`.
    pub(crate) async fn connect(&self, label: &str) -> Result<Session, Error> {
        let settings = self.current_settings();
        let primary = self.history().primary;
        let first = primary.unwrap_or_default();

        // Each host is tried once, beginning with the last primary.
        let hosts = &settings.hosts;
        let mut failures = Vec::new();
        for (index, host) in hosts
            .iter()
            .enumerate()
            .cycle()
            .skip(first.host)
            .take(hosts.len())
        {
            let mut addresses = match settings.resolve(host).await {
                Ok(addresses) => addresses,
                Err(error) => {
                    failures.push((host.to_string(), error));
                    continue;
                }
            };
            // The last primary's address goes first.
            sort_by_key(&mut addresses, |address| *address != first.address);

            for &address in &addresses {
                let attempt = timeout(
                    settings.connect_timeout,
                    self.connect_to(&settings, host, address, label),
                );
                let error = match attempt.await {
                    Ok(Ok(session)) => {
                        self.history().primary = Some(Primary {
                            host: index,
                            address,
                        });
                        return Ok(session);
                    }
                    Ok(Err(error)) => error,
                    Err(_) => settings.no_answer(),
                };

                let place = match address {
                    Some(ip) if addresses.len() > 1 => format!("{host} ({ip})"),
                    _ => host.to_string(),
                };
                failures.push((place, error));
            }
        }

        let has_connected_before = primary.is_some();
        Err(connect_error(&settings, &failures, has_connected_before))
    }

    /// Reads the settings again. The previous ones stay if that fails, as it may while a file is
    /// being replaced.
    fn current_settings(&self) -> Arc<Settings> {
        match (self.0.source)() {
            Ok(settings) if settings.name == self.name() => {
                self.history().settings = Arc::new(settings)
            }
            // The URL now names another database. This node would be missing there, which counts as
            // a rewind and stops that database's brokers.
            Ok(settings) => self.warn_once(
                "source",
                format!("restart the broker to change its database to {settings}"),
            ),
            Err(error) => self.warn_once(
                "source",
                format!("the previous PostgreSQL URL stays in use: {error}"),
            ),
        }
        Arc::clone(&self.history().settings)
    }

    /// Logs `text`, unless it was the last warning about `subject`.
    fn warn_once(&self, subject: &'static str, text: String) {
        let previous = self.history().logged.insert(subject, text.clone());
        if previous.as_ref() != Some(&text) {
            tracing::warn!("{text}");
        }
    }

    /// Logs in to one server, without TLS if that fails and is optional. Fails if the server is
    /// read-only.
    async fn connect_to(
        &self,
        settings: &Settings,
        host: &Host,
        address: Option<IpAddr>,
        label: &str,
    ) -> Result<Session, Error> {
        let mut session = match settings.log_in(host, address, host.tls, label).await {
            Err(error) if host.tls == TlsMode::Prefer && !error.is_transient() => {
                let Ok(session) = settings
                    .log_in(host, address, TlsMode::Disable, label)
                    .await
                else {
                    return Err(error);
                };

                let text = format!(
                    "the connection to {host} is not encrypted, as sslmode=prefer allows; TLS failed"
                );
                self.warn_once("plaintext", format!("{text}: {error}"));
                session
            }
            result => result?,
        };

        let is_read_only = session.start(self, &settings.session).await?;
        if is_read_only {
            return Err(ErrorKind::Unavailable.error("the server is read-only"));
        }
        Ok(session)
    }
}

impl Settings {
    /// Returns the addresses of a host, each of which may be another server. A Unix socket is
    /// `None`.
    async fn resolve(&self, host: &Host) -> Result<Vec<Option<IpAddr>>, Error> {
        let is_unix_socket = host.name.starts_with('/');
        // Resolving an IPv6 address would lose its zone.
        let has_ipv6_zone = host.name.contains('%');
        if host.address.is_some() || is_unix_socket || has_ipv6_zone {
            return Ok(vec![host.address]);
        }

        let lookup = tokio::net::lookup_host((&*host.name, host.port));
        match timeout(self.connect_timeout, lookup).await {
            Ok(Ok(addresses)) => Ok(addresses.map(|address| Some(address.ip())).collect()),
            Ok(Err(error)) => Err(ErrorKind::Unavailable.error(error.to_string())),
            Err(_) => Err(self.no_answer()),
        }
    }

    fn no_answer(&self) -> Error {
        ErrorKind::Unavailable.error(format!("no answer within {:?}", self.connect_timeout))
    }

    async fn log_in(
        &self,
        host: &Host,
        address: Option<IpAddr>,
        tls: TlsMode,
        label: &str,
    ) -> Result<Session, Error> {
        let mut config = self.common.clone();
        let suffix = self
            .options
            .get("application_name")
            .or(self.options.get("fallback_application_name"));
        let application = format!("{label} {}", suffix.unwrap_or_default());
        let ssl_mode = match tls {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            _ => SslMode::Require,
        };

        config
            .host(&host.name)
            .port(host.port)
            .application_name(application.trim_end())
            .ssl_mode(ssl_mode);
        if let Some(address) = address {
            config.hostaddr(address);
        }
        if let Some(password) = self.password(host) {
            config.password(password);
        }

        let tls = self
            .tls_options(tls)?
            .load()
            .map_err(|error| ErrorKind::Config.error(error.to_string()))?;
        let mut tls = Arc::unwrap_or_clone(tls);
        tls.enable_sni = self.sends_server_name;

        let (client, socket) = config
            .connect(MakeRustlsConnect::new(tls))
            .await
            .map_err(login_error)?;
        Ok(Session::new(client, socket, label))
    }

    /// Returns the password from the options, or else from the password file.
    fn password(&self, host: &Host) -> Option<String> {
        if let Some(password) = self.options.get("password") {
            return Some(password.into());
        }

        let file = self.file("passfile", ".pgpass")?;
        let port = host.port.to_string();
        let lookup = |name| passfile::lookup(&file, [name, &port, &self.name, &self.user]);
        match lookup(&host.name) {
            // The lines for `localhost` also apply to a Unix socket.
            None if host.name.starts_with('/') => lookup("localhost"),
            password => password,
        }
    }

    fn tls_options(&self, mode: TlsMode) -> Result<ClientOptions, Error> {
        let mut tls = ClientOptions::default();
        if mode != TlsMode::Disable {
            tls.ca_file = self.file("sslrootcert", ".postgresql/root.crt");
            tls.cert_file = self.file("sslcert", ".postgresql/postgresql.crt");
            let key_file = self.file("sslkey", ".postgresql/postgresql.key");
            if tls.cert_file.is_some() {
                tls.key_file = key_file;
            }
        }

        // Anybody can get a certificate from a public issuer, so with the system's roots the name
        // always counts.
        let uses_system_roots = tls
            .ca_file
            .take_if(|file| file.as_os_str() == "system")
            .is_some();
        tls.verification = match (mode, &tls.ca_file) {
            _ if uses_system_roots => Verification::Full,
            (TlsMode::VerifyFull, _) | (TlsMode::VerifyCa, None) => Verification::Full,
            (_, Some(_)) => Verification::Issuer,
            (_, None) => Verification::None,
        };

        if mode != TlsMode::Disable {
            tls.crl_files = self.revocation_lists(tls.verification != Verification::None)?;
        }
        Ok(tls)
    }

    /// Returns the files of the certificate revocation lists. Configuring one is an error unless
    /// the connection `verifies` the server's certificate.
    fn revocation_lists(&self, verifies: bool) -> Result<Vec<PathBuf>, Error> {
        let refuse =
            |option, why| ErrorKind::Config.error(format!("{} {why}", self.options.name(option)));

        if !verifies {
            let given = ["sslcrl", "sslcrldir"]
                .into_iter()
                .find(|option| self.options.get(option).is_some());
            let why = "needs a verified certificate; set sslrootcert or sslmode=verify-full";
            return match given {
                Some(option) => Err(refuse(option, why.into())),
                None => Ok(Vec::new()),
            };
        }

        let Some(directory) = self.path("sslcrldir") else {
            return Ok(Vec::from_iter(self.file("sslcrl", ".postgresql/root.crl")));
        };

        // `openssl rehash` names the lists HASH.r0, HASH.r1 and so on.
        let is_list = |path: &PathBuf| {
            path.extension()
                .and_then(|extension| extension.to_str()?.strip_prefix('r')?.parse::<u32>().ok())
                .is_some()
        };
        let entries = directory
            .read_dir()
            .map_err(|error| refuse("sslcrldir", format!("cannot be read: {error}")))?;
        let files = Vec::from_iter(
            entries
                .flatten()
                .map(|entry| entry.path())
                .filter(is_list)
                .chain(self.path("sslcrl")),
        );
        if files.is_empty() {
            return Err(refuse(
                "sslcrldir",
                "has no revocation list; run `openssl rehash` on it".into(),
            ));
        }
        Ok(files)
    }

    /// Returns the path that an option names, with a leading `~/` expanded.
    fn path(&self, option: &str) -> Option<PathBuf> {
        let path = self.options.get(option)?;
        path.strip_prefix("~/")
            .and_then(in_home)
            .or(Some(path.into()))
    }

    /// Returns the file that an option names, or else the default in the home directory if that
    /// exists.
    fn file(&self, option: &str, default: &str) -> Option<PathBuf> {
        self.path(option)
            .or_else(|| in_home(default).filter(|path| path.exists()))
    }
}

fn in_home(path: &str) -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(path))
}

/// Combines the failures at all servers, each given with its address, into one error.
fn connect_error(
    settings: &Settings,
    failures: &[(String, Error)],
    has_connected_before: bool,
) -> Error {
    // Settings that have worked before are not at fault, and a running broker must outlast the
    // problem.
    let is_mistake =
        !has_connected_before && failures.iter().any(|(_, error)| !error.is_transient());
    let kind = if is_mistake {
        ErrorKind::Config
    } else {
        ErrorKind::Unavailable
    };

    let reasons = match failures {
        [(_, error)] => error.text.clone(),
        all => {
            Vec::from_iter(all.iter().map(|(place, error)| format!("{place}: {error}"))).join("; ")
        }
    };
    kind.error(format!("cannot connect to {settings}: {reasons}"))
}

/// Separates wrong settings from an absent server, and adds the remedy.
fn login_error(error: tokio_postgres::Error) -> Error {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    let is_tls = cause.is_some_and(|cause| cause.is::<packhorse_tls::rustls::Error>());
    let error = Error::from(error);

    // The driver's errors have no public kind, and PgBouncer reports every refusal with the same
    // SQLSTATE.
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| error.text.contains(phrase));

    // A server without disk space reports this as an internal error.
    if mentions(&["could not write init file"]) {
        return ErrorKind::Full.error(format!("{error}; the database's disk may be full"));
    }

    let remedy = if is_tls {
        "check sslmode, sslrootcert and sslcrl"
    } else if mentions(&["does not support TLS"]) {
        "enable ssl on the server, or on a trusted network add ?sslmode=disable to the URL"
    } else if mentions(&["password", "authentication failed"]) {
        "check the user and the password in the URL, PGPASSWORD or the password file"
    } else if !error.is_transient() || mentions(&["no such database", "no such user"]) {
        "check the URL, and that the role and the database exist"
    } else {
        return error;
    };
    ErrorKind::Config.error(format!("{error}; {remedy}"))
}
