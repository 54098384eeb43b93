//! Opens the byte stream to a broker: TCP or the application's dialer, and TLS on top.

use crate::url::Endpoint;
use crate::{ConnectOptions, Error, ErrorKind, Result};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Io for T {}

pub(crate) type Stream = Pin<Box<dyn Io>>;
pub(crate) type Dialer = Arc<
    dyn Fn(String, u16) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>> + Send + Sync,
>;

#[derive(Clone, Default)]
pub(crate) struct Tls {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    #[cfg(feature = "tls")]
    config: Option<Arc<crate::rustls::ClientConfig>>,
}

/// TLS settings, which apply to `amqps://` brokers. Files are in PEM format, and are read again for
/// each reconnect.
impl ConnectOptions {
    /// Trusts the issuers or the server certificate in this file, instead of the system's roots.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.ca_file = Some(path.into());
        self
    }

    /// Presents this client certificate. Without a user and password, it is also the login (SASL
    /// EXTERNAL).
    pub fn cert_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.cert_file = Some(path.into());
        self
    }

    /// Sets the client certificate's private key, unless that is in the certificate's file.
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.key_file = Some(path.into());
        self
    }

    /// Uses this configuration instead of files.
    #[cfg(feature = "tls")]
    pub fn tls_config(mut self, config: impl Into<Arc<crate::rustls::ClientConfig>>) -> Self {
        self.tls.config = Some(config.into());
        self
    }
}

impl Tls {
    pub(crate) fn has_certificate(&self) -> bool {
        #[cfg(feature = "tls")]
        if let Some(config) = &self.config {
            return config.client_auth_cert_resolver.has_certs();
        }
        self.cert_file.is_some()
    }

    #[cfg(feature = "tls")]
    async fn secure(
        &self,
        host: &str,
        stream: impl Future<Output = Result<Stream>>,
    ) -> Result<Stream> {
        let unusable = |error: packhorse_tls::Error| Error::new(ErrorKind::Tls, error.to_string());
        let Tls {
            ca_file,
            cert_file,
            key_file,
            config,
        } = self.clone();
        let files = packhorse_tls::ClientOptions {
            ca_file,
            cert_file,
            key_file,
            ..packhorse_tls::ClientOptions::default()
        };
        let config = match config {
            Some(config) => config,
            None => files.load().map_err(unusable)?,
        };

        let connector = tokio_rustls::TlsConnector::from(config);
        let name = packhorse_tls::server_name(host).map_err(unusable)?;
        let secured = connector.connect(name, stream.await?).await;
        Ok(Box::pin(secured.map_err(io_error)?))
    }

    #[cfg(not(feature = "tls"))]
    async fn secure(&self, _: &str, _: impl Future<Output = Result<Stream>>) -> Result<Stream> {
        Err(Error::new(
            ErrorKind::Tls,
            "amqps:// needs the feature `tls` of packhorse-client",
        ))
    }
}

pub(crate) async fn dial(options: &ConnectOptions, endpoint: &Endpoint) -> Result<Stream> {
    let stream = async {
        match &options.dialer {
            Some(dial) => dial(endpoint.host.clone(), endpoint.port)
                .await
                .map_err(io_error),
            None => tcp(endpoint).await.map_err(io_error),
        }
    };
    if endpoint.uses_tls {
        options.tls.secure(&endpoint.host, stream).await
    } else {
        stream.await
    }
}

async fn tcp(endpoint: &Endpoint) -> io::Result<Stream> {
    let stream = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
    // While nothing listens on a local port, the kernel may pick it as the source port and connect
    // it to itself.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(Box::pin(stream))
}

pub(crate) fn io_error(error: io::Error) -> Error {
    #[cfg(feature = "tls")]
    if error
        .get_ref()
        .is_some_and(|inner| inner.is::<crate::rustls::Error>())
    {
        return Error::new(ErrorKind::Tls, packhorse_tls::explain(&error));
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::new(
            ErrorKind::ConnectionLost,
            "the broker closed the connection",
        ),
        _ => Error::new(ErrorKind::ConnectionLost, error.to_string()),
    }
}
