//! Bridges as an operator sets them up, and the mistakes that an operator makes.

use super::{NONE, pair};
use packhorse_crash::nodes::{Node, judge};
use packhorse_crash::proxy::Way;
use rustix::process::Signal;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

#[test]
fn a_bridge_is_changed_live_and_kept_over_restarts() {
    let (_dir, mut a, b) = pair();
    let [eu, local, other] = ["orders.eu", "orders.local", "other"].map(|queue| a.fill(queue, 50));
    a.bridge_to(&b, "--include orders.* --exclude #.local");
    assert_eq!(judge([&eu], b.take(eu.queue, 50)), NONE);
    a.await_depth(eu.queue, 0);
    assert_eq!(
        [a.count(local.queue, "ready"), a.count(other.queue, "ready")],
        [50, 50]
    );
    assert_eq!(a.get("bridges/link")["confirmed_total"], 50);
    assert!(b.cli("lane show orders.eu").contains("link"));

    a.bridge_to(&b, "--include other");
    assert_eq!(judge([&other], b.take(other.queue, 50)), NONE);
    for (change, state) in [("stop", "disabled"), ("start", "up")] {
        a.cli(&format!("bridge {change} link"));
        a.kill();
        a.start();
        a.await_output("bridge list", &format!(" {state} "));
        a.cli("send other x");
    }
    b.await_depth("other", 2);

    a.cli("bridge remove link");
    a.broker().signal(Signal::TERM);
    assert_eq!(a.await_exit(), Some(0));
    a.start();
    assert_eq!(a.try_cli("bridge show link").status.code(), Some(1));
}

#[test]
fn a_reload_applies_the_bridges_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.toml");
    let b = Node::new(dir.path(), "b").started();
    let write = |rest| {
        std::fs::write(
            &file,
            format!("[[bridge]]\nname = 'f'\npeer = '{}'\n{rest}", b.address()),
        )
        .unwrap()
    };

    write("include = ['one']");
    let a = Node::new(dir.path(), "a")
        .with(&["--config", file.to_str().unwrap()])
        .started();
    let reload = || a.broker().request("POST", "/api/v1/config/reload", "{}").0;
    assert_eq!(a.try_cli("bridge remove f").status.code(), Some(1));

    write("include = ['two']\nmode = 'sometimes'");
    assert_ne!(reload(), 200);
    a.fill("one", 5);
    b.await_depth("one", 5);

    write("include = ['two']\ndirection = 'pull'");
    a.broker().signal(Signal::HUP);
    b.fill("two", 5);
    a.await_depth("two", 5);

    // Removing a bridge from the file also clears its stopped state and any definition that replaced it.
    let remove = || {
        std::fs::write(&file, "").unwrap();
        assert_eq!(reload(), 200);
        a.until("the removal", || a.get("bridges")["bridges"][0].is_null());
    };
    a.cli("bridge stop f");
    remove();

    for replaces in [false, true] {
        if replaces {
            a.cli(&format!(
                "bridge add f --include old --peer {}",
                b.address()
            ));
        }
        write("include = 'one'");
        assert_eq!(reload(), 200);
        a.await_output("bridge list --json", r#""enabled":true,"origin":"file""#);
        remove();
    }
}

/// Fault scenario FS-75.
#[test]
fn messages_follow_the_consumer_back_over_one_connection() {
    let (_dir, a, b) = pair();
    a.bridge_to(&b, "--include # --mode dynamic --direction both");
    a.fill("q", 10);
    b.cli("receive q --count 10 --no-ack --timeout 90s");
    b.cli("receive q --count 5 --timeout 90s");
    let numbers: Vec<u64> = a
        .take("q", 5)
        .iter()
        .map(|receipt| receipt.number)
        .collect();
    assert_eq!(numbers, [5, 6, 7, 8, 9]);
    b.await_depth("q", 0);
}

