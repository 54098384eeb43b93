//! Transactions over queues of one and two shards, without connections.

mod ahead;
mod deletion;
mod failures;
mod memory;
mod operators;
mod refused;
mod status;

use super::rig::{Rig, xid};
use crate::{
    By, Command, Config, Level, QueuePatch, Refusal, Reply, TransactionConfig, TxAct, TxState,
};
use packhorse_model::{ClientSession, OnFull, QueueId, QueueLimits, ShardId, Token, TxnId};
use packhorse_store::Store;
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code, Control, Limit, NoWork, SessionInput, TxStatus};

/// With one shard and with two; of two, the connection is on either.
fn each(test: impl Fn(&mut Rig, usize)) {
    each_with(|_| {}, test);
}

fn each_with(settings: impl Fn(&mut Config), test: impl Fn(&mut Rig, usize)) {
    for (shards, at) in [(1, 0), (2, 0), (2, 1)] {
        let mut config = Config {
            shards,
            ..Config::default()
        };
        settings(&mut config);
        test(&mut Rig::with(config), at);
    }
}

fn refusal(reply: Reply) -> Refusal {
    match reply {
        Reply::Refused(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

fn by() -> By {
    By {
        who: "ann".into(),
        reason: "the manager is gone".into(),
    }
}

fn decide(rig: &mut Rig, name: &str, act: TxAct) -> Reply {
    rig.ask(Command::TxDecide {
        xid: xid(name),
        act,
        by: by(),
    })
}

#[test]
fn what_is_committed_is_seen_and_nothing_before() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        rig.send(a, "old");
        let consumer = rig.consumer(a);
        let old = rig.got(consumer).remove(0);
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "one");
        rig.add(control, txn, b, "two");
        rig.add_as(control, txn, b, "three", false).unwrap();
        rig.remove(control, txn, a, old.key);
        rig.run();
        assert!(rig.got(consumer).is_empty());
        assert!(rig.texts(b).is_empty());
        assert_eq!(rig.pinned(), 11);
        assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Committed);
        assert_eq!(
            rig.got(consumer)
                .iter()
                .map(|got| got.text.as_str())
                .collect::<Vec<_>>(),
            ["one"]
        );
        rig.leave(consumer);
        assert_eq!(rig.texts(b), ["two", "three"]);
        assert_eq!(rig.pinned(), 0);
        rig.restart();
        assert_eq!(rig.ready(a), [("one".to_string(), 1)]);
        assert_eq!(rig.texts(b), ["two"]);
    });
}

/// One commit over two queues, with a crash after so many flushes. `None`: there are not so many.
fn crash_after(flushes: usize, seed: u64, at: usize, large: bool) -> Option<()> {
    let mut rig = Rig::new(2);
    let a = rig.declare("a");
    let b = rig.declare("b");
    rig.send(a, "old");
    let consumer = rig.consumer(a);
    let old = rig.got(consumer).remove(0);
    let control = rig.control(at);
    let txn = rig.begin(control);
    rig.memory.set_auto(false);
    let filler = "f".repeat(300_000);
    for queue in [a, b] {
        rig.add(control, txn, queue, "first");
        for _ in 0..if large { 5 } else { 0 } {
            rig.add(control, txn, queue, &filler);
        }
        rig.add(control, txn, queue, "last");
    }
    rig.remove(control, txn, a, old.key);
    let question = rig.discharge(control, txn, false);
    let mut done = 0;
    let mut crashed = false;
    for _ in 0..40 {
        rig.turn();
        for shard in 0..2 {
            if done == flushes {
                crashed = true;
                break;
            }
            done += rig.memory.flush(ShardId(shard), 1);
        }
        if crashed {
            break;
        }
    }
    rig.turn();
    let committed = rig.replies.get(&question).cloned();
    rig.crash(seed);
    let in_a = rig.texts(a);
    let in_b = rig.texts(b);
    let short = |texts: &[String]| {
        texts
            .iter()
            .map(|text| text[..1].to_string())
            .collect::<String>()
    };
    let all = if large {
        ("ffffff", "ffffff")
    } else {
        ("f", "f")
    };
    let all = (format!("{}l", all.0), format!("{}l", all.1));
    let found = (short(&in_a), short(&in_b));
    let happened = found == all;
    assert!(
        happened || found == ("o".into(), String::new()),
        "{found:?} after {flushes} flushes, {at}, {seed}"
    );
    match committed {
        Some(packhorse_txn::Reply::Committed) => {
            assert!(happened, "after {flushes} flushes, {at}, {seed}")
        }
        None => {}
        other => panic!("{other:?}"),
    }
    crashed.then_some(())
}

#[test]
fn a_commit_over_two_shards_is_all_or_nothing_whatever_crashes_when() {
    for (large, at) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        for seed in 0..if large { 2 } else { 6 } {
            let mut flushes = 0;
            while crash_after(flushes, seed, at, large).is_some() {
                flushes += 1;
            }
            assert!(flushes >= if large { 3 } else { 1 }, "{flushes}");
        }
    }
}

