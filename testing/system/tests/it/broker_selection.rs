//! Which broker a command acts on.

use crate::common::{packhorse, refused};
use crate::rig::Rig;

#[test]
fn a_url_flag_outranks_the_variable_for_amqp() {
    let usual = Rig::start();
    let named = Rig::start();
    let url = named.broker.http();

    usual.run(&format!("send q x --url {url}"));
    assert_eq!(named.broker.queue("q")["depth"], 1);
    assert_eq!(usual.json("queue list")["queues"], serde_json::json!([]));
    assert_eq!(
        usual.run(&format!("receive q --count 1 --url {url}")),
        "x\n"
    );
}

#[test]
fn the_management_address_alone_leads_to_the_same_broker() {
    let rig = Rig::start();
    rig.run("send q x");

    let output = rig
        .broker
        .command(&["receive", "q", "--count", "1"])
        .env_remove("PACKHORSE_AMQP")
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"x\n", "{output:?}");
}

#[test]
fn a_management_command_refuses_if_only_an_amqp_address_is_named() {
    let rig = Rig::start();
    let mut command = packhorse();
    command
        .args(["queue", "list"])
        .env("PACKHORSE_AMQP", rig.broker.amqp());

    let (code, error) = refused(command);
    assert!(
        code == Some(2) && error.contains("--url or PACKHORSE_URL"),
        "{error}"
    );
}

#[test]
fn a_directory_and_a_url_must_not_be_named_together() {
    let rig = Rig::start();
    let output = rig.output(&format!(
        "user add ann --no-password --data elsewhere --url {}",
        rig.broker.http()
    ));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(!rig.dir.path().join("elsewhere").exists());
}
