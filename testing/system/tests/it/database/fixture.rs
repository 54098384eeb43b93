//! A database that a released broker has written must open whole. Never change a dump.

use super::Site;

/// The output of `pg_dump` after a graceful stop of node `a`, at schema version 7.
const VERSION_7: &str = include_str!("../../fixtures/database-7.sql");
/// The same at schema version 14, from `fixtures/retained-data.sh`.
const RETAINED_14: &str = include_str!("../../fixtures/retained-14.sql");

fn restore_dump(text: &str) -> Site {
    let site = Site::new();
    let dump = site.server.write("dump.sql", text);
    let mut restore = site.server.command("psql");
    let restored = restore
        .args(["-X", "-v", "ON_ERROR_STOP=1", "-U", "packhorse", "-f"])
        .arg(dump)
        .output()
        .unwrap();
    assert!(restored.status.success(), "{restored:?}");
    site
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_dump_with_retained_messages_and_running_jobs_opens_whole() {
    let site = restore_dump(RETAINED_14);
    crate::retention::upgrade::check_opens_whole(|| {
        site.end_lease();
        site.start()
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_dump_of_schema_version_7_opens_whole() {
    let site = restore_dump(VERSION_7);
    let broker = site.start();
    let run = |user: &str, line: &str| {
        let mut command = broker.command(&Vec::from_iter(line.split(' ')));
        let output = command
            .env("PACKHORSE_USER", user)
            .env("PACKHORSE_PASSWORD", format!("{user}-password"))
            .output();
        let output = output.unwrap();
        if !output.status.success() {
            return None;
        }
        Some(String::from_utf8(output.stdout).unwrap())
    };
    let admin = |line: &str| run("admin", line).unwrap_or_else(|| panic!("{line} failed"));
    let take = |source: &str, count: u32| {
        admin(&format!("receive {source} --count {count} --timeout 2min"))
    };

    assert!(
        run("clerk", "send orders third").is_some() && run("clerk", "send stock refused").is_none()
    );
    for (line, phrases) in [
        ("token list admin", &["ci"][..]),
        ("bridge list", &["partner", "disabled"]),
        ("queue show orders", &["orders.dead", "500"]),
        ("queue browse later", &["delayed"]),
        ("queue browse orders --json", &["region", "eu"]),
        ("tx list", &["7:01:01"]),
    ] {
        let output = admin(line);
        assert!(
            phrases.iter().all(|phrase| output.contains(phrase)),
            "{line}: {output}"
        );
    }
    assert_eq!(take("orders", 4), "urgent\nfirst\nsecond\nthird\n");
    assert_eq!(take("mailed", 1), "from sql\n");
    admin("send topic://prices 43");
    assert_eq!(
        take("topic://prices --subscription audit --client-id shop", 2),
        "42\n43\n"
    );
    assert_eq!(
        ["later", "paused"].map(|queue| admin(&format!("receive {queue} --timeout 200ms"))),
        ["", ""]
    );
    admin("queue resume paused");
    assert_eq!(take("paused", 1), "waiting\n");
    assert_eq!(take("stock", 1), "free\n");
    admin("tx commit 7:01:01 --reason test");
    assert_eq!(take("invoices", 1), "prepared\n");
    super::until("all but the delayed message to be gone", || {
        site.count("ref") == 1
    });
}
