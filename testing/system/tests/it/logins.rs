//! Peers that never log in, and what the log and errors show of logins and secrets.

use crate::common::{packhorse, refused};
use crate::users::{basic, begin_login, call, login_answer, online, start_with_flags, wait_until};
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

fn log(dir: &Path) -> String {
    fs::read_to_string(dir.join("log")).unwrap()
}

fn stall(address: &str, openings: [&str; 3]) -> Vec<TcpStream> {
    let connect = |opening: &str| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(opening.as_bytes()).unwrap();
        socket
    };
    openings.repeat(4).into_iter().map(connect).collect()
}

#[test]
fn http_connections_without_a_login_give_way() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(
        dir.path(),
        "--set http.max_connections=4 --set auth.failure_delay_ms=5s",
    );
    let guess = "GET /metrics HTTP/1.1\r\nauthorization: Basic YTpi\r\n\r\n";
    let _stalled = stall(&broker.http(), ["", "GET /healthz HTTP/1.1\r\n\r\n", guess]);
    assert_eq!(
        call(&broker, &[basic("admin")], "GET", "/api/v1/status", "").0,
        200
    );
}

#[test]
fn amqp_connections_without_a_login_give_way_and_others_stay() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(dir.path(), "--set amqp.max_connections=8");
    let mut receiver = broker.command(&[
        "receive",
        "q",
        "--count=1",
        "--timeout=5m",
        "--user",
        "admin",
        "--password",
        "hunter2",
    ]);
    let receiver = receiver.stdout(Stdio::piped()).spawn().unwrap();
    wait_until(|| {
        call(&broker, &[basic("admin")], "GET", "/api/v1/queues/q", "").1["consumers"] == 1
    });
    let _stalled = stall(&broker.amqp(), ["", "AM", "AMQP\x03\x01\0\0"]);
    // On a slow machine the sender can use up its own grace.
    wait_until(|| online(&broker, "admin", "send q x").is_ok());
    assert_eq!(receiver.wait_with_output().unwrap().stdout, b"x\n");
    wait_until(|| log(dir.path()).contains("connections without a login: amqp.max_connections"));
}

#[test]
fn a_guess_is_logged_even_if_its_client_hangs_up() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(dir.path(), "--log-level warn");
    wait_until(|| {
        let _guess = begin_login(&broker, "PLAIN", "\0ghost\0guess");
        assert!(
            login_answer(begin_login(&broker, "PLAIN", "\0admin\0hunter2")).ends_with(&[0x50, 0])
        );
        log(dir.path()).contains("login from 127.0.0.1 refused: wrong credentials")
    });
}

#[test]
fn the_audit_shows_known_parameters_at_every_log_level() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(dir.path(), "--log-level error");
    call(
        &broker,
        &[basic("admin")],
        "DELETE",
        "/api/v1/queues/q?password=hunter2&force=true",
        "",
    );
    wait_until(|| log(dir.path()).ends_with("query=\"force=true\"\n"));
    let log = log(dir.path());
    assert!(
        log.lines().count() == 1 && !log.contains("hunter2"),
        "{log}"
    );
}

#[test]
fn errors_quote_no_part_of_a_long_password_or_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("amqp://node:{}#x@host", "hunter2".repeat(10));
    let check = |arguments: &[&str], expected| {
        let mut command = packhorse();
        command.current_dir(&dir).args(arguments);
        let (_, error) = refused(command);
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    };
    for value in [
        format!("'{url}'"),
        format!("{{ url = '{url}' }}"),
        url.clone(),
    ] {
        fs::write(dir.path().join("p.toml"), format!("cluster.join = {value}")).unwrap();
        check(&["config", "check", "p.toml"], "p.toml:1");
    }
    check(
        &["config", "show", "--set", &format!("cluster.join={url}")],
        "without credentials",
    );
    check(
        &[
            "config",
            "show",
            "--tls-key",
            "-----BEGIN KEY-----\nhunter2",
        ],
        "give the path of a file",
    );
}

#[test]
fn a_missing_administrator_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(
        dir.path(),
        "--cluster main --set cluster.secret=a-secret-for-tests",
    );
    online(
        &broker,
        "admin",
        &format!(
            "user set admin --role user --data {}/data",
            dir.path().display()
        ),
    )
    .unwrap();
    wait_until(|| log(dir.path()).contains("no user is an administrator"));
}
