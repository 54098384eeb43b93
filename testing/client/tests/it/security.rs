//! TLS and SASL against the real broker.

use packhorse_certs::Authority;
use packhorse_client::{ConnectOptions, ErrorKind, Mechanism, Result};
use packhorse_client_tests::{QUEUE, kind};
use packhorse_crash::{Broker, serve};

async fn round_trip(options: ConnectOptions) -> Result<()> {
    let connection = options.connect().await?;
    let session = connection.session().await?;
    session
        .producer(QUEUE)
        .await?
        .send(vec![7; 600_000])
        .await?;
    assert_eq!(
        session.consumer(QUEUE).await?.receive().await?.body().len(),
        600_000
    );
    connection.close().await
}

#[tokio::test]
async fn passwords_and_certificates_log_in_and_wrong_ones_do_not() -> Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let server = authority.server(&["127.0.0.1"]);
    let client = authority.client("admin");
    let mut command = serve(
        dir.path(),
        &[
            "--listen-tls",
            "127.0.0.1:0",
            "--set",
            "tls.client_auth=optional",
        ],
    );

    command
        .arg("--tls-cert")
        .arg(&server.cert)
        .arg("--tls-key")
        .arg(&server.key)
        .arg("--tls-client-ca")
        .arg(&authority.cert);
    command
        .args(["--set", "auth.anonymous=off"])
        .env("PACKHORSE_AUTH__ADMIN_PASSWORD", "s3cret,=@pw");

    let broker = Broker::from_command(dir.path(), command).unwrap();
    let tls = ConnectOptions::new(format!(
        "amqps://{}",
        broker.facts()["amqps"][0].as_str().unwrap()
    ))?;
    let trusting = || tls.clone().ca_file(&authority.cert);

    let scram = ConnectOptions::new(format!(
        "amqp://admin:s3cret,=@pw@{}?mechanism=scram-sha-256",
        broker.amqp()
    ))?;
    assert!(!format!("{scram:?}{:?}", scram.connect().await?).contains("s3cret"));

    round_trip(scram).await?;
    round_trip(
        trusting()
            .credentials("admin", "s3cret,=@pw")
            .mechanism(Mechanism::Plain),
    )
    .await?;
    round_trip(trusting().cert_file(&client.cert).key_file(&client.key)).await?;

    assert_eq!(kind(trusting().connect().await), ErrorKind::Unauthorized);
    let wrong_password = trusting().credentials("admin", "wrong");
    assert_eq!(
        kind(wrong_password.connect().await),
        ErrorKind::Unauthorized
    );

    let wrong_authority = trusting().ca_file(Authority::new(other.path()).cert);
    assert_eq!(kind(wrong_authority.connect().await), ErrorKind::Tls);
    let missing_authority = trusting().ca_file(other.path().join("absent"));
    assert_eq!(kind(missing_authority.connect().await), ErrorKind::Tls);
    Ok(())
}
