//! In-doubt branches as an operator sees them: the alarm, forced purges and refusals.

use crate::common::{self, Broker};

pub(crate) fn get(address: &str, path: &str) -> String {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .build()
        .new_agent();
    let mut response = agent.get(format!("http://{address}{path}")).call().unwrap();
    assert_eq!(response.status(), 200, "{path}");
    response.body_mut().read_to_string().unwrap()
}

#[test]
fn a_branch_that_is_in_doubt_for_too_long_raises_an_alarm_until_it_is_decided() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--set", "transactions.in_doubt_alarm_ms=1"]);
    let alarmed = |broker: &Broker| {
        broker
            .done(&["status"])
            .contains("ALARM transactions-in-doubt")
    };
    assert!(!alarmed(&broker));

    broker.done(&["tx", "prepare", "-5:01:02", "--send", "q=x"]);
    while !alarmed(&broker) {}
    let metrics = get(&broker.http(), "/metrics");
    assert!(
        metrics.contains("\npackhorse_alarm{code=\"transactions-in-doubt\"} 1\n"),
        "{metrics}"
    );
    assert!(
        metrics.contains("\npackhorse_transactions_in_doubt 1\n"),
        "{metrics}"
    );

    broker.done(&["tx", "rollback", "-5:01:02", "--reason", "enough"]);
    assert!(!alarmed(&broker));
}

#[test]
fn a_queue_is_purged_of_work_in_doubt_by_force_and_the_branch_remembers_who_did_it() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    for (address, text) in [("q", "one"), ("q", "two"), ("r", "three")] {
        broker.done(&["send", address, text]);
    }
    broker.done_line("tx prepare 1:aa: --send q=new --receive q --receive r");

    let metrics = get(&broker.http(), "/metrics");
    for line in [
        r#"packhorse_queue_prepared_in{queue="q"} 1"#,
        r#"packhorse_queue_prepared_out{queue="q"} 1"#,
        r#"packhorse_queue_prepared_out{queue="r"} 1"#,
        "packhorse_queue_prepared_out 0",
    ] {
        assert!(
            metrics.lines().any(|metric| metric == line),
            "{line}: {metrics}"
        );
    }

    let purge = [
        "queue", "purge", "q", "--force", "--reason", "a flood", "--who", "ann",
    ];
    assert_eq!(
        broker.done(&purge),
        "2 messages of queue q removed\n",
        "one was ready, and one came back"
    );
    assert_eq!(
        broker.done(&["queue", "purge", "q"]),
        "0 messages of queue q removed\n"
    );

    let metrics = get(&broker.http(), "/metrics");
    assert!(!metrics.contains(r#"{queue="q"}"#), "{metrics}");
    let shown = broker.done(&["tx", "show", "1:aa:"]);
    assert!(
        shown.contains("a flood") && shown.contains("ann") && shown.contains("prepared"),
        "{shown}"
    );

    broker.done(&["tx", "commit", "1:aa:", "--reason", "sure"]);
    assert!(broker.done(&["tx", "list"]).contains("heuristically-mixed"));
}

#[test]
fn what_cannot_be_done_is_refused_with_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    broker.done(&["tx", "prepare", "1:aa:", "--send", "q=x", "--send", "r=y"]);

    for (words, code, said) in [
        (vec!["tx", "commit", "1:aa:"], 2, "--reason"),
        (
            vec!["tx", "commit", "1:aa:", "--reason", " "],
            1,
            "needs a reason",
        ),
        (
            vec!["tx", "commit", "1:ab:", "--reason", "r"],
            1,
            "there is no branch 1:ab:",
        ),
        (vec!["tx", "show", "aa"], 1, "not an xid: expected"),
        (
            vec!["tx", "forget", "1:aa:"],
            1,
            "commit it or roll it back first",
        ),
        (
            vec!["tx", "list", "--state", "doubtful"],
            1,
            "must be one of in-doubt, heuristic",
        ),
        (
            vec!["tx", "prepare", "1:aa:", "--send", "q=x"],
            1,
            "choose another, or see packhorse tx list",
        ),
        (vec!["tx", "prepare", "1:ac:"], 2, "the branch needs work"),
        (vec!["tx", "undo"], 2, "there is no verb `tx undo`"),
        (vec!["queue", "delete", "q"], 1, "branches in doubt (1:aa:)"),
        (vec!["queue", "delete", "q", "--force"], 1, "give a reason"),
        (vec!["queue", "delete", "q", "--reason", "r"], 2, "--force"),
        (vec!["queue", "purge", "q"], 1, "branches in doubt (1:aa:)"),
        (vec!["queue", "purge", "q", "--force"], 2, "--reason"),
    ] {
        let output = broker.run(&words);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{words:?}: {stderr}");
        assert!(stderr.contains(said), "{words:?}: {stderr}");
    }

    broker.done(&["tx", "commit", "1:aa:", "--reason", "sure", "--who", "ann"]);
    let output = broker.run(&["tx", "rollback", "1:aa:", "--reason", "r"]);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("heuristically-committed already by ann (sure)"),
        "{stderr}"
    );

    // What the page says of --json: the HTTP body. Only the age goes on.
    let mut shown: serde_json::Value =
        serde_json::from_str(&broker.done(&["tx", "show", "1:aa:", "--json"])).unwrap();
    let mut body = common::get(&broker.url(), "/api/v1/transactions/1:aa:");
    assert!(shown["age_ms"].take().as_u64() <= body["age_ms"].take().as_u64());
    assert_eq!(shown, body);
    assert_eq!(shown["decision"]["who"], "ann");
    assert_eq!(shown["decision"]["reason"], "sure");
}

#[test]
fn a_virtual_host_with_work_in_doubt_keeps_all_of_its_queues() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    broker.done(&["vhost", "create", "shop"]);
    broker.done(&["send", "vhost:shop.a", "kept"]);
    broker.done(&["tx", "prepare", "1:01:02", "--send", "vhost:shop.b=x"]);

    let delete = broker.command(&["vhost", "delete", "shop", "--force"]);
    let (_, said) = crate::common::refused(delete);
    assert!(said.contains("in doubt"), "{said}");

    let received = broker.done(&["receive", "vhost:shop.a", "--count", "1"]);
    assert_eq!(received, "kept\n");
}
