//! Checks with the stock ActiveMQ, Artemis and RabbitMQ clients, each on fresh brokers. Their Java side is in `clients/java/openwire`.

mod artemis;
mod codec;
mod rabbitmq;
mod spring_xa;
mod transit;

use crate::broker::{Broker, Source};
use crate::client::Recipe;
use crate::cluster::Setup;
use packhorse_test_support::Wait;
use std::error::Error;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;
/// A check returns what it has shown, or `None` if the machine lacks a program for it.
type Outcome = Result<Option<String>>;

const TIMEOUT: Duration = Duration::from_secs(600);

/// The smallest run that includes a check.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Size {
    Sample,
    Full,
    OnRequest,
}

pub(crate) type Check = (&'static str, Size, fn(&Rig<'_>) -> Outcome);

pub(crate) const CHECKS: &[Check] = &[
    ("codec", Size::Sample, codec::compare),
    ("conversions", Size::Sample, |rig| {
        rig.on_fresh_broker(&["conversions"]).map(Some)
    }),
    ("transit-journal", Size::Sample, transit::from_journal),
    ("spring-starter", Size::Sample, |rig| {
        rig.on_fresh_broker(&["spring"]).map(Some)
    }),
    ("balanced", Size::Sample, balanced),
    ("core-jms", Size::Sample, core_jms),
    ("core-starter", Size::Sample, |rig| {
        rig.on_fresh_broker(&["core-spring"]).map(Some)
    }),
    ("core-beans", Size::Sample, artemis::beans),
    ("core-addresses", Size::Sample, artemis::addresses),
    ("rabbitmq-spring", Size::Sample, |rig| {
        rig.on_fresh_broker(&["spring-amqp"]).map(Some)
    }),
    ("rabbitmq-pika", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "pika")
    }),
    ("rabbitmq-amqplib", Size::Sample, |rig| {
        rabbitmq::run(rig, "amqplib")
    }),
    ("rabbitmq-dramatiq", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "dramatiq")
    }),
    ("rabbitmq-go", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "go")
    }),
    ("rabbitmq-kombu", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "kombu")
    }),
    ("rabbitmq-celery", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "celery")
    }),
    ("rabbit-hole", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "rabbit-hole")
    }),
    ("amqpstorm", Size::OnRequest, |rig| {
        rabbitmq::run(rig, "amqpstorm")
    }),
    ("transit-postgres", Size::Full, transit::from_postgres),
    ("failover-cuts", Size::Full, |rig| {
        rig.on_fresh_broker(&["cuts"]).map(Some)
    }),
    (
        "core-bean-kills",
        Size::Full,
        artemis::beans_across_restarts,
    ),
    ("classic-tests", Size::Full, classic_tests),
    ("classic-drain", Size::OnRequest, classic_drain),
    ("spring-xa", Size::OnRequest, |rig| {
        spring_xa::run(rig, spring_xa::Mode::OpenWire)
    }),
    ("core-xa-kills", Size::OnRequest, |rig| {
        spring_xa::run(rig, spring_xa::Mode::Core)
    }),
    ("core-xa-takeovers", Size::OnRequest, |rig| {
        spring_xa::run(rig, spring_xa::Mode::CoreWithStandby)
    }),
];

/// Starts the brokers and the Java programs of the checks.
pub(crate) struct Rig<'a> {
    pub(crate) source: Source,
    pub(crate) java: Recipe,
    pub(crate) cache: &'a Path,
    pub(crate) kills: u32,
}

