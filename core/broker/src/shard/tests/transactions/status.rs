//! Clients that ask for the outcome of a commit whose reply they did not get.

use super::*;

#[test]
fn a_lost_commit_reply_is_resolved() {
    each(|rig, at| {
        let a = rig.declare("a");
        let broker = rig.memory.handle(ShardId(0)).broker();
        let session = ClientSession([7; 16]);
        let token = |counter| Token {
            broker,
            session,
            counter,
        };
        let control = rig.control(at);
        rig.tell_sessions(at, SessionInput::Open { session, next: 1 });
        let status = |rig: &mut Rig, counter| {
            let control = rig.control(at);
            let to = rig.question(control);
            rig.tell_sessions(
                at,
                SessionInput::Status {
                    to,
                    token: token(counter),
                },
            );
            rig.run();
            rig.statuses.remove(&to.question)
        };
        for counter in 1..=2 {
            let txn = rig.begin(control);
            rig.add(control, txn, a, "new");
            let question = rig.transact(control, |to| packhorse_txn::Input::Discharge {
                to,
                txn,
                fail: false,
                token: Some(token(counter)),
            });
            rig.run();
            assert_eq!(
                rig.replies.remove(&question),
                Some(packhorse_txn::Reply::Committed)
            );
            if counter == 1 {
                // The next one is fenced if it is asked for before.
                assert_eq!(status(rig, 1), Some(TxStatus::Committed));
            }
        }
        let txn = rig.begin(control);
        rig.add(control, txn, a, "never");
        assert_eq!(status(rig, 3), Some(TxStatus::RolledBack));
        let question = rig.transact(control, |to| packhorse_txn::Input::Discharge {
            to,
            txn,
            fail: false,
            token: Some(token(3)),
        });
        rig.run();
        assert_eq!(
            rig.replies.remove(&question),
            Some(packhorse_txn::Reply::RolledBack(Cause::Fenced))
        );
        rig.crash(1);
        assert_eq!(
            [status(rig, 2), status(rig, 3)],
            [Some(TxStatus::Committed), Some(TxStatus::RolledBack)]
        );
        assert_eq!(rig.texts(a), ["new", "new"]);
    });
}

#[test]
fn a_question_waits_for_the_commit_that_is_on_its_way() {
    each(|rig, at| {
        let a = rig.declare("a");
        let broker = rig.memory.handle(ShardId(0)).broker();
        let token = Token {
            broker,
            session: ClientSession([7; 16]),
            counter: 1,
        };
        let control = rig.control(at);
        let txn = rig.begin(control);
        rig.add(control, txn, a, "new");
        rig.run();
        rig.memory.set_auto(false);
        rig.transact(control, |to| packhorse_txn::Input::Discharge {
            to,
            txn,
            fail: false,
            token: Some(token),
        });
        rig.run();
        let other = rig.control(at);
        let to = rig.question(other);
        rig.tell_sessions(at, SessionInput::Status { to, token });
        rig.run();
        assert!(rig.statuses.is_empty());
        rig.memory.set_auto(true);
        rig.memory.flush_all();
        rig.run();
        assert_eq!(rig.statuses.remove(&to.question), Some(TxStatus::Committed));
    });
}
