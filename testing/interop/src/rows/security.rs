//! TLS, WebSocket and logins, against a broker that has a user and accepts nobody else.

use packhorse_certs::Authority;
use serde_json::{Value as Json, json};

use super::exchange::take_all;
use crate::{
    broker::{PASSWORD, USER},
    cell::{Batch, Cell, Check, MANY},
    table::Kind,
};

/// Logs in with PLAIN over TLS.
pub(crate) fn tls_password(cell: &mut Cell<'_>) -> Check {
    with_password(cell, "amqps", "PLAIN")
}

/// Logs in with SCRAM over TLS.
pub(crate) fn tls_scram(cell: &mut Cell<'_>) -> Check {
    with_password(cell, "amqps", "SCRAM-SHA-256")
}

/// The mechanism that the client chooses by default works.
pub(crate) fn tls_negotiated(cell: &mut Cell<'_>) -> Check {
    with_password(cell, "amqps", "")
}

/// A client certificate replaces the password, but only if it names a user.
pub(crate) fn tls_external(cell: &mut Cell<'_>) -> Check {
    let ca = cell.broker.secure()?;
    let command = connect(cell, &ca, "amqps", "EXTERNAL")?;
    let [wrong, right] = ["stranger", USER].map(|name| {
        let files = ca.client(name);
        let mut command = command.clone();
        command["cert"] = json!(files.cert);
        command["key"] = json!(files.key);
        command
    });

    // Without a usable mechanism, each client reports something else.
    if cell.call(wrong).is_ok() {
        return Err("the certificate of an unknown user was accepted".into());
    }
    exchange(cell, right)
}

/// Connects over WebSocket without TLS.
pub(crate) fn websocket(cell: &mut Cell<'_>) -> Check {
    with_password(cell, "ws", "PLAIN")
}

/// Connects over WebSocket with TLS.
pub(crate) fn websocket_tls(cell: &mut Cell<'_>) -> Check {
    with_password(cell, "wss", "PLAIN")
}

fn connect(cell: &Cell<'_>, ca: &Authority, scheme: &str, mechanism: &str) -> Check<Json> {
    let to = cell.broker.listener(scheme)?;
    Ok(json!({
        "do": "connect", "connection": "c", "host": to.ip().to_string(), "port": to.port(),
        "scheme": scheme, "ca": (scheme != "ws").then_some(&ca.cert), "mechanism": mechanism,
    }))
}

/// A wrong password gives the client's own authentication error, and then the right one works.
fn with_password(cell: &mut Cell<'_>, scheme: &str, mechanism: &str) -> Check {
    let ca = cell.broker.secure()?;
    let mut command = connect(cell, &ca, scheme, mechanism)?;
    command["user"] = json!(USER);
    command["password"] = json!("wrong");

    let expected = match cell.kind {
        Kind::QpidJms => "JMSSecurityException",
        Kind::Proton | Kind::Rhea => "amqp:unauthorized-access",
        Kind::GoAmqp => "auth failed with code 0x1",
        Kind::Fe2o3 => "Auth",
    };
    match cell.call(command.clone()) {
        Err(error) if error.contains(expected) => {}
        other => {
            return Err(format!(
                "a wrong password must give {expected}, got {other:?}"
            ));
        }
    }

    command["password"] = json!(PASSWORD);
    exchange(cell, command)
}

/// Exchanges many small messages, then a few that span TLS records and WebSocket messages.
fn exchange(cell: &mut Cell<'_>, connect: Json) -> Check {
    cell.call(connect)?;
    cell.call(json!({"do": "session", "connection": "c", "session": "s"}))?;
    for (count, size) in [(MANY, 1024), (2, 1_100_000)] {
        cell.queue.push_str(&format!(".{size}"));
        cell.fill(Batch {
            size,
            ..Batch::of(count)
        })?;
        take_all(cell, count, size)?;
        cell.detach("in")?;
    }

    cell.call(json!({"do": "close", "connection": "c"}))
        .map(drop)
}
