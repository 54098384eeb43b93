//! The client of the management API.

use crate::client::credentials::ADVICE;
use crate::client::endpoint::Endpoint;
use crate::client::offline::{offline_request, users_database, users_file, warn_if_unused};
use crate::client::options::Online;
use crate::client::scope::Scope;
use crate::client::tls;
use crate::output::{self, escape, nodes};
use crate::{CommandResult, End};
use packhorse_api::nodes::{CLUSTER, NODES_BEHIND_HEADER, WARNINGS, items};
use packhorse_api::problem::Problem;
use packhorse_api::{Response, to_json};
use packhorse_runtime::UsersFile;
use percent_encoding::percent_decode;
use serde::Serialize;
use serde_json::Value;
use std::io::Read;
use std::time::Duration;
pub(crate) use ureq::http::Method;
use ureq::http::{self, Request, header};
use ureq::{Agent, Body};

/// Time limit of a request. The broker's own limit is shorter.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A successful response.
pub(crate) struct Answer<T> {
    pub(crate) status: u16,
    /// The body as it came, with any fields that this version does not know.
    pub(crate) json: Value,
    pub(crate) body: T,
}

/// A successful response that is not yet decoded.
pub(crate) type Reply = Answer<()>;

impl Reply {
    /// Puts the cluster's statistics and lists in place of the node's.
    pub(crate) fn widened(mut self) -> Reply {
        packhorse_api::nodes::widen(&mut self.json);
        self
    }

    pub(crate) fn decode<T: Response>(self) -> Result<Answer<T>, End> {
        let body = T::from_json(&self.json).map_err(unexpected)?;
        Ok(Answer {
            status: self.status,
            json: self.json,
            body,
        })
    }
}

fn unexpected(error: serde_json::Error) -> End {
    End::Unreachable(format!(
        "the response cannot be read: {error}; --url must name the HTTP port of a broker"
    ))
}

pub(crate) fn body(arguments: &impl Serialize) -> String {
    to_json(arguments).to_string()
}

pub(crate) fn get<T: Response>(
    online: &Online,
    path: &str,
    show: impl FnOnce(Answer<T>),
) -> CommandResult {
    request(online, Method::GET, path, "", show)
}

/// Sends a request. With `--json` it prints the response body; otherwise it passes a successful
/// response to `show`.
pub(crate) fn request<T: Response>(
    online: &Online,
    method: Method,
    path: &str,
    body: &str,
    show: impl FnOnce(Answer<T>),
) -> CommandResult {
    if let Some(reply) = fetch(online, &method, path, body)? {
        show(reply.decode()?);
    }
    Ok(())
}

/// Like [`request`], for a change that says on which nodes it was made.
pub(crate) fn change<T: Response>(
    online: &Online,
    method: Method,
    path: &str,
    body: &str,
    show: impl FnOnce(Answer<T>),
) -> CommandResult {
    let Some(reply) = fetch(online, &method, path, body)? else {
        return Ok(());
    };

    let json = reply.json.clone();
    show(reply.widened().decode()?);
    nodes::print_affected_nodes(&json, &online.scope);
    Ok(())
}

/// Sends a request. With `--json` it prints the response body and returns none.
pub(crate) fn fetch(
    online: &Online,
    method: &Method,
    path: &str,
    body: &str,
) -> Result<Option<Reply>, End> {
    let (status, bytes) = match (&online.data, &online.store) {
        (Some(dir), _) => {
            let is_new = !UsersFile::new(dir).dir().exists();
            let response = offline_request(users_file(dir, path)?, method, path, body)?;
            warn_if_unused(&UsersFile::new(dir), is_new);
            response
        }
        (_, Some(url)) => offline_request(users_database(url)?, method, path, body)?,
        _ => exchange(online, method, path, body, TIMEOUT)?,
    };

    if online.json {
        output::write(&bytes);
    }
    let reply = parse(status, &bytes)?;
    Ok(if online.json { None } else { Some(reply) })
}

