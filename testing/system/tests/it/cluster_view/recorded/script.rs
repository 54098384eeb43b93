//! Reads the requests, and sends them to the nodes.

use super::masks;
use crate::common::Broker;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_test_support::{ReservedPort, Wait, pause};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How long the reads of one test may wait in total for answers that never come.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// One line of `requests.txt`.
pub(super) struct Request {
    pub(super) line: String,
    node: String,
    pub(super) method: String,
    /// With the query.
    pub(super) path: String,
    body: String,
}

impl Request {
    fn parse(line: &str) -> Request {
        let mut words = line.splitn(4, ' ');
        let mut next = || words.next().unwrap_or_default().to_owned();
        Request {
            line: line.into(),
            node: next(),
            method: next(),
            path: next(),
            body: next(),
        }
    }
}

pub(super) fn requests() -> Vec<Request> {
    let text = std::fs::read_to_string(super::recording::path("requests")).unwrap();
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(Request::parse)
        .collect()
}

/// Sends requests, and fills in their placeholders.
pub(super) struct Player<'a> {
    nodes: &'a [Broker; 3],
    agent: ureq::Agent,
    closed_port: ReservedPort,
    /// The real name of the queue that the requests call `orders`.
    pub(super) orders: String,
    /// The header `Authorization`, once the cluster has a user.
    login: Option<String>,
    /// The bodies of the answers so far, without masks.
    bodies: Vec<Value>,
    remaining_timeout: Duration,
}

impl Player<'_> {
    pub(super) fn new(nodes: &[Broker; 3]) -> Player<'_> {
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .max_idle_connections(0)
            .http_status_as_error(false);

        Player {
            nodes,
            agent: config.build().new_agent(),
            closed_port: ReservedPort::any(),
            orders: "orders".into(),
            login: None,
            bodies: Vec::new(),
            remaining_timeout: MISMATCH_TIMEOUT,
        }
    }

    /// Sends a request that must succeed.
    pub(super) fn require(&self, line: &str) {
        let answer = self.send(&Request::parse(line));
        let status = answer["status"].as_u64().unwrap();
        assert!(status < 300, "{line}: {answer}");
    }

    /// Sends a request, and returns the masked answer.
    pub(super) fn answer(&mut self, request: &Request, expected: Option<&Value>) -> Value {
        let answer = match (request.method.as_str(), expected) {
            ("GET", Some(expected)) => self.read_until_equal(request, expected),
            ("GET", None) => self.read_until_stable(request),
            _ => self.send(request),
        };

        if request.path == "/users/root" {
            let body: Value = serde_json::from_str(&request.body).unwrap();
            let credentials = format!("root:{}", body["password"].as_str().unwrap());
            self.login = Some(format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        }
        self.bodies.push(answer["body"].clone());
        self.mask(&answer)
    }

    /// Statistics can lag behind a change, and a busy node can miss its time limit, so a read is
    /// repeated. Returns the last answer if the expected one does not come.
    fn read_until_equal(&mut self, request: &Request, expected: &Value) -> Value {
        let started = Instant::now();
        let mut answer = Value::Null;
        let has_matched = Wait::up_to(self.remaining_timeout).until(|| {
            answer = self.send(request);
            self.mask(&answer) == *expected
        });

        if !has_matched {
            self.remaining_timeout = self.remaining_timeout.saturating_sub(started.elapsed());
        }
        answer
    }

    /// Repeats a read whose answer is not recorded yet, until two answers agree.
    fn read_until_stable(&self, request: &Request) -> Value {
        let mut previous = self.send(request);
        let stable = Wait::up_to(MISMATCH_TIMEOUT).until_some(|| {
            pause(Duration::from_millis(100));
            let answer = self.send(request);
            let is_stable = self.mask(&answer) == self.mask(&previous);
            previous = answer.clone();
            is_stable.then_some(answer)
        });
        stable.unwrap_or_else(|| panic!("{} keeps changing: {previous}", request.line))
    }

    fn mask(&self, answer: &Value) -> Value {
        let text = answer.to_string().replace(&self.orders, "orders");
        let mut answer = serde_json::from_str(&text).unwrap();
        masks::apply(&mut answer);
        answer
    }

    /// Returns the status, the body and the headers that matter.
    fn send(&self, request: &Request) -> Value {
        let index = usize::from(request.node.as_bytes()[0] - b'a');
        let prefix = if request.path == "/metrics" {
            ""
        } else {
            "/api/v1"
        };
        let orders = utf8_percent_encode(&self.orders, NON_ALPHANUMERIC).to_string();
        let path = self.fill(&request.path).replace("orders", &orders);

        let mut builder = ureq::http::Request::builder()
            .method(request.method.as_str())
            .uri(format!("{}{prefix}{path}", self.nodes[index].url()))
            .header("Content-Type", "application/json");
        if let Some(login) = &self.login {
            builder = builder.header("Authorization", login);
        }

        let outgoing = builder.body(self.fill(&request.body)).unwrap();
        let mut response = self.agent.run(outgoing).expect(&request.line);
        let bytes = response.body_mut().with_config().read_to_vec().unwrap();
        let header = |name| Some(response.headers().get(name)?.to_str().unwrap());

        let status = response.status();
        let content_type = header("Content-Type").unwrap_or_default();
        let mut answer = json!({ "status": status.as_u16(), "body": decode(content_type, &bytes) });

        let usual_type = if status.is_success() {
            "application/json"
        } else {
            "application/problem+json"
        };
        if content_type != usual_type {
            answer["Content-Type"] = content_type.into();
        }
        if let Some(nodes) = header("Packhorse-Nodes-Behind") {
            answer["Packhorse-Nodes-Behind"] = nodes.into();
        }
        answer
    }

    /// Replaces each `<placeholder>`.
    fn fill(&self, text: &str) -> String {
        let Some((before, rest)) = text.split_once('<') else {
            return text.into();
        };
        let (placeholder, after) = rest.split_once('>').unwrap();

        let value = if placeholder == "closed" {
            self.closed_port.address().to_string()
        } else {
            let mut newest_first = self.bodies.iter().rev();
            let found = newest_first.find_map(|body| body.pointer(placeholder)?.as_str());
            found.unwrap_or("0").into()
        };
        format!("{before}{value}{}", self.fill(after))
    }
}

fn decode(content_type: &str, bytes: &[u8]) -> Value {
    let text = String::from_utf8_lossy(bytes);
    match content_type {
        "application/json" | "application/problem+json" => serde_json::from_str(&text).unwrap(),
        "application/x-ndjson" => text
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap())
            .collect(),
        "application/octet-stream" => json!({ "is_empty": bytes.is_empty() }),
        _ => cluster_series(&text),
    }
}

/// Returns the metrics that come from all nodes. Of those for queues, it keeps the ones of `orders`.
fn cluster_series(metrics: &str) -> Value {
    let mut series = json!({});
    for line in metrics.lines() {
        if let Some(line) = line.strip_prefix("packhorse_cluster_")
            && (line.starts_with("node_") || line.contains(r#"{queue="orders""#))
        {
            let (name, rest) = line.split_once('{').unwrap();
            let (labels, value) = rest.split_once("} ").unwrap();
            series[name][labels.replace('"', "")] = serde_json::from_str(value).unwrap();
        }
    }
    series
}
