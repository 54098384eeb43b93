//! RabbitMQ's clients in other languages than Java, and their own test suites. See `clients/rabbitmq/run`.

use super::{Outcome, Rig, TIMEOUT};
use std::net::TcpListener;
use std::process::Command;

pub(super) fn run(rig: &Rig<'_>, client: &str) -> Outcome {
    if client == "amqplib" && Command::new("npm").arg("--version").output().is_err() {
        return Ok(None);
    }
    let broker = rig.broker(&[])?;
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT.as_secs().to_string()).args([
        concat!(env!("CARGO_MANIFEST_DIR"), "/clients/rabbitmq/run"),
        client,
    ]);
    command.env("AMQP", broker.amqp().to_string());
    command.env(
        "HTTP",
        broker
            .nodes()
            .first()
            .unwrap_or(&broker)
            .listener("http")?
            .to_string(),
    );
    command.env(
        "SPARE_PORT",
        TcpListener::bind("127.0.0.1:0")?
            .local_addr()?
            .port()
            .to_string(),
    );

    let output = command.arg(rig.cache.join("rabbitmq")).output()?;
    let [out, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if !output.status.success() {
        return Err(format!("{}\n{out}{errors}{}", output.status, broker.log_tail()).into());
    }
    Ok(Some(out.lines().last().unwrap_or_default().into()))
}
