//! The `connect` command: TCP, then TLS and WebSocket if asked for, then the login.

use std::fs;

use fe2o3_amqp::{
    connection::{Connection, ConnectionHandle},
    sasl_profile::{SaslProfile, SaslScramSha256},
};
use fe2o3_amqp_ws::WebSocketStream;
use serde_json::Value as Json;
use tokio::net::TcpStream;
use tokio_native_tls::{
    TlsConnector,
    native_tls::{self, Certificate, Identity},
};

use crate::{Trouble, number, text};

pub(crate) async fn open(command: &Json) -> Result<ConnectionHandle<()>, Trouble> {
    let (host, port) = (text(command, "host"), number(command, "port"));
    let profile = match (
        text(command, "mechanism"),
        text(command, "user"),
        text(command, "password"),
    ) {
        ("EXTERNAL", ..) => SaslProfile::External,
        ("SCRAM-SHA-256", user, password) => SaslScramSha256::new(user, password).into(),
        (_, "", _) => SaslProfile::Anonymous,
        (_, user, password) => (user, password).into(),
    };
    let id = format!(
        "interop-fe2o3-{}-{}",
        std::process::id(),
        text(command, "connection")
    );
    let builder = Connection::builder().container_id(id).sasl_profile(profile);
    Ok(match text(command, "scheme") {
        // fe2o3 needs a DNS name for TLS.
        "amqps" => {
            builder
                .native_tls_connector(tls(command)?)
                .open(&*format!("amqps://localhost:{port}"))
                .await?
        }
        "ws" => {
            builder
                .open_with_stream(WebSocketStream::connect(format!("ws://{host}:{port}")).await?)
                .await?
        }
        "wss" => {
            let stream = tls(command)?
                .connect(host, TcpStream::connect(format!("{host}:{port}")).await?)
                .await?;
            let stream =
                WebSocketStream::connect_with_stream(format!("wss://{host}:{port}"), stream)
                    .await?;
            builder.open_with_stream(stream).await?
        }
        _ => builder.open(&*format!("amqp://{host}:{port}")).await?,
    })
}

fn tls(command: &Json) -> Result<TlsConnector, Trouble> {
    let read = |name| fs::read(text(command, name));
    let mut builder = native_tls::TlsConnector::builder();
    builder.add_root_certificate(Certificate::from_pem(&read("ca")?)?);
    if command["cert"].is_string() {
        builder.identity(Identity::from_pkcs8(&read("cert")?, &read("key")?)?);
    }
    Ok(builder.build()?.into())
}