/// Reads a resource that a command can do without. Prints nothing, and returns `None` on a failure.
pub(crate) fn probe<T: Response>(online: &Online, path: &str) -> Option<T> {
    let (status, bytes) = exchange(online, &Method::GET, path, "", TIMEOUT).ok()?;
    let answer = parse(status, &bytes).ok()?.decode().ok()?;
    Some(answer.body)
}

/// Sends a request that is one step of a command. With `--json` it prints only a failure.
pub(crate) fn call(online: &Online, method: Method, path: &str, body: &str) -> Result<Reply, End> {
    let (status, bytes) = exchange(online, &method, path, body, TIMEOUT)?;
    let reply = parse(status, &bytes);
    if reply.is_err() && online.json {
        output::write(&bytes);
    }
    reply
}

/// Like [`call`], but a change that only some nodes have made counts as a response. The caller must
/// report it, and fail.
pub(crate) fn call_nodes(
    online: &Online,
    method: Method,
    path: &str,
    body: &str,
) -> Result<Reply, End> {
    let (status, bytes) = transmit(online, &method, path, body, TIMEOUT)?;
    if let Some(json) = incomplete_change(status, &bytes) {
        return Ok(Reply {
            status,
            json,
            body: (),
        });
    }

    let reply = parse(status, &bytes);
    if reply.is_err() && online.json {
        output::write(&bytes);
    }
    reply
}

/// Returns the body of a response that reports a change on only some of the nodes.
fn incomplete_change(status: u16, bytes: &[u8]) -> Option<Value> {
    if status < 400 {
        return None;
    }

    let json: Value = serde_json::from_slice(bytes).ok()?;
    (json["code"] == "cluster-incomplete" && json[CLUSTER].is_object()).then_some(json)
}

/// Gets something for a hint, which a command can do without. Covers all nodes and prints nothing.
pub(crate) fn try_get<T: Response>(online: &Online, path: &str) -> Option<T> {
    Some(try_get_answer(online, path)?.body)
}

/// Like [`try_get`], with what the response says about each node.
pub(crate) fn try_get_answer<T: Response>(online: &Online, path: &str) -> Option<Answer<T>> {
    let reply = call(&without_flags(online), Method::GET, path, "").ok()?;
    reply.widened().decode().ok()
}

/// Returns the options for a request that prints nothing and covers all nodes.
fn without_flags(online: &Online) -> Online {
    Online {
        json: false,
        scope: Scope::default(),
        ..online.clone()
    }
}

/// Returns the body of a response that may have any size and take any time.
pub(crate) fn download(
    online: &Online,
    method: &Method,
    path: &str,
) -> Result<impl Read + use<>, End> {
    let (head, mut body) = send(online, method, path, "", None, Ok)?.into_parts();
    if !head.status.is_success() {
        // For this status, parsing returns the broker's error.
        parse(
            head.status.as_u16(),
            &body.read_to_vec().unwrap_or_default(),
        )?;
    }
    Ok(body.into_reader())
}

fn parse(status: u16, bytes: &[u8]) -> Result<Reply, End> {
    let json: Value = serde_json::from_slice(bytes).unwrap_or_default();
    if !(200..300).contains(&status) {
        return Err(End::Refused(match Problem::from_json(&json) {
            Ok(problem) if problem.code == "login-required" => {
                format!("the broker requires a login; {ADVICE}, or set PACKHORSE_TOKEN")
            }
            Ok(problem) => problem.detail,
            Err(_) => format!("HTTP status {status}"),
        }));
    }

    if !json.is_object() {
        return Err(End::Unreachable(
            "the response is not JSON; --url must name the HTTP port of a broker".into(),
        ));
    }

    Ok(Reply {
        status,
        json,
        body: (),
    })
}

/// Returns the status and the body of the response to one request.
pub(crate) fn exchange(
    online: &Online,
    method: &Method,
    path: &str,
    body: &str,
    timeout: Duration,
) -> Result<(u16, Vec<u8>), End> {
    let (status, bytes) = transmit(online, method, path, body, timeout)?;

    // A change that has missed a node has still been made on the others.
    if !online.json
        && let Some(json) = incomplete_change(status, &bytes)
    {
        nodes::print_node_results(&json);
    }
    Ok((status, bytes))
}

