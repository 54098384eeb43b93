//! Tests of the simulator itself: a seed gives the same run in every process, different seeds give different runs, and
//! each run has enough messages and faults.

use packhorse_history::{Event, Invariant, Options, Source, XaVerb, check_files};
use packhorse_sim::{
    AMQP091_SEEDS, CLUSTER_SEEDS, NETWORK_SEEDS, REMOVAL_SEEDS, RETENTION_SEEDS, Settings,
    TOPIC_SEEDS, run,
};
use std::collections::BTreeMap;
use std::process::Command;

/// Runs a seed in a separate process, and returns its output.
fn run_in_subprocess(seed: u64, shards: u16) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_packhorse-sim"))
        .args(["--seed", &seed.to_string(), "--shards", &shards.to_string()])
        .output()
        .expect("the simulator runs");
    String::from_utf8(output.stdout).expect("it prints text")
}

fn settings(seed: u64, shards: u16) -> Settings {
    Settings {
        shards: Some(shards),
        ..Settings::new(seed)
    }
}

#[test]
fn the_same_seed_gives_the_same_digest_in_two_processes() {
    for seed in [11, 12, 13, NETWORK_SEEDS + 1, CLUSTER_SEEDS + 1] {
        for shards in [1, 2] {
            let one = run_in_subprocess(seed, shards);
            let two = run_in_subprocess(seed, shards);
            assert!(one.contains("digest"), "{one}");
            assert_eq!(one, two, "seed {seed}, {shards} shards");
            let here = format!("digest {:016x}", run(&settings(seed, shards)).digest);
            assert!(
                one.contains(&here),
                "this process says {here}, another one {one}"
            );
        }
    }
}

#[test]
fn a_topic_feeds_subscriptions_on_four_shards_through_faults() {
    for seed in 1..=10 {
        let verdict = run(&Settings::new(TOPIC_SEEDS + seed));
        assert!(
            verdict.breaches.is_empty(),
            "topic seed {seed}: {:?}",
            verdict.breaches
        );
        assert!(
            verdict.hits.iter().sum::<u64>() > 0,
            "topic seed {seed}: no fault hit anything"
        );
    }
}

#[test]
fn a_cluster_is_one_broker_while_nodes_join_leave_crash_and_are_separated() {
    // Seed 62 checks order and duplicate ids across nodes, and seed 81 has a steady backlog.
    for seed in (1..=20).chain([62, 81]) {
        let verdict = run(&Settings::new(CLUSTER_SEEDS + seed));
        assert!(
            verdict.breaches.is_empty(),
            "cluster seed {seed}: {:?}",
            verdict.breaches
        );
    }
}

#[test]
fn purges_and_deletions_across_a_partitioned_cluster_lose_no_other_message() {
    let mut purges = 0;
    let mut deleted = 0;
    let mut in_partition = 0;
    let mut refused = 0;

    for seed in 1..=8 {
        let verdict = run(&Settings::new(CLUSTER_SEEDS + REMOVAL_SEEDS + seed));
        assert!(
            verdict.breaches.is_empty(),
            "removal seed {seed}: {:?}",
            verdict.breaches
        );

        let removals = verdict.totals.removals;
        purges += removals.purges;
        deleted += removals.deleted;
        in_partition += removals.in_partition;
        refused += removals.refused;
    }

    let counts = [purges, deleted, in_partition, refused];
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}

#[test]
fn confirms_transactions_and_exchanges_hold_over_amqp_091() {
    // In 108, a lost connection is assigned messages while its last acknowledgements are flushed.
    // In 160, a mandatory message arrives while its queue is being deleted.
    // In 813, the disk fails during a shutdown that has already released an unsent message.
    // In cluster seed 1396, a home moves to a node whose consumer holds all of its messages.
    for seed in (1..=4)
        .flat_map(|seed| [seed, CLUSTER_SEEDS + seed])
        .chain([108, 160, 813, CLUSTER_SEEDS + 1396])
    {
        let verdict = run(&Settings::new(AMQP091_SEEDS + seed));
        assert!(
            verdict.breaches.is_empty(),
            "seed {}: {:?}",
            AMQP091_SEEDS + seed,
            verdict.breaches
        );
    }
}

#[test]
fn lent_messages_may_take_a_queue_above_its_ceiling() {
    let verdict = run(&Settings::new(1680));
    assert!(verdict.breaches.is_empty(), "{:?}", verdict.breaches);
}

#[test]
fn a_shutdown_on_a_full_disk_ends_when_space_returns() {
    let verdict = run(&Settings::new(137));
    assert!(verdict.breaches.is_empty(), "{:?}", verdict.breaches);
}

