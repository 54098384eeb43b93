//! A broker with a working directory, for tests that write commands as lines and use the Rust client.

use crate::common::Broker;
use crate::manual::words;
use crate::users::{call, wait_until};
use packhorse_client::{
    AckMode, ConnectOptions, Connection, Consumer, ConsumerOptions, Delivery, Message, Session,
};
use serde_json::Value;
use std::process::Output;
use std::time::Duration;
use tempfile::TempDir;

/// A broker with two shards, and the directory in which its commands run.
pub(crate) struct Rig {
    pub(crate) broker: Broker,
    pub(crate) dir: TempDir,
}

/// A client that is served only while the test awaits something.
pub(crate) struct Client {
    pub(crate) connection: Connection,
    pub(crate) session: Session,
}

impl Rig {
    pub(crate) fn start() -> Rig {
        Rig::start_in(tempfile::tempdir().unwrap(), &[])
    }

    pub(crate) fn start_in(dir: TempDir, flags: &[&str]) -> Rig {
        Rig {
            broker: Broker::start(dir.path(), &[&["--shards", "2"], flags].concat()),
            dir,
        }
    }

    pub(crate) fn crash(self) -> Rig {
        self.broker.kill();
        Rig::start_in(self.dir, &[])
    }

    pub(crate) fn output(&self, line: &str) -> Output {
        self.broker
            .command(&[])
            .args(words(line))
            .current_dir(&self.dir)
            .output()
            .unwrap()
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        self.run(&format!("{line} --json")).parse().unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_refused(&self, line: &str, expected: &str) {
        let output = self.output(line);
        assert!(
            output.status.code() == Some(1)
                && String::from_utf8_lossy(&output.stderr).contains(expected),
            "{line}: {output:?}"
        );
    }

    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        call(&self.broker, &[], method, &format!("/api/v1{path}"), body)
    }

    pub(crate) fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.dir.path().join(file), content).unwrap();
    }

    #[track_caller]
    pub(crate) fn import(&self, queue: &str, messages: impl IntoIterator<Item = Value>) {
        let mut lines = String::new();
        for message in messages {
            lines += &format!("{message}\n");
        }

        self.write("input", lines);
        self.run(&format!("queue import {queue} input"));
    }

    /// Returns the bodies that `queue browse` lists with these arguments, separated by spaces.
    #[track_caller]
    pub(crate) fn bodies(&self, arguments: &str) -> String {
        let mut bodies = Vec::new();
        let mut after = Some("0".to_string());
        while let Some(sequence) = after {
            let page = self.json(&format!("queue browse {arguments} --after {sequence}"));
            for message in page["messages"].as_array().unwrap() {
                bodies.push(message["preview"].as_str().unwrap().to_string());
            }
            after = page["next"].as_str().map(Into::into);
        }
        bodies.join(" ")
    }

    pub(crate) fn wait_for(&self, queue: &str, counter: &str, value: u64) {
        wait_until(|| self.broker.queue(queue)[counter] == value);
    }

    pub(crate) async fn client(&self, id: &str, mode: AckMode) -> Client {
        let options = ConnectOptions::new(format!("amqp://{}", self.broker.amqp())).unwrap();
        let connection = options
            .client_id(id)
            .reconnect(false)
            .connect_timeout(Duration::from_secs(120))
            .connect()
            .await
            .unwrap();
        Client {
            session: connection.session_with(mode).await.unwrap(),
            connection,
        }
    }

    pub(crate) async fn worker(&self) -> Client {
        self.client("worker", AckMode::Individual).await
    }
}

impl Client {
    pub(crate) async fn send(&self, queue: &str, message: Message) {
        let producer = self.session.producer(queue).await.unwrap();
        producer.send(message).await.unwrap();
    }

    /// Takes one message, and leaves the consumer without credit.
    pub(crate) async fn take(&self, queue: &str) -> (Consumer, Delivery) {
        let consumer = self
            .session
            .consumer_with(queue, ConsumerOptions::new().prefetch(0))
            .await
            .unwrap();
        let delivery = consumer.receive().await.unwrap();
        (consumer, delivery)
    }

    pub(crate) async fn reject(&self, queue: &str) {
        let (consumer, delivery) = self.take(queue).await;
        delivery.reject("no such customer").unwrap();
        consumer.close().await.unwrap();
    }

    /// Waits until the broker has read everything that was sent so far.
    pub(crate) async fn flush(&self) {
        self.send("elsewhere", Message::new("")).await;
    }
}
