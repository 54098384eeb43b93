//! The server's configuration, which can be replaced while listeners use it.

use crate::{Error, pem, provider};
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// The PEM files of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerOptions {
    /// The certificate and any intermediate certificates.
    pub cert_file: PathBuf,
    /// The private key, unless it is in `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The issuers of client certificates. Without this, clients are not asked for one.
    pub client_ca_file: Option<PathBuf>,
    /// Whether a client without a certificate is refused. Needs `client_ca_file`.
    pub require_client_cert: bool,
}

impl ServerOptions {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(&self) -> Result<ServerTls, Error> {
        let identity = pem::identity(&self.cert_file, self.key_file.as_deref())?;

        // rustls chooses P-384 whenever both sides support it, in any order. Clients send an X25519
        // share, so that would cost each of them a second round trip and the slowest key exchange.
        let mut provider = Arc::unwrap_or_clone(provider());
        provider
            .kx_groups
            .retain(|group| group.name() != rustls::NamedGroup::secp384r1);

        let config = ServerConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_client_cert_verifier(self.client_verifier()?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key)));

        Ok(ServerTls {
            config: Arc::new(config),
            valid_from: system_time(identity.certificate.not_before()),
            expires: system_time(identity.certificate.not_after()),
        })
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let path = match &self.client_ca_file {
            Some(path) => path,
            None if self.require_client_cert => {
                return Err(Error("client certificates need a CA file".into()));
            }
            None => return Ok(WebPkiClientVerifier::no_client_auth()),
        };

        let roots = pem::roots(path)?;
        let mut builder =
            WebPkiClientVerifier::builder_with_provider(roots.store.into(), provider());
        if !self.require_client_cert {
            builder = builder.allow_unauthenticated();
        }
        builder.build().map_err(|error| Error::file(path, error))
    }
}

fn system_time(time: UnixTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs())
}

/// A loaded server configuration.
#[derive(Clone)]
pub struct ServerTls {
    /// The configuration for new connections.
    pub config: Arc<ServerConfig>,
    /// When the certificate becomes valid.
    pub valid_from: SystemTime,
    /// When the certificate expires.
    pub expires: SystemTime,
}

/// The configuration that listeners share. Established connections are unaffected when it is
/// replaced.
#[derive(Clone)]
pub struct SharedServerTls(Arc<Mutex<ServerTls>>);

impl SharedServerTls {
    /// Starts with `tls`.
    pub fn new(tls: ServerTls) -> SharedServerTls {
        SharedServerTls(Arc::new(Mutex::new(tls)))
    }

    /// Returns the current configuration.
    pub fn current(&self) -> ServerTls {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Replaces the configuration in all clones.
    pub fn replace(&self, tls: ServerTls) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = tls;
    }
}
