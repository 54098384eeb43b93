//! Transactions that fail: refused work, timeouts and limits.

use super::*;

#[test]
fn a_stale_acknowledgement_poisons() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        rig.send(a, "old");
        let consumer = rig.consumer(a);
        let old = rig.got(consumer).remove(0);
        rig.acknowledge(a, old.key);
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, b, "new");
        rig.remove(control, txn, a, old.key);
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(Cause::Stale)
        );
        let branch = rig.start(control, &xid("x"));
        rig.add(control, branch, b, "new");
        rig.remove(control, branch, a, old.key);
        assert_eq!(rig.code(control, &xid("x"), Verb::End), Code::Ok);
        assert_eq!(
            rig.code(control, &xid("x"), Verb::Prepare),
            Code::RolledBackIntegrity
        );
        assert!(rig.texts(b).is_empty());
        assert_eq!(rig.pinned(), 0);
    });
}

#[test]
fn a_full_queue_that_rejects_poisons() {
    each(|rig, at| {
        let limits = QueueLimits {
            max_messages: Some(2),
            max_bytes: None,
            on_full: OnFull::Reject,
        };
        let patch = QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        };
        let a = rig.declare_with("a", patch);
        rig.send(a, "old");
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "one");
        rig.add(control, txn, a, "two");
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(Cause::Full)
        );
        let txn = rig.begin(control);
        rig.add(control, txn, a, "one");
        assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Committed);
        assert_eq!(rig.texts(a), ["old", "one"]);
        assert_eq!(rig.pinned(), 0);
    });
}

#[test]
fn work_that_crosses_a_timeout_is_refused_and_leaves_nothing() {
    let settings = |config: &mut Config| {
        config.transactions = TransactionConfig {
            branch_timeout_ms: 1_000,
            ..TransactionConfig::default()
        };
    };
    let test = |rig: &mut Rig, at: usize| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        let control = rig.control(at);
        let txn = rig.start(control, &xid("x"));
        for queue in [a, b] {
            rig.add(control, txn, queue, "before");
        }
        rig.run();
        assert_eq!(rig.pinned(), 12);
        // The time is over at the coordinator when work is on its way; where the coordinator is
        // here, it is refused at once.
        rig.now.mono_us += 1_500_000;
        let mut refused = 0;
        for queue in [a, b] {
            refused += u32::from(rig.add_as(control, txn, queue, "after", true).is_err());
        }
        rig.run();
        let told = rig
            .refused
            .iter()
            .filter(|(_, of, why)| *of == txn && *why == NoWork::RolledBack(Cause::Timeout));
        assert_eq!(
            (refused, told.count()),
            if at == 0 { (2, 0) } else { (0, 2) },
            "{:?}",
            rig.refused
        );
        assert_eq!(rig.pinned(), 0);
        assert_eq!(
            rig.code(control, &xid("x"), Verb::End),
            Code::RolledBackTimeout
        );
        assert!(rig.texts(a).is_empty() && rig.texts(b).is_empty());
        assert_eq!(counts(rig, "a"), (0, 0, 0, 0));
    };
    each_with(settings, test);
    // Coordinator, connection and queue in three shards: the rollback overtakes the message.
    let mut config = Config {
        shards: 3,
        ..Config::default()
    };
    settings(&mut config);
    test(&mut Rig::with(config), 1);
}

#[test]
fn a_message_that_comes_after_the_rollback_is_dropped() {
    let mut rig = Rig::new(3);
    let _ = rig.declare("a");
    let b = rig.declare("b");
    let control = rig.control(1);
    for persistent in [true, false] {
        let txn = rig.start(control, &xid("x"));
        rig.slow(Some((1, 2)));
        for text in ["one", "two"] {
            rig.add_as(control, txn, b, text, persistent).unwrap();
        }
        rig.run();
        assert_eq!(rig.code(control, &xid("x"), Verb::Fail), Code::Ok);
        assert_eq!(rig.pinned(), 0);
        rig.slow(None);
        rig.run();
        assert_eq!((rig.pinned(), counts(&mut rig, "b")), (0, (0, 0, 0, 0)));
        assert_eq!(rig.code(control, &xid("x"), Verb::Rollback), Code::Ok);
    }
    let txn = rig.start(control, &xid("x"));
    rig.add(control, txn, b, "three");
    rig.prepare(control, &xid("x"));
    assert_eq!(rig.code(control, &xid("x"), Verb::Commit), Code::Ok);
    assert_eq!(rig.texts(b), ["three"]);
}

