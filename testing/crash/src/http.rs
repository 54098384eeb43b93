//! Requests to the management API, one connection each.

use serde_json::Value;
use std::fmt::Display;
use std::time::Duration;
use ureq::Agent;
use ureq::http::Request;

/// Returns the status and the body of the response. A body that is not JSON becomes `Null`. `to` is an address, which
/// may follow `NAME:PASSWORD@`.
pub(crate) fn request(
    to: impl Display,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, Value), String> {
    let exchange = || -> Result<_, ureq::Error> {
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false);
        let agent = config
            .timeout_global(Some(Duration::from_secs(60)))
            .build()
            .new_agent();
        let kind = if body.starts_with('{') {
            "application/json"
        } else {
            "text/plain"
        };

        let request = Request::builder()
            .method(method)
            .uri(format!("http://{to}{path}"))
            .header("content-type", kind);
        let mut response = if body.is_empty() {
            agent.run(request.body(())?)
        } else {
            agent.run(request.body(body)?)
        }?;
        Ok((
            response.status().as_u16(),
            serde_json::from_slice(&response.body_mut().read_to_vec()?).unwrap_or_default(),
        ))
    };
    exchange().map_err(|error| format!("{method} {path}: {error}"))
}
