//! What the client commands tell an operator: long lists, alarms, text from peers, and reasons for waiting.

use crate::common::{Broker, get_text, packhorse};
use packhorse_broker::{
    Alarm, Command, ListPage, QueueReport, Refusal, RefusalKind, Reply, ShardReport, TxPage,
    TxReport, TxState, View,
};
use packhorse_http::{Gateway, HttpLimits, Node, Phase, Server};
use packhorse_model::{QueueId, ShardId, TxnId};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

/// Serves the real management API over one shard that `shard` plays. Returns the server and its URL.
fn api(shard: impl Fn(Command) -> Reply + Send + Sync + 'static) -> (Server, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let gateway = Arc::new_cyclic(|gateway: &Weak<Gateway>| {
        let gateway = gateway.clone();
        Gateway::new(1, Duration::from_secs(60), move |_, id, command| {
            gateway.upgrade().unwrap().reply(id, shard(command))
        })
    });
    let node = Arc::new(Node::new("test".into(), serde_json::Value::Null));
    node.enter(Phase::Ready);

    let server = Server::start(listener, None, gateway, node, HttpLimits::default()).unwrap();
    (server, url)
}

fn printed(url: &str, line: &str) -> String {
    let output = packhorse()
        .args(line.split(' '))
        .args(["--url", url])
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn alarm(code: &'static str, text: &str) -> Reply {
    Reply::Shard(Box::new(ShardReport {
        alarms: vec![Alarm {
            code,
            text: text.into(),
        }],
        ..ShardReport::default()
    }))
}

#[test]
fn queue_list_takes_one_request_per_thousand_queues() {
    const QUEUES: usize = 10_000;
    let (request, requests) = mpsc::channel();
    let (server, url) = api(move |command| {
        let Command::QueueList { after, limit } = command else {
            panic!("{command:?}")
        };
        request.send(()).unwrap();
        let first = after.map_or(0, |name| name.parse::<usize>().unwrap() + 1);

        let report = |n| QueueReport {
            id: QueueId(n as u64),
            name: format!("{n:05}"),
            settings: Default::default(),
            shard: 0,
            counters: Default::default(),
            oldest_age_ms: None,
            full: None,
            home_node: None,
            transferred_total: None,
        };
        Reply::Queues(ListPage {
            queues: (first..QUEUES).take(limit).map(report).collect(),
            more: first + limit < QUEUES,
        })
    });

    let table = printed(&url, "queue list");
    let rows = table.lines().skip(1);
    let names = rows.map(|row| row[..5].parse::<usize>().unwrap());
    assert!(names.eq(0..QUEUES));
    assert_eq!(requests.try_iter().count(), QUEUES / 1000);
    server.stop();
}

#[test]
fn text_from_a_peer_is_escaped() {
    const TEXT: &str = "a\nforged\r\x1b[2J\u{9b}\u{202e}\u{2028}";
    let transaction = || TxReport {
        view: View {
            txn: TxnId {
                run: 1,
                number: 1,
                home: ShardId(0),
            },
            xid: None,
            state: TxState::Associated,
            age_ms: 0,
            wall_ms: 0,
            client: TEXT.into(),
            connections: Vec::new(),
            cause: None,
            parts: Vec::new(),
            lost: Vec::new(),
            volatile: 0,
            decided: None,
        },
        parts: Vec::new(),
        lost: Vec::new(),
    };

    let (server, url) = api(move |command| match command {
        Command::Status => alarm("link-takeover", TEXT),
        Command::TxLocals { .. } | Command::TxList { .. } => Reply::Transactions(TxPage {
            transactions: vec![transaction()],
            next: None,
        }),
        Command::TxShow { .. } => Reply::Transaction(Box::new(transaction())),
        _ => Reply::Refused(Refusal {
            kind: RefusalKind::Conflict,
            code: "in-use",
            detail: TEXT.into(),
        }),
    });

    for line in [
        "tx list --local",
        "tx list",
        "tx show 1:aa:",
        "status",
        "queue delete q",
    ] {
        let text = printed(&url, line);
        assert!(
            text.contains(r"a\nforged\r\u{1b}[2J\u{9b}\u{202e}\u{2028}") && !text.contains('\x1b'),
            "{line}: {text:?}"
        );
    }
    server.stop();
}

#[test]
fn alarms_appear_in_status_and_metrics() {
    for code in ["disk-full", "link-takeover", "queue-limit"] {
        let (server, url) = api(move |_| alarm(code, "advice"));
        assert!(printed(&url, "status").contains(&format!("\nALARM {code} ")));
        assert!(
            printed(&url, "status --json")
                .contains(&format!(r#"[{{"code":"{code}","text":"advice"}}]"#))
        );
        assert!(
            get_text(&url, "/metrics")
                .contains(&format!("\npackhorse_alarm{{code=\"{code}\"}} 1\n"))
        );
        server.stop();
    }
}

#[test]
fn send_says_why_it_waits_and_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let (server, disk_full) = api(|_| alarm("disk-full", "no space left"));

    let senders = [
        (
            "a",
            Some(broker.http()),
            "queue a is full (max_messages = 1)",
        ),
        ("b", None, "queue b is full or the data disk is full"),
        ("c", Some(disk_full), "no space left"),
    ]
    .map(|(queue, url, reason)| {
        broker.done_line(&format!(
            "queue create {queue} --max-messages 1 --full block"
        ));

        let mut send = broker.command(&["send", queue, "x", "--count", "5"]);
        send.env_remove("PACKHORSE_URL");
        if let Some(url) = url {
            send.env("PACKHORSE_URL", url);
        }
        send.stdout(Stdio::null()).stderr(Stdio::piped());
        (queue, send.spawn().unwrap(), reason)
    });

    for (queue, mut sender, reason) in senders {
        let mut notices = BufReader::new(sender.stderr.take().unwrap()).lines();
        assert!(notices.any(|line| line.unwrap().contains(reason)));
        drop(notices);

        assert_eq!(
            broker.done(&["receive", queue, "--count", "5"]),
            "x\n".repeat(5)
        );
        assert!(sender.wait().unwrap().success());
    }
    server.stop();
}
