//! Transactions whose messages do not stay in memory.

use super::*;

#[test]
fn what_is_large_goes_ahead_and_does_not_stay_in_memory() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        let control = rig.control(at);
        for commits in [false, true] {
            let txn = rig.begin(control);
            for n in 0..100 {
                let text = format!("{n:03}{}", "x".repeat(40_000));
                rig.add(control, txn, [a, b][n % 2], &text);
                rig.run();
                assert!(rig.pinned() <= 2 * (1 << 20), "{}", rig.pinned());
            }
            if commits {
                assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Committed);
            } else {
                rig.lose(control);
            }
            assert_eq!(rig.pinned(), 0);
        }
        let numbers = |texts: Vec<String>| {
            texts
                .iter()
                .map(|text| text[..3].parse().unwrap())
                .collect::<Vec<usize>>()
        };
        for crashes in [false, true] {
            if crashes {
                rig.crash(1);
            }
            assert_eq!(
                numbers(rig.texts(a)),
                (0..100).step_by(2).collect::<Vec<_>>()
            );
            assert_eq!(
                numbers(rig.texts(b)),
                (1..100).step_by(2).collect::<Vec<_>>()
            );
        }
    });
}

#[test]
fn the_file_of_a_large_message_lives_as_long_as_the_message_may() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        for persistent in [false, true] {
            for queue in [a, b] {
                let control = rig.control(at);
                let txn = rig.begin(control);
                rig.add_large(control, txn, queue, persistent);
                rig.run();
                assert_eq!(rig.memory.large_files(), 1);
                rig.lose(control);
                assert_eq!(rig.memory.large_files(), 0);
                let txn = rig.begin(control);
                rig.add_large(control, txn, queue, persistent);
                assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Committed);
                assert_eq!(rig.memory.large_files(), 1);
                let consumer = rig.consumer(queue);
                let got = rig.got(consumer);
                assert_eq!(got.len(), 1);
                rig.acknowledge(queue, got[0].key);
                rig.leave(consumer);
                assert_eq!(rig.memory.large_files(), 0);
                for commits in [false, true] {
                    let control = rig.control(at);
                    let txn = rig.start(control, &xid("x"));
                    rig.add_large(control, txn, queue, persistent);
                    rig.prepare(control, &xid("x"));
                    rig.crash(1);
                    assert_eq!(rig.memory.large_files(), usize::from(persistent));
                    let control = rig.control(at);
                    let verb = if commits {
                        Verb::Commit
                    } else {
                        Verb::Rollback
                    };
                    assert_eq!(rig.code(control, &xid("x"), verb), Code::Ok);
                    assert_eq!(rig.memory.large_files(), usize::from(commits && persistent));
                    assert_eq!(rig.texts(queue).len(), usize::from(commits && persistent));
                    assert_eq!(
                        rig.ask(Command::QueuePurge {
                            name: "a".into(),
                            by: None
                        }),
                        Reply::Purged {
                            messages: u64::from(commits && persistent && queue == a)
                        }
                    );
                    rig.ask(Command::QueuePurge {
                        name: "b".into(),
                        by: None,
                    });
                    rig.run();
                    assert_eq!(rig.memory.large_files(), 0);
                }
            }
        }
    });
}

#[test]
fn what_is_not_persistent_is_whole_after_the_commit_though_memory_is_short() {
    each_with(
        |config| config.memory_bytes = 64 << 10,
        |rig, at| {
            let a = rig.declare("a");
            let b = rig.declare("b");
            let control = rig.control(at);
            let text = |n: usize| format!("{n:03}{}", "x".repeat(2_000));
            let txn = rig.begin(control);
            for n in 0..200 {
                rig.add_as(control, txn, [a, b][n % 2], &text(n), n % 3 == 0)
                    .unwrap();
            }
            assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Committed);
            assert_eq!(rig.pinned(), 0);
            rig.run();
            assert_eq!(
                rig.texts(a),
                (0..200).step_by(2).map(text).collect::<Vec<_>>()
            );
            assert_eq!(
                rig.texts(b),
                (1..200).step_by(2).map(text).collect::<Vec<_>>()
            );
            // Staged bodies count as memory.
            let txn = rig.begin(control);
            rig.add_as(control, txn, a, &"y".repeat(100_000), false)
                .unwrap();
            rig.run();
            assert!(
                rig.shards
                    .iter()
                    .any(|shard| shard.owners.cx.storage.cache().is_short())
            );
            assert_eq!(rig.texts(a).len(), 100, "loads go on, one at a time");
        },
    );
}