#[test]
fn a_reversed_migration_keeps_a_message_with_a_duplicate_id() {
    let (_dir, a, b) = pair();
    b.cli("send q x --property _AMQ_DUPL_ID=mine");
    a.bridge_to(&b, "--include q --protocol amqp --direction pull");
    b.await_depth("q", 0);
    a.cli(&format!(
        "bridge add back --include q --protocol amqp --peer {}",
        b.address()
    ));
    a.until("the message to rest", || {
        (a.count("q", "depth"), b.count("q", "ready")) == (0, 1)
    });
    assert!(
        b.cli("receive q --count 1 --timeout 90s --json")
            .contains(r#""_PACKHORSE_ORIG_DUPL_ID":"mine""#)
    );
}

/// Fault scenario FS-65.
#[test]
fn a_full_queue_stalls_only_its_own_lane() {
    let (_dir, a, b) = pair();
    b.cli("queue create full --max-messages 500 --full reject");
    a.bridge_to(&b, "--include # --window 50");
    let [full, free] = ["full", "free"].map(|queue| a.fill(queue, 1000));
    assert_eq!(judge([&free], b.take("free", 1000)), NONE);
    a.await_depth("full", 500);
    a.await_output("lane show full", "target-full");
    assert_eq!(b.count("full", "depth"), 500);
    assert_eq!(a.get("lanes/full")["backlog"], 500);
    assert_eq!(judge([&full], b.take("full", 1000)), NONE);
}

/// Fault scenario FS-71.
#[test]
fn cuts_lose_and_double_nothing() {
    let (_dir, a, b) = pair();
    let sent = a.fill("q", 5000);
    a.cli("send volatile x --count 2000 --durable=false");
    a.cli("send large --size 5MB");

    // The first return flags the message, and later ones change nothing.
    a.cli("receive large --no-ack --json");
    let large = a.cli("receive large --no-ack --json");
    b.isolate();
    a.bridge_to(&b, "--include #");
    for bytes in [50, 30_000, 200_000, 1_500_000] {
        let cut = b.proxy.cut_next(0, Way::ToBroker, bytes, true);
        b.heal();
        a.until("the cut", || {
            cut.try_recv().is_ok() || a.get("status")["totals"]["depth"] == 0
        });
        b.isolate();
    }

    b.heal();
    for queue in ["q", "volatile", "large"].iter() {
        a.await_depth(queue, 0);
    }

    assert_eq!(judge([&sent], b.take("q", 5000)), NONE);
    assert_eq!(b.count("volatile", "depth"), 2000);
    assert!(
        b.cli("receive large --json") == large,
        "the large message has changed"
    );
}

/// Fault scenario FS-79.
#[test]
fn a_peer_that_fails_the_handshake_is_reported_and_retried() {
    let (_dir, a, b) = pair();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    b.proxy.redirect(other.local_addr().ok());
    let sent = a.fill("q", 20);
    a.bridge_to(&b, "--include q");

    for answer in ["HTTP/1.1 400 Bad Request\r\n\r\n", ""] {
        other
            .accept()
            .unwrap()
            .0
            .write_all(answer.as_bytes())
            .unwrap();
    }

    b.isolate();
    a.until("a reason", || a.get("bridges/link")["reason"].is_string());
    b.heal();
    assert_eq!(judge([&sent], b.take("q", 20)), NONE);
}

#[test]
fn an_unreachable_peer_and_a_bridge_to_itself_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let a = Node::new(dir.path(), "a").started();
    let sent = a.fill("q", 20);

    // The local port of a connection is reserved, and nothing listens on it.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    for (peer, code) in [
        (closed.local_addr().unwrap().to_string(), "unreachable"),
        (a.address(), "self-connection"),
    ] {
        let output = a.try_cli(&format!("bridge add link --peer {peer} --include #"));
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stderr).contains("not up"),
            "{output:?}"
        );
        a.await_output("bridge show link", code);
        assert_eq!(a.get("bridges/link")["backlog"], 20);
    }

    a.await_output("status", "ALARM");
    assert_eq!(judge([&sent], a.take("q", 20)), NONE);
}

/// Fault scenario FS-21.
#[test]
fn a_copied_data_directory_is_refused() {
    let (dir, mut a, b) = pair();
    b.isolate();
    a.bridge_to(&b, "--include q");
    let sent = a.fill("q", 20);
    a.kill();

    let mut copy = Node::new(dir.path(), "copy");
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(a.dir.join("data"))
            .arg(&copy.dir)
            .status()
            .unwrap()
            .success()
    );

    b.heal();
    a.start();
    a.await_depth("q", 0);

    copy.start();
    copy.await_output("bridge list", " refused ");
    a.kill();
    copy.await_output("bridge show link", "forked-or-restored");
    a.start();
    copy.bridge_to(&a, "--include q");
    copy.await_output("bridge show link", "duplicate-broker");
    assert_eq!(copy.count("q", "ready"), 20);
    assert_eq!(judge([&sent], b.take("q", 20)), NONE);
}
