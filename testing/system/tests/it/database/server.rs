//! Servers as people run them: with time limits, warnings, rotated passwords, several addresses or `fsync=off`.

use super::{Site, receive, until, until_alarm};
use crate::common::{Broker, get, refused};
use packhorse_client::AckMode;
use packhorse_postgres::{PASSWORD, url_at};
use packhorse_test_support::binary;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

/// Records the most rows of `ref` that one client statement has changed.
const COUNT_ROWS: &str = "
    CREATE TABLE public.changed (started timestamptz, count bigint);
    GRANT ALL ON public.changed TO packhorse;
    CREATE FUNCTION public.count_rows() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.changed SELECT statement_timestamp(), count(*) FROM rows; RETURN NULL; END';
    CREATE TRIGGER added AFTER INSERT ON packhorse.ref REFERENCING NEW TABLE rows EXECUTE FUNCTION public.count_rows();
    CREATE TRIGGER gone AFTER DELETE ON packhorse.ref REFERENCING OLD TABLE rows EXECUTE FUNCTION public.count_rows()";

fn commit_at_once(broker: &Broker, count: u64) {
    let send = async {
        let connection = packhorse_client::connect(format!("amqp://{}", broker.amqp())).await?;
        let session = connection.session_with(AckMode::Transacted).await?;
        let producer = session.producer("q").await?;
        for _ in 0..count {
            producer.send_pipelined("text").await?;
        }
        session.commit().await
    };
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(send)
        .unwrap();
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn a_large_commit_and_its_purge_use_small_statements_behind_a_pooler() {
    const COUNT: u64 = 20_000;
    let site = Site::new();
    let pooler = site.server.pgbouncer().expect("needs PgBouncer");
    site.server
        .query("ALTER ROLE packhorse SET statement_timeout = '300ms'");
    site.server
        .query("ALTER ROLE packhorse SET idle_in_transaction_session_timeout = '300ms'");
    let broker = site.spawn(&mut site.serve_at(&["--store", &pooler.url()]));
    site.server.query(COUNT_ROWS);
    commit_at_once(&broker, COUNT);
    assert_eq!(["ref", "work"].map(|table| site.count(table)), [COUNT, 0]);
    broker.done(&["queue", "purge", "q"]);
    assert_eq!(site.count("ref"), COUNT, "the purge can be undone");
    broker.done(&["queue", "erase", "q", "--all"]);
    until("the purge", || site.count("ref") + site.count("body") == 0);
    let largest = "SELECT max(sum) <= 8192 FROM (SELECT sum(count) FROM public.changed GROUP BY started) statements";
    assert_eq!(site.server.query(largest), ["t"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_outbox_rows_of_a_refused_address_are_marked_in_small_statements() {
    let site = Site::new();
    let _broker = site.start();
    site.server.query(COUNT_ROWS);
    site.server.query(
        "CREATE TRIGGER marked AFTER UPDATE ON packhorse.outbox REFERENCING NEW TABLE rows
            EXECUTE FUNCTION public.count_rows()",
    );
    site.server.query(
        "SELECT count(packhorse.send('topic://a.*', 'text')) FROM generate_series(1, 10000)",
    );
    until("the refusals", || {
        site.count("outbox WHERE error LIKE '%wildcard%'") == 10_000
    });
    let largest = "SELECT max(sum) <= 2048 FROM (SELECT sum(count) FROM public.changed GROUP BY started) statements";
    assert_eq!(site.server.query(largest), ["t"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_time_limits_of_the_role_do_not_stop_a_commit_and_a_waiting_broker_is_not_ready() {
    let site = Site::new();
    for limit in [
        "statement_timeout",
        "lock_timeout",
        "idle_in_transaction_session_timeout",
        "idle_session_timeout",
    ] {
        site.server
            .query(&format!("ALTER ROLE packhorse SET {limit} = '300ms'"));
    }
    let broker = site.start();
    let readiness = || get(&broker.url(), "/readyz");
    broker.done(&["send", "q", "first"]);
    site.server.query(
        "CREATE FUNCTION public.slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.5); RETURN NULL; END';
         CREATE TRIGGER slow AFTER INSERT ON packhorse.ref EXECUTE FUNCTION public.slow()",
    );
    let lock = site.begin("LOCK packhorse.ref");
    let mut sender = broker
        .command(&["send", "q", "second"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until_alarm(&broker, "database-unavailable", true);
    assert_eq!(readiness()["code"], "database-unavailable");
    drop(lock);
    assert!(sender.wait().unwrap().success());
    until("readiness", || readiness()["status"] == "ready");
    assert_eq!(receive(&broker, "q", 2), "first\nsecond\n");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_warning_of_the_server_raises_an_alarm_and_writes_go_on() {
    let site = Site::new();
    let broker = site.start();
    site.server.query(
        "CREATE FUNCTION public.warn() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN RAISE WARNING ''database must be vacuumed within 9 transactions''; RETURN NULL; END';
         CREATE TRIGGER warn AFTER UPDATE ON packhorse.tip EXECUTE FUNCTION public.warn();
         CREATE TRIGGER warn AFTER UPDATE ON packhorse.node EXECUTE FUNCTION public.warn()",
    );
    until("the warning", || {
        broker.done(&["status"]).contains("must be vacuumed")
    });
    let status = broker.done(&["status"]);
    assert!(
        status.contains("ALARM database-warning") && !status.contains("database-unavailable"),
        "{status}"
    );
    broker.done(&["send", "q", "text"]);
    assert_eq!(receive(&broker, "q", 1), "text\n");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_url_file_is_read_for_each_connection() {
    let site = Site::new();
    let link = site.dir.path().join("url");
    let publish = |password: &str| {
        let file = site.dir.path().join(password);
        let staged = site.dir.path().join("staged");
        std::fs::write(&file, site.server.url().replace(PASSWORD, password)).unwrap();
        std::os::unix::fs::symlink(file, &staged).unwrap();
        std::fs::rename(staged, &link).unwrap();
    };
    publish(PASSWORD);
    let broker =
        site.spawn(&mut site.serve_at(&["--set", &format!("store.url_file={}", link.display())]));
    site.server.query("ALTER ROLE packhorse PASSWORD 'rotated'");
    site.server.query(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'packhorse'",
    );
    until_alarm(&broker, "database-unavailable", true);
    publish("rotated");
    until_alarm(&broker, "database-unavailable", false);
    broker.done(&["send", "q", "text"]);
    broker.done(&["user", "add", "admin", "--role", "admin", "--no-password"]);
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn the_connect_timeout_applies_to_each_address_of_a_host_name() {
    let site = Site::new();
    let hosts = site.dir.path().join("hosts");
    std::fs::write(&hosts, "127.0.0.1 db.test\n127.0.0.2 db.test\n").unwrap();
    let with_hosts = |words: &[&str]| {
        let mut command = Command::new("unshare");
        command
            .args([
                "--mount",
                "sh",
                "-c",
                "mount --bind \"$0\" /etc/hosts && exec \"$@\"",
            ])
            .arg(&hosts)
            .args(words);
        command
    };
    let probe = with_hosts(&["true"]).status().expect("needs unshare");
    assert!(probe.success(), "a private /etc/hosts needs root");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    let target = site.server.port();
    let working = TcpListener::bind(("127.0.0.2", port)).unwrap();
    std::thread::spawn(move || {
        for client in working.incoming().flatten() {
            let server = TcpStream::connect(("127.0.0.1", target)).unwrap();
            for (mut from, mut to) in [
                (client.try_clone().unwrap(), server.try_clone().unwrap()),
                (server, client),
            ] {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    let url =
        url_at(&[port]).replace("127.0.0.1", "db.test") + "?sslmode=disable&connect_timeout=8";
    let (code, error) = refused(with_hosts(&[
        binary().to_str().unwrap(),
        "store",
        "upgrade",
        &url,
    ]));
    assert_eq!(code, Some(0), "{error}");
    silent.set_nonblocking(true).unwrap();
    assert!(
        silent.accept().is_ok(),
        "the silent address must have been tried"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn fsync_off_needs_an_explicit_setting_and_external_replication() {
    let site = Site::new();
    site.server.set("fsync", "off");
    let plain = site.server.url();
    let external = "store.replication=external";
    let allowing = format!("{plain}?allow_fsync_off=true");
    for (url, setting, missing) in [
        (&plain, external, "allow_fsync_off"),
        (
            &allowing,
            "store.replication=async",
            "store.replication = external",
        ),
    ] {
        let (code, error) = refused(site.serve_at(&["--store", url, "--set", setting]));
        assert!(code == Some(64) && error.contains(missing), "{error}");
    }
    let broker = site.spawn(&mut site.serve_at(&["--store", &allowing, "--set", external]));
    broker.done(&["send", "q", "text"]);
    broker.done(&["user", "list", "--store", &allowing]);
}