#[test]
fn a_local_transaction_times_out_by_itself() {
    let settings = |config: &mut Config| {
        config.transactions = TransactionConfig {
            local_timeout_ms: 1_000,
            ..TransactionConfig::default()
        };
    };
    each_with(settings, |rig, at| {
        let a = rig.declare("a");
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "new");
        rig.run();
        assert!(
            rig.shards[at]
                .next_deadline()
                .is_some_and(|at| at <= rig.now.mono_us + 1_000_000)
        );
        rig.later(1_001);
        assert_eq!(rig.pinned(), 0);
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(Cause::Timeout)
        );
    });
}

#[test]
fn staged_bytes_have_a_limit() {
    let settings = |config: &mut Config| {
        config.transactions = TransactionConfig {
            max_staged_bytes: 100_000,
            ..TransactionConfig::default()
        };
    };
    each_with(settings, |rig, at| {
        let a = rig.declare("a");
        let control = rig.control(at);
        let txn = rig.begin(control);
        let text = "t".repeat(60_000);
        rig.add(control, txn, a, &text);
        match rig.add_as(control, txn, a, &text, true) {
            Err(NoWork::Limit(refusal)) => {
                assert_eq!(
                    (refusal.limit, refusal.value, refusal.wanted),
                    (Limit::StagedBytes, 100_000, 120_000)
                );
            }
            other => panic!("{other:?}"),
        }
        rig.run();
        assert_eq!(rig.pinned(), 0);
        let cause = Cause::Limit(Limit::StagedBytes);
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(cause)
        );
    });
}

#[test]
fn bodies_that_wait_in_many_transactions_have_a_limit_in_sum() {
    let settings =
        |config: &mut Config| config.transactions.max_memory_bytes = u64::from(config.shards) << 20;
    each_with(settings, |rig, at| {
        let a = rig.declare("a");
        let text = "t".repeat(10_000);
        let control = rig.control(at);
        let begin = |rig: &mut Rig, persistent| {
            let txn = rig.begin(control);
            rig.add_as(control, txn, a, &text, persistent).unwrap();
            rig.run();
            txn
        };
        // More than half of what there is, and nothing of it can be written.
        let mut all: Vec<TxnId> = (0..60).map(|_| begin(rig, false)).collect();
        let written: Vec<TxnId> = (0..30).map(|_| begin(rig, true)).collect();
        assert_eq!(rig.pinned(), 900_000);
        for txn in &written {
            rig.add(control, *txn, a, &text);
        }
        rig.run();
        assert_eq!(
            rig.pinned(),
            600_000,
            "what can be written went ahead, of each transaction that went on"
        );
        all.extend((0..44).map(|n| begin(rig, n % 2 == 0)));
        for persistent in [false, true] {
            let one_too_many = begin(rig, persistent);
            assert_eq!(rig.pinned(), 1_040_000, "what is refused takes nothing");
            assert_eq!(
                rig.commit(control, one_too_many),
                packhorse_txn::Reply::RolledBack(Cause::Memory)
            );
        }
        assert_eq!(rig.commit(control, all[0]), packhorse_txn::Reply::Committed);
        all[0] = begin(rig, false);
        for txn in all.iter().chain(&written) {
            assert_eq!(rig.commit(control, *txn), packhorse_txn::Reply::Committed);
        }
        assert_eq!((rig.pinned(), rig.texts(a).len()), (0, 104 + 1 + 2 * 30));
    });
}
