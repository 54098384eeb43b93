//! An import that would lose a part of its file changes nothing, unless the operator asks for the rest.

use crate::rig::Rig;
use crate::users::{basic, call, start_with_admin};
use packhorse_test_support::until;
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;

/// Returns RabbitMQ's files, each with a queue `q` and one loss, and a word of that loss.
fn files_with_a_loss() -> Vec<(Value, &'static str)> {
    let policy = |pattern: &str, definition: Value| json!([{ "name": "p", "pattern": pattern, "definition": definition }]);
    let lists = [
        (
            "policies",
            policy(r"^(q)\1?", json!({ "dead-letter-exchange": "dlx" })),
            "policy",
        ),
        (
            "policies",
            policy("q", json!({ "federation-upstream-set": "all" })),
            "federation",
        ),
        (
            "exchanges",
            json!([{ "name": "e", "type": "x-random" }]),
            "x-random",
        ),
        (
            "bindings",
            json!([{ "source": "absent", "destination": "q" }]),
            "absent",
        ),
        (
            "parameters",
            json!([{ "component": "shovel", "name": "s" }]),
            "shovel",
        ),
        (
            "permissions",
            json!([{ "user": "nobody", "read": ".*" }]),
            "nobody",
        ),
        (
            "queues",
            json!([{ "name": "q" }, { "name": "q", "durable": false }]),
            "repeated",
        ),
    ];

    let mut files = Vec::new();
    for (list, items, word) in lists {
        let mut file = json!({ "vhosts": [{ "name": "/" }], "queues": [{ "name": "q" }] });
        file[list] = items;
        files.push((file, word));
    }
    files
}

#[test]
fn a_loss_refuses_rabbitmqs_file_on_every_path() {
    let rig = Rig::start();
    let post = |query: &str, file: &Value| {
        let path = format!("/api/definitions{query}");
        call(&rig.broker, &[], "POST", &path, &file.to_string())
    };
    let before = rig.run("definitions export");

    for (file, word) in files_with_a_loss() {
        rig.write("old.json", file.to_string());
        rig.assert_refused("import old.json", word);
        rig.assert_refused("definitions import old.json", word);
        rig.assert_refused("definitions import old.json --dry-run", "--partial");

        let (status, answer) = post("", &file);
        assert_eq!(status, 400, "{answer}");
        assert!(answer.to_string().contains(word), "{answer}");
    }
    assert_eq!(rig.run("definitions export"), before);
    assert!(!rig.dir.path().join("definitions.toml").exists());

    for (file, word) in files_with_a_loss() {
        rig.write("old.json", file.to_string());
        let report = rig.run("import old.json --partial --force");
        assert!(
            report.starts_with("lost:\n") && report.contains(word),
            "{report}"
        );

        rig.run("definitions import old.json --partial");
        assert_eq!(post("?partial=true", &file).0, 200, "{file}");
    }
    assert_eq!(rig.broker.queue("q")["depth"], 0);
}

#[test]
fn an_ordinary_export_of_rabbitmq_loses_nothing() {
    let file = json!({
        "rabbit_version": "4.2.5",
        "vhosts": [{ "name": "/", "limits": [] }],
        "users": [{ "name": "guest", "password": "guest", "tags": ["administrator"] }],
        "permissions": [{ "user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*" }],
        "global_parameters": [{ "name": "internal_cluster_id", "value": "rabbitmq-cluster-id-9" }],
        "queues": [{ "name": "q", "vhost": "/", "arguments": { "x-queue-type": "quorum" } }],
    });
    let rig = Rig::start();
    rig.write("old.json", file.to_string());

    assert!(!rig.run("import old.json").contains("lost:"));
    rig.run("definitions import old.json");
    assert_eq!(rig.broker.queue("q")["depth"], 0);
}

#[test]
fn a_host_that_the_file_only_mentions_keeps_its_limits() {
    let rig = Rig::start();
    rig.run("vhost add shop --max-queues 7");

    let file = json!({ "queues": [{ "name": "q", "vhost": "shop" }] });
    rig.write("old.json", file.to_string());
    rig.run("definitions import old.json");

    let exported = rig.run("definitions export");
    assert!(exported.contains("max_queues = 7"), "{exported}");
    assert!(exported.contains("shop.q"), "{exported}");
}

#[test]
fn the_report_leads_with_lost_availability() {
    let classic = |store: &str| {
        format!(
            "<broker useJmx='true'><plugins><bean/></plugins>\n<persistenceAdapter>{store}</persistenceAdapter></broker>"
        )
    };
    let rig = Rig::start();

    for (file, element) in [
        (
            classic("<kahaDB><locker><shared-file-locker/></locker></kahaDB>"),
            "shared-file-locker",
        ),
        (
            classic("<replicatedLevelDB replicas='3'/>"),
            "replicatedLevelDB",
        ),
        (
            classic("<jdbcPersistenceAdapter/>"),
            "jdbcPersistenceAdapter",
        ),
        (
            "<core><x/>\n<ha-policy><replication/></ha-policy></core>".into(),
            "ha-policy",
        ),
    ] {
        rig.write("old.xml", file);
        rig.assert_refused("import old.xml --out refused", element);

        let report = rig.run("import old.xml --partial --force");
        let expected = format!("lost:\nline 2: <{element}>: high availability is lost");
        assert!(report.starts_with(&expected), "{report}");
    }
    assert!(!rig.dir.path().join("refused").exists());

    rig.write(
        "old.xml",
        "<broker><persistenceAdapter><kahaDB/></persistenceAdapter></broker>",
    );
    assert!(!rig.run("import old.xml --force").contains("lost:"));
}

#[test]
fn a_file_of_another_kind_is_told_what_the_command_reads() {
    let rig = Rig::start();
    rig.write("rabbitmq.conf", "listeners.tcp.default = 5672\n");
    rig.write("broker.xml", "<core/>");

    rig.assert_refused("import rabbitmq.conf", "rabbitmqctl export_definitions");
    for file in ["rabbitmq.conf", "broker.xml"] {
        rig.assert_refused(&format!("definitions import {file}"), "this command reads");
    }
}

#[test]
fn a_file_that_demotes_the_last_administrator_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_admin(dir.path());
    let admin = [basic("admin")];
    let file = json!({
        "queues": [{ "name": "q", "vhost": "/" }],
        "users": [{ "name": "admin", "password": "hunter2", "tags": [] }],
    });

    let (status, answer) = call(
        &broker,
        &admin,
        "POST",
        "/api/definitions",
        &file.to_string(),
    );
    assert_eq!(status, 400, "{answer}");
    assert_eq!(call(&broker, &admin, "GET", "/api/v1/queues/q", "").0, 404);
}

#[test]
fn a_file_that_names_an_exclusive_queue_changes_nothing() {
    let rig = Rig::start_in(tempfile::tempdir().unwrap(), &["--stomp", "127.0.0.1:0"]);
    let mut owner = TcpStream::connect(rig.broker.facts["stomp"][0].as_str().unwrap()).unwrap();
    let frames = "CONNECT\naccept-version:1.2\n\n\0SUBSCRIBE\nid:0\ndestination:/queue/own\nexclusive:true\n\n\0";
    owner.write_all(frames.as_bytes()).unwrap();
    until("the queue", || rig.run("queue list").contains("own"));

    rig.write(
        "new.toml",
        "[[queue]]\nname = 'first'\n[[queue]]\nname = 'own'",
    );
    rig.assert_refused("definitions import new.toml", "exclusive");
    assert!(!rig.run("queue list").contains("first"));
}
