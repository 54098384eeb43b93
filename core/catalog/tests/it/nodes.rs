//! What nodes do when another one is down, cut off or restored.

use crate::cluster::Cluster;
use packhorse_catalog::contract::node_id;
use packhorse_catalog::{
    Command, Decision, Disposal, Key, Kind, LEGACY_GENERATION, LogPhase, Mode, Unavailable,
};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn create(name: &str) -> Command {
    Command::new().put(Kind::Queue, name, "")
}

fn acknowledged_without(names: &[&str]) -> Decision {
    Decision::Acknowledged {
        behind: names.iter().map(ToString::to_string).collect(),
    }
}

fn has(cluster: &Cluster, node: usize, queue: &str) -> bool {
    cluster.nodes[node]
        .catalog
        .get(Kind::Queue, queue)
        .is_some()
}

fn put_own(cluster: &mut Cluster, node: usize, queue: &str) {
    cluster.nodes[node]
        .catalog
        .put_own(Kind::Queue, queue, "".into(), Command::new());
}

#[test]
fn a_change_waits_once_for_a_node_that_is_cut_off_and_names_it() {
    let mut cluster = Cluster::healthy(3);
    assert_eq!(
        cluster.decide(A, create("all")).0,
        acknowledged_without(&[])
    );

    cluster.model.cut_off.insert(C);
    let (decision, ms) = cluster.decide(A, create("first"));
    assert_eq!(decision, acknowledged_without(&["c"]));
    assert!(ms < 2_600 && !cluster.is_current(C));
    assert!(cluster.decide(A, create("second")).1 < 200);

    assert_eq!(
        cluster.decide(C, create("refused")).0,
        Decision::Unavailable(Unavailable::NotSent)
    );
}

#[test]
fn renewals_and_client_ids_write_nothing_to_the_store() {
    let mut cluster = Cluster::healthy(3);
    let writes = cluster.nodes[A].writes;

    cluster.decide(A, Command::new().claim(Kind::ClientId, "id", ""));
    cluster.pass(10_000);

    assert!(cluster.is_current(A));
    assert_eq!(cluster.nodes[A].writes, writes);
}

#[test]
fn the_survivor_of_two_stays_current_across_a_restart_but_not_a_restore() {
    let mut cluster = Cluster::healthy(2);
    cluster.decide(A, create("q"));
    cluster.model.cut_off.insert(B);
    cluster.pass(20_000);
    assert!(cluster.is_current(A) && cluster.holds_claims(A));

    cluster.crash(A);
    cluster.pass(100);
    let node = &cluster.nodes[A];
    assert!(cluster.is_current(A) && has(&cluster, A, "q"));
    assert!(
        node.log
            .is_acknowledged(&node.catalog, node.catalog.state().last_change())
    );

    let is_restored = true;
    cluster.restart(A, is_restored);
    cluster.pass(100);
    assert!(!cluster.is_current(A));
}

#[test]
fn an_unlimited_lease_is_not_replaced_before_the_store_has_forgotten_it() {
    let mut cluster = Cluster::healthy(2);
    cluster.nodes[B].is_disk_stalled = true;
    cluster.add_node();
    cluster.pass(1_000);

    cluster.model.cut_off.insert(B);
    cluster.crash(B);
    let (decision, _) = cluster.decide(A, create("q"));

    assert!(cluster.is_current(B));
    assert_eq!(decision, Decision::Unavailable(Unavailable::OutcomeUnknown));
}

#[test]
fn a_graceful_shutdown_frees_the_claims_and_delays_nobody() {
    for size in [2, 3] {
        let mut cluster = Cluster::healthy(size);
        let claim = Command::new().claim(Kind::ClientId, "id", "");
        cluster.decide(A, claim.clone());

        cluster.nodes[A].log.set_has_prepared_branches(false);
        cluster.nodes[A].log.stop();
        cluster.pass(200);
        assert_eq!(cluster.nodes[A].log.phase(), LogPhase::Closed);

        let (decision, ms) = cluster.decide(B, claim);
        let stopped = cluster.nodes[B].catalog.state().node(node_id(A)).unwrap();
        assert_eq!(decision, acknowledged_without(&["a"]));
        assert!(ms < 200 && stopped.is_stopped && !stopped.has_prepared_branches);
    }
}

