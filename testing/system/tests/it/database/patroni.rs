//! The recipes for three machines and for disaster recovery.

use packhorse_postgres::Patroni;
use packhorse_test_support::binary;

const RECOVERY: usize = Patroni::RECOVERY;

/// Runs a command at the holder of the site that `machine` is in.
fn at_holder(site: &Patroni, machine: usize, command: &str) -> String {
    let ready = "for host in $MACHINES; do if curl -fso /dev/null $host:8672/readyz; then echo $host; fi; done | grep .";
    let login = "PACKHORSE_USER=admin PACKHORSE_PASSWORD=$ADMIN_PASSWORD PACKHORSE_AMQP=$holder:5672 PACKHORSE_URL=$holder:8672";
    site.until(
        machine,
        &format!("holder=$({ready})\n{login} packhorse {command}"),
    )
}

#[test]
#[ignore = "needs PostgreSQL, Patroni and etcd"]
fn messages_survive_the_loss_of_a_machine_and_then_of_the_site() {
    let mut site = Patroni::start(&binary()).expect("needs PostgreSQL, Patroni and etcd");
    let leader = site.await_leader();
    site.spawn(leader, "Start Packhorse");
    at_holder(&site, 0, "send first saddle");
    for step in 1..3 {
        site.spawn((leader + step) % 3, "Start Packhorse");
    }
    at_holder(&site, 0, "status | grep 'redundancy.standbys .*,'");

    site.lose(leader);
    assert_eq!(at_holder(&site, 0, "receive first --count 1"), "saddle");
    site.boot(RECOVERY);
    site.until(
        RECOVERY,
        "patronictl --config-file patroni.yml list | grep 'Standby Leader'",
    );
    at_holder(&site, 0, "send second bridle");
    site.until(
        RECOVERY,
        r#"psql -At "$(store)" -c "SELECT 1 FROM packhorse.ref WHERE bytes LIKE '%bridle%'" | grep 1"#,
    );
    site.run(RECOVERY, "Watch the recovery site");

    for machine in 0..3 {
        site.lose(machine);
    }
    site.run(RECOVERY, "Promote the recovery site");
    site.run(RECOVERY, "Accept the loss");
    site.spawn(RECOVERY, "Start Packhorse");
    assert_eq!(
        at_holder(&site, RECOVERY, "receive second --count 1"),
        "bridle"
    );
}
