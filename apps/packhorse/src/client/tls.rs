//! The TLS flags of client commands, and TLS for the HTTP client.

use crate::End;
use crate::client::endpoint::Endpoint;
use clap::Args;
use packhorse_tls::rustls::pki_types::ServerName;
use packhorse_tls::rustls::{ClientConfig, ClientConnection};
use packhorse_tls::{ClientOptions, explain, server_name};
use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The files for `amqps://` and `https://`.
#[derive(Args, Clone)]
pub(crate) struct TlsFiles {
    /// PEM file with the CA to trust for TLS, or the broker's self-signed certificate [default: the system's roots]
    #[arg(long, value_name = "FILE", env = "PACKHORSE_CA_FILE", aliases = ["ca", "cacert", "tls-ca"])]
    pub(crate) ca_file: Option<PathBuf>,
    /// PEM file with a client certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "PACKHORSE_CERT",
        hide_env_values = true,
        alias = "tls-cert"
    )]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file with the client's private key, unless that is in the certificate file
    #[arg(
        long,
        value_name = "FILE",
        env = "PACKHORSE_KEY",
        hide_env_values = true,
        alias = "tls-key"
    )]
    pub(crate) key: Option<PathBuf>,
}

impl TlsFiles {
    /// Returns whether a file comes from a flag. A variable may be meant for other commands.
    fn has_flag(&self) -> bool {
        let is_flag = |file: &Option<PathBuf>, variable: &str| {
            file.is_some() && *file != std::env::var_os(variable).map(PathBuf::from)
        };
        is_flag(&self.ca_file, "PACKHORSE_CA_FILE") || is_flag(&self.cert, "PACKHORSE_CERT")
    }

    /// Reads the files if the endpoint uses TLS.
    pub(crate) fn load(&self, endpoint: &Endpoint) -> Result<Option<Tls>, End> {
        if !endpoint.tls && !endpoint.is_loopback() && self.has_flag() {
            let advice = "--ca-file and --cert need an amqps:// or https:// URL";
            errln!("packhorse: warning: the connection to {endpoint} is not encrypted; {advice}");
        }

        if !endpoint.tls {
            return Ok(None);
        }

        let options = ClientOptions {
            ca_file: self.ca_file.clone(),
            cert_file: self.cert.clone(),
            key_file: self.key.clone(),
            ..ClientOptions::default()
        };

        let invalid = |error: packhorse_tls::Error| End::Usage(error.to_string());
        Ok(Some(Tls {
            config: options.load().map_err(invalid)?,
            name: server_name(&endpoint.host).map_err(invalid)?,
        }))
    }
}

/// Describes a failure to reach `address`, which the user gave with `flag`.
pub(crate) fn unreachable(address: impl Display, flag: &str, error: &io::Error) -> End {
    if error
        .get_ref()
        .is_some_and(|inner| inner.is::<packhorse_tls::rustls::Error>())
    {
        handshake_failed(address, flag, explain(error))
    } else {
        no_broker(address, flag, error)
    }
}

pub(crate) fn handshake_failed(address: impl Display, flag: &str, cause: impl Display) -> End {
    End::Unreachable(format!(
        "TLS with {address} failed: {cause}; see {flag}, --ca-file and --cert"
    ))
}

pub(crate) fn no_broker(address: impl Display, flag: &str, cause: impl Display) -> End {
    End::Unreachable(format!(
        "no broker at {address}: {cause}; start one with `packhorse serve`, or give its address with {flag}"
    ))
}

/// The TLS configuration for one server.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Tls {
    pub(crate) fn connection(&self) -> io::Result<ClientConnection> {
        ClientConnection::new(Arc::clone(&self.config), self.name.clone()).map_err(io::Error::other)
    }

    /// Returns an HTTPS client.
    pub(crate) fn agent(self, config: ureq::config::Config) -> ureq::Agent {
        packhorse_https::agent(config, self.config, self.name)
    }
}