/// Like [`exchange`], but prints only warnings.
fn transmit(
    online: &Online,
    method: &Method,
    path: &str,
    body: &str,
    timeout: Duration,
) -> Result<(u16, Vec<u8>), End> {
    let read = |response: http::Response<Body>| {
        warn_of_nodes_behind(&response);
        let status = response.status().as_u16();
        let bytes = response.into_body().into_with_config().read_to_vec()?;
        Ok((status, bytes))
    };
    let path = online.scope.apply(path);
    let (status, bytes) = send(online, method, &path, body, Some(timeout), read)?;

    if method == Method::DELETE {
        warn_of_unchecked_nodes(&bytes);
    }
    Ok((status, bytes))
}

fn warn_of_unchecked_nodes(body: &[u8]) {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    for warning in items(&answer[CLUSTER][WARNINGS])
        .iter()
        .filter_map(Value::as_str)
    {
        errln!("packhorse: {}", escape(warning));
    }
}

fn warn_of_nodes_behind(response: &http::Response<Body>) {
    let Some(names) = response.headers().get(NODES_BEHIND_HEADER) else {
        return;
    };

    for name in names.as_bytes().split(|byte| *byte == b',') {
        errln!(
            "packhorse: node {} is down or cut off, and applies the change when it has caught up",
            escape(&percent_decode(name).decode_utf8_lossy())
        );
    }
}

fn agent(online: &Online, endpoint: &Endpoint, timeout: Option<Duration>) -> Result<Agent, End> {
    // The API is on loopback or an internal network, which a proxy from the environment cannot
    // reach.
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_global(timeout)
        .timeout_connect(Some(TIMEOUT))
        .build();

    Ok(match online.tls.load(endpoint)? {
        Some(tls) => tls.agent(config),
        None => config.new_agent(),
    })
}

/// Sends a request with the login, and passes the response to `read`.
fn send<T>(
    online: &Online,
    method: &Method,
    path: &str,
    body: &str,
    timeout: Option<Duration>,
    read: impl FnOnce(http::Response<Body>) -> Result<T, ureq::Error>,
) -> Result<T, End> {
    let endpoint = Endpoint::http(&online.url)?;
    let scheme = if endpoint.tls { "https" } else { "http" };
    let base = format!("{scheme}://{endpoint}");
    let agent = agent(online, &endpoint, timeout)?;

    let unreachable = |error: ureq::Error| match error {
        ureq::Error::Protocol(_) if base.starts_with("http:") => End::Unreachable(format!(
            "no broker at {base}: the response is not HTTP; check the port in --url, or use https://"
        )),
        error if endpoint.port == 443 => tls::unreachable(
            &base,
            "--url (the broker's usual HTTPS port is 8671)",
            &error.into_io(),
        ),
        error => tls::unreachable(&base, "--url", &error.into_io()),
    };

    let send = |authorization: Option<&str>, method: &Method, path: &str, body: &str| {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{base}{path}"))
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(value) = authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request
            .body(body)
            .map_err(|error| End::Usage(format!("cannot build the request: {error}")))?;

        if body.is_empty() {
            agent.run(request.map(|_| ()))
        } else {
            agent.run(request)
        }
        .map_err(unreachable)
    };

    // Secrets cross a network unencrypted only if the broker asks for them, which takes
    // auth.allow_plaintext.
    if !endpoint.tls && !endpoint.is_loopback() {
        let probe = send(None, &Method::GET, "/api/v1/status", "")?;
        if probe.status() == 401 && !probe.headers().contains_key(header::WWW_AUTHENTICATE) {
            return read(probe).map_err(unreachable);
        }
    }

    let authorization = online.login.authorization(&endpoint);
    let response = send(authorization.as_deref(), method, path, body)?;
    read(response).map_err(unreachable)
}
