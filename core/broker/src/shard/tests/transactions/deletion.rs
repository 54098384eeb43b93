//! Deleting and purging queues in which transactions have work.

use super::*;

#[test]
fn a_queue_that_is_deleted_rolls_back_what_is_open_in_it() {
    each(|rig, at| {
        let a = rig.declare("a");
        let b = rig.declare("b");
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "one");
        rig.add(control, txn, b, "two");
        rig.run();
        assert!(matches!(
            rig.ask(Command::QueueDelete {
                name: "a".into(),
                force: true,
                by: None
            }),
            Reply::Deleted { messages: 1 }
        ));
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(Cause::QueueGone)
        );
        assert!(rig.texts(b).is_empty());
        let txn = rig.begin(control);
        rig.add(control, txn, a, "late");
        rig.add(control, txn, b, "two");
        assert_eq!(
            rig.commit(control, txn),
            packhorse_txn::Reply::RolledBack(Cause::QueueGone)
        );
        assert_eq!(rig.pinned(), 0);
    });
}

#[test]
fn a_queue_with_work_in_doubt_is_deleted_only_with_a_name_and_a_reason() {
    each(|rig, at| {
        let control = rig.control(at);
        let (_, b) = prepared(rig, control, "x");
        let delete = |force, by| Command::QueueDelete {
            name: "a".into(),
            force,
            by,
        };
        for command in [
            delete(false, None),
            delete(true, None),
            delete(false, Some(by())),
        ] {
            let refusal = refusal(rig.ask(command));
            assert_eq!(refusal.code, "queue-in-doubt");
            assert!(
                refusal.detail.contains(&xid("x").to_string()),
                "{}",
                refusal.detail
            );
        }
        assert!(matches!(
            rig.ask(delete(true, Some(by()))),
            Reply::Deleted { .. }
        ));
        match rig.ask(Command::TxShow { xid: xid("x") }) {
            Reply::Transaction(report) => {
                assert_eq!(report.view.state, TxState::Prepared);
                assert_eq!(report.lost.len(), 1);
                let By { who, reason } = &report.lost[0].by;
                assert!(
                    who == "ann" && reason.contains("the manager is gone"),
                    "{reason}"
                );
            }
            other => panic!("{other:?}"),
        }
        rig.crash(1);
        let control = rig.control(at);
        assert_eq!(
            rig.code(control, &xid("x"), Verb::Commit),
            Code::HeuristicMixed
        );
        assert_eq!(rig.texts(b), ["new"]);
        assert_eq!(rig.code(control, &xid("x"), Verb::Forget), Code::Ok);
        assert_eq!(rig.code(control, &xid("x"), Verb::Forget), Code::NotThere);
    });
}

#[test]
fn a_queue_is_deleted_behind_the_record_of_a_commit_with_work_in_it() {
    for at in [0, 1] {
        let mut rig = Rig::new(2);
        let a = rig.declare("a");
        let b = rig.declare("b");
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "one");
        rig.add(control, txn, b, "two");
        rig.run();
        rig.memory.set_auto(false);
        let question = rig.discharge(control, txn, false);
        rig.run();
        let delete = rig.command(
            0,
            Command::QueueDelete {
                name: "a".into(),
                force: true,
                by: None,
            },
        );
        rig.run();
        assert!(rig.admin.is_empty() && rig.replies.is_empty());
        rig.memory.set_auto(true);
        rig.memory.flush_all();
        rig.run();
        assert_eq!(
            rig.replies.remove(&question),
            Some(packhorse_txn::Reply::Committed)
        );
        assert!(matches!(
            rig.admin.remove(&delete),
            Some(Reply::Deleted { messages: 1 })
        ));
        assert_eq!(rig.texts(b), ["two"]);
        rig.crash(1);
        assert_eq!(rig.texts(b), ["two"]);
    }
}

#[test]
fn a_queue_is_not_deleted_while_a_prepare_is_on_its_way() {
    for at in [0, 1] {
        let mut rig = Rig::new(2);
        let a = rig.declare("a");
        let b = rig.declare("b");
        let control = rig.control(at);
        let txn = rig.start(control, &xid("x"));
        rig.add(control, txn, a, "one");
        rig.add(control, txn, b, "two");
        assert_eq!(rig.code(control, &xid("x"), Verb::End), Code::Ok);
        rig.memory.set_auto(false);
        let question = rig.xa(control, &xid("x"), Verb::Prepare);
        rig.run();
        let delete = rig.command(
            0,
            Command::QueueDelete {
                name: "a".into(),
                force: true,
                by: None,
            },
        );
        rig.run();
        assert!(rig.admin.is_empty() && rig.replies.is_empty());
        rig.memory.set_auto(true);
        rig.memory.flush_all();
        rig.run();
        assert_eq!(
            rig.replies.remove(&question).map(|reply| reply.code()),
            Some(Code::Ok)
        );
        assert_eq!(
            refusal(rig.admin.remove(&delete).unwrap()).code,
            "queue-in-doubt"
        );
        assert_eq!(rig.code(control, &xid("x"), Verb::Commit), Code::Ok);
        assert_eq!(
            (rig.texts(a), rig.texts(b)),
            (vec!["one".to_string()], vec!["two".to_string()])
        );
    }
}

#[test]
fn a_queue_with_work_in_doubt_is_purged_only_with_a_name_and_a_reason() {
    each(|rig, at| {
        let control = rig.control(at);
        let (a, b) = prepared(rig, control, "x");
        let purge = |by| Command::QueuePurge {
            name: "a".into(),
            by,
        };
        assert_eq!(refusal(rig.ask(purge(None))).code, "queue-in-doubt");
        assert_eq!(counts(rig, "a"), (3, 2, 1, 1));
        assert_eq!(rig.ask(purge(Some(by()))), Reply::Purged { messages: 3 });
        assert_eq!(counts(rig, "a"), (0, 0, 0, 0));
        rig.crash(1);
        assert_eq!(counts(rig, "a"), (0, 0, 0, 0));
        let control = rig.control(at);
        assert_eq!(
            rig.code(control, &xid("x"), Verb::Commit),
            Code::HeuristicMixed
        );
        assert!(rig.texts(a).is_empty());
        assert_eq!(rig.texts(b), ["new"]);
    });
}
