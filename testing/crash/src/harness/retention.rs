//! Begins replays and changes of the retention for the kills to interrupt, and audits the recorded
//! outcomes at the end (I16).

use super::clock::now_ns;
use super::dead_letters;
use super::history::HistoryWriter;
use super::message::Seen;
use super::plan::Plan;
use super::process::Setup;
use crate::{Broken, client, http};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_client::Connection;
use packhorse_history::{Event, MessageId, body};
use packhorse_test_support::pause;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The address setting that outlasts every run.
pub(super) const ADDRESS: &str = "{ match = '#', retain_ms = 86400000 }";
const RETAIN_MS: u64 = 86_400_000;
/// The policy that shortens the retention of all queues.
const POLICY: &str = "policies/brief";
/// How long a shorter retention is in force before the kill, so that it could do harm.
const SHORTENED_FOR: Duration = Duration::from_millis(100);

/// A replay stalls at this depth of its target, so that the first kill finds it half done.
const STALL_DEPTH: u64 = 50;
const UNREACHED_DEPTH: u64 = 1_000_000_000;
const CREDIT: u32 = 500;
const TIMEOUT: Duration = Duration::from_secs(60);

struct Replay {
    queue: String,
    target: String,
    /// The API's path for the operation.
    operation: String,
}

/// The operator of a run with retention.
pub(super) struct Retention {
    http: SocketAddr,
    amqp: SocketAddr,
    run: u64,
    replays: Vec<Replay>,
    shortened: Option<Shortened>,
}

/// What has shortened the retention.
enum Shortened {
    Policy,
    Queue(String),
}

impl Retention {
    pub(super) fn new(setup: &Setup, run: u64) -> Retention {
        Retention {
            http: setup.http,
            amqp: setup.amqp,
            run,
            replays: Vec::new(),
            shortened: None,
        }
    }

    /// Begins a replay, and lets the previous one continue at full speed. Returns whether the new
    /// one is still running after `lead`.
    pub(super) fn begin_replay(
        &mut self,
        queue: &str,
        lead: Duration,
        writer: &mut HistoryWriter,
    ) -> Result<bool, String> {
        let target = format!("replayed-{}", self.replays.len());
        self.limit("PUT", &target, STALL_DEPTH)?;

        writer.record(&Event::Replay {
            queue,
            target: &target,
            filtered: false,
            messages: None,
        })?;

        let arguments = json!({ "to": target, "outcome": "acknowledged" });
        let started = self.call(
            "POST",
            &format!("queues/{queue}/replay?wait=0"),
            &arguments.to_string(),
        )?;
        let operation = operation_path(&started);

        self.release_last_replay()?;
        pause(lead);
        let is_running = self.get(&format!("{operation}?wait=0"))?["state"] == "running";

        self.replays.push(Replay {
            queue: queue.into(),
            target,
            operation,
        });
        Ok(is_running)
    }

    /// Shortens the retention of one queue, or that of all by a policy. A period of 0 turns it off.
    pub(super) fn shorten(
        &mut self,
        queue: Option<&str>,
        retain_ms: u64,
        writer: &mut HistoryWriter,
    ) -> Result<(), String> {
        // A waiting replay would keep its queue's messages, whatever their deadlines.
        self.release_last_replay()?;
        writer.record(&Event::Retention { retain_ms })?;

        let settings = json!({ "retain_ms": retain_ms });
        if let Some(queue) = queue {
            self.call("PATCH", &format!("queues/{queue}"), &settings.to_string())?;
            self.shortened = Some(Shortened::Queue(queue.into()));
        } else {
            let policy = json!({ "match": "#", "definition": settings });
            self.call("PUT", POLICY, &policy.to_string())?;
            self.shortened = Some(Shortened::Policy);
        }

        pause(SHORTENED_FOR);
        Ok(())
    }

