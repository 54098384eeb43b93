//! STOMP with stomp.py and stompit, and AMQP 0-9-1 with pika. They share the installations, and so the columns, of Proton
//! and rhea.

use std::path::Path;

use serde_json::json;

use crate::{
    broker::{PASSWORD, USER},
    cell::{Cell, Check, MANY},
    client::{Client, Recipe},
    table::Kind,
};

/// Sends with receipts, kills the broker, receives, and then tries the other features. The steps are in the scripts.
pub(crate) fn check(cell: &mut Cell<'_>, listener: &str, websocket: bool) -> Check {
    let ca = cell.broker.secure()?;
    let name = match cell.kind {
        _ if listener.starts_with("amqp") => "pika_checks.py",
        Kind::Proton => "stomp_checks.py",
        _ => "stomp_checks.js",
    };
    let script = Path::new(&cell.recipe.arguments[0])
        .with_file_name(name)
        .display()
        .to_string();
    let mut client = Client::start(&Recipe {
        arguments: vec![script],
        ..cell.recipe.clone()
    })?;
    let mut run = |cell: &Cell<'_>, step: &str| {
        client.call(&json!({
            "do": step, "port": cell.broker.listener(listener)?.port(), "websocket": websocket,
            "ca": matches!(listener, "stomp_tls" | "amqps").then_some(&ca.cert), "user": USER, "password": PASSWORD,
            "name": cell.queue, "count": MANY,
        }))
    };

    run(cell, "send")?;
    cell.broker.kill_and_restart()?;
    run(cell, "receive")?;
    cell.counters(&[("depth", 0), ("acknowledged_total", MANY + 1)])?;
    run(cell, "features")?;
    cell.counters_of("DLQ", &[("depth", 1)])
}
