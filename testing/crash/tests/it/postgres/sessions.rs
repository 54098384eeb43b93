//! A standby acts on the end of the holder's database sessions. The lease is an hour, so it explains no take-over.

use super::{Site, verify};
use packhorse_crash::harness::pause;
use rustix::process::Signal;
use std::time::Duration;

const HOLDER_SESSIONS: &str =
    "FROM pg_stat_activity, packhorse.node WHERE application_name ~ left(holder::text, 8)";
/// Several times `store.session_grace_ms`.
const LONG: Duration = Duration::from_secs(2);

fn site() -> Site {
    Site {
        lease_ms: 3_600_000,
        ..Site::new()
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_killed_holder_is_replaced_long_before_its_lease_ends() {
    let site = site();
    let [mut holder, standby] = site.pair();
    let load = site.load(&[&holder, &standby]);
    holder.kill();
    standby.await_state("ready");
    verify(load, &standby);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_holder_that_only_loses_its_sessions_stays() {
    let site = site();
    let [holder, standby] = site.pair();
    let load = site.load(&[&holder]);
    holder.signal(Signal::STOP);
    site.server.until(&format!(
        "SELECT count(pg_terminate_backend(pid)) = 0 {HOLDER_SESSIONS}"
    ));
    standby.logged(&["has no database session but is running"]);
    site.server.crash();
    site.server.launch();
    pause(LONG);
    holder.signal(Signal::CONT);
    verify(load, &holder);
    assert_eq!(site.claims(), 1);
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn the_sessions_of_a_pooler_say_nothing_about_the_holder() {
    let site = site();
    let pooler = site.server.pgbouncer().expect("needs PgBouncer");
    let mut holder = site.process_at(&pooler.url(), "a").started_as("ready");
    let standby = site.process("a").started_as("standby");
    assert_eq!(
        site.server
            .query(&format!("SELECT count(*) {HOLDER_SESSIONS}")),
        ["0"]
    );

    holder.kill();
    drop(pooler);
    pause(LONG);
    assert!(standby.is("standby") && site.claims() == 1);
}
