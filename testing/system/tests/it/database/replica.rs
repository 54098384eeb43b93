//! With `store.replication = sync`, a confirm means that a replica has the message.

use super::{Site, receive, until};
use crate::common::Broker;
use packhorse_postgres::Postgres;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};

const NAMES: &str = "synchronous_standby_names";
const WAITING_WRITERS: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name LIKE 'packhorse writer%'";

/// A server's checkpointer, which is stopped until this is dropped.
struct StoppedCheckpointer(Pid);

impl StoppedCheckpointer {
    fn of(server: &Postgres) -> StoppedCheckpointer {
        // The checkpointer applies earlier reloads before it begins a checkpoint.
        server.query("CHECKPOINT");
        let pids =
            server.query("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
        let pid = Pid::from_raw(pids[0].parse().unwrap()).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        StoppedCheckpointer(pid)
    }
}

impl Drop for StoppedCheckpointer {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

/// Starts a synchronous replica and a broker, and sends the message `first`.
fn start_replicated(site: &Site) -> (Postgres, Broker) {
    let replica = site.server.replica();
    site.server.set(NAMES, "*");
    let broker = site.start();
    broker.done(&["send", "q", "first"]);
    (replica, broker)
}

/// Starts a send, and returns when its commit waits for the replica.
fn blocked_send(site: &Site, broker: &Broker) -> Child {
    let sender = broker
        .command(&["send", "q", "second"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    site.server
        .until(&format!("SELECT count(*) > 0 {WAITING_WRITERS}"));
    sender
}

/// Checks that the writer waits for a replica again, and has confirmed nothing meanwhile.
fn assert_waits_again(site: &Site, sender: &mut Child) {
    until("another commit", || {
        assert!(
            sender.try_wait().unwrap().is_none(),
            "confirmed without a replica"
        );
        !site
            .server
            .query(&format!("SELECT 1 {WAITING_WRITERS}"))
            .is_empty()
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_that_is_woken_by_emptying_the_setting_is_not_confirmed() {
    let site = Site::new();
    let (replica, broker) = start_replicated(&site);
    replica.stop();
    let mut sender = blocked_send(&site, &broker);
    site.server.set(NAMES, "");
    until("the alarm", || {
        assert!(
            sender.try_wait().unwrap().is_none(),
            "confirmed without a replica"
        );
        broker
            .done(&["status"])
            .contains("synchronous_standby_names is empty")
    });
    site.server.set(NAMES, "*");
    assert_waits_again(&site, &mut sender);

    replica.launch();
    assert!(sender.wait().unwrap().success());
    site.server.crash();
    replica.promote();
    assert_eq!(replica.query("SELECT count(*) FROM packhorse.ref"), ["2"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_is_not_confirmed_if_the_setting_was_empty_only_while_nobody_looked() {
    let site = Site::new();
    let (_replica, broker) = start_replicated(&site);
    site.server.set(NAMES, "absent");
    site.server
        .until("SELECT sync_state = 'async' FROM pg_stat_replication");
    let mut sender = blocked_send(&site, &broker);
    broker.signal(Signal::STOP);
    site.server.set(NAMES, "");
    site.server
        .until(&format!("SELECT count(*) = 0 {WAITING_WRITERS}"));
    site.server.set(NAMES, "absent");
    // The checkpointer applies the setting before it begins a checkpoint.
    site.server.query("CHECKPOINT");
    broker.signal(Signal::CONT);
    assert_waits_again(&site, &mut sender);

    site.server.set(NAMES, "*");
    assert!(sender.wait().unwrap().success());
    assert_eq!(receive(&broker, "q", 2), "first\nsecond\n");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn without_visible_positions_a_commit_is_not_confirmed_until_the_checkpointer_has_applied_the_setting()
 {
    let site = Site::new();
    let (replica, broker) = start_replicated(&site);
    // The role can see the position of a replica only through its slot.
    replica.set("primary_slot_name", "");
    site.server
        .until("SELECT NOT bool_or(active) FROM pg_replication_slots");
    site.server
        .until("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'");
    site.server.set(NAMES, "");
    let checkpointer = StoppedCheckpointer::of(&site.server);
    site.server.set(NAMES, "*");
    let mut sender = broker
        .command(&["send", "q", "second"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("the alarm", || {
        assert!(
            sender.try_wait().unwrap().is_none(),
            "confirmed without waiting for the replica"
        );
        broker
            .done(&["status"])
            .contains("no commit has waited for a replica")
    });
    drop(checkpointer);
    assert!(sender.wait().unwrap().success());
    assert_eq!(receive(&broker, "q", 2), "first\nsecond\n");
}
