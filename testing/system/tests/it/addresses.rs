//! Address settings, expiry and delay on the real binary.

use crate::common::{Broker, get_text};
use packhorse_model::PolicySetting;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../../../docs/guides/address-settings.md");

fn done(broker: &Broker, line: &str) -> String {
    broker.done(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn the_manual_lists_every_setting_and_its_commands_work() {
    for setting in PolicySetting::ALL {
        assert!(
            PAGE.contains(&format!("`{}`", setting.name)),
            "{}",
            setting.name
        );
    }
    for page in [PAGE, include_str!("../../../../docs/guides/time.md")] {
        crate::manual::walk(page, "2");
    }
}

#[test]
fn a_reload_changes_existing_queues_and_own_settings_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("packhorse.toml");
    let example = PAGE.split("```").nth(1).unwrap().trim_start_matches("toml");
    std::fs::write(&file, example).unwrap();
    let start = || {
        Broker::start(
            dir.path(),
            &["--shards", "2", "--config", file.to_str().unwrap()],
        )
    };
    let broker = start();
    done(&broker, "send orders.eu later --delay 1d");
    done(
        &broker,
        "queue create orders.us --max-bytes 1kB --expiry queue://stale",
    );
    let limits = |broker: &Broker| {
        ["orders.eu", "orders.us"].map(|name| broker.queue(name)["settings"]["max_bytes"].take())
    };
    assert_eq!(limits(&broker), [1 << 30, 1000]);

    std::fs::write(&file, "[[address]]\nmatch = '#'\nttl = 'soon'").unwrap();
    assert_eq!(broker.run(&["config", "reload"]).status.code(), Some(1));
    assert_eq!(limits(&broker), [1 << 30, 1000]);
    std::fs::write(
        &file,
        "[[address]]\nmatch = '#'\nttl = '1ms'\nmax_bytes = 5000",
    )
    .unwrap();
    done(&broker, "config reload");
    assert_eq!(limits(&broker), [5000, 1000]);

    broker.kill();
    let broker = start();
    let shown: Value =
        serde_json::from_str(&done(&broker, "address show orders.us --json")).unwrap();
    assert_eq!(
        shown["own"],
        json!({ "max_bytes": 1000, "expiry": "stale" })
    );
    assert_eq!(broker.queue("orders.us")["settings"]["ttl_ms"], 1);
    done(&broker, "send orders.us brief");
    assert_eq!(
        done(&broker, "receive stale --count 1 --timeout 60s"),
        "brief\n"
    );
    let metrics = get_text(&broker.url(), "/metrics");
    for line in [
        "packhorse_queue_scheduled 1",
        "packhorse_queue_expired_total 1",
    ] {
        assert!(metrics.lines().any(|actual| actual == line), "{line}");
    }
}

#[test]
fn scheduled_messages_can_be_listed_and_canceled_and_expired_ones_retried() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    for message in ["first --delay 1d", "second --delay 2d", "brief --ttl 1ms"] {
        done(&broker, &format!("send q {message}"));
    }
    done(&broker, "receive Expiry --count 1 --timeout 60s --no-ack");
    let scheduled = |broker: &Broker| {
        let page: Value =
            serde_json::from_str(&done(broker, "queue browse q --state scheduled --json")).unwrap();
        page["messages"].as_array().unwrap().clone()
    };
    done(
        &broker,
        &format!(
            "message delete q {}",
            scheduled(&broker)[0]["sequence"].as_str().unwrap()
        ),
    );
    broker.kill();
    let broker = Broker::start(dir.path(), &[]);
    let [left] = &scheduled(&broker)[..] else {
        panic!("one message is left")
    };
    assert_eq!(
        (
            left["body"].as_str(),
            left["due_in_ms"].as_u64().unwrap().div_ceil(86_400_000)
        ),
        (Some("second"), 2)
    );
    done(&broker, "queue retry Expiry");
    assert_eq!(
        done(&broker, "receive q --count 1 --timeout 60s"),
        "brief\n"
    );
}
