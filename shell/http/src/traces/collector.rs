//! The address of an OpenTelemetry collector, and one request to it.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use bytes::Bytes;
use packhorse_tls::{ClientOptions, server_name};
use percent_encoding::percent_decode_str;
use std::time::Duration;
use tokio::sync::oneshot;
use ureq::Agent;

const TIMEOUT: Duration = Duration::from_secs(10);
const TRACES_PATH: &str = "/v1/traces";
const URL_RULE: &str =
    "must be a URL such as http://localhost:4318, without a query or credentials";

type Error = Box<dyn std::error::Error + Send + Sync>;

/// An OTLP/HTTP endpoint.
pub struct TraceCollector {
    url: String,
    headers: HeaderMap,
    agent: Agent,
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
        let host = authority.host();
        let port = if authority.as_str() == host {
            default_port
        } else {
            authority.port_u16().ok_or(URL_RULE)?
        };
        let base_path = uri
            .path()
            .trim_end_matches('/')
            .trim_end_matches(TRACES_PATH);

        // Without idle connections, no request fails on one that the collector has closed.
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .max_idle_connections(0)
            .http_status_as_error(false)
            .timeout_global(Some(TIMEOUT))
            .build();
        let (scheme, agent) = if encrypted {
            let tls = tls.load().map_err(|error| error.to_string())?;
            let name = server_name(host).map_err(|_| URL_RULE)?;
            ("https", packhorse_https::agent(config, tls, name))
        } else {
            ("http", config.new_agent())
        };

        Ok(TraceCollector {
            url: format!("{scheme}://{host}:{port}{base_path}{TRACES_PATH}"),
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
            agent,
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

    /// Sends the request on a thread of its own: the client blocks, and a stop waits for tokio's workers.
    pub(super) async fn post(&self, body: Bytes) -> Result<StatusCode, Error> {
        let mut request = Request::post(&self.url).body(Vec::from(body))?;
        request.headers_mut().clone_from(&self.headers);

        let agent = self.agent.clone();
        let (sender, status) = oneshot::channel();
        let send = move || drop(sender.send(agent.run(request).map(|response| response.status())));
        std::thread::Builder::new()
            .name("traces".into())
            .spawn(send)?;
        Ok(status.await??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_spellings_of_an_endpoint_are_accepted() {
        let parse = |url| TraceCollector::new(url, &ClientOptions::default());
        for (url, expected) in [
            ("otel", "http://otel:4318/v1/traces"),
            ("HTTP://otel/otlp/", "http://otel:80/otlp/v1/traces"),
            ("http://[::1]:9/v1/traces", "http://[::1]:9/v1/traces"),
        ] {
            assert_eq!(parse(url).unwrap().url, expected);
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