    /// Takes back what [`Retention::shorten`] has done, if anything.
    pub(super) fn lengthen(&mut self, writer: &mut HistoryWriter) -> Result<(), String> {
        match self.shortened.take() {
            Some(Shortened::Policy) => self.call("DELETE", POLICY, "")?,
            Some(Shortened::Queue(queue)) => {
                self.call("PATCH", &format!("queues/{queue}"), r#"{"retain_ms":null}"#)?
            }
            None => return Ok(()),
        };

        writer.record(&Event::Retention {
            retain_ms: RETAIN_MS,
        })
    }

    /// Records all copies and outcomes, and then erases what is retained. The queues must be empty.
    pub(super) fn finish(&self, plan: &Plan, writer: &mut HistoryWriter) -> Result<(), String> {
        self.release_last_replay()?;
        for replay in &self.replays {
            self.record_copies(replay, writer)?;
            self.erase(&replay.target)?;
        }

        writer.record(&Event::Audit { start: true })?;
        let queues = plan.all_queues().map(String::as_str);
        for queue in queues.chain([dead_letters::NAME, dead_letters::EXPIRY]) {
            let (status, _) =
                http::request(self.http, "GET", &format!("/api/v1/queues/{queue}"), "")?;
            if status != 404 {
                self.record_outcomes(queue, writer)?;
                self.erase(queue)?;
            }
        }

        writer.record(&Event::Audit { start: false })
    }

    fn release_last_replay(&self) -> Result<(), String> {
        self.replays.last().map_or(Ok(()), |replay| {
            self.limit("PATCH", &replay.target, UNREACHED_DEPTH)
        })
    }

    /// Creates a queue with `PUT`, or changes it with `PATCH`.
    fn limit(&self, method: &str, queue: &str, depth: u64) -> Result<(), String> {
        let settings = json!({ "max_messages": depth, "full": "block" });
        self.call(method, &format!("queues/{queue}"), &settings.to_string())
            .map(drop)
    }

    fn record_copies(&self, replay: &Replay, writer: &mut HistoryWriter) -> Result<(), String> {
        let Replay {
            queue,
            target,
            operation,
        } = replay;
        let messages = self.await_done(operation)?["messages"].as_u64();

        let copies = client::run(self.amqp, "replays", async |connection| {
            take_all(connection, target, self.run).await
        });
        for message in copies.map_err(|broken| format!("{target}: {broken:?}"))? {
            let event = Event::Replayed {
                message,
                queue: target,
            };
            writer.put(now_ns(), &event)?;
        }

        writer.record(&Event::Replay {
            queue,
            target,
            filtered: false,
            messages,
        })
    }

    fn record_outcomes(&self, queue: &str, writer: &mut HistoryWriter) -> Result<(), String> {
        let path = format!("queues/{queue}/retained/messages");
        let mut after = String::new();

        loop {
            let page = self.get(&format!("{path}?limit=1000&after={after}"))?;
            for listed in page["messages"].as_array().into_iter().flatten() {
                let retained = &listed["retained"];
                let outcome = Event::Outcome {
                    message: self.identify(&path, listed)?,
                    queue,
                    kind: text(&retained["outcome"]),
                    reason: retained["reason"].as_str(),
                    delivery_count: retained["deliveries"].as_u64().unwrap_or(0) as u32,
                };
                writer.put(now_ns(), &outcome)?;
            }

            match page["next"].as_str() {
                Some(next) => after = next.into(),
                None => return Ok(()),
            }
        }
    }

    /// Reads a message's id from its body, which a list omits if it is large.
    fn identify(&self, path: &str, listed: &Value) -> Result<MessageId, String> {
        let mut encoded = listed["body"]["base64"].clone();
        if encoded.is_null() {
            encoded =
                self.get(&format!("{path}/{}", text(&listed["sequence"])))?["body_base64"].take();
        }

        let bytes = BASE64_STANDARD.decode(text(&encoded)).unwrap_or_default();
        let (message, _) = body::check(self.run, &bytes).for_recv();
        if message == MessageId::NONE {
            return Err(format!("{path} has a message that was not sent: {listed}"));
        }

        Ok(message)
    }

    fn erase(&self, queue: &str) -> Result<(), String> {
        let started = self.call(
            "POST",
            &format!("queues/{queue}/retained/erase"),
            r#"{"all":true}"#,
        )?;
        self.await_done(&operation_path(&started)).map(drop)
    }

    fn await_done(&self, path: &str) -> Result<Value, String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let operation = self.get(&format!("{path}?wait=1000"))?;
            match text(&operation["state"]) {
                "done" => return Ok(operation),
                // The checker decides whether those messages were owed.
                "failed" if operation.to_string().contains("no longer retained") => {
                    return Ok(operation);
                }
                "running" if Instant::now() < deadline => {}
                _ => return Err(format!("an operation does not complete: {operation}")),
            }
        }
    }

    fn get(&self, path: &str) -> Result<Value, String> {
        self.call("GET", path, "")
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        match http::request(self.http, method, &format!("/api/v1/{path}"), body)? {
            (200..300, answer) => Ok(answer),
            (status, answer) => Err(format!("{method} {path}: {status} {answer}")),
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn operation_path(operation: &Value) -> String {
    format!("operations/{}", text(&operation["id"]))
}

/// Consumes all messages of a queue, and verifies their bodies.
async fn take_all(
    connection: &Connection,
    queue: &str,
    run: u64,
) -> Result<Vec<MessageId>, Broken> {
    let consumer = client::consumer(connection, queue, client::exact_credit()).await?;
    let mut messages = Vec::new();

    while let batch @ [_, ..] = &client::fetch(&consumer, CREDIT).await?[..] {
        for delivery in batch {
            let Seen { message, whole, .. } = Seen::of(run, delivery.encoded());
            if !whole {
                return Err(Broken::Refused(format!(
                    "message {message} is not as it was sent"
                )));
            }

            messages.push(message);
            delivery.ack()?;
        }
    }

    connection.close().await?;
    Ok(messages)
}
