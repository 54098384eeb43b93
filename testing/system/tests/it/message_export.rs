//! Export and import of messages.

use crate::rig::Rig;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_client::Message;
use serde_json::json;

#[tokio::test]
async fn an_export_restores_messages_byte_for_byte() {
    let rig = Rig::start();
    let client = rig.worker().await;
    let typed = Message::new("grüße\n")
        .with_property("z", 1_u8)
        .with_property("a", i64::MAX)
        .with_group_sequence(3);
    let messages = [
        typed,
        Message::new(vec![0xff_u8, 0]),
        Message::new(b"bytes".to_vec()),
        Message::new(vec![7_u8; 1_700_000]),
        Message::new(""),
    ];
    for message in messages.clone() {
        client.send("q", message).await;
    }
    rig.run("queue export q saved");
    assert_eq!(
        rig.run("queue import copy saved"),
        "5 messages imported into copy\n"
    );
    for _ in messages {
        let [original, copy] = [client.take("q").await, client.take("copy").await];
        assert!(original.1.encoded() == copy.1.encoded());
        for (consumer, delivery) in [original, copy] {
            delivery.ack().unwrap();
            consumer.close().await.unwrap();
        }
    }
}

#[test]
fn an_export_keeps_delays_and_durability_and_can_be_edited() {
    let rig = Rig::start();
    rig.run("send q later --delay 5h");
    rig.run("send q wrong --raw --durable=false --property _AMQ_DUPL_ID=1");
    rig.write(
        "edited",
        rig.run("queue export q").replace("wrong", "right"),
    );
    rig.run("queue purge q");
    rig.run("queue import q edited");
    assert_eq!(
        [
            rig.bodies("q --state scheduled"),
            rig.bodies("q --state ready")
        ],
        ["later", "right"]
    );
    assert_eq!(rig.crash().bodies("q"), "later");
}

#[test]
fn an_import_takes_windows_files_and_names_a_bad_line_before_any_change() {
    let rig = Rig::start();
    let good = "\u{feff}{\"body\": \"a\"}\r\n\r\n \t\r\n{\"body\": \"ü\"}";
    for bad in [
        "{\"body\": ",
        "[1]",
        "{}",
        r#"{"bdy": 1}"#,
        r#"{"body": 1, "priority": 300}"#,
        r#"{"amqp": "AAAA"}"#,
    ] {
        let text = format!("{good}\r\n{bad}\r\n");
        rig.write("bad", &text);
        rig.assert_refused("queue import q bad", "bad: line 5: ");
        let (status, problem) = rig.call("POST", "/queues/q/messages/import", &text);
        assert!(
            status == 400 && problem["detail"].as_str().unwrap().starts_with("line 5: "),
            "{problem}"
        );
    }
    rig.write("bad", b"{\"body\": \"a\"}\n{\"body\": \"\xfc\"}");
    rig.assert_refused("queue import q bad", "bad: line 2: must be UTF-8");
    assert_eq!(rig.json("queue list")["queues"], json!([]));
    for content in [
        good.into(),
        Vec::from_iter(good.encode_utf16().flat_map(u16::to_le_bytes)),
    ] {
        rig.write("good", content);
        rig.run("queue import q good");
    }
    rig.run("queue update q --max-messages 5");
    rig.assert_refused("queue import q good", "continue with --skip 1");
    rig.run("queue update q --max-messages 6");
    rig.run("queue import q good --skip 1");
    assert_eq!(rig.bodies("q"), "a ü a ü a ü");
}

#[test]
fn unusual_bodies_survive_two_exports() {
    let rig = Rig::start();
    let header = b"\x00\x53\x70\xc0\x02\x01\x41";
    let two_sections_and_footer =
        b"\x00\x53\x75\xa0\x01a\x00\x53\x75\xa0\x01b\x00\x53\x78\xc1\x01\x00";
    let sequence = b"\x00\x53\x76\xc0\x03\x01\x50\x07";
    let float = b"\x00\x53\x77\x72\x3d\xcc\xcc\xcd";
    let bodies: [(&[u8], u32); 4] = [
        (two_sections_and_footer, 0),
        (sequence, 0),
        (float, 0),
        (b"not AMQP", 0x100),
    ];
    let originals = bodies.map(
        |(body, format)| json!({ "amqp": BASE64_STANDARD.encode([header, body].concat()), "message_format": format }),
    );
    let mut messages = originals.to_vec();
    for queue in ["q", "copy"] {
        rig.import(queue, messages);
        messages = rig
            .run(&format!("queue export {queue}"))
            .lines()
            .map(|line| line.parse().unwrap())
            .collect();
    }
    assert_eq!(
        Vec::from_iter(messages.iter().map(|message| &message["amqp"])),
        originals.each_ref().map(|message| &message["amqp"])
    );
}

#[test]
fn an_import_from_standard_input_names_an_unusable_temporary_folder() {
    let rig = Rig::start();
    let mut import = rig.broker.command(&["queue", "import", "q"]);
    let folder = rig.dir.path().join("missing");
    import.env("TMPDIR", &folder);
    let (code, error) = crate::common::refused(import);
    assert!(
        code == Some(1) && error.contains(&format!("temporary folder {}", folder.display())),
        "{error}"
    );
}