impl Rig<'_> {
    /// Prints a line for each check, and returns whether none failed.
    pub(crate) fn run(&self, checks: &[Check]) -> bool {
        let mut passed = 0;
        let mut failed = 0;
        let mut skipped = 0;
        for (name, _, check) in checks {
            let started = Instant::now();
            let (count, text) = match check(self) {
                Ok(Some(text)) => (&mut passed, text),
                Ok(None) => (&mut skipped, "skipped".into()),
                Err(error) => (&mut failed, format!("FAILED: {error}")),
            };
            *count += 1;
            println!(
                "{name:<18}{:>6.1} s  {}",
                started.elapsed().as_secs_f64(),
                text.trim()
            );
        }

        println!("{passed} passed, {failed} failed, {skipped} skipped");
        failed == 0
    }

    fn broker(&self, settings: &[(&'static str, String)]) -> Result<Broker> {
        match self.source {
            Source::Cluster(..) => Ok(Broker::start_with(&self.source, settings.to_vec())?),
            _ => self.single_broker(settings),
        }
    }

    /// Starts a single broker, for checks of its storage that do not apply to a cluster.
    fn single_broker(&self, settings: &[(&'static str, String)]) -> Result<Broker> {
        let source = match &self.source {
            Source::Cluster(binary, _) => Source::Binary(binary.clone()),
            source => source.clone(),
        };
        let listeners = ["PACKHORSE_OPENWIRE__LISTEN", "PACKHORSE_STOMP__LISTEN"]
            .map(|name| (name, "127.0.0.1:0".into()));
        Ok(Broker::start_with(
            &source,
            [&listeners, settings].concat(),
        )?)
    }

    /// Runs `Checks.java` against a broker, and returns its output.
    fn java(&self, broker: &Broker, arguments: &[&str]) -> Result<String> {
        run_java(self.java.clone(), broker, arguments)
    }

    fn on_fresh_broker(&self, arguments: &[&str]) -> Result<String> {
        self.java(&self.broker(&[])?, arguments)
    }
}

/// Runs a Java program with the broker's addresses in its environment, and returns its output.
fn run_java(mut java: Recipe, broker: &Broker, arguments: &[&str]) -> Result<String> {
    for protocol in ["openwire", "amqp", "stomp"] {
        java.environment.push((
            protocol.to_uppercase(),
            broker.listener(protocol)?.to_string(),
        ));
    }
    Ok(Jvm::start(&java, arguments)?
        .finish()
        .map_err(|error| format!("{error}\n{}", broker.log_tail()))?)
}

/// Each connection of this check reaches the next of three nodes.
fn balanced(rig: &Rig<'_>) -> Outcome {
    let source = match &rig.source {
        Source::Binary(binary) => Source::Cluster(binary.clone(), Setup::JOURNAL),
        source => source.clone(),
    };
    rig.java(&Broker::start(&source)?, &["balanced"]).map(Some)
}

/// These tests wait for as little as a second, so they need a machine that is not overloaded.
fn classic_tests(rig: &Rig<'_>) -> Outcome {
    let mut passed = 0;
    for class in [
        "JMSMessageTest",
        "JMSIndividualAckTest",
        "JmsClientAckTest",
        "JmsQueueTransactionTest",
        "JmsTopicTransactionTest",
        "JmsTopicSelectorTest",
        "JmsTopicWildcardSendReceiveTest",
        "broker.scheduler.JobSchedulerTxTest",
        "broker.scheduler.JobSchedulerWithAdvisoryMessageTest",
        "usecases.MessageGroupNewConsumerTest",
    ] {
        passed += rig
            .on_fresh_broker(&["classic", class])?
            .lines()
            .last()
            .unwrap_or_default()
            .parse::<u32>()?;
    }
    Ok(Some(format!("all {passed} of Classic's tests pass")))
}

fn core_jms(rig: &Rig<'_>) -> Outcome {
    let broker = rig.single_broker(&[("PACKHORSE_BROKER__SHARDS", "2".into())])?;
    broker.operate(&["queue", "create", "full", "--max-messages", "10"])?;
    rig.java(&broker, &["core"]).map(Some)
}

fn classic_drain(rig: &Rig<'_>) -> Outcome {
    let broker = rig.single_broker(&[])?;
    broker.operate(&["queue", "create", "full", "--max-messages", "10"])?;
    rig.java(&broker, &["drain", "classic-data"]).map(Some)
}

/// A Java process in a temporary directory. Dropping it kills the process.
struct Jvm {
    process: Child,
    dir: TempDir,
}

impl Jvm {
    fn start(recipe: &Recipe, arguments: &[&str]) -> Result<Jvm> {
        let dir = tempfile::tempdir()?;
        let mut command = Command::new(&recipe.program);
        command.args(&recipe.arguments).args(arguments);
        command
            .envs(recipe.environment.clone())
            .current_dir(&dir)
            .stdin(Stdio::null());
        command
            .stdout(File::create(dir.path().join("out"))?)
            .stderr(File::create(dir.path().join("err"))?);
        Ok(Jvm {
            process: command.spawn()?,
            dir,
        })
    }

    fn finish(mut self) -> Result<String> {
        until("the Java program to exit", || {
            Ok(self.process.try_wait()?.is_some())
        })?;
        if self.process.wait()?.success() {
            Ok(self.read("out"))
        } else {
            Err(self.read("err").into())
        }
    }

    fn check_alive(&mut self) -> Result<()> {
        match self.process.try_wait()? {
            None => Ok(()),
            Some(status) => {
                Err(format!("{status}\n{}{}", self.read("out"), self.read("err")).into())
            }
        }
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join(name)).unwrap_or_default()).into()
    }
}

impl Drop for Jvm {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn until(what: &str, condition: impl FnMut() -> Result<bool>) -> Result<()> {
    if !Wait::up_to(TIMEOUT).every_ms(200).try_until(condition)? {
        return Err(format!("waited {} s for {what}", TIMEOUT.as_secs()).into());
    }
    Ok(())
}

/// Returns a queue's messages, as `packhorse queue export` writes them.
fn export(broker: &Broker, queue: &str) -> Result<Vec<serde_json::Value>> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("messages.jsonl");
    broker.operate(&["queue", "export", queue, &file.to_string_lossy()])?;
    Ok(fs::read_to_string(file)?
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?)
}

fn import(broker: &Broker, queue: &str, messages: &[serde_json::Value]) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(
        &file,
        messages
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n"),
    )?;
    Ok(broker.operate(&["queue", "import", queue, &file.path().to_string_lossy()])?)
}