#[test]
fn a_disposal_survives_a_snapshot_and_a_crash_before_it_is_in_force() {
    let mut cluster = Cluster::healthy(3);
    cluster.decide(A, create("q"));
    let generation = cluster.nodes[C]
        .catalog
        .get(Kind::Queue, "q")
        .unwrap()
        .generation;

    cluster.model.cut_off.insert(C);
    cluster.decide(A, Command::new().delete(Kind::Queue, "q", Disposal::Keep));
    cluster.pass(20_000);
    cluster.nodes[C].catalog.hold();
    cluster.model.cut_off.clear();
    cluster.pass(1_000);
    cluster.crash(C);

    assert!(!has(&cluster, C, "q"));
    assert_eq!(
        cluster.nodes[C]
            .catalog
            .disposal(Kind::Queue, "q", generation),
        Disposal::Keep
    );
}

#[test]
fn an_own_record_outlives_an_expiry_but_not_a_deletion() {
    let mut cluster = Cluster::healthy(3);
    put_own(&mut cluster, C, "own");
    cluster.pass(200);
    assert!(has(&cluster, A, "own"));

    // The node catches up first by a snapshot, and then by entries.
    for kept_entries in [1, 1_000] {
        cluster.model.behavior.kept_entries = kept_entries;
        cluster.model.cut_off.insert(C);
        cluster.pass(8_000);
        assert!(!has(&cluster, A, "own"));

        cluster.model.cut_off.clear();
        for _ in 0..50 {
            cluster.step();
            assert!(has(&cluster, C, "own"));
        }
        assert!(has(&cluster, A, "own"));
    }

    cluster.decide(
        A,
        Command::new().delete(Kind::Queue, "own", Disposal::Discard),
    );
    assert!(!has(&cluster, C, "own"));
}

#[test]
fn short_lived_exclusive_queues_leave_nothing_behind_while_a_node_is_down() {
    let mut cluster = Cluster::healthy(3);
    cluster.model.cut_off.insert(C);
    cluster.pass(8_000);

    let mut churn = |rounds| {
        for round in 0..rounds {
            let names = Vec::from_iter((0..100).map(|number| format!("{round}-{number}")));
            for name in &names {
                put_own(&mut cluster, A, name);
                put_own(&mut cluster, C, name);
            }
            cluster.pass(100);
            assert!(has(&cluster, B, &names[0]));

            for name in &names {
                cluster.nodes[A].catalog.remove_own(Kind::Queue, name);
                cluster.nodes[C].catalog.remove_own(Kind::Queue, name);
            }
            cluster.pass(100);
        }

        cluster.pass(2_000);
        let sizes = cluster.nodes.iter().map(|node| {
            [
                node.catalog.state().encode().len(),
                node.disk.len(),
                node.catalog.own_records().count(),
            ]
        });
        Vec::from_iter(sizes)
    };

    assert_eq!(churn(1), churn(30));
}

#[test]
fn a_survivor_founds_a_new_log_and_a_lost_node_that_returns_keeps_unknown_queues() {
    let mut cluster = Cluster::healthy(3);
    cluster.decide(A, create("known"));
    cluster.model.cut_off.insert(A);
    cluster.decide(B, create("unknown"));
    let generation = cluster.nodes[B]
        .catalog
        .get(Kind::Queue, "unknown")
        .unwrap()
        .generation;

    let survivor = &mut cluster.nodes[A];
    let abandon = Command::new()
        .remove_node(node_id(B))
        .remove_node(node_id(C));
    survivor
        .log
        .found(&survivor.catalog, 99, abandon, cluster.now_ms);
    assert_eq!(
        cluster.decide(A, create("new")).0,
        acknowledged_without(&[])
    );

    cluster.model.cut_off.clear();
    let lost = &mut cluster.nodes[B];
    lost.log.follow(&lost.catalog, 99, cluster.now_ms);
    cluster.pass(1_000);

    assert!(cluster.is_current(B) && has(&cluster, B, "known") && has(&cluster, B, "new"));
    assert_eq!(
        cluster.nodes[B]
            .catalog
            .disposal(Kind::Queue, "unknown", generation),
        Disposal::Keep
    );
}