#[test]
fn notes_change_nothing() {
    let noted = run(&Settings {
        notes: true,
        ..Settings::new(5)
    });
    assert_eq!(noted.digest, run(&Settings::new(5)).digest);
    assert!(!noted.notes.is_empty());
}

#[test]
fn another_seed_gives_another_digest() {
    assert_ne!(run(&settings(1, 1)).digest, run(&settings(2, 1)).digest);
    assert_ne!(run(&settings(1, 1)).digest, run(&settings(1, 2)).digest);
}

#[test]
fn a_world_has_thousands_of_messages_and_twenty_faults_in_flight() {
    for seed in 1..=20 {
        let verdict = run(&Settings::new(seed));
        assert!(
            verdict.totals.sent >= 2_000,
            "seed {seed}: {:?}",
            verdict.totals
        );
        let hits: u64 = verdict.hits.iter().sum();
        assert!(hits >= 20, "seed {seed}: {hits} faults hit something");
    }
}

#[test]
fn worlds_cover_every_transaction_outcome() {
    let mut committed = 0;
    let mut unknown = 0;
    let mut other = 0;
    let mut prepared = 0;
    let mut decided = 0;
    let mut resumed = 0;
    let mut shared = 0;

    for seed in [0, 1, 2, 9, 10, 11, 12, 13, 14] {
        let verdict = run(&Settings::new(seed));
        let sources = verdict
            .files
            .iter()
            .map(|(name, bytes)| (name.clone(), bytes.as_slice()));
        let report = check_files(sources, &Options::default()).expect("it was judged before");
        let totals = report.totals;
        committed += totals.transactions_committed;
        unknown += totals.transactions_unknown;
        other += totals.transactions - totals.transactions_committed - totals.transactions_unknown;
        prepared += report.judged(Invariant::Prepared);
        decided += operator_decisions(&verdict.files);
        for files in starts(&verdict.files).into_values() {
            resumed += usize::from(files.values().any(|starts| *starts > 1));
            shared += usize::from(files.len() > 1);
        }
    }

    assert!(
        resumed >= 5 && shared >= 5,
        "{resumed} resumed where they began, {shared} worked in on two connections"
    );

    let all = [committed, unknown, other, prepared];
    assert!(
        all.iter().all(|count| *count >= 10) && decided > 0,
        "{all:?}, {decided} decided by operators"
    );
}

/// Counts how often each branch was started, joined or resumed, by XID and then by history.
fn starts(files: &[(String, Vec<u8>)]) -> BTreeMap<String, BTreeMap<&str, u64>> {
    let mut starts: BTreeMap<String, BTreeMap<&str, u64>> = BTreeMap::new();
    for (name, bytes) in files {
        let source = Source::open(name.clone(), bytes.as_slice()).expect("it is a history");
        let mut source = source.expect("it has a header");
        while source.advance().expect("it is whole") {
            if let Ok(Event::Xa {
                verb: XaVerb::Start,
                xid,
                code: Some(0),
            }) = source.event()
            {
                *starts
                    .entry(xid.to_owned())
                    .or_default()
                    .entry(name)
                    .or_default() += 1;
            }
        }
    }
    starts
}

/// Counts the operators' decisions on branches that the broker confirmed.
fn operator_decisions(files: &[(String, Vec<u8>)]) -> u64 {
    let mut decided = 0;
    for (name, bytes) in files {
        let source = Source::open(name.clone(), bytes.as_slice()).expect("it is a history");
        let mut source = source.expect("it has a header");
        while source.advance().expect("it is whole") {
            decided += u64::from(matches!(
                source.event(),
                Ok(Event::Decide { code: Some(0), .. })
            ));
        }
    }
    decided
}

#[test]
fn outcomes_and_replays_agree_with_what_clients_saw() {
    let mut outcomes = 0;
    let mut copies = 0;

    for seed in 1..=3 {
        let verdict = run(&Settings::new(RETENTION_SEEDS + seed));
        assert!(
            verdict.breaches.is_empty(),
            "retention seed {seed}: {:?}",
            verdict.breaches
        );

        for (name, bytes) in &verdict.files {
            let mut source = Source::open(name.clone(), &bytes[..]).unwrap().unwrap();
            while source.advance().unwrap() {
                match source.event().unwrap() {
                    Event::Outcome { .. } => outcomes += 1,
                    Event::Replayed { .. } => copies += 1,
                    _ => {}
                }
            }
        }
    }

    assert!(
        outcomes > 1_000 && copies > 0,
        "{outcomes} outcomes, {copies} copies"
    );
}
