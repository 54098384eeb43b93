//! Several real logs together: the catalog's contract, and what only Raft has.

mod cluster;

use crate::message::Message;
use crate::replica::reported_voters;
use crate::transport::PART_BYTES;
use cluster::{Cluster, LOG_ID, RealLogs};
use packhorse_catalog::contract::{self, Logs, node_id};
use packhorse_catalog::log::{Applied, LogRequest};
use packhorse_catalog::{Command, Kind};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{Membership, ReplicaId, StoredMembership};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

fn cluster(size: usize) -> Cluster {
    Cluster::new(RealLogs::on_disk(), size)
}

fn read_files(cluster: &Cluster, node: usize) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(cluster.logs.dir(node).unwrap()).unwrap();
    entries
        .flatten()
        .map(|entry| (entry.path(), fs::read(entry.path()).unwrap()))
        .collect()
}

#[test]
fn raft_keeps_the_contract_of_a_log() {
    contract::run(&mut RealLogs::on_disk());
}

#[test]
fn either_of_two_voters_leaves_the_other_a_majority() {
    for (stopping, staying) in [(0, 1), (1, 0)] {
        let mut cluster = cluster(2);
        cluster.stop(stopping);
        cluster.create(staying, "alone");

        cluster.kill(staying);
        cluster.start(staying);
        cluster.create(staying, "restarted");

        cluster.start(stopping);
        cluster.await_queue("restarted");
        cluster.await_voters(&[0, 1]);
    }
}

#[test]
fn an_interrupted_hand_over_of_a_vote_continues_while_the_log_is_open() {
    for (leaving, staying) in [(0, 1), (1, 0)] {
        let mut cluster = cluster(2);
        cluster.silenced = Some(leaving);
        cluster.logs.request(leaving, LogRequest::HandOver);
        cluster.until("the answer", |cluster| {
            cluster.nodes[&leaving].has_handed_over
        });
        let status = &cluster.nodes[&leaving].status;
        assert!(status.needs_vote_of(node_id(leaving)));

        cluster.silenced = None;
        cluster.until("the loss of the vote", |cluster| {
            let status = &cluster.nodes[&leaving].status;
            !status.needs_vote_of(node_id(leaving))
        });
        cluster.kill(leaving);
        cluster.create(staying, "alone");
    }
}

#[test]
fn the_only_voter_hands_over_to_a_node_that_returns_later() {
    let mut cluster = cluster(2);
    cluster.stop(1);
    cluster.await_voters(&[0]);
    cluster.logs.request(0, LogRequest::HandOver);
    cluster.until("the answer", |cluster| cluster.nodes[&0].has_handed_over);
    assert!(cluster.nodes[&0].status.needs_vote_of(node_id(0)));

    cluster.start(1);
    cluster.await_voters(&[1]);
    cluster.kill(0);
    cluster.create(1, "alone");
}

#[test]
fn a_replica_reports_its_vote_until_the_loss_of_it_is_committed() {
    let [own, other] = [1, 2].map(ReplicaId::from);
    let with_voters = |voters: &[ReplicaId]| {
        let voters = BTreeSet::from_iter(voters.iter().copied());
        StoredMembership::new(None, Membership::new_with_defaults(vec![voters], []))
    };
    let before = with_voters(&[own, other]);
    let after = with_voters(&[other]);

    assert_eq!(
        reported_voters(own, &after, &before),
        [own.broker, other.broker]
    );
    assert_eq!(reported_voters(own, &after, &after), [other.broker]);
}

#[test]
fn a_wiped_node_takes_the_vote_of_its_name() {
    let mut cluster = cluster(3);
    cluster.kill(2);
    cluster.join(3, "c");
    cluster.await_voters(&[0, 1, 3]);

    cluster.kill(0);
    cluster.create(3, "q");
}

#[test]
fn a_removed_leader_learns_of_it_and_loses_its_vote() {
    let mut cluster = cluster(3);
    cluster.commit(0, Command::new().remove_node(node_id(0)));
    cluster.await_voters(&[1, 2]);
}

#[test]
fn a_copied_log_helps_no_outdated_node_to_a_majority() {
    let mut cluster = cluster(3);
    cluster.kill(1);
    let old = read_files(&cluster, 2);
    cluster.create(0, "known to a and c");
    cluster.kill(0);
    cluster.kill(2);
    for (path, content) in old {
        fs::write(path.with_extension("copy"), content).unwrap();
        fs::rename(path.with_extension("copy"), path).unwrap();
    }

    cluster.start(1);
    cluster.start(2);
    assert!(cluster.nodes[&2].is_missing);
    cluster.logs.request(2, LogRequest::Follow(LOG_ID));
    cluster.messages.clear();
    cluster.until("failed elections", |cluster| cluster.messages.len() > 16);
    assert!(!cluster.nodes[&1].status.has_majority);

    cluster.start(0);
    cluster.await_queue("known to a and c");
    cluster.await_voters(&[0, 1, 2]);
    cluster.kill(0);
    cluster.create(2, "with the new vote");
}

#[test]
fn a_log_that_was_rolled_back_in_place_starts_over() {
    let mut cluster = cluster(3);
    let old = read_files(&cluster, 2);
    for queue in ["first", "second"] {
        cluster.create(2, queue);
    }
    cluster.kill(2);
    for (path, content) in old {
        fs::write(path, content).unwrap();
    }

    cluster.start(2);
    cluster.until("the loss of the log", |cluster| {
        cluster.nodes[&2].is_missing
    });
    cluster.logs.request(2, LogRequest::Follow(LOG_ID));
    cluster.await_queue("second");
    assert!(cluster.nodes[&2].snapshots > 1);
    cluster.await_voters(&[0, 1, 2]);
}

