//! Replaces the holder of one node again and again, while Patroni replaces the primary of its database.

use super::cluster::{Cluster, node};
use crate::transact::Figures;
use packhorse_history::BrokerChange;
use packhorse_postgres::Patroni;
use packhorse_test_support::binary;
use packhorse_workload::cluster;
use std::path::Path;

const TAKE_OVERS_PER_FAILOVER: u64 = 5;
/// Every so many failovers, Patroni and etcd die with the primary.
const FAILOVERS_PER_LOST_MACHINE: u64 = 4;
/// Messages between two faults.
const TRAFFIC: u64 = 100;

/// Runs `count` take-overs in `dir`, under clients with queues, topics, local transactions and XA.
///
/// # Panics
/// If Patroni is missing, a broker ends by itself, or messages are stuck.
pub fn patroni(dir: &Path, count: u64, seed: u64) -> Figures {
    let mut site =
        Patroni::start(&binary()).expect("Patroni, etcd and PostgreSQL must be installed");
    let url = site.until(0, "store");
    let process = |run: u64| {
        node(&dir.join(run.to_string()), 0).with(&["--store", &url, "--set=store.replication=sync"])
    };
    let mut cluster = Cluster::new(seed);
    cluster.nodes.push(process(0));
    cluster.start(0);
    cluster.admit(0);
    cluster.clients.with(|clients| {
        let subscribers = cluster::subscribers(&mut clients.books.topics, false);
        let workers = cluster::workers(&mut clients.draw, 1 << 40, 10_000);
        for role in subscribers.into_iter().chain(workers) {
            clients.add(role, None);
        }
    });
    cluster.await_subscriptions();

    for run in 1..=count {
        let standby = process(run);
        let log = standby.dir.join("broker.log");
        let standby = std::thread::spawn(|| standby.started());
        cluster.until("the standby", || {
            std::fs::read_to_string(&log).is_ok_and(|log| log.contains("standby http="))
        });
        if run % TAKE_OVERS_PER_FAILOVER == 0 {
            let failover = run / TAKE_OVERS_PER_FAILOVER;
            let loses_machine = failover.is_multiple_of(FAILOVERS_PER_LOST_MACHINE);
            fail_over(&mut site, &mut cluster, loses_machine);
        }

        cluster.await_traffic(TRAFFIC);
        assert!(
            !standby.is_finished(),
            "the standby has replaced a live holder; see {}",
            log.display()
        );

        cluster.end(0, false);
        cluster.nodes[0] = standby.join().expect("the standby takes over");
        cluster.record(0, BrokerChange::Start);
        cluster.admit(0);
        cluster.figures.fault("take-overs");
    }

    cluster.await_traffic(TRAFFIC);
    cluster.finish(dir)
}

fn fail_over(site: &mut Patroni, cluster: &mut Cluster, loses_machine: bool) {
    let leader = site.await_leader();
    cluster.await_traffic(TRAFFIC);
    if loses_machine {
        site.lose(leader)
    } else {
        site.crash_database(leader)
    }

    let primary = site.until(
        leader,
        r#"psql -At "$(store)&target_session_attrs=read-write" -c "SELECT inet_server_addr() <> '$ME'""#,
    );
    if loses_machine {
        site.boot(leader);
        cluster.figures.count("machines lost", 1);
    }

    cluster.figures.fault(if primary == "t" {
        "Patroni failovers"
    } else {
        "database restarts"
    });
}