#[test]
fn a_queue_from_outside_the_log_is_not_mistaken_for_a_deleted_one() {
    let mut cluster = Cluster::healthy(3);
    cluster.model.cut_off.insert(C);
    cluster.decide(
        A,
        create("other").delete(Kind::Queue, "inherited", Disposal::Discard),
    );

    // A member has run without its cluster, and a newcomer has the founder's first queue too.
    cluster.crash(C);
    cluster.add_node();
    let queues = [(C, "offline"), (3, "inherited")].map(|(node, name)| {
        cluster.nodes[node].catalog.hold();
        (node, name, cluster.nodes[node].create_locally(name))
    });
    cluster.model.cut_off.clear();
    cluster.pass(1_000);

    for (node, name, generation) in queues {
        assert!(has(&cluster, node, "other"));
        assert_eq!(
            cluster.nodes[node]
                .catalog
                .disposal(Kind::Queue, name, generation),
            Disposal::Keep
        );
    }
}

#[test]
fn a_contributed_definition_is_never_absent_while_its_node_enters() {
    let mut cluster = Cluster::healthy(2);
    cluster.add_node();
    cluster.nodes[C].create_locally("q");
    cluster.nodes[C].log.contribute(create("q"));

    for _ in 0..50 {
        cluster.step();
        assert!(has(&cluster, C, "q"));
    }
    assert!(cluster.is_current(C) && has(&cluster, A, "q"));
}

#[test]
fn a_node_that_is_restored_from_before_an_upgrade_is_not_current_until_it_has_caught_up() {
    for is_restored in [false, true] {
        let mut cluster = Cluster::healthy(1);
        cluster.restart(A, is_restored);
        let node = &mut cluster.nodes[A];
        node.log
            .set_mode(&node.catalog, Mode::Upgrading, cluster.now_ms);
        assert_eq!(cluster.is_current(A), !is_restored);

        cluster.nodes[A].log.set_caught_up();
        assert!(cluster.is_current(A));
    }
}

#[test]
fn a_former_node_keeps_a_queue_whose_name_was_deleted_after_an_upgrade() {
    let mut cluster = Cluster::healthy(3);
    cluster.decide(
        A,
        Command::new().delete(Kind::Queue, "legacy", Disposal::Discard),
    );
    cluster.crash(C);

    let node = &mut cluster.nodes[C];
    node.catalog.record_done(
        &mut node.unflushed,
        Key::new(Kind::Queue, "legacy"),
        Some("".into()),
    );
    node.catalog.hold();
    cluster.pass(1_000);

    assert_eq!(
        cluster.nodes[C]
            .catalog
            .disposal(Kind::Queue, "legacy", LEGACY_GENERATION),
        Disposal::Keep
    );
}

#[test]
fn a_former_node_stores_nothing_for_a_deleted_queue() {
    let mut cluster = Cluster::healthy(3);
    cluster.model.cut_off.insert(C);
    cluster.crash(C);
    let node = &mut cluster.nodes[C];
    let stored = node.disk.len();

    for value in [Some("".into()), None] {
        node.catalog
            .record_done(&mut node.unflushed, Key::new(Kind::Queue, "q"), value);
    }
    let short_lived = create("r").delete(Kind::Queue, "r", Disposal::Discard);
    node.catalog
        .apply_locally(&mut node.unflushed, &short_lived)
        .unwrap();
    cluster.step();

    assert_eq!(cluster.nodes[C].disk.len(), stored);
}

#[test]
fn a_command_that_has_timed_out_is_not_sent_again() {
    let mut cluster = Cluster::healthy(3);
    cluster.model.behavior.loss_percent = 100;
    let (decision, _) = cluster.decide(C, create("q"));
    assert_eq!(decision, Decision::Unavailable(Unavailable::OutcomeUnknown));

    cluster.model.behavior.loss_percent = 0;
    cluster.pass(1_000);
    assert!(cluster.is_current(C) && !has(&cluster, A, "q"));
}
