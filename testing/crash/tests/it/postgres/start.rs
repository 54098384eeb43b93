//! Connecting: errors, TLS, libpq's conventions, and users in the database.

use super::Site;
use packhorse_certs::Authority;
use packhorse_crash::postgres::Process;
use packhorse_postgres::{PASSWORD, ReservedPort, url_at};

#[track_caller]
fn refused(mut process: Process, code: i32, sentence: &str) {
    process.start();
    let ended = process.end();
    assert!(
        ended.code == Some(code)
            && ended.last().contains(sentence)
            && !ended.log.contains(PASSWORD),
        "{ended:?}"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn each_mistake_gets_a_sentence_and_its_exit_code_without_the_password() {
    let site = Site::new();
    let url = &site.url;
    let with_url = |url: String| site.process_at(&url, "a");

    for (wrong_url, sentence) in [
        (
            url.replace("postgres:", "mysql:"),
            "must look like postgres://",
        ),
        (format!("{url}?ssl_mode=disable"), "\"ssl_mode\" is unknown"),
        (url.replace('@', "x@"), "password authentication failed"),
        (format!("{url}x"), "\"packhorsex\" does not exist"),
        (format!("{url}?sslmode=require"), "does not support TLS"),
        (
            format!("{url}?dbname=postgres"),
            "GRANT CREATE ON DATABASE postgres TO packhorse",
        ),
    ] {
        refused(with_url(wrong_url), 64, sentence);
    }

    let closed = ReservedPort::any();
    let unreachable = with_url(url_at(&[closed.address().port()])).set("store.start_timeout_ms=0");
    refused(unreachable, 70, "cannot connect to postgres://");

    let public = site.process("a").set("amqp.listen=0.0.0.0:0");
    refused(public, 64, "user add admin --role admin --store URL");

    site.server
        .query("UPDATE packhorse.meta SET version = 999, min_version = 999");
    refused(site.process("a"), 65, "newer schema");

    site.server.set("fsync", "off");
    refused(site.process("a"), 64, "fsync=off");

    let shown = site.process("a").cli(&format!("config show --store {url}"));
    assert!(!shown.unwrap().contains(PASSWORD));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tls_is_verified_as_sslmode_says() {
    let site = Site::new();
    let [ours, other] =
        [(); 2].map(|()| Authority::new(tempfile::tempdir_in(&site.dir).unwrap().keep()));
    let server = ours.server(&["localhost"]);
    let client = ours.client("packhorse");

    for (name, source) in [
        ("server.crt", &server.cert),
        ("server.key", &server.key),
        ("ca.crt", &ours.cert),
    ] {
        site.server.write(
            &format!("data/{name}"),
            &std::fs::read_to_string(source).unwrap(),
        );
    }

    let rules =
        "local all all trust\nhostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-full\n";
    site.server.write("data/pg_hba.conf", rules);
    site.server.set("ssl_ca_file", "ca.crt");
    site.server.set("ssl", "on");

    let url = format!(
        "{}?sslcert={}&sslkey={}",
        site.url,
        client.cert.display(),
        client.key.display()
    );
    let [ours, other] =
        [ours, other].map(|authority| format!("sslrootcert={}", authority.cert.display()));

    for (options, error) in [
        ("channel_binding=require".into(), None),
        ("sslmode=require".into(), None),
        (format!("sslmode=verify-ca&{ours}"), None),
        (format!("sslmode=verify-full&{ours}&host=localhost"), None),
        (
            format!("sslmode=verify-full&{ours}"),
            Some("another host name"),
        ),
        (format!("sslmode=verify-ca&{other}"), Some("not trusted")),
        (format!("sslmode=require&{other}"), Some("not trusted")),
        ("sslmode=disable".into(), Some("pg_hba.conf")),
    ] {
        match (
            site.process("a")
                .cli(&format!("user list --store {url}&{options}")),
            error,
        ) {
            (Ok(_), None) => {}
            (Err(text), Some(expected)) if text.contains(expected) => {}
            (result, _) => panic!("{options}: {result:?}"),
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn all_processes_share_the_users() {
    let site = Site::new();
    let passfile = site
        .server
        .write("pgpass", &format!("*:*:*:packhorse:{PASSWORD}"))
        .display()
        .to_string();
    let port = site.server.port().to_string();
    let libpq = [
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", &port),
        ("PGUSER", "packhorse"),
        ("PGPASSFILE", &passfile),
    ];

    let a = site
        .process_at("postgres://", "a")
        .envs(&libpq)
        .started_as("ready");
    let b = site
        .process("b")
        .set("auth.admin_password=first-password")
        .started_as("ready");
    let send = |at: &Process| {
        at.cli(&format!(
            "send q text --amqp amqp://admin:first-password@{}",
            at.amqp()
        ))
    };
    a.until("logins are required", |broker| {
        broker.get("/api/v1/status").0 == 401
    });
    assert_eq!([&a, &b].map(|node| send(node).err()), [None, None]);

    a.cli(&format!(
        "user add ops --role admin --no-password --store {}",
        site.url
    ))
    .unwrap();
    a.cli(&format!("user remove admin --store {}", site.url))
        .unwrap();
    b.until("the removal", |_| send(&b).is_err());
}