#[test]
fn a_lost_connection_rolls_back_and_what_it_acknowledged_comes_back_in_its_place() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        for text in ["one", "two", "three"] {
            rig.send(a, text);
        }
        let consumer = rig.consumer(a);
        let got = rig.got(consumer);
        let control = rig.control(at);
        let txn = rig.begin(control);
        let other = rig.begin(control);
        rig.add(control, txn, b, "new");
        rig.add(control, other, b, "newer");
        rig.remove(control, txn, a, got[1].key);
        rig.run();
        rig.leave(consumer);
        assert_eq!(rig.ready(a), [("one".into(), 0), ("three".into(), 0)]);
        rig.lose(control);
        assert_eq!(
            rig.ready(a),
            [("one".into(), 0), ("two".into(), 1), ("three".into(), 0)]
        );
        assert!(rig.texts(b).is_empty());
        assert_eq!(rig.pinned(), 0);
        assert_eq!(rig.commit(control, txn), packhorse_txn::Reply::Unknown);
    });
}

/// A branch that adds to both queues and removes "old" from the first, prepared.
fn prepared(rig: &mut Rig, control: Control, name: &str) -> (QueueId, QueueId) {
    let a = rig.declare("a");
    let b = rig.declare("b");
    for text in ["older", "old", "young"] {
        rig.send(a, text);
    }
    let consumer = rig.consumer(a);
    let got = rig.got(consumer);
    let txn = rig.start(control, &xid(name));
    rig.add(control, txn, a, "new");
    rig.add(control, txn, b, "new");
    rig.add_as(control, txn, b, "fleeting", false).unwrap();
    rig.remove(control, txn, a, got[1].key);
    rig.leave(consumer);
    rig.prepare(control, &xid(name));
    (a, b)
}

fn counts(rig: &mut Rig, name: &str) -> (u64, u64, u64, u64) {
    match rig.ask(Command::QueueGet { name: name.into() }) {
        Reply::Queue(queue) => {
            let c = queue.counters;
            (c.depth, c.ready, c.prepared_in, c.prepared_out)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_prepared_branch_survives_its_connection_and_a_crash_and_is_committed() {
    for crashes in [false, true] {
        each(|rig, at| {
            let control = rig.control(at);
            let (a, b) = prepared(rig, control, "x");
            rig.lose(control);
            assert_eq!(rig.pinned(), 8, "what no store has stays");
            if crashes {
                rig.crash(1);
            }
            assert_eq!(
                rig.ready(a),
                [
                    ("older".into(), u32::from(crashes)),
                    ("young".into(), u32::from(crashes))
                ]
            );
            assert!(rig.texts(b).is_empty());
            assert_eq!(counts(rig, "a"), (3, 2, 1, 1));
            assert_eq!(counts(rig, "b"), (0, 0, if crashes { 1 } else { 2 }, 0));
            let control = rig.control(1 - at.min(rig.shards.len() - 1));
            let at = usize::from(control.shard.0).min(rig.shards.len() - 1);
            let control = rig.control(at);
            assert_eq!(rig.code(control, &xid("x"), Verb::Commit), Code::Ok);
            assert_eq!(rig.texts(a), ["older", "young", "new"]);
            assert_eq!(
                rig.texts(b),
                if crashes {
                    vec!["new"]
                } else {
                    vec!["new", "fleeting"]
                }
            );
            assert_eq!((counts(rig, "a"), rig.pinned()), ((3, 3, 0, 0), 0));
            let lost = rig.logs.iter().any(|(level, text)| {
                *level == Level::Warn && text.contains("without 1 of its operations")
            });
            assert_eq!(lost, crashes, "{:?}", rig.logs);
            // A commit that is asked again is answered as before, after another crash too.
            rig.crash(2);
            let control = rig.control(at);
            assert_eq!(rig.code(control, &xid("x"), Verb::Commit), Code::Ok);
            assert_eq!(rig.texts(b), ["new"]);
        });
    }
}

#[test]
fn a_prepared_branch_is_rolled_back_and_everything_is_in_its_place() {
    for crashes in [false, true] {
        each(|rig, at| {
            let control = rig.control(at);
            let (a, b) = prepared(rig, control, "x");
            if crashes {
                rig.crash(1);
            }
            let control = rig.control(at);
            assert_eq!(rig.code(control, &xid("x"), Verb::Rollback), Code::Ok);
            let seen = u32::from(crashes);
            assert_eq!(
                rig.ready(a),
                [
                    ("older".into(), seen),
                    ("old".into(), 1),
                    ("young".into(), seen)
                ]
            );
            assert!(rig.texts(b).is_empty());
            assert_eq!((counts(rig, "b"), rig.pinned()), ((0, 0, 0, 0), 0));
        });
    }
}
