//! The address of an OpenTelemetry collector, and one request to it.

use crate::server::Stream;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use packhorse_tls::{ClientOptions, server_name};
use percent_encoding::percent_decode_str;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const TIMEOUT: Duration = Duration::from_secs(10);
const TRACES_PATH: &str = "/v1/traces";
const URL_RULE: &str =
    "must be a URL such as http://localhost:4318, without a query or credentials";

type Error = Box<dyn std::error::Error + Send + Sync>;

/// An OTLP/HTTP endpoint.
pub struct TraceCollector {
    host: String,
    port: u16,
    path: String,
    headers: HeaderMap,
    tls: Option<TlsConnector>,
}

impl TraceCollector {
    /// Takes a base URL, or one that ends in `/v1/traces`. `tls` is read only for `https://`.
    ///
    /// # Errors
    /// The URL or a TLS file is invalid. The text does not repeat the URL, which may hold a secret.
    pub fn new(url: &str, tls: &ClientOptions) -> Result<TraceCollector, String> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("", url.trim()));
        let (encrypted, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "" => (false, 4318),
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return Err(URL_RULE.into()),
        };

        if rest.contains(['@', '?']) {
            return Err(URL_RULE.into());
        }

        let uri: Uri = format!("http://{rest}").parse().map_err(|_| URL_RULE)?;
        let authority = uri
            .authority()
            .filter(|authority| !authority.host().is_empty())
            .ok_or(URL_RULE)?;
        let has_port = authority.as_str() != authority.host();
        Ok(TraceCollector {
            host: authority.host().trim_matches(['[', ']']).into(),
            port: if has_port {
                authority.port_u16().ok_or(URL_RULE)?
            } else {
                default_port
            },
            path: format!(
                "{}{TRACES_PATH}",
                uri.path()
                    .trim_end_matches('/')
                    .trim_end_matches(TRACES_PATH)
            ),
            headers: HeaderMap::from_iter([
                (
                    header::HOST,
                    authority.as_str().parse().map_err(|_| URL_RULE)?,
                ),
                (
                    header::CONTENT_TYPE,
                    HeaderValue::from_static("application/json"),
                ),
            ]),
            tls: if encrypted {
                Some(tls.load().map_err(|error| error.to_string())?.into())
            } else {
                None
            },
        })
    }

    /// Adds headers in the notation of `OTEL_EXPORTER_OTLP_HEADERS`. Returns `None` if one is
    /// invalid.
    pub fn with_headers(mut self, list: &str) -> Option<TraceCollector> {
        for pair in list.split(',').filter(|pair| !pair.trim().is_empty()) {
            let (name, value) = pair.split_once('=')?;
            let value =
                HeaderValue::try_from(Vec::from_iter(percent_decode_str(value.trim()))).ok()?;
            self.headers
                .insert(HeaderName::try_from(name.trim()).ok()?, value);
        }
        Some(self)
    }

    pub(super) async fn post(&self, body: Bytes) -> Result<StatusCode, Error> {
        tokio::time::timeout(TIMEOUT, self.exchange(body)).await?
    }

    async fn exchange(&self, body: Bytes) -> Result<StatusCode, Error> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => Box::new(tls.connect(server_name(&self.host)?, stream).await?),
            None => Box::new(stream),
        };

        let mut request = Request::post(&self.path).body(Full::new(body))?;
        request.headers_mut().clone_from(&self.headers);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;

        // Dropping the sender ends the connection, whose errors also fail the request.
        let status = async move {
            sender
                .send_request(request)
                .await
                .map(|response| response.status())
        };
        let (status, _) = tokio::join!(status, connection);
        Ok(status?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_spellings_of_an_endpoint_are_accepted() {
        let parse = |url| TraceCollector::new(url, &ClientOptions::default());
        for (url, expected) in [
            ("otel", "otel 4318 /v1/traces"),
            ("HTTP://otel/otlp/", "otel 80 /otlp/v1/traces"),
            ("http://[::1]:9/v1/traces", "::1 9 /v1/traces"),
        ] {
            let TraceCollector {
                host, port, path, ..
            } = parse(url).unwrap();
            assert_eq!(format!("{host} {port} {path}"), expected);
        }

        for url in [
            "grpc://otel",
            "http://",
            "otel:99999",
            "http://user:secret@otel",
            "a b",
        ] {
            assert_eq!(parse(url).err().as_deref(), Some(URL_RULE), "{url}");
        }
    }
}
