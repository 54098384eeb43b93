//! RabbitMQ's clients in other languages than Java, and their own test suites. See `clients/rabbitmq/run`.

use super::{Outcome, Rig, TIMEOUT};
use std::net::TcpListener;
use std::process::Command;

pub(super) fn run(rig: &Rig<'_>, client: &str) -> Outcome {
    if client == "amqplib" && Command::new("npm").arg("--version").output().is_err() {
        return Ok(None);
    }
    let broker = rig.broker(&[])?;
    let first_node = broker.nodes().first().unwrap_or(&broker);
    let spare_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();

    let output = Command::new("timeout")
        .arg(TIMEOUT.as_secs().to_string())
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/rabbitmq/run"))
        .arg(client)
        .arg(rig.cache.join("rabbitmq"))
        .env("AMQP", broker.amqp().to_string())
        .env("HTTP", first_node.listener("http")?.to_string())
        .env("SPARE_PORT", spare_port.to_string())
        .output()?;

    let out = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("{}\n{out}{errors}{}", output.status, broker.log_tail()).into());
    }
    Ok(Some(out.lines().last().unwrap_or_default().into()))
}
