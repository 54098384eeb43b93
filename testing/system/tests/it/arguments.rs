//! Units, URLs and addresses in the arguments of the client commands.

use crate::common::{Broker, packhorse};
use serde_json::Value;

#[test]
fn units_and_short_urls_are_understood() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);

    broker.done(&[
        "queue",
        "create",
        "q",
        "--max-bytes",
        "1 GiB",
        "--full",
        "REJECT",
        "--url",
        &broker.http(),
    ]);
    assert_eq!(broker.queue("q")["settings"]["max_bytes"], 1 << 30);

    broker.done(&["send", "q", "--size", "2kB", "--ttl", "7d", "--durable=no"]);
    let message = broker.done(&["receive", "q", "--count", "1", "--timeout", "30s", "--json"]);
    let message: Value = serde_json::from_str(&message).unwrap();
    assert_eq!(message["body"].as_str().unwrap().len(), 2000);
    assert_eq!(
        message["ttl_ms"].as_u64().unwrap().div_ceil(86_400_000),
        7,
        "days left"
    );
    assert_eq!(message["durable"], false);

    for words in [["send", "q", "--size=5GiB"], ["send", "q", "--ttl=50d"]] {
        let output = broker.run(&words);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("must be at most 4294967295"), "{error}");
    }

    // The AMQP port is no proxy, so a request through it would fail.
    let mut status = broker.command(&[
        "status",
        "--url",
        &broker.http().replace("127.0.0.1", "localhost"),
    ]);
    status
        .env("ALL_PROXY", format!("http://{}", broker.amqp()))
        .env_remove("NO_PROXY")
        .env_remove("no_proxy");
    assert!(status.output().unwrap().status.success());
}

#[test]
fn help_is_a_command() {
    for (line, expected) in [
        ("help", "Commands:"),
        ("help receive", "remove them"),
        ("queue help create", "--max-bytes"),
    ] {
        let output = packhorse().args(line.split(' ')).output().unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
}

#[test]
fn a_password_in_a_url_is_never_printed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let amqp = format!("amqp://ann:secret@{}", broker.amqp());
    let http = format!("http://ann:secret@{}", broker.http());

    for (line, code) in [
        ("send q x".into(), 0),
        (format!("receive q --amqp {amqp}/"), 0),
        ("bench --count 1 --json".into(), 0),
        ("tx prepare 1:aa: --send q=x".into(), 0),
        ("status".into(), 0),
        ("send --help".into(), 0),
        ("status --help".into(), 0),
        (format!("send q x --amqp {amqp}99999"), 2),
        (
            format!("send q x --amqp {}", amqp.replace("amqp", "amqps")),
            3,
        ),
        (format!("send q x --amqp {http}"), 2),
        (format!("send q x {amqp}"), 2),
        (format!("send {amqp}/q x"), 2),
        (format!("status --url {amqp}"), 2),
        (amqp.clone(), 2),
        (format!("status --url {}", amqp.replace("amqp", "http")), 3),
    ] {
        let output = packhorse()
            .args(line.split(' '))
            .env("PACKHORSE_AMQP", &amqp)
            .env("PACKHORSE_URL", &http)
            .output()
            .unwrap();

        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        let printed = [output.stdout, output.stderr].concat();
        assert!(
            !String::from_utf8_lossy(&printed).contains("secret"),
            "{line}"
        );
    }
}

#[test]
fn every_command_resolves_every_spelling_of_an_address() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    let notations = ["/queues/*", "queue://*", "/queue/*", "/amq/queue/*", "*::*"];
    for (n, notation) in notations.iter().enumerate() {
        let queue = &notation.replace('*', "lim");
        let dead = &notation.replace('*', "dead");
        let xid = &format!("{n}:aa:");

        let create = format!("queue create {queue} --max-messages 9 --dead-letter {dead}");
        assert_eq!(broker.done_line(&create), "queue lim created\n");
        assert_eq!(
            broker.done_line(&create),
            "queue lim already exists with these settings\n"
        );

        broker.done(&["send", queue, "x", "--count", "3"]);
        assert_eq!(broker.done(&["receive", queue, "--count", "1"]), "x\n");
        let shown = broker.queue(queue);
        assert_eq!(shown["name"], "lim");
        assert_eq!(shown["settings"]["dead_letter"], "dead");

        broker.done(&["tx", "prepare", xid, "--send", &format!("{queue}=y")]);
        let branch = broker.done(&["tx", "show", xid, "--queue", queue]);
        assert!(branch.contains("\nlim "), "{queue}");
        broker.done(&["tx", "rollback", xid, "--reason", "test"]);

        assert_eq!(
            broker.done(&["queue", "purge", queue]),
            "2 messages of queue lim removed\n"
        );
        assert_eq!(
            broker.done(&["queue", "delete", queue]),
            "queue lim deleted with 0 messages\n"
        );
    }

    for address in ["$management", "/exchanges/amq.direct/q", "topic://t"] {
        for line in [
            format!("queue create {address}"),
            format!("queue create q --dead-letter {address}"),
        ] {
            assert_eq!(broker.run_line(&line).status.code(), Some(1), "{line}");
        }
    }

    // An existing queue whose name looks like an address wins.
    for name in ["/queue/old", "$management"] {
        broker.done(&["queue", "create", &format!("queue://{name}")]);
        broker.done(&["send", name, "x"]);
        assert_eq!(
            broker.done(&["queue", "delete", name, "--force"]),
            format!("queue {name} deleted with 1 message\n")
        );
    }
}
