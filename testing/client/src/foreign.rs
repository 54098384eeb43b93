//! Starts Artemis and RabbitMQ with the scripts in `testing/bench/peers`, and runs the cases against each.

mod common;
mod jms;

use packhorse_client::{AckMode, ConnectOptions, Result, Session};
use packhorse_client_tests::numbered;
use packhorse_test_support::free_ports;
use std::ops::Range;
use std::pin::Pin;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

type Case = (
    &'static str,
    fn(Target) -> Pin<Box<dyn Future<Output = Result<()>>>>,
);

macro_rules! cases {
    ($module:ident: $($name:ident),*) => {
        &[$((stringify!($name), |target| Box::pin($module::$name(target)))),*]
    };
}

const COMMON: &[Case] = cases!(common: pipelining, content, outcomes, recover, listener, byte_limit, streaming, named_replies, temporary_replies, restart);
const ARTEMIS: &[Case] =
    cases!(jms: transactions, selector, browser, topic, durable, shared, delay);
const RABBITMQ: &[Case] = cases!(common: refusals);

/// A foreign broker, which is killed when this is dropped.
struct Peer {
    name: &'static str,
    dir: TempDir,
    port: String,
}

impl Peer {
    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(format!("testing/bench/peers/{}", self.name));
        command.arg(verb).arg(self.dir.path());
        command
    }

    fn run(&self, verb: &str, arguments: &[&str]) {
        let output = self
            .command(verb)
            .args(arguments)
            .output()
            .expect("this runs in the repository's root");
        assert!(
            output.status.success(),
            "{} {verb}: {}",
            self.name,
            String::from_utf8_lossy(&output.stderr)
        );
    }

    fn address(&self, queue: &str) -> String {
        if self.name == "rabbitmq" {
            format!("/queues/{queue}")
        } else {
            queue.into()
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.command("kill").output();
    }
}

/// The broker and the address of one case.
struct Target {
    peer: Arc<Peer>,
    options: ConnectOptions,
    queue: String,
}

impl Target {
    async fn session(&self, mode: AckMode) -> Result<Session> {
        self.options.connect().await?.session_with(mode).await
    }

    async fn fill(&self, numbers: Range<u32>) -> Result<()> {
        self.session(AckMode::Auto)
            .await?
            .producer(&self.queue)
            .await?
            .send_all(numbered(numbers))
            .await
    }
}

/// Runs all cases against the named brokers, or against both.
pub(crate) async fn run(names: &[String]) -> ExitCode {
    let mut passed = 0;
    let mut failed = 0;
    for (name, specific) in [("artemis", ARTEMIS), ("rabbitmq", RABBITMQ)] {
        if !names.is_empty() && !names.iter().any(|wanted| wanted == name) {
            continue;
        }
        let peer = Arc::new(Peer {
            name,
            dir: tempfile::tempdir().expect("a directory"),
            port: free_ports(3, 0)
                .expect("a peer needs three ports")
                .to_string(),
        });

        let cases = [specific, COMMON].concat();
        peer.run("start", &[&peer.port]);
        peer.run(
            "queue",
            &Vec::from_iter(cases.iter().map(|(case, _)| *case).chain(["replies"])),
        );

        let options = ConnectOptions::new(format!("amqp://guest:guest@127.0.0.1:{}", peer.port))
            .expect("a valid URL");
        for (case, run) in cases {
            let target = Target {
                peer: peer.clone(),
                options: options.clone(),
                queue: peer.address(case),
            };
            let limit = Duration::from_secs(if case == "restart" { 300 } else { 90 });
            let (count, verdict) =
                match tokio::task::spawn_local(tokio::time::timeout(limit, run(target))).await {
                    Ok(Ok(Ok(()))) => (&mut passed, "ok".into()),
                    failure => (&mut failed, format!("FAILED: {failure:?}")),
                };
            *count += 1;
            println!("{name:<10}{case:<20}{verdict}");
        }
    }

    println!("{passed} passed, {failed} failed");
    if failed == 0 && passed > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