#[test]
fn a_log_that_was_rolled_back_in_place_helps_no_outdated_node_to_a_majority() {
    for (rolled_back, absent) in [(2, 0), (0, 2)] {
        let mut cluster = cluster(3);
        let old = read_files(&cluster, rolled_back);

        // The restart flushes the files, and makes the node announce them before it proposes.
        cluster.create(rolled_back, "after the snapshot");
        cluster.kill(rolled_back);
        cluster.start(rolled_back);
        cluster.await_voters(&[0, 1, 2]);
        cluster.create(rolled_back, "announced");
        cluster.create(1, "stored");

        cluster.kill(1);
        cluster.create(absent, "unknown to b");
        cluster.kill(absent);
        cluster.kill(rolled_back);
        for (path, content) in old {
            fs::write(path, content).unwrap();
        }

        cluster.start(1);
        cluster.start(rolled_back);
        cluster.until("the loss of the log", |cluster| {
            cluster.nodes[&rolled_back].is_missing
        });
        assert!(!cluster.nodes[&1].status.has_majority);

        cluster
            .logs
            .request(rolled_back, LogRequest::Follow(LOG_ID));
        cluster.start(absent);
        cluster.await_queue("unknown to b");
        cluster.await_voters(&[0, 1, 2]);
    }
}

#[test]
fn a_log_that_ends_before_what_the_store_has_applied_is_dropped() {
    for (log_id, lost_entries, is_dropped) in [(LOG_ID, 0, false), (9, 1, false), (LOG_ID, 1, true)]
    {
        let mut cluster = cluster(1);
        cluster.create(0, "q");
        let position = cluster.nodes[&0].state.position() + lost_entries;
        cluster.kill(0);

        cluster.open(
            0,
            LogRequest::Open {
                node: node_id(0),
                name: "a".into(),
                is_restored: false,
                applied: Applied { log_id, position },
            },
        );
        assert_eq!(cluster.nodes[&0].is_missing, is_dropped);
    }
}

#[test]
fn the_log_beside_a_restored_or_foreign_store_is_dropped_for_good() {
    for (node, is_restored) in [(node_id(0), true), (node_id(1), false)] {
        let mut cluster = cluster(1);
        cluster.kill(0);
        cluster.open(
            0,
            LogRequest::Open {
                node,
                name: "a".into(),
                is_restored,
                applied: Applied::default(),
            },
        );
        assert!(cluster.nodes[&0].is_missing);

        cluster.kill(0);
        cluster.start(0);
        assert!(cluster.nodes[&0].is_missing);
    }
}

#[test]
fn a_new_log_replaces_a_running_one() {
    let mut cluster = cluster(3);
    cluster.create(1, "old");
    cluster.kill(2);

    cluster.found(1, LOG_ID + 1);
    cluster.create(1, "new");
    cluster.follow(0, LOG_ID + 1);
    cluster.await_voters(&[0, 1]);
    cluster.await_queue("old");
    cluster.await_queue("new");
}

#[test]
fn a_leader_whose_messages_are_lost_knows_it_and_catches_up() {
    let mut cluster = Cluster::new(RealLogs::default(), 3);
    cluster.silenced = Some(0);
    cluster.create(1, "q");
    cluster.until("the loss of the majority", |cluster| {
        !cluster.nodes[&0].status.has_majority
    });

    cluster.silenced = None;
    cluster.await_queue("q");
}

#[test]
fn large_proposals_and_snapshots_travel_in_parts() {
    let mut cluster = cluster(2);
    cluster.commit(
        1,
        Command::new().put(Kind::Queue, "large", vec![7; 4 * PART_BYTES]),
    );
    for _ in 0..contract::COMPACTION_ENTRIES {
        cluster.commit(0, Command::new());
    }

    cluster.start(2);
    cluster.follow(2, LOG_ID);
    assert!(cluster.nodes[&2].state.get(Kind::Queue, "large").is_some());
    assert!(
        cluster
            .messages
            .iter()
            .all(|message| message.len() < PART_BYTES + 100)
    );
}

#[test]
fn truncated_messages_are_refused_and_altered_ones_do_not_panic_the_decoder() {
    let mut cluster = cluster(2);
    cluster.stop(0);

    for message in &cluster.messages {
        assert_eq!(
            Message::from_bytes(message.clone()).unwrap().to_bytes(),
            message
        );
        for offset in 0..message.len() {
            assert!(Message::from_bytes(message.slice(..offset)).is_none());

            let mut altered = message.to_vec();
            altered[offset] ^= 0xff;
            crate::fuzz(&altered);
        }
    }
}

#[test]
fn the_fuzz_corpus_passes_with_any_byte_altered() {
    let corpus = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../testing/fuzz/corpus/raft"
    );
    for file in fs::read_dir(corpus).unwrap() {
        let input = fs::read(file.unwrap().path()).unwrap();
        crate::fuzz(&input);
        for offset in 0..input.len() {
            for byte in [0, 1, 2, 0xff] {
                let mut altered = input.clone();
                altered[offset] = byte;
                crate::fuzz(&altered);
            }
        }
    }
}
