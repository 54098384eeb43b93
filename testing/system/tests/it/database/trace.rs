//! What the database has of a message's producer, and of an erased message.

use super::Site;
use crate::retention::erasure::{SECRET, send_and_erase};
use crate::retention::producers::{trace_each_protocol, with_logins};
use packhorse_test_support::until;

#[test]
#[ignore = "needs PostgreSQL"]
fn a_trace_names_the_producer_over_each_protocol_on_postgres() {
    let site = Site::new();
    let start = || site.spawn(with_logins(&mut site.serve()));
    trace_each_protocol(start(), |broker| {
        broker.kill();
        site.end_lease();
        start()
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_dump_lacks_erased_text_on_postgres() {
    let site = Site::new();
    let broker = site.start();
    send_and_erase(&broker, site.dir.path());
    until("large messages are removed", || site.count("garbage") == 0);

    let dump = site.server.command("pg_dump").arg("packhorse").output();
    let dump = String::from_utf8(dump.unwrap().stdout).unwrap();
    let contains = |text: &str| {
        let hex = String::from_iter(text.bytes().map(|byte| format!("{byte:02x}")));
        dump.contains(text) || dump.contains(&hex)
    };
    assert!(contains("kept-retained") && contains("kept-waiting"));
    assert!(!contains(SECRET));
}
